//! Opens the write-ahead log for writing at startup.
//!
//! [`LogFile::scan`] reads the log without modifying it and returns a [`LogOpener`], which then
//! opens the log as it is or rebuilds it from the entries that survived damage. See the [parent
//! module](super) for segments, record kinds and the high-water files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use raft::{Entry, HardState, Index, Membership, Position, RestoredState, Term};
use state::command::Payload;

use super::LogOptions;
use super::error::{Context, LogError, REJOIN_ADVICE};
use super::frame::FrameContext;
use super::high_water::{self, HighWater, HighWaterFiles, LogEnd};
use super::reader::LogReader;
use super::record::{
    COMMIT_BYTES, Promise, RESERVED_TAIL_BYTES, Record, START_BYTES, STOP_BYTES, SegmentStart,
    entry_bytes, put, put_entry,
};
use super::scan::{ActiveSegment, ApplyEntries, Scan, ScanDepth, TornTail, scan, scan_and_apply};
use super::segment::{HEADER_BYTES, Segment, fill_with_zeros, path_of};
use super::spare::{SegmentWorker, SpareMaker};
use super::writer::{LogFile, MAX_SEGMENT_BYTES};
use crate::files::{self, File, sync_dir};
use crate::recovery::{LogRepair, LogScan};

/// The size of the first segment. It is small because a server's first start waits for it to be
/// created.
const FIRST_SEGMENT_BYTES: usize = 1024 * 1024;

/// The number of bytes per write when rebuilding or rewriting a segment.
const WRITE_CHUNK_BYTES: usize = 1024 * 1024;

/// The contents of an undamaged log-file, as needed for `raft::RestoredState`.
#[derive(Debug, Default)]
pub struct Recovered {
    /// Whether no log existed and a new one was created.
    pub is_new: bool,
    /// The latest term and vote.
    pub hard_state: HardState,
    /// The index of the first entry of each term, with that term, in ascending order. May begin
    /// before the checkpoint.
    pub spans: Vec<(Index, Term)>,
    /// The membership changes after the checkpoint, in ascending order.
    pub memberships: Vec<(Index, Membership)>,
    /// The consecutive entries after the checkpoint.
    pub entries: Vec<Entry<Payload>>,
    /// The highest commit index in the log, or 0.
    pub commit: Index,
    /// The position where the log ended before part of it was lost, or `None` if nothing was lost
    /// or the log has caught up since.
    pub floor: Option<Position>,
    /// The unfinished last write, if one was discarded.
    pub torn: Option<TornTail>,
}

/// A log that has been scanned but not yet modified. It can be opened as it is, or rebuilt from its
/// surviving contents.
#[derive(Debug)]
pub struct LogOpener {
    dir: PathBuf,
    scan: Scan,
}

impl LogFile {
    /// Reads the log in `dir` without modifying it, and keeps the entries after the checkpoint's
    /// last index, `after`. Damage is reported in the result instead of as an error, so that the
    /// caller can decide how to handle it.
    ///
    /// # Errors
    /// Returns [`LogError::Foreign`], [`LogError::NewerVersion`] or [`LogError::Io`]. Returns
    /// [`LogError::Damaged`] only if records with valid checksums contradict each other, which a
    /// disk fault cannot cause.
    pub fn scan(dir: &Path, after: Index) -> Result<(LogScan<Payload>, LogOpener), LogError> {
        Self::scan_with_known_end(dir, after, None)
    }

    /// Like [`LogFile::scan`], but also takes `known_end`, a position that the log is known to have
    /// reached. It comes from a source outside the log directory, such as the server's identity.
    ///
    /// # Errors
    /// Fails like [`LogFile::scan`].
    pub fn scan_with_known_end(
        dir: &Path,
        after: Index,
        known_end: Option<LogEnd>,
    ) -> Result<(LogScan<Payload>, LogOpener), LogError> {
        Ok(LogOpener::of(dir, scan(dir, after, ScanDepth::Needed, known_end)?))
    }

    /// Like [`LogFile::scan_with_known_end`], but passes committed entries to `take` after each
    /// segment, so that they need not stay in memory.
    ///
    /// The result is the same as if the checkpoint ended at the last entry that `take` applied.
    /// This holds even for a damaged log, because a committed entry is never replaced. `after` is
    /// the checkpoint's last entry. If the log has a different term at that index, `take` is not
    /// called.
    ///
    /// # Errors
    /// Fails like [`LogFile::scan`].
    pub(crate) fn scan_and_apply(
        dir: &Path,
        after: Position,
        known_end: Option<LogEnd>,
        take: ApplyEntries<'_>,
    ) -> Result<(LogScan<Payload>, LogOpener), LogError> {
        Ok(LogOpener::of(
            dir,
            scan_and_apply(
                dir,
                after.index,
                ScanDepth::Needed,
                known_end,
                Some((after.term, take)),
            )?,
        ))
    }

    /// Opens or creates the log in `dir` and reads the entries after the checkpoint at index
    /// `after` (0 if there is no checkpoint). Everything returned is durable. This function is for
    /// logs that must not need a repair, so any damage is an error.
    ///
    /// # Errors
    /// Returns [`LogError::Damaged`], [`LogError::MissingSegment`], [`LogError::Foreign`] or
    /// [`LogError::NewerVersion`] if the log is unusable, in which case its contents are unchanged.
    /// Returns [`LogError::Io`] or `LogError::NoRoom` if a file system call fails.
    pub fn open(
        dir: &Path,
        options: LogOptions,
        after: Index,
    ) -> Result<(LogFile, Recovered), LogError> {
        let (mut found, opener) = Self::scan(dir, after)?;
        if let Some(damage) = found.damage.first() {
            return Err(LogError::damaged(&damage.file, damage.offset, damage.what.as_str()));
        }
        debug_assert!(found.hard_state_certain, "an undamaged log has a certain term and vote");
        let mut recovered = Recovered {
            is_new: opener.is_new(),
            hard_state: found.hard_state,
            floor: found.floor,
            torn: opener.torn().cloned(),
            ..Recovered::default()
        };

        // The log must connect to the checkpoint. Otherwise, the segments in between are missing.
        let lost = |number, what| {
            let file = path_of(dir, number);
            Err(LogError::MissingSegment { file, what, way_out: REJOIN_ADVICE })
        };
        if recovered.is_new && after > 0 {
            return lost(1, format!("the checkpoint ends at entry {after}, but the log is gone"));
        }
        if let Some(log) = found.stretches.pop() {
            if log.first > after + 1 {
                let first = log.first;
                let what =
                    format!("the checkpoint ends at entry {after}, the log begins at {first}");
                return lost(opener.scan.first_segment.saturating_sub(1).max(1), what);
            }
            recovered.spans = log.spans;
            recovered.memberships = log.memberships;
            recovered.entries = log.entries;
            recovered.commit = log.commit;
        }
        let mut log = opener.open(options)?;
        if log.last_index() < after {
            // The checkpoint came from another server and is ahead of the log.
            log.reset(Position { index: after, term: 0 })?;
            log.sync()?;
            recovered.spans.clear();
            recovered.commit = after;
        }
        Ok((log, recovered))
    }
}

impl LogOpener {
    fn of(dir: &Path, read: (LogScan<Payload>, Scan)) -> (LogScan<Payload>, Self) {
        let (mut found, scan) = read;
        high_water::report_unknown_end(dir, scan.end_is_unknown, &mut found);
        (found, LogOpener { dir: dir.to_owned(), scan })
    }

    /// Returns whether all evidence indicates that no log was ever written here.
    pub fn is_new(&self) -> bool {
        self.scan.is_new
    }

    /// Returns whether there is no log, or only one that was never written to. For a server that
    /// must have a log, this means that the log has been lost.
    pub fn is_missing(&self) -> bool {
        self.scan.is_new || self.scan.absent
    }

    /// Returns the unfinished last write, which opening the log will discard.
    pub fn torn(&self) -> Option<&TornTail> {
        self.scan.torn.as_ref()
    }

    /// Opens the log for appending, or creates it. The log must not need a repair.
    ///
    /// # Errors
    /// Returns [`LogError::NoRoom`] or [`LogError::Io`], or [`LogError::MissingSegment`] if the end
    /// of the log has been lost.
    pub fn open(self, options: LogOptions) -> Result<LogFile, LogError> {
        let LogOpener { dir, mut scan } = self;
        files::create_dir_all(&dir).context("cannot make", &dir)?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.is_empty()) {
            sync_dir(parent).context("cannot sync", parent)?;
        }
        for side in &scan.temp_files {
            files::remove_file(side).context("cannot remove", side)?;
        }
        let segment_bytes = options.segment_bytes.min(MAX_SEGMENT_BYTES);
        let options = LogOptions { segment_bytes, ..options };

        // Find the segment to append to, or create the first segment of a new log.
        let active = match scan.active.take() {
            Some(active) => active,
            None if scan.is_new => {
                // These files are left over from an interrupted attempt to create the log.
                for (_, path) in scan.leftovers.drain(..) {
                    files::remove_file(&path).context("cannot remove", &path)?;
                }
                scan.log = rand::random();
                scan.first_segment = 1;
                let segment = first_segment(&dir, scan.log, options)?;
                ActiveSegment { segment, end: HEADER_BYTES, started: false }
            }
            None => {
                let file = path_of(&dir, scan.highest + 1);
                let what = "the log continued in this segment".to_owned();
                return Err(LogError::MissingSegment { file, what, way_out: REJOIN_ADVICE });
            }
        };
        let ActiveSegment { segment: mut active, end, started } = active;

        // Overwrite an unfinished last write with zeros, so that none of its records can be
        // mistaken for part of a later batch.
        if let Some(torn) = &scan.torn {
            let to = end + torn.bytes as usize;
            active.erase(end, to).context("cannot cut the torn tail of", &active.path)?;
        }
        let file = active.open().context("cannot open", &active.path)?;
        // If only the process crashed, there may be valid records that were never synced, and from
        // now on they count as durable. After a failed sync, the kernel may even consider their
        // pages clean although they exist only in memory. Rewrite them so that the sync below
        // really stores them.
        rewrite_in_place(&file, end).context("cannot rewrite", &active.path)?;
        file.sync_data().context("cannot sync", &active.path)?;
        let mut end = end;
        if started {
            end += write_startup_marker(&file, &active, end, scan.votes)
                .context("cannot write", &active.path)?;
        }
        // Record the position before anything is appended and before old segments are removed.
        let now = LogEnd { segment: active.number, offset: end as u32 };
        let high_water = HighWaterFiles::open(&dir, HighWater { end: now, log: scan.log })?;
        let spare = SpareMaker::start(new_segment_worker(&dir, &scan, options, high_water));
        let mut log = LogFile {
            options,
            segment_bytes,
            log: scan.log,
            file,
            started,
            end,
            durable: end,
            last: scan.last,
            promise: scan.promise,
            votes: scan.votes,
            turns: scan.turns,
            commit: scan.commit,
            first_segment: scan.first_segment,
            freed: Vec::new(),
            buffer: Vec::new(),
            failed_write_end: 0,
            spare: spare.context("cannot start a thread for", &dir)?,
            reader: LogReader::new(scan.index),
            active,
            dir,
            high_water_is_stale: false,
            poisoned: false,
        };

        // Let the background thread dispose of unneeded segments and prepare the next one.
        if !scan.leftovers.is_empty() {
            log.spare.free(scan.leftovers);
        }
        match scan.spare {
            Some(spare) => log.spare.put(spare),
            None => log.request_spare(),
        }
        Ok(log)
    }

    /// Opens the log either unchanged or rebuilt, as [`recovery`](crate::recovery) has decided.
    /// Afterwards, `restored` describes exactly what the log contains.
    ///
    /// # Errors
    /// Fails like [`LogOpener::open`] and [`LogOpener::rebuild`].
    pub fn repair(
        self,
        options: LogOptions,
        repair: LogRepair,
        restored: &mut RestoredState<Payload>,
    ) -> Result<LogFile, LogError> {
        match repair {
            LogRepair::Keep => self.open(options),
            LogRepair::Cut { .. } | LogRepair::Restart(_) => {
                let log = self.rebuild(options, restored)?;

                // The rebuilt log holds only `restored.entries`, so recompute where each term
                // begins.
                restored.spans.clear();
                for Entry { index, term, .. } in &restored.entries {
                    if restored.spans.last().is_none_or(|(_, last)| last != term) {
                        restored.spans.push((*index, *term));
                    }
                }
                Ok(log)
            }
        }
    }

    /// Replaces the log with a new one that starts after the checkpoint and holds the hard state,
    /// floor and entries of `content`.
    ///
    /// Everything is written to a new segment that declares all earlier segments unnecessary. The
    /// segment is renamed into place once it is durable, and only then are the old segments
    /// removed. The process can therefore crash at any point, and the next start finds either the
    /// old log or the new one.
    ///
    /// # Errors
    /// Returns [`LogError::Io`] if the new segment cannot be created. The log is unchanged unless
    /// the segment was already renamed into place. Scanning and opening the rebuilt log can fail
    /// too.
    pub fn rebuild(
        self,
        options: LogOptions,
        content: &RestoredState<Payload>,
    ) -> Result<LogFile, LogError> {
        let LogOpener { dir, scan } = self;
        files::create_dir_all(&dir).context("cannot make", &dir)?;
        let number = scan.highest + 1;
        let log = if scan.log == 0 { rand::random() } else { scan.log };
        let capacity = HEADER_BYTES
            + START_BYTES
            + content.entries.iter().map(entry_bytes).sum::<usize>()
            + COMMIT_BYTES
            + STOP_BYTES
            + RESERVED_TAIL_BYTES;
        let path = path_of(&dir, number);
        if capacity > MAX_SEGMENT_BYTES {
            let error: io::Error = io::ErrorKind::FileTooLarge.into();
            return Err(error).context("cannot rebuild the log as", &path);
        }
        let capacity = capacity.max(options.segment_bytes.min(MAX_SEGMENT_BYTES));
        let made = Segment::create_with(&dir, log, number, |file, seed| {
            let end = write_rebuilt(file, seed, (number, capacity), &scan, content)?;
            fill_with_zeros(file, end, capacity, &AtomicBool::new(false))
        });
        made.context("cannot rebuild the log as", &path)?;
        // Read the new segment back. This is cheap because it is short, and it exposes a bad disk
        // immediately.
        let (_, opener) = LogFile::scan(&dir, Index::MAX)?;
        opener.open(options)
    }
}

/// Rewrites the first `end` bytes of `file` in place.
fn rewrite_in_place(file: &File, end: usize) -> io::Result<()> {
    let mut piece = vec![0; end.min(WRITE_CHUNK_BYTES)];
    for at in (0..end).step_by(WRITE_CHUNK_BYTES) {
        let piece = &mut piece[..WRITE_CHUNK_BYTES.min(end - at)];
        file.read_exact_at(piece, at as u64)?;
        file.write_all_at(piece, at as u64)?;
    }
    Ok(())
}

/// Durably appends a stop record if the segment has space for it, and returns the number of bytes
/// written. The high-water files then point past this record, so a later start notices if the
/// segment is replaced by a copy from before this start.
fn write_startup_marker(
    file: &File,
    active: &Segment,
    end: usize,
    votes: u16,
) -> io::Result<usize> {
    if end + STOP_BYTES + RESERVED_TAIL_BYTES > active.capacity {
        return Ok(0);
    }
    let mut record = Vec::with_capacity(STOP_BYTES);
    let seed = active.seed;
    let offset = end as u32;
    put(&mut record, FrameContext { seed, offset, durable: offset, votes }, &Record::Stop);
    file.write_all_at(&record, end as u64)?;
    file.sync_data()?;
    Ok(record.len())
}

/// Writes the records of a rebuilt segment: a start record, the entries of `content`, a commit mark
/// if needed, and a stop record. Returns the offset after the last record.
fn write_rebuilt(
    file: &File,
    seed: u32,
    (number, capacity): (u64, usize),
    scan: &Scan,
    content: &RestoredState<Payload>,
) -> io::Result<usize> {
    let RestoredState { snapshot, entries, hard_state, floor, .. } = content;
    let base = Position { index: snapshot.index, term: snapshot.term };
    let mut end = HEADER_BYTES;
    let mut buffer = Vec::with_capacity(WRITE_CHUNK_BYTES);
    // Each record header counts the promise records (term and vote) before it. The start record
    // below carries a promise, so make the count nonzero. If the start record is damaged later, the
    // count in the next record then reveals that a promise was lost.
    let votes = scan.votes.wrapping_add(1).max(1);
    let context = |end: usize, durable: usize| FrameContext {
        seed,
        offset: end as u32,
        durable: durable as u32,
        votes,
    };
    let start = SegmentStart {
        last: base,
        promise: Promise { hard_state: *hard_state, floor: floor.unwrap_or_default() },
        commit: base.index,
        first_segment: number,
        turns: scan.turns + 1,
        bytes: capacity as u64,
    };
    put(&mut buffer, context(end, 0), &Record::Start(start));
    for entry in entries {
        put_entry(&mut buffer, context(end, 0), entry);
        if buffer.len() >= WRITE_CHUNK_BYTES {
            file.write_all_at(&buffer, end as u64)?;
            end += buffer.len();
            buffer.clear();
        }
    }
    let last = entries.last().map_or(base.index, |entry| entry.index);
    let commit = content.commit.min(last);
    if commit > base.index {
        put(&mut buffer, context(end, 0), &Record::Commit(commit));
    }
    file.write_all_at(&buffer, end as u64)?;
    end += buffer.len();
    buffer.clear();
    // The stop record can claim that everything before it is durable, because the file is synced
    // before it is renamed into place.
    put(&mut buffer, context(end, end), &Record::Stop);
    file.write_all_at(&buffer, end as u64)?;
    Ok(end + buffer.len())
}

/// Creates the state of the log's background thread, including its pool of reusable segments.
fn new_segment_worker(
    dir: &Path,
    scan: &Scan,
    options: LogOptions,
    high_water: HighWaterFiles,
) -> SegmentWorker {
    let mut yard = SegmentWorker {
        dir: dir.to_owned(),
        log: scan.log,
        keep: options.keep,
        segment_bytes: options.segment_bytes,
        pool: Vec::new(),
        high_water,
    };
    yard.adopt(&scan.free);
    yard
}

fn first_segment(dir: &Path, log: u128, options: LogOptions) -> Result<Segment, LogError> {
    let capacity = options.segment_bytes.min(FIRST_SEGMENT_BYTES);
    Segment::create(dir, log, 1, capacity, &AtomicBool::new(false))
        .map_err(|source| LogError::NoRoom { path: dir.to_owned(), source })
}
