//! The log-file: a write-ahead log of entries, terms, votes, commit marks and compaction marks,
//! stored as a directory of segments.
//!
//! # Contract
//!
//! **Writing.** A single owner writes. [`LogFile::append`] adds a batch with one write, and
//! [`LogFile::sync`] makes everything written so far durable with one fdatasync. Group commit is up
//! to the owner, which should append everything pending and then sync once. `LogFile` is `Send`, so
//! it can be driven inline or from another thread, while [`LogReader`]s read concurrently from any
//! thread. With [`LogFile::append_overlapping`], several batches may be unsynced at once, and a
//! crash may tear any of them.
//!
//! **Errors.**
//!
//! - After [`LogError::NoRoom`], the `LogFile` remains usable, and the owner may retry the call.
//! - After a failed sync or a disk error, the `LogFile` rejects all further calls, and the owner
//!   must restart from the disk.
//!
//! A failed sync is never retried, because the state of the disk is unknown and a second fsync may
//! report success for pages that the first one dropped. `NoRoom` means that there was no space for
//! a write or for the next segment, or that another resource was temporarily unavailable (see
//! `files::errors`).
//!
//! **Startup** has three steps. [`LogFile::scan`] reads the log and reports damage without
//! modifying anything, [`recovery::decide`](crate::recovery::decide) chooses a repair, and
//! [`LogOpener::repair`] carries it out. [`LogFile::open`] is for logs that must not need a repair.
//!
//! # Format, version 1
//!
//! The directory contains segments named `NNNNNNNNNN.segment`. They are numbered from 1, and the
//! early ones disappear once they are no longer needed. The directory may also contain:
//!
//! - `*.segment.tmp`: an unfinished new segment, whose contents are ignored.
//! - `*.segment.free`: an old segment that is waiting to be reused, whose contents are ignored.
//! - `high-water` and `high-water.copy`: a position that the log is known to have reached.
//! - `archive/`: old segments retained by [`LogOptions::keep`], under their original names.
//!
//! Integers are little-endian. The oldest segments may have an old encoding: see `crate::legacy`.
//!
//! A background thread prepares the next segment while the current one is in use, because
//! overwriting existing blocks syncs faster than growing a file. The thread either fills a new file
//! with zeros or gives a free segment a new header, and syncs the segment before renaming it into
//! place. The first segment is small so that a new server starts quickly. Each later segment is
//! twice as large as the one before, up to [`LogOptions::segment_bytes`].
//!
//! In the layout below, a *promise* is the server's term, vote and floor (see `crate::recovery`).
//!
//! ```text
//! segment   header record* rest
//! header    0   8  "STORELOG"
//!           8   4  version (1)
//!           12  4  length of the header (64)
//!           16  16 id of the log: random, the same in all of its segments
//!           32  8  number of the segment, as in its name
//!           40  8  salt: random
//!           48  1  the rest of the file: 0 zeros, 1 old contents
//!           49  11 zeros
//!           60  4  CRC32C of bytes 0..60; also the seed of the records
//! record    0   4  CRC32C of bytes 4..20, started from
//!                  seed XOR (offset of the record in the file)
//!           4   4  CRC32C of the body and the byte after it, started from the same
//!           8   4  length of the body
//!           12  4  durable: everything before this offset of the file was
//!                  known to be on disk when the record was written
//!           16  2  votes: the number of earlier kind 2 records in the log, modulo 65536
//!           18  1  kind
//!           19  1  zero
//!           20  .  body
//!           .   1  0xa5, so that a truncated record differs in more than one bit
//! position  index:u64 term:u64 of an entry
//! promise   term:u64 vote:u64 (0: none) floor:position (zeros: none)
//! kind 1    start: last:position promise commit:u64 first_segment:u64 turns:u64
//!           bytes:u64. The first record of a segment, and only there: the state
//!           at that point of the log. Segments before `first_segment` are not
//!           needed. `turns` counts how often entries were replaced or dropped.
//!           The file is `bytes` long, or longer
//! kind 2    promise
//! kind 3    entry, no-op: position
//! kind 4    entry, command: position payload (state::command)
//! kind 5    entry, membership: position next_id:u64 count:u32,
//!           then each member: id:u64 suffrage:u8 length:u32 info; suffrage is
//!           0 for learners, 1 for voters, 2 for former members that an operator
//!           has removed
//! kind 6    commit mark: index:u64; everything up to it is committed
//! kind 7    reset: position; the log is empty and continues after it
//! kind 8    seal: the segment is complete; records continue in the next one
//! kind 9    compaction mark: first_segment:u64 base:position; the log now begins
//!           after `base`
//! kind 10   stop: everything before is durable. Written at a clean shutdown
//!           and at startup
//! high-water  0   8  "STOREEND"
//!             8   4  version (1)
//!             12  16 id of the log
//!             28  8  number of a segment
//!             36  4  offset in it: everything before was durable once
//!             40  4  CRC32C of bytes 0..40
//! ```
//!
//! An entry replaces all entries from its index on, so truncation is free. A batch never spans
//! segments. If a batch is too large for a new segment, that segment is enlarged.
//!
//! **Stale records are never valid.** The same bytes always have a different checksum under a
//! different seed. The salt therefore invalidates records from an earlier use of the file, and the
//! offset invalidates records that were copied elsewhere. This is also why a reused segment does
//! not have to be zeroed. A torn tail is overwritten with zeros before anything is appended.
//!
//! **Padding.** A write that enters a new 4 KiB page fills the rest of that page with zeros.
//! Otherwise the kernel would first have to read the page from disk unless it was still cached.
//!
//! **Writing again.** A write that runs out of space may leave part of its batch on disk, and the
//! next write starts at the same offset. Until then, the leftover is a torn tail in which nothing
//! has been acknowledged:
//!
//! - Durable records are unaffected. They end before that offset, and no record claims that more is
//!   durable.
//! - A leftover record is valid, since it has the segment's salt and is at its own offset. A crash
//!   at this point recovers it like any other unsynced write: it is a vote that no server received,
//!   or an entry that no server counted.
//! - After the next batch, the leftover must not be recovered, because its entries may be stale by
//!   then. The owner usually retries the same batch, but a commit mark, a compaction mark or a stop
//!   record may be written instead. The next write therefore appends enough zeros to cover
//!   everything that earlier attempts may have left.
//!
//! **Torn tail or damage?** If the machine crashes during a write, any part of the write may have
//! reached the disk, even later pages without earlier ones. Valid records after an invalid range
//! therefore prove nothing by themselves. However, each record states how much of the file was
//! durable when it was written. An invalid range counts as damage in any of these cases:
//!
//! - A later record states that the range was durable. A stop record proves this for everything
//!   before it.
//! - A later segment contains records. A segment is only started once its predecessor is sealed and
//!   synced.
//! - The disk fails to read the range.
//! - The record is wrong by exactly one bit and no unwritten sector explains the difference, so it
//!   must once have been intact.
//!
//! Otherwise the range is a torn tail. Nothing in it was acknowledged, and it is discarded.
//!
//! **What damage may hide.** The first intact record after the damage shows what can have been
//! lost. Its header counts the promises before it, so a lost promise shows up as a count that is
//! too high. If the rest of the damaged range is too small to hold a record, nothing else was lost.
//! A lost promise does not matter if a start record or another promise follows the damage, because
//! both contain the complete promise.
//!
//! Damage at the end of the log has no record after it. The log is then assumed to have contained
//! as many entries as could fit into the damaged range. The promise is certain only if the header
//! of the damaged record shows that the record was not a promise.
//!
//! **Detecting lost data.** Suppose that a process is killed while writing segment 1, with segment
//! 2 already prepared, and that segment 1 is then lost. What remains looks like a log that was
//! never written to, and a server that believed this could vote twice in one term. Similarly, an
//! older or truncated version of segment 1 passes all of its checksums.
//!
//! The term and vote therefore count as certain only if independent evidence confirms them, and the
//! position that the log has reached is recorded outside the segments. The later of the two
//! high-water files is used. A log that ends before that position has lost its end, however intact
//! the rest is. If both files are gone, the position in the server's identity is used, which dates
//! from the last start. Without that, nothing is certain.
//!
//! **When the high-water files are written.** They are created before the first record. At each
//! start, the process first appends a stop record and then writes them, so that a copy of the
//! segment from before that start is recognized as too short. They are also written after the first
//! batch of a segment, after each new term or vote, after a reset or compaction, and at shutdown.
//! The thread that prepares segments writes them once the batch is durable, so no append waits for
//! them. If the log loses only what was written since their last update, this server cannot detect
//! that. Other servers can, as long as they remember what this server has acknowledged
//! (`replica::control::membership::incarnations`).
//!
//! **Repair** ([`LogOpener::rebuild`]) writes what has survived (the promise, the floor and the
//! entries after the checkpoint) to a new segment, whose start record declares all earlier segments
//! unnecessary. The repair takes effect atomically when the segment is renamed into place. From
//! then on, the damage is no longer part of the log.
//!
//! **Compaction** ([`LogFile::compact`]) appends a compaction mark. Once the mark is durable, the
//! earlier segments are renamed to `*.segment.free` (a few, for reuse), moved to the archive or
//! removed. A segment before the first needed one is ignored regardless of its contents, and is
//! removed at the next start.
//!
//! **Startup reads only what is needed.** A segment is skipped if the checkpoint covers its
//! entries, and if its start record and that of the next segment show that no entry was replaced
//! and no term began in it. Damage in a skipped segment is detected when the segment is read, or by
//! [`verify`].
//!
//! Three segments are in memory at a time: one being read, one waiting, and one whose records are
//! being processed. Entries after the checkpoint are retained, and each of them keeps its entire
//! segment's buffer alive. A server therefore applies committed entries after each segment
//! (`LogFile::scan_and_apply`) and retains only the newest entries.

mod archive;
mod encoding;
mod error;
mod excerpt;
mod frame;
mod high_water;
mod index;
mod open;
mod overlap;
mod reader;
mod record;
mod replay;
mod scan;
mod segment;
mod spare;
#[cfg(test)]
mod tests;
mod walk;
mod writer;

use std::path::Path;

use raft::Index;
use state::command::Payload;

use crate::legacy::log::Encoding;
use crate::recovery::{Damage, LogScan};
use scan::ScanDepth;

pub use archive::LogArchive;
pub use error::LogError;
pub use error::{Context, REJOIN_ADVICE};
pub use excerpt::{read_excerpt, write_excerpt};
pub use high_water::LogEnd;
pub use open::{LogOpener, Recovered};
pub use overlap::PendingSync;
pub use reader::{LogReader, LogUsage};
pub use record::{DISMISSED, put_membership, take_membership};
pub use scan::TornTail;
pub use writer::LogFile;

/// The options of a log-file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogOptions {
    /// The full size of a segment, in bytes.
    pub segment_bytes: usize,
    /// Whether to move old segments to the log's `archive` subdirectory instead of reusing them.
    /// See [`LogArchive`].
    pub keep: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions { segment_bytes: 16 * 1024 * 1024, keep: false }
    }
}

/// Opens a log for reading while its owner may still be writing. Returns a reader and the highest
/// commit index in the log.
///
/// The owner may finish one write and start another while a segment is being read, which looks like
/// damage. Real damage persists, so an error is returned only if two consecutive attempts report
/// the same one.
///
/// # Errors
/// Fails like [`LogFile::open`], and also if there is no log.
pub fn open_read_only(dir: &Path) -> Result<(LogReader, Index), LogError> {
    let mut previous_error = String::new();
    loop {
        let result =
            scan::scan(dir, Index::MAX, ScanDepth::Needed, None).and_then(|(found, scan)| {
                match found.damage.first() {
                    Some(damage) => {
                        Err(LogError::damaged(&damage.file, damage.offset, damage.what.as_str()))
                    }
                    None if scan.is_new => {
                        segment::list(dir)?;
                        Ok((LogReader::new(scan.index), 0))
                    }
                    None => Ok((LogReader::new(scan.index), scan.commit)),
                }
            });
        match result {
            Err(error) if error.to_string() != previous_error => previous_error = error.to_string(),
            result => return result,
        }
    }
}

/// Returns the position that the log in `dir` is known to have reached according to its high-water
/// files, or `None` if both are missing or unreadable.
///
/// # Errors
/// Fails if a high-water file was written by a newer version.
pub fn high_water(dir: &Path) -> Result<Option<LogEnd>, LogError> {
    Ok(high_water::read(dir)?.map(|known| known.end))
}

/// Returns whether `dir` holds a log with an old encoding that no later release has opened.
///
/// # Errors
/// Fails like [`LogFile::scan`].
pub(crate) fn is_unconverted(dir: &Path) -> Result<bool, LogError> {
    let (_, scan) = scan::scan(dir, Index::MAX, ScanDepth::Needed, None)?;
    let is_blank = scan.is_new && !scan.absent;
    let is_old = scan.index.segments().any(|segment| segment.encoding != Encoding::Current);
    Ok(is_blank || (scan.end_is_unknown && is_old))
}

/// Reads an old log without converting its entries, for logs whose entries are not commands of
/// the store. Keeps the entries after the index `after`.
///
/// # Errors
/// Fails like [`LogFile::open`].
pub(crate) fn read_unconverted(dir: &Path, after: Index) -> Result<LogScan<Payload>, LogError> {
    let (found, _) = scan::scan(dir, after, ScanDepth::Unconverted, None)?;
    match found.damage.first() {
        Some(damage) => Err(LogError::damaged(&damage.file, damage.offset, damage.what.as_str())),
        None => Ok(found),
    }
}

/// Returns the damage to the high-water files of the log in `dir`. The next start rewrites both
/// files.
pub fn high_water_damage(dir: &Path) -> Vec<Damage> {
    high_water::find_damage(dir)
}

/// Reads and verifies every byte of the log in `dir` without modifying it. No process may be
/// writing to the log. See [`LogFile::scan_with_known_end`] for the meaning of `known_end`.
///
/// # Errors
/// Fails like [`LogFile::scan`].
pub fn verify(
    dir: &Path,
    known_end: Option<LogEnd>,
) -> Result<(LogScan<Payload>, Option<TornTail>), LogError> {
    let (mut found, scan) = scan::scan(dir, Index::MAX, ScanDepth::Everything, known_end)?;
    high_water::report_unknown_end(dir, scan.end_is_unknown, &mut found);
    Ok((found, scan.torn))
}
