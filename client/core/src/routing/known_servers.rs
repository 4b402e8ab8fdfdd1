//! Decides which addresses to ask for the server list, and in which order to try the servers.
//!
//! Both load balancers and servers reply to `get-servers`, and every server accepts every command.
//! A client that already knows some servers therefore no longer needs a load balancer: any live
//! server either names the leader or accepts the request and waits for the next leader itself.
//!
//! A lookup is one round of `get-servers` requests, which ends with the first usable reply.
//!
//! This module does no I/O and gets the current time from its callers. `discovery.rs` sends the
//! requests.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::status::NodeKind;
use tokio::time::Instant;

use crate::error::Tried;

/// The result recorded for a node that knows no leader.
pub(crate) const NO_LEADER: &str = "knows no leader";

/// After a server fails, it is moved to the end of the list for this long. The load balancers may
/// not have noticed the failure yet and may still list the server first.
const SERVER_PENALTY: Duration = Duration::from_secs(1);

/// After a load balancer fails, it is asked last for this long. An unresponsive load balancer would
/// otherwise delay every lookup.
const LB_PENALTY: Duration = Duration::from_secs(10);

/// The minimum time for which a lookup's result is reused, even if many connections lose their
/// server at once.
const MIN_RESULT_LIFETIME: Duration = Duration::from_millis(20);

/// The interval between lookups when nothing fails. Periodic lookups are needed because servers
/// join and leave.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);

/// The interval between lookups while the current server is not the first choice or was not listed
/// by a load balancer.
const FALLBACK_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// The view of the cluster that all connections of a client share.
#[derive(Debug)]
pub(crate) struct KnownServers {
    lbs: Vec<SocketAddr>,
    /// The servers in the order of the latest list, best first.
    servers: Vec<SocketAddr>,
    /// Whether the latest list came from a load balancer.
    by_lb: bool,
    /// Whether the last lookup found servers.
    found: bool,
    /// The addresses that failed recently, with the time of each failure.
    failed: Vec<(SocketAddr, Instant)>,
    /// The number of completed lookups.
    lookups: u64,
    /// The time at which the last lookup completed.
    last_lookup_at: Option<Instant>,
    /// The result for each address in the last lookup.
    results: Vec<Tried>,
    /// The addresses that were asked but have not replied.
    awaiting_reply: Vec<SocketAddr>,
    /// Whether all addresses refused the connection.
    only_refused: bool,
    /// Whether any address has ever replied.
    reached: bool,
}

impl KnownServers {
    /// Starts with no servers. Lookups ask the load balancers, and later also the discovered
    /// servers.
    pub(crate) fn from_lbs(lbs: Vec<SocketAddr>) -> Self {
        KnownServers { lbs, ..KnownServers::from_servers(Vec::new()) }
    }

    /// Uses a fixed list of servers, with no lookups.
    pub(crate) fn from_servers(servers: Vec<SocketAddr>) -> Self {
        KnownServers {
            lbs: Vec::new(),
            servers,
            by_lb: false,
            found: true,
            failed: Vec::new(),
            lookups: 0,
            last_lookup_at: None,
            results: Vec::new(),
            awaiting_reply: Vec::new(),
            only_refused: true,
            reached: false,
        }
    }

    /// Returns whether the list of servers is fixed.
    pub(crate) fn is_fixed(&self) -> bool {
        self.lbs.is_empty()
    }

    /// Returns the number of completed lookups.
    pub(crate) fn lookups(&self) -> u64 {
        self.lookups
    }

    /// Returns whether any address has ever replied.
    pub(crate) fn was_reached(&self) -> bool {
        self.reached
    }

    /// Returns whether a node replied in the last lookup that it knows no leader.
    pub(crate) fn lacks_leader(&self) -> bool {
        self.results.iter().any(|tried| tried.said == NO_LEADER)
    }

    /// Returns whether the caller can use the result of the last lookup instead of starting
    /// another. `seen` is the number of lookups that had completed when the caller started waiting.
    /// The result is usable if a lookup has completed since then, or if the last one is very
    /// recent.
    pub(crate) fn is_lookup_fresh(&self, seen: u64, now: Instant) -> bool {
        self.lookups != seen
            || self.last_lookup_at.is_some_and(|ended| now < ended + MIN_RESULT_LIFETIME)
    }

    /// Returns whether a periodic lookup is due for a connection to `server`.
    pub(crate) fn is_lookup_due(&self, server: SocketAddr, now: Instant) -> bool {
        let interval = match self.by_lb && self.is_first(server) {
            true => LOOKUP_INTERVAL,
            false => FALLBACK_LOOKUP_INTERVAL,
        };
        !self.is_fixed() && self.last_lookup_at.is_some_and(|ended| now >= ended + interval)
    }

    /// Starts a lookup and returns the addresses to ask, in order: load balancers, then servers,
    /// and finally any addresses that failed recently.
    pub(crate) fn start_lookup(&mut self, now: Instant) -> Vec<(SocketAddr, NodeKind)> {
        self.results.clear();
        self.awaiting_reply.clear();
        self.only_refused = true;
        let lbs = self.lbs.iter().map(|lb| (*lb, NodeKind::LoadBalancer, LB_PENALTY));
        let servers = self.servers.iter().map(|server| (*server, NodeKind::Server, SERVER_PENALTY));
        let mut asked: Vec<_> = lbs.chain(servers).collect();
        asked.sort_by_key(|(address, _, shun)| self.failed_at(*address, *shun, now));
        asked.into_iter().map(|(address, kind, _)| (address, kind)).collect()
    }

    /// Records that a request to `address` is in flight.
    pub(crate) fn record_request(&mut self, address: SocketAddr, kind: NodeKind) {
        self.awaiting_reply.push(address);
        self.record_result(address, kind, "no answer yet".into());
    }

    /// Records that `address` has replied or refused the connection.
    pub(crate) fn record_responsive(&mut self, address: SocketAddr) {
        self.awaiting_reply.retain(|silent| *silent != address);
    }

    /// Records the result for `address`.
    pub(crate) fn record_result(&mut self, address: SocketAddr, kind: NodeKind, said: String) {
        match self.results.iter_mut().find(|tried| tried.address == address) {
            Some(tried) => tried.said = said,
            None => self.results.push(Tried { address, kind, said }),
        }
    }

    /// Records that some address did not refuse the connection.
    pub(crate) fn record_not_refused(&mut self) {
        self.only_refused = false;
    }

    /// Returns whether all addresses refused the connection in the last lookup.
    pub(crate) fn only_refused(&self) -> bool {
        self.only_refused
    }

    /// Returns the result for each address in the last lookup.
    pub(crate) fn results(&self) -> &[Tried] {
        &self.results
    }

    /// Completes a successful lookup. `asked` lists the addresses in the order in which they were
    /// asked, and `by` is the one that replied with `servers`. A server that knows no leader
    /// replies with an empty list and then becomes the first choice itself.
    pub(crate) fn lookup_succeeded(
        &mut self,
        asked: &[(SocketAddr, NodeKind)],
        by: SocketAddr,
        servers: Vec<SocketAddr>,
        now: Instant,
    ) {
        // The addresses before the winner were asked earlier, but gave no usable reply in time.
        let winner = asked.iter().position(|(address, _)| *address == by).unwrap_or(0);
        self.record_failures(&asked[..winner], now);
        self.by_lb = asked.get(winner).is_some_and(|(_, kind)| *kind == NodeKind::LoadBalancer);
        if servers.is_empty() {
            self.servers.sort_by_key(|server| *server != by);
        } else {
            self.servers = servers;
        }
        self.record_success(by);
        self.finish_lookup(true, now);
    }

    /// Completes a lookup in which none of the addresses `asked` gave a result.
    pub(crate) fn lookup_failed(&mut self, asked: &[(SocketAddr, NodeKind)], now: Instant) {
        self.record_failures(asked, now);
        self.finish_lookup(false, now);
    }

    /// Records the failures of a lookup. A load balancer that promptly replied that it knows no
    /// leader does not count as failed, because asking it costs no time and it may be the first to
    /// learn of the next leader.
    fn record_failures(&mut self, asked: &[(SocketAddr, NodeKind)], now: Instant) {
        for (address, kind) in asked {
            if *kind == NodeKind::Server || self.awaiting_reply.contains(address) {
                self.failed(*address, now);
            }
        }
    }

    fn finish_lookup(&mut self, found: bool, now: Instant) {
        self.found = found;
        self.lookups += 1;
        self.last_lookup_at = Some(now);
    }

    /// Returns the servers to connect to, best first. The list is empty if the last lookup found
    /// none.
    pub(crate) fn targets(&self, now: Instant) -> Vec<SocketAddr> {
        if !self.found {
            return Vec::new();
        }
        let mut servers = self.servers.clone();
        servers.sort_by_key(|server| self.failed_at(*server, SERVER_PENALTY, now));
        servers
    }

    /// Returns whether `server` is first in the list.
    pub(crate) fn is_first(&self, server: SocketAddr) -> bool {
        self.servers.first() == Some(&server)
    }

    /// Returns whether a connection to `server` should be replaced by a connection to another
    /// server. `seen` is the number of lookups that had completed when the connection was opened,
    /// and `first` says whether `server` was the first choice at that time.
    ///
    /// The connection is replaced if a newer list omits `server`, or if `server` was only a
    /// fallback and still is not first. It is kept if the new first choice has failed recently.
    pub(crate) fn should_switch(
        &self,
        server: SocketAddr,
        first: bool,
        seen: u64,
        now: Instant,
    ) -> bool {
        if self.is_fixed() || self.lookups == seen || !self.found {
            return false;
        }
        let best = self.servers.first();
        let usable = best.is_some_and(|best| self.failed_at(*best, SERVER_PENALTY, now).is_none());
        usable && (!first && !self.is_first(server) || !self.servers.contains(&server))
    }

    /// Records that `address` failed.
    pub(crate) fn failed(&mut self, address: SocketAddr, now: Instant) {
        self.failed.retain(|(failed, at)| *failed != address && now < *at + LB_PENALTY);
        self.failed.push((address, now));
    }

    /// Records that `address` replied successfully.
    pub(crate) fn record_success(&mut self, address: SocketAddr) {
        self.reached = true;
        if !self.failed.is_empty() {
            self.failed.retain(|(failed, _)| *failed != address);
        }
    }

    /// Returns when `address` failed, if that was less than `shun` ago. As a sort key, this puts
    /// addresses without a recent failure first.
    fn failed_at(&self, address: SocketAddr, shun: Duration, now: Instant) -> Option<Instant> {
        let failed = self.failed.iter().find(|(failed, _)| *failed == address);
        failed.map(|(_, at)| *at).filter(|at| now < *at + shun)
    }
}

#[cfg(test)]
mod tests {
    use cluster::status::NodeKind::LoadBalancer;

    use super::*;

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn ports(addresses: &[SocketAddr]) -> Vec<u16> {
        addresses.iter().map(SocketAddr::port).collect()
    }

    fn asked(known: &mut KnownServers, now: Instant) -> Vec<u16> {
        known.start_lookup(now).iter().map(|(address, _)| address.port()).collect()
    }

    const MS: Duration = Duration::from_millis(1);

    /// Returns a state with load balancers 1 and 2, in which the first has listed servers 11, 12
    /// and 13.
    fn informed(now: Instant) -> KnownServers {
        let mut known = KnownServers::from_lbs(vec![at(1), at(2)]);
        let whom = known.start_lookup(now);
        assert_eq!(whom, [(at(1), LoadBalancer), (at(2), LoadBalancer)]);
        assert!(known.targets(now).len() + known.lookups() as usize == 0);
        known.lookup_succeeded(&whom, at(1), vec![at(11), at(12), at(13)], now);
        known
    }

    #[tokio::test]
    async fn lookup_asks_known_servers_after_load_balancers() {
        let now = Instant::now();
        let mut known = informed(now);
        assert_eq!(ports(&known.targets(now)), [11, 12, 13]);
        assert_eq!(asked(&mut known, now), [1, 2, 11, 12, 13]);
        // A lost server is tried last for a while.
        known.failed(at(11), now);
        assert_eq!(asked(&mut known, now), [1, 2, 12, 13, 11]);
        assert_eq!(ports(&known.targets(now)), [12, 13, 11]);
        let later = now + SERVER_PENALTY;
        assert_eq!(ports(&known.targets(later)), [11, 12, 13]);
        known.failed(at(12), later);
        known.record_success(at(12));
        assert_eq!(ports(&known.targets(later)), [11, 12, 13]);
    }

    #[tokio::test]
    async fn silent_load_balancer_is_asked_last_temporarily() {
        let now = Instant::now();
        let mut known = informed(now);
        let whom = known.start_lookup(now);
        known.record_request(at(1), LoadBalancer);
        known.lookup_succeeded(&whom, at(2), vec![at(11), at(12)], now);
        assert_eq!(asked(&mut known, now + LB_PENALTY - MS), [2, 11, 12, 1]);
        let now = now + LB_PENALTY;
        assert_eq!(asked(&mut known, now), [1, 2, 11, 12]);
        // A load balancer that promptly replies that it knows no leader keeps its position.
        let whom = known.start_lookup(now);
        known.record_request(at(1), LoadBalancer);
        known.record_responsive(at(1));
        known.lookup_succeeded(&whom, at(2), vec![at(11), at(12)], now);
        assert_eq!(asked(&mut known, now), [1, 2, 11, 12]);
    }

    #[tokio::test]
    async fn leaderless_server_becomes_first_target() {
        let now = Instant::now();
        let mut known = informed(now);
        let whom = known.start_lookup(now);
        known.lookup_succeeded(&whom, at(12), Vec::new(), now);
        // The load balancers and server 11 were asked before server 12 and gave no result.
        assert_eq!(ports(&known.targets(now)), [12, 13, 11]);
        assert_eq!(ports(&known.targets(now + SERVER_PENALTY)), [12, 11, 13], "it stays the first");
        let whom = known.start_lookup(now);
        known.lookup_failed(&whom, now);
        assert!(known.targets(now).is_empty());
        // The known servers are not forgotten.
        assert_eq!(asked(&mut known, now).len(), 5);
    }

    #[tokio::test]
    async fn concurrent_callers_share_one_lookup() {
        let now = Instant::now();
        let mut known = informed(now - MIN_RESULT_LIFETIME);
        let seen = known.lookups();
        assert!(!known.is_lookup_fresh(seen, now));
        let whom = known.start_lookup(now);
        known.lookup_succeeded(&whom, at(1), vec![at(12)], now);
        assert!(
            known.is_lookup_fresh(seen, now + MIN_RESULT_LIFETIME),
            "it ended while they waited"
        );
        assert!(known.is_lookup_fresh(known.lookups(), now + MIN_RESULT_LIFETIME - MS));
        assert!(!known.is_lookup_fresh(known.lookups(), now + MIN_RESULT_LIFETIME));
    }

    #[tokio::test]
    async fn fallback_server_is_rechecked_and_replaced() {
        let now = Instant::now();
        let mut known = informed(now);
        assert!(
            !known.is_lookup_due(at(11), now + LOOKUP_INTERVAL - MS)
                && known.is_lookup_due(at(11), now + LOOKUP_INTERVAL)
        );
        assert!(known.is_lookup_due(at(12), now + FALLBACK_LOOKUP_INTERVAL));
        let seen = known.lookups();
        assert!(!known.should_switch(at(12), false, seen, now), "nothing is new");
        let whom = known.start_lookup(now);
        known.lookup_succeeded(&whom, at(13), vec![at(11), at(12)], now);
        assert!(
            known.is_lookup_due(at(11), now + FALLBACK_LOOKUP_INTERVAL),
            "no load balancer named it"
        );
        let now = now + SERVER_PENALTY;
        assert!(known.should_switch(at(12), false, seen, now));
        assert!(!known.should_switch(at(12), true, seen, now), "a policy may name others first");
        assert!(known.should_switch(at(13), true, seen, now), "it is none any more");
        known.failed(at(11), now);
        assert!(!known.should_switch(at(12), false, seen, now), "the better one has just failed");
    }

    #[tokio::test]
    async fn fixed_servers_need_no_lookup() {
        let now = Instant::now();
        let mut known = KnownServers::from_servers(vec![at(11), at(12)]);
        known.failed(at(11), now);
        assert_eq!(ports(&known.targets(now)), [12, 11]);
        assert!(known.is_fixed() && !known.is_lookup_due(at(12), now + LOOKUP_INTERVAL));
        assert!(!known.should_switch(at(12), false, 7, now));
    }
}
