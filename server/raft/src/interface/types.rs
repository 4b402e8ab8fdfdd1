//! The basic types of the algorithm: terms, indexes, entries and memberships.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

/// A position in the replicated log. The first entry has index 1; 0 means
/// "before the log".
pub type Index = u64;

/// A period with at most one leader (paper, section 5.1). Terms start at 1;
/// 0 means "before any election".
pub type Term = u64;

/// Microseconds on the driver's monotonic clock, from an arbitrary origin. The core never reads a
/// clock, so every input that depends on time carries it.
pub type Time = u64;

/// A log index together with the term of the entry at that index.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Position {
    /// The log index.
    pub index: Index,
    /// The term of the entry at `index`, or 0 if `index` is 0.
    pub term: Term,
}

impl Position {
    /// Returns whether a log that ends at `self` is at least as up to date as a log that ends at
    /// `other` (paper, section 5.4.1).
    pub fn covers(self, other: Position) -> bool {
        (self.term, self.index) >= (other.term, other.index)
    }

    /// Returns the more up-to-date of the two positions.
    #[must_use]
    pub fn furthest(self, other: Position) -> Position {
        if self.covers(other) { self } else { other }
    }
}

/// The id of a replica. The replicated [`Membership`] assigns the ids. They start at 1 and are
/// never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeId(pub u64);

impl core::fmt::Display for NodeId {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// The command carried by an entry. The core only clones it and counts its size against windows and
/// batch limits.
pub trait Payload: Clone {
    /// Size in bytes, as it counts against windows and batch limits.
    fn size(&self) -> usize;

    /// Creates a resignation to append after this command. A resignation tells the next leader to
    /// drop all entries after the given index (see "The algorithm" in the crate documentation).
    /// Returns `None` if some replicas would be unable to decode a resignation.
    fn resignation(&self, _keeps: Index) -> Option<Self> {
        None
    }

    /// If this payload is a resignation, returns the index of the last entry that it keeps.
    fn resignation_keeps(&self) -> Option<Index> {
        None
    }
}

/// One entry of the replicated log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry<P> {
    /// Position in the log.
    pub index: Index,
    /// Term of the leader that created it.
    pub term: Term,
    /// The contents.
    pub body: Body<P>,
}

/// The contents of an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Body<P> {
    /// Written by a new leader so that it can commit the entries of earlier
    /// terms (paper, sections 5.4.2 and 8). The first leader of a cluster
    /// writes the first membership instead.
    Noop,
    /// A command for the state machine.
    Command(P),
    /// A new membership, which takes effect as soon as it is appended (dissertation, section 4.1).
    Membership(Membership),
}

/// Whether a member counts in elections and commits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Suffrage {
    /// The member votes in elections and counts towards the commit majority.
    Voter,
    /// The member receives the log, but does not count in elections or commits (dissertation,
    /// section 4.2.1).
    Learner,
}

/// One member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Whether the member is a voter or a learner.
    pub suffrage: Suffrage,
    /// Opaque data that the driver uses to locate the member, such as its name and addresses.
    pub info: Arc<[u8]>,
}

/// The maximum number of dismissed members that a membership records. The list is bounded because
/// every membership entry contains it. The smallest ids are dropped first.
pub const MAX_DISMISSED: usize = 64;

/// The members of the cluster. Log entries and snapshots carry the whole membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Membership {
    /// Every voter and learner.
    pub members: BTreeMap<NodeId, Member>,
    /// The id to assign to the next new member. It never decreases.
    pub next_id: u64,
    /// The members that were removed deliberately, each with its opaque driver data. The driver
    /// must not readmit them automatically. At most [`MAX_DISMISSED`] are kept.
    pub dismissed: BTreeMap<NodeId, Arc<[u8]>>,
}

impl Default for Membership {
    fn default() -> Self {
        Membership { members: BTreeMap::new(), next_id: 1, dismissed: BTreeMap::new() }
    }
}

impl Membership {
    /// Creates an initial membership of `voters`, with `next_id` one above the highest id.
    pub fn from_voters(voters: impl IntoIterator<Item = (NodeId, Arc<[u8]>)>) -> Self {
        let members: BTreeMap<_, _> = voters
            .into_iter()
            .map(|(id, info)| (id, Member { suffrage: Suffrage::Voter, info }))
            .collect();
        let next_id = members.keys().next_back().map_or(1, |id| id.0 + 1);
        Membership { members, next_id, ..Membership::default() }
    }

    /// Returns the ids of the voters in ascending order.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|(_, m)| m.suffrage == Suffrage::Voter).map(|(id, _)| *id)
    }

    /// Returns whether `id` is a voter.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.members.get(&id).is_some_and(|m| m.suffrage == Suffrage::Voter)
    }
}

/// A membership change that affects a single member (dissertation, section 4.1).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Admit a new member as a learner, under the next free id.
    AddLearner {
        /// Opaque data that the driver uses to locate the new member.
        info: Arc<[u8]>,
    },
    /// Make a learner a voter.
    Promote(NodeId),
    /// Set a member's suffrage and replace its info in a single entry. The driver is responsible
    /// for checking that a new voter has caught up. Demoting a voter increments `next_id`, so that
    /// the same membership never occurs twice.
    Assign {
        /// The member.
        id: NodeId,
        /// The member's new suffrage and info.
        member: Member,
    },
    /// Remove a voter or a learner.
    Remove(NodeId),
    /// Remove a member and record it in `Membership::dismissed`.
    Dismiss {
        /// The member.
        id: NodeId,
        /// Opaque driver data to record for the dismissed member.
        info: Arc<[u8]>,
    },
    /// Replace the addresses of a member.
    Update {
        /// The member.
        id: NodeId,
        /// The member's new info.
        info: Arc<[u8]>,
    },
}

/// The state that must be on disk before a vote is sent (paper, figure 2).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HardState {
    /// The latest term that this replica has seen.
    pub term: Term,
    /// The candidate that this replica voted for in `term`.
    pub vote: Option<NodeId>,
}

/// The log position and membership of a snapshot or checkpoint.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SnapshotMeta {
    /// The last index that the snapshot contains; 0 for an empty state.
    pub index: Index,
    /// The term of the entry at `index`.
    pub term: Term,
    /// The membership in effect at `index`.
    pub membership: Membership,
}
