//! The vocabulary of the algorithm: terms, indexes, entries, membership.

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

/// An index and the term of the entry there.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Position {
    /// The index.
    pub index: Index,
    /// The term of the entry there; 0 before the log.
    pub term: Term,
}

impl Position {
    /// Whether a log that ends here is at least as up to date as one that
    /// ends at `other` (paper, section 5.4.1).
    pub fn covers(self, other: Position) -> bool {
        (self.term, self.index) >= (other.term, other.index)
    }

    /// The position that a log must reach to be as up to date as both.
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

/// The command in an entry. The core only copies it, and counts its bytes for windows and batches.
pub trait Payload: Clone {
    /// Size in bytes, as it counts against windows and batch limits.
    fn size(&self) -> usize;

    /// A resignation that follows this command, and keeps the entries up to an index (crate page,
    /// "The algorithm"). `None` if some replicas could not read one.
    fn resignation(&self, _keeps: Index) -> Option<Self> {
        None
    }

    /// That index, if this is a resignation.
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
    /// A new membership; in force as soon as it is appended (dissertation,
    /// section 4.1).
    Membership(Membership),
}

/// Whether a member counts in elections and commits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Suffrage {
    /// Votes and counts.
    Voter,
    /// Receives the log, but neither votes nor counts (dissertation, 4.2.1).
    Learner,
}

/// One member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Whether it votes.
    pub suffrage: Suffrage,
    /// Information for the driver to find the member (addresses, name). The core does not read it.
    pub info: Arc<[u8]>,
}

/// The number of dismissed members that a membership remembers. Beyond it, the smallest ids are
/// forgotten first. They are part of each membership entry.
pub const MAX_DISMISSED: usize = 64;

/// The members of the cluster. Log entries and snapshots carry the whole membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Membership {
    /// Every voter and learner.
    pub members: BTreeMap<NodeId, Member>,
    /// The id of the next new member. It only grows.
    pub next_id: u64,
    /// Former members that were removed on purpose, with their information for the driver. The
    /// driver must not admit them again by itself. At most [`MAX_DISMISSED`] are kept.
    pub dismissed: BTreeMap<NodeId, Arc<[u8]>>,
}

impl Default for Membership {
    fn default() -> Self {
        Membership { members: BTreeMap::new(), next_id: 1, dismissed: BTreeMap::new() }
    }
}

impl Membership {
    /// A first membership with `voters`; `next_id` follows the highest id.
    pub fn of_voters(voters: impl IntoIterator<Item = (NodeId, Arc<[u8]>)>) -> Self {
        let members: BTreeMap<_, _> = voters
            .into_iter()
            .map(|(id, info)| (id, Member { suffrage: Suffrage::Voter, info }))
            .collect();
        let next_id = members.keys().next_back().map_or(1, |id| id.0 + 1);
        Membership { members, next_id, ..Membership::default() }
    }

    /// The ids of the voters, ascending.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|(_, m)| m.suffrage == Suffrage::Voter).map(|(id, _)| *id)
    }

    /// Whether `id` votes.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.members.get(&id).is_some_and(|m| m.suffrage == Suffrage::Voter)
    }
}

/// A change of one member (dissertation, section 4.1: single-server changes).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Admit a new member as a learner, under the next free id.
    AddLearner {
        /// Information for the driver to find it.
        info: Arc<[u8]>,
    },
    /// Make a learner a voter.
    Promote(NodeId),
    /// Give a member its vote or take it, and replace its info in the same entry. The driver judges
    /// whether a new voter keeps up. Taking a vote uses up an id, so no membership ever recurs.
    Assign {
        /// The member.
        id: NodeId,
        /// Its new suffrage and info.
        member: Member,
    },
    /// Remove a voter or a learner.
    Remove(NodeId),
    /// Remove a member, and remember that this was on purpose.
    Dismiss {
        /// The member.
        id: NodeId,
        /// The information to keep. The core does not read it.
        info: Arc<[u8]>,
    },
    /// Replace the addresses of a member.
    Update {
        /// The member.
        id: NodeId,
        /// Its new info.
        info: Arc<[u8]>,
    },
}

/// The state that must be on disk before a vote is sent (paper, figure 2).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HardState {
    /// The latest term that this replica has seen.
    pub term: Term,
    /// The replica that it voted for in that term.
    pub vote: Option<NodeId>,
}

/// The point in the log up to which a snapshot or checkpoint reaches.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SnapshotMeta {
    /// The last index that the snapshot contains; 0 for an empty state.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// The membership as of that index.
    pub membership: Membership,
}
