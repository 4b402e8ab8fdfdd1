//! This load balancer among the others: it reports to the servers, and learns the master from them.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::{CertificateGap, LbList, LbPort, LbReport, LbState, ListedLb, ToServer};
use model::limits::{LB_SILENT_AFTER, REPORT_INTERVAL};
use model::settings::CLUSTER_CLIENTS;
use protocol::resp::Shard;

use super::Balancer;
use crate::cluster::events::Severity;
use crate::cluster::registry::{Entry, LinkId};

/// The longest wait for the leader to name a master. A drain is shorter.
const UNDECIDED_FOR: Duration = Duration::from_secs(5);

/// What a sentinel says of the master.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Master {
    /// Clients should connect there.
    At(SocketAddr),
    /// Clients should wait: the master drains or has ended, or the leader is about to name one.
    #[default]
    Undecided,
    /// Clients should ask another sentinel, because this one reaches no leader.
    Unknown,
}

/// What a load balancer knows of itself and the others.
#[derive(Default, Debug)]
pub(super) struct Standing {
    state: LbState,
    is_sentinel: bool,
    /// Whether its client port can honour the settings.
    is_open: bool,
    certificate: Option<CertificateGap>,
    /// The latest counters of the client port, for the reports to the servers.
    port: Option<LbPort>,
    list: LbList,
    /// The leader that it has reached last keeps the list. Those of earlier releases do not.
    pub(super) is_list_kept: bool,
    /// The last report that showed a way to a leader.
    had_leader_at: Duration,
    /// The last time that it did not wait for a master.
    decided_at: Duration,
    /// When it has reported last, and over which link the leader was reached then.
    reported: Option<(Duration, Option<LinkId>)>,
    /// The master, if its process seems to have ended.
    gone: Option<SocketAddr>,
    master: Master,
    /// The last address in `master`.
    named: Option<SocketAddr>,
}

impl Balancer {
    /// Takes what this load balancer does, and whether it serves as a sentinel. The servers hear of a
    /// change with the next input.
    pub fn handle_state(&mut self, state: LbState, is_sentinel: bool) {
        let own = &mut self.standing;
        if (own.state, own.is_sentinel) != (state, is_sentinel) {
            (own.state, own.is_sentinel, own.reported) = (state, is_sentinel, None);
        }
    }

    /// Takes whether the client port serves, and whether its certificate lacks its address.
    pub fn handle_port(&mut self, is_open: bool, certificate: Option<CertificateGap>) {
        self.standing.is_open = is_open;
        self.standing.certificate = certificate;
    }

    /// Stores the counters of the client port. The servers get them with the next regular report.
    pub fn handle_counters(&mut self, port: LbPort) {
        self.standing.port = Some(port);
    }

    /// The id under which the servers pass on this load balancer's counters.
    pub fn process(&self) -> Option<u64> {
        self.standing.port.map(|port| port.process)
    }

    fn serves_cluster_clients(&self) -> bool {
        self.cluster_settings().0.get(CLUSTER_CLIENTS) == Some(true)
    }

    /// Whether cluster clients need a master, and no sentinel can be that.
    pub fn needs_plain_master(&self) -> bool {
        let is_local = self.settings.client.ip().is_loopback();
        let live = self.registry.iter().filter(|entry| entry.is_live());
        let mut sentinels = live.flat_map(|entry| &entry.report.sentinels);
        !self.standing.is_sentinel
            && self.serves_cluster_clients()
            && !sentinels.any(|it| is_local || !it.client.ip().is_loopback())
    }

    /// The newest list of load balancers that a server has reported.
    pub fn lb_list(&self) -> &LbList {
        &self.standing.list
    }

    /// What this load balancer's sentinel says.
    pub fn master(&self) -> Master {
        self.standing.master
    }

    /// The master and its replicas, for `SENTINEL`, `CLUSTER`, `ROLE` and `INFO`.
    ///
    /// Only a sentinel lets clients wait for a master. Those of Redis Cluster give up within moments,
    /// so they get the one that the leader will name next, or else this load balancer.
    pub fn shard(&self) -> Shard {
        let Standing { list, master, .. } = &self.standing;
        let own = self.settings.client;
        // Some clients refuse to write at a replica. So only a load balancer that clients are meant to
        // discover has that role.
        let includes_all = self.serves_cluster_clients();
        if !includes_all && !self.standing.is_sentinel {
            return Shard::alone(own);
        }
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

    /// Whether a leader can hear this load balancer, but does not list its state yet.
    pub fn awaits_listing(&self) -> bool {
        let own = self.own_listing();
        let listed = self.standing.list.balancers.iter().find(|lb| lb.is(&own));
        self.standing.is_list_kept
            && self.link_to_leader().is_some()
            && listed.map_or(LbState::Stopped, |lb| lb.state) != own.state
    }

    /// The master's address for clients, if it is another load balancer that should be running.
    pub fn master_to_watch(&self) -> Option<SocketAddr> {
        let master = self.standing.list.master().filter(|lb| lb.state == LbState::Live)?;
        let follows_list = self.standing.is_list_kept && !self.serves_only_its_host();
        (follows_list && master.client != self.settings.client).then_some(master.client)
    }

    /// The other load balancers that the leader has heard last.
    pub fn other_balancers(&self) -> impl Iterator<Item = &ListedLb> {
        let listed = self.standing.list.balancers.iter();
        listed.filter(|lb| lb.state == LbState::Live && lb.client != self.settings.client)
    }

    /// While it reaches no leader: whether the others are no better off, as when a majority is down. They
    /// all reach a server that it hears, so it would learn if a leader had missed it.
    pub fn shares_outage(&self) -> bool {
        let own = self.own_listing();
        let listed = self.standing.list.balancers.iter().find(|lb| lb.is(&own));
        let reaches_all = |entry: &Entry| {
            let is_linked = |at| entry.report.sentinels.iter().any(|it| it.client == at);
            // Servers report only their links to sentinels.
            self.needs_plain_master()
                || self.other_balancers().all(|lb| !lb.may_be_master || is_linked(lb.client))
        };
        let mut members =
            self.registry.iter().filter(|it| it.is_live() && it.report.member.is_some());
        listed.is_some_and(|lb| lb.state != LbState::Silent) && members.any(reaches_all)
    }

    pub(super) fn master_watched(&mut self, client: SocketAddr, is_gone: bool) {
        self.standing.gone = is_gone.then_some(client);
    }

    /// Takes the list from the servers' reports, finds the master, and reports if that is due.
    pub(super) fn follow_master(&mut self) {
        let cluster = self.cluster();
        let is_member = |entry: &&Entry| cluster.is_some_and(|id| entry.id_in(id).is_some());
        let members = || self.registry.iter().filter(|entry| entry.is_live()).filter(is_member);
        let to_leader = self.link_to_leader();
        let (own, now) = (&mut self.standing, self.now);
        let missed = missed(&own.list);
        for list in members().filter_map(|entry| entry.report.lb_list.as_ref()) {
            own.list.merge(list);
        }
        if let Some(way) = members().find(|entry| entry.link.is_some() && entry.link == to_leader) {
            own.had_leader_at = own.had_leader_at.max(way.last_heard);
            own.is_list_kept = way.report.lb_list.is_some();
        }
        if own.reported.is_none_or(|(at, way)| way != to_leader || now >= at + REPORT_INTERVAL) {
            let listeners = members().filter(|entry| entry.report.lb_list.is_some());
            let links: Vec<_> = listeners.filter_map(|entry| entry.link).collect();
            own.reported = (!links.is_empty()).then_some((now, to_leader));
            for link in links {
                let needs_relay = Some(link) == to_leader;
                let (own, list) = (self.own_listing(), self.standing.list.clone());
                let Standing { gone, port, .. } = self.standing;
                let report = Box::new(LbReport { own, list, gone, needs_relay, port });
                self.send(link, ToServer::LbReport { report });
            }
        }
        self.standing.gone = self.standing.gone.filter(|at| Some(*at) == self.master_to_watch());
        self.log_missed(&missed);
        self.name_master();
    }

    fn own_listing(&self) -> ListedLb {
        let Standing { is_sentinel, is_open, certificate, .. } = self.standing;
        let is_candidate = is_sentinel || is_open && self.needs_plain_master();
        ListedLb {
            name: self.settings.name.clone(),
            client: self.settings.client,
            state: self.standing.state,
            may_be_master: is_candidate && !self.serves_only_its_host(),
            is_master: false,
            is_standby: false,
            may_have_moved: false,
            certificate_gap: certificate,
        }
    }

    /// Whether its clients are on loopback, while other load balancers may be on other hosts.
    fn serves_only_its_host(&self) -> bool {
        let members = self.cluster().map_or(&[][..], |cluster| self.registry.membership(cluster));
        self.settings.client.ip().is_loopback()
            && members.iter().any(|member| !member.info.peer.ip().is_loopback())
    }

    fn name_master(&mut self) {
        let found = self.find_master();
        let own = &mut self.standing;
        if found != Master::Undecided {
            own.decided_at = self.now;
        }
        let is_late = self.now >= own.decided_at + UNDECIDED_FOR;
        own.master = if is_late { Master::At(self.settings.client) } else { found };
        if let Master::At(master) = own.master
            && own.named.replace(master).is_some_and(|before| before != master)
            && own.is_sentinel
        {
            self.log(Severity::Info, format!("the master for Sentinel's clients is now {master}"));
        }
    }

    fn find_master(&self) -> Master {
        let Standing { list, is_list_kept, had_leader_at, named, gone, .. } = &self.standing;
        let own = self.settings.client;
        // The leader misses this load balancer at the same time, so no two masters are named for long.
        if self.now >= *had_leader_at + LB_SILENT_AFTER && !self.shares_outage() {
            return Master::Unknown;
        }
        if had_leader_at.is_zero() {
            return Master::Undecided;
        }
        if self.serves_only_its_host() {
            return Master::At(own);
        }
        if !is_list_kept {
            let live = self.registry.iter().filter(|entry| entry.is_live());
            let mut linked = live.flat_map(|entry| &entry.report.sentinels);
            return Master::At(named.filter(|at| linked.any(|it| it.client == *at)).unwrap_or(own));
        }
        match list.master() {
            Some(lb) if lb.client.ip().is_loopback() && !own.ip().is_loopback() => Master::At(own),
            Some(lb) if lb.state != LbState::Draining && gone.is_none() => Master::At(lb.client),
            _ => Master::Undecided,
        }
    }

    /// Logs the other load balancers that have fallen silent, and were not missed `before`.
    fn log_missed(&mut self, before: &[(String, SocketAddr)]) {
        for (name, client) in missed(&self.standing.list) {
            if client != self.settings.client && !before.contains(&(name.clone(), client)) {
                self.log(Severity::Warning, format!("{name} at {client} is silent"));
            }
        }
    }
}

fn missed(list: &LbList) -> Vec<(String, SocketAddr)> {
    let silent = list.balancers.iter().filter(|lb| lb.state == LbState::Silent);
    silent.map(|lb| (lb.name.clone(), lb.client)).collect()
}
