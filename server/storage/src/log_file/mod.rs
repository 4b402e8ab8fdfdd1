//! The log-file: a write-ahead stream of entries, terms, votes, and marks for commits and
//! compaction. It lies in a folder of segments.
//!
//! # Contract
//!
//! **Writing.** One owner writes. [`LogFile::append`] puts a batch into the file with one write.
//! [`LogFile::sync`] makes everything so far durable with one fdatasync. Group commit is the
//! owner's task: append all that waits, then sync once. `LogFile` is `Send`, so the owner may call
//! it inline or on another thread. [`LogReader`]s read from any thread meanwhile. With
//! [`LogFile::append_overlapping`], several batches may be unsynced, and any of them may be torn.
//!
//! **Errors.**
//!
//! | a call failed | the `LogFile` | the owner |
//! | --- | --- | --- |
//! | with [`LogError::NoRoom`] | stays usable | may repeat the call |
//! | because a sync failed, or the disk | refuses all further calls | starts again from the disk |
//!
//! After a failed sync, nothing is known about the disk, and a second fsync may report success for
//! pages that the first one dropped. So it is never repeated. `NoRoom` means that there was no room
//! for a write or for the next segment, or that something else was short for a moment
//! (`files::errors` has the list).
//!
//! **Starting** takes three steps. [`LogFile::scan`] reads the log, reports damage and changes
//! nothing. [`recovery::decide`](crate::recovery::decide) decides what to do. [`LogOpener::repair`]
//! does it. [`LogFile::open`] is for logs that must not need a repair.
//!
//! # Format, version 1
//!
//! A folder contains files `NNNNNNNNNN.segment`. Their numbers start from 1, or later once early
//! ones are no longer needed. Beside them:
//!
//! - `*.segment.tmp`: an unfinished new segment. Its contents mean nothing.
//! - `*.segment.free`: an old segment that waits to be reused. Its contents mean nothing.
//! - `high-water` and `high-water.copy`: the least position that the stream had reached.
//! - `archive/`: old segments that were kept ([`LogOptions::keep`]), under their names.
//!
//! Integers are little-endian. The oldest segments may have format 0: see `crate::format0`.
//!
//! A thread prepares the next segment while the current one is in use, because overwriting existing
//! blocks syncs faster than growing a file. It fills a new file with zeros, or gives a free segment
//! a new header. The segment is synced before it gets its name. The first segment is small, so that
//! a new server starts at once. Each next one is twice as large, up to
//! [`LogOptions::segment_bytes`].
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
//!           16  2  votes: records of kind 2 in the stream before, modulo 65536
//!           18  1  kind
//!           19  1  zero
//!           20  .  body
//!           .   1  0xa5, so that a record without its end differs in more than one bit
//! position  index:u64 term:u64 of an entry
//! promise   term:u64 vote:u64 (0: none) floor:position (zeros: none)
//! kind 1    start: last:position promise commit:u64 first_segment:u64 turns:u64
//!           bytes:u64. The first record of a segment, and only there: the state
//!           at that point of the stream. Segments before `first_segment` are not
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
//! kind 10   stop: everything before is durable. Written when a process ends in
//!           good order, and when it begins
//! high-water  0   8  "STOREEND"
//!             8   4  version (1)
//!             12  16 id of the log
//!             28  8  number of a segment
//!             36  4  offset in it: everything before was durable once
//!             40  4  CRC32C of bytes 0..40
//! ```
//!
//! An entry replaces every entry from its index on, so truncation costs nothing. A batch never
//! spans segments. If a batch does not fit into a new segment, that segment is enlarged.
//!
//! **Old bytes never come back.** The salt invalidates records from an earlier use of the file, and
//! the offset invalidates records that were copied to another place: with another seed, the
//! checksum of the same bytes always differs. That is also why a free segment needs no zeros. When
//! a torn tail is cut, it is overwritten with zeros before anything is appended.
//!
//! **Zeros behind the records.** A write that reaches a new page of 4 KiB fills it up with zeros.
//! Otherwise the system would first read the page from the disk, unless its cache still had it.
//!
//! **Writing again.** A write that finds no room may leave a part of its batch behind. The next
//! write begins at the same place. Until then, that part is a torn tail, and nothing in it was
//! promised:
//!
//! - Durable records are not touched. They end before that place, and no record claims that more is
//!   durable.
//! - A record in that part is valid where it lies, since it has the segment's salt and its own
//!   offset. A crash at that moment brings it back, like any other write without a sync: a vote
//!   that no server received, or an entry that no server counted.
//! - After the next batch it must not come back, because its entries may be outdated by then. The
//!   owner usually repeats the same batch. But a mark for a commit or a compaction, or the stop
//!   record, may be written in its place. So the next write also covers everything that earlier
//!   attempts may have left, with zeros after its own records.
//!
//! **Torn tail or damage?** If the machine stops during a write, any part of it may be on the disk,
//! even later pages without earlier ones. So valid records after a bad place prove nothing. But
//! each record states how much was durable when it was written. A bad place is damage in these
//! cases:
//!
//! - A later record states that this place was durable. A stop record proves that for everything
//!   before it.
//! - A later segment contains records: it is only begun once the segment before it is sealed and
//!   synced.
//! - The disk refuses to read the place.
//! - The record is off by exactly one bit, and no unwritten sector explains that. So it was whole
//!   once.
//!
//! Otherwise it is a torn tail. Nothing in it was promised, and it is cut.
//!
//! **What damage hides.** The next record after the damage tells. It counts the promises before it,
//! which reveals a lost one. And if the damaged place is too small for any other record, no other
//! was lost. A start record or a promise after the damage states everything again.
//!
//! After damage at the end of the stream, no record tells. Then the log's end is assumed to lie
//! after all entries that could have fitted there. The promise is only certain if the head of the
//! damaged record shows that the record was not a promise.
//!
//! **What is not there tells nothing.** Suppose that a process was killed while it wrote segment 1,
//! with segment 2 prepared, and that segment 1 is lost. The rest looks like a log that was never
//! written to. A server that believed this would vote a second time in its term. Likewise, an older
//! state of segment 1, or one without its end, is whole by all its checksums.
//!
//! So term and vote only count as certain if something confirms them, and the position that the
//! stream had reached is recorded in a second place. The later one of the two high-water files
//! counts. A stream that ends before that position has lost its end, whatever is left. Without both
//! files, the position in the server's identity counts, which is from its last start. Without that,
//! nothing is certain.
//!
//! **When the high-water files are written.** They are created before the first record. They are
//! written when a process starts, after a new record of its own, which distinguishes the file from
//! its state before this start. They are also written after the first batch of a segment, after
//! each new term or vote, reset and compaction, and when the process ends. The thread that prepares
//! segments does this once the batch is durable, so no write waits for it. Between these points,
//! only other servers can recognise an older state, while they know what this server has
//! acknowledged (`replica::control::membership::incarnations`).
//!
//! **Repair** ([`LogOpener::rebuild`]) writes what is left (the promise, the floor, and the entries
//! after the checkpoint) into a new segment. Its start record says that no earlier segment is
//! needed. The repair takes effect when the segment gets its name. Before that, nothing has
//! changed. After it, the damage is no longer part of the log.
//!
//! **Compaction** ([`LogFile::compact`]) appends a compaction mark. Once that is durable, earlier
//! segments are renamed to `*.segment.free` (a few, for reuse), moved into the archive, or removed.
//! A segment below the first needed one is ignored, whatever its contents, and removed at the next
//! start.
//!
//! **Starting** reads only what is needed. A segment is skipped if the checkpoint contains its
//! entries, and if its start record and the next segment's show that no entry was replaced in it
//! and no term began. Damage in it is noticed when it is read, or by [`verify`].
//!
//! Three segments are in memory at a time: one is read, one waits, and the records of one are
//! processed. The entries after the checkpoint stay, and each one keeps the bytes of its segment in
//! memory. So a server applies committed entries after each segment (`LogFile::scan_taking`), and
//! only the newest ones stay.

mod archive;
mod error;
mod excerpt;
mod format0;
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

use crate::recovery::{Damage, LogScan};
use scan::Depth;

pub use archive::LogArchive;
pub use error::LogError;
pub use error::{Context, REJOIN};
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
    /// Size of a segment, in bytes.
    pub segment_bytes: usize,
    /// Moves old segments into the folder `archive` below the log's, instead of reusing them. See
    /// [`LogArchive`].
    pub keep: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions { segment_bytes: 16 * 1024 * 1024, keep: false }
    }
}

/// Opens a log for reading while its owner may be writing. Returns a reader, and the highest commit
/// index in the log.
///
/// The owner may finish one write and begin another while a file is read, which looks like damage.
/// Real damage is still there at the second attempt, so it only counts once it was seen twice in
/// the same place.
///
/// # Errors
/// As [`LogFile::open`]; also when there is no log.
pub fn look(dir: &Path) -> Result<(LogReader, Index), LogError> {
    let mut seen = String::new();
    loop {
        let looked =
            scan::scan(dir, Index::MAX, Depth::Needed, None).and_then(|(found, scan)| match found
                .damage
                .first()
            {
                Some(damage) => {
                    Err(LogError::damaged(&damage.file, damage.offset, damage.what.as_str()))
                }
                None if scan.is_new => {
                    segment::list(dir)?;
                    Ok((LogReader::new(scan.index), 0))
                }
                None => Ok((LogReader::new(scan.index), scan.commit)),
            });
        match looked {
            Err(error) if error.to_string() != seen => seen = error.to_string(),
            looked => return looked,
        }
    }
}

/// The least position that the log in `dir` had reached, by its high-water files. `None`: both are
/// missing or cannot be read.
///
/// # Errors
/// When a newer program wrote one.
pub fn high_water(dir: &Path) -> Result<Option<LogEnd>, LogError> {
    Ok(high_water::read(dir)?.map(|known| known.end))
}

/// Whether `dir` has a log of format 0 that was never opened in a later one.
///
/// # Errors
/// As [`LogFile::scan`].
pub fn has_format0(dir: &Path) -> Result<bool, LogError> {
    let (_, scan) = scan::scan(dir, Index::MAX, Depth::Needed, None)?;
    let is_blank = scan.is_new && !scan.absent;
    Ok(is_blank || (scan.untold && scan.index.segments().any(|segment| segment.is_format0)))
}

/// Reads a log of format 0 whose entries are not commands of the store. Keeps those after `after`.
///
/// # Errors
/// As [`LogFile::open`].
pub fn read_unconverted(dir: &Path, after: Index) -> Result<LogScan<Payload>, LogError> {
    let (found, _) = scan::scan(dir, after, Depth::Unconverted, None)?;
    match found.damage.first() {
        Some(damage) => Err(LogError::damaged(&damage.file, damage.offset, damage.what.as_str())),
        None => Ok(found),
    }
}

/// The damage to the high-water files of the log in `dir`. The next start writes both anew.
pub fn stale_marks(dir: &Path) -> Vec<Damage> {
    high_water::flaws(dir)
}

/// Reads and checks every byte of the log in `dir`, and changes nothing. No process may be writing
/// the log. `told` is as in [`LogFile::scan_told`].
///
/// # Errors
/// As [`LogFile::scan`].
pub fn verify(
    dir: &Path,
    told: Option<LogEnd>,
) -> Result<(LogScan<Payload>, Option<TornTail>), LogError> {
    let (mut found, scan) = scan::scan(dir, Index::MAX, Depth::Everything, told)?;
    high_water::demand(dir, scan.untold, &mut found);
    Ok((found, scan.torn))
}
