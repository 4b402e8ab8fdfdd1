//! Opens a scanned log for writing, repaired if necessary.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use raft::{Entry, HardState, Index, Membership, Position, Restored, Term};
use state::command::Payload;

use super::LogOptions;
use super::error::{Context, LogError, REJOIN};
use super::frame::FrameContext;
use super::high_water::{self, HighWater, HighWaterFiles, LogEnd};
use super::reader::LogReader;
use super::record::{
    COMMIT_BYTES, LAST_BYTES, Promise, Record, START_BYTES, STOP_BYTES, Start, entry_bytes, put,
    put_entry,
};
use super::scan::{Active, Depth, Scan, Take, TornTail, scan, scan_taking};
use super::segment::{HEADER_BYTES, Segment, fill, path_of};
use super::spare::{SpareMaker, Yard};
use super::writer::{LogFile, MAX_SEGMENT_BYTES};
use crate::files::{self, File, sync_dir};
use crate::recovery::{LogRepair, LogScan};

/// Size of the first segment, in bytes. It is small, because the first start waits for it.
const FIRST_SEGMENT_BYTES: usize = 1024 * 1024;

/// Bytes per write when a log is rebuilt.
const PIECE_BYTES: usize = 1024 * 1024;

/// The contents of an undamaged log-file, as needed for `raft::Restored`.
#[derive(Debug, Default)]
pub struct Recovered {
    /// There was no log at all, and a new one was created.
    pub is_new: bool,
    /// Term and vote.
    pub hard_state: HardState,
    /// The terms, each with the index of its first entry, ascending. May begin before the
    /// checkpoint.
    pub spans: Vec<(Index, Term)>,
    /// Memberships in entries after the checkpoint, ascending.
    pub memberships: Vec<(Index, Membership)>,
    /// Entries after the checkpoint, consecutive.
    pub entries: Vec<Entry<Payload>>,
    /// The highest commit index in the log, or 0.
    pub commit: Index,
    /// The end of the log before a part of it was lost, unless it has reached that again.
    pub floor: Option<Position>,
    /// The unfinished last write, if one was cut off.
    pub torn: Option<TornTail>,
}

/// A log that was read, but not changed yet. It can be opened as it is, or rebuilt from what is
/// left.
#[derive(Debug)]
pub struct LogOpener {
    dir: PathBuf,
    scan: Scan,
}

impl LogFile {
    /// Reads the log in the folder `dir`, and changes nothing. It keeps the entries after `after`,
    /// where the checkpoint ends. Damage is not an error: it is reported, and the caller decides
    /// what it means.
    ///
    /// # Errors
    /// [`LogError::Foreign`], [`LogError::NewerVersion`], [`LogError::Io`]. [`LogError::Damaged`]
    /// only if all checksums are right, but the records contradict each other. No disk causes that.
    pub fn scan(dir: &Path, after: Index) -> Result<(LogScan<Payload>, LogOpener), LogError> {
        Self::scan_told(dir, after, None)
    }

    /// Like [`LogFile::scan`], but `told` is a position that the log had reached at least,
    /// according to another source than its own files.
    ///
    /// # Errors
    /// As [`LogFile::scan`].
    pub fn scan_told(
        dir: &Path,
        after: Index,
        told: Option<LogEnd>,
    ) -> Result<(LogScan<Payload>, LogOpener), LogError> {
        Ok(LogOpener::of(dir, scan(dir, after, Depth::Needed, told)?))
    }

    /// Like [`LogFile::scan_told`], but `take` applies committed entries after each segment, so that
    /// they need not stay in memory. The result is then as if the checkpoint ended with the last
    /// entry that it took. That holds for damaged logs, too, as a committed entry is never replaced.
    /// `after` is the end of the checkpoint. `take` gets nothing if the log says that another entry
    /// was there.
    ///
    /// # Errors
    /// As [`LogFile::scan`].
    pub(crate) fn scan_taking(
        dir: &Path,
        after: Position,
        told: Option<LogEnd>,
        take: Take<'_>,
    ) -> Result<(LogScan<Payload>, LogOpener), LogError> {
        Ok(LogOpener::of(
            dir,
            scan_taking(dir, after.index, Depth::Needed, told, Some((after.term, take)))?,
        ))
    }

    /// Opens the log in the folder `dir`, or creates one, and reads the entries after the
    /// checkpoint at `after` (0: none). Everything that it returns is durable. Any damage is an
    /// error here, because this is for logs that must not need a repair.
    ///
    /// # Errors
    /// [`LogError::Damaged`], [`LogError::MissingSegment`], [`LogError::Foreign`],
    /// [`LogError::NewerVersion`] and [`LogError::Io`]. The disk is then unchanged.
    pub fn open(
        dir: &Path,
        options: LogOptions,
        after: Index,
    ) -> Result<(LogFile, Recovered), LogError> {
        let (mut found, opener) = Self::scan(dir, after)?;
        if let Some(damage) = found.damage.first() {
            return Err(LogError::damaged(&damage.file, damage.offset, damage.what.as_str()));
        }
        debug_assert!(found.hard_state_certain, "only damage hides it");
        let mut recovered = Recovered {
            is_new: opener.is_new(),
            hard_state: found.hard_state,
            floor: found.floor,
            torn: opener.torn().cloned(),
            ..Recovered::default()
        };
        let lost = |number, what| {
            let file = path_of(dir, number);
            Err(LogError::MissingSegment { file, what, way_out: REJOIN })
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
        high_water::demand(dir, scan.untold, &mut found);
        (found, LogOpener { dir: dir.to_owned(), scan })
    }

    /// Whether all traces say that there never was a log.
    pub fn is_new(&self) -> bool {
        self.scan.is_new
    }

    /// Whether there is no log, or one that was never written to. For a server that must have a
    /// log, this means that it is lost.
    pub fn is_missing(&self) -> bool {
        self.scan.is_new || self.scan.absent
    }

    /// The unfinished last write, which will be cut off.
    pub fn torn(&self) -> Option<&TornTail> {
        self.scan.torn.as_ref()
    }

    /// Opens the log as it is, for writing after its end, or creates one. Only for a log that needs
    /// no repair.
    ///
    /// # Errors
    /// [`LogError::NoRoom`], [`LogError::Io`]. [`LogError::MissingSegment`] if the end of the log
    /// is lost.
    pub fn open(self, options: LogOptions) -> Result<LogFile, LogError> {
        let LogOpener { dir, mut scan } = self;
        files::create_dir_all(&dir).context("cannot make", &dir)?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            sync_dir(parent).context("cannot sync", parent)?;
        }
        for side in &scan.side {
            files::remove_file(side).context("cannot remove", side)?;
        }
        let segment_bytes = options.segment_bytes.min(MAX_SEGMENT_BYTES);
        let options = LogOptions { segment_bytes, ..options };
        let active = match scan.active.take() {
            Some(active) => active,
            None if scan.is_new => {
                // These files belong to a log that was just being created.
                for (_, path) in scan.leftovers.drain(..) {
                    files::remove_file(&path).context("cannot remove", &path)?;
                }
                scan.log = rand::random();
                scan.first_segment = 1;
                let segment = first_segment(&dir, scan.log, options)?;
                Active { segment, end: HEADER_BYTES, started: false }
            }
            None => {
                let file = path_of(&dir, scan.highest + 1);
                let what = "the log went on in it".to_owned();
                return Err(LogError::MissingSegment { file, what, way_out: REJOIN });
            }
        };
        let Active { segment: mut active, end, started } = active;
        if let Some(torn) = &scan.torn {
            let to = end + torn.bytes as usize;
            active.erase(end, to).context("cannot cut the torn tail of", &active.path)?;
        }
        let file = active.open().context("cannot open", &active.path)?;
        // If only the process died, there may be valid records that were never synced. From now on
        // they count as promised. After a failed sync, the system may even treat them as written
        // although only its memory has them. So they are written again.
        write_again(&file, end).context("cannot write again", &active.path)?;
        file.sync_data().context("cannot sync", &active.path)?;
        let mut end = end;
        if started {
            end += begin_span(&file, &active, end, scan.votes)
                .context("cannot write", &active.path)?;
        }
        // Before anything is written after it, and before old segments are removed.
        let now = LogEnd { segment: active.number, offset: end as u32 };
        let high_water = HighWaterFiles::open(&dir, HighWater { end: now, log: scan.log })?;
        let spare = SpareMaker::start(yard(&dir, &scan, options, high_water));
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
            left: 0,
            spare: spare.context("cannot start a thread for", &dir)?,
            reader: LogReader::new(scan.index),
            active,
            dir,
            noteworthy: false,
            poisoned: false,
        };
        if !scan.leftovers.is_empty() {
            log.spare.free(scan.leftovers);
        }
        match scan.spare {
            Some(spare) => log.spare.put(spare),
            None => log.order_spare(),
        }
        Ok(log)
    }

    /// Opens the log as [`recovery`](crate::recovery) has decided: unchanged, or rebuilt.
    /// `restored` then describes exactly what the log contains.
    ///
    /// # Errors
    /// As [`LogOpener::open`] and [`LogOpener::rebuild`].
    pub fn repair(
        self,
        options: LogOptions,
        repair: LogRepair,
        restored: &mut Restored<Payload>,
    ) -> Result<LogFile, LogError> {
        match repair {
            LogRepair::Keep => self.open(options),
            LogRepair::Cut { .. } | LogRepair::Restart(_) => {
                let log = self.rebuild(options, restored)?;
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

    /// Starts the log anew after the checkpoint, with the hard state, floor and entries of
    /// `content`.
    ///
    /// Everything goes into a new segment, which says that no earlier one is needed. It gets its
    /// name once all of it is durable. Until then, nothing has changed. After that, the old
    /// segments are removed. So the process may end at any time: the next start finds the old log
    /// or the new one, and continues.
    ///
    /// # Errors
    /// [`LogError::Io`]. Nothing has changed then.
    pub fn rebuild(
        self,
        options: LogOptions,
        content: &Restored<Payload>,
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
            + LAST_BYTES;
        let path = path_of(&dir, number);
        if capacity > MAX_SEGMENT_BYTES {
            let error: io::Error = io::ErrorKind::FileTooLarge.into();
            return Err(error).context("cannot rebuild the log as", &path);
        }
        let capacity = capacity.max(options.segment_bytes.min(MAX_SEGMENT_BYTES));
        let made = Segment::create_with(&dir, log, number, |file, seed| {
            let end = write_rebuilt(file, seed, (number, capacity), &scan, content)?;
            fill(file, end, capacity, &AtomicBool::new(false))
        });
        made.context("cannot rebuild the log as", &path)?;
        // The new segment is read again. It is short, and a bad disk shows at once.
        let (_, opener) = LogFile::scan(&dir, Index::MAX)?;
        opener.open(options)
    }
}

/// Writes the first `end` bytes of a file again, at the same place.
fn write_again(file: &File, end: usize) -> io::Result<()> {
    let mut piece = vec![0; end.min(PIECE_BYTES)];
    for at in (0..end).step_by(PIECE_BYTES) {
        let piece = &mut piece[..PIECE_BYTES.min(end - at)];
        file.read_exact_at(piece, at as u64)?;
        file.write_all_at(piece, at as u64)?;
    }
    Ok(())
}

/// Durably writes a record without new content, if there is room, and returns its length. By its
/// end, the file differs from its state before this start.
fn begin_span(file: &File, active: &Segment, end: usize, votes: u16) -> io::Result<usize> {
    if end + STOP_BYTES + LAST_BYTES > active.capacity {
        return Ok(0);
    }
    let mut record = Vec::with_capacity(STOP_BYTES);
    let (seed, offset) = (active.seed, end as u32);
    put(&mut record, FrameContext { seed, offset, durable: offset, votes }, &Record::Stop);
    file.write_all_at(&record, end as u64)?;
    file.sync_data()?;
    Ok(record.len())
}

fn write_rebuilt(
    file: &File,
    seed: u32,
    (number, capacity): (u64, usize),
    scan: &Scan,
    content: &Restored<Payload>,
) -> io::Result<usize> {
    let Restored { snapshot, entries, hard_state, floor, .. } = content;
    let base = Position { index: snapshot.index, term: snapshot.term };
    let mut end = HEADER_BYTES;
    let mut buffer = Vec::with_capacity(PIECE_BYTES);
    // Never 0, so that a damaged start record is known to hide something.
    let votes = scan.votes.wrapping_add(1).max(1);
    let context = |end: usize, durable: usize| FrameContext {
        seed,
        offset: end as u32,
        durable: durable as u32,
        votes,
    };
    let start = Start {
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
        if buffer.len() >= PIECE_BYTES {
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
    // The file is not visible yet, and is durable when it gets its name.
    put(&mut buffer, context(end, end), &Record::Stop);
    file.write_all_at(&buffer, end as u64)?;
    Ok(end + buffer.len())
}

fn yard(dir: &Path, scan: &Scan, options: LogOptions, high_water: HighWaterFiles) -> Yard {
    let mut yard = Yard {
        dir: dir.to_owned(),
        log: scan.log,
        keep: options.keep,
        usual_bytes: options.segment_bytes,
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
