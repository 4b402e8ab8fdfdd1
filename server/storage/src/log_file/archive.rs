//! Reads all retained entries, from both archived and current segments.

use std::ops::RangeInclusive;
use std::path::Path;

use raft::{Entry, Index};
use state::command::Payload;

use super::error::LogError;
use super::reader::LogReader;
use super::scan::{ScanDepth, scan};
use crate::recovery::Damage;

/// The number of log bytes read at a time.
const READ_BYTES: usize = 1024 * 1024;

/// A read-only view of a log's archived and current entries as a single sequence. It takes no
/// locks, so the server may be running.
///
/// The sequence starts where the log was last reset, which happens when a snapshot is installed or
/// damage is repaired. Earlier entries must be read from another server's archive.
#[derive(Debug)]
pub struct LogArchive {
    reader: LogReader,
    first: Index,
    last: Index,
    damage: Vec<Damage>,
}

impl LogArchive {
    /// Scans the log directory `dir` to find the available entries.
    ///
    /// # Errors
    /// Fails like [`LogFile::scan`](super::LogFile::scan).
    pub fn open(dir: &Path) -> Result<LogArchive, LogError> {
        LogArchive::open_up_to(dir, 0)
    }

    /// Like [`LogArchive::open`], but treats the entries up to `known` as committed even if the log
    /// records a lower commit index.
    ///
    /// # Errors
    /// Fails like [`LogFile::scan`](super::LogFile::scan).
    pub fn open_up_to(dir: &Path, known: Index) -> Result<LogArchive, LogError> {
        let (found, scan) = scan(dir, Index::MAX, ScanDepth::History, None)?;
        let (first, last) = scan.index.range();
        let last = last.min(scan.commit.max(known));
        let reader = LogReader::new(scan.index);
        Ok(LogArchive { reader, first, last, damage: found.damage })
    }

    /// Returns the index of the first entry and of the last entry known to be committed. If there
    /// are none, the result is `(n + 1, n)`.
    pub fn range(&self) -> (Index, Index) {
        (self.first, self.last.max(self.first - 1))
    }

    /// Returns the damage found while opening. [`LogArchive::range`] excludes the entries before
    /// the last damaged place. Damage that was not found while opening causes an error when the
    /// entry is read.
    pub fn damage(&self) -> &[Damage] {
        &self.damage
    }

    /// Iterates over the committed entries in `range`. At most a megabyte of entries, or a single
    /// larger entry, is in memory at a time. The iteration ends after an error.
    pub fn entries(
        &self,
        range: RangeInclusive<Index>,
    ) -> impl Iterator<Item = Result<Entry<Payload>, LogError>> + '_ {
        let mut next = *range.start();
        let to = (*range.end()).min(self.last);
        let mut read = Vec::new().into_iter();
        std::iter::from_fn(move || {
            if read.len() == 0 && next <= to {
                match self.reader.read(next, to, READ_BYTES) {
                    Ok(entries) => {
                        next += entries.len() as u64;
                        read = entries.into_iter();
                    }
                    Err(error) => {
                        next = Index::MAX;
                        return Some(Err(error));
                    }
                }
            }
            read.next().map(Ok)
        })
    }
}
