//! Tracks which load balancer is the *master*, the one to which Sentinel and Redis Cluster clients
//! are directed.
//!
//! Each load balancer reports its own state to the servers. The leader chooses the master, and the
//! servers include the resulting list of load balancers in their reports.
//!
//! A *sentinel* is a load balancer that also serves the Redis Sentinel protocol. This master is
//! unrelated to the Raft leader, which is always a server.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::{CertificateGap, LbList, LbPort, LbReport, LbState, ListedLb, ToServer};
use model::limits::{LB_SILENCE_TIMEOUT, REPORT_INTERVAL};
use protocol::resp::Shard;

use super::Balancer;
use crate::cluster::events::Severity;
use crate::cluster::registry::{Entry, LinkId};

/// The maximum time to wait for the leader to choose a master. Draining a load balancer takes less
/// time than this.
const UNDECIDED_TIMEOUT: Duration = Duration::from_secs(5);

/// A sentinel's reply when a client asks for the master.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Master {
    /// Clients should connect to this address.
    At(SocketAddr),
    /// Clients should wait, because the master is draining or has exited, or the leader is about to
    /// choose one.
    #[default]
    Undecided,
    /// Clients should ask another sentinel, because this one cannot reach a leader.
    Unknown,
}

/// This load balancer's own state, and what it knows about the other load balancers.
#[derive(Default, Debug)]
pub(super) struct MasterTracker {
    state: LbState,
    is_sentinel: bool,
    /// Whether the client port can honor the cluster's settings, and is therefore serving.
    is_open: bool,
    certificate: Option<CertificateGap>,
    /// The latest counters of the client port, for the reports to the servers.
    port: Option<LbPort>,
    /// The list of load balancers, merged from the servers' reports.
    list: LbList,
    /// The time of the last report that showed a route to a leader.
    had_leader_at: Duration,
    /// The last time at which the master was not undecided.
    decided_at: Duration,
    /// The time of the last report to the servers, and the link that led to the leader at that
    /// time.
    last_report: Option<(Duration, Option<LinkId>)>,
    /// The master's address, if its process appears to have exited.
    gone_master: Option<SocketAddr>,
    master: Master,
    /// The most recent address stored in `master`.
    last_master: Option<SocketAddr>,
}

impl Balancer {
    /// Updates this load balancer's state and whether it acts as a sentinel. A change is reported
    /// to the servers when the next input is handled.
    pub fn handle_state(&mut self, state: LbState, is_sentinel: bool) {
        let own = &mut self.master_tracker;
        if (own.state, own.is_sentinel) != (state, is_sentinel) {
            (own.state, own.is_sentinel, own.last_report) = (state, is_sentinel, None);
        }
    }

    /// Makes the next report to the servers due at once.
    pub(super) fn report_now(&mut self) {
        self.master_tracker.last_report = None;
    }

    /// Records whether the client port is serving, and whether its certificate fails to cover its
    /// address.
    pub fn handle_port(&mut self, is_open: bool, certificate: Option<CertificateGap>) {
        self.master_tracker.is_open = is_open;
        self.master_tracker.certificate = certificate;
    }

    /// Stores the counters of the client port. The servers get them with the next regular report.
    pub fn handle_counters(&mut self, port: LbPort) {
        self.master_tracker.port = Some(port);
    }

    /// Returns the id under which the servers relay this load balancer's counters.
    pub fn process_id(&self) -> Option<u64> {
        self.master_tracker.port.map(|port| port.process)
    }

    pub(super) fn serves_cluster_clients(&self) -> bool {
        self.cluster_settings().0.serves_cluster_clients()
    }

    /// Returns whether the cluster needs a master even without Sentinel clients. Redis Cluster
    /// clients do, and the load balancers of a shard must agree on the order of its hosts.
    fn always_needs_master(&self) -> bool {
        self.serves_cluster_clients() || self.cluster_settings().0.shard_layout().is_some()
    }

    /// Returns whether the cluster needs a master and no sentinel is available for that role.
    pub fn needs_non_sentinel_master(&self) -> bool {
        let is_local = self.settings.client.ip().is_loopback();
        let live = self.registry.iter().filter(|entry| entry.is_live());
        let mut sentinels = live.flat_map(|entry| &entry.report.sentinels);
        !self.master_tracker.is_sentinel
            && self.always_needs_master()
            && !sentinels.any(|it| is_local || !it.client.ip().is_loopback())
    }

    /// Returns the newest list of load balancers that any server has reported.
    pub fn lb_list(&self) -> &LbList {
        &self.master_tracker.list
    }

    /// Returns what this load balancer's sentinel tells clients about the master.
    pub fn master(&self) -> Master {
        self.master_tracker.master
    }

    /// Returns the master and its replicas, as the other shards know them.
    pub fn shard(&self) -> Shard {
        self.roles(self.always_needs_master())
    }

    /// Returns the master and its replicas, for `SENTINEL`, `CLUSTER`, `ROLE` and `INFO`. Without
    /// cluster clients, that is the same with and without shards.
    pub fn shard_for_clients(&self) -> Shard {
        self.roles(self.serves_cluster_clients())
    }

    /// Returns the master and its replicas. Only load balancers that are sentinels count, unless
    /// `includes_all` is set.
    ///
    /// Only Sentinel clients can be made to wait for a master. Redis Cluster clients give up
    /// quickly, so while there is no master they are given the load balancer that the leader will
    /// choose next, or else this one.
    fn roles(&self, includes_all: bool) -> Shard {
        let MasterTracker { list, master, .. } = &self.master_tracker;
        let own = self.settings.client;
        // A load balancer that is not the master reports itself as a replica, and some clients
        // refuse to write to a replica. So unless clients use Sentinel or Redis Cluster to find the
        // master, report this load balancer as a master without replicas.
        if !includes_all && !self.master_tracker.is_sentinel {
            return Shard::single_node(own);
        }

        // Keep the load balancers that clients can use. Skip a master that is being replaced, and
        // loopback addresses that may be unreachable from a client's host.
        let usable = list.balancers.iter().filter(|lb| {
            matches!(lb.state, LbState::Live | LbState::Restarting)
                && !lb.is_standby
                && (includes_all || lb.may_be_master)
                && !(lb.is_master && *master == Master::Undecided)
                && (own.ip().is_loopback() || !lb.client.ip().is_loopback())
                && !self.serves_only_its_host()
        });
        let next = usable.clone().find(|lb| lb.may_be_master && lb.state == LbState::Live);
        let named = match master {
            Master::At(named) => *named,
            Master::Undecided | Master::Unknown => next.map_or(own, |lb| lb.client),
        };
        let replicas = usable.map(|lb| lb.client).chain([own]).filter(|at| *at != named).collect();
        Shard {
            own,
            master: named,
            replicas,
            epoch: list.epoch,
            is_down: *master == Master::Unknown,
        }
    }

    /// Returns whether a leader is reachable but its list does not yet show this load balancer's
    /// current state.
    pub fn awaits_listing(&self) -> bool {
        let own = self.own_listing();
        let listed = self.master_tracker.list.balancers.iter().find(|lb| lb.is(&own));
        self.link_to_leader().is_some()
            && listed.map_or(LbState::Stopped, |lb| lb.state) != own.state
    }

    /// Returns the master's client address, if the master is another load balancer that is expected
    /// to be running.
    pub fn master_to_watch(&self) -> Option<SocketAddr> {
        let master = self.master_tracker.list.master().filter(|lb| lb.state == LbState::Live)?;
        let follows_list = !self.serves_only_its_host();
        (follows_list && master.client != self.settings.client).then_some(master.client)
    }

    /// Returns the other load balancers that were live according to the leader's latest list.
    pub fn other_balancers(&self) -> impl Iterator<Item = &ListedLb> {
        let listed = self.master_tracker.list.balancers.iter();
        listed.filter(|lb| lb.state == LbState::Live && lb.client != self.settings.client)
    }

    /// Returns whether the other load balancers are also without a leader, as when a majority of
    /// the servers is down. Only meaningful while this load balancer cannot reach a leader.
    ///
    /// The outage is assumed to be shared if one server is connected both to this load balancer and
    /// to all the others, and this load balancer is not listed as silent. If the others could reach
    /// a leader, that leader would mark this load balancer as silent, and the updated list would
    /// arrive here through the common server.
    pub fn shares_outage(&self) -> bool {
        let own = self.own_listing();
        let listed = self.master_tracker.list.balancers.iter().find(|lb| lb.is(&own));
        let reaches_all = |entry: &Entry| {
            let is_linked = |at| entry.report.sentinels.iter().any(|it| it.client == at);
            // Servers report only their links to sentinels, so other load balancers cannot be
            // checked.
            self.needs_non_sentinel_master()
                || self.other_balancers().all(|lb| !lb.may_be_master || is_linked(lb.client))
        };
        let mut members =
            self.registry.iter().filter(|it| it.is_live() && it.report.member.is_some());
        listed.is_some_and(|lb| lb.state != LbState::Silent) && members.any(reaches_all)
    }

    pub(super) fn handle_master_watched(&mut self, client: SocketAddr, is_gone: bool) {
        self.master_tracker.gone_master = is_gone.then_some(client);
    }

    /// Merges the lists of load balancers from the servers' reports, sends this load balancer's
    /// report if one is due, and determines the master.
    pub(super) fn follow_master(&mut self) {
        let cluster = self.cluster();
        let is_member = |entry: &&Entry| cluster.is_some_and(|id| entry.id_in(id).is_some());
        let members = || self.registry.iter().filter(|entry| entry.is_live()).filter(is_member);
        let to_leader = self.link_to_leader();
        let own = &mut self.master_tracker;
        let now = self.now;
        let missed = silent_balancers(&own.list);
        for list in members().filter_map(|entry| entry.report.lb_list.as_ref()) {
            own.list.merge(list);
        }

        // `hop` is the leader, or the server that relays messages to it.
        if let Some(hop) = members().find(|entry| entry.link.is_some() && entry.link == to_leader) {
            own.had_leader_at = own.had_leader_at.max(hop.last_heard);
        }

        // Report periodically, and immediately if our state or the link to the leader has changed.
        // A server that has only just started reports no list yet, and is skipped.
        if own.last_report.is_none_or(|(at, via)| via != to_leader || now >= at + REPORT_INTERVAL) {
            let listeners = members().filter(|entry| entry.report.lb_list.is_some());
            let links: Vec<_> = listeners.filter_map(|entry| entry.link).collect();
            own.last_report = (!links.is_empty()).then_some((now, to_leader));
            for link in links {
                let needs_relay = Some(link) == to_leader;
                let own = self.own_listing();
                let list = self.master_tracker.list.clone();
                let MasterTracker { gone_master: gone, port, .. } = self.master_tracker;
                let holds_clients = self.holds_clients() || !self.has_confirmed_layout();
                let report =
                    Box::new(LbReport { own, list, gone, needs_relay, holds_clients, port });
                self.send(link, ToServer::LbReport { report });
            }
        }

        // Forget an observed exit once that load balancer is no longer the watched master.
        self.master_tracker.gone_master =
            self.master_tracker.gone_master.filter(|at| Some(*at) == self.master_to_watch());
        self.log_newly_silent(&missed);
        self.update_master();
    }

    /// Builds this load balancer's entry for the list of load balancers.
    pub(super) fn own_listing(&self) -> ListedLb {
        let MasterTracker { is_sentinel, is_open, certificate, .. } = self.master_tracker;
        let is_candidate = is_sentinel || is_open && self.needs_non_sentinel_master();
        ListedLb {
            name: self.settings.name.clone(),
            client: self.settings.client,
            state: self.master_tracker.state,
            may_be_master: is_candidate && !self.serves_only_its_host(),
            is_master: false,
            is_standby: false,
            may_have_moved: false,
            certificate_gap: certificate,
            peer: self.cluster_settings().0.recorded_layout().map(|_| self.settings.peer),
            unreached_shards: self.unreached_shards(),
            forwards: self.cluster_settings().0.recorded_layout().is_some(),
            announcement: self.client_view.announcement.clone(),
        }
    }

    /// Returns whether the client port is bound to loopback while other load balancers may run on
    /// other hosts.
    fn serves_only_its_host(&self) -> bool {
        let members = self.cluster().map_or(&[][..], |cluster| self.registry.membership(cluster));
        self.settings.client.ip().is_loopback()
            && members.iter().any(|member| !member.info.peer.ip().is_loopback())
    }

    /// Updates the master that clients are told about. If the master has been undecided for
    /// `UNDECIDED_TIMEOUT`, this load balancer names itself, so that clients do not wait forever.
    fn update_master(&mut self) {
        let found = self.find_master();
        let own = &mut self.master_tracker;
        if found != Master::Undecided {
            own.decided_at = self.now;
        }
        let is_late = self.now >= own.decided_at + UNDECIDED_TIMEOUT;
        own.master = if is_late { Master::At(self.settings.client) } else { found };
        if let Master::At(master) = own.master
            && own.last_master.replace(master).is_some_and(|before| before != master)
            && own.is_sentinel
        {
            self.log(Severity::Info, format!("the master for Sentinel's clients is now {master}"));
        }
    }

    fn find_master(&self) -> Master {
        let MasterTracker { list, had_leader_at, gone_master, .. } = &self.master_tracker;
        let own = self.settings.client;
        // After `LB_SILENCE_TIMEOUT` without contact, the leader marks this load balancer as silent
        // and may choose another master. Stop naming a master after the same time, so that
        // sentinels never name two different masters for long.
        if self.now >= *had_leader_at + LB_SILENCE_TIMEOUT && !self.shares_outage() {
            return Master::Unknown;
        }

        // No leader has been reached since startup.
        if had_leader_at.is_zero() {
            return Master::Undecided;
        }
        if self.serves_only_its_host() {
            return Master::At(own);
        }

        match list.master() {
            // Our clients may be on other hosts, where they cannot reach a loopback address.
            Some(lb) if lb.client.ip().is_loopback() && !own.ip().is_loopback() => Master::At(own),
            Some(lb) if lb.state != LbState::Draining && gone_master.is_none() => {
                Master::At(lb.client)
            }
            _ => Master::Undecided,
        }
    }

    /// Logs the other load balancers that are silent now but are not listed in `before`.
    fn log_newly_silent(&mut self, before: &[(String, SocketAddr)]) {
        for (name, client) in silent_balancers(&self.master_tracker.list) {
            if client != self.settings.client && !before.contains(&(name.clone(), client)) {
                self.log(Severity::Warning, format!("{name} at {client} is silent"));
            }
        }
    }
}

fn silent_balancers(list: &LbList) -> Vec<(String, SocketAddr)> {
    let silent = list.balancers.iter().filter(|lb| lb.state == LbState::Silent);
    silent.map(|lb| (lb.name.clone(), lb.client)).collect()
}
