//! Records the requests that producers, workers and subscribers sent and the replies that they
//! received.

use std::ops::Range;

use raft::Index;

use super::Queue;
use crate::transactions::{Value, number_in_value};

/// The number of an element or a message.
pub(crate) type Number = u32;

/// Where an element or a message is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    Queue(Queue),
    Channel(&'static str),
    Shard(&'static str),
}

/// What a producer was told about a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    Unknown,
    Acknowledged,
    Refused,
    Aborted,
}

/// One subscription. Its indexes are the highest that any replica had applied at that moment.
#[derive(Clone, Default, Debug)]
pub(crate) struct Subscription {
    pub(crate) targets: Vec<Target>,
    pub(crate) asked: Index,
    pub(crate) confirmed: Option<Index>,
    /// When its client asked for its end, if that was confirmed.
    pub(crate) ended: Option<Index>,
    /// What was sent to its node between its command and the reply.
    pub(crate) owed: Vec<Number>,
    pub(crate) messages: Vec<Number>,
}

/// A pop that may have run, but could not be answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Broken {
    pub(crate) queues: &'static [Queue],
    /// The last index before it.
    pub(crate) after: Index,
    /// Whether it has left its element in another key, or pending.
    pub(crate) is_reliable: bool,
}

/// See the top of this file.
#[derive(Clone, Default, Debug)]
pub(crate) struct Record {
    /// Whether the run has these clients.
    pub(crate) is_kept: bool,
    /// By their numbers.
    pub(crate) targets: Vec<Target>,
    /// The requests of producers.
    pub(crate) sent: Vec<(Range<Number>, Fate)>,
    /// The elements of each reply to a pop.
    pub(crate) popped: Vec<Vec<Number>>,
    pub(crate) broken: Vec<Broken>,
    /// The elements of each pop that the cluster keeps at the end. `None` if no replica has them all.
    pub(crate) in_doubt: Option<Vec<Vec<Number>>>,
    pub(crate) subscriptions: Vec<Subscription>,
    pub(crate) counts: JobCounts,
}

/// What the clients of queues and channels have met with in some runs.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct JobCounts {
    /// Runs that have them.
    pub runs: u64,
    /// Elements that workers have got.
    pub elements: u64,
    /// Blocking commands that were answered under a later leader than they began.
    pub failovers: u64,
    /// Blocking commands whose time was up.
    pub timeouts: u64,
    /// Pops that were in doubt at the end.
    pub in_doubt: u64,
    /// Messages that subscribers have got.
    pub messages: u64,
    /// Transactions of producers that were aborted.
    pub aborted: u64,
    /// Reads that clients have answered from their caches.
    pub cached: u64,
    /// Batches that were sent while their connection had others under way.
    pub follow_ups: u64,
}

impl std::ops::AddAssign for JobCounts {
    fn add_assign(&mut self, other: JobCounts) {
        self.runs += other.runs;
        self.elements += other.elements;
        self.failovers += other.failovers;
        self.timeouts += other.timeouts;
        self.in_doubt += other.in_doubt;
        self.messages += other.messages;
        self.aborted += other.aborted;
        self.cached += other.cached;
        self.follow_ups += other.follow_ups;
    }
}

/// The elements and messages in a reply.
pub(crate) fn numbers_in(reply: &Value) -> Vec<Number> {
    match reply {
        Value::Bulk(bytes) => Vec::from_iter(number_in_value(bytes)),
        _ => reply.parts().iter().flat_map(numbers_in).collect(),
    }
}
