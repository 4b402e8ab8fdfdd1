//! Looks up servers for all connections of a client. There is one lookup at a time, and all of them
//! use its result. `finder.rs` makes the decisions.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::cluster::status::NodeKind;
use tokio::time::{Instant, timeout_at};

use crate::access::Access;
use crate::connection::Connection;
use crate::finder::{Finder, NO_LEADER};
use crate::race::first_good;
use crate::retry::Attempts;

/// The state that the connections of a client share.
#[derive(Debug)]
pub(crate) struct Search {
    finder: Mutex<Finder>,
    access: Access,
    /// Locked during a lookup.
    asking: Arc<tokio::sync::Mutex<()>>,
}

impl Search {
    pub(crate) fn new(finder: Finder, access: Access) -> Self {
        Search { finder: Mutex::new(finder), access, asking: Arc::default() }
    }

    /// The knowledge about servers. Hold it only briefly, never across an await.
    pub(crate) fn finder(&self) -> MutexGuard<'_, Finder> {
        self.finder.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The servers to connect to, best first; empty if none is known. Looks them up, unless another
    /// connection has just done so. `wait` is the time limit for one answer.
    pub(crate) async fn servers(&self, attempts: &mut Attempts, wait: Duration) -> Vec<SocketAddr> {
        let seen = {
            let finder = self.finder();
            if finder.is_fixed() {
                return finder.targets(Instant::now());
            }
            finder.lookups()
        };
        let Ok(_turn) = timeout_at(attempts.deadline(), self.asking.lock()).await else {
            attempts.note("the lookup of the servers got no answer in time".into());
            return Vec::new();
        };
        if !self.finder().stands(seen, Instant::now()) {
            self.ask(wait, Some(attempts.deadline())).await;
        }
        let finder = self.finder();
        attempts.heard(finder.said(), finder.only_refused());
        let servers = finder.targets(Instant::now());
        if let (true, Some(last)) = (servers.is_empty(), finder.said().last()) {
            attempts.note(last.to_string());
        }
        servers
    }

    /// Starts another lookup in the background if it is time for one.
    pub(crate) fn recheck(self: &Arc<Self>, server: SocketAddr, wait: Duration) {
        if !self.finder().is_due(server, Instant::now()) {
            return;
        }
        let Ok(turn) = self.asking.clone().try_lock_owned() else { return };
        let search = self.clone();
        tokio::spawn(async move {
            search.ask(wait, None).await;
            drop(turn);
        });
    }

    async fn ask(&self, wait: Duration, deadline: Option<Instant>) {
        let asked = self.finder().begin(Instant::now());
        let addresses: Vec<_> = asked.iter().map(|(address, _)| *address).collect();
        let kind = |address| {
            let found = asked.iter().find(|(asked, _)| *asked == address);
            found.map_or(NodeKind::Server, |(_, kind)| *kind)
        };
        let answer = first_good(&addresses, |address| {
            let until = Instant::now() + wait;
            self.ask_one(address, kind(address), deadline.map_or(until, |by| until.min(by)))
        });
        let answer = answer.await;
        let mut finder = self.finder();
        match answer {
            Ok((by, servers)) => finder.named(&asked, by, servers, Instant::now()),
            Err(_) => finder.nobody(&asked, Instant::now()),
        }
    }

    /// Asks `address` for servers. An empty list from a load balancer is an error: it knows no
    /// leader. A server waits for a leader itself.
    async fn ask_one(
        &self,
        address: SocketAddr,
        kind: NodeKind,
        until: Instant,
    ) -> Result<Vec<SocketAddr>, ()> {
        let says = |said: String| self.finder().says(address, kind, said);
        self.finder().asks(address, kind);
        let wait = until.saturating_duration_since(Instant::now());
        let found = match Connection::open(address, wait, &self.access).await {
            Ok(mut connection) => {
                self.finder().not_refused();
                connection.discover(until).await.map_err(|failed| failed.cause)
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                self.finder().is_not_silent(address);
                Err(error.to_string())
            }
            Err(error) => {
                self.finder().not_refused();
                Err(error.to_string())
            }
        };
        if found.is_ok() {
            self.finder().is_not_silent(address);
        }
        match found {
            Ok(servers) if servers.is_empty() => {
                says(NO_LEADER.into());
                if kind == NodeKind::Server { Ok(servers) } else { Err(()) }
            }
            Ok(servers) => {
                let names: Vec<_> = servers.iter().map(SocketAddr::to_string).collect();
                says(format!("named {}", names.join(", ")));
                Ok(servers)
            }
            Err(why) => {
                says(why);
                Err(())
            }
        }
    }
}

#[cfg(test)]
#[path = "search_tests.rs"]
mod tests;
