//! Reconstructs the state of the write-ahead log from its records, which the `scan` module passes
//! in one segment at a time. A *promise* is the server's term, vote and floor (see [`Promise`]).
//!
//! Damage splits the log into *stretches*, which are runs of intact records. `crate::recovery`
//! later decides which stretches can be joined.

use std::path::Path;

use bytes::Bytes;
use raft::{Body, Index, Position};
use state::command::Payload;

use super::encoding;
use super::error::LogError;
use super::frame::{RECORD_HEADER_BYTES, RecordHeader, parse};
use super::index::LogIndex;
use super::record::{
    MIN_CHANGE_BYTES, PROMISE_BYTES, Promise, Record, START, SegmentStart, decode, entry_position,
    is_entry, is_harmless,
};
use super::scan::ApplyEntries;
use super::segment::{HEADER_BYTES, Segment};
use super::walk::{Gap, Walk};
use crate::recovery::{Damage, Stretch};

/// The state of the log after the records replayed so far.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// Entries up to this index are not kept in memory.
    after: Index,
    /// Whether archived segments are being read, so that compaction marks do not discard entries.
    history: bool,
    /// The finished stretches, each of which was ended by damage. `stretch` is the current one.
    done: Vec<Stretch<Payload>>,
    stretch: Option<Stretch<Payload>>,
    /// The damage found so far with its segment numbers, in ascending order.
    damage: Vec<(u64, Damage)>,
    /// Damage that has not yet been followed by an intact record.
    unresolved: Option<UnresolvedDamage>,
    pub(super) promise: Promise,
    /// Whether `promise` is known to be the latest one, because no damage can hide a later one.
    pub(super) promise_certain: bool,
    /// The number of promise records so far, modulo 65536.
    pub(super) votes: u16,
    pub(super) commit: Index,
    /// The number of times that entries have been replaced or dropped.
    pub(super) turns: u64,
    pub(super) first_segment: u64,
    /// The end of the log according to the newest record that states it.
    last: Position,
    /// The maximum number of entries after `last` that damage may have hidden.
    hidden: Index,
    pub(super) index: LogIndex,
    /// Whether any record has been read.
    has_records: bool,
    /// Whether there has been damage since the last start record.
    damaged_since_start: bool,
}

/// Damage whose consequences are unknown until the next intact record is read.
#[derive(Clone, Copy, Debug)]
struct UnresolvedDamage {
    bytes: usize,
    /// The kind of the damaged record, if the damage is known to cover only one record.
    kind: Option<u8>,
}

/// The result of a replay, excluding the state that is only needed for writing.
pub(super) struct ReplaySummary {
    pub(super) stretches: Vec<Stretch<Payload>>,
    pub(super) damage: Vec<Damage>,
    pub(super) end: Position,
    pub(super) floor: Option<Position>,
}

impl Replay {
    pub(super) fn new(after: Index, history: bool) -> Self {
        Replay { after, history, ..Replay::default() }
    }

    /// Replays the records of a segment.
    pub(super) fn segment(
        &mut self,
        bytes: &Bytes,
        segment: &Segment,
        walk: &Walk,
    ) -> Result<(), LogError> {
        let mut gaps = walk.gaps.iter().peekable();
        let mut at = HEADER_BYTES;
        while at < walk.end {
            if let Some(gap) = gaps.next_if(|gap| gap.at == at) {
                self.gap(segment.number, &segment.path, *gap);
                at = gap.end;
                continue;
            }
            let head = parse(&bytes[at..at + RECORD_HEADER_BYTES]);
            if (head.kind == START) != (at == HEADER_BYTES) {
                return Err(segment.damaged(at, "a segment must begin with its start record"));
            }
            let body = at + RECORD_HEADER_BYTES..at + RECORD_HEADER_BYTES + head.length;
            self.record(head, bytes, body, segment, at)
                .map_err(|what| segment.damaged(at, what))?;
            at += head.total();
        }
        Ok(())
    }

    /// Records a damaged range.
    pub(super) fn gap(&mut self, segment: u64, path: &Path, gap: Gap) {
        let bytes = gap.end - gap.at;
        let offset = gap.at as u64;

        // A gap of unknown length ends at `usize::MAX`, and is reported with a length of 0.
        let known = if bytes >= usize::MAX / 2 { 0 } else { bytes as u64 };
        let file = path.to_owned();
        let damage = Damage { file, offset, bytes: known, what: gap.what.to_owned() };
        self.damage.push((segment, damage));
        let before = self.unresolved.map_or(0, |open| open.bytes);
        let kind = if self.unresolved.is_some() { None } else { gap.kind };
        self.unresolved = Some(UnresolvedDamage { bytes: bytes.saturating_add(before), kind });
    }

    /// Records damage that did not destroy any record.
    pub(super) fn record_harmless_damage(
        &mut self,
        segment: u64,
        path: &Path,
        bytes: u64,
        what: &str,
    ) {
        let file = path.to_owned();
        self.damage.push((segment, Damage { file, offset: 0, bytes, what: what.to_owned() }));
    }

    /// Uses the header of the next intact record to determine what the preceding damage may have
    /// hidden. If the damage may have hidden a change to the log's entries, this ends the current
    /// stretch.
    fn resolve_damage(&mut self, head: RecordHeader, segment: u64) -> Result<(), String> {
        // Each header counts the promise records before it, so the difference from the replayed
        // count is the number of lost promises. Without damage, it must be zero.
        let lost_promises = head.votes.wrapping_sub(self.votes);
        let Some(open) = self.unresolved.take() else {
            if lost_promises != 0 && self.has_records {
                return Err(format!("{lost_promises} records of term and vote are missing"));
            }
            return Ok(());
        };
        if !self.has_records {
            // The start record of segment 1 holds only the initial state, so losing it loses no
            // promise.
            self.promise_certain = segment == 1;
        }
        self.promise_certain &= lost_promises == 0;
        self.damaged_since_start = true;
        self.votes = head.votes;

        // Subtract the lost promises from the damaged bytes. If the remainder could hold a record
        // that changes the entries, assume that it did, unless the damaged record's kind is known
        // to be harmless.
        let other_bytes = open.bytes.checked_sub(usize::from(lost_promises) * PROMISE_BYTES);
        let may_hide_change = other_bytes.is_none_or(|other_bytes| other_bytes >= MIN_CHANGE_BYTES);
        if may_hide_change && !open.kind.is_some_and(is_harmless) {
            self.end_stretch();
            let max_hidden =
                if open.kind.is_some_and(is_entry) { 1 } else { open.bytes / MIN_CHANGE_BYTES };
            self.hidden = self.hidden.saturating_add(max_hidden as u64);
        }
        Ok(())
    }

    fn end_stretch(&mut self) {
        self.done.extend(self.stretch.take());
        self.index.reset(Position::default());
    }

    /// Replays one intact record, whose body is `bytes[body]`. Fails if the record is malformed or
    /// contradicts earlier records.
    fn record(
        &mut self,
        head: RecordHeader,
        bytes: &Bytes,
        body: std::ops::Range<usize>,
        segment: &Segment,
        offset: usize,
    ) -> Result<(), String> {
        let location = (segment.number, offset);
        self.resolve_damage(head, location.0)?;
        let unknown = || "a record has unknown content".to_owned();
        if is_entry(head.kind) {
            let at = entry_position(&bytes[body.clone()]).ok_or_else(unknown)?;
            self.entry(at, location)?;
            if at.index > self.after {
                let record = decode(head, bytes.slice(body)).ok_or_else(unknown)?;
                self.keep(encoding::convert(segment.encoding, record).ok_or_else(unknown)?);
            }
            self.has_records = true;
            return Ok(());
        }
        match decode(head, bytes.slice(body)).ok_or_else(unknown)? {
            Record::Start(start) => self.start(head, start)?,
            Record::Promise(promise) => {
                self.promise = promise;
                self.promise_certain = true;
                self.votes = head.votes.wrapping_add(1);
            }
            Record::Commit(commit) => self.committed(commit)?,
            Record::Reset(base) => self.reset(base),
            Record::Compacted { segment, base } => self.compacted(segment, base),
            Record::Entry(_) | Record::Seal | Record::Stop => {}
        }
        self.has_records = true;
        Ok(())
    }

    /// Replays a start record, which restates the state of the log. Unless there was damage since
    /// the previous start record, it must agree with the state replayed so far.
    fn start(&mut self, head: RecordHeader, start: SegmentStart) -> Result<(), String> {
        let expected = SegmentStart {
            last: self.last,
            promise: self.promise,
            commit: self.commit,
            first_segment: self.first_segment,
            turns: self.turns,
            bytes: start.bytes,
        };
        let had_damage = std::mem::take(&mut self.damaged_since_start);
        if self.stretch.is_some() && !had_damage && start != expected {
            return Err("the segment does not continue the previous one".to_owned());
        }
        if self.stretch.is_none() || start.last != self.last {
            self.end_stretch();
            let is_log_start = self.done.is_empty() && self.damage.is_empty();
            self.begin_stretch(is_log_start, start.last);
        }
        if let Some(stretch) = &mut self.stretch {
            stretch.commit = stretch.commit.max(start.commit);
        }
        self.promise = start.promise;
        self.promise_certain = true;
        self.votes = head.votes;
        self.commit = self.commit.max(start.commit);
        self.turns = start.turns;
        self.first_segment = self.first_segment.max(start.first_segment);
        Ok(())
    }

    /// Starts a new stretch whose first entry follows `base`.
    fn begin_stretch(&mut self, is_log_start: bool, base: Position) {
        self.stretch = Some(Stretch {
            is_log_start,
            first: base.index + 1,
            prev_term: Some(base.term),
            last: base.index,
            spans: Vec::new(),
            memberships: Vec::new(),
            entries: Vec::new(),
            commit: 0,
        });
        self.index.reset(base);
        self.last = base;
        self.hidden = 0;
    }

    /// Replays a commit mark.
    fn committed(&mut self, commit: Index) -> Result<(), String> {
        if let Some(stretch) = &mut self.stretch {
            if commit > stretch.last {
                return Err(format!(
                    "entry {commit} is committed, but {} is the last",
                    stretch.last
                ));
            }
            stretch.commit = stretch.commit.max(commit);
        }
        self.commit = self.commit.max(commit);
        Ok(())
    }

    /// Replays a reset record, which discards all earlier entries and thus all earlier stretches.
    fn reset(&mut self, base: Position) {
        self.done.clear();
        self.begin_stretch(true, base);
        self.commit = self.commit.max(base.index);
        self.stretch.iter_mut().for_each(|stretch| stretch.commit = base.index);
        self.turns += 1;
    }

    /// Handles a compaction mark. Segments before `segment` are no longer needed, so damage in them
    /// is forgotten.
    fn compacted(&mut self, segment: u64, base: Position) {
        self.first_segment = self.first_segment.max(segment);
        if self.history {
            return;
        }
        self.damage.retain(|(damaged, _)| *damaged >= segment);
        self.index.compact(base);
        if !self.damage.is_empty() {
            return;
        }
        self.done.clear();
        let Some(stretch) = &mut self.stretch else { return };
        stretch.is_log_start = true;

        // Trim the stretch so that it begins after `base`, unless it already does.
        if stretch.first > base.index {
            return;
        }
        stretch.first = base.index + 1;
        stretch.prev_term = Some(base.term);
        let first = stretch.first;
        let gone = stretch.spans.partition_point(|(begin, _)| *begin <= first);
        if gone > 0 {
            stretch.spans.drain(..gone - 1);
            stretch.spans[0].0 = first;
        }
        stretch.spans.retain(|(begin, _)| *begin <= stretch.last);
        stretch.entries.drain(..stretch.entries.partition_point(|entry| entry.index < first));
        stretch.memberships.retain(|(index, _)| *index >= first);
    }

    /// Adds the entry at position `at` to the current stretch, replacing any entries from its index
    /// on. `location` is its segment number and offset. Fails if the entry contradicts earlier
    /// records.
    fn entry(&mut self, at: Position, location: (u64, usize)) -> Result<(), String> {
        let Position { index, term } = at;
        if index == 0 {
            return Err("an entry without an index".to_owned());
        }
        if index <= self.commit && index <= self.last.index && self.stretch.is_some() {
            return Err(format!("entry {index} is replaced, but was committed"));
        }
        if self.stretch.is_none() {
            self.begin_stretch(false, Position { index: index - 1, term: 0 });
            self.stretch.iter_mut().for_each(|stretch| stretch.prev_term = None);
        }
        let Some(stretch) = &mut self.stretch else { return Ok(()) };
        if index > stretch.last + 1 {
            return Err(format!("entry {index} follows entry {}", stretch.last));
        }
        if index < stretch.first {
            // This entry replaces entries from before the stretch. That is legitimate if their
            // segment was removed because a later reset in this segment declares it unnecessary.
            // That reset will start a new stretch. Until then, treat this stretch as not connected
            // to anything.
            stretch.is_log_start = false;
            stretch.first = index;
            stretch.prev_term = None;
        }

        // Remove the entries that this one replaces.
        if index <= stretch.last {
            let Stretch { spans, memberships, entries, .. } = &mut *stretch;
            spans.truncate(spans.partition_point(|(first, _)| *first < index));
            memberships.truncate(memberships.partition_point(|(at, _)| *at < index));
            entries.truncate(entries.partition_point(|entry| entry.index < index));
            self.turns += 1;
        }

        // Terms never decrease along the log.
        let before = stretch.spans.last().map(|(_, term)| *term).or(stretch.prev_term);
        if before.is_some_and(|before| before > term) {
            return Err(format!("entry {index} of term {term} follows one of a later term"));
        }
        if stretch.spans.last().is_none_or(|(_, last)| *last != term) {
            stretch.spans.push((index, term));
        }
        stretch.last = index;
        self.last = at;
        self.promise.clear_floor_if_reached(at);
        self.index.appended(at, location.0, location.1);
        Ok(())
    }

    /// Keeps an entry that follows the checkpoint in memory.
    fn keep(&mut self, record: Record) {
        let (Record::Entry(entry), Some(stretch)) = (record, &mut self.stretch) else { return };
        if let Body::Membership(membership) = &entry.body {
            stretch.memberships.push((entry.index, membership.clone()));
        }
        stretch.entries.push(entry);
    }

    /// Passes the committed entries after `applied` to `take`, so that they need not stay in
    /// memory. Returns the position of the last applied entry. The replay continues as if the
    /// checkpoint ended there.
    ///
    /// A commit mark applies only to the entries of its own stretch, because damage before the mark
    /// may hide that earlier entries were replaced.
    pub(super) fn apply_committed(
        &mut self,
        applied: Position,
        take: ApplyEntries<'_>,
    ) -> Position {
        let Some(stretch) = &mut self.stretch else { return applied };
        // The checkpoint disagrees with the log, perhaps because it came from elsewhere. Leave the
        // decision to `recovery`.
        let is_other = stretch.term_at(applied.index).is_some_and(|term| term != applied.term);
        if is_other {
            return applied;
        }

        // The stretch connects to the applied state, so apply its committed entries and drop them
        // from memory.
        if stretch.first <= self.after + 1 {
            let applied = take(&mut stretch.entries, stretch.commit);
            self.after = applied.index;
            let after = self.after;
            for stretch in self.done.iter_mut().chain([stretch]) {
                stretch.memberships.retain(|(index, _)| *index > after);
                let gone = stretch.entries.partition_point(|entry| entry.index <= after);
                stretch.entries.drain(..gone);
            }
            return applied;
        }
        if self.done.iter().all(|before| before.last + 1 < stretch.first) {
            // The preceding entries are lost, so these entries only serve to show where the log
            // ended.
            stretch.entries.clear();
        }
        applied
    }

    /// Accounts for a segment without reading it. The start records of this segment and the next
    /// must show that it holds consecutive entries of a single term, all of which the checkpoint
    /// covers.
    pub(super) fn skip(
        &mut self,
        segment: &Segment,
        start: (RecordHeader, SegmentStart),
        next: (RecordHeader, SegmentStart),
    ) -> Result<(), LogError> {
        let damaged = |what| segment.damaged(HEADER_BYTES, what);
        self.resolve_damage(start.0, segment.number).map_err(damaged)?;
        self.start(start.0, start.1).map_err(damaged)?;
        self.has_records = true;
        let (head, next) = next;
        let Some(stretch) = &mut self.stretch else { return Ok(()) };
        if next.last.index > stretch.last {
            let first = Position { index: stretch.last + 1, term: next.last.term };
            if stretch.spans.last().is_none_or(|(_, term)| *term != first.term) {
                stretch.spans.push((first.index, first.term));
            }
            self.index.appended(first, segment.number, HEADER_BYTES);
            self.index.appended_up_to(next.last.index);
            stretch.last = next.last.index;
        }
        stretch.commit = stretch.commit.max(next.commit);
        self.last = next.last;
        self.promise = next.promise;
        self.votes = head.votes;
        self.commit = self.commit.max(next.commit);
        self.first_segment = self.first_segment.max(next.first_segment);
        Ok(())
    }

    /// Records that the end of the log has been lost, starting at offset `at` in `file`.
    pub(super) fn end_lost(&mut self, file: &Path, at: usize, what: &'static str) {
        let gap = Gap { at, end: usize::MAX, kind: None, what };
        self.gap(u64::MAX, file, gap);
    }

    /// Ends the replay. Damage with no intact record after it is assumed to have hidden as many
    /// entries as fit into it.
    pub(super) fn finish(&mut self) -> ReplaySummary {
        if let Some(open) = self.unresolved.take()
            && !open.kind.is_some_and(is_harmless)
        {
            self.end_stretch();
            let is_entry = open.kind.is_some_and(is_entry);
            self.promise_certain &= is_entry;
            let max_hidden = if is_entry { 1 } else { open.bytes / MIN_CHANGE_BYTES };
            self.hidden = self.hidden.saturating_add(max_hidden as u64);
        }
        if !self.has_records && self.damage.is_empty() {
            // The log was created but never written to, so no promise can have been lost.
            self.begin_stretch(true, Position::default());
            self.promise_certain = true;
        }
        let mut stretches = std::mem::take(&mut self.done);
        stretches.extend(self.stretch.take());
        let end = match self.hidden {
            0 => self.last,
            // Estimate the end generously. A term is written to the hard state before any entry of
            // that term, so no lost entry has a later term. A lost record may also have reset the
            // log for a snapshot. That snapshot would be the checkpoint at `after`, so count the
            // lost entries from there if it is later.
            hidden_entries => Position {
                index: self.last.index.max(self.after).saturating_add(hidden_entries),
                term: self.last.term.max(self.promise.hard_state.term),
            },
        };
        let floor = self.promise.floor;
        let floor = (floor != Position::default() && !self.last.covers(floor)).then_some(floor);
        let damage = self.damage.drain(..).map(|(_, damage)| damage).collect();
        ReplaySummary { stretches, damage, end, floor }
    }

    pub(super) fn last(&self) -> Position {
        self.last
    }
}
