//! What a load balancer tells Sentinel's clients.
//!
//! All load balancers serve the same data, so they need not agree on one master. Each names itself.
//! Clients keep to the sentinel that has answered, so they move only when theirs fails, and never back.
//!
//! Some clients close their connections as soon as they hear of another master, and repeat what was
//! under way. So a load balancer that stops says nothing until its client port has drained. Even then
//! it answers no question: a client that kept it as its sentinel would move back after its next start.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use common::cluster::control::SentinelInfo;
use common::os::handover;
use common::port::{PortConfig, serve_sentinel};
use common::protocol::resp::SentinelView;
use model::settings::{SENTINEL_NAME, default_of};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::balancer::Balancer;
use crate::cluster::registry::Contact;
use crate::routing::Routes;

/// After so long without a way to a leader, clients are left to other sentinels. An election is
/// shorter.
const DOWN_AFTER: Duration = Duration::from_secs(3);

/// Clients ask their sentinel right after the drain has closed their connections. A port that closed
/// just then would reset their TLS handshakes, and redis-rb passes that error on to its program.
const LISTENS_AFTER_DRAIN: Duration = Duration::from_millis(500);

pub(super) struct Sentinel {
    own: SentinelInfo,
    views: watch::Sender<Option<SentinelView>>,
    port: AbortOnDropHandle<()>,
    name: String,
    others: BTreeSet<SentinelInfo>,
    had_leader_at: Duration,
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
            had_leader_at: Duration::ZERO,
            is_draining: false,
        })
    }

    pub(super) fn has_others(&self) -> bool {
        !self.others.is_empty()
    }

    pub(super) fn names_no_master(&self) -> bool {
        self.views.borrow().as_ref().is_some_and(|view| view.is_down)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.own.sentinel
    }

    /// Takes what the balancer knows now.
    pub(super) fn update(&mut self, now: Duration, balancer: &Balancer, routes: &Routes) {
        if routes.leader.is_some() || !routes.servers.is_empty() {
            self.had_leader_at = now;
        }
        let name = balancer.cluster_settings().0.get(SENTINEL_NAME);
        self.name = name.unwrap_or_else(|| default_of(SENTINEL_NAME).to_owned());
        let live = balancer.registry().iter().filter(|entry| entry.contact == Contact::Live);
        let reported = live.flat_map(|entry| &entry.report.sentinels);
        // One that serves only its own host is of no use to the clients of another.
        let is_reached =
            |at: SocketAddr| !at.ip().is_loopback() || self.own.client.ip().is_loopback();
        let others = reported.filter(|it| it.client != self.own.client && is_reached(it.client));
        self.others = others.copied().collect();
        if !self.is_draining {
            self.tell(Some(self.own.client).filter(|_| now < self.had_leader_at + DOWN_AFTER));
        }
    }

    /// The client port begins to drain.
    pub(super) fn handle_drain(&mut self) {
        self.is_draining = true;
        self.views.send_replace(None);
    }

    /// The client port has drained. Its clients move, unless the next process waits for them.
    pub(super) async fn end(self) {
        if handover::stays_open(self.own.client.port()) {
            self.tell(Some(self.own.client));
        } else {
            self.tell(self.others.first().map(|other| other.client));
            tokio::time::sleep(LISTENS_AFTER_DRAIN).await;
        }
        drop(self.views);
        // The process ends, whatever has become of the port.
        let _ = self.port.await;
    }

    fn tell(&self, master: Option<SocketAddr>) {
        let view = Some(SentinelView {
            name: self.name.clone(),
            own: self.own.sentinel,
            master: master.unwrap_or(self.own.client),
            is_down: master.is_none(),
            is_stopping: self.is_draining && master != Some(self.own.client),
            others: self.others.iter().map(|other| other.sentinel).collect(),
        });
        if *self.views.borrow() != view {
            self.views.send_replace(view);
        }
    }
}
