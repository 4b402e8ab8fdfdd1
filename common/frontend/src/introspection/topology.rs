//! A connection's view of the nodes and the shards: for `CLUSTER`, `ROLE` and `INFO`, and for
//! redirections.
//!
//! Clients see the nodes through two types. A `Shard` lists the nodes of this cluster as one master
//! and its replicas, even if the cluster is not sharded. A `Topology` lists the nodes and slots of
//! all shards for `CLUSTER`, and presents an unsharded cluster as a single shard. Only
//! `Registration::is_shard` tells whether the cluster really is part of a sharded deployment.
//!
//! Clients see the shards only if `cluster-clients` is on. Otherwise the load balancer forwards
//! their requests, and the deployment looks like a single Redis.
//!
//! Servers do not know how a client is connected, so their `MOVED` errors have the owner's client
//! address. The client's node replaces it with the address that fits the connection.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use model::commands::Spec;
use model::commands::draft::check_slots;
use model::message::TopicKind;
use model::request::Request;
use model::settings::ClusterSettings;
use model::shards::{Announcement, ImportStage, Layout, ShardId, slot_of};
use model::transaction::Reply;
use protocol::Replies;
use protocol::resp::parse::Command;
use protocol::resp::{Naming, Shard, ShardHealth, Topology, scan};

use super::Registration;

/// Provides the other nodes that a port's clients can fail over to.
pub trait ShardSource: Debug + Send + Sync {
    /// Returns this cluster's master and replicas, as reported by `CLUSTER`, `ROLE` and `INFO`.
    fn shard(&self) -> Shard;

    /// Returns `recorded`, the layout in the cluster's settings, with the latest known hosts of all
    /// shards.
    fn current_layout(&self, recorded: &Layout) -> Layout;

    /// Returns the health of each shard.
    fn shard_health(&self) -> BTreeMap<ShardId, ShardHealth>;

    /// Returns the announcement of the host with the given client address, or `None` if only the
    /// recorded layout may know that host.
    fn announcement_of(&self, client: SocketAddr) -> Option<Announcement>;
}

impl Registration {
    /// Returns this cluster's master and replicas. Without a `ShardSource`, the node lists only
    /// itself, under the address that the client connected to.
    pub(crate) fn shard(&self) -> Shard {
        if let Some(source) = &self.shard_source {
            return source.shard();
        }
        let on_loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, self.counters.tcp_port() as u16));
        let own = self.client.local_address.parse().unwrap_or(on_loopback);
        Shard::single_node(SocketAddr::new(own.ip().to_canonical(), own.port()))
    }

    /// Returns whether the cluster is one shard of a sharded deployment.
    #[inline]
    pub(crate) fn is_shard(&self) -> bool {
        self.access.is_shard()
    }

    /// Returns whether the cluster has only database 0. That applies to a vacant cluster, and to a
    /// shard of release 1.1.0 until its upgrade is complete.
    pub(crate) fn lacks_databases(&self) -> bool {
        self.is_shard() && {
            let settings = self.access.settings();
            settings.is_vacant() || settings.shard_layout().is_some_and(|it| !it.forwards())
        }
    }

    /// Records that the client has completed a TLS handshake. A management command with the cluster
    /// key does that even on a port without a certificate, which does not count.
    pub(crate) fn note_tls(&self) {
        self.is_tls.store(self.access.has_tls(), Ordering::Relaxed);
    }

    /// Calls `act` with the naming of nodes that this client needs.
    pub(crate) fn with_naming<T>(&self, act: impl FnOnce(Naming<'_>) -> T) -> T {
        let settings = self.access.settings();
        let announcement_of = &|client: SocketAddr| {
            let latest = self.shard_source.as_ref().and_then(|it| it.announcement_of(client));
            let recorded = || {
                settings.shard_layout()?.current_members().find_map(|it| it.announcement_of(client))
            };
            latest.or_else(recorded).unwrap_or_default()
        };
        let is_tls = self.is_tls.load(Ordering::Relaxed);
        act(Naming { is_tls, preferred: self.access.endpoint_type(), announcement_of })
    }

    /// Returns the nodes and slots of all shards.
    pub(super) fn topology(&self) -> Topology {
        let shard = self.shard();
        let settings = self.access.settings();
        self.with_naming(|naming| match (settings.shard_layout(), &self.shard_source) {
            (None, _) => Topology::unsharded(&shard, naming),
            _ if settings.is_vacant() => {
                Topology::unsharded(&Shard { is_down: true, ..shard }, naming)
            }
            (Some(layout), None) => Topology::sharded(&shard, layout, &BTreeMap::new(), naming),
            (Some(layout), Some(source)) => {
                let layout = source.current_layout(layout);
                Topology::sharded(&shard, &layout, &source.shard_health(), naming)
            }
        })
    }

    /// Adapts the `MOVED` errors among a server's `replies` to `requests` to this client.
    #[inline]
    pub(crate) fn adapt_redirections(&self, requests: &[Request], replies: &mut Replies) {
        if scan::may_have_errors(replies) {
            self.with_naming(|naming| {
                scan::replace_errors(requests, replies, |error| naming.redirection(error));
            });
        }
    }

    /// Checks the keys of a command for the database `db` that is about to be queued in `MULTI`, so
    /// that a cluster client is redirected at once, as in Redis. `EXEC` checks the keys of all
    /// clients, against the newest layout.
    ///
    /// # Errors
    /// Returns the reply for a misrouted command.
    #[inline]
    pub(crate) fn check_queued(
        &self,
        db: u8,
        spec: &Spec,
        command: Command<'_>,
    ) -> Result<(), Reply> {
        if !self.is_shard() || db != 0 || spec.keys.is_empty() || !self.knows_users() {
            return Ok(());
        }
        let settings = self.access.settings();
        let Some(layout) = visible_layout(&settings) else { return Ok(()) };
        // This node's copy of the layout may lag behind an import, so leave such slots to `EXEC`.
        // Redirecting could send the client back to the shard that has just sent it here.
        let imported = layout.moves.import.as_ref().map(|import| &import.slots);
        let is_imported = |key: &&[u8]| imported.is_some_and(|slots| slots.contains(slot_of(key)));
        self.check_slots(layout, spec.keys_of(command.args()).filter(|key| !is_imported(key)))
    }

    /// Returns those of the shard channels `names` whose messages no longer reach this shard,
    /// because their slots belong to another one.
    pub(crate) fn moved_channels(&self, names: &BTreeSet<Bytes>) -> Vec<Bytes> {
        let settings = self.access.settings();
        let Some(layout) = visible_layout(&settings) else { return Vec::new() };
        let is_moved = |name: &&Bytes| !layout.holds(slot_of(name)) && !is_arriving(layout, name);
        names.iter().filter(is_moved).cloned().collect()
    }

    /// Checks that a subscriber of this port would receive all messages for the given topics.
    ///
    /// # Errors
    /// If `cluster-clients` is on, fails for shard channels of another shard. On a server's own
    /// port, which has no links to other shards, fails for all topics that other shards publish to.
    pub(crate) fn check_topics<'a>(
        &self,
        kind: TopicKind,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), Reply> {
        let settings = self.access.settings();
        match settings.shard_layout() {
            Some(layout) if kind == TopicKind::Shard && visible_layout(&settings).is_some() => {
                self.check_slots(layout, names.filter(|name| !is_arriving(layout, name)))
            }
            // Only a load balancer has a `shard_source`, so this is a server's own port.
            Some(layout) if self.shard_source.is_none() && !settings.is_vacant() => {
                let master = self.with_naming(|it| it.name(layout.own_member().hosts[0].client));
                Err(Reply::error(format!(
                    "ERR a server's own port does not receive the messages of other shards: \
                     subscribe at the load balancer, {}:{}",
                    master.host, master.port
                )))
            }
            _ => Ok(()),
        }
    }

    /// Like [`check_slots`], but adapts a redirection to this client.
    fn check_slots<'a>(
        &self,
        layout: &Layout,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), Reply> {
        check_slots(layout, keys).map_err(|error| match &error {
            Reply::Error(text) => {
                self.with_naming(|naming| naming.redirection(text)).map_or(error, Reply::error)
            }
            _ => error,
        })
    }
}

/// Returns the layout by which the clients of database 0 are redirected or refused, or `None` if
/// they need not know of any.
fn visible_layout(settings: &ClusterSettings) -> Option<&Layout> {
    settings.shard_layout().filter(|_| settings.serves_cluster_clients() || settings.is_vacant())
}

/// Returns whether the slot of `channel` is being moved to this shard and may be handed over at any
/// moment. Its previous owner may already redirect subscribers here, so this shard must accept them
/// instead of redirecting them back.
fn is_arriving(layout: &Layout, channel: &[u8]) -> bool {
    let import = layout.moves.import.as_ref().filter(|it| it.stage == ImportStage::Prepared);
    import.is_some_and(|import| import.slots.contains(slot_of(channel)))
}
