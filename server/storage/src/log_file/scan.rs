//! Scans the segments of the write-ahead log to find its contents and its end, without modifying
//! anything.
//!
//! The scan first reads the header and start record of every segment to decide which segments it
//! needs. For each of those, `walk` locates the intact records and `replay` interprets them. See
//! the [parent module](super) for the file format and the high-water files.

use std::collections::{BTreeMap, HashSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, sync_channel};

use bytes::Bytes;
use raft::{Entry, Index, Position, Term};
use state::command::Payload;

use super::encoding;
use super::error::{Context, LogError};
use super::frame::{self, ProbeResult, RECORD_HEADER_BYTES, RecordHeader, is_zero};
use super::high_water::{self, LogEnd};
use super::index::LogIndex;
use super::record::{Promise, Record, START_BYTES, SegmentStart, decode};
use super::replay::Replay;
use super::segment::{
    ARCHIVE, HEADER_BYTES, Header, HeaderFound, Listing, Segment, list, path_of, read_all,
    read_head,
};
use super::walk::{Gap, SegmentFacts, Walk, walk};
use crate::files::errors::{Reaction, diagnose};
use crate::legacy::log::Encoding;
use crate::recovery::LogScan;

/// The minimum number of segments for which a second thread reads ahead. Reading ahead keeps a
/// second segment in memory. A log only grows this long if the data is large enough for that memory
/// not to matter, and a shorter log is read quickly anyway.
pub(super) const MIN_SEGMENTS_FOR_READ_AHEAD: usize = 32;

/// The remains of an unfinished last write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornTail {
    /// The path of the segment.
    pub file: PathBuf,
    /// The offset at which the torn write begins.
    pub offset: u64,
    /// The length of the torn write in bytes.
    pub bytes: u64,
}

/// The state needed to continue appending to a scanned log.
#[derive(Debug)]
pub(super) struct Scan {
    /// Whether no record was ever written, either because there is no log or because its creation
    /// was interrupted.
    pub(super) is_new: bool,
    /// Whether there are no segments at all.
    pub(super) absent: bool,
    /// Whether the log has been used, but no source records the position that it had reached.
    pub(super) end_is_unknown: bool,
    pub(super) torn: Option<TornTail>,
    /// The id of the log.
    pub(super) log: u128,
    /// The highest segment number known to have been used.
    pub(super) highest: u64,
    pub(super) first_segment: u64,
    pub(super) promise: Promise,
    /// The number of promise records (term and vote) in the log, modulo 65536.
    pub(super) votes: u16,
    /// The number of times that entries have been replaced or dropped.
    pub(super) turns: u64,
    pub(super) commit: Index,
    pub(super) last: Position,
    pub(super) index: LogIndex,
    /// The segment for the next write, or `None` if there is none or it has been lost.
    pub(super) active: Option<ActiveSegment>,
    /// A prepared segment that was never used.
    pub(super) spare: Option<Segment>,
    /// Segments that are no longer needed.
    pub(super) leftovers: Vec<(u64, PathBuf)>,
    /// The segments waiting to be reused.
    pub(super) free: Vec<(u64, PathBuf)>,
    /// Temporary files left by a process that exited while creating a segment.
    pub(super) temp_files: Vec<PathBuf>,
}

/// The segment and the offset at which the next write goes.
#[derive(Debug)]
pub(super) struct ActiveSegment {
    pub(super) segment: Segment,
    pub(super) end: usize,
    /// Whether the segment has its start record.
    pub(super) started: bool,
}

/// How much of the log to read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ScanDepth {
    /// Skips a segment that has no entries after the checkpoint if its contents can be inferred
    /// from the start records.
    Needed,
    /// Reads every byte.
    Everything,
    /// Includes archived segments, as if the log had never been compacted. Segments may be skipped.
    History,
    /// Like `Needed`, but leaves entries with an old encoding unconverted.
    Unconverted,
}

/// A callback that applies committed entries while the log is being read.
///
/// It receives all entries in memory, which directly follow the last entry that it applied, and the
/// commit index. It must remove the entries that it applies from the front of the vector, and
/// return the position of the last entry included in its state.
pub(crate) type ApplyEntries<'a> =
    &'a mut (dyn FnMut(&mut Vec<Entry<Payload>>, Index) -> Position + 'a);

/// The header and start record of a segment.
#[derive(Debug)]
struct SegmentPrefix {
    path: PathBuf,
    size: usize,
    header: HeaderFound,
    start: Option<(RecordHeader, SegmentStart)>,
    /// Whether the space for the first record contains only zeros.
    blank: bool,
}

impl SegmentPrefix {
    fn read(path: &Path, number: u64) -> Result<Self, LogError> {
        let path = path.to_owned();
        let (bytes, size) = match read_head(&path, HEADER_BYTES + START_BYTES) {
            Ok(read) => read,
            // Errors such as too many open files or denied permission do not mean that the file is
            // damaged.
            Err(error) if diagnose(&error).reaction != Reaction::Restart => {
                return Err(error).context("cannot open", &path);
            }
            Err(_) => {
                let header = HeaderFound::Damaged("its header cannot be read");
                return Ok(SegmentPrefix { path, size: 0, header, start: None, blank: false });
            }
        };
        let header = Header::decode(&bytes, &path, number)?;
        let blank = is_zero(bytes.get(HEADER_BYTES..).unwrap_or_default());
        let mut opening = SegmentPrefix { path, size, header, start: None, blank };
        if let Some(header) = opening.header() {
            opening.start = decode_start_record(&bytes, header.seed);
        }
        Ok(opening)
    }

    fn header(&self) -> Option<&Header> {
        match &self.header {
            HeaderFound::Good(header) | HeaderFound::Corrected(header) => Some(header),
            HeaderFound::Damaged(_) => None,
        }
    }

    fn segment(&self) -> Option<Segment> {
        let mut segment = Segment::from_header(&self.path, *self.header()?, self.size);
        segment.before = self.start.map(|(_, start)| start.last.index);
        if let Some((head, _)) = self.start {
            segment.encoding = Encoding::of_start_record(head.length);
        }
        Some(segment)
    }
}

/// Decodes the start record of the segment that begins with `bytes`, if that record is intact.
fn decode_start_record(bytes: &[u8], seed: u32) -> Option<(RecordHeader, SegmentStart)> {
    let bytes = bytes.get(HEADER_BYTES..)?;
    let ProbeResult::Record(head) = frame::probe(bytes, seed, HEADER_BYTES) else { return None };
    match decode(head, Bytes::copy_from_slice(&bytes[RECORD_HEADER_BYTES..][..head.length]))? {
        Record::Start(start) => Some((head, start)),
        _ => None,
    }
}

/// Reads the log in `dir` and keeps the entries after `after`. `external_end` is a position that
/// the log is known to have reached, regardless of what its own files show.
pub(super) fn scan(
    dir: &Path,
    after: Index,
    depth: ScanDepth,
    external_end: Option<LogEnd>,
) -> Result<(LogScan<Payload>, Scan), LogError> {
    scan_and_apply(dir, after, depth, external_end, None)
}

/// Like [`scan`], but passes committed entries to the callback in `take`, which is paired with the
/// term of the entry at `after`.
pub(super) fn scan_and_apply(
    dir: &Path,
    after: Index,
    depth: ScanDepth,
    external_end: Option<LogEnd>,
    take: Option<(Term, ApplyEntries<'_>)>,
) -> Result<(LogScan<Payload>, Scan), LogError> {
    // Read the high-water files before the segments. If a running server appends in between, the
    // log only grows past the recorded position, so it never appears to have lost its end.
    let high_water = high_water::read(dir)?;
    let known = high_water.map(|high_water| high_water.end).max(external_end);
    let mut listing = list_if_exists(dir)?;
    if depth == ScanDepth::History {
        listing.segments.extend(list_if_exists(&dir.join(ARCHIVE))?.segments);
    }

    // Read the header and the start record of every segment.
    let mut openings = BTreeMap::new();
    for (number, path) in &listing.segments {
        openings.insert(*number, SegmentPrefix::read(path, *number)?);
    }
    let log = common_log_id(&openings, high_water.map(|high_water| high_water.log))?;
    // No record is written before the high-water files exist. A log without them and without any
    // record is therefore new.
    let is_new = known.is_none() && openings.values().all(|opening| opening.blank);

    // Determine the range of segments that belong to the log, and replay them.
    let started = openings.iter().filter(|(_, opening)| opening.start.is_some());
    let last_started = started.map(|(number, _)| *number).max();
    let last_used = last_started.max(known.map(|known| known.segment));
    let first = first_to_read(&openings, depth, known);
    let mut reading = Scanner {
        dir,
        after,
        depth,
        openings: &openings,
        last_used: last_used.unwrap_or(first),
        known,
        replay: Replay::new(after, depth == ScanDepth::History),
        applied: Position { index: after, term: take.as_ref().map_or(0, |(term, _)| *term) },
        take: take.map(|(_, take)| take as ApplyEntries<'_>),
        torn: None,
        active: None,
    };
    if !is_new {
        reading.run(first)?;
    }
    let Scanner { mut replay, torn, active, .. } = reading;
    let summary = replay.finish();

    // The segment after the active one may already be prepared, in which case it becomes the spare.
    // All other segments outside the needed range are leftovers.
    let next_number = match &active {
        Some(active) => active.segment.number + 1,
        None if is_new => 0,
        None => u64::MAX,
    };
    let needed = replay.first_segment.max(first)..next_number;
    let has_intact_header =
        |opening: &&SegmentPrefix| matches!(opening.header, HeaderFound::Good(_));
    let spare =
        openings.get(&next_number).filter(has_intact_header).and_then(SegmentPrefix::segment);
    let is_leftover =
        |number: &u64| !needed.contains(number) && (spare.is_none() || *number != next_number);
    let leftovers =
        listing.segments.iter().filter(|(number, _)| is_leftover(number)).cloned().collect();
    let scan = LogScan {
        hard_state: replay.promise.hard_state,
        hard_state_certain: replay.promise_certain,
        stretches: summary.stretches,
        end: summary.end,
        floor: summary.floor,
        damage: summary.damage,
    };
    let free = listing.free.iter().map(|(number, _)| *number);
    let rest = Scan {
        is_new,
        absent: openings.is_empty(),
        end_is_unknown: known.is_none() && !is_new,
        torn,
        log,
        highest: openings.keys().copied().chain(free).chain(last_used).max().unwrap_or(0),
        first_segment: needed.start,
        promise: replay.promise,
        votes: replay.votes,
        turns: replay.turns,
        commit: replay.commit,
        last: replay.last(),
        index: replay.index,
        active,
        spare,
        leftovers,
        free: listing.free,
        temp_files: listing.temp_files,
    };
    Ok((scan, rest))
}

/// Returns the number of the first segment that belongs to the log. This is normally the highest
/// `first_segment` in any start record.
fn first_to_read(
    openings: &BTreeMap<u64, SegmentPrefix>,
    depth: ScanDepth,
    known: Option<LogEnd>,
) -> u64 {
    let starts = openings.iter().filter_map(|(number, found)| Some((*number, found.start?.1)));
    let lowest = openings.keys().next().copied().unwrap_or(1);
    if depth == ScanDepth::History {
        // If the log was rebuilt after damage, its history begins at the rebuilt segment.
        let rebuilt = starts.filter(|(number, start)| start.first_segment == *number);
        rebuilt.map(|(number, _)| number).max().unwrap_or(lowest).max(lowest)
    } else {
        let first = starts.map(|(_, start)| start.first_segment).max();
        first.or(known.map(LogEnd::last_written)).unwrap_or(lowest)
    }
}

fn list_if_exists(dir: &Path) -> Result<Listing, LogError> {
    match list(dir) {
        Err(LogError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
            Ok(Listing::default())
        }
        listing => listing,
    }
}

/// Checks that all segments belong to the same log, and returns its id.
fn common_log_id(
    openings: &BTreeMap<u64, SegmentPrefix>,
    mut known: Option<u128>,
) -> Result<u128, LogError> {
    for opening in openings.values() {
        let Some(header) = opening.header() else { continue };
        if *known.get_or_insert(header.log) != header.log {
            let what = "it belongs to another log".to_owned();
            return Err(LogError::Foreign { file: opening.path.clone(), what });
        }
    }
    Ok(known.unwrap_or_default())
}

/// A segment to be read, with what is already known about it. See [`SegmentFacts`] for the fields.
struct SegmentToRead {
    segment: Segment,
    complete: bool,
    durable: usize,
    length: usize,
}

/// The bytes of a segment and the locations of its records.
struct Walked {
    bytes: Bytes,
    walk: Walk,
}

/// The state of one pass over the log's segments.
struct Scanner<'a> {
    dir: &'a Path,
    after: Index,
    depth: ScanDepth,
    openings: &'a BTreeMap<u64, SegmentPrefix>,
    /// The last segment that has, or once had, a start record.
    last_used: u64,
    known: Option<LogEnd>,
    replay: Replay,
    /// The last entry that `take` has applied, or that the checkpoint contains.
    applied: Position,
    take: Option<ApplyEntries<'a>>,
    torn: Option<TornTail>,
    active: Option<ActiveSegment>,
}

impl Scanner<'_> {
    /// Reads the segments from `first` on. If there are many, a second thread reads and verifies
    /// the next segment while this thread replays the records of the current one.
    fn run(&mut self, first: u64) -> Result<(), LogError> {
        let skipped: HashSet<u64> =
            (first..self.last_used).filter(|number| self.may_skip(*number)).collect();
        let wanted: Vec<SegmentToRead> = (first..=self.last_used)
            .filter(|number| !skipped.contains(number))
            .filter_map(|number| self.segment_to_read(number))
            .collect();
        std::thread::scope(|scope| {
            // The receiver is dropped at the end of this closure, which unblocks the reading thread
            // if the replay fails.
            let (sender, walked) = sync_channel(0);
            if wanted.len() < MIN_SEGMENTS_FOR_READ_AHEAD {
                drop(sender);
                return self.replay_segments(first, &skipped, &walked);
            }
            scope.spawn(move || {
                for wanted in wanted {
                    if sender.send(read_and_walk(&wanted)).is_err() {
                        return;
                    }
                }
            });
            self.replay_segments(first, &skipped, &walked)
        })
    }

    /// Replays the segments from `first` to the end of the log, and records missing segments as
    /// damage. `walked` delivers the segments that the reading thread has verified.
    fn replay_segments(
        &mut self,
        first: u64,
        skipped: &HashSet<u64>,
        walked: &Receiver<Result<Walked, LogError>>,
    ) -> Result<(), LogError> {
        let mut number = first;
        loop {
            let sealed = if skipped.contains(&number) {
                self.skip(number)?;
                true
            } else if let Some(wanted) = self.segment_to_read(number) {
                // If there is no reading thread or it has finished, read the segment on this
                // thread. The reading thread stops at `last_used`, and at most one more segment
                // follows that.
                let walked = walked.recv().unwrap_or_else(|_| read_and_walk(&wanted));
                self.segment(wanted.segment, &walked?)?
            } else if number >= self.last_used {
                let (path, what) = self.describe_missing(number);

                // No later segment has records, so the end of the log is lost.
                self.replay.end_lost(&path, 0, what);
                return Ok(());
            } else {
                let (path, what) = self.describe_missing(number);

                // A later segment was used, so this is a gap in the middle of the log.
                let gap = Gap { at: 0, end: usize::MAX, kind: None, what };
                self.replay.gap(number, &path, gap);
                true
            };
            if number >= self.last_used && !sealed {
                return Ok(());
            }
            number += 1;
        }
    }

    /// Returns segment `number` and what is known about it, or `None` if it is missing or its
    /// header is damaged.
    fn segment_to_read(&self, number: u64) -> Option<SegmentToRead> {
        let opening = self.openings.get(&number)?;
        let known = self.known.filter(|known| known.segment == number);
        Some(SegmentToRead {
            segment: opening.segment()?,
            complete: number < self.last_used,
            durable: known.map_or(0, |known| known.offset as usize),
            length: opening.start.map_or(0, |(_, start)| start.bytes as usize),
        })
    }

    /// Returns the path of a segment that cannot be read, and the reason.
    fn describe_missing(&self, number: u64) -> (PathBuf, &'static str) {
        match self.openings.get(&number) {
            Some(SegmentPrefix { header: HeaderFound::Damaged(what), path, .. }) => {
                (path.clone(), *what)
            }
            _ => (path_of(self.dir, number), "the segment is missing"),
        }
    }

    /// Returns whether the start records of this segment and the next show that nothing in this
    /// segment is needed.
    fn may_skip(&self, number: u64) -> bool {
        let start = |number| Some(self.openings.get(&number)?.start?.1);
        let (Some(here), Some(next)) = (start(number), start(number + 1)) else { return false };
        let mended = |opening: &SegmentPrefix| matches!(opening.header, HeaderFound::Corrected(_));
        self.depth != ScanDepth::Everything
            && !self.openings.get(&number).is_some_and(mended)
            && next.last.index <= self.after
            && here.turns == next.turns
            && here.last.term == next.last.term
    }

    fn skip(&mut self, number: u64) -> Result<(), LogError> {
        let opening = |number| self.openings.get(&number);
        let (Some(here), Some(next)) = (opening(number), opening(number + 1)) else {
            return Ok(());
        };
        if let (Some(segment), Some(start), Some(next)) = (here.segment(), here.start, next.start) {
            self.replay.skip(&segment, start, next)?;
            self.replay.index.add_segment(segment);
        }
        Ok(())
    }

    /// Replays a segment. Returns whether the log continues in the next segment.
    fn segment(&mut self, mut segment: Segment, walked: &Walked) -> Result<bool, LogError> {
        let Walked { bytes, walk } = walked;
        let number = segment.number;
        segment.encoding = match self.depth {
            ScanDepth::Unconverted => Encoding::Current,
            _ => encoding::of_segment(bytes, walk),
        };
        if self.openings.get(&number).is_some_and(|o| matches!(o.header, HeaderFound::Corrected(_)))
        {
            let what = "one bit of its header has changed";
            self.replay.record_harmless_damage(number, &segment.path, HEADER_BYTES as u64, what);
        }
        self.replay.segment(bytes, &segment, walk)?;
        if let Some(take) = &mut self.take {
            self.applied = self.replay.apply_committed(self.applied, take);
        }
        let complete = walk.sealed || number < self.last_used;
        if let Some(to) = walk.torn_to {
            self.torn = Some(TornTail {
                file: segment.path.to_path_buf(),
                offset: walk.end as u64,
                bytes: (to - walk.end) as u64,
            });
        }
        self.replay.index.add_segment(segment.clone());
        if let Some(what) = walk.lost {
            self.replay.end_lost(&segment.path, walk.end, what);
        } else if !complete {
            self.active =
                Some(ActiveSegment { segment, end: walk.end, started: walk.end > HEADER_BYTES });
        }
        Ok(complete)
    }
}

fn read_and_walk(wanted: &SegmentToRead) -> Result<Walked, LogError> {
    let SegmentToRead { segment, complete, durable, length } = wanted;
    let content = read_all(&segment.path)?;
    let known = SegmentFacts {
        seed: segment.seed,
        zeroed: segment.zeroed,
        complete: *complete,
        durable: *durable,
        length: *length,
        unreadable: &content.unreadable,
    };
    let walk = walk(&content.bytes, known);
    Ok(Walked { bytes: content.bytes, walk })
}
