//! Records the replies that watchers received and the contents of the servers' change histories,
//! for `oracle/watchers` to check.

use bytes::Bytes;
use model::item::EventId;
use model::request::poll::{EventsPoll, EventsReply, TooOld};
use model::request::watch::{ListItems, Page};
use raft::Index;

use crate::clients::When;
use crate::queue::Micros;

/// All that a run has seen of watches.
#[derive(Clone, Default, Debug)]
pub(crate) struct Record {
    /// In the order of their answers.
    pub(crate) steps: Vec<Step>,
    pub(crate) held: Vec<Held>,
    /// The least and the largest size that any history may have had as its limit, in bytes.
    pub(crate) limits: (u64, u64),
    /// Whether the histories may lack values until the first watch or a `history-size`.
    pub(crate) awaits_watch: bool,
    /// Whether they must lack them, because no entry so far has a format that always keeps values.
    pub(crate) begins_without_values: bool,
    /// Whether a flipped bit may have given an item a deadline in millions of years.
    pub(crate) may_rot: bool,
}

/// A request of a watcher that was answered.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) watcher: usize,
    pub(crate) call: When,
    pub(crate) ret: When,
    pub(crate) told: Told,
    /// Since when the cluster has been calm and quick, if the watcher has followed it since then.
    pub(crate) calm_since: Option<Micros>,
}

/// A request with its answer.
#[derive(Clone, Debug)]
pub(crate) enum Told {
    Polled(EventsPoll, EventsReply),
    TooOld(EventsPoll, TooOld),
    Page(ListItems, Page),
}

/// The history of a server that has loaded a checkpoint or a snapshot, or is at the end of a run.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) host: usize,
    pub(crate) oldest: EventId,
    pub(crate) applied: Index,
    /// As watchers would get them.
    pub(crate) events: Bytes,
    /// The events of hashes that are left out of those, because their fields are no longer known.
    pub(crate) lost: Vec<EventId>,
}

/// What the watchers of some runs have met with.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WatchCounts {
    /// Events that they got.
    pub events: u64,
    /// Those of them with a hash that is longer than a leaf.
    pub long_hashes: u64,
    /// Pages of items.
    pub listings: u64,
    /// Polls that were too old.
    pub too_old: u64,
    /// Answers to polls from the oldest place of a history.
    pub from_edge: u64,
    /// Answers to polls from a future revision.
    pub from_future: u64,
    /// Expiries that had to be reported in time.
    pub timed_expiries: u64,
}

impl std::ops::AddAssign for WatchCounts {
    fn add_assign(&mut self, other: WatchCounts) {
        self.events += other.events;
        self.long_hashes += other.long_hashes;
        self.listings += other.listings;
        self.too_old += other.too_old;
        self.from_edge += other.from_edge;
        self.from_future += other.from_future;
        self.timed_expiries += other.timed_expiries;
    }
}
