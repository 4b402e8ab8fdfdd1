//! Decides which servers may open a link to this server.
//!
//! | Caller | Result |
//! | --- | --- |
//! | a member, or an ID that this server does not know yet | accepted |
//! | a former member, or a server of another cluster | refused |
//! | has the ID of a member whose last process is alive at another address | refused, but may retry |
//! | does not report the log position of its disk | refused, but may retry |
//! | runs on a copy or an older state of a member's directory | refused permanently; its process must exit |
//!
//! A member's directory can also be exposed as such a copy later, once another process has run
//! under its ID. Its link is then closed.

use std::collections::BTreeMap;

use cluster::control::{Incarnation, MemberInfo, MemberRecord, Party, Reached};
use cluster::ids::{ClusterId, ServerId};
use cluster::incarnations::{Stale, detect_stale, newest};
use raft::NodeId;

/// The reason for refusing a link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkRefusal {
    /// The caller may try again.
    Temporary(String),
    /// The caller must stop.
    Permanent(String),
}

/// Holds what this server knows about the other servers, in order to accept or refuse their links.
#[derive(Debug)]
pub struct Gate {
    cluster: ClusterId,
    id: NodeId,
    /// The lowest ID that the effective membership has not used yet.
    next_id: u64,
    /// The members of the effective (latest) membership, plus the members whose removal is not
    /// committed yet. The effective membership may still be rolled back, so a refusal that is based
    /// on this field is never permanent.
    members: BTreeMap<NodeId, MemberInfo>,
    /// The members in the committed membership, each with its newest incarnation, if one is
    /// recorded. An incarnation identifies one start of a server on its data directory.
    committed: BTreeMap<NodeId, Option<Incarnation>>,
    /// For each server, the last process that had a link.
    processes: BTreeMap<NodeId, Process>,
}

/// What a process reported about itself when it connected.
#[derive(PartialEq, Eq, Default, Debug)]
struct Process {
    /// The incarnations of the process's data directory, ending with its own.
    incarnations: Vec<Incarnation>,
    /// The log position on the process's disk when it started.
    disk: Option<Reached>,
}

impl Gate {
    /// Creates the gate for server `id`, with no known members.
    pub fn new(cluster: ClusterId, id: NodeId) -> Self {
        let (members, committed, processes) = Default::default();
        Gate { cluster, id, next_id: 0, members, committed, processes }
    }

    /// Sets the committed membership. Must be called before [`Self::set_members`].
    pub fn set_committed(&mut self, committed: &[MemberRecord]) {
        let noted = |member: &MemberRecord| (NodeId(member.id.0), member.info.incarnation);
        self.committed = committed.iter().map(noted).collect();
    }

    /// Sets the members to keep links with (`Roster::linked`). `next_id` is the lowest ID that the
    /// effective membership has not used. Returns the members whose current link must be closed,
    /// with the reasons.
    pub fn set_members(
        &mut self,
        members: &[MemberRecord],
        next_id: u64,
    ) -> Vec<(NodeId, LinkRefusal)> {
        self.next_id = next_id;
        self.members =
            members.iter().map(|member| (NodeId(member.id.0), member.info.clone())).collect();
        let members = &self.members;
        self.processes.retain(|id, _| members.contains_key(id) || id.0 >= next_id);
        let outdated = |(id, process): (&NodeId, &Process)| {
            Some((*id, self.refusal_if_stale(*id, &process.incarnations, false)?))
        };
        self.processes.iter().filter_map(outdated).collect()
    }

    /// Returns the incarnation claimed by the last process of `peer`.
    pub fn incarnation_of(&self, peer: NodeId) -> Option<Incarnation> {
        self.processes.get(&peer)?.incarnations.last().copied()
    }

    /// Checks whether `caller` may open a link, and returns its member ID.
    ///
    /// `acknowledged` is the log position that the caller acknowledged while this server was the
    /// leader. `lives_at` is set if the previous process with the caller's ID is still connected
    /// from a different address, and holds that address.
    ///
    /// # Errors
    /// Returns the reason if the caller is refused.
    pub fn check(
        &self,
        caller: &Party,
        acknowledged: Option<Reached>,
        lives_at: Option<String>,
    ) -> Result<NodeId, LinkRefusal> {
        let refuse_for_now = |why| Err(LinkRefusal::Temporary(why));
        let (server, folder, incarnations, disk) = match caller {
            Party::Member { cluster, .. } if *cluster != self.cluster => {
                let own = self.cluster;
                return refuse_for_now(format!(
                    "this server belongs to cluster {own}, not to {cluster}"
                ));
            }
            Party::Member { disk: None, .. } => {
                return refuse_for_now("the caller has not read its disk yet".to_owned());
            }
            Party::Member { id, folder, incarnations, disk, .. } => {
                (*id, folder, incarnations, disk)
            }
            Party::Fresh { .. } => {
                return refuse_for_now("the caller is not a member yet".to_owned());
            }
            Party::LoadBalancer { .. } => {
                return refuse_for_now("servers dial load balancers, not the reverse".to_owned());
            }
            Party::Operator { name } => return refuse_for_now(format!("`{name}` is not a peer")),
        };

        // Check the caller's ID and directory against the membership.
        let id = NodeId(server.0);
        if id == self.id {
            return refuse_for_now(format!("this server has the id {server} itself"));
        }
        match self.members.get(&id) {
            // The entry that assigns this ID is not committed, so a later leader may have replaced
            // it and given the ID to another directory. Accept the caller, because it may even be
            // the current leader.
            Some(known) if known.folder != *folder && !self.committed.contains_key(&id) => {
                return Ok(id);
            }
            Some(known) if known.folder != *folder => {
                let known = known.folder;
                return refuse_for_now(format!(
                    "id {server} belongs to the directory {known}, not to {folder}"
                ));
            }
            // IDs are never reused, so an unknown low ID belongs to a removed member. An ID higher
            // than any known here is accepted, because it may be the leader's.
            None if id.0 < self.next_id => return refuse_for_now(removed_message(id)),
            _ => {}
        }

        // Only compare the disk position of a newly started process. A process that merely
        // reconnects has progressed beyond the position it had at startup.
        let is_new_process = self.processes.get(&id).is_some_and(|last| {
            let last_one = last.incarnations.last();
            last_one.is_some() && (last_one, last.disk) != (incarnations.last(), *disk)
        });
        let lacks_entries = is_new_process && disk.is_some_and(|disk| Some(disk) < acknowledged);
        if let Some(turned_away) = self.refusal_if_stale(id, incarnations, lacks_entries) {
            return Err(turned_away);
        }
        match lives_at.filter(|_| is_new_process) {
            Some(at) => refuse_for_now(format!("server {server} is alive at {at}")),
            None => Ok(id),
        }
    }

    /// Records the process that has opened a link as member `id`.
    pub fn record_process(&mut self, id: NodeId, caller: &Party) {
        let process = match caller {
            Party::Member { incarnations, disk, .. } => {
                Process { incarnations: newest(incarnations).to_vec(), disk: *disk }
            }
            _ => Process::default(),
        };
        self.processes.insert(id, process);
    }

    /// Returns a refusal if the directory with these incarnations is a copy or an older state of
    /// the member's directory. `lacks_entries` is whether it lacks entries that the member has
    /// acknowledged.
    fn refusal_if_stale(
        &self,
        id: NodeId,
        incarnations: &[Incarnation],
        lacks_entries: bool,
    ) -> Option<LinkRefusal> {
        let member = self.members.get(&id)?;
        let explain = |stale: Stale| stale.explain(&member.name, ServerId(id.0));

        // Evidence from the committed membership or from acknowledged entries is final. Evidence
        // from the uncommitted membership may be rolled back, so the caller may retry.
        let noted = detect_stale(self.committed.get(&id).copied().flatten(), incarnations);
        if let Some(stale) = noted.or(lacks_entries.then_some(Stale::Older)) {
            return Some(LinkRefusal::Permanent(explain(stale)));
        }
        let why = explain(detect_stale(member.incarnation, incarnations)?);
        let why = format!("according to a log entry that is not committed yet: {why}");
        Some(LinkRefusal::Temporary(why))
    }
}

/// Returns the message that tells server `id` that it was removed.
pub fn removed_message(id: NodeId) -> String {
    format!("server {} is no member any more", id.0)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use cluster::ids::FolderId;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);
    const EMPTY: Option<(u64, u64)> = Some((0, 0));

    fn address(id: u64) -> SocketAddr {
        ([10, 0, 0, id as u8], 6001).into()
    }

    /// Returns a process of server `id` whose directory ID is the same number.
    fn process(id: u64, incarnations: &[(u64, u64)], disk: Option<(u64, u64)>) -> Party {
        let incarnation = |&(count, nonce)| Incarnation { count, nonce };
        Party::Member {
            cluster: CLUSTER,
            id: ServerId(id),
            folder: FolderId(id.into()),
            peer: address(id),
            incarnations: incarnations.iter().map(incarnation).collect(),
            disk: disk.map(|(term, index)| Reached { term, log_term: term, index }),
        }
    }

    fn record(id: u64, incarnation: Option<(u64, u64)>) -> MemberRecord {
        let info = MemberInfo {
            folder: FolderId(id.into()),
            name: format!("srv-{id}"),
            peer: address(id),
            client: address(id),
            incarnation: incarnation.map(|(count, nonce)| Incarnation { count, nonce }),
            standby: false,
        };
        MemberRecord { id: ServerId(id), voter: true, info }
    }

    /// Returns the gate of server 1, with IDs from 5 upward unused.
    fn gate(members: &[MemberRecord]) -> Gate {
        let mut gate = Gate::new(CLUSTER, NodeId(1));
        gate.set_members(members, 5);
        gate
    }

    fn text(result: Result<NodeId, LinkRefusal>) -> String {
        match result {
            Ok(id) => format!("is {id}"),
            Err(LinkRefusal::Temporary(why)) => format!("now: {why}"),
            Err(LinkRefusal::Permanent(why)) => format!("for good: {why}"),
        }
    }

    /// This server's newest entry assigns ID 2 to one directory. A later leader has replaced that
    /// entry, and is itself server 2 with a different directory.
    #[test]
    fn id_is_bound_to_directory_only_once_committed() {
        let members = [record(1, None), record(2, Some((1, 1)))];
        let mut gate = gate(&members);
        let mut leader = process(2, &[(7, 7)], EMPTY);
        if let Party::Member { folder, .. } = &mut leader {
            *folder = FolderId(9);
        }
        assert_eq!(text(gate.check(&leader, None, None)), "is n2");
        gate.set_committed(&members);
        assert!(text(gate.check(&leader, None, None)).contains("belongs to the directory"));
    }

    #[test]
    fn gate_accepts_only_members_and_unknown_newer_ids() {
        let members = [record(1, None), record(2, None)];
        let mut gate = gate(&members);
        gate.set_committed(&members);
        let check = |caller: &Party| text(gate.check(caller, None, None));
        assert_eq!(check(&process(2, &[], EMPTY)), "is n2");
        assert_eq!(check(&process(5, &[], EMPTY)), "is n5", "it may be the leader");
        assert_eq!(check(&process(4, &[], EMPTY)), "now: server 4 is no member any more");
        assert_eq!(check(&process(1, &[], EMPTY)), "now: this server has the id 1 itself");
        let mut other = process(2, &[], EMPTY);
        if let Party::Member { folder, .. } = &mut other {
            *folder = FolderId(9);
        }
        assert!(check(&other).contains("id 2 belongs to the directory"), "{}", check(&other));
        if let Party::Member { cluster, .. } = &mut other {
            *cluster = ClusterId(8);
        }
        assert!(check(&other).contains("belongs to cluster"), "{}", check(&other));
        for stranger in [
            Party::Fresh { folder: FolderId(2) },
            Party::Operator { name: "a@b".into() },
            Party::LoadBalancer {
                name: "lb-1".into(),
                client: address(9),
                process: 9,
                sentinel: None,
            },
        ] {
            assert!(matches!(gate.check(&stranger, None, None), Err(LinkRefusal::Temporary(_))));
        }
    }

    #[test]
    fn copy_is_refused_permanently_once_other_incarnation_commits() {
        let mut gate = gate(&[record(2, Some((4, 1)))]);
        let caller = process(2, &[(4, 1), (5, 1)], EMPTY);
        assert_eq!(gate.check(&caller, None, None), Ok(NodeId(2)));
        gate.record_process(NodeId(2), &caller);
        assert_eq!(gate.incarnation_of(NodeId(2)), Some(Incarnation { count: 5, nonce: 1 }));

        let another = [record(2, Some((5, 2)))];
        let closed = gate.set_members(&another, 5);
        let [(NodeId(2), LinkRefusal::Temporary(why))] = &closed[..] else { panic!("{closed:?}") };
        assert!(
            why.contains("not committed yet") && why.contains("a copy of the directory"),
            "{why}"
        );
        assert!(matches!(gate.check(&caller, None, None), Err(LinkRefusal::Temporary(_))));

        gate.set_committed(&another);
        let closed = gate.set_members(&another, 5);
        assert!(matches!(closed[..], [(NodeId(2), LinkRefusal::Permanent(_))]), "{closed:?}");
        assert!(matches!(gate.check(&caller, None, None), Err(LinkRefusal::Permanent(_))));
        // A successor of the recorded incarnation is accepted and keeps its link.
        let next = process(2, &[(4, 1), (5, 2), (6, 2)], EMPTY);
        assert_eq!(gate.check(&next, None, None), Ok(NodeId(2)));
        gate.record_process(NodeId(2), &next);
        assert_eq!(gate.set_members(&another, 5), []);
    }

    /// The disk was rolled back to, or copied at, some point during its newest incarnation.
    #[test]
    fn process_missing_acknowledged_entries_is_refused_permanently() {
        let mut gate = gate(&[record(2, Some((5, 1)))]);
        let acknowledged = Some(Reached { term: 7, log_term: 7, index: 90 });
        let first = process(2, &[(5, 1)], Some((6, 40)));
        assert_eq!(gate.check(&first, acknowledged, None), Ok(NodeId(2)), "no other was heard");
        gate.record_process(NodeId(2), &first);
        assert_eq!(gate.check(&first, acknowledged, None), Ok(NodeId(2)), "it has grown since");
        let starts = |disk| gate.check(&process(2, &[(5, 1), (6, 1)], disk), acknowledged, None);
        for disk in [(7, 89), (6, 95)] {
            let said = text(starts(Some(disk)));
            assert!(said.starts_with("for good") && said.contains("an older state"), "{said}");
        }
        // Accepted: the disk has everything, or a later leader has changed its log.
        for disk in [Some((7, 90)), Some((8, 10))] {
            assert_eq!(starts(disk), Ok(NodeId(2)), "{disk:?}");
        }
    }

    /// A caller that has not read its disk is refused, because its directory may be stale.
    /// Accepting it would be harmful even if the directory is up to date. Its next hello would
    /// report a different disk position, and would look like the start of a new, stale process.
    #[test]
    fn a_process_that_has_not_read_its_disk_must_try_again() {
        let gate = gate(&[record(2, Some((5, 1)))]);
        let refusal = gate.check(&process(2, &[(5, 1), (6, 1)], None), None, None);
        assert_eq!(text(refusal), "now: the caller has not read its disk yet");
    }

    #[test]
    fn a_second_process_waits_for_the_end_of_the_first() {
        let mut gate = gate(&[record(2, None)]);
        let first = process(2, &[(5, 1)], EMPTY);
        let second = process(2, &[(5, 1), (6, 2)], EMPTY);
        gate.record_process(NodeId(2), &first);
        let elsewhere = || Some(address(3).to_string());
        assert_eq!(
            text(gate.check(&second, None, elsewhere())),
            "now: server 2 is alive at 10.0.0.3:6001"
        );
        assert_eq!(gate.check(&first, None, elsewhere()), Ok(NodeId(2)), "it has moved");
        assert_eq!(gate.check(&second, None, None), Ok(NodeId(2)));
    }
}
