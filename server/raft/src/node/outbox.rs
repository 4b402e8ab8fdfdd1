//! Collects the output of a turn, and decides which messages may leave.

use alloc::vec::Vec;

use crate::interface::message::{Envelope, Message};
use crate::interface::output::{Event, Fetch, ReadReady, SnapshotTask};
use crate::interface::types::{HardState, NodeId, Term};

/// The limit for messages that are held back while the disk is stuck. They are answers, and the
/// peers that wait for them ask again.
const MAX_HELD: usize = 64;

/// Term and vote: the current ones, those passed to the disk, and those known to be on it.
#[derive(Clone, Debug)]
pub(crate) struct Ballot {
    pub(crate) current: HardState,
    pub(crate) persisted: HardState,
    pub(crate) durable: HardState,
}

impl Ballot {
    pub(crate) fn new(restored: HardState) -> Self {
        Ballot { current: restored, persisted: restored, durable: restored }
    }

    pub(crate) fn term(&self) -> Term {
        self.current.term
    }

    /// Term and vote only move forward, so equal values are the same state.
    pub(crate) fn is_durable(&self) -> bool {
        self.durable == self.current
    }
}

/// All output that waits for `take_output`, except the log's.
#[derive(Clone, Debug)]
pub(crate) struct Outbox<P> {
    pub(crate) id: NodeId,
    pub(crate) send: Vec<Envelope<P>>,
    /// Messages under a term or vote that is not durable yet.
    held: Vec<Envelope<P>>,
    pub(crate) reads: Vec<ReadReady>,
    pub(crate) reads_failed: Vec<u64>,
    pub(crate) fetch: Vec<Fetch>,
    pub(crate) snapshots: Vec<SnapshotTask>,
    pub(crate) events: Vec<Event>,
    pub(crate) rejected: u64,
}

impl<P> Outbox<P> {
    pub(crate) fn new(id: NodeId) -> Self {
        Outbox {
            id,
            send: Vec::new(),
            held: Vec::new(),
            reads: Vec::new(),
            reads_failed: Vec::new(),
            fetch: Vec::new(),
            snapshots: Vec::new(),
            events: Vec::new(),
            rejected: 0,
        }
    }

    /// Sends a message in the current term. It only leaves once term and vote are durable, so a
    /// crash cannot make the replica forget what it said (paper, figure 2, "updated on stable
    /// storage before responding to RPCs").
    ///
    /// This also holds for requests for votes. A candidate that forgot its term could campaign in
    /// it again with a shorter log, and count votes that were given to the longer one.
    pub(crate) fn say(&mut self, ballot: &Ballot, to: NodeId, message: Message<P>) {
        let envelope = Envelope { from: self.id, to, term: ballot.term(), message };
        if ballot.is_durable() {
            self.send.push(envelope);
        } else if self.held.len() < MAX_HELD {
            self.held.push(envelope);
        }
    }

    /// Sends a message that changes no state and promises nothing: a pre-vote or its answer.
    pub(crate) fn say_freely(&mut self, to: NodeId, term: Term, message: Message<P>) {
        self.send.push(Envelope { from: self.id, to, term, message });
    }

    /// Releases the held messages, because term and vote are durable now.
    pub(crate) fn release(&mut self) {
        self.send.append(&mut self.held);
    }

    /// Drops the held messages, because the term has moved on and they are useless now.
    pub(crate) fn drop_held(&mut self) {
        self.held.clear();
    }

    /// Drops the unsent requests of a campaign that is over. This replica may no longer be a voter.
    pub(crate) fn drop_vote_requests(&mut self) {
        for unsent in [&mut self.held, &mut self.send] {
            unsent.retain(|envelope| !matches!(envelope.message, Message::Vote { .. }));
        }
    }

    /// Refuses an impossible message.
    pub(crate) fn reject(&mut self, from: NodeId, why: &'static str) {
        self.rejected += 1;
        // One event per turn suffices. The counter shows the number.
        if !self.events.iter().any(|event| matches!(event, Event::Rejected { .. })) {
            self.events.push(Event::Rejected { from, why });
        }
    }

    pub(crate) fn is_empty_beside_snapshots(&self) -> bool {
        self.send.is_empty()
            && self.reads.is_empty()
            && self.reads_failed.is_empty()
            && self.fetch.is_empty()
            && self.events.is_empty()
    }
}
