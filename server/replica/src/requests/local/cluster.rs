//! A replica's knowledge of its cluster: the leader, the members and their protocol versions.
//!
//! The *effective* membership is the latest one in the log, whether or not it is committed. A
//! *standby* is a learner that is never promoted automatically.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::control::{Cause, HandOver, MemberInfo, MemberRecord, Role};
use cluster::ids::ServerId;
use hashbrown::HashMap;
use model::item::Stamp;
use model::version::OLDEST_PEER;
use raft::{Change, NodeId, RoleKind, Term, Time};
use serde::{Deserialize, Serialize};

use crate::requests::local::{Node, Now};

// Member records hold a member's name and addresses. The Raft core stores them as JSON in the log.

/// The maximum number of decoded records in the cache.
const MAX_CACHED_RECORDS: usize = 256;

/// Maps an encoded record to its decoded form and the number of times the member has moved.
type DecodedRecords = HashMap<Arc<[u8]>, (MemberInfo, u64), foldhash::fast::RandomState>;

thread_local! {
    /// A cache of decoded records. A leader reads the same few records several times a second, and
    /// without the cache a simulated cluster would spend a sixth of its time decoding them.
    static DECODED: RefCell<DecodedRecords> = RefCell::default();
}

/// A view of the members known to the Raft core, with their records decoded.
#[derive(Clone, Copy)]
pub struct Roster<'a> {
    pub(crate) node: &'a Node,
}

impl Roster<'_> {
    /// Returns this server's role as it is shown to operators and load balancers.
    pub fn own_role(self) -> Role {
        match self.node.role() {
            RoleKind::Leader => Role::Leader,
            RoleKind::Candidate => Role::Candidate,
            RoleKind::Follower if self.node.membership().is_voter(self.node.id()) => Role::Follower,
            RoleKind::Follower => Role::Learner,
        }
    }

    /// Returns a member's name and addresses, if its record can be decoded.
    pub fn member_info(self, id: NodeId) -> Option<MemberInfo> {
        let member = self.node.membership().members.get(&id)?;
        decode_raft_info(&member.info)
    }

    /// Returns all members of the effective membership whose records can be decoded. That
    /// membership may not be committed yet.
    pub fn effective(self) -> Vec<MemberRecord> {
        records(self.node.membership())
    }

    /// Returns the members that this server keeps links with: the effective members, and those
    /// whose removal is not committed yet. Another leader may undo the removal, and that leader may
    /// be the removed member itself.
    pub fn linked(self) -> Vec<MemberRecord> {
        let mut members = self.effective();
        let mut leaving = self.committed();
        leaving.retain(|member| members.iter().all(|other| other.id != member.id));
        members.append(&mut leaving);
        members
    }

    /// Returns all members of the committed membership whose records can be decoded. Load balancers
    /// may act only on this membership, because an uncommitted change can be lost with its leader.
    pub fn committed(self) -> Vec<MemberRecord> {
        self.node.committed_membership().map_or_else(Vec::new, records)
    }

    /// Returns the members that operators have removed, according to the effective membership.
    pub fn dismissed(self) -> Vec<MemberRecord> {
        dismissed(self.node.membership())
    }

    /// Returns whether a member is a standby in the effective membership.
    pub fn is_standby(self, id: NodeId) -> bool {
        !self.node.membership().is_voter(id)
            && self.member_info(id).is_some_and(|info| info.standby)
    }

    /// Returns whether the effective membership contains a standby.
    pub fn has_standbys(self) -> bool {
        self.node.membership().members.keys().any(|id| self.is_standby(*id))
    }

    /// Returns the membership change that replaces a member's record with `info`.
    pub fn update_of(self, id: ServerId, info: &MemberInfo) -> Change {
        let id = NodeId(id.0);
        Change::Update { id, info: self.next_record(id, info) }
    }

    /// Returns the membership change that makes a member a standby or, if `standby` is false, a
    /// voter.
    pub(crate) fn assignment_of(self, member: &MemberRecord, standby: bool) -> Change {
        let id = NodeId(member.id.0);
        let info = self.next_record(id, &MemberInfo { standby, ..member.info.clone() });
        let suffrage = if standby { raft::Suffrage::Learner } else { raft::Suffrage::Voter };
        Change::Assign { id, member: raft::Member { suffrage, info } }
    }

    /// Encodes a member's next record, counting a changed client address as a move.
    fn next_record(self, id: NodeId, info: &MemberInfo) -> Arc<[u8]> {
        let moves = self.node.membership().members.get(&id).map_or(0, |member| {
            let has_moved =
                decode_raft_info(&member.info).is_none_or(|old| old.client != info.client);
            moves_of(&member.info) + u64::from(has_moved)
        });
        if moves == 0 { encode_raft_info(info) } else { moved_bytes(info, moves) }
    }
}

/// Returns the members of `membership` in the form that is reported to load balancers.
pub(crate) fn records(membership: &raft::Membership) -> Vec<MemberRecord> {
    let records = membership.members.iter().filter_map(|(id, member)| {
        record(*id, member.suffrage == raft::Suffrage::Voter, &member.info)
    });
    records.collect()
}

pub(crate) fn dismissed(membership: &raft::Membership) -> Vec<MemberRecord> {
    membership.dismissed.iter().filter_map(|(id, info)| record(*id, false, info)).collect()
}

fn record(id: NodeId, voter: bool, info: &Arc<[u8]>) -> Option<MemberRecord> {
    Some(MemberRecord { id: ServerId(id.0), voter, info: decode_raft_info(info)? })
}

/// Encodes the `info` of a Raft member.
pub fn encode_raft_info(info: &MemberInfo) -> Arc<[u8]> {
    serde_json::to_vec(info).unwrap_or_default().into()
}

/// A member record with an additional field: the number of times its client address has changed.
#[derive(Serialize, Deserialize)]
struct Moved<T> {
    #[serde(flatten)]
    info: T,
    #[serde(default)]
    moves: u64,
}

/// Like [`encode_raft_info`], but for a member that has moved `moves` times.
fn moved_bytes(info: &MemberInfo, moves: u64) -> Arc<[u8]> {
    serde_json::to_vec(&Moved { info, moves }).unwrap_or_default().into()
}

/// Returns the number of moves in an encoded member record.
pub(crate) fn moves_of(bytes: &Arc<[u8]>) -> u64 {
    decode(bytes).map_or(0, |(_, moves)| moves)
}

/// Decodes the result of [`encode_raft_info`].
pub fn decode_raft_info(bytes: &Arc<[u8]>) -> Option<MemberInfo> {
    decode(bytes).map(|(info, _)| info)
}

fn decode(bytes: &Arc<[u8]>) -> Option<(MemberInfo, u64)> {
    DECODED.with_borrow_mut(|decoded| {
        if let Some(record) = decoded.get(bytes) {
            return Some(record.clone());
        }
        let info: MemberInfo = serde_json::from_slice(bytes).ok()?;
        let Moved { info: (), moves } = serde_json::from_slice(bytes).ok()?;
        if decoded.len() == MAX_CACHED_RECORDS {
            decoded.clear();
        }
        decoded.insert(Arc::clone(bytes), (info.clone(), moves));
        Some((info, moves))
    })
}

// Tracking of leader changes, for this server's log output and for the load balancers' events.

/// How often a reminder is logged while there is no leader.
const REMINDER_US: Time = 60_000_000;

/// Logs changes of this server's role. Without a majority, a server campaigns several times a
/// second, possibly for hours, so only the first change is logged, followed by periodic reminders.
#[derive(Default)]
pub(crate) struct RoleLog {
    /// When the cluster lost its leader, and when that was last logged.
    leaderless: Option<(Time, Time)>,
}

impl RoleLog {
    /// Records a role change. Returns whether it was logged.
    pub(crate) fn note(
        &mut self,
        now: Now,
        role: RoleKind,
        term: Term,
        leader: Option<NodeId>,
    ) -> bool {
        let now = now.mono_us;
        match &mut self.leaderless {
            Some((since, logged)) if leader.is_none() => {
                if now < *logged + REMINDER_US {
                    return false;
                }
                *logged = now;
                let for_s = (now - *since) / 1_000_000;
                tracing::warn!(term, for_s, "there is still no leader");
            }
            leaderless => {
                *leaderless = leader.is_none().then_some((now, now));
                tracing::info!(?role, term, leader = leader.map(|leader| leader.0), "raft role");
            }
        }
        true
    }
}

/// Records why this server became leader and why it gave up leadership, for the load balancers'
/// events. It holds only what the server knows for certain.
#[derive(Default)]
pub(crate) struct Succession {
    /// The last leader that this server followed, unless it has been leader since.
    followed: Option<NodeId>,
    /// The reason why this server is campaigning, or was elected.
    cause: Option<Cause>,
    /// The term in which this server last transferred leadership, and the reason.
    handed_over: Option<(Term, HandOver)>,
    /// Whether `handed_over` has just changed. Load balancers should learn of it before another
    /// server leads.
    pub(crate) has_unreported_transfer: bool,
}

impl Succession {
    /// Records a change of role or leader.
    pub(crate) fn note(&mut self, now: Now, node: &Node, role: RoleKind, leader: Option<NodeId>) {
        match (role, leader) {
            (RoleKind::Candidate, _) => self.cause = self.cause_now(now, node).or(self.cause),
            (RoleKind::Leader, _) => self.followed = None,
            (RoleKind::Follower, Some(_)) => (self.followed, self.cause) = (leader, None),
            // Save the cause now, because the Raft core soon forgets that the leader's process
            // exited. If this server was the leader itself, clear the cause. It explains the
            // election that this server won earlier, not its next one.
            (RoleKind::Follower, None) => {
                self.cause =
                    leader_exit_cause(node).or(self.cause).filter(|_| self.followed.is_some());
            }
        }
    }

    /// Returns why this server is campaigning now, or `None` if the cause is unknown or forgotten.
    fn cause_now(&self, now: Now, node: &Node) -> Option<Cause> {
        let followed = self.followed?;
        if node.is_transfer_candidate() {
            return Some(Cause::HandOver(ServerId(followed.0)));
        }
        let silence = |at| Cause::Silence(now.mono_us.saturating_sub(at) / 1000);
        leader_exit_cause(node).or_else(|| node.last_leader_contact().map(silence))
    }

    /// Returns why this server was elected, if it is the leader.
    pub(crate) fn elected(&self, node: &Node) -> Option<Cause> {
        self.cause.filter(|_| node.is_leader())
    }

    pub(crate) fn handed_over(&self) -> Option<(Term, HandOver)> {
        self.handed_over
    }

    pub(crate) fn record_hand_over(&mut self, term: Term, why: HandOver) {
        self.handed_over = Some((term, why));
        self.has_unreported_transfer = true;
    }
}

fn leader_exit_cause(node: &Node) -> Option<Cause> {
    node.exited_leader().map(|(leader, _)| Cause::Gone(ServerId(leader.0)))
}

/// The newest protocol versions supported by this server and by the other members.
pub(crate) struct Versions {
    own: u32,
    others: BTreeMap<NodeId, u32>,
}

impl Versions {
    pub(crate) fn new(own: u32) -> Self {
        Versions { own, others: BTreeMap::new() }
    }

    /// Records that `peer` supports versions up to `newest`.
    pub(crate) fn set(&mut self, peer: NodeId, newest: u32) {
        self.others.insert(peer, newest);
    }

    /// Records the version that a member reported to a load balancer. The version from the member's
    /// own hello takes precedence.
    pub(crate) fn set_if_unknown(&mut self, peer: NodeId, newest: u32) {
        self.others.entry(peer).or_insert(newest);
    }

    /// Returns whether both this server and `peer` are known to support `version`.
    pub(crate) fn both_support(&self, peer: NodeId, version: u32) -> bool {
        self.own >= version && self.others.get(&peer).is_some_and(|newest| *newest >= version)
    }

    /// Returns the version in which to write new entries: the newest version that all members
    /// support, including learners.
    ///
    /// A member whose version is unknown is assumed to support only [`OLDEST_PEER`]. The result is
    /// never lower than that (see `upgrade.rs`). Nor is it lower than the version of the `newest`
    /// entry in the log, because all members are known to support that version.
    #[inline]
    pub(crate) fn write_version(&self, node: &Node, newest: Stamp) -> u32 {
        if newest.version >= self.own {
            return newest.version;
        }
        let others = node.membership().members.keys().filter(|id| **id != node.id());
        let supported = others.map(|id| self.others.get(id).copied().unwrap_or(OLDEST_PEER));
        supported.fold(self.own, u32::min).max(newest.version).max(OLDEST_PEER)
    }
}
