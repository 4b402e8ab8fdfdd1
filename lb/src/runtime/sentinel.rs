//! Decides what a load balancer tells Redis Sentinel clients.
//!
//! All sentinels report the [master](Master) that the leader has chosen.
//!
//! Some clients close their connections as soon as they learn of a new master, and resend the
//! requests that were in flight. The master therefore changes only after its client port has
//! drained. Until then no sentinel replies, because the old master refuses new connections and the
//! new master must not be announced yet.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use base::os::handover;
use cluster::control::SentinelInfo;
use frontend::{PortConfig, serve_sentinel};
use model::settings::{SENTINEL_NAME, default_of};
use protocol::resp::{SentinelView, Shard};
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use super::master_watch::MasterWatch;
use crate::balancer::{Balancer, Input, Master};
use crate::cluster::registry::Contact;

/// How long the Sentinel port stays open after the client port has drained.
///
/// Clients query their sentinel right after the drain closes their connections. Closing the port at
/// that moment would reset their TLS handshakes, and redis-rb passes that error on to the
/// application.
const LINGER_AFTER_DRAIN: Duration = Duration::from_millis(500);

/// Runs the Sentinel port and keeps its view of the load balancers up to date.
pub(super) struct Sentinel {
    own: SentinelInfo,
    /// What the port tells clients. While this is `None`, clients wait for a reply.
    views: watch::Sender<Option<SentinelView>>,
    port: AbortOnDropHandle<()>,
    /// The name under which clients ask for the master.
    name: String,
    others: BTreeSet<SentinelInfo>,
    /// The most recently announced master.
    last_master: SocketAddr,
    shard: Shard,
    master_watch: Option<MasterWatch>,
    is_draining: bool,
}

impl Sentinel {
    /// Starts serving Sentinel's protocol on `socket`. `client` and `config` are the address and
    /// configuration of this load balancer's client port.
    pub(super) fn start(
        socket: TcpListener,
        client: SocketAddr,
        config: &PortConfig,
    ) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let sentinel = SocketAddr::new(client.ip(), socket.local_addr()?.port());
        tracing::info!(%sentinel, "serving Sentinel's protocol");
        let (views, view_receiver) = watch::channel(None);
        let serving = serve_sentinel(socket.try_into()?, config.clone(), view_receiver);
        Ok(Sentinel {
            own: SentinelInfo { client, sentinel },
            views,
            port: AbortOnDropHandle::new(tokio::spawn(serving)),
            name: String::new(),
            others: BTreeSet::new(),
            last_master: client,
            shard: Shard::single_node(client),
            master_watch: None,
            is_draining: false,
        })
    }

    pub(super) fn has_others(&self) -> bool {
        !self.others.is_empty()
    }

    pub(super) fn reports_master_down(&self) -> bool {
        self.views.borrow().as_ref().is_some_and(|view| view.shard.is_down)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.own.sentinel
    }

    /// Updates the sentinel from the balancer's current state. Observations about the master's
    /// process are sent to `inputs`.
    pub(super) fn update(&mut self, balancer: &Balancer, inputs: &mpsc::Sender<Input>) {
        let name = balancer.cluster_settings().0.get(SENTINEL_NAME);
        self.name = name.unwrap_or_else(|| default_of(SENTINEL_NAME).to_owned());
        self.shard = balancer.shard_for_clients();
        let live = || balancer.registry().iter().filter(|entry| entry.contact == Contact::Live);
        // While no server is in contact, keep the last known list of other sentinels.
        if live().next().is_some() {
            let reported = live().flat_map(|entry| &entry.report.sentinels);
            // A sentinel that is bound to loopback is useless to clients on other hosts.
            let is_reached =
                |at: SocketAddr| !at.ip().is_loopback() || self.own.client.ip().is_loopback();
            let others =
                reported.filter(|it| it.client != self.own.client && is_reached(it.client));
            self.others = others.copied().collect();
        }
        let to_watch = balancer.master_to_watch();
        if self.master_watch.as_ref().map(|watch| watch.client) != to_watch {
            let master = self.others.iter().find(|other| Some(other.client) == to_watch);
            self.master_watch = master.map(|master| MasterWatch::start(*master, inputs.clone()));
        }
        if let Master::At(master) = balancer.master() {
            self.last_master = master;
        }
        match balancer.master() {
            _ if self.is_draining => {}
            Master::At(_) => self.publish_view(false, false),
            Master::Undecided => self.withdraw_view(),
            // The Lettuce client ignores the `s_down` flag, which marks the master as down. It only
            // asks the next sentinel if this one turns it away, so do that if there is another
            // sentinel.
            Master::Unknown => self.publish_view(true, !self.others.is_empty()),
        }
    }

    /// Called when the client port starts to drain.
    pub(super) fn handle_drain(&mut self) {
        self.is_draining = true;
        self.withdraw_view();
    }

    /// Shuts the sentinel down after the client port has drained. Clients are redirected to another
    /// master, unless a successor process takes over the port.
    pub(super) async fn shut_down(mut self) {
        if handover::stays_open(self.own.client.port()) {
            self.publish_view(false, false);
        } else {
            self.shard.replicas.remove(&self.own.client);
            // No leader has chosen a new master, so pick the first of the others, as the leader
            // would.
            if self.last_master == self.own.client {
                self.last_master =
                    self.others.first().map_or(self.last_master, |other| other.client);
            }
            // Redisson does not react to a closed connection: it waits for its timeout before it
            // asks another sentinel. So keep replying while the port is open, provided that a
            // master is known.
            self.publish_view(false, self.shard.is_down || self.last_master == self.own.client);
            tokio::time::sleep(LINGER_AFTER_DRAIN).await;
        }
        drop(self.views);
        // The process is exiting, so the result of the port's task does not matter.
        let _ = self.port.await;
    }

    /// Withdraws the current view, so that clients wait for the next one.
    fn withdraw_view(&self) {
        self.views.send_if_modified(|view| view.take().is_some());
    }

    /// Publishes the current view. `is_down` marks the master as down, and `rejects_clients` makes
    /// the port turn clients away, so that they ask another sentinel.
    fn publish_view(&self, is_down: bool, rejects_clients: bool) {
        let mut shard = Shard { master: self.last_master, is_down, ..self.shard.clone() };
        shard.replicas.remove(&self.last_master);
        let view = Some(SentinelView {
            name: self.name.clone(),
            own: self.own.sentinel,
            shard,
            rejects_clients,
            others: self.others.iter().map(|other| other.sentinel).collect(),
        });
        if *self.views.borrow() != view {
            self.views.send_replace(view);
        }
    }
}
