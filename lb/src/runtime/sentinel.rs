//! What a load balancer tells Sentinel's clients.
//!
//! All sentinels name the [master](Master) that the leader has chosen.
//!
//! Some clients close their connections as soon as they hear of another master, and repeat what was
//! under way. So the master changes only once its client port has drained. Until then, no sentinel
//! answers: the old master refuses new connections, and the next one must not be named yet.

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

/// Clients ask their sentinel right after the drain has closed their connections. A port that closed
/// just then would reset their TLS handshakes, and redis-rb passes that error on to its program.
const LISTENS_AFTER_DRAIN: Duration = Duration::from_millis(500);

pub(super) struct Sentinel {
    own: SentinelInfo,
    views: watch::Sender<Option<SentinelView>>,
    port: AbortOnDropHandle<()>,
    name: String,
    others: BTreeSet<SentinelInfo>,
    /// The master that it has named last.
    named: SocketAddr,
    shard: Shard,
    master_watch: Option<MasterWatch>,
    is_draining: bool,
}

impl Sentinel {
    /// Serves `socket` for the load balancer whose client port is at `client`, and has this `config`.
    pub(super) fn start(
        socket: TcpListener,
        client: SocketAddr,
        config: &PortConfig,
    ) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let sentinel = SocketAddr::new(client.ip(), socket.local_addr()?.port());
        tracing::info!(%sentinel, "serving Sentinel's protocol");
        let (views, told) = watch::channel(None);
        let serving = serve_sentinel(socket.try_into()?, config.clone(), told);
        Ok(Sentinel {
            own: SentinelInfo { client, sentinel },
            views,
            port: AbortOnDropHandle::new(tokio::spawn(serving)),
            name: String::new(),
            others: BTreeSet::new(),
            named: client,
            shard: Shard::alone(client),
            master_watch: None,
            is_draining: false,
        })
    }

    pub(super) fn has_others(&self) -> bool {
        !self.others.is_empty()
    }

    pub(super) fn names_no_master(&self) -> bool {
        self.views.borrow().as_ref().is_some_and(|view| view.shard.is_down)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.own.sentinel
    }

    /// Takes what the balancer knows now. What it sees of the master goes to `inputs`.
    pub(super) fn update(&mut self, balancer: &Balancer, inputs: &mpsc::Sender<Input>) {
        let name = balancer.cluster_settings().0.get(SENTINEL_NAME);
        self.name = name.unwrap_or_else(|| default_of(SENTINEL_NAME).to_owned());
        self.shard = balancer.shard();
        let live = || balancer.registry().iter().filter(|entry| entry.contact == Contact::Live);
        // While it is cut off, it remembers that there are others.
        if live().next().is_some() {
            let reported = live().flat_map(|entry| &entry.report.sentinels);
            // One that serves only its own host is of no use to the clients of another.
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
            self.named = master;
        }
        match balancer.master() {
            _ if self.is_draining => {}
            Master::At(_) => self.tell(false, false),
            Master::Undecided => self.hold(),
            // Lettuce ignores `s_down`. It asks the next sentinel only if this one turns it away.
            Master::Unknown => self.tell(true, !self.others.is_empty()),
        }
    }

    /// The client port begins to drain.
    pub(super) fn handle_drain(&mut self) {
        self.is_draining = true;
        self.hold();
    }

    /// The client port has drained. Its clients move, unless the next process waits for them.
    pub(super) async fn end(mut self) {
        if handover::stays_open(self.own.client.port()) {
            self.tell(false, false);
        } else {
            self.shard.replicas.remove(&self.own.client);
            // No leader has named another one. It would be the first, too.
            if self.named == self.own.client {
                self.named = self.others.first().map_or(self.named, |other| other.client);
            }
            // Redisson takes no close for an answer: it waits for its timeout, and only then asks
            // another sentinel. So this one answers as long as it listens, if it knows a master.
            self.tell(false, self.shard.is_down || self.named == self.own.client);
            tokio::time::sleep(LISTENS_AFTER_DRAIN).await;
        }
        drop(self.views);
        // The process ends, whatever has become of the port.
        let _ = self.port.await;
    }

    /// Lets clients wait for the next view.
    fn hold(&self) {
        self.views.send_if_modified(|view| view.take().is_some());
    }

    fn tell(&self, is_down: bool, turns_away: bool) {
        let mut shard = Shard { master: self.named, is_down, ..self.shard.clone() };
        shard.replicas.remove(&self.named);
        let view = Some(SentinelView {
            name: self.name.clone(),
            own: self.own.sentinel,
            shard,
            turns_away,
            others: self.others.iter().map(|other| other.sentinel).collect(),
        });
        if *self.views.borrow() != view {
            self.views.send_replace(view);
        }
    }
}
