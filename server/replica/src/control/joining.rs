//! Reports a server's progress to the command that started it: becoming a member, catching up, and
//! becoming a voter.
//!
//! Nothing else depends on these reports. They end once the server is in sync as a voter or a
//! standby.

use std::time::Duration;

use cluster::control::{MemberRecord, Role};
use cluster::ids::ServerId;
use raft::{Body, Index, Message, NodeId, SnapshotMeta, Time};
use state::command::Payload;

use crate::control::membership::replacement::is_successor;
use crate::control::progress::StartupStep;
use crate::control::{Monitor, SnapshotStore, elapsed};
use crate::requests::{Driver, Now, records};

/// The minimum interval between progress reports.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// Reports become rarer over time: the interval between them is at least the time since the start
/// divided by this number. That limits the reports to a few hundred in total. They fit into a pipe
/// even if nobody reads it, so the server never blocks on the reader.
const REPORT_INTERVAL_DIVISOR: u32 = 64;

/// Tracks this server's progress toward becoming a voter.
#[derive(Debug)]
pub(crate) struct Joining {
    began: Time,
    /// The highest commit index received from a leader.
    leader_commit: Index,
    reported_member: bool,
    reported_progress: Option<(Time, StartupStep)>,
    /// The predecessors of this server: earlier members with the same address or name.
    replaces: Vec<ServerId>,
    /// Whether the final report has been sent.
    is_finished: bool,
}

impl Joining {
    pub(crate) fn new(now: Now) -> Self {
        Joining {
            began: now.mono_us,
            leader_commit: 0,
            reported_member: false,
            reported_progress: None,
            replaces: Vec::new(),
            is_finished: false,
        }
    }

    /// Extracts the leader's commit index from a peer's message. Also records the members that this
    /// server replaces, because the same message may already remove them.
    pub(crate) fn observe_message(&mut self, own: NodeId, message: &Message<Payload>) {
        if self.is_finished {
            return;
        }
        if let Message::Append { entries, .. } = message {
            for entry in entries {
                if let Body::Membership(membership) = &entry.body {
                    self.note_replaced(ServerId(own.0), &records(membership));
                }
            }
        }
        match message {
            Message::Append { commit, .. }
            | Message::Heartbeat { commit, .. }
            | Message::SnapshotChunk { meta: SnapshotMeta { index: commit, .. }, .. } => {
                self.leader_commit = self.leader_commit.max(*commit);
            }
            _ => {}
        }
    }

    /// Reports the next step, if there is one. Called several times a second.
    pub(crate) fn tick(
        &mut self,
        now: Now,
        driver: &mut Driver,
        devices: &mut (impl Monitor + SnapshotStore),
    ) {
        if self.is_finished {
            return;
        }
        let role = driver.roster().own_role();
        let id = ServerId(driver.node().id().0);
        if driver.node().leader().is_none() || role == Role::Candidate {
            return;
        }
        if !std::mem::replace(&mut self.reported_member, true) {
            devices.report_progress(StartupStep::Member {
                cluster: driver.process().cluster,
                id,
                role,
            });
        }
        let members = driver.roster().committed();
        let own = members.iter().find(|member| member.id == id);
        self.note_replaced(id, &members);
        let applied = driver.keystore().applied();

        // Determine the index that this server must apply to be in sync. A follower asks the leader
        // for a read index. It cannot use the commit index in heartbeats, because the leader caps
        // that at the entries the follower is known to have. A leader uses its own commit index,
        // which is up to date only once it has committed an entry of its own term.
        let node = driver.node();
        let needed = match role == Role::Leader {
            true => node.has_committed_own_term().then(|| node.commit()),
            false => driver.poll_first_read_index(now),
        };
        let commit = self.leader_commit.max(needed.unwrap_or(0));
        let is_in_sync = needed.is_some() && applied >= commit;

        // Send the final report if this server is in sync in its final role. It names only the
        // predecessors that have actually been removed.
        let format = driver.keystore().stamp().version;
        if own.is_some_and(|own| own.voter) && is_in_sync {
            self.is_finished = true;
            let mut replaces = std::mem::take(&mut self.replaces);
            replaces.retain(|old| members.iter().all(|member| member.id != *old));
            return devices.report_progress(StartupStep::Voter { id, role, replaces, format });
        }
        if own.is_some_and(|own| own.info.standby) && is_in_sync {
            self.is_finished = true;
            return devices.report_progress(StartupStep::Standby { id, format });
        }
        if needed.is_some() || applied < commit {
            self.report_sync_progress(now, applied, commit, devices);
        }
    }

    /// Records the members that have this server's address or name and a lower ID. They are
    /// predecessors of this server whose data was lost.
    fn note_replaced(&mut self, own: ServerId, members: &[MemberRecord]) {
        let Some(own) = members.iter().find(|member| member.id == own) else { return };
        let gone =
            members.iter().filter(|member| is_successor(own, member, true)).map(|member| member.id);
        for id in gone {
            if !self.replaces.contains(&id) {
                self.replaces.push(id);
            }
        }
    }

    fn report_sync_progress(
        &mut self,
        now: Now,
        applied: Index,
        commit: Index,
        devices: &mut (impl Monitor + SnapshotStore),
    ) {
        let pause = MIN_REPORT_INTERVAL.max(elapsed(now, self.began) / REPORT_INTERVAL_DIVISOR);
        if self.reported_progress.as_ref().is_some_and(|(at, _)| elapsed(now, *at) < pause) {
            return;
        }
        let commit = commit.max(applied);
        let progress =
            StartupStep::Syncing { applied, commit, snapshot: devices.snapshot_progress() };
        if self.reported_progress.as_ref().is_none_or(|(_, reported)| *reported != progress) {
            devices.report_progress(progress.clone());
            self.reported_progress = Some((now.mono_us, progress));
        }
    }
}

#[cfg(test)]
mod tests {
    use cluster::control::MemberInfo;
    use cluster::ids::FolderId;
    use raft::{Entry, Membership};

    use super::*;
    use crate::requests::encode_raft_info;

    /// Returns a membership entry for the given pairs of server ID and port.
    fn membership(index: Index, members: &[(u64, u16)]) -> Entry<Payload> {
        let voters = members.iter().map(|&(id, port)| {
            let folder = FolderId(id.into());
            let name = format!("srv-{port}");
            let peer = ([0; 4], port).into();
            let info =
                MemberInfo { folder, name, peer, client: peer, incarnation: None, standby: false };
            (NodeId(id), encode_raft_info(&info))
        });
        Entry { index, term: 1, body: Body::Membership(Membership::from_voters(voters)) }
    }

    #[test]
    fn predecessor_is_recorded_even_if_same_message_removes_it() {
        let entries = vec![
            membership(1, &[(1, 10), (2, 20)]),
            membership(2, &[(2, 20), (3, 10)]),
            membership(3, &[(2, 20), (3, 10), (4, 10)]),
            membership(4, &[(2, 20), (4, 10)]),
        ];
        let append =
            Message::Append { prev_index: 0, prev_term: 0, commit: 4, read_round: 0, entries };
        let now = Now { mono_us: 0, wall_ms: 0 };
        let mut joining = Joining::new(now);
        joining.observe_message(NodeId(4), &append);
        assert_eq!(joining.replaces, [ServerId(3)]);
    }
}
