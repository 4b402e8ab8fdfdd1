//! The high-water files, which record a position that the write-ahead log is known to have reached.
//! They are separate from the log's segments, so that startup can detect a log that has lost its
//! end even though all remaining records are valid.
//!
//! See [`log_file`](super) for the layout, and its paragraph "Detecting lost data" for the
//! rationale.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};
use state::command::Payload;

use super::error::{Context, LogError};
use super::segment::HEADER_BYTES;
use crate::files::{File, sync_dir};
use crate::recovery::{Damage, LogScan};

/// The names of the two high-water files in the log directory.
pub(super) const COPIES: [&str; 2] = ["high-water", "high-water.copy"];

const MAGIC: &[u8; 8] = b"STOREEND";
const VERSION: u32 = 1;
const BYTES: usize = 44;

/// A position in a log-file, before which everything was durable at some point. Later positions
/// compare as greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LogEnd {
    /// The segment number.
    pub segment: u64,
    /// The byte offset within the segment.
    pub offset: u32,
}

impl LogEnd {
    /// Returns whether any record precedes this position.
    pub fn is_after_records(self) -> bool {
        (self.segment, self.offset as usize) > (1, HEADER_BYTES)
    }

    /// Returns the number of the segment that holds the last record before this position, or 1 if
    /// there is no such record.
    pub(super) fn last_written(self) -> u64 {
        let has_records = self.offset as usize > HEADER_BYTES;
        if has_records { self.segment } else { (self.segment - 1).max(1) }
    }
}

/// A position that a particular log is known to have reached.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct HighWater {
    pub(super) end: LogEnd,
    /// The log's id.
    pub(super) log: u128,
}

impl HighWater {
    fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(BYTES);
        bytes.put_slice(MAGIC);
        bytes.put_u32_le(VERSION);
        bytes.put_u128_le(self.log);
        bytes.put_u64_le(self.end.segment);
        bytes.put_u32_le(self.end.offset);
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes
    }

    /// Decodes a high-water file. Returns `Ok(None)` if the file is corrupt.
    fn decode(bytes: &[u8; BYTES], path: &Path) -> Result<Option<Self>, LogError> {
        let (content, mut crc) = bytes.split_at(BYTES - 4);
        if !content.starts_with(MAGIC) || crc.get_u32_le() != crc32c::crc32c(content) {
            return Ok(None);
        }
        let mut fields = &content[MAGIC.len()..];
        let version = fields.get_u32_le();
        if version != VERSION {
            return Err(LogError::NewerVersion { file: path.to_owned(), version, known: VERSION });
        }
        let log = fields.get_u128_le();
        let end = LogEnd { segment: fields.get_u64_le(), offset: fields.get_u32_le() };
        Ok(Some(HighWater { end, log }))
    }
}

/// Returns the later of the positions in the two high-water files in `dir`, or `None` if neither
/// file is valid.
///
/// # Errors
/// Fails if a file was written by a newer version.
pub(super) fn read(dir: &Path) -> Result<Option<HighWater>, LogError> {
    let mut known = None;
    for path in COPIES.map(|name| dir.join(name)) {
        known = known.max(read_one(&path)?);
    }
    Ok(known)
}

fn read_one(path: &Path) -> Result<Option<HighWater>, LogError> {
    // A file that cannot be read counts as missing.
    let Ok(bytes) = read_bytes(path) else { return Ok(None) };
    HighWater::decode(&bytes, path)
}

fn read_bytes(path: &Path) -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    File::open(path)?.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Reports damage in `found` if `end_is_unknown` is set, which means that neither the high-water
/// files nor the identity records how far the log had reached. Records could then be missing from
/// the end of the log unnoticed. One of them could be a vote, so the term and vote become
/// uncertain.
pub(super) fn report_unknown_end(dir: &Path, end_is_unknown: bool, found: &mut LogScan<Payload>) {
    if end_is_unknown {
        let what = "the log's last position cannot be read from this file or its copy".to_owned();
        found.damage.push(Damage { file: dir.join(COPIES[0]), offset: 0, bytes: 0, what });
        found.hard_state_certain = false;
    }
}

/// Returns the damage to the two high-water files. The next start rewrites both.
pub(super) fn find_damage(dir: &Path) -> Vec<Damage> {
    let flaw = |path: PathBuf| {
        let what = match read_bytes(&path) {
            Ok(bytes) => match HighWater::decode(&bytes, &path) {
                Ok(None) => "its checksum does not match".to_owned(),
                _ => return None,
            },
            Err(error) if error.kind() == ErrorKind::NotFound => "it is missing".to_owned(),
            Err(error) => error.to_string(),
        };
        Some(Damage { file: path, offset: 0, bytes: 0, what })
    };
    COPIES.into_iter().filter_map(|name| flaw(dir.join(name))).collect()
}

/// Both high-water files, open for writing.
#[derive(Debug)]
pub(super) struct HighWaterFiles {
    files: [File; 2],
    paths: [PathBuf; 2],
}

impl HighWaterFiles {
    /// Opens or creates both files and durably writes `now` to them.
    ///
    /// # Errors
    /// Returns any file system error.
    pub(super) fn open(dir: &Path, now: HighWater) -> Result<Self, LogError> {
        let paths = COPIES.map(|name| dir.join(name));
        let open = |path: &Path| match File::open_rw(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => File::create(path),
            opened => opened,
        };
        let [first, second] = &paths;
        let files = [
            open(first).context("cannot open", first)?,
            open(second).context("cannot open", second)?,
        ];
        // A crash can destroy the file that is being written, so the other file must hold the best
        // known position at that moment. If the second file is the older one, update it before the
        // first is overwritten.
        if read_one(first)? > read_one(second)? {
            write(&files[1], now).context("cannot write", second)?;
        }
        let opened = HighWaterFiles { files, paths };
        opened.write(now)?;
        sync_dir(dir).context("cannot sync", dir)?;
        Ok(opened)
    }

    /// Writes and syncs the files one after the other, so that a crash damages at most one. They
    /// are overwritten in place because that is the fastest to sync.
    pub(super) fn write(&self, now: HighWater) -> Result<(), LogError> {
        for (file, path) in self.files.iter().zip(&self.paths) {
            write(file, now).context("cannot write", path)?;
        }
        Ok(())
    }
}

fn write(file: &File, now: HighWater) -> io::Result<()> {
    file.write_all_at(&now.encode(), 0)?;
    file.sync_data()
}
