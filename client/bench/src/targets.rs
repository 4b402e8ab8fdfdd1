//! The servers that a benchmark sends its load to.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::options::RedisPlan;
use client_core::api::cluster::Cluster;
use client_core::connection::access::Access;
use client_core::error::Error;
use client_core::routing::router::Options;

/// The timeout for a server lookup during a run. It is short because the load pauses in the
/// meantime.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(200);

/// The minimum interval between server lookups.
const REFRESH_INTERVAL: Duration = Duration::from_millis(50);

/// The servers to benchmark, and optionally the load balancers through which they are discovered.
#[derive(Debug)]
pub struct Targets {
    servers: Vec<SocketAddr>,
    access: Access,
    discovery: Option<Discovery>,
    /// Set if the connections use the Redis protocol.
    pub(super) redis: Option<RedisPlan>,
}

#[derive(Debug)]
struct Discovery {
    cluster: Cluster,
    spread: bool,
    asked_at: Instant,
    runtime: tokio::runtime::Runtime,
}

impl Targets {
    /// Targets a fixed list of servers and distributes the connections across them.
    pub fn fixed(servers: Vec<SocketAddr>, access: Access) -> Self {
        Targets { servers, access, discovery: None, redis: None }
    }

    pub(super) fn access(&self) -> &Access {
        &self.access
    }

    /// Targets the leader reported by a load balancer, or all servers that it lists if `spread` is
    /// set.
    pub fn discovered(
        lbs: Vec<SocketAddr>,
        options: &Options,
        spread: bool,
    ) -> Result<Self, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| local_error(&error))?;
        let access = options.access.clone();
        let cluster = Cluster::new(lbs, options.clone());
        let servers = runtime.block_on(cluster.discover())?;
        let options = Options {
            deadline: REFRESH_TIMEOUT,
            connect_timeout: REFRESH_TIMEOUT,
            ..options.clone()
        };
        let cluster = cluster.another(options);
        let discovery = Discovery { cluster, spread, asked_at: Instant::now(), runtime };
        let mut targets =
            Targets { servers: Vec::new(), access, discovery: Some(discovery), redis: None };
        targets.set_servers(servers);
        Ok(targets)
    }

    /// Returns the server for connection number `index`.
    pub(crate) fn server_for(&self, index: usize) -> Option<SocketAddr> {
        self.servers.get(index % self.servers.len().max(1)).copied()
    }

    /// Returns the addresses of all target servers, separated by commas, for the report.
    pub(crate) fn format_servers(&self) -> String {
        let texts: Vec<String> =
            self.servers.iter().copied().map(client_core::connection::unix_socket::shown).collect();
        texts.join(",")
    }

    /// Looks up the leader again, if the servers were discovered through load balancers.
    pub(crate) fn refresh(&mut self) {
        let Some(discovery) = &mut self.discovery else { return };
        if discovery.asked_at.elapsed() < REFRESH_INTERVAL {
            return;
        }
        let found = discovery.runtime.block_on(discovery.cluster.discover());
        discovery.asked_at = Instant::now();
        if let Ok(servers) = found {
            self.set_servers(servers);
        }
    }

    /// Replaces the targets with the result of a lookup. Only the first server is kept unless the
    /// load is spread.
    fn set_servers(&mut self, mut servers: Vec<SocketAddr>) {
        if self.discovery.as_ref().is_some_and(|discovery| !discovery.spread) {
            servers.truncate(1);
        }
        self.servers = servers;
    }
}

/// Wraps an error that occurred in this process rather than on the server.
pub(super) fn local_error(error: &io::Error) -> Error {
    Error::ClientError(format!("the load cannot be generated: {error}"))
}
