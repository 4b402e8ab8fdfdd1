//! Decides which servers may open a link to this one.
//!
//! | the caller | the link |
//! | --- | --- |
//! | is a member, or has an id that this server does not know yet | is accepted |
//! | is no member any more, or belongs to another cluster | is refused |
//! | has the id of a member whose last process is alive at another address | is refused; it may try again |
//! | runs on a copy or an older state of a member's folder | is refused for good: its process must end |
//!
//! A member's folder may also turn out to be such a copy later, when another process has run under
//! its id. Then its link is closed.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use cluster::control::{Incarnation, MemberInfo, MemberRecord, Party, Reached};
use cluster::ids::{ClusterId, ServerId};
use cluster::incarnations::{Stale, newest, stale};
use raft::NodeId;

/// The reason for refusing a link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TurnedAway {
    /// The caller may try again.
    Now(String),
    /// The caller must stop.
    ForGood(String),
}

/// What this server knows about the others.
#[derive(Debug)]
pub struct Gate {
    cluster: ClusterId,
    id: NodeId,
    /// The lowest id that the membership in force has not used yet.
    next_id: u64,
    /// The members in force, and those whose removal is not committed yet. That membership may be
    /// undone, so no server is turned away for good because of it.
    members: BTreeMap<NodeId, MemberInfo>,
    /// The members in the committed membership, each with its newest incarnation, if one is recorded.
    noted: BTreeMap<NodeId, Option<Incarnation>>,
    /// The last process that had a link, for each server.
    processes: BTreeMap<NodeId, Process>,
}

/// What a process has said about itself.
#[derive(PartialEq, Eq, Default, Debug)]
struct Process {
    /// The incarnations of its folder, its own last.
    incarnations: Vec<Incarnation>,
    /// The log position of its disk at its start.
    disk: Option<Reached>,
}

impl Gate {
    /// The gate of server `id`, which knows no others yet.
    pub fn new(cluster: ClusterId, id: NodeId) -> Self {
        let (members, noted, processes) = Default::default();
        Gate { cluster, id, next_id: 0, members, noted, processes }
    }

    /// Takes the committed membership. Call it before [`Self::set_members`].
    pub fn set_noted(&mut self, committed: &[MemberRecord]) {
        let noted = |member: &MemberRecord| (NodeId(member.id.0), member.info.incarnation);
        self.noted = committed.iter().map(noted).collect();
    }

    /// Takes the members to keep links with (`Roster::linked`). The membership in force has
    /// not used the ids from `next_id` on. Returns the members whose last process must not keep its
    /// link, and why.
    pub fn set_members(
        &mut self,
        members: &[MemberRecord],
        next_id: u64,
    ) -> Vec<(NodeId, TurnedAway)> {
        self.next_id = next_id;
        self.members =
            members.iter().map(|member| (NodeId(member.id.0), member.info.clone())).collect();
        let members = &self.members;
        self.processes.retain(|id, _| members.contains_key(id) || id.0 >= next_id);
        let outdated = |(id, process): (&NodeId, &Process)| {
            Some((*id, self.outdated(*id, &process.incarnations, false)?))
        };
        self.processes.iter().filter_map(outdated).collect()
    }

    /// The incarnation that the last process of `peer` has claimed.
    pub fn incarnation_of(&self, peer: NodeId) -> Option<Incarnation> {
        self.processes.get(&peer)?.incarnations.last().copied()
    }

    /// Whether a caller may open a link, and as which member. This server, as leader, knows that
    /// the caller's disk has reached `acknowledged`. `lives_at` is the address of the last process
    /// with the caller's id, if that still has a link and is not where the caller is.
    ///
    /// # Errors
    /// When the caller is turned away.
    pub fn check(
        &self,
        caller: &Party,
        acknowledged: Option<Reached>,
        lives_at: Option<String>,
    ) -> Result<NodeId, TurnedAway> {
        let now = |why| Err(TurnedAway::Now(why));
        let (server, folder, incarnations, disk) = match caller {
            Party::Member { cluster, .. } if *cluster != self.cluster => {
                let own = self.cluster;
                return now(format!("this server belongs to cluster {own}, not to {cluster}"));
            }
            Party::Member { id, folder, incarnations, disk, .. } => {
                (*id, folder, incarnations, disk)
            }
            Party::Fresh { .. } => return now("the caller is not a member yet".to_owned()),
            Party::LoadBalancer { .. } => {
                return now("servers dial load balancers, not the reverse".to_owned());
            }
            Party::Operator { name } => return now(format!("`{name}` is not a peer")),
        };
        let id = NodeId(server.0);
        if id == self.id {
            return now(format!("this server has the id {server} itself"));
        }
        match self.members.get(&id) {
            // An id that is not committed may have gone to another folder since. Its server may be the
            // leader.
            Some(known) if known.folder != *folder && !self.noted.contains_key(&id) => {
                return Ok(id);
            }
            Some(known) if known.folder != *folder => {
                let known = known.folder;
                return now(format!("id {server} belongs to the folder {known}, not to {folder}"));
            }
            // Ids are never reused. A member with a higher id than this server knows may be the
            // leader.
            None if id.0 < self.next_id => return now(no_member(id)),
            _ => {}
        }
        // A process that goes on has reached more since it started.
        let starts = self.processes.get(&id).is_some_and(|last| {
            let last_one = last.incarnations.last();
            last_one.is_some() && (last_one, last.disk) != (incarnations.last(), *disk)
        });
        let lacks = starts && disk.is_some_and(|disk| Some(disk) < acknowledged);
        if let Some(turned_away) = self.outdated(id, incarnations, lacks) {
            return Err(turned_away);
        }
        match lives_at.filter(|_| starts) {
            Some(at) => now(format!("server {server} is alive at {at}")),
            None => Ok(id),
        }
    }

    /// Notes the process that has opened a link as `id`.
    pub fn enters(&mut self, id: NodeId, caller: &Party) {
        let process = match caller {
            Party::Member { incarnations, disk, .. } => {
                Process { incarnations: newest(incarnations).to_vec(), disk: *disk }
            }
            _ => Process::default(),
        };
        self.processes.insert(id, process);
    }

    /// The reason why the folder with these incarnations is not the member's, or is an older state
    /// of it. `lacks`: it lacks entries that the member has acknowledged.
    fn outdated(
        &self,
        id: NodeId,
        incarnations: &[Incarnation],
        lacks: bool,
    ) -> Option<TurnedAway> {
        let member = self.members.get(&id)?;
        let explain = |stale: Stale| stale.explain(&member.name, ServerId(id.0));
        let noted = stale(self.noted.get(&id).copied().flatten(), incarnations);
        if let Some(stale) = noted.or(lacks.then_some(Stale::Older)) {
            return Some(TurnedAway::ForGood(explain(stale)));
        }
        let why = explain(stale(member.incarnation, incarnations)?);
        let why = format!("what is in the log here, and is not committed yet, says: {why}");
        Some(TurnedAway::Now(why))
    }
}

/// Says that the server `id` was removed.
pub fn no_member(id: NodeId) -> String {
    format!("server {} is no member any more", id.0)
}
