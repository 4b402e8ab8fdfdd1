//! An in-memory model of a replica's disk, which holds the hard state, the log and the latest
//! checkpoint.

use raft::{
    Body, Entry, HardState, Index, Membership, Persist, Position, RestoredState, SnapshotMeta, Term,
};

/// Commands are `P`, and the state in a checkpoint is `S`.
#[derive(Debug)]
pub(crate) struct Disk<P, S> {
    pub(crate) hard: HardState,
    /// The index before the first entry.
    pub(crate) base: Index,
    pub(crate) entries: Vec<Entry<P>>,
    pub(crate) checkpoint: SnapshotMeta,
    pub(crate) state: S,
    /// The end of the log before it was damaged, until the log is as long again.
    pub(crate) floor: Option<Position>,
}

impl<P: Clone, S: Default> Disk<P, S> {
    /// The disk of a new replica.
    pub(crate) fn new(membership: Membership) -> Self {
        Disk {
            hard: HardState::default(),
            base: 0,
            entries: Vec::new(),
            checkpoint: SnapshotMeta { index: 0, term: 0, membership },
            state: S::default(),
            floor: None,
        }
    }

    pub(crate) fn write(&mut self, batch: Persist<P>) {
        self.hard = batch.hard_state.unwrap_or(self.hard);
        if let Some(first) = batch.entries.first() {
            let keep = (first.index - self.base - 1) as usize;
            assert!(keep <= self.entries.len(), "the core writes with a gap");
            self.entries.truncate(keep);
            self.entries.extend(batch.entries);
            self.note_floor();
        }
    }

    /// Replaces the checkpoint, and drops the log before `first_kept`.
    pub(crate) fn save(&mut self, checkpoint: SnapshotMeta, state: S, first_kept: Index) {
        (self.checkpoint, self.state) = (checkpoint, state);
        let gone = first_kept.saturating_sub(self.base + 1).min(self.entries.len() as u64);
        self.entries.drain(..gone as usize);
        self.base += gone;
    }

    /// Replaces everything by a snapshot of the leader.
    pub(crate) fn install(&mut self, checkpoint: SnapshotMeta, state: S) {
        (self.checkpoint, self.state) = (checkpoint, state);
        self.restart_log();
    }

    /// The entries from `from` to `to`, or none if the first of them was dropped.
    pub(crate) fn read(&self, from: Index, to: Index) -> impl Iterator<Item = &Entry<P>> {
        let is_there = from > self.base;
        self.entries.iter().filter(move |entry| is_there && (from..=to).contains(&entry.index))
    }

    pub(crate) fn last(&self) -> Position {
        let index = self.base + self.entries.len() as u64;
        let before = if self.base == self.checkpoint.index { self.checkpoint.term } else { 0 };
        Position { index, term: self.entries.last().map_or(before, |entry| entry.term) }
    }

    /// The entries from `first` on cannot be read any more. Where the log ended is still known.
    pub(crate) fn damage(&mut self, first: Index) {
        let last = self.last();
        self.entries.truncate((first - self.base - 1) as usize);
        self.floor = Some(last.furthest(self.floor.unwrap_or_default()));
        self.note_floor();
    }

    /// Neither the checkpoint nor the log can be read any more. Where the log ended, the term and
    /// the vote are still known.
    pub(crate) fn lose(&mut self) {
        let last = self.last();
        self.install(SnapshotMeta::default(), S::default());
        self.floor = Some(last.furthest(self.floor.unwrap_or_default()));
        self.note_floor();
    }

    fn restart_log(&mut self) {
        self.entries.clear();
        self.base = self.checkpoint.index;
        self.note_floor();
    }

    fn note_floor(&mut self) {
        let last = self.last();
        self.floor.take_if(|floor| last.covers(*floor));
    }

    /// The data that a start finds.
    pub(crate) fn restore(&mut self) -> RestoredState<P> {
        // The checkpoint was ahead of the log.
        if self.last().index < self.checkpoint.index {
            self.restart_log();
        }
        let mut restored = restored(self.hard, self.checkpoint.clone(), &self.entries);
        restored.floor = self.floor;
        if restored.discard_unconnected() {
            self.restart_log();
        }
        restored
    }
}

/// The data that a start finds in a log with these entries. The checkpoint may contain some of
/// them.
pub(crate) fn restored<P: Clone>(
    hard_state: HardState,
    checkpoint: SnapshotMeta,
    log: &[Entry<P>],
) -> RestoredState<P> {
    let mut spans: Vec<(Index, Term)> = Vec::new();
    for entry in log {
        if spans.last().is_none_or(|&(_, term)| term != entry.term) {
            spans.push((entry.index, entry.term));
        }
    }
    let entries: Vec<_> =
        log.iter().filter(|entry| entry.index > checkpoint.index).cloned().collect();
    let membership = |entry: &Entry<P>| match &entry.body {
        Body::Membership(membership) => Some((entry.index, membership.clone())),
        Body::Command(_) | Body::Noop => None,
    };
    RestoredState {
        hard_state,
        snapshot: checkpoint,
        spans,
        memberships: entries.iter().filter_map(membership).collect(),
        entries,
        commit: 0,
        floor: None,
    }
}
