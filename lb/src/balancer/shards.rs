//! Tracks the other [shards](model::shards) of the deployment: where their hosts are, and whether
//! they serve.
//!
//! The layout in the cluster's log records the last known hosts of each shard, and servers use it
//! for `MOVED` replies. A load balancer has more recent information from the [`Greeting`]s of other
//! shards, and uses it for `CLUSTER` replies. One of the load balancers also
//! [records](Balancer::layout_to_record) that information in the log.
//!
//! A *host* is one of a shard's load balancers, and the *master* is the host that Redis Cluster
//! clients are directed to. Load balancers of different shards periodically exchange greetings,
//! each of which carries a *report* on the sender's own shard. After a restore or replacement,
//! several clusters may present themselves as the same shard. The one with the highest
//! [*claim*](Member::claim) is the current one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base::telemetry::counts::Counted;
use cluster::control::Role;
use cluster::shards::{Greeting, MoveStatus, ShardReport, ShardState, ShardStatus, ShardUsage};
use model::shards::{Host, Layout, Member, SLOTS, ShardId, Stage};

use super::Balancer;

/// How often a load balancer greets each other shard.
pub const GREETING_INTERVAL: Duration = Duration::from_millis(500);

/// A link to another shard is closed after this long without a reply, or somewhat later if the
/// peer is slow.
pub const GREETING_TIMEOUT: Duration = Duration::from_millis(1500);

/// A shard counts as unreachable after this long without a report. That leaves time to try its
/// other hosts.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(4);

/// The interval over which the request rates are measured.
const RATE_INTERVAL: Duration = Duration::from_secs(2);

/// What a load balancer knows about the shards beyond the recorded layout.
#[derive(Default, Debug)]
pub(super) struct ShardTracker {
    /// The latest report of each other shard, and when it arrived.
    reports: BTreeMap<ShardId, (Duration, ShardReport)>,
    /// The version of this cluster's settings, and the *fingerprints* computed from that version.
    /// These are hashes of the settings that all shards should agree on.
    fingerprints: (u64, BTreeMap<String, u64>),
    /// The time of the last measurement, and the total reads and writes at that time.
    measured: Option<(Duration, [u64; 2])>,
    /// The reads and writes per second.
    rates: [u64; 2],
    /// See [`ShardStatus::problems`].
    problems: Vec<String>,
}

impl Balancer {
    /// Returns the layout in the cluster's settings, if the cluster is or has been a shard.
    pub fn established_layout(&self) -> Option<&Arc<Layout>> {
        self.cluster_settings().0.recorded_layout().filter(|layout| layout.is_established())
    }

    /// Returns the greeting for a load balancer of the shard `to`.
    pub fn greeting(&self, to: ShardId) -> Option<Greeting> {
        let layout = self.established_layout()?;
        let reported = self.shard_tracker.reports.get(&to).map(|(_, report)| &report.member);
        let receiver = layout.member(to).into_iter().chain(reported).max_by_key(|it| it.claim());
        let report = self.own_report(layout);
        Some(Greeting { deployment: layout.deployment, report, receiver: receiver.cloned() })
    }

    /// Handles a greeting on a link that another shard has opened, and returns the reply. `None`
    /// means that the link must be closed, because this cluster is no shard of that deployment.
    pub fn reply_to_greeting(&mut self, greeting: Greeting) -> Option<Greeting> {
        let (deployment, sender) = (greeting.deployment, greeting.report.member.id);
        // Reply even if the greeting is rejected. The sender may be a cluster whose place as a shard
        // another cluster has taken, and the reply is how it learns that it must stop serving.
        let _ = self.handle_greeting(greeting, false);
        self.greeting(sender).filter(|reply| reply.deployment == deployment)
    }

    /// Handles another shard's greeting. `is_dialed` is whether this load balancer opened the link.
    ///
    /// # Errors
    /// Fails if the sender is not another shard of this deployment, has been replaced by another
    /// cluster, is cut off from its own shard, or is suspended, and if a removed shard has outdated
    /// users. If the caller opened the link, it should then try another host.
    pub fn handle_greeting(&mut self, greeting: Greeting, is_dialed: bool) -> Result<(), String> {
        let Some(layout) = self.established_layout().cloned() else {
            self.note_vacancy(greeting);
            return Err("this cluster is not a shard".to_owned());
        };
        let Greeting { deployment, report, receiver } = greeting;
        let id = report.member.id;
        if deployment != layout.deployment || id == layout.own || report.member.hosts.is_empty() {
            return Err("the peer is not another shard of this deployment".to_owned());
        }
        // A removed shard no longer receives changes of the users, so it would keep forwarding the
        // requests of a client whose password has been revoked.
        if (layout.stage == Stage::Removed) != (report.state == ShardState::Removed) {
            let differing = differences(&self.own_report(&layout), &report);
            if differing.iter().any(|name| ["users", "passwords"].contains(&name.as_str())) {
                return Err("the users have changed since the shard was removed".to_owned());
            }
        }
        let tracker = &mut self.shard_tracker;
        let own = layout.own_member();
        if let Some(successor) = receiver.filter(|it| it.id == own.id && it.claim() > own.claim()) {
            self.shard_gate.successor = Some(successor);
        }

        // Ignore the report if a higher claim to the sender's shard is known. An equal claim is
        // accepted, even from a *suspended* copy, such as a restored backup that serves nothing
        // until an operator readmits it. Such a copy has the claim of its original, and its report
        // is useful for the status.
        let known = tracker.reports.get(&id);
        let claims = layout.member(id).into_iter().chain(known.map(|(_, it)| &it.member));
        if claims.map(Member::claim).max() > Some(report.member.claim()) {
            return Err(format!("the peer's cluster has been replaced as shard {id}"));
        }
        // The sender cannot reach its own shard's leader, so its report may be outdated.
        if report.is_cut_off {
            return Err("the peer is cut off from its shard".to_owned());
        }

        // The hosts of a shard may briefly disagree about their master, so prefer the reports of
        // the host that this load balancer has dialed. Accept those of other hosts only if there is
        // no recent report, because that host is gone or the shard has moved to new addresses.
        let is_fresh = known.is_some_and(|(at, _)| self.now < *at + GREETING_TIMEOUT);
        let state = report.state;
        if is_dialed || !is_fresh {
            tracker.reports.insert(id, (self.now, report));
        }
        self.note_heard(id, state);

        // Another cluster may be serving the slots of a suspended shard, so it gets no requests.
        if state == ShardState::Suspended {
            return Err("the peer's shard is suspended".to_owned());
        }
        if is_dialed {
            self.shard_replies.insert(id, self.now);
        }
        Ok(())
    }

    /// Returns the number of serving hosts that `shard` has last reported.
    pub fn live_hosts_of(&self, shard: ShardId) -> usize {
        self.shard_tracker.reports.get(&shard).map_or(0, |(_, report)| report.live_hosts)
    }

    /// Returns the UDP addresses to dial for `shard`, in order, and its DNS names. The shard's
    /// master comes after its other hosts, because a link to another host survives the master's
    /// failure and can report it immediately.
    pub fn shard_addresses(&self, shard: ShardId) -> (Vec<SocketAddr>, Vec<String>) {
        let recorded = self.established_layout().and_then(|layout| layout.member(shard));
        let reported = self.shard_tracker.reports.get(&shard).map(|(_, report)| &report.member);
        let mut addresses = Vec::new();
        for hosts in reported.into_iter().chain(recorded).map(|member| &member.hosts) {
            for Host { peer, .. } in hosts[1..].iter().chain(&hosts[..1]) {
                if !addresses.contains(peer) {
                    addresses.push(*peer);
                }
            }
        }
        (addresses, recorded.map_or_default(|member| member.names.clone()))
    }

    /// Returns `recorded`, updated with the hosts and slots that the other shards have reported.
    /// For this shard and each shard that has reported, only the serving hosts are listed.
    pub fn current_layout(&self, recorded: &Layout) -> Layout {
        let mut layout = recorded.clone();
        for report in self.serving_reports() {
            let mut member = report.member.clone();
            member.hosts.truncate(report.live_hosts.max(1));
            layout.learn(&member);
            layout.learn_grants(&report.grants);
            layout.is_whole &= report.is_whole;
        }
        let (mut hosts, live_hosts) = self.own_hosts();
        hosts.truncate(live_hosts);
        layout.members[usize::from(layout.own) - 1].hosts = hosts;
        layout
    }

    /// Returns the next revision of the layout, if this load balancer knows of a change that it
    /// should record in the log. The master records this shard's hosts, the *contact* of another
    /// shard records what that shard has reported, and any load balancer records a replacement.
    pub fn layout_to_record(&self) -> Option<Layout> {
        let recorded = self.established_layout()?;
        let shard = self.shard();
        if shard.is_down || self.link_to_leader().is_none() {
            return None;
        }
        let mut layout = recorded.next(recorded.stage);
        let reports = self.serving_reports().filter(|report| self.is_contact_of(report.member.id));
        let reports = Vec::from_iter(reports);
        // An old report may list hosts that another contact has replaced with newer ones since.
        let is_news = |member: &&Member| {
            let (at, _) = &self.shard_tracker.reports[&member.id];
            self.now < *at + UNREACHABLE_AFTER
                || recorded.member(member.id).is_none_or(|it| it.claim() < member.claim())
        };
        let others = reports.iter().map(|report| &report.member).filter(is_news);
        others.chain(&self.shard_gate.successor).for_each(|member| layout.learn(member));
        self.assign_databases(&mut layout);
        // The database slots get their owners all at once, and only in an upgraded cluster.
        let forwards = layout.forwards();
        let grants = reports.iter().flat_map(|report| &report.grants);
        layout.learn_grants(grants.filter(|grant| forwards || grant.range.last < SLOTS));
        layout.is_whole &= reports.iter().all(|report| report.is_whole);
        if !shard.is_replica() {
            layout.members[usize::from(layout.own) - 1].hosts = self.own_hosts().0;
            layout.members[usize::from(layout.own) - 1].client_info = self.client_info(recorded);
        }

        // Ignore the order of the replica load balancers. It changes whenever one of them restarts,
        // which does not justify a write to the log.
        let essentials = |it: &Member| {
            let hosts = (it.hosts[0], BTreeSet::from_iter(it.hosts.clone()));
            (it.generation, it.cluster.clone(), hosts, it.client_info.clone())
        };
        let is_same =
            layout.members.iter().map(essentials).eq(recorded.members.iter().map(essentials));
        let placement = |it: &Layout| (it.stage, it.slots.clone(), it.is_whole);
        (!is_same || placement(&layout) != placement(recorded)).then_some(layout)
    }

    /// Describes all shards for the status. Returns nothing if the cluster has no layout.
    pub fn shard_statuses(&self) -> Vec<ShardStatus> {
        let Some(recorded) = self.cluster_settings().0.recorded_layout() else { return Vec::new() };
        let own = self.own_report(recorded);
        let shown =
            |it: &&Member| (recorded.is_established() && !it.is_removed) || it.id == recorded.own;
        let layout = self.current_layout(recorded);
        let statuses = layout.members.iter().filter(shown).map(|member| {
            let is_own = member.id == recorded.own;
            let heard = self.shard_tracker.reports.get(&member.id);
            let heard = heard.filter(|(at, _)| self.now < *at + UNREACHABLE_AFTER);
            let report = if is_own { Some(&own) } else { heard.map(|(_, report)| report) };
            ShardStatus {
                id: member.id,
                cluster: member.cluster.clone(),
                is_own,
                state: report.map_or(ShardState::Unreachable, |report| report.state),
                slots: layout.slots.slots_of(member.id).hash_slots().ranges().to_vec(),
                databases: layout.databases_of(member.id),
                moves: report.map_or_default(|report| report.moves.clone()),
                hosts: member.hosts.iter().map(|host| host.client).collect(),
                usage: report.map(|report| report.usage),
                problems: report.map_or_default(|report| report.problems.clone()),
                differing_settings: report.map_or_default(|it| differences(&own, it)),
            }
        });
        statuses.collect()
    }

    /// Sets the [problems](ShardStatus::problems) that this load balancer reports to other shards.
    pub fn set_shard_problems(&mut self, problems: Vec<String>) {
        self.shard_tracker.problems = problems;
    }

    /// Updates the settings fingerprints and request rates that this load balancer reports about
    /// its own shard.
    pub(super) fn measure_shard(&mut self) {
        let settings = self.cluster_settings().0;
        if settings.recorded_layout().is_none() {
            return;
        }
        if self.shard_tracker.fingerprints.0 != settings.version() {
            self.shard_tracker.fingerprints = (settings.version(), settings.fingerprints());
        }
        let tracker = &mut self.shard_tracker;
        if tracker.measured.is_none_or(|(at, _)| self.now >= at + RATE_INTERVAL) {
            let counts = || self.registry.iter().map(|entry| &entry.report.counts);
            let reads = counts().map(|it| it.of(Counted::CmdGet)).sum();
            let totals = [reads, counts().map(|it| it.writes()).sum()];
            if let Some((at, before)) = tracker.measured.replace((self.now, totals)) {
                let elapsed_ms = (self.now - at).as_millis() as u64;
                tracker.rates =
                    [0, 1].map(|i| totals[i].saturating_sub(before[i]) * 1000 / elapsed_ms);
            }
        }
    }

    /// Returns the latest report of each other shard, and when it arrived.
    pub(super) fn shard_reports(&self) -> &BTreeMap<ShardId, (Duration, ShardReport)> {
        &self.shard_tracker.reports
    }

    /// Iterates over the latest reports of the other shards, except for those of suspended copies.
    /// A suspended copy refuses commands, so clients must not be directed to its hosts.
    fn serving_reports(&self) -> impl Iterator<Item = &ShardReport> {
        let reports = self.shard_tracker.reports.values().map(|(_, report)| report);
        reports.filter(|report| report.state != ShardState::Suspended)
    }

    /// Returns this shard's hosts and how many of them are serving. The master comes first, then
    /// the others that are serving, and then the rest.
    pub(super) fn own_hosts(&self) -> (Vec<Host>, usize) {
        let shard = self.shard();
        let own = Host { client: self.settings.client, peer: self.settings.peer };
        let listed = self.lb_list().balancers.iter().filter(|lb| lb.client != own.client);
        let listed = listed.filter_map(|lb| Some(Host { client: lb.client, peer: lb.peer? }));
        let mut hosts = Vec::from_iter(listed.chain([own]));
        let is_live =
            |host: &Host| host.client == shard.master || shard.replicas.contains(&host.client);
        hosts.sort_by_key(|host| (host.client != shard.master, !is_live(host), *host));
        let live_hosts = hosts.iter().filter(|host| is_live(host)).count();
        (hosts, live_hosts)
    }

    fn own_report(&self, layout: &Layout) -> ShardReport {
        let (hosts, live_hosts) = self.own_hosts();
        let reports = self.registry.iter().map(|entry| &entry.report);
        // The registry holds the reports of this cluster's servers. Use the most up-to-date one,
        // which is normally the leader's.
        let newest = reports.max_by_key(|it| (it.term, it.role == Role::Leader, it.applied_index));
        let [reads_per_second, writes_per_second] = self.shard_tracker.rates;
        ShardReport {
            member: Member {
                hosts,
                client_info: self.client_info(layout),
                ..layout.own_member().clone()
            },
            grants: layout.own_grants(),
            layout_version: if layout.forwards() { layout.version() } else { 0 },
            databases: layout.slots.database_grants(),
            is_whole: layout.is_whole,
            is_upgraded: self.is_upgraded(),
            moves: MoveStatus::new(layout, newest.and_then(|report| report.slot_move.clone())),
            live_hosts,
            is_cut_off: self.shard().is_down,
            state: match layout.stage {
                Stage::Proposed | Stage::Reserved => ShardState::Forming,
                Stage::Suspended => ShardState::Suspended,
                Stage::Removed => ShardState::Removed,
                Stage::Active if self.routes.leader.is_none() || !self.has_confirmed_layout() => {
                    ShardState::NoLeader
                }
                Stage::Active => ShardState::Serving,
            },
            usage: ShardUsage {
                keys: newest.map_or(0, |report| report.keys),
                memory_bytes: newest.map_or(0, |report| report.memory_bytes),
                limit_bytes: newest.map_or(0, |report| report.limit_bytes),
                reads_per_second,
                writes_per_second,
            },
            problems: self.shard_tracker.problems.clone(),
            fingerprints: self.shard_tracker.fingerprints.1.clone(),
            optional_fingerprints: self.optional_fingerprints().clone(),
        }
    }
}

/// Returns the names of the settings in which two shards differ.
fn differences(one: &ShardReport, other: &ShardReport) -> Vec<String> {
    let names = BTreeSet::from_iter(one.fingerprints.keys().chain(other.fingerprints.keys()));
    let differs = |name: &&String| one.fingerprints.get(*name) != other.fingerprints.get(*name);
    let optional = one.optional_fingerprints.iter().filter_map(|(name, hash)| {
        (other.optional_fingerprints.get(name)? != hash).then_some(name)
    });
    names.into_iter().filter(differs).chain(optional).cloned().collect()
}
