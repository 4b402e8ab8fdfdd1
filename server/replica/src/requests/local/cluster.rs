//! What a replica knows of its cluster: the leader, the members and their versions.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::control::{Cause, HandOver, MemberInfo, MemberRecord, Role};
use cluster::ids::ServerId;
use hashbrown::HashMap;
use model::operation::Stamp;
use model::version::OLDEST;
use raft::{Change, NodeId, RoleKind, Term, Time};
use serde::{Deserialize, Serialize};

use crate::requests::local::{Node, Now};

// The members with their names and addresses. The core carries these as JSON in the log.

/// At most this many decoded records are remembered.
const REMEMBERED: usize = 256;

/// Records by their bytes, each with the number of its moves.
type Decoded = HashMap<Arc<[u8]>, (MemberInfo, u64), foldhash::fast::RandomState>;

thread_local! {
    /// The decoded records. A leader looks at the same few records several times a second, and a
    /// simulated cluster would spend a sixth of its time on decoding them.
    static DECODED: RefCell<Decoded> = RefCell::default();
}

/// The members that the core knows, with their records decoded.
#[derive(Clone, Copy)]
pub struct Roster<'a> {
    pub(crate) node: &'a Node,
}

impl Roster<'_> {
    /// The role, as people and load balancers see it.
    pub fn own_role(self) -> Role {
        match self.node.role() {
            RoleKind::Leader => Role::Leader,
            RoleKind::Candidate => Role::Candidate,
            RoleKind::Follower if self.node.membership().is_voter(self.node.id()) => Role::Follower,
            RoleKind::Follower => Role::Learner,
        }
    }

    /// A member's name and addresses, if its record can be read.
    pub fn info_of(self, id: NodeId) -> Option<MemberInfo> {
        let member = self.node.membership().members.get(&id)?;
        info_of(&member.info)
    }

    /// All members with a readable record, by the membership in force. It may not be committed yet.
    pub fn in_force(self) -> Vec<MemberRecord> {
        records(self.node.membership())
    }

    /// The members that this server keeps links with: those in force, and those whose removal is
    /// not committed yet. Another leader may undo the removal, and may be the removed member itself.
    pub fn linked(self) -> Vec<MemberRecord> {
        let mut members = self.in_force();
        let mut leaving = self.committed();
        leaving.retain(|member| members.iter().all(|other| other.id != member.id));
        members.append(&mut leaving);
        members
    }

    /// All members with a readable record, by the committed membership. Only this one is safe for
    /// load balancers to act on: an uncommitted change can be lost with its leader.
    pub fn committed(self) -> Vec<MemberRecord> {
        self.node.committed_membership().map_or_else(Vec::new, records)
    }

    /// The members that operators have removed, by the membership in force.
    pub fn dismissed(self) -> Vec<MemberRecord> {
        dismissed(self.node.membership())
    }

    /// Whether a member is a standby, by the membership in force.
    pub fn is_standby(self, id: NodeId) -> bool {
        !self.node.membership().is_voter(id) && self.info_of(id).is_some_and(|info| info.standby)
    }

    /// Whether any member is a standby, by the membership in force.
    pub fn has_standbys(self) -> bool {
        self.node.membership().members.keys().any(|id| self.is_standby(*id))
    }

    /// The change that gives a member this record.
    pub fn update_of(self, id: ServerId, info: &MemberInfo) -> Change {
        let id = NodeId(id.0);
        Change::Update { id, info: self.next_record(id, info) }
    }

    /// The change that makes a member a standby, or else a voter.
    pub(crate) fn assignment_of(self, member: &MemberRecord, standby: bool) -> Change {
        let id = NodeId(member.id.0);
        let info = self.next_record(id, &MemberInfo { standby, ..member.info.clone() });
        let suffrage = if standby { raft::Suffrage::Learner } else { raft::Suffrage::Voter };
        Change::Assign { id, member: raft::Member { suffrage, info } }
    }

    /// Encodes a member's next record. It counts a new address for clients as a move.
    fn next_record(self, id: NodeId, info: &MemberInfo) -> Arc<[u8]> {
        let moves = self.node.membership().members.get(&id).map_or(0, |member| {
            let has_moved = info_of(&member.info).is_none_or(|old| old.client != info.client);
            moves_of(&member.info) + u64::from(has_moved)
        });
        if moves == 0 { info_bytes(info) } else { moved_bytes(info, moves) }
    }
}

/// The members of a membership, as load balancers are told of them.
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
    Some(MemberRecord { id: ServerId(id.0), voter, info: info_of(info)? })
}

/// Encodes the `info` of a Raft member.
pub fn info_bytes(info: &MemberInfo) -> Arc<[u8]> {
    serde_json::to_vec(info).unwrap_or_default().into()
}

/// How often a member has changed its address for clients. It stands beside the other fields.
#[derive(Serialize, Deserialize)]
struct Moved<T> {
    #[serde(flatten)]
    info: T,
    #[serde(default)]
    moves: u64,
}

/// Like [`info_bytes`], for a member that has moved so often.
fn moved_bytes(info: &MemberInfo, moves: u64) -> Arc<[u8]> {
    serde_json::to_vec(&Moved { info, moves }).unwrap_or_default().into()
}

/// How often the member with this `info` has moved.
pub(crate) fn moves_of(bytes: &Arc<[u8]>) -> u64 {
    decode(bytes).map_or(0, |(_, moves)| moves)
}

/// Decodes the result of [`info_bytes`].
pub fn info_of(bytes: &Arc<[u8]>) -> Option<MemberInfo> {
    decode(bytes).map(|(info, _)| info)
}

fn decode(bytes: &Arc<[u8]>) -> Option<(MemberInfo, u64)> {
    DECODED.with_borrow_mut(|decoded| {
        if let Some(record) = decoded.get(bytes) {
            return Some(record.clone());
        }
        let info: MemberInfo = serde_json::from_slice(bytes).ok()?;
        let Moved { info: (), moves } = serde_json::from_slice(bytes).ok()?;
        if decoded.len() == REMEMBERED {
            decoded.clear();
        }
        decoded.insert(Arc::clone(bytes), (info.clone(), moves));
        Some((info, moves))
    })
}

// Records changes of the leader, for this server's log and for the events of load balancers.

/// While there is no leader, this is logged so often.
const REMINDER_US: Time = 60_000_000;

/// Logs the changes of this server's role. Without a majority, it campaigns several times a second,
/// for hours perhaps. Only the first time is logged, and then a reminder now and then.
#[derive(Default)]
pub(crate) struct RoleLog {
    /// Since when there is no leader, and when that was logged last.
    leaderless: Option<(Time, Time)>,
}

impl RoleLog {
    /// Notes a change. Returns whether it was logged.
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

/// How this server came to lead, and how it ceased to, for the events of load balancers. It only
/// has what the server knows for certain.
#[derive(Default)]
pub(crate) struct Succession {
    /// The last other leader, unless this server has led since.
    followed: Option<NodeId>,
    /// Why this server campaigns, or has won.
    cause: Option<Cause>,
    /// The term in which it last handed over, and why.
    handed_over: Option<(Term, HandOver)>,
    /// That has just changed. Load balancers hear of it before another server leads.
    pub(crate) is_news: bool,
}

impl Succession {
    /// Notes a change of role or leader.
    pub(crate) fn note(&mut self, now: Now, node: &Node, role: RoleKind, leader: Option<NodeId>) {
        match (role, leader) {
            (RoleKind::Candidate, _) => self.cause = self.cause_now(now, node).or(self.cause),
            (RoleKind::Leader, _) => self.followed = None,
            (RoleKind::Follower, Some(_)) => (self.followed, self.cause) = (leader, None),
            // The core soon forgets that the leader's process has ended. If this server itself has
            // led, its next election has another cause.
            (RoleKind::Follower, None) => {
                self.cause = gone(node).or(self.cause).filter(|_| self.followed.is_some());
            }
        }
    }

    /// Why this server campaigns at this moment. `None` if that is not known, or no longer.
    fn cause_now(&self, now: Now, node: &Node) -> Option<Cause> {
        let followed = self.followed?;
        if node.takes_over() {
            return Some(Cause::HandOver(ServerId(followed.0)));
        }
        let silence = |at| Cause::Silence(now.mono_us.saturating_sub(at) / 1000);
        gone(node).or_else(|| node.heard_at().map(silence))
    }

    /// Why this server was elected, if it leads.
    pub(crate) fn elected(&self, node: &Node) -> Option<Cause> {
        self.cause.filter(|_| node.is_leader())
    }

    pub(crate) fn handed_over(&self) -> Option<(Term, HandOver)> {
        self.handed_over
    }

    pub(crate) fn hand_over(&mut self, term: Term, why: HandOver) {
        self.handed_over = Some((term, why));
        self.is_news = true;
    }
}

fn gone(node: &Node) -> Option<Cause> {
    node.gone_leader().map(|(leader, _)| Cause::Gone(ServerId(leader.0)))
}

/// The newest versions that this program and those of the other members speak.
pub(crate) struct Versions {
    own: u32,
    others: BTreeMap<NodeId, u32>,
}

impl Versions {
    pub(crate) fn new(own: u32) -> Self {
        Versions { own, others: BTreeMap::new() }
    }

    /// The program of this member speaks versions up to `newest`.
    pub(crate) fn set(&mut self, peer: NodeId, newest: u32) {
        self.others.insert(peer, newest);
    }

    /// Takes what a member has reported to a load balancer. Its own hello takes precedence.
    pub(crate) fn set_if_unknown(&mut self, peer: NodeId, newest: u32) {
        self.others.entry(peer).or_insert(newest);
    }

    /// Whether this program and that of a member are known to speak `version`.
    pub(crate) fn shares(&self, peer: NodeId, version: u32) -> bool {
        self.others.contains_key(&peer) && self.may_share(peer, version)
    }

    /// The newest version that this program and that of a member speak, if that is known.
    pub(crate) fn shared_with(&self, peer: NodeId) -> Option<u32> {
        self.others.get(&peer).map(|newest| self.own.min(*newest))
    }

    /// Whether nothing is known against that.
    pub(crate) fn may_share(&self, peer: NodeId, version: u32) -> bool {
        self.own >= version && self.others.get(&peer).is_none_or(|newest| *newest >= version)
    }

    /// The newest version that all members speak, learners included. They all speak that of the
    /// `newest` entry. Beyond it, a member whose version is unknown counts as one that speaks
    /// only the oldest.
    #[inline]
    pub(crate) fn to_write(&self, node: &Node, newest: Stamp) -> u32 {
        if newest.version >= self.own {
            return newest.version;
        }
        let others = node.membership().members.keys().filter(|id| **id != node.id());
        let spoken = others.map(|id| self.others.get(id).copied().unwrap_or(OLDEST));
        spoken.fold(self.own, u32::min).max(newest.version)
    }
}
