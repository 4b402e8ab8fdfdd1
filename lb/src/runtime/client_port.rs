//! The load balancer's client port. It answers queries about the cluster immediately from the
//! balancer's state, and routes requests that need the keystore.
//!
//! The `frontend` crate owns the connections and calls [`ClientPort`] with each batch of requests.
//! This module also runs the router's timer, and decides when clients should be disconnected
//! because this load balancer is cut off from the leader.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use base::os::sync::locked;
use base::os::time::unix_ms;
use cluster::control::{LbPort, OrderOutcome, Save};
use cluster::discovery::ServerList;
use cluster::spread_audit::{AUDIT, AuditRequest};
use cluster::status::Routing;
use cluster::status::{Status, json_statistics};
use frontend::stats::{Stats, resets};
use frontend::{
    Batch, Counters, Isolation, MAX_PAUSE, PortConfig, RdbSource, Reachability, Responder, Service,
    ShardSource,
};
use frontend::{Direct, Servers};
use model::request::Request;
use model::response::{Response, Statistics};
use model::shards::{Announcement, Layout, ShardId};
use protocol::resp::{Shard, ShardHealth};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use transport::Endpoint;
use transport::backups::{RdbRelay, choose_servers};

use super::sentinel::Sentinel;
use super::server_link::ServerLink;
use super::shard_links::ShardRouters;
use crate::balancer::Balancer;
use crate::config::Policy;
use crate::forwarding::{Forwarded, Forwarder, Shards};
use crate::routing::{Job, Path, Router, Routes, advance_jobs};
use crate::stats;

/// Serves the clients of a load balancer.
pub(crate) struct ClientPort {
    pub(crate) balancer: Arc<Mutex<Balancer>>,
    router: Mutex<Router<ServerLink>>,
    pub(super) forwarder: Arc<Forwarder>,
    pub(super) shard_routers: ShardRouters,
    /// This port, for the tasks that it spawns.
    this: Weak<ClientPort>,
    /// The runtime for such a task, if its batch comes from a thread without one.
    runtime: Handle,
    pub(super) direct: Option<Arc<Direct>>,
    /// The numbers of reads and of writes that bypassed the router and went to a lone server in
    /// this process.
    unrouted: [AtomicU64; 2],
    /// A copy of [`Balancer::holds_clients`]. While it is set, no request bypasses the router.
    holds_clients: AtomicBool,
    /// The time at which the router's timer fires, in microseconds. Modified only while the router
    /// is locked.
    timer_deadline_us: AtomicU64,
    /// Makes the router's timer fire at the end of the runtime's current turn.
    timer_wakeup: Notify,
    policy: Policy,
    /// The instant from which the balancer's times are measured.
    started: Instant,
    counters: Arc<Counters>,
    /// The TCP port for clients.
    port: u16,
}

impl Service for ClientPort {
    fn call(&self, batch: Box<Batch>) {
        match self.forwarder.route(|| self.now(), batch) {
            Forwarded::Own(batch) => self.call_own_cluster(batch),
            Forwarded::Other(shard, batch) => self.shard_routers.send(self, shard, batch),
            Forwarded::Task(task) => {
                let Some(port) = self.this.upgrade() else { return };
                let runtime = Handle::try_current().unwrap_or_else(|_| self.runtime.clone());
                runtime.spawn(async move { task.run(&*port).await });
            }
            Forwarded::Returned => {}
        }
    }
}

impl Shards for ClientPort {
    fn send(&self, shard: ShardId, batch: Box<Batch>) {
        match self.forwarder.directory().is_some_and(|directory| directory.own() != shard) {
            true => self.shard_routers.send(self, shard, batch),
            false => self.call_own_cluster(batch),
        }
    }

    fn now(&self) -> Duration {
        ClientPort::now(self)
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(time)
    }
}

impl ClientPort {
    /// Sends a batch to the servers of this load balancer's own cluster.
    #[inline]
    pub(super) fn call_own_cluster(&self, batch: Box<Batch>) {
        let direct = self.direct.as_deref().filter(|_| !self.holds_clients.load(Ordering::Relaxed));
        match Path::of(batch, direct.and_then(Direct::lone_server)) {
            Path::Direct(server, batch) => {
                let count =
                    &self.unrouted[usize::from(batch.requests.iter().any(Request::is_write))];
                count.fetch_add(batch.requests.len() as u64, Ordering::Relaxed);
                server.call(batch);
            }
            Path::Routed(batch) => self.route(batch),
            Path::Returned => {}
        }
    }

    /// Hands a batch to the router for this load balancer's own cluster.
    #[inline]
    pub(super) fn route(&self, batch: Box<Batch>) {
        let now = self.now();
        let deadline = now + batch.time_left();
        self.advance_jobs(now, Some(Job::new(batch, deadline)));
    }

    /// Returns whether any server of this load balancer's own cluster can take requests.
    pub(super) fn has_route(&self) -> bool {
        locked(&self.router).has_route()
    }
}

impl ShardSource for ClientPort {
    fn shard(&self) -> Shard {
        self.balancer().shard_for_clients()
    }

    fn current_layout(&self, recorded: &Layout) -> Layout {
        self.balancer().current_layout(recorded)
    }

    fn shard_health(&self) -> BTreeMap<ShardId, ShardHealth> {
        self.balancer().shard_health()
    }

    fn announcement_of(&self, client: SocketAddr) -> Option<Announcement> {
        self.balancer().announcement_of(client)
    }
}

/// The servers that this load balancer knows, and the endpoint that holds the cluster key needed to
/// contact them.
pub(super) struct KnownServers(pub(super) Weak<ClientPort>, pub(super) Endpoint);

impl Servers for KnownServers {
    fn members(&self) -> Vec<(String, SocketAddr)> {
        let servers = self.0.upgrade().into_iter().flat_map(|port| port.status().servers);
        servers.filter(|(_, it)| it.vote.is_some()).map(|(name, it)| (name, it.peer)).collect()
    }

    fn leader(&self) -> Option<String> {
        self.0.upgrade()?.status().leader
    }

    fn load_balancer_count(&self) -> usize {
        self.0.upgrade().map_or(0, |port| port.status().load_balancers.len())
    }

    fn request_save(&self, peer: SocketAddr, save: &Save) -> Result<OrderOutcome, String> {
        transport::request_save(peer, &self.1.key(), save)
    }
}

impl fmt::Debug for ClientPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientPort").field("port", &self.port).finish_non_exhaustive()
    }
}

impl ClientPort {
    /// Creates a port. `direct` is the channel to a server that may run in the same process.
    pub(crate) fn new(
        balancer: Arc<Mutex<Balancer>>,
        policy: Policy,
        started: Instant,
        counters: Arc<Counters>,
        port: u16,
        direct: Option<Arc<Direct>>,
    ) -> Arc<Self> {
        let router = Mutex::new(Router::new(policy, rand::random()));
        let timer_deadline_us = AtomicU64::new(u64::MAX);
        Arc::new_cyclic(|this| ClientPort {
            balancer,
            router,
            forwarder: Arc::new(Forwarder::new(rand::random())),
            shard_routers: ShardRouters::default(),
            this: this.clone(),
            runtime: Handle::current(),
            direct,
            unrouted: Default::default(),
            holds_clients: AtomicBool::new(false),
            timer_deadline_us,
            timer_wakeup: Notify::new(),
            policy,
            started,
            counters,
            port,
        })
    }

    /// Returns whether ticks may be slowed down, which is the case if the only server runs in this
    /// process and no request is parked.
    pub(crate) fn may_slow_ticks(&self) -> bool {
        self.direct.as_deref().and_then(Direct::lone_server).is_some()
            && self.routing().waiting_parked == 0
            && self.shard_routers.are_idle()
    }

    /// See [`Router::expects_late_replies`].
    pub(crate) fn expects_late_replies(&self) -> bool {
        locked(&self.router).expects_late_replies(self.now())
    }

    fn routing(&self) -> Routing {
        let mut routing = locked(&self.router).routing();
        let [reads, writes] = self.unrouted.each_ref().map(|it| it.load(Ordering::Relaxed));
        routing.routed_reads += reads;
        routing.routed_writes += writes;
        routing
    }

    /// Returns whether the port can honor the cluster's settings, and is therefore serving clients.
    pub(crate) fn is_open(&self) -> bool {
        self.counters.closed_reason().is_none()
    }

    /// Reads the port's counters, labeled with the id of this `process`.
    pub(crate) fn read_counters(&self, process: u64) -> LbPort {
        LbPort {
            process,
            uptime_ms: self.now().as_millis() as u64,
            connections: self.counters.current_connections(),
            request_times: self.counters.request_times().durations(),
            errors: self.counters.errors(),
        }
    }

    /// Returns a source that serves `SYNC` from a follower when possible, as `store backup` does.
    pub(crate) fn rdb_source(self: Arc<Self>, endpoint: Endpoint) -> RdbSource {
        let relay = RdbRelay::new(endpoint, move || {
            choose_servers(&self.status(), None).unwrap_or_default()
        });
        RdbSource::new(move |request| relay.reply(request))
    }

    pub(super) fn status(&self) -> Status {
        let routing = self.routing();
        stats::status(&self.balancer(), &self.counters, routing, self.now())
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Passes the balancer's directory on to the forwarder, if it has changed.
    pub(super) fn update_directory(&self) {
        let mut balancer = self.balancer();
        if balancer.update_directory() {
            self.forwarder.set_directory(self.now(), balancer.directory());
        }
    }

    /// Records whether the balancer [holds clients](Balancer::holds_clients).
    pub(super) fn set_holds_clients(&self, holds_clients: bool) {
        self.holds_clients.store(holds_clients, Ordering::Relaxed);
    }

    /// Runs `act` on the locked router, then sends the replies that have become ready.
    pub(crate) fn with_router(&self, act: impl FnOnce(Duration, &mut Router<ServerLink>)) {
        let now = self.now();
        let mut router = locked(&self.router);
        act(now, &mut router);
        self.wake_timer_if_needed(&router);
        let ready = router.poll_answered();
        drop(router);
        self.advance_jobs(now, ready);
    }

    /// Wakes the timer task if the router's timeout is earlier than the timer.
    #[inline]
    fn wake_timer_if_needed(&self, router: &Router<ServerLink>) {
        if let Some(due) = router.poll_timeout()
            && micros(due) < self.timer_deadline_us.load(Ordering::Relaxed)
        {
            self.timer_deadline_us.store(0, Ordering::Relaxed);
            self.timer_wakeup.notify_one();
        }
    }

    /// Runs the router's timer. The timer is never postponed, because a spurious wakeup every few
    /// milliseconds is cheaper than resetting it for every read.
    pub(crate) async fn run_timer(self: Arc<Self>) {
        let mut sleep = std::pin::pin!(sleep_until(self.started));
        let mut set_for = None;
        loop {
            tokio::select! {
                biased;
                () = &mut sleep, if set_for.is_some() => set_for = None,
                () = self.timer_wakeup.notified() => {}
            }
            let mut router = locked(&self.router);
            router.handle_timeout(self.now());
            if let Some(due) = router.poll_timeout()
                && set_for.is_none_or(|at| due < at)
            {
                set_for = Some(due);
                sleep.as_mut().reset(self.started + due);
            }
            self.timer_deadline_us.store(set_for.map_or(u64::MAX, micros), Ordering::Relaxed);
        }
    }

    /// Advances `next`, then all other jobs whose slices have been answered in the meantime.
    /// Replies are sent to clients without holding the router's lock.
    fn advance_jobs(&self, now: Duration, next: Option<Job>) {
        let own = |to: &mut Responder<'_>| self.answer_locally(to);
        advance_jobs(next, own, |job| {
            let mut router = locked(&self.router);
            if let Some(job) = job {
                router.handle_job(now, job);
                self.wake_timer_if_needed(&router);
            }
            router.poll_answered()
        });
    }

    /// Answers a request that only a load balancer can answer.
    pub(super) fn answer_locally(&self, to: &mut Responder<'_>) {
        let request = to.request;
        let of_shard = || ServerList::of_shard(self.balancer().cluster_settings().0);
        match request {
            Request::Discover { elasticache } if let Some(list) = of_shard() => {
                to.send(if *elasticache {
                    list.response()
                } else {
                    Response::Servers(&list.servers)
                });
            }
            Request::Discover { elasticache: true } => {
                let mut list = self.balancer().server_list();
                list.servers = self.reachable(list.servers);
                to.send(list.response());
            }
            Request::Discover { elasticache: false } => {
                let servers = self.balancer().get_servers(self.policy);
                to.send(Response::Servers(&self.reachable(servers)));
            }
            Request::Stats { what } => self.stats(what, to),
            Request::Get { .. }
            | Request::MetaGet { .. }
            | Request::List(_)
            | Request::Write { .. }
            | Request::Transaction(_)
            | Request::Poll(_)
            | Request::Replied(_)
            | Request::Version
            | Request::Verbosity { .. }
            | Request::Quit
            | Request::Answered { .. } => debug_assert!(false, "{request:?} is answered elsewhere"),
        }
    }

    /// Returns the addresses that clients should use. If the only server runs in this process
    /// behind an internal port, clients must reach it through this port instead.
    fn reachable(&self, mut servers: Vec<SocketAddr>) -> Vec<SocketAddr> {
        if let [only] = &mut servers[..]
            && self
                .direct
                .as_ref()
                .is_some_and(|it| it.has_internal_port() && it.server().is_some())
        {
            only.set_port(self.port);
        }
        servers
    }

    fn stats(&self, what: &[u8], to: &mut Responder<'_>) {
        let now = self.started.elapsed();
        let status = || self.status();
        let values = match what {
            b"cluster" => stats::stats(&status()),
            b"connections" => stats::connections(&self.counters, self.routing()),
            b"events" => stats::events(&self.balancer(), now),
            b"json" => json_statistics("status", &status()),
            b"json events" => json_statistics("events", &stats::event_list(&self.balancer(), now)),
            _ if let Some(request) = AuditRequest::parse(what) => {
                json_statistics(AUDIT, &self.counters.answer_audit(request))
            }
            _ => {
                let mut balancer = self.balancer();
                if resets(what) {
                    balancer.handle_stats_reset();
                }
                let (counts, items) = stats::total_counts(&balancer);
                let general = Stats {
                    pid: std::process::id(),
                    uptime_s: now.as_secs(),
                    time_s: unix_ms() / 1000,
                    connections: &self.counters,
                    port: self.port,
                    counts,
                    items: items.map_or(0, |report| report.keys),
                    items_bytes: items.map_or(0, |report| report.memory_bytes),
                    limit_bytes: items.map_or(0, |report| report.limit_bytes),
                    evicts: items.is_some_and(|report| report.evicts || report.settings.evicts()),
                    evicted_idle_s: items.map_or(0, |report| report.evicted_idle_s),
                };
                drop(balancer);
                // The nodes are described only in `stats cluster`, because some tools read at most
                // 4,096 bytes of plain `stats`.
                let own = |out: &mut Statistics| {
                    out.put("client_buffer_bytes", self.counters.buffer_bytes());
                    out.put("clients_cut_off", self.counters.cut_off_connections());
                };
                return general.answer(what, own, to);
            }
        };
        to.send(Response::Statistics(&values));
    }

    fn balancer(&self) -> MutexGuard<'_, Balancer> {
        locked(&self.balancer)
    }
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

// Tells the client port when its clients should look for another load balancer.

/// How long the leader must be unreachable before clients should try another load balancer. This is
/// longer than an election takes.
const ISOLATED_AFTER: Duration = Duration::from_secs(3);

/// The kind of other load balancers that this one knows about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OtherBalancers {
    None,
    /// Other load balancers exist, but clients may not know their addresses.
    Plain,
    /// The others are sentinels like this load balancer, so clients can discover them.
    Sentinels,
}

/// Tracks how long the leader has been unreachable, and updates the port's [`Isolation`] state.
pub(super) struct IsolationWatch {
    isolation: Isolation,
    counters: Arc<Counters>,
    had_leader_at: Duration,
    /// The other load balancers, as listed at the time `had_leader_at`.
    others: OtherBalancers,
}

impl IsolationWatch {
    pub(super) fn new(config: &PortConfig) -> Self {
        IsolationWatch {
            isolation: config.isolation.clone(),
            counters: config.counters.clone(),
            had_leader_at: Duration::ZERO,
            others: OtherBalancers::None,
        }
    }

    /// Updates the port's isolation state from the current state of the balancer and its sentinel.
    pub(super) fn update(
        &mut self,
        now: Duration,
        routes: &Routes,
        balancer: &Balancer,
        sentinel: Option<&Sentinel>,
    ) {
        let reach = if routes.leader.is_some() || !routes.servers.is_empty() {
            self.had_leader_at = now;
            self.others = match sentinel.is_some_and(Sentinel::has_others) {
                true => OtherBalancers::Sentinels,
                false if balancer.other_balancers().next().is_some() => OtherBalancers::Plain,
                false => OtherBalancers::None,
            };
            Reachability::Leader
        } else {
            // Distinguish being cut off from an outage that all load balancers share. Among
            // sentinels, follow what this one tells its clients about the master.
            let is_cut_off = match sentinel.filter(|_| self.others == OtherBalancers::Sentinels) {
                Some(sentinel) => sentinel.reports_master_down(),
                None => now >= self.had_leader_at + ISOLATED_AFTER && !balancer.shares_outage(),
            };
            self.reach(now - self.had_leader_at, is_cut_off)
        };
        if self.isolation.set(reach, &self.counters) && reach != Reachability::Leader {
            let whom = if reach == Reachability::OthersMay {
                "clients"
            } else {
                "waiters and subscribers"
            };
            tracing::info!("still no leader: sending Redis {whom} away to look for another node");
        }
    }

    fn reach(&self, without_leader: Duration, is_cut_off: bool) -> Reachability {
        match self.others {
            OtherBalancers::Sentinels if is_cut_off => Reachability::OthersMay,
            OtherBalancers::Plain if is_cut_off => Reachability::Nothing,
            // Clients have no better load balancer to go to, so keep them until `MAX_PAUSE` has
            // passed. If they were disconnected earlier, they would only reconnect here, and a
            // subscriber could miss messages in between.
            _ if without_leader >= MAX_PAUSE => Reachability::Nothing,
            OtherBalancers::Sentinels | OtherBalancers::Plain | OtherBalancers::None => {
                Reachability::Leader
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cluster::ids::ClusterId;

    use super::*;
    use crate::balancer::Settings;
    use crate::cluster::saved_state::SavedState;

    fn answer(request: &Request) -> String {
        let settings = Settings {
            name: "lb-1".to_owned(),
            pid: 1,
            client: "127.0.0.1:2".parse().unwrap(),
            peer: "127.0.0.1:1".parse().unwrap(),
            http: None,
            expect: 2,
            cluster_to_form: ClusterId(1),
            config_version: 7,
        };
        let balancer = Arc::new(Mutex::new(Balancer::new(settings, SavedState::default())));
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let _context = runtime.enter();
        let (started, counters) = (Instant::now(), Arc::default());
        let port = ClientPort::new(balancer, Policy::Leader, started, counters, 5002, None);
        let mut batch = Batch::detached(vec![request.clone()]);
        port.answer_locally(&mut batch.responder(0));
        String::from_utf8(batch.out.text.to_vec()).unwrap()
    }

    #[test]
    fn discovery_is_answered_without_a_cluster() {
        assert_eq!(answer(&Request::Discover { elasticache: false }), "end\r\n");
        let config = "CONFIG cluster 0 3\r\n7\n\n\r\nEND\r\n";
        assert_eq!(answer(&Request::Discover { elasticache: true }), config);
    }

    #[test]
    fn stats_replies_depend_on_the_subcommand() {
        let stats = |what: &'static str| {
            answer(&Request::Stats { what: Bytes::from_static(what.as_bytes()) })
        };
        assert!(stats("cluster").contains("STAT lb.name lb-1\r\n"));
        assert!(stats("json").starts_with("STAT status {\"cluster\":null,"));
        let general = stats("");
        assert!(general.starts_with("STAT pid ") && general.len() < 4096, "{general}");
        assert!(stats("cluster").contains("STAT lb.bootstrapped 0\r\n"));
        assert!(stats("cluster").contains("STAT lb.leader -\r\n"));
        assert!(stats("connections").starts_with("STAT curr_connections 0\r\n"));
        assert_eq!(stats("events"), "END\r\n");
        assert_eq!(stats("json events"), "STAT events []\r\nEND\r\n");
        assert_eq!(stats("items"), "END\r\n");
        assert!(stats("settings").contains("STAT tcpport 5002\r\n"));
        assert_eq!(stats("unheard of"), "ERROR\r\n");
    }

    #[test]
    fn clients_are_sent_away_sooner_if_another_load_balancer_exists() {
        for (others, expected) in [
            (
                OtherBalancers::None,
                [Reachability::Leader, Reachability::Leader, Reachability::Nothing],
            ),
            (
                OtherBalancers::Plain,
                [Reachability::Leader, Reachability::Nothing, Reachability::Nothing],
            ),
            (
                OtherBalancers::Sentinels,
                [Reachability::Leader, Reachability::OthersMay, Reachability::OthersMay],
            ),
        ] {
            let watch = IsolationWatch { others, ..IsolationWatch::new(&PortConfig::default()) };
            let after = |s| watch.reach(Duration::from_secs(s), s >= 3);
            assert_eq!([2, 3, 50].map(after), expected);
            let shared = [3, 50].map(|s| watch.reach(Duration::from_secs(s), false));
            assert_eq!(shared, [Reachability::Leader, Reachability::Nothing]);
        }
    }
}
