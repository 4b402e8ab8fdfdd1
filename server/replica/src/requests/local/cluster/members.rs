//! The members with their names and addresses. The core carries these as JSON in the log.

use std::cell::RefCell;
use std::sync::Arc;

use cluster::control::{MemberInfo, MemberRecord, Role};
use cluster::ids::ServerId;
use hashbrown::HashMap;
use raft::{Change, NodeId, RoleKind};
use serde::{Deserialize, Serialize};

use crate::requests::local::Node;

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

    /// The change that gives a member this record. It counts a new address for clients as a move.
    pub fn update_of(self, id: ServerId, info: &MemberInfo) -> Change {
        let id = NodeId(id.0);
        let moves = self.node.membership().members.get(&id).map_or(0, |member| {
            let has_moved = info_of(&member.info).is_none_or(|old| old.client != info.client);
            moves_of(&member.info) + u64::from(has_moved)
        });
        let info = if moves == 0 { info_bytes(info) } else { moved_bytes(info, moves) };
        Change::Update { id, info }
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
