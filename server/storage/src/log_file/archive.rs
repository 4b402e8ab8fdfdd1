//! Reads all entries that were ever kept, from archived and current segments.

use std::ops::RangeInclusive;
use std::path::Path;

use raft::{Entry, Index};
use state::command::Payload;

use super::error::LogError;
use super::reader::LogReader;
use super::scan::{Depth, scan};
use crate::recovery::Damage;

/// Bytes of log that are read at a time.
const READ_BYTES: usize = 1024 * 1024;

/// The archived and current entries of a log as one. This locks and changes nothing, so the server
/// may be running.
///
/// It begins where the log last began anew: after a snapshot from another server, or after damage
/// that was repaired. For earlier entries, another server's archive is needed.
#[derive(Debug)]
pub struct LogArchive {
    reader: LogReader,
    first: Index,
    last: Index,
    damage: Vec<Damage>,
}

impl LogArchive {
    /// Finds out which entries the folder `dir` of a log-file has.
    ///
    /// # Errors
    /// As [`LogFile::scan`](super::LogFile::scan).
    pub fn open(dir: &Path) -> Result<LogArchive, LogError> {
        LogArchive::open_up_to(dir, 0)
    }

    /// Like [`LogArchive::open`], but the entries up to `known` count as committed, whatever the
    /// log says.
    ///
    /// # Errors
    /// As [`LogFile::scan`](super::LogFile::scan).
    pub fn open_up_to(dir: &Path, known: Index) -> Result<LogArchive, LogError> {
        let (found, scan) = scan(dir, Index::MAX, Depth::History, None)?;
        let (first, last) = scan.index.range();
        let last = last.min(scan.commit.max(known));
        let reader = LogReader::new(scan.index);
        Ok(LogArchive { reader, first, last, damage: found.damage })
    }

    /// The first entry, and the last one that is known to be committed. `(n + 1, n)` if there is
    /// none.
    pub fn range(&self) -> (Index, Index) {
        (self.first, self.last.max(self.first - 1))
    }

    /// The damage that was noticed. Entries before the last damaged place are not in
    /// [`LogArchive::range`]. Other damage shows as an error when an entry is read.
    pub fn damage(&self) -> &[Damage] {
        &self.damage
    }

    /// The committed entries of a range, in order. At most a megabyte of them, or one larger entry,
    /// is in memory at a time. An error ends the iteration.
    pub fn entries(
        &self,
        range: RangeInclusive<Index>,
    ) -> impl Iterator<Item = Result<Entry<Payload>, LogError>> + '_ {
        let (mut next, to) = (*range.start(), (*range.end()).min(self.last));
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
