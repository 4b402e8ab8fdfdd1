//! The undo log of the session table, for entries that a leader executes before they are committed
//! (see `dataset/undo`).

use std::collections::VecDeque;
use std::sync::Arc;

use model::operation::Outcome;

use super::{Body, REPLY_OVERHEAD_BYTES, Session, Sessions, Slot, position_of};

/// The capacity that an empty log keeps.
const SPARE_RECORDS: usize = 4 * 1024;

/// The changes that uncommitted entries have made to the session table.
#[derive(Default)]
pub(crate) struct SessionUndo {
    /// The index of the current entry if it is uncommitted, and otherwise `None`.
    pub(crate) recording: Option<u64>,
    /// The records with the indexes of their entries, oldest first.
    records: VecDeque<(u64, Record)>,
    held_bytes: usize,
}

/// One step of a rewind.
pub(super) enum Record {
    /// The outcome of the write `sequence` was added to a session that had these other fields.
    Added { session: u64, sequence: u64, used_index: u64, used_ms: u64, done_below: u64 },
    /// A session's first outcome was dropped.
    Outcome { session: u64, row: (u64, Outcome) },
    /// A session's first reply was dropped.
    Body { session: u64, row: (u64, Body) },
    /// The entire table, before a rare change to several sessions.
    Table(Box<Sessions>),
}

impl Record {
    /// Returns the memory that the record keeps alive.
    #[inline]
    fn held_bytes(&self) -> usize {
        match self {
            Record::Added { .. } | Record::Outcome { .. } => 0,
            Record::Body { row: (_, body), .. } => body.len(),
            Record::Table(sessions) => sessions.len() * 2 * size_of::<(u64, Slot)>(),
        }
    }
}

impl SessionUndo {
    /// Adds the record that `make` returns, if the current entry is uncommitted.
    #[inline(always)]
    pub(super) fn record(&mut self, make: impl FnOnce() -> Record) {
        if let Some(index) = self.recording {
            let record = make();
            self.held_bytes += record.held_bytes();
            self.records.push_back((index, record));
        }
    }

    /// Records the entire table, if the current entry is uncommitted.
    pub(crate) fn record_table(&mut self, sessions: &Sessions) {
        self.record(|| Record::Table(Box::new(sessions.clone())));
    }

    /// Returns the approximate memory that a commit of all entries would release.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.records.len() * size_of::<(u64, Record)>() + self.held_bytes
    }

    /// Drops the records of the entries up to `index`.
    pub(crate) fn commit(&mut self, index: u64) {
        let count = self.records.partition_point(|(entry, _)| *entry <= index);
        let freed: usize = self.records.drain(..count).map(|(_, it)| it.held_bytes()).sum();
        self.held_bytes -= freed;
        self.records.shrink_to(SPARE_RECORDS.max(4 * self.records.len()));
    }

    /// Undoes all recorded changes.
    pub(crate) fn rewind(&mut self, sessions: &mut Sessions) {
        for (_, record) in std::mem::take(self).records.into_iter().rev() {
            match record {
                Record::Added { session, sequence, used_index, used_ms, done_below } => {
                    let (last_use, session) = sessions.recorded(session);
                    (*last_use, session.used_ms) = (used_index, used_ms);
                    session.done_below = done_below;
                    remove(sequence, &mut session.replies);
                    if let Some(body) = remove(sequence, &mut session.bodies) {
                        session.body_bytes -= REPLY_OVERHEAD_BYTES + body.len();
                    }
                }
                Record::Outcome { session, row } => {
                    sessions.recorded(session).1.replies.push_front(row);
                }
                Record::Body { session, row } => {
                    let (_, session) = sessions.recorded(session);
                    session.body_bytes += REPLY_OVERHEAD_BYTES + row.1.len();
                    session.bodies.push_front(row);
                }
                Record::Table(table) => *sessions = *table,
            }
        }
        sessions.recount();
    }
}

impl Sessions {
    /// Returns a session that a record names, and the index of its last use.
    fn recorded(&mut self, session: u64) -> (&mut u64, &mut Session) {
        let slot = self.table.get_mut(&session).expect("later records have restored the session");
        (&mut slot.used_index, Arc::make_mut(&mut slot.session))
    }
}

/// Removes and returns the row with this sequence number.
fn remove<T>(sequence: u64, rows: &mut VecDeque<(u64, T)>) -> Option<T> {
    let position = position_of(sequence, rows);
    rows.get(position).filter(|(number, _)| *number == sequence)?;
    rows.remove(position).map(|(_, value)| value)
}
