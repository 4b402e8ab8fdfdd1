//! Maintains and distributes the [list of load balancers](LbList).
//!
//! 1. Each load balancer sends its own state and the newest list that it knows to all servers.
//! 2. The leader updates the list by the rules in `ListKeeper`, and sends it to its followers.
//! 3. Each server reports its newest list to all load balancers.
//!
//! The *master* is the load balancer that is advertised to Sentinel clients. The choice is only a
//! hint, because all load balancers serve the same data. It therefore needs no log entry, and can
//! change even while no write can commit.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cluster::control::{LbList, LbReport, LbState, ListedLb, OrderOutcome, ToPeer};
use model::limits::LB_SILENCE_TIMEOUT;
use raft::Term;

use super::lb_ports::LbPorts;
use crate::control::network::send_to_peer;
use crate::control::{Links, LoadBalancers};
use crate::requests::{Driver, Now};

/// This server's part in maintaining the list of load balancers.
#[derive(Default, Debug)]
pub(crate) struct Balancers {
    keeper: ListKeeper,
    ports: LbPorts,
}

impl Balancers {
    /// Handles a load balancer's report, sent directly or relayed by a follower.
    pub(crate) fn handle_report(
        &mut self,
        now: Now,
        report: LbReport,
        driver: &mut Driver,
        devices: &mut (impl Links + LoadBalancers),
    ) {
        driver.local.shard_start.handle_report(now, report.holds_clients);
        if let Some(port) = report.port {
            self.ports.record(now.mono(), port);
        }
        let is_newer = self.keeper.list.merge(&report.list);
        let mut has_changed =
            self.keeper.handle_report(now.mono(), leader_term(driver), &report.own);
        if let Some((term, client)) = leader_term(driver).zip(report.gone) {
            has_changed |= self.keeper.handle_gone(now.mono(), term, client);
        }
        if is_newer || has_changed {
            self.publish(driver, devices);
        } else if report.list.version < self.keeper.list.version {
            // The follower that relays for this load balancer may have missed a change.
            self.send_list_to_followers(driver, devices);
        }
        if let Some(leader) = driver.local.other_leader().filter(|_| report.needs_relay) {
            let report = Box::new(LbReport { needs_relay: false, ..report });
            send_to_peer(leader, &ToPeer::LbReport { report }, devices);
        }
    }

    /// Merges a list that a leader has sent.
    pub(crate) fn handle_list(
        &mut self,
        list: &LbList,
        driver: &mut Driver,
        devices: &mut (impl Links + LoadBalancers),
    ) {
        if self.keeper.list.merge(list) {
            self.publish(driver, devices);
        }
    }

    /// Updates the list, and publishes any change. Runs several times a second.
    pub(crate) fn tick(
        &mut self,
        now: Now,
        driver: &mut Driver,
        devices: &mut (impl Links + LoadBalancers),
    ) {
        driver.published_mut().lb_ports = self.ports.current(now.mono()).collect();
        self.keeper.standby_hosts = standby_hosts(driver);
        let has_changed = self.keeper.handle_tick(now.mono(), leader_term(driver));
        if has_changed || driver.published().lb_list.is_none() {
            self.publish(driver, devices);
        }
    }

    /// Carries out `store removelb`.
    pub(crate) fn remove(
        &mut self,
        name: &str,
        driver: &mut Driver,
        devices: &mut (impl Links + LoadBalancers),
    ) -> OrderOutcome {
        let Some(term) = leader_term(driver) else {
            return OrderOutcome::Pending(format!("{} does not lead", driver.process().info.name));
        };
        if self.keeper.remove(term, name) {
            self.publish(driver, devices);
            return OrderOutcome::Done(format!("{name} is removed"));
        }
        let balancers = &self.keeper.list.balancers;
        match balancers.iter().find(|lb| lb.name == name).map(|lb| lb.state) {
            Some(LbState::Live) => OrderOutcome::Refused(format!(
                "{name} is running: to remove it, just run `store stop {name}` on its host"
            )),
            Some(_) => OrderOutcome::Pending(format!("{name} is shutting down")),
            None => OrderOutcome::Done(format!(
                "The cluster does not list {name} as a missing load balancer"
            )),
        }
    }

    fn publish(&self, driver: &mut Driver, devices: &mut (impl Links + LoadBalancers)) {
        driver.published_mut().lb_list = Some(self.keeper.list.clone());
        devices.report(driver);
        self.send_list_to_followers(driver, devices);
    }

    fn send_list_to_followers(&self, driver: &Driver, devices: &mut impl Links) {
        if driver.node().is_leader() && !self.keeper.list.balancers.is_empty() {
            let message = ToPeer::LbList { list: self.keeper.list.clone() };
            let members = driver.node().membership().members.keys();
            for peer in members.filter(|peer| **peer != driver.node().id()) {
                send_to_peer(*peer, &message, devices);
            }
        }
    }
}

/// Returns the IP addresses of the hosts whose servers are all standbys.
fn standby_hosts(driver: &Driver) -> Vec<IpAddr> {
    if !driver.roster().has_standbys() {
        return Vec::new();
    }
    let members = driver.roster().effective();
    let hosts = |standby: bool| {
        members.iter().filter(move |it| it.info.standby == standby).map(|it| it.info.client.ip())
    };
    hosts(true).filter(|host| hosts(false).all(|other| other != *host)).collect()
}

/// Returns the current term if this server is the leader.
fn leader_term(driver: &Driver) -> Option<Term> {
    driver.node().is_leader().then(|| driver.node().term())
}

// The rules by which a leader maintains the list of load balancers and chooses the master.
//
// | State of the master | What the leader does |
// | --- | --- |
// | reports, even while draining | keeps it: clients drop their requests if the master changes |
// | has exited for a restart | keeps it for `RESTART_WITHIN` |
// | has stopped, or is no longer a sentinel | chooses the first live sentinel |
// | is silent for `LB_SILENCE_TIMEOUT` | marks it as silent, and chooses the first live sentinel |
// | is on a standby's host | chooses a sentinel on another host as soon as one is live |
// | has exited, according to another sentinel | waits only for `GONE_AFTER` |

/// A load balancer that restarts must report again within this time.
const RESTART_WITHIN: Duration = Duration::from_secs(10);

/// How long a load balancer must also be silent before the leader accepts a sentinel's report that
/// its process has exited. The sentinel may have mistaken a closed connection for an exit.
const GONE_AFTER: Duration = Duration::from_millis(500);

/// A new leader marks no load balancer as silent for this long, which gives them time to connect.
const GRACE: Duration = Duration::from_millis(1500);

/// A longer gap between two ticks means that this process was stalled and could not receive
/// reports.
const STALL: Duration = Duration::from_secs(1);

/// The maximum number of load balancers in the list. It is bounded because every report carries it.
const MAX_LISTED: usize = 64;

/// A server's copy of the list, and when the server last heard from each load balancer.
#[derive(Default, Debug)]
struct ListKeeper {
    list: LbList,
    heard_at: BTreeMap<(String, SocketAddr), Duration>,
    /// The term in which this server leads, and when it became leader.
    leading: Option<(Term, Duration)>,
    ticked_at: Duration,
    standby_hosts: Vec<IpAddr>,
}

fn key(lb: &ListedLb) -> (String, SocketAddr) {
    (lb.name.clone(), lb.client)
}

impl ListKeeper {
    /// Handles a load balancer's report of its own state. `leads` is this server's term, if it is
    /// the leader. Returns whether the list has changed.
    fn handle_report(&mut self, now: Duration, leads: Option<Term>, own: &ListedLb) -> bool {
        let mut balancers = self.list.balancers.clone();
        let known = balancers.iter_mut().find(|lb| lb.is(own));
        if known.is_some() {
            self.heard_at.insert(key(own), now);
        }

        // Only the leader changes the list. It updates a known load balancer and adds a new live
        // one, evicting a silent one if the list is full.
        let Some(term) = leads else { return false };
        if let Some(known) = known {
            *known = ListedLb { is_master: known.is_master, ..own.clone() };
        } else if own.state == LbState::Live {
            if balancers.len() >= MAX_LISTED {
                let Some(at) = balancers.iter().position(is_silent) else { return false };
                balancers.remove(at);
            }
            self.heard_at.insert(key(own), now);
            for lb in &mut balancers {
                lb.may_have_moved |= lb.name == own.name || lb.client == own.client;
            }
            balancers.push(ListedLb { is_master: false, ..own.clone() });
            balancers.sort_by_key(key);
        }
        self.update_list(term, balancers)
    }

    /// Handles a sentinel's report that the process at `client` has ended. Returns whether the list
    /// has changed.
    fn handle_gone(&mut self, now: Duration, term: Term, client: SocketAddr) -> bool {
        let mut balancers = self.list.balancers.clone();
        for lb in balancers.iter_mut().filter(|lb| lb.client == client && lb.state == LbState::Live)
        {
            if now >= self.last_heard(now, lb) + GONE_AFTER {
                lb.state = LbState::Silent;
            }
        }
        self.update_list(term, balancers)
    }

    /// Marks overdue load balancers as silent or stopped. Returns whether the list has changed.
    fn handle_tick(&mut self, now: Duration, leads: Option<Term>) -> bool {
        // This process cannot receive reports while it is stalled, so restart all silence timers.
        if now > std::mem::replace(&mut self.ticked_at, now) + STALL {
            self.heard_at.values_mut().for_each(|heard_at| *heard_at = now);
        }
        let listed = &self.list.balancers;
        self.heard_at.retain(|(name, client), _| {
            listed.iter().any(|lb| (&lb.name, &lb.client) == (name, client))
        });
        self.leading.take_if(|(term, _)| Some(*term) != leads);
        let Some(term) = leads else { return false };
        let (_, since) = *self.leading.get_or_insert((term, now));
        let mut balancers = self.list.balancers.clone();
        for lb in &mut balancers {
            let (limit, overdue_state) = match lb.state {
                LbState::Restarting => (RESTART_WITHIN, LbState::Silent),
                LbState::Draining | LbState::Stopped => (LB_SILENCE_TIMEOUT, LbState::Stopped),
                LbState::Live | LbState::Silent => (LB_SILENCE_TIMEOUT, LbState::Silent),
            };
            if now >= (self.last_heard(now, lb) + limit).max(since + GRACE) {
                lb.state = overdue_state;
            }
        }
        self.update_list(term, balancers)
    }

    /// Forgets the silent load balancers of this name. Returns whether the list has changed.
    fn remove(&mut self, term: Term, name: &str) -> bool {
        let mut balancers = self.list.balancers.clone();
        balancers.retain(|lb| lb.name != name || !is_silent(lb));
        self.update_list(term, balancers)
    }

    /// Returns when this server last heard from `lb`. If no time is recorded yet, records `now`, so
    /// that the load balancer's silence is measured from this call.
    fn last_heard(&mut self, now: Duration, lb: &ListedLb) -> Duration {
        *self.heard_at.entry(key(lb)).or_insert(now)
    }

    /// Replaces the list with `balancers`, and chooses a master if needed and one qualifies.
    /// Returns whether the list has changed.
    fn update_list(&mut self, term: Term, mut balancers: Vec<ListedLb>) -> bool {
        balancers.retain(|lb| lb.state != LbState::Stopped && !has_moved(lb));
        for lb in &mut balancers {
            lb.is_master &= lb.may_be_master && !is_silent(lb);
            lb.is_standby = self.standby_hosts.contains(&lb.client.ip());
        }

        // A master on a standby's host loses that role once a live candidate exists elsewhere.
        if balancers
            .iter()
            .any(|lb| lb.may_be_master && lb.state == LbState::Live && !lb.is_standby)
        {
            balancers.iter_mut().for_each(|lb| lb.is_master &= !lb.is_standby);
        }

        // Choose a new master, avoiding standbys' hosts first and loopback addresses second.
        if !balancers.iter().any(|lb| lb.is_master) {
            let fit =
                balancers.iter_mut().filter(|lb| lb.may_be_master && lb.state == LbState::Live);
            if let Some(next) = fit.min_by_key(|lb| (lb.is_standby, lb.client.ip().is_loopback())) {
                next.is_master = true;
                self.list.epoch += 1;
            }
        }
        let has_changed = balancers != self.list.balancers;
        if has_changed {
            let (newest_term, changes) = self.list.version;
            self.list.version = (term.max(newest_term), changes + 1);
            self.list.balancers = balancers;
        }
        has_changed
    }
}

/// Returns whether a load balancer has exited and come back under another name or address.
fn has_moved(lb: &ListedLb) -> bool {
    lb.may_have_moved && matches!(lb.state, LbState::Silent | LbState::Restarting)
}

fn is_silent(lb: &ListedLb) -> bool {
    lb.state == LbState::Silent
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cluster::control::LbState::{self, Draining, Live, Restarting, Stopped};
    use cluster::control::ListedLb;

    use super::ListKeeper;

    fn lb(number: u8, state: LbState) -> ListedLb {
        let client = ([10, 0, 0, number], 5002).into();
        ListedLb {
            name: format!("lb-{number}"),
            client,
            state,
            may_be_master: true,
            is_master: false,
            is_standby: false,
            may_have_moved: false,
            forwards: false,
            unreached_shards: Vec::new(),
            certificate_gap: None,
            announcement: Default::default(),
            peer: None,
        }
    }

    #[derive(Default)]
    struct Server {
        keeper: ListKeeper,
        now: Duration,
        leads: Option<u64>,
    }

    impl Server {
        /// Returns a leader that has heard from all three load balancers, lb-2 first.
        fn leader() -> Server {
            let mut server = Server { leads: Some(1), ..Server::default() };
            server.hears(2_000, &[lb(2, Live), lb(1, Live), lb(3, Live)]);
            server
        }

        /// Runs for `ms` milliseconds, during which only `reports` arrive. Returns the list, with
        /// the master marked by a star.
        fn hears(&mut self, ms: u64, reports: &[ListedLb]) -> String {
            for _ in 0..ms / 250 {
                self.now += Duration::from_millis(250);
                for own in reports {
                    self.keeper.handle_report(self.now, self.leads, own);
                }
                self.keeper.handle_tick(self.now, self.leads);
            }
            let show = |lb: &ListedLb| {
                format!("{}{} {:?}", if lb.is_master { "*" } else { "" }, lb.name, lb.state)
            };
            self.keeper.list.balancers.iter().map(show).collect::<Vec<_>>().join(", ")
        }
    }

    #[test]
    fn standby_host_is_master_only_as_last_resort() {
        let mut server = Server::leader();
        let mut master = |standbys: &[u8], live: &[u8]| {
            server.keeper.standby_hosts =
                standbys.iter().map(|it| lb(*it, Live).client.ip()).collect();
            server.hears(4_000, &Vec::from_iter(live.iter().map(|it| lb(*it, Live))));
            server.keeper.list.master().unwrap().name.clone()
        };
        assert_eq!(master(&[1, 2], &[1, 2, 3]), "lb-3");
        assert_eq!(master(&[1, 2], &[1, 2]), "lb-1");
        assert_eq!(master(&[1, 2], &[1, 2, 3]), "lb-3");
    }

    #[test]
    fn silent_master_is_replaced_and_not_reinstated() {
        let mut leader = Server::leader();
        let others = [lb(1, Live), lb(3, Live)];
        assert_eq!(leader.hears(2_750, &others), "lb-1 Live, *lb-2 Live, lb-3 Live");
        assert_eq!(leader.hears(250, &others), "*lb-1 Live, lb-2 Silent, lb-3 Live");
        let all = [lb(2, Live), lb(1, Live), lb(3, Live)];
        assert_eq!(leader.hears(9_000, &all), "*lb-1 Live, lb-2 Live, lb-3 Live");
        assert_eq!((leader.keeper.list.epoch, leader.keeper.list.version), (2, (1, 5)));
    }

    #[test]
    fn stopping_master_is_replaced_and_unlisted_after_draining() {
        for last in [Stopped, Draining] {
            let mut leader = Server::leader();
            let draining = [lb(1, Live), lb(2, Draining), lb(3, Live)];
            assert_eq!(leader.hears(5_000, &draining), "lb-1 Live, *lb-2 Draining, lb-3 Live");
            let listed = leader.hears(250, &[lb(2, last)]);
            assert_eq!(listed.contains("*lb-1"), last == Stopped, "{listed}");
            assert_eq!(leader.hears(3_000, &[lb(1, Live), lb(3, Live)]), "*lb-1 Live, lb-3 Live");
            assert_eq!(
                leader.hears(250, &[lb(2, Draining)]),
                "*lb-1 Live, lb-3 Live",
                "a late report"
            );
        }
    }

    #[test]
    fn restarting_master_is_kept_unless_restart_times_out() {
        let mut leader = Server::leader();
        let others = [lb(1, Live), lb(3, Live)];
        leader.hears(250, &[lb(2, Restarting)]);
        assert_eq!(leader.hears(9_000, &others), "lb-1 Live, *lb-2 Restarting, lb-3 Live");
        assert_eq!(leader.hears(250, &[lb(2, Live)]), "lb-1 Live, *lb-2 Live, lb-3 Live");
        leader.hears(250, &[lb(2, Restarting)]);
        assert_eq!(leader.hears(10_000, &others), "*lb-1 Live, lb-2 Silent, lb-3 Live");
    }

    #[test]
    fn master_survives_election_and_leader_stall() {
        let mut next = Server::default();
        next.keeper.list.merge(&Server::leader().keeper.list);
        let all = [lb(1, Live), lb(2, Live), lb(3, Live)];
        next.hears(250, &all);
        next.hears(9_000, &all[..1]);
        next.leads = Some(2);
        assert_eq!(next.hears(1_500, &all[..1]), "lb-1 Live, *lb-2 Live, lb-3 Live");
        next.hears(250, &all);
        next.now += Duration::from_secs(9);
        assert_eq!(next.hears(2_000, &all[..1]), "lb-1 Live, *lb-2 Live, lb-3 Live");
        assert_eq!(next.keeper.list.epoch, 1);
    }

    #[test]
    fn master_reported_gone_is_replaced_after_short_silence() {
        let mut leader = Server::leader();
        for listed in ["lb-1 Live, *lb-2 Live, lb-3 Live", "*lb-1 Live, lb-2 Silent, lb-3 Live"] {
            leader.hears(250, &[]);
            leader.keeper.handle_gone(leader.now, 1, lb(2, Live).client);
            assert_eq!(leader.hears(0, &[]), listed);
        }
    }

    #[test]
    fn only_sentinel_can_become_master() {
        let mut leader = Server::leader();
        let plain = |number| ListedLb { may_be_master: false, ..lb(number, Live) };
        assert_eq!(leader.hears(250, &[plain(1), plain(2)]), "lb-1 Live, lb-2 Live, *lb-3 Live");
        assert_eq!(leader.hears(250, &[plain(3)]), "lb-1 Live, lb-2 Live, lb-3 Live");
    }

    #[test]
    fn silent_balancer_stays_listed_until_removed_or_moved() {
        let mut leader = Server::leader();
        let moved = ListedLb { client: ([10, 0, 0, 9], 5002).into(), ..lb(3, Live) };
        let live = [lb(2, Live), moved];
        assert_eq!(leader.hears(60_000, &live), "lb-1 Silent, *lb-2 Live, lb-3 Live");
        assert!(!leader.keeper.remove(1, "lb-2") && leader.keeper.remove(1, "lb-1"));
        // A load balancer of the same name on another host is not a successor.
        let namesakes = [live[0].clone(), live[1].clone(), lb(3, Live)];
        leader.hears(1_000, &namesakes);
        assert_eq!(leader.hears(3_000, &namesakes[1..]), "lb-2 Silent, *lb-3 Live, lb-3 Live");
        assert_eq!(leader.hears(3_000, &namesakes[2..]), "lb-2 Silent, *lb-3 Live, lb-3 Silent");
    }

    #[test]
    fn pending_move_survives_leader_change() {
        let mut leader = Server::leader();
        let moved = ListedLb { client: ([10, 0, 0, 9], 5002).into(), ..lb(3, Live) };
        let live = [lb(1, Live), lb(2, Live), moved];
        assert_eq!(leader.hears(250, &live), "lb-1 Live, *lb-2 Live, lb-3 Live, lb-3 Live");
        let mut next = Server { leads: Some(2), ..Server::default() };
        next.keeper.list.merge(&leader.keeper.list);
        assert_eq!(next.hears(4_000, &live), "lb-1 Live, *lb-2 Live, lb-3 Live");
    }

    #[test]
    fn the_list_is_bounded() {
        let mut leader = Server::leader();
        let many: Vec<_> = (1..=200).map(|number| lb(number, Live)).collect();
        leader.hears(250, &many);
        assert!(leader.hears(4_000, &many[199..]).contains("*lb-200 Live"));
        assert_eq!((leader.keeper.list.balancers.len(), leader.keeper.list.epoch), (64, 2));
    }
}
