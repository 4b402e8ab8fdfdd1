//! Migrates the clients of a running memcached server to the cluster without losing any writes.
//!
//! ```text
//! 1. copy     clients --> proxy --> memcached    the proxy notes which keys are written
//!                                       |
//!                                       v  all items, then again those written meanwhile
//!                                    cluster
//! 2. switch   clients --> proxy                  clients wait while the last items are copied
//! 3. serve    clients --> proxy --> cluster
//! ```
//!
//! [`Migration::serve`] runs the proxy, and [`Migration::copy`] copies the items.
//!
//! # Why no write is lost
//!
//! Until the switch, only the memcached server executes requests. Each proxy connection records the
//! keys that it has written after the writes execute and before a switch can begin.
//! [`Migration::switch`] waits until no request is in flight, holds back new requests, and copies
//! the recorded items one last time. The cluster then has the same items as the memcached server,
//! and from that point on only the cluster executes requests. As a result, an `incr` is counted
//! exactly once, and a `cas` after the switch succeeds with a token obtained before it.
//!
//! This guarantee requires all clients to connect through this one proxy. [`Migration::others`]
//! finds clients that do not.

mod backend;
mod dirty_keys;
mod login;
mod proxy;
mod sentinel;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use base::os::sync::locked;
use base::os::time::unix_ms;
use client_core::api::cluster::Cluster;
use client_core::connection::access::Access;
use client_core::error::Error;
use client_core::routing::router::Options;
use model::item::migration_mark;
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::transfer::{self, EvictionTracker, MemoryStats, Progress, Which, Written};
use backend::Backend;
use dirty_keys::DirtyKeys;

/// How long the switch waits for in-flight requests to finish. All clients are held back during
/// this time.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The switch proceeds only after a copy round that took no longer than this. Clients are held back
/// during the final round, and a short round suggests that the next one will be short too.
const MAX_FINAL_ROUND_TIME: Duration = Duration::from_millis(250);

/// The pause after a failed copy round. A write that got no reply may still execute for a few
/// seconds, and it must not overwrite a later write.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The maximum number of copy rounds before the switch. Needing more means that clients write
/// faster than items can be copied.
const MAX_ROUNDS: usize = 50;

/// The store that the proxy forwards requests to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Upstream {
    Memcached,
    Cluster,
    /// The proxy is shutting down and forwards nothing.
    Nothing,
}

/// A migration from a memcached server to a cluster, including the proxy that clients connect to.
#[derive(Debug)]
pub struct Migration {
    memcached: Cluster,
    cluster: Cluster,
    /// The route by which proxied clients reach the memcached server. `to_cluster` is the route to
    /// the cluster.
    to_memcached: Backend,
    to_cluster: Backend,
    asks_for_login: bool,
    /// This host's address as seen by the memcached server.
    local_ip: IpAddr,
    /// The current upstream. Each connection holds the read lock while it has requests in flight,
    /// so holding the write lock guarantees that there are none.
    upstream: RwLock<Upstream>,
    changed: Mutex<DirtyKeys>,
    /// The time at which the last copy round failed, if it did.
    failed_at: Mutex<Option<Instant>>,
    evicted: Mutex<Evicted>,
}

/// The evictions up to the end of the full copy.
#[derive(Clone, Copy, Default, Debug)]
struct Evicted {
    /// The number of copied items that had already been evicted.
    items: u64,
    /// The cluster's eviction counter at that time.
    counter: u64,
}

impl Migration {
    /// Prepares to migrate the clients of the memcached server at `memcached_at` to the cluster
    /// whose load balancers are at `cluster_at`. `access` applies to the cluster.
    ///
    /// # Errors
    /// Fails if either side does not reply, or if the cluster cannot take over the clients because
    /// it is not empty or has different login requirements.
    pub async fn new(
        memcached_at: Vec<SocketAddr>,
        cluster_at: Vec<SocketAddr>,
        access: Access,
    ) -> Result<Self, String> {
        Migration::with_source_access(memcached_at, Access::default(), cluster_at, access).await
    }

    /// Like [`Migration::new`], but for a memcached server that requires the login or TLS settings
    /// in `source`.
    ///
    /// Clients then log in to the proxy as they did to the memcached server, and the cluster must
    /// have the same users. Clients do not use TLS with the proxy.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Migration::new`].
    pub async fn with_source_access(
        memcached_at: Vec<SocketAddr>,
        source: Access,
        cluster_at: Vec<SocketAddr>,
        access: Access,
    ) -> Result<Self, String> {
        let to_memcached = Backend { addresses: memcached_at.clone(), access: source.clone() };
        let to_cluster = Backend { addresses: cluster_at.clone(), access: Access::default() };
        let checked = to_cluster.check().await.map_err(|why| format!("the load balancer {why}"))?;
        let options = |access| Options { access, ..Options::default() };
        let memcached = Cluster::with_servers(memcached_at, options(source));
        let cluster = Cluster::new(cluster_at, options(access));
        let marks = cluster.get(&[marker_key(&to_memcached.addresses)]).await;
        let (upstream, local_ip) = match marks.map_err(|error| error.to_string())?.is_empty() {
            // An earlier run has already switched, so the memcached server is no longer needed.
            false => (Upstream::Cluster, Ipv4Addr::UNSPECIFIED.into()),
            true => {
                check_empty(&cluster).await?;
                let local_ip =
                    check_logins(&to_memcached, &to_cluster, checked.asks_for_login).await?;
                (Upstream::Memcached, local_ip)
            }
        };
        Ok(Migration {
            memcached,
            cluster,
            to_memcached,
            to_cluster,
            asks_for_login: checked.asks_for_login,
            local_ip,
            upstream: RwLock::new(upstream),
            changed: Mutex::new(DirtyKeys::everything()),
            failed_at: Mutex::default(),
            evicted: Mutex::default(),
        })
    }

    /// Returns whether clients have been switched to the cluster.
    pub async fn is_over(&self) -> bool {
        *self.upstream.read().await == Upstream::Cluster
    }

    /// Runs one copy round. The first round copies all items, and each later round copies those
    /// written since the previous one.
    ///
    /// After a failed round, this first waits until none of that round's writes can still be in
    /// flight. Items that the cluster refuses are missing from the cluster.
    ///
    /// # Errors
    /// Fails if the cluster or the memcached server cannot be reached. The next call then copies
    /// this round's items as well.
    pub async fn copy(&self) -> Result<Written, Error> {
        let failed_at = *locked(&self.failed_at);
        if let Some(failed_at) = failed_at {
            sleep_until(failed_at + RETRY_DELAY).await;
        }
        let changed = locked(&self.changed).take(unix_ms());
        let copied = match changed.has_everything() {
            true => self.copy_all().await,
            false => {
                let which = Which::Keys(changed.keys().cloned().collect());
                transfer::mirror(
                    &self.memcached,
                    &self.cluster,
                    which,
                    &EvictionTracker::default(),
                    |_| {},
                )
                .await
            }
        };
        *locked(&self.failed_at) = copied.is_err().then(Instant::now);
        if copied.is_err() {
            locked(&self.changed).merge(changed);
        }
        copied
    }

    /// Flushes the cluster and copies all items, as is needed at the start and after a `flush_all`.
    async fn copy_all(&self) -> Result<Written, Error> {
        let with_copy_deadline = |store: &Cluster| {
            store.another(Options { deadline: transfer::COPY_DEADLINE, ..store.options().clone() })
        };
        let from = with_copy_deadline(&self.memcached);
        let to = with_copy_deadline(&self.cluster);
        to.flush_all(0).await?;
        let progress = Progress::new("migrate", transfer::count(&from).await?);
        let which = Which::Listed { prefix: Vec::new() };
        let mut done = 0;
        let show = |more| {
            done += more;
            progress.show(done, done);
        };
        let copied = EvictionTracker::watch(&to).await?;
        let written = transfer::mirror(&from, &to, which, &copied, show).await;
        progress.finish();
        let written = written?;
        let items = copied.evicted(&to).await?;
        let counter = MemoryStats::of(&to).await?.evictions;
        *locked(&self.evicted) = Evicted { items, counter };
        Ok(written)
    }

    /// Returns the number of copied items that the cluster has evicted because it is full.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached.
    pub async fn evicted(&self) -> Result<u64, Error> {
        let Evicted { items, counter } = *locked(&self.evicted);
        // The cluster holds only copied items, so every later eviction counts.
        Ok(items + MemoryStats::of(&self.cluster).await?.evictions.saturating_sub(counter))
    }

    /// Switches all clients to the cluster. `on_round` is called with the result of each copy
    /// round.
    ///
    /// Returns how long the clients were held back, or `None` if they write faster than items can
    /// be copied, in which case they keep using the memcached server.
    ///
    /// # Errors
    /// Fails if the cluster or the memcached server cannot be reached. Clients then keep using the
    /// memcached server.
    pub async fn switch(&self, on_round: impl Fn(&Written)) -> Result<Option<Duration>, Error> {
        for _ in 0..MAX_ROUNDS {
            // Catch up while clients keep running, until a round is short enough.
            let began = Instant::now();
            on_round(&self.copy().await?);
            if began.elapsed() > MAX_FINAL_ROUND_TIME {
                continue;
            }

            // Taking the write lock waits for in-flight requests and holds back new ones.
            let began = Instant::now();
            let Ok(mut upstream) = timeout(DRAIN_TIMEOUT, self.upstream.write()).await else {
                // Some client is slow to read its replies. Let the others proceed for a while
                // before trying again.
                sleep(DRAIN_TIMEOUT).await;
                continue;
            };

            // Around the time of a delayed `flush_all`, it is unknown whether memcached has
            // flushed yet, so postpone the switch.
            if locked(&self.changed).is_flushing(unix_ms()) {
                drop(upstream);
                sleep(DRAIN_TIMEOUT).await;
                continue;
            }

            // Copy the remaining changes, and record the switch in the cluster.
            let last = self.copy().await?;
            let switched =
                match self.cluster.set(marker_key(&self.to_memcached.addresses), "").await {
                    // The marker may have been stored, so the switch cannot be undone.
                    Ok(()) | Err(Error::OutcomeUnknown { .. }) => {
                        *upstream = Upstream::Cluster;
                        Ok(Some(began.elapsed()))
                    }
                    Err(error) => Err(error),
                };
            // Release the clients first, so that they do not wait for terminal output.
            drop(upstream);
            on_round(&last);
            return switched;
        }
        Ok(None)
    }

    /// Restores the marker item that records the switch in the cluster, in case a `flush_all` has
    /// removed it.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached.
    pub async fn remember(&self) -> Result<(), Error> {
        let mark = marker_key(&self.to_memcached.addresses);
        match self.cluster.get(&[&mark]).await?.is_empty() {
            true => self.cluster.set(mark, "").await,
            false => Ok(()),
        }
    }

    /// Waits for in-flight requests to finish and stops forwarding. Each connection is closed at
    /// its next request.
    pub async fn stop(&self) {
        *self.upstream.write().await = Upstream::Nothing;
    }

    /// Returns the hosts that are connected directly to the memcached server, excluding this host.
    ///
    /// # Errors
    /// Fails if the memcached server does not list its connections.
    pub async fn others(&self) -> Result<BTreeSet<IpAddr>, Error> {
        let stats = self.memcached.stats("conns").await?;
        let addresses = stats.iter().filter(|(name, _)| name.ends_with(":addr"));
        // An address looks like `tcp:10.0.0.7:51034`. Entries with the memcached server's own port
        // are listeners.
        let remote = addresses.filter_map(|(_, at)| at.split_once(':')?.1.parse().ok());
        let port = self.to_memcached.addresses[0].port();
        let hosts =
            remote.filter(|at: &SocketAddr| at.port() != port).map(|at| at.ip().to_canonical());
        Ok(hosts.filter(|host| *host != self.local_ip).collect())
    }

    /// Returns the backend for `upstream`.
    fn backend(&self, upstream: Upstream) -> std::io::Result<&Backend> {
        match upstream {
            Upstream::Memcached => Ok(&self.to_memcached),
            Upstream::Cluster => Ok(&self.to_cluster),
            Upstream::Nothing => Err(std::io::ErrorKind::NotConnected.into()),
        }
    }
}

/// Checks that clients can log in to the cluster in the same way as to the memcached server, if
/// they log in at all. Returns the local address that this host uses to reach the memcached server.
async fn check_logins(
    memcached: &Backend,
    cluster: &Backend,
    cluster_asks: bool,
) -> Result<IpAddr, String> {
    let checked = memcached.check().await.map_err(|why| format!("the memcached {why}"))?;
    let at = memcached.addresses[0];
    let lb = cluster.addresses[0];
    if !checked.asks_for_login {
        return match cluster_asks {
            true => Err(format!(
                "the load balancer at {lb} demands a login, which the clients of the memcached do \
                 not have: start it without --auth-file"
            )),
            false => Ok(checked.local_ip),
        };
    }

    // Find a configured login that the memcached server accepts.
    let mut accepted =
        Err(format!("the memcached at {at} demands a login: give one with --from-login"));
    for login in memcached.access.logins() {
        let logged_in = memcached.connect(Some(&login)).await.map(|_| login);
        accepted =
            logged_in.map_err(|error| format!("cannot log in at the memcached at {at}: {error}"));
        if accepted.is_ok() {
            break;
        }
    }
    let login = accepted?;
    // Try the login only if the cluster requires one. A memcached login has the form of a `set`
    // command, so a port that requires no login would store the credentials as an item.
    if !cluster_asks || cluster.connect(Some(&login)).await.is_err() {
        return Err(format!(
            "the load balancer at {lb} does not have the users of the memcached, whose clients log \
             in: start the cluster with the same file, as --auth-file"
        ));
    }
    Ok(checked.local_ip)
}

/// Rejects a cluster that already has items. They would be mixed with the memcached server's items,
/// and after an interrupted run they may be outdated.
async fn check_empty(cluster: &Cluster) -> Result<(), String> {
    match transfer::count(cluster).await {
        Ok(None | Some(0)) => Ok(()),
        Ok(Some(items)) => Err(format!(
            "the cluster has {items} items: it must be empty before the memcached's items \
                 are copied to it. If clients were already switched to the cluster, do not \
                 flush it; give them the address of a load balancer instead"
        )),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the key of the marker item. The marker is stored in the cluster and records that this
/// memcached server's clients have been switched. Without it, a second run would start over with
/// the old items. The key's suffix protects the item from eviction.
fn marker_key(memcached_at: &[SocketAddr]) -> String {
    migration_mark(memcached_at[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn copy_waits_after_failed_round() {
        let nowhere = || Cluster::with_servers(Vec::new(), Options::default());
        let migration = Migration {
            memcached: nowhere(),
            cluster: nowhere(),
            to_memcached: Backend::default(),
            to_cluster: Backend::default(),
            asks_for_login: false,
            local_ip: Ipv4Addr::UNSPECIFIED.into(),
            upstream: RwLock::new(Upstream::Memcached),
            changed: Mutex::new(DirtyKeys::everything()),
            failed_at: Mutex::default(),
            evicted: Mutex::default(),
        };
        migration.copy().await.unwrap_err();
        let failed = Instant::now();
        migration.switch(|_| {}).await.unwrap_err();
        assert!(failed.elapsed() >= RETRY_DELAY);
    }
}
