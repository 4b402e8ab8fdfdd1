//! Writes a checkpoint from a frozen keystore, which is an immutable snapshot of the state. See the
//! [parent module](super) for the file format.
//!
//! A running server keeps serving clients meanwhile, so a `pace` callback throttles the writes.

use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use base::os::files::FileSystem as _;
use bytes::BufMut;
use model::collections::{Totals, Tree};
use model::item::EventId;
use state::keystore::{FrozenKeystore, History, RetainedBytes, Sections, encode_settings};

use super::{
    BLOCK_HEADER_BYTES, CheckpointMeta, DATABASES, FOOTER, HEADER_BYTES, HISTORY, ITEMS, MAGIC,
    MESSAGES, PART, POSITION, PROGRAM, SESSIONS, SETTINGS, VERSION, VERSIONS, extend_digest,
};
use crate::files::{DirectWriter, Disk, write_cached, write_direct};
use crate::legacy::checkpoint::Layout;
use crate::log_file::put_membership;

/// The size at which an item block is ended and a new one started.
pub(super) const BLOCK_BYTES: usize = 256 * 1024;

/// The amount of buffered data that triggers a write, after which `pace` is called. It is small
/// because, on a machine with few cores, a long computation here would delay the thread that serves
/// clients.
const WRITE_BYTES: usize = 64 * 1024;

/// The rate at which a server writes checkpoints, unless items are being overwritten quickly. A
/// million small items take four seconds. At four times this rate, clients are noticeably affected.
pub const CHECKPOINT_BYTES_PER_SECOND: u64 = 32 * 1024 * 1024;

/// How far a checkpoint must stay ahead of clients' writes. An item that is overwritten before the
/// checkpoint has saved it exists twice in memory. The checkpoint therefore ignores its rate limit
/// until it has written this many bytes for each such byte.
///
/// With writes to random items, at most 1 / (16 e) of the items then exist twice, where e is
/// Euler's number. That is about a fortieth.
const AHEAD_OF_WRITES: u64 = 16;

/// Statistics about a finished checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckpointStats {
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The number of items in the file.
    pub items: u64,
}

/// The progress of a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// The number of bytes written so far.
    pub bytes: u64,
    /// The size of the items that have been replaced since the keystore was frozen. This is an
    /// upper bound on the extra memory that the checkpoint needs.
    pub retained_bytes: u64,
}

impl Progress {
    /// Returns whether so much has been overwritten that the checkpoint must continue without
    /// pausing, even if that delays other work.
    pub fn must_hurry(&self) -> bool {
        self.bytes < AHEAD_OF_WRITES * self.retained_bytes
    }
}

/// An error from writing a checkpoint. The previous checkpoint is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// An error of the operating system or of `pace`.
    #[error("the checkpoint cannot be written: {0}")]
    Io(#[from] io::Error),
    /// The index in the metadata differs from the keystore's applied index.
    #[error("cannot write a checkpoint at {meta} from a keystore at {keystore}")]
    Index {
        /// The index in the metadata.
        meta: u64,
        /// The keystore's applied index.
        keystore: u64,
    },
    /// The items do not match the keystore's running hash, which indicates memory corruption.
    #[error(
        "the items in memory are not those that were applied up to index {index} (their hash is \
         {found:016x}, not {applied:016x}): check this machine's memory; the server must fetch its \
         data from the others again"
    )]
    Contents {
        /// Index of the checkpoint.
        index: u64,
        /// The hash that the keystore has maintained.
        applied: u64,
        /// The hash computed from the items.
        found: u64,
    },
}

impl From<WriteError> for io::Error {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Io(error) => error,
            other => io::Error::new(io::ErrorKind::InvalidData, other),
        }
    }
}

/// Returns a pacing callback for [`write_paced`] that limits the rate to `bytes_per_second`, except
/// while `Progress::must_hurry` is true.
pub fn rate_limiter(bytes_per_second: u64) -> impl FnMut(Progress) -> io::Result<()> {
    // The time and byte count from which the rate is measured. They are reset whenever the
    // checkpoint has to hurry.
    let mut since = (Instant::now(), 0);
    move |progress| {
        if progress.must_hurry() {
            since = (Instant::now(), progress.bytes);
        }
        let seconds = (progress.bytes - since.1) as f64 / bytes_per_second.max(1) as f64;
        std::thread::sleep(Duration::from_secs_f64(seconds).saturating_sub(since.0.elapsed()));
        Ok(())
    }
}

/// Writes a checkpoint like [`write_paced`], but without a rate limit.
///
/// # Errors
/// Fails like [`write_paced`].
pub fn write(
    path: &Path,
    frozen: &FrozenKeystore,
    meta: &CheckpointMeta,
) -> Result<CheckpointStats, WriteError> {
    write_paced(path, frozen.clone(), meta, &mut |_| Ok(()))
}

/// Writes a checkpoint like [`write()`], but leaves it in the page cache for a new server that is
/// about to read it.
///
/// # Errors
/// Fails like [`write_paced`].
pub fn write_initial(
    path: &Path,
    frozen: &FrozenKeystore,
    meta: &CheckpointMeta,
) -> Result<CheckpointStats, WriteError> {
    Disk::replace_with(path, |file| {
        write_cached(file, |out| write_to(out, frozen, meta).map(|(_, written)| written))
    })
}

/// Durably writes `frozen` as the checkpoint at `path`, replacing the old one. Each part of
/// `frozen` is released once it is written. `meta.index` must equal `frozen.applied()`.
///
/// This is slow for a large store, so call it on a dedicated thread. `pace` is called after each
/// write, and may sleep or abort the checkpoint by returning an error.
///
/// # Errors
/// Returns a [`WriteError`], in which case the old checkpoint is unchanged.
pub fn write_paced(
    path: &Path,
    frozen: FrozenKeystore,
    meta: &CheckpointMeta,
    pace: &mut dyn FnMut(Progress) -> io::Result<()>,
) -> Result<CheckpointStats, WriteError> {
    Disk::replace_with(path, |file| {
        write_direct(file, |out| write_paced_to(out, frozen, meta, pace))
    })
}

/// Writes `frozen` to `out` like [`write_paced`], but does not make it durable.
///
/// # Errors
/// [`WriteError`].
pub fn write_paced_to(
    out: &mut DirectWriter<'_>,
    frozen: FrozenKeystore,
    meta: &CheckpointMeta,
    pace: &mut dyn FnMut(Progress) -> io::Result<()>,
) -> Result<CheckpointStats, WriteError> {
    stream(out, frozen, meta, pace).map(|(_, written)| written)
}

/// Writes `frozen` to `file` in the format of the keystore-file, and returns `file`. `meta.index`
/// must be `frozen.applied()`.
///
/// # Errors
/// [`WriteError`].
pub fn write_to<W: Write>(
    file: W,
    frozen: &FrozenKeystore,
    meta: &CheckpointMeta,
) -> Result<(W, CheckpointStats), WriteError> {
    stream(file, frozen.clone(), meta, &mut |_| Ok(()))
}

/// Encodes the checkpoint into `file`, calling `pace` after each write.
pub(crate) fn stream<W: Write>(
    file: W,
    frozen: FrozenKeystore,
    meta: &CheckpointMeta,
    pace: &mut dyn FnMut(Progress) -> io::Result<()>,
) -> Result<(W, CheckpointStats), WriteError> {
    let frozen = frozen.with_exact_sums();
    let position = frozen.position().clone();
    if meta.index != position.applied {
        return Err(WriteError::Index { meta: meta.index, keystore: position.applied });
    }
    let kept = frozen.retained_bytes();
    let buffer = Vec::with_capacity(BLOCK_BYTES * 5 / 4);
    let mut out = BlockWriter { file, pace, kept, buffer, bytes: 0, blocks: 0, digest: 0 };
    let version = position.stamp().version.min(VERSION);
    out.header(version);
    let layout = Layout::of(version);

    // Write the position block.
    let begin = out.begin(POSITION);
    for number in [meta.index, meta.term, position.cas_counter, position.alive.clock_ms] {
        out.buffer.put_u64_le(number);
    }
    let seed = frozen.hasher().seed();
    let id = rand::random();
    for number in [position.flush_at_ms, position.sum.items, seed, id] {
        out.buffer.put_u64_le(number);
    }
    for counter in &[position.offset_ms, position.skips, position.writes][..layout.counters] {
        out.buffer.put_u64_le(*counter);
    }
    put_membership(&mut out.buffer, &meta.membership);
    out.end(begin)?;

    // Write the state other than items, omitting the sections that are empty.
    let Sections { sessions, settings, databases, history, ring, parts, program } =
        &frozen.sections;
    if !sessions.is_empty() {
        out.block(SESSIONS, |out| sessions.encode(out))?;
    }
    if let Some(json) = encode_settings(settings) {
        out.block(SETTINGS, |out| out.put_slice(&json))?;
    }
    if let Some(ids) = databases.encode() {
        out.block(DATABASES, |out| out.put_slice(&ids))?;
    }
    program.chunks(BLOCK_BYTES).try_for_each(|it| out.block(PROGRAM, |out| out.put_slice(it)))?;
    parts.iter().try_for_each(|part| out.block(PART, |out| out.put_slice(part)))?;
    if let Some(history) = history.as_ref().filter(|_| layout.has_history) {
        out.history(history)?;
    }
    if let Some(ring) = ring {
        ring.pieces().try_for_each(|piece| out.piece(MESSAGES, ring.oldest(), piece))?;
    }

    // Write the items group by group, recomputing their count and the sum of their hashes.
    let mut items = 0;
    let mut contents = 0u64;
    for (number, group) in frozen.without_history().into_groups() {
        let mut begin = out.begin_items(number);
        for item in group.items() {
            out.continue_items(&mut begin, number)?;
            contents = contents.wrapping_add(item.content_hash());
            items += 1;
            out.buffer.put_u32_le(item.encoded_bytes() as u32);
            item.encode(&mut out.buffer);

            // An item's tree follows the item. If the tree's recomputed totals differ from the
            // item's, alter `contents` so that the check below fails.
            if let Some(tree) = item.tree() {
                let found = out.tree(tree, &mut begin, number)?;
                contents = contents.wrapping_add(u64::from(Some(found) != item.totals()));
            }
        }
        out.end(begin)?;
    }

    // A mismatch means that memory is corrupt, so fail before writing the footer.
    if (items, contents) != (position.sum.items, position.sum.contents) {
        let index = meta.index;
        let applied = position.sum.contents;
        return Err(WriteError::Contents { index, applied, found: contents });
    }
    let footer = [out.blocks, items, contents, out.digest];
    out.block(FOOTER, |out| footer.into_iter().for_each(|number| out.put_u64_le(number)))?;
    out.flush()?;
    let written = CheckpointStats { bytes: out.bytes, items };
    Ok((out.file, written))
}

/// Writes blocks to a file.
struct BlockWriter<'a, W> {
    file: W,
    pace: &'a mut dyn FnMut(Progress) -> io::Result<()>,
    /// Counts the bytes of items that have been overwritten or deleted since the keystore was
    /// frozen, but that a snapshot keeps alive.
    kept: RetainedBytes,
    /// The finished blocks that have not been written yet, followed by the current block.
    buffer: Vec<u8>,
    /// Bytes written.
    bytes: u64,
    blocks: u64,
    digest: u64,
}

impl<W: Write> BlockWriter<'_, W> {
    fn block(&mut self, kind: u32, body: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let begin = self.begin(kind);
        body(&mut self.buffer);
        self.end(begin)
    }

    fn header(&mut self, version: u32) {
        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.put_slice(MAGIC);
        header.put_u32_le(version);
        header.put_u32_le(crc32c::crc32c(&header));
        self.buffer.extend_from_slice(&header);
    }

    /// Starts a block and returns its offset in the buffer.
    fn begin(&mut self, kind: u32) -> usize {
        let begin = self.buffer.len();
        self.buffer.put_bytes(0, 4);
        self.buffer.put_u32_le(kind);
        self.buffer.put_bytes(0, 4);
        begin
    }

    fn begin_items(&mut self, group: usize) -> usize {
        let begin = self.begin(ITEMS);
        self.buffer.put_u32_le(group as u32);
        begin
    }

    /// Starts a new item block for `group` if the block at `begin` is full.
    fn continue_items(&mut self, begin: &mut usize, group: usize) -> io::Result<()> {
        if self.buffer.len() - *begin >= BLOCK_BYTES {
            self.end(*begin)?;
            *begin = self.begin_items(group);
        }
        Ok(())
    }

    /// Writes the elements of `tree` and returns their recomputed totals.
    fn tree(&mut self, tree: &Tree, begin: &mut usize, group: usize) -> io::Result<Totals> {
        let mut totals = Totals::default();
        for piece in tree.pieces() {
            self.continue_items(begin, group)?;
            self.buffer.put_u32_le(piece.len() as u32);
            self.buffer.put_slice(piece);
            totals = totals.plus(Totals::of(piece));
        }
        Ok(totals)
    }

    /// Writes a block with one piece of the history or of the message ring.
    fn piece(&mut self, kind: u32, oldest: EventId, piece: &[u8]) -> io::Result<()> {
        let begin = self.begin(kind);
        self.buffer.put_u64_le(oldest.revision);
        self.buffer.put_u32_le(oldest.number);
        self.buffer.put_slice(piece);
        self.end(begin)
    }

    fn history(&mut self, history: &History) -> io::Result<()> {
        for piece in history.pieces() {
            self.piece(HISTORY, history.oldest(), piece)?;
        }
        for piece in history.version_pieces() {
            self.block(VERSIONS, |out| out.put_slice(&piece))?;
        }
        Ok(())
    }

    /// Finishes the block at offset `begin` by filling in its length and checksum. Writes the
    /// buffer to the file if enough data has accumulated.
    fn end(&mut self, begin: usize) -> io::Result<()> {
        let block = &mut self.buffer[begin..];
        let length = (block.len() - BLOCK_HEADER_BYTES) as u32;
        block[8..12].copy_from_slice(&length.to_le_bytes());
        let crc = crc32c::crc32c_append(self.blocks as u32, &block[4..]);
        block[..4].copy_from_slice(&crc.to_le_bytes());
        self.digest = extend_digest(&block[..BLOCK_HEADER_BYTES], self.digest);
        self.blocks += 1;
        if self.buffer.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_all(&self.buffer)?;
        self.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        (self.pace)(Progress { bytes: self.bytes, retained_bytes: self.kept.bytes() })
    }
}
