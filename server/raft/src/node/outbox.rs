//! Collects a replica's output until `Node::take_output` is called, and holds messages back until
//! the term and vote are durable.

use alloc::vec::Vec;

use crate::interface::message::{Envelope, Message};
use crate::interface::output::{Event, Fetch, ReadReady, SnapshotTask};
use crate::interface::types::{HardState, NodeId, Term};

/// The maximum number of messages held back while the disk is stalled. Further messages are
/// dropped, which is safe because peers repeat requests that get no reply.
const MAX_HELD: usize = 64;

/// The term and vote at three stages: current, handed to the driver to be written, and durable.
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

    /// Returns whether the current term and vote are durable. They only move forward, so comparing
    /// the values is sufficient.
    pub(crate) fn is_durable(&self) -> bool {
        self.durable == self.current
    }
}

/// The output waiting for `take_output`, other than log entries.
#[derive(Clone, Debug)]
pub(crate) struct Outbox<P> {
    pub(crate) id: NodeId,
    pub(crate) send: Vec<Envelope<P>>,
    /// Messages that are waiting for the current term and vote to become durable.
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

    /// Sends a message in the current term. The message is held until the term and vote are
    /// durable, so that a crash cannot make the replica forget what it promised (paper, figure 2,
    /// "updated on stable storage before responding to RPCs").
    ///
    /// Vote requests are held too. A candidate that forgot its term could campaign in the same term
    /// again with a shorter log, and count votes that were granted to the longer log.
    pub(crate) fn send_when_durable(&mut self, ballot: &Ballot, to: NodeId, message: Message<P>) {
        let envelope = Envelope { from: self.id, to, term: ballot.term(), message };
        if ballot.is_durable() {
            self.send.push(envelope);
        } else if self.held.len() < MAX_HELD {
            self.held.push(envelope);
        }
    }

    /// Sends a message without waiting for durability. This is only for pre-votes and their
    /// replies, which change no state and promise nothing.
    pub(crate) fn send_now(&mut self, to: NodeId, term: Term, message: Message<P>) {
        self.send.push(Envelope { from: self.id, to, term, message });
    }

    /// Releases the held messages. Called once the term and vote are durable.
    pub(crate) fn release(&mut self) {
        self.send.append(&mut self.held);
    }

    /// Drops the held messages. Called on entering a new term, which makes them obsolete.
    pub(crate) fn drop_held(&mut self) {
        self.held.clear();
    }

    /// Drops the unsent vote requests of a campaign that has ended, because this replica may no
    /// longer be a voter.
    pub(crate) fn drop_vote_requests(&mut self) {
        for unsent in [&mut self.held, &mut self.send] {
            unsent.retain(|envelope| !matches!(envelope.message, Message::Vote { .. }));
        }
    }

    /// Counts and reports an invalid message.
    pub(crate) fn reject(&mut self, from: NodeId, why: &'static str) {
        self.rejected += 1;
        // Emit at most one event per turn. The counter records the total.
        if !self.events.iter().any(|event| matches!(event, Event::Rejected { .. })) {
            self.events.push(Event::Rejected { from, why });
        }
    }

    pub(crate) fn is_empty_except_snapshots(&self) -> bool {
        self.send.is_empty()
            && self.reads.is_empty()
            && self.reads_failed.is_empty()
            && self.fetch.is_empty()
            && self.events.is_empty()
    }
}
