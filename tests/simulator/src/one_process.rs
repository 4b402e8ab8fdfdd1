//! Simulates hosts that run `store redis-server`, where load balancer N shares a process with
//! server N.
//!
//! - The router passes batches to the local server without encoding a frame. If that server is the
//!   only one, batches bypass the router.
//! - A crash takes down both nodes. The load balancer restarts first, so clients wait while the
//!   server loads its data.
//! - If the server stops or fails by itself, its load balancer keeps running.
//!
//! A batch that bypasses the router must still follow the router's rules. Its client must not
//! notice the server's exit unless a write may have been executed.

use cluster::forward::{BatchReply, ForwardReply, Rejection, WriteIds};
use frontend::Batch;
use lb::cluster::registry::LinkId;
use lb::routing::{Job, Path};
use model::request::Request;
use model::response::Refusal;
use replica::control::Input;

use crate::answers::is_refusal;
use crate::client_port::Slip;
use crate::event::Event;
use crate::faults::Fault;
use crate::jobs::Node;
use crate::plan::Plan;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::routing::Way;
use crate::world::World;

/// Requests from a router to the server in its process.
pub(crate) struct Sending {
    pub(crate) link: LinkId,
    pub(crate) number: u64,
    pub(crate) ids: WriteIds,
    pub(crate) requests: Vec<Request>,
    pub(crate) bytes: usize,
    pub(crate) layout_version: u64,
}

/// What passes between the two nodes of a process.
pub(crate) enum Handoff {
    Requests(Sending),
    Receipt(LinkId, u64, ForwardReply),
    Answer(LinkId, u64, BatchReply),
}

impl Plan {
    /// Whether load balancers share the processes of servers in this run.
    pub(crate) fn has_one_process(&self) -> bool {
        let permille = if self.servers == 1 { 800 } else { 250 };
        self.lbs > 0 && self.slow.is_none() && Rng::new(self.seed, 401).chance(permille)
    }
}

impl World {
    /// Whether the server and the load balancer with this number are one process.
    pub(crate) fn shares_process(&self, node: usize) -> bool {
        node < self.lbs.len().min(self.hosts.len()) && self.plan.has_one_process()
    }

    /// Ends the load balancer in the process of a server that crashes, and is away for `down`.
    pub(crate) fn crash_together(&mut self, host: usize, down: Micros) {
        if self.shares_process(host) && self.hosts[host].process.is_some() {
            let length = Rng::new(self.plan.seed, self.now).below(down + 1);
            self.lose_lb(host, length, false);
        }
    }

    /// Gives a batch to the client port of a load balancer.
    pub(crate) fn call_lb(&mut self, lb: usize, batch: Box<Batch>, slip: Option<&Slip>) {
        let is_alone = self.shares_process(lb)
            && self.control.is_linked(lb, lb)
            && self.hosts[lb].process.as_ref().is_some_and(|it| it.replica.is_alone());
        match Path::of(batch, is_alone.then_some(lb)) {
            Path::Direct(host, batch) => {
                // The server's bounds apply to it, and not the router's.
                slip.into_iter().for_each(Slip::release);
                self.stop_before(host, &batch);
                self.give(host, Input::Client(batch));
            }
            Path::Routed(batch) => {
                let deadline = self.lb_time(lb) + batch.time_left();
                self.proceed(lb, Some(Job::new(batch, deadline)));
            }
            Path::Returned => {}
        }
    }

    /// May ask a lone server to stop in the turn in which it gets this direct batch. A stop at a
    /// random time rarely meets one, and hardly ever a pop.
    fn stop_before(&mut self, host: usize, batch: &Batch) {
        let mut rng = Rng::new(self.plan.seed ^ self.fingerprint, 402);
        if !self.healed
            && self.allowed.has(Fault::Stop)
            && rng.chance(if batch.needs_outcome() { 200 } else { 5 })
            && let Some(process) = &mut self.hosts[host].process
        {
            process.stays_away = rng.around(self.plan.fault_length);
            process.inbox.push(Input::Stop.into());
            self.steady.begin_anew(self.now);
            self.out.watch.trace.note(|| format!("h{host} is asked to stop before that batch"));
        }
    }

    /// Whether the lone server behind this port has ended since then. Its direct writes have no
    /// ids, so the outcome of one that it had logged is unknown.
    pub(crate) fn has_lost_lone_server(&self, node: Node, since: Micros) -> bool {
        matches!(node, Node::Lb(lb) if self.shares_process(lb) && self.hosts[lb].ended_alone_at >= Some(since))
    }

    /// Passes on what the server of a process has for its load balancer.
    pub(crate) fn settle_in_process(&mut self, host: usize) {
        for handoff in std::mem::take(&mut self.out.handoffs) {
            self.queue.push(self.now, Event::Handoff(host, handoff.into()));
        }
        if self.lbs.get(host).and_then(|it| it.port.as_ref()).is_some_and(|it| it.has_answers()) {
            self.queue.push(self.now, Event::Routing(Way::Answered(host)));
        }
    }

    pub(crate) fn hand_off(&mut self, node: usize, handoff: Handoff) {
        self.fingerprint(14, node);
        match handoff {
            Handoff::Requests(sending) => self.forward_directly(node, sending),
            Handoff::Receipt(link, number, reply) => {
                self.with_router(node, |now, router| router.handle_reply(now, link, number, reply));
            }
            Handoff::Answer(link, number, answer) => {
                self.with_router(node, |_, router| {
                    router.handle_direct_reply(link, number, answer);
                });
            }
        }
    }

    fn forward_directly(&mut self, host: usize, sending: Sending) {
        let Sending { link, number, ids, .. } = sending;
        if !self.control.link(link).is_some_and(|it| it.host_end) {
            return;
        }
        self.out.watch.trace.note(|| format!("h{host} is handed {ids:?}: {:?}", sending.requests));
        match &self.hosts[host].process {
            Some(process) => {
                let batch = process.ports.handed_batch(sending);
                self.give(host, Input::Direct { link: link.0, number, ids, batch });
            }
            None => self.reject(link, number, Rejection::NotLeader),
        }
    }

    /// Checks the answer of a load balancer.
    pub(crate) fn check_direct(&mut self, lb: usize, batch: u64, answer: &[u8]) {
        let mut lines = answer.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
        if self.shares_process(lb)
            && self.lbs[lb].port.as_ref().is_some_and(|port| port.stops.is_none())
            && lines.any(|line| is_refusal(line, Refusal::ShuttingDown))
        {
            let what = format!("lb-{} passes its server's stop on to batch {batch}", lb + 1);
            self.fail("a direct batch is repeated like a routed one", what);
        }
    }
}
