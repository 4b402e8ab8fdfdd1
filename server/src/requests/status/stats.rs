//! `stats`, as a server answers it.

use std::fmt::Display;
use std::sync::Arc;

use bytes::BytesMut;
use common::cluster::control::{
    Backups, DriverCounts, MemberInfo, MemberRecord, Report, Role, Trouble,
};
use common::cluster::ids::{ClusterId, ServerId};
use common::cluster::status::{CURRENT, write_json};
use common::port::Counters;
use common::port::stats::{Stats, put_stat, resets};
use common::protocol::memcached::write_end;
use common::telemetry::counts::{Counted, Counts};
use model::settings::SettingsReport;
use raft::{NodeId, RoleKind};
use state::keystore::{Evicted, Reclaimed};

use super::recent::History;
use crate::requests::cluster::leadership::{RoleLog, Succession};
use crate::requests::{Driver, info_of};

/// Facts that are fixed while the process runs.
#[derive(Clone, Debug)]
pub struct Facts {
    /// This server's name and addresses.
    pub info: MemberInfo,
    /// The cluster that this server belongs to.
    pub cluster: ClusterId,
    /// Process id.
    pub pid: u32,
    /// Counters of the front end for clients.
    pub counters: Arc<Counters>,
    /// Start of the process, in unix milliseconds.
    pub started_ms: u64,
    /// Determines the ids of this server's sessions for forwarded writes. It is random and differs
    /// in each life of the server.
    pub session_seed: u64,
    /// The newest version that this program speaks.
    pub newest: u32,
}

/// What this server tells about itself: in reports, in `stats` and in its log.
pub(crate) struct About {
    pub(crate) facts: Facts,
    pub(crate) counts: Counts,
    /// The counts at the last `stats reset`.
    counts_at_reset: Counts,
    /// The seconds since the last use of the item that was evicted last.
    pub(crate) evicted_idle_s: u64,
    backups: Option<Backups>,
    pub(crate) settings: SettingsReport,
    was_slow: bool,
    pub(crate) roles: RoleLog,
    pub(crate) succession: Succession,
    pub(crate) history: History,
}

impl About {
    pub(crate) fn new(facts: Facts) -> Self {
        let (counts, counts_at_reset, roles, succession) = Default::default();
        let (backups, was_slow, evicted_idle_s) = Default::default();
        About {
            facts,
            counts,
            counts_at_reset,
            evicted_idle_s,
            backups,
            settings: SettingsReport::default(),
            was_slow,
            roles,
            succession,
            history: History::default(),
        }
    }

    /// Counts what an entry has evicted.
    pub(crate) fn count_evicted(&mut self, evicted: Evicted) {
        if evicted.items > 0 {
            self.counts.add(Counted::Evictions, evicted.items);
            self.counts.add(Counted::EvictedUnfetched, evicted.unread);
            self.counts.add(Counted::EvictedNonzero, evicted.mortal);
            self.evicted_idle_s = evicted.idle_s;
        }
    }

    /// Counts the dead items whose memory was freed.
    pub(crate) fn count_reclaimed(&mut self, Reclaimed { items, unread }: Reclaimed) {
        self.counts.add(Counted::Reclaimed, items);
        self.counts.add(Counted::ExpiredUnfetched, unread);
    }
}

impl Driver {
    /// Notes whether this server was slow within the last seconds.
    pub fn note_slowness(&mut self, was_slow: bool) {
        self.about.was_slow = was_slow;
    }

    /// The report to the load balancers.
    pub fn report(&self, uptime_secs: u64) -> Report {
        let About { facts, counts, backups, was_slow, succession, .. } = &self.about;
        let (status, counters) = (self.node.status(), &facts.counters);
        let limits = self.keystore.limits();
        Report {
            info: facts.info.clone(),
            member: Some((facts.cluster, ServerId(status.id.0))),
            role: self.role(),
            term: status.term,
            leader: status.leader.map(|id| ServerId(id.0)),
            last_index: status.last_index,
            commit_index: status.commit,
            applied_index: self.keystore.applied(),
            durable_index: Some(status.durable),
            members: self.committed_members(),
            list_version: self.list_version(),
            keys: self.keystore.len(),
            memory_bytes: self.keystore.memory_bytes(),
            limit_bytes: limits.memory_bytes.unwrap_or(0),
            evicts: limits.evicts,
            evicted_idle_s: self.about.evicted_idle_s,
            uptime_secs,
            counts: *counts,
            connections: counters.current_connections(),
            open_to_all: counters.open_to_all(),
            request_us: counters.request_us(),
            request_times: counters.request_times().durations(),
            errors: counters.errors(),
            sync_us: counters.sync_us(),
            resident_bytes: counters.resident_bytes(),
            disk_bytes: counters.disk_bytes(),
            disk: counters.written_to_disk(),
            pid: facts.pid,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            may_found: false,
            heard_of: None,
            unheard: Vec::new(),
            trouble: self.trouble(),
            was_slow: *was_slow,
            backups: backups.clone(),
            gone_leader: self.node.gone_leader().map(|(id, term)| (ServerId(id.0), term)),
            elected: succession.elected(&self.node),
            handed_over: succession.handed_over(),
            dismissed: self.node.committed_membership().map_or_else(Vec::new, dismissed),
            incarnations: Vec::new(),
            vitals: counters.vitals(),
            driver: DriverCounts {
                refused_messages: status.rejected,
                integrity_failures: self.integrity.failures(),
                integrity_disagreements: self.integrity.disagreements(),
                waiting_proposed: self.proposals.len(),
                waiting_reads: self.reads.len(),
                waiting_parked: self.forwarding.parked.len(),
                clock_behind_ms: self.clock.behind_ms(),
                clock_ahead_ms: self.clock.ahead_ms(),
                time_ms: Some(
                    self.clock.wall_ms() + self.clock.behind_ms() - self.clock.ahead_ms(),
                )
                .filter(|time_ms| *time_ms > 0),
                refused_ago_secs: self.about.history.refused_ago_secs(),
                earlier_commit_index: Some(self.about.history.earlier_commit()),
                data_disagree: self.integrity.is_disputed(),
            },
            settings: self.about.settings.clone(),
            closed: counters.closed_because(),
        }
    }

    /// What this server knows of scheduled backups. `None`: it has no schedule.
    pub fn backups(&self) -> Option<&Backups> {
        self.about.backups.as_ref()
    }

    /// Replaces what this server knows of scheduled backups.
    pub fn set_backups(&mut self, backups: Option<Backups>) {
        self.about.backups = backups;
    }

    /// Counts and measurements of this process.
    pub fn counters(&self) -> &Counters {
        &self.about.facts.counters
    }

    /// This server's name and addresses.
    pub fn info(&self) -> &MemberInfo {
        &self.about.facts.info
    }

    /// The role, as people and load balancers see it.
    pub fn role(&self) -> Role {
        match self.node.role() {
            RoleKind::Leader => Role::Leader,
            RoleKind::Candidate => Role::Candidate,
            RoleKind::Follower if self.node.membership().is_voter(self.node.id()) => Role::Follower,
            RoleKind::Follower => Role::Learner,
        }
    }

    /// A member's name and addresses, if its record can be read.
    pub fn member_info(&self, id: NodeId) -> Option<MemberInfo> {
        let member = self.node.membership().members.get(&id)?;
        info_of(&member.info)
    }

    /// The cluster that this server belongs to.
    pub fn cluster(&self) -> ClusterId {
        self.about.facts.cluster
    }

    /// All members with a readable record, by the membership in force. It may not be committed yet.
    pub fn members(&self) -> Vec<MemberRecord> {
        records(self.node.membership())
    }

    /// The members that this server keeps links with: those in force, and those whose removal is
    /// not committed yet. Another leader may undo the removal, and may be the removed member itself.
    pub fn linked_members(&self) -> Vec<MemberRecord> {
        let mut members = self.members();
        let mut leaving = self.committed_members();
        leaving.retain(|member| members.iter().all(|other| other.id != member.id));
        members.append(&mut leaving);
        members
    }

    /// All members with a readable record, by the committed membership. Only this one is safe for
    /// load balancers to act on: an uncommitted change can be lost with its leader.
    pub fn committed_members(&self) -> Vec<MemberRecord> {
        self.node.committed_membership().map_or_else(Vec::new, records)
    }

    /// The members that operators have removed, by the membership in force.
    pub fn dismissed(&self) -> Vec<MemberRecord> {
        dismissed(self.node.membership())
    }

    /// Answers `stats`, `stats raft`, `stats json` and memcached's other forms.
    pub(crate) fn write_stats(&mut self, what: &[u8], out: &mut BytesMut) {
        if resets(what) {
            self.about.counts_at_reset = self.about.counts;
        }
        let About { facts, counts, counts_at_reset, evicted_idle_s, .. } = &self.about;
        let time_ms = self.keystore.present().unix_ms();
        let uptime_s = self.clock.wall_ms().saturating_sub(facts.started_ms) / 1000;
        if what == b"raft" {
            self.write_raft_stats(out);
            return write_end(out);
        }
        if what == b"json" || what == CURRENT.as_bytes() {
            return write_json("report", &self.report(uptime_s), out);
        }
        let stats = Stats {
            pid: facts.pid,
            uptime_s,
            time_s: time_ms / 1000,
            connections: &facts.counters,
            port: facts.info.client.port(),
            counts: counts.since(counts_at_reset),
            items: self.keystore.len(),
            items_bytes: self.keystore.memory_bytes(),
            limit_bytes: self.keystore.limits().memory_bytes.unwrap_or(0),
            evicts: self.keystore.limits().evicts,
            evicted_idle_s: *evicted_idle_s,
        };
        let own = |out: &mut BytesMut| {
            let counters = &facts.counters;
            put_stat(out, "store_version", env!("CARGO_PKG_VERSION"));
            put_stat(out, "client_buffer_bytes", counters.buffer_bytes());
            put_stat(out, "clients_cut_off", counters.cut_off_connections());
            self.write_raft_stats(out);
        };
        stats.answer(what, own, out);
    }

    fn write_raft_stats(&self, out: &mut BytesMut) {
        let status = self.node.status();
        let mut put = |name, value: &dyn Display| put_stat(out, name, value);
        put("name", &self.about.facts.info.name);
        put("cluster", &self.about.facts.cluster);
        put("raft_id", &status.id.0);
        put("raft_role", &format_args!("{:?}", self.role()).to_string().to_lowercase());
        put("raft_term", &status.term);
        put("raft_leader", &status.leader.map_or(0, |id| id.0));
        put("election_timeout_ms", &(self.node.election_timeouts().1 / 1000));
        put("raft_last_index", &status.last_index);
        put("raft_commit", &status.commit);
        put("raft_applied", &self.keystore.applied());
        put("raft_voters", &self.node.membership().voters().count());
        put("raft_members", &self.node.membership().members.len());
        put("format_version", &self.version());
        put("trouble", &self.trouble().map_or("-", Trouble::name));
        put("clock_behind_ms", &self.clock.behind_ms());
        put("clock_ahead_ms", &self.clock.ahead_ms());
        put("raft_messages_refused", &status.rejected);
        put("integrity_agreed_index", &self.integrity.agreed_index());
        put("integrity_failures", &self.integrity.failures());
        put("integrity_disagreements", &self.integrity.disagreements());
        put("waiting_proposed", &self.proposals.len());
        put("waiting_reads", &self.reads.len());
        put("waiting_parked", &self.forwarding.parked.len());
    }
}

/// The members of a membership, as load balancers are told of them.
pub(crate) fn records(membership: &raft::Membership) -> Vec<MemberRecord> {
    membership
        .members
        .iter()
        .filter_map(|(id, member)| {
            Some(MemberRecord {
                id: ServerId(id.0),
                voter: member.suffrage == raft::Suffrage::Voter,
                info: info_of(&member.info)?,
            })
        })
        .collect()
}

fn dismissed(membership: &raft::Membership) -> Vec<MemberRecord> {
    let records = membership.dismissed.iter().filter_map(|(id, info)| {
        Some(MemberRecord { id: ServerId(id.0), voter: false, info: info_of(info)? })
    });
    records.collect()
}
