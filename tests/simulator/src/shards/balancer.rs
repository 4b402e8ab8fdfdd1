//! Simulates one load balancer of a shard, with the production balancer, forwarder, router and
//! client connections.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cluster::control::{Hello, LbState, ToServer};
use cluster::forward::{ForwardFrame, decode_forward};
use cluster::ids::ClusterId;
use cluster::shards::Greeting;
use frontend::Batch;
use lb::Balancer;
use lb::balancer::{Input, Output, Settings};
use lb::cluster::registry::LinkId;
use lb::cluster::saved_state::SavedState;
use lb::config::Policy;
use lb::routing::{Job, Path, Router};
use model::request::Request;
use raft::Time;

use super::forwarder::Forwarding;
use super::request::Pending;
use super::site::{HOSTS, Site};
use crate::client_port::{ClientPort, LbEnd};
use crate::control::TICK;
use crate::jobs::{self, Port};
use crate::oracle::Violation;
use crate::rng::Rng;

/// What a load balancer does on its link to a server.
pub(super) enum ToLink {
    Frame(Bytes),
    Message(Box<ToServer>),
    Close,
}

pub(super) struct LoadBalancer {
    /// Distinguishes this process from all other load balancers, including earlier ones on its host.
    pub(super) process: u32,
    /// The number of inputs that the balancer has handled. Its state changes only with this number.
    pub(super) inputs: u64,
    /// The connections of clients.
    pub(super) port: Port,
    /// What the port has written to its clients, and which connections it has closed.
    pub(super) to_clients: Vec<jobs::Output>,
    pub(super) to_links: Vec<(LinkId, ToLink)>,
    pub(super) forwarding: Forwarding,
    balancer: Balancer,
    routing: ClientPort,
    started_at: Time,
    /// The time since the start.
    pub(super) now: Duration,
}

impl LoadBalancer {
    pub(super) fn start(
        cluster: ClusterId,
        site: Site,
        host: usize,
        now_us: Time,
        rng: &mut Rng,
    ) -> LoadBalancer {
        let addresses = site.hosts()[host];
        let settings = Settings {
            name: format!("lb-{}", host + 1),
            pid: 0,
            client: addresses.client,
            peer: addresses.peer,
            http: None,
            expect: HOSTS,
            cluster_to_form: cluster,
            config_version: 1,
        };
        let saved = SavedState { cluster: Some(cluster), ..SavedState::default() };
        let mut balancer = Balancer::new(settings, saved);
        balancer.handle_port(true, None);
        balancer.handle_state(LbState::Live, false);
        let process = rng.between(1, u32::MAX.into()) as u32;
        let policy = *rng.pick(&[Policy::Leader, Policy::RoundRobin]);
        let mut started = LoadBalancer {
            process,
            inputs: 0,
            port: Port::new(process.into(), 0),
            to_clients: Vec::new(),
            to_links: Vec::new(),
            forwarding: Forwarding::new(process.into()),
            balancer,
            routing: ClientPort::with_router(Router::new(policy, rng.next())),
            started_at: now_us,
            now: Duration::ZERO,
        };
        started.handle(Input::Tick);
        started
    }

    pub(super) fn balancer(&self) -> &Balancer {
        &self.balancer
    }

    /// Sends one of the load balancer's own requests to its cluster.
    pub(super) fn submit(&mut self, request: Request) -> Pending {
        let (batch, pending) = Pending::batch(request);
        self.call(batch);
        pending
    }

    /// Advances the clock, and runs the timers and client connections that are due.
    pub(super) fn step(&mut self, now_us: Time) -> Result<(), Violation> {
        self.now = Duration::from_micros(now_us - self.started_at);
        if now_us.is_multiple_of(TICK) {
            self.handle(Input::Tick);
            self.with_router(|now, router| router.handle_tick(now));
            self.forwarding.tick(self.now);
        }
        if self.routing.router.poll_timeout().is_some_and(|due| due <= self.now) {
            self.with_router(|now, router| router.handle_timeout(now));
        }
        let mut outputs = Vec::new();
        self.port.turn(self.now, &mut outputs)?;
        for output in outputs {
            match output {
                jobs::Output::Call(batch) => self.call(batch),
                other => self.to_clients.push(other),
            }
        }
        let mut parts = Vec::new();
        self.forwarding.run_tasks(self.now, |part| parts.push(part));
        parts.into_iter().for_each(|part| self.call_own_cluster(part));
        Ok(())
    }

    /// Returns whether any server of the load balancer's own cluster can take requests.
    pub(super) fn has_route(&self) -> bool {
        self.routing.router.has_route()
    }

    pub(super) fn open_link(&mut self, link: LinkId, remote: SocketAddr, hello: Hello) {
        self.handle(Input::Opened { link, remote, hello });
        let end = self.routing.end_of(link, Rc::default(), usize::MAX, false);
        self.with_router(|_, router| router.handle_link_opened(link, end));
    }

    pub(super) fn lose_link(&mut self, link: LinkId) {
        self.with_router(|now, router| router.handle_link_closed(now, link));
        self.handle(Input::Closed { link, reason: "lost".to_owned() });
    }

    /// Handles a server's reply to the router.
    pub(super) fn handle_frame(&mut self, link: LinkId, frame: &Bytes) {
        self.with_router(|now, router| match decode_forward(frame) {
            Ok(ForwardFrame::Reply { number, reply }) => {
                router.handle_reply(now, link, number, reply);
            }
            Ok(ForwardFrame::Confirmation(it)) => router.handle_confirmation(now, link, it),
            Ok(ForwardFrame::Progress) => router.handle_progress(now, link),
            Ok(ForwardFrame::Syncing) => router.handle_syncing(now, link),
            other => panic!("a server sends {other:?} to a load balancer"),
        });
    }

    /// Handles a greeting on a link that this load balancer has opened.
    pub(super) fn handle_greeting(&mut self, greeting: Greeting) -> Result<(), String> {
        self.inputs += 1;
        self.balancer.handle_greeting(greeting, true)?;
        self.update_directory();
        Ok(())
    }

    /// See [`Balancer::reply_to_greeting`].
    pub(super) fn reply_to_greeting(&mut self, greeting: Greeting) -> Option<Greeting> {
        self.inputs += 1;
        let reply = self.balancer.reply_to_greeting(greeting)?;
        self.update_directory();
        Some(reply)
    }

    pub(super) fn handle(&mut self, input: Input) {
        self.balancer.handle_input(self.now, input);
        self.follow_balancer();
    }

    /// Passes the balancer's new state to the port and the router, and carries out its outputs.
    fn follow_balancer(&mut self) {
        self.inputs += 1;
        self.update_directory();
        let routes = self.balancer.routes();
        self.with_router(|now, router| router.handle_routes(now, routes));
        let (settings, are_newest) = self.balancer.cluster_settings();
        self.port.set_settings(settings, are_newest);
        while let Some(output) = self.balancer.poll_output() {
            match output {
                Output::Send { link, message } => {
                    self.to_links.push((link, ToLink::Message(message.into())));
                }
                Output::Close { link, .. } => self.to_links.push((link, ToLink::Close)),
                Output::Persist(_) => {
                    self.balancer.handle_input(self.now, Input::Persisted(Ok(())));
                }
                Output::Probe { .. } | Output::Log(_) | Output::Audit { .. } => {}
            }
        }
    }

    fn update_directory(&mut self) {
        if self.balancer.update_directory() {
            self.forwarding.set_directory(self.now, self.balancer.directory());
        }
    }

    fn call(&mut self, batch: Box<Batch>) {
        if let Some(batch) = self.forwarding.route(self.now, batch) {
            self.call_own_cluster(batch);
        }
    }

    pub(super) fn call_own_cluster(&mut self, batch: Box<Batch>) {
        if let Path::Routed(batch) = Path::<()>::of(batch, None) {
            let deadline = self.now + batch.time_left();
            self.advance_jobs(Some(Job::new(batch, deadline)));
        }
    }

    fn with_router(&mut self, act: impl FnOnce(Duration, &mut Router<LbEnd>)) {
        act(self.now, &mut self.routing.router);
        let answered = self.routing.router.poll_answered();
        self.advance_jobs(answered);
    }

    fn advance_jobs(&mut self, next: Option<Job>) {
        let (frames, _) = self.routing.proceed(self.now, next);
        self.to_links.extend(frames.into_iter().map(|(link, frame)| (link, ToLink::Frame(frame))));
    }
}
