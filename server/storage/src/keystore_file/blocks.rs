//! Reads the blocks of a checkpoint one at a time, and decodes those that hold no items. Both
//! loading (`read`) and verification (`check`) build on this. See the [parent module](super) for
//! the file format.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use model::item::EventId;
use state::command::Part;
use state::keystore::sessions::Sessions;
use state::keystore::{Databases, History, ItemLiveness, KeyHasher, Position, Ring, Sections, Sum};

use super::{
    BLOCK_HEADER_BYTES, CheckpointMeta, DATABASES, FOOTER, HEADER_BYTES, HISTORY,
    KeystoreFileError, MAGIC, MESSAGES, PART, POSITION, PROGRAM, SESSIONS, SETTINGS, VERSION,
    VERSIONS, extend_digest,
};
use crate::legacy::checkpoint::{Converter, ItemConverter};
use crate::log_file::{REJOIN_ADVICE, take_membership};

pub(super) const BAD_CRC: &str = "the checksum of the block does not match";

/// The decoded position block, which is the first block of a checkpoint.
pub(super) struct PositionBlock {
    pub(super) position: Position,
    pub(super) hasher: KeyHasher,
    pub(super) meta: CheckpointMeta,
}

/// The decoded footer, which is the last block of a checkpoint.
pub(super) struct Footer {
    pub(super) items: u64,
    /// The wrapping sum of the items' hashes.
    pub(super) contents: u64,
    pub(super) block: Block,
}

/// Decodes the body of a position block in the current layout. `version` is the file's format.
fn take_start(mut body: Bytes, version: u32) -> Option<PositionBlock> {
    let mut number = || body.try_get_u64_le().ok();
    let index = number()?;
    let term = number()?;
    let mut position = Position {
        applied: index,
        cas_counter: number()?,
        alive: ItemLiveness { clock_ms: number()?, ..ItemLiveness::default() },
        offset_ms: 0,
        version,
        flush_at_ms: number()?,
        skips: 0,
        writes: 0,
        sum: Sum { items: number()?, ..Sum::default() },
    };
    let hasher = KeyHasher::with_seed(number()?);
    let _id = number()?;
    position.offset_ms = number()?;
    position.skips = number()?;
    position.writes = number()?;
    let membership = take_membership(&mut body)?;
    let meta = CheckpointMeta { index, term, membership };
    body.is_empty().then_some(PositionBlock { position, hasher, meta })
}

fn take_event_id(body: &mut &[u8]) -> Option<EventId> {
    Some(EventId { revision: body.try_get_u64_le().ok()?, number: body.try_get_u32_le().ok()? })
}

/// Decodes the footer's block count, item count, sum of item hashes and digest, in this order.
fn take_footer(mut body: &[u8]) -> Option<[u64; 4]> {
    let mut numbers = [0; 4];
    for number in &mut numbers {
        *number = body.try_get_u64_le().ok()?;
    }
    body.is_empty().then_some(numbers)
}

/// A block whose checksum has not been verified yet.
pub(super) struct Block {
    number: u64,
    pub(super) offset: u64,
    header: [u8; BLOCK_HEADER_BYTES],
    pub(super) kind: u32,
    pub(super) body: Vec<u8>,
    /// Converts the block's items if the file has an old format.
    pub(super) items: ItemConverter,
}

impl Block {
    /// Returns whether the block's checksum matches.
    pub(super) fn is_intact(&self) -> bool {
        let sum = crc32c::crc32c_append(self.number as u32, &self.header[4..]);
        self.header[..4] == crc32c::crc32c_append(sum, &self.body).to_le_bytes()
    }
}

/// A sequential reader of the blocks in a checkpoint.
pub(super) struct BlockReader<'a, R> {
    path: &'a Path,
    file: R,
    pub(super) size: u64,
    /// Number of bytes read.
    pub(super) at: u64,
    /// Number of blocks read.
    pub(super) number: u64,
    /// The digest of the headers of all blocks read so far.
    pub(super) digest: u64,
    /// The state other than items that has been decoded so far, such as sessions and settings.
    pub(super) sections: Sections,
    has_sessions: bool,
    /// The pieces of an embedding program's state that have been read so far.
    pub(super) program: BytesMut,
    converter: Converter,
}

impl<'a, R: Read> BlockReader<'a, R> {
    pub(super) fn new(path: &'a Path, file: R, size: u64) -> Self {
        let (at, number, digest, sections, has_sessions, program, converter) = Default::default();
        BlockReader {
            path,
            file,
            size,
            at,
            number,
            digest,
            sections,
            has_sessions,
            program,
            converter,
        }
    }

    /// Reads and verifies the file header and the position block.
    pub(super) fn start(&mut self) -> Result<PositionBlock, KeystoreFileError> {
        let version = self.header()?;
        let first = self.next(Vec::new())?;
        self.check(&first)?;
        let decode = |body| take_start(body, version);
        let start =
            (first.kind == POSITION).then(|| self.converter.position(&first.body, version, decode));
        start.flatten().ok_or_else(|| self.damaged(&first, "it does not begin with its position"))
    }

    /// Decodes a block into `self.sections`. On failure, returns a description of the problem.
    fn load_section(&mut self, block: &Block) -> Result<(), &'static str> {
        let Sections { settings, databases, history, ring, parts, .. } = &mut self.sections;
        let mut body = &block.body[..];
        match block.kind {
            SESSIONS if self.has_sessions => return Err("it has two session blocks"),
            kind if kind == SESSIONS || self.converter.continues_sessions(kind) => {
                let sessions = self.converter.sessions(kind, body);
                self.sections.sessions = sessions
                    .and_then(|it| Sessions::decode(&it))
                    .ok_or("the sessions cannot be decoded")?;
                self.has_sessions = true;
            }
            SETTINGS => {
                *settings = Arc::new(
                    serde_json::from_slice(body).or(Err("the settings cannot be decoded"))?,
                );
            }
            DATABASES => {
                *databases = Databases::decode(body).ok_or("the databases cannot be decoded")?;
            }
            HISTORY => {
                take_event_id(&mut body)
                    .filter(|id| history.get_or_insert_with(|| History::after(*id)).restore(body))
                    .ok_or("the events cannot be decoded")?;
            }
            VERSIONS => {
                let is_valid = history.as_mut().is_some_and(|it| it.restore_versions(body));
                is_valid.ok_or("the versions of hashes cannot be decoded")?;
            }
            MESSAGES => {
                take_event_id(&mut body)
                    .filter(|id| ring.get_or_insert_with(|| Ring::after(*id)).restore(body))
                    .ok_or("the messages cannot be decoded")?;
            }
            PART if Part::new(0, false, body).is_none() => {
                return Err("the effects cannot be decoded");
            }
            PART => parts.push(Bytes::copy_from_slice(body)),
            PROGRAM => self.program.extend_from_slice(body),
            POSITION => return Err("it has two position blocks"),
            _ => return Err("there is no such kind of block"),
        }
        Ok(())
    }

    /// Verifies and processes a block that holds no items. Returns `Some` if the block is the
    /// footer.
    ///
    /// `count` and `digest` are the number and the digest of the preceding blocks.
    pub(super) fn process_non_item_block(
        &mut self,
        block: Block,
        count: u64,
        digest: u64,
    ) -> Result<Option<Footer>, KeystoreFileError> {
        self.check(&block)?;
        if block.kind != FOOTER {
            self.load_section(&block).map_err(|what| self.damaged(&block, what))?;
            return Ok(None);
        }
        let footer = take_footer(&block.body);
        let Some([_, items, contents, _]) =
            footer.filter(|footer| (footer[0], footer[3]) == (count, digest))
        else {
            let what = "the footer does not match the preceding blocks";
            return Err(self.damaged(&block, what));
        };
        if self.at != self.size {
            return Err(self.damaged(&block, "there are bytes after the footer"));
        }
        Ok(Some(Footer { items, contents, block }))
    }

    /// Reads and verifies the file header, and returns the format version.
    fn header(&mut self) -> Result<u32, KeystoreFileError> {
        let mut header = [0; HEADER_BYTES];
        self.read(&mut header)?;
        if &header[..8] != MAGIC {
            let what = "is not a keystore-file; move it away, or give another name";
            return Err(KeystoreFileError::Foreign { file: self.path.to_owned(), what });
        }
        let mut rest = &header[8..];
        let version = rest.get_u32_le();
        if rest.get_u32_le() != crc32c::crc32c(&header[..12]) {
            let what = "the checksum of its header does not match";
            return Err(KeystoreFileError::damaged(self.path, 0, what));
        }
        if !(1..=VERSION).contains(&version) {
            let file = self.path.to_owned();
            return Err(KeystoreFileError::NewerVersion { file, version, known: VERSION });
        }
        Ok(version)
    }

    /// Reads the next block without verifying it, reusing `body` as the buffer.
    pub(super) fn next(&mut self, mut body: Vec<u8>) -> Result<Block, KeystoreFileError> {
        let number = self.number;
        let offset = self.at;
        let mut header = [0; BLOCK_HEADER_BYTES];
        self.read(&mut header)?;
        let mut rest = &header[4..];
        let kind = rest.get_u32_le();
        let length = rest.get_u32_le();
        if u64::from(length) > self.size - self.at {
            return Err(self.truncated());
        }
        body.resize(length as usize, 0);
        self.read(&mut body)?;
        self.digest = extend_digest(&header, self.digest);
        self.number += 1;
        Ok(Block { number, offset, header, kind, body, items: self.converter.items() })
    }

    fn read(&mut self, bytes: &mut [u8]) -> Result<(), KeystoreFileError> {
        if bytes.len() as u64 > self.size - self.at {
            return Err(self.truncated());
        }
        let read = self.file.read_exact(bytes);
        read.map_err(|error| KeystoreFileError::io(self.path, error))?;
        self.at += bytes.len() as u64;
        Ok(())
    }

    pub(super) fn check(&self, block: &Block) -> Result<(), KeystoreFileError> {
        if block.is_intact() { Ok(()) } else { Err(self.damaged(block, BAD_CRC)) }
    }

    pub(super) fn truncated(&self) -> KeystoreFileError {
        let file = self.path.to_owned();
        let offset = self.size;
        KeystoreFileError::Truncated { file, offset, advice: REJOIN_ADVICE }
    }

    pub(super) fn damaged(&self, block: &Block, what: &'static str) -> KeystoreFileError {
        KeystoreFileError::damaged(self.path, block.offset, what)
    }
}
