//! Server discovery, shared by all connections of a client.
//!
//! A lookup sends `get-servers` to the load balancers and known servers until one of them gives a
//! usable reply. Only one lookup runs at a time, and all connections use its result. This module
//! does the I/O, and `known_servers.rs` makes the decisions.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base::os::sync::locked;
use cluster::status::NodeKind;
use tokio::time::{Instant, timeout_at};

use super::hedge::first_good;
use super::known_servers::{KnownServers, NO_LEADER};
use super::retry::Attempts;
use crate::connection::Connection;
use crate::connection::access::Access;

/// The discovery state shared by a client's connections.
#[derive(Debug)]
pub(crate) struct Discovery {
    known: Mutex<KnownServers>,
    access: Access,
    /// Held for the duration of a lookup.
    lookup_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Discovery {
    pub(crate) fn new(known: KnownServers, access: Access) -> Self {
        Discovery { known: Mutex::new(known), access, lookup_lock: Arc::default() }
    }

    /// Locks the state of the known servers. Hold the guard only briefly, and never across an
    /// await.
    pub(crate) fn known(&self) -> MutexGuard<'_, KnownServers> {
        locked(&self.known)
    }

    /// Returns the servers to connect to, best first, or an empty list if none is known. Performs a
    /// lookup unless another connection has just done so. `wait` is the timeout for each node that
    /// is asked.
    pub(crate) async fn servers(&self, attempts: &mut Attempts, wait: Duration) -> Vec<SocketAddr> {
        let lookups_before = {
            let known = self.known();
            if known.is_fixed() {
                return known.targets(Instant::now());
            }
            known.lookups()
        };

        // Wait for any lookup in flight. Its result may make another one unnecessary.
        let Ok(_lookup_guard) = timeout_at(attempts.deadline(), self.lookup_lock.lock()).await
        else {
            attempts.set_cause("the lookup of the servers got no answer in time".into());
            return Vec::new();
        };
        if !self.known().is_lookup_fresh(lookups_before, Instant::now()) {
            self.look_up(wait, Some(attempts.deadline())).await;
        }
        let known = self.known();

        // Copy the lookup's results into the request's history, for use in its error message.
        attempts.record_lookup(known.results(), known.only_refused());
        let servers = known.targets(Instant::now());
        if let (true, Some(last)) = (servers.is_empty(), known.results().last()) {
            attempts.set_cause(last.to_string());
        }
        servers
    }

    /// Starts a background lookup if one is due.
    pub(crate) fn recheck(self: &Arc<Self>, server: SocketAddr, wait: Duration) {
        if !self.known().is_lookup_due(server, Instant::now()) {
            return;
        }
        let Ok(lookup_guard) = self.lookup_lock.clone().try_lock_owned() else { return };
        let discovery = self.clone();
        tokio::spawn(async move {
            discovery.look_up(wait, None).await;
            drop(lookup_guard);
        });
    }

    /// Performs one lookup and records its result. The first usable reply wins.
    async fn look_up(&self, wait: Duration, deadline: Option<Instant>) {
        let asked = self.known().start_lookup(Instant::now());
        let addresses: Vec<_> = asked.iter().map(|(address, _)| *address).collect();
        let kind = |address| {
            let found = asked.iter().find(|(asked, _)| *asked == address);
            found.map_or(NodeKind::Server, |(_, kind)| *kind)
        };
        let answer = first_good(&addresses, |address| {
            let until = Instant::now() + wait;
            self.query_node(address, kind(address), deadline.map_or(until, |by| until.min(by)))
        });
        let answer = answer.await;
        let mut known = self.known();
        match answer {
            Ok((by, servers)) => known.lookup_succeeded(&asked, by, servers, Instant::now()),
            Err(_) => known.lookup_failed(&asked, Instant::now()),
        }
    }

    /// Asks `address` for the list of servers. An empty list means that the node knows no leader.
    /// That is an error for a load balancer, but not for a server, which accepts requests and waits
    /// for a leader itself.
    async fn query_node(
        &self,
        address: SocketAddr,
        kind: NodeKind,
        until: Instant,
    ) -> Result<Vec<SocketAddr>, ()> {
        let record = |message: String| self.known().record_result(address, kind, message);
        self.known().record_request(address, kind);
        let wait = until.saturating_duration_since(Instant::now());
        let found = match Connection::open(address, wait, &self.access).await {
            Ok(mut connection) => {
                self.known().record_not_refused();
                connection.discover(until).await.map_err(|failed| failed.cause)
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                self.known().record_responsive(address);
                Err(error.to_string())
            }
            Err(error) => {
                self.known().record_not_refused();
                Err(error.to_string())
            }
        };
        if found.is_ok() {
            self.known().record_responsive(address);
        }
        match found {
            Ok(servers) if servers.is_empty() => {
                record(NO_LEADER.into());
                if kind == NodeKind::Server { Ok(servers) } else { Err(()) }
            }
            Ok(servers) => {
                let names: Vec<_> = servers.iter().map(SocketAddr::to_string).collect();
                record(format!("named {}", names.join(", ")));
                Ok(servers)
            }
            Err(why) => {
                record(why);
                Err(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use fake_server::{Act, Fake, clock, refusing_address, reply};
    use tokio::time::Instant;

    use crate::api::cluster::Cluster;
    use crate::error::Error;
    use crate::routing::router::Options;

    fn patient() -> Options {
        Options { deadline: Duration::from_secs(10), ..Options::default() }
    }

    fn servers(fakes: &[&Fake]) -> Arc<Mutex<Vec<SocketAddr>>> {
        Arc::new(Mutex::new(fakes.iter().map(|fake| fake.address).collect()))
    }

    fn silent() -> Fake {
        Fake::start(|_, _| Act::Silence)
    }

    /// Starts a server that replies to `get-servers` with `named` and to everything else with `1`.
    fn server(named: &Arc<Mutex<Vec<SocketAddr>>>) -> Fake {
        let named = named.clone();
        Fake::start(move |line, _| match line {
            "get-servers" => {
                let named = named.lock().unwrap();
                let lines: Vec<_> = named.iter().map(|server| format!("{server}\r\n")).collect();
                reply(lines.concat() + "end\r\n")
            }
            _ => reply("1\r\n"),
        })
    }

    fn count(fake: &Fake, line: &str) -> usize {
        fake.log().iter().filter(|asked| *asked == line).count()
    }

    /// Sleeps long enough that an idle connection is checked before its next use.
    async fn a_moment() {
        tokio::time::sleep(Duration::from_millis(30)).await;
    }

    #[tokio::test]
    async fn discovery_skips_hung_load_balancer() {
        clock::start();
        let store = Fake::store();
        let hung = silent();
        let lb = Fake::lb(&servers(&[&store]));
        let cluster = Cluster::new(vec![hung.address, lb.address], patient());
        cluster.set("a", "1").await.unwrap();
        assert_eq!((hung.log(), lb.log().len()), (vec!["get-servers".to_owned()], 1));
        a_moment().await;
        // The next lookup does not start with the address that failed.
        cluster.discover().await.unwrap();
        assert_eq!((hung.log().len(), lb.log().len()), (1, 2));
    }

    #[tokio::test]
    async fn discovery_falls_back_to_servers_without_load_balancers() {
        clock::start();
        let named = servers(&[]);
        let old = server(&named);
        let follower = server(&named);
        let new = server(&named);
        *named.lock().unwrap() = vec![old.address, follower.address];
        let lbs = [Fake::lb(&named), Fake::lb(&named)];
        let cluster = Cluster::new(lbs.iter().map(|lb| lb.address).collect(), patient());
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(1)));
        assert_eq!(cluster.connected_to(), Some(old.address));
        lbs.iter().for_each(Fake::stop);
        old.stop();
        *named.lock().unwrap() = vec![new.address, follower.address];
        a_moment().await;
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(1)));
        assert_eq!(cluster.connected_to(), Some(new.address));
    }

    #[tokio::test]
    async fn client_uses_server_that_knows_no_leader() {
        clock::start();
        let named = servers(&[]);
        let old = server(&named);
        let follower = server(&named);
        let lb = Fake::lb(&servers(&[&old, &follower]));
        let cluster = Cluster::new(vec![lb.address], patient());
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(1)));
        lb.stop();
        old.stop();
        a_moment().await;
        assert_eq!(cluster.incr("n", 1).await, Ok(Some(1)));
        assert_eq!(cluster.connected_to(), Some(follower.address));
    }

    #[tokio::test]
    async fn client_leaves_fallback_server_for_preferred_one() {
        clock::start();
        let named = servers(&[]);
        let leader = server(&named);
        let follower = server(&named);
        *named.lock().unwrap() = vec![refusing_address(), follower.address];
        let lb = Fake::lb(&named);
        let cluster = Cluster::new(vec![lb.address], patient());
        cluster.incr("n", 1).await.unwrap();
        assert_eq!(cluster.connected_to(), Some(follower.address));
        *named.lock().unwrap() = vec![leader.address, follower.address];
        let began = Instant::now();
        while cluster.connected_to() != Some(leader.address) {
            assert!(began.elapsed() < Duration::from_secs(8));
            cluster.incr("n", 1).await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        // The load balancer is asked periodically, not before every request.
        assert!(lb.log().len() < 10, "{}", lb.log().len());
    }

    #[tokio::test]
    async fn clients_share_lookup_after_leader_loss() {
        clock::start();
        let named = servers(&[]);
        let old = server(&named);
        let new = server(&named);
        *named.lock().unwrap() = vec![old.address, new.address];
        let lb = Fake::lb(&named);
        let first = Cluster::new(vec![lb.address], patient());
        let clients: Vec<_> = (0..30).map(|_| first.another(patient())).collect();
        for client in &clients {
            client.incr("n", 1).await.unwrap();
        }
        let before = lb.log().len();
        old.stop();
        a_moment().await;
        *named.lock().unwrap() = vec![new.address];
        let tasks: Vec<_> = clients
            .into_iter()
            .map(|client| tokio::spawn(async move { client.incr("n", 1).await }))
            .collect();
        for task in tasks {
            assert_eq!(task.await.unwrap(), Ok(Some(1)));
        }
        let asked = lb.log().len() - before;
        // Independent clients would have asked thirty times.
        assert!((1..=5).contains(&asked), "asked {asked} times");
        assert_eq!(count(&new, "incr n 1"), 30);
    }

    #[tokio::test]
    async fn unreachable_error_lists_each_address_and_result() {
        clock::start();
        let named = servers(&[]);
        let only = server(&named);
        *named.lock().unwrap() = vec![only.address];
        let hung = silent();
        let lb = Fake::lb(&named);
        let options = Options { deadline: Duration::from_millis(700), ..Options::default() };
        let cluster = Cluster::new(vec![hung.address, lb.address], options);
        cluster.incr("n", 1).await.unwrap();
        lb.stop();
        only.stop();
        a_moment().await;
        let began = Instant::now();
        let Err(error @ Error::Unreachable { .. }) = cluster.incr("n", 1).await else {
            panic!("expected Unreachable");
        };
        assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
        let text = error.to_string();
        for said in [
            format!("load balancer {}: no answer to get-servers in time", hung.address),
            format!("load balancer {}: Connection refused", lb.address),
            format!("server {}: Connection refused", only.address),
        ] {
            assert!(text.contains(&said), "no `{said}` in {text}");
        }
    }
}
