//! Runs the client ports on servers and load balancers. A port pauses, stops and exits together
//! with its node.

use std::fmt;
use std::time::Duration;

use frontend::Batch;
use frontend::connection::Ending;
use raft::NodeId;
use replica::control::Input;

use super::client::Role;
use super::finish::Phase;
use super::port::{Output, Port};
use crate::control::micros;
use crate::event::Event;
use crate::faults::Fault;
use crate::oracle::Violation;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

/// Most turns of a port at one moment.
const MOST_TURNS: usize = 200;

/// A server or a load balancer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Node {
    Host(usize),
    Lb(usize),
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Node::Host(host) => write!(f, "h{host}"),
            Node::Lb(lb) => write!(f, "lb-{}", lb + 1),
        }
    }
}

/// An event of a run with queues and channels.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Due {
    /// The next turn of a client.
    Client(usize),
    /// The clients with caches hear of a write from its writer, and race its invalidation.
    Told,
    /// A host, or else a load balancer, ends while a pop is under way.
    Crash(Option<usize>),
    /// A pop arrives that its port has given up.
    LatePop,
    /// A timeout of a port.
    Timeout,
    /// A host learns that its link to this peer has lost requests or their answers.
    LinkLost(usize, NodeId),
}

impl World {
    /// Begins a round.
    pub(crate) fn wake_jobs(&mut self) {
        self.jobs.finish.phase = Phase::Working;
        for (number, client) in self.jobs.clients.iter_mut().enumerate() {
            client.is_done = false;
            self.clients.history.jobs.is_kept = true;
            self.clients.history.jobs.counts.runs = 1;
            self.queue.push(self.now, Event::Jobs(Due::Client(number), self.round));
        }
    }

    pub(crate) fn handle_due(&mut self, due: Due, round: u32) {
        let is_over = round != self.round || self.jobs.finish.phase == Phase::Over;
        match due {
            Due::Client(number) if !is_over => self.act(number),
            Due::LinkLost(host, peer) => self.give(host, Input::LinkLost(peer)),
            Due::Crash(host) if !self.healed => self.crash_during_pop(host),
            Due::LatePop if !self.healed => self.deliver_late_pop(),
            Due::Told if !is_over => self.tell_cachers(),
            Due::Client(_) | Due::Told | Due::Crash(_) | Due::LatePop | Due::Timeout => {}
        }
    }

    fn crash_during_pop(&mut self, host: Option<usize>) {
        let fault = if host.is_some() { Fault::Crash } else { Fault::LbLoss };
        if !self.allowed.and(self.plan.faults).has(fault) {
            return;
        }
        self.steady.begin_anew(self.now);
        let rng = &mut Rng::new(self.plan.seed, self.now);
        let length = rng.around(self.plan.fault_length).max(5_000);
        match host {
            Some(host) => self.crash(host, length),
            None => self.end_lb(length, rng),
        }
    }

    /// Lets the ports react to the last event.
    pub(crate) fn run_ports(&mut self) {
        self.release_follow_up();
        let mut next = self.jobs.ports.keys().next().copied();
        while let Some(node) = next {
            next = self.jobs.ports.keys().find(|other| **other > node).copied();
            if let Err(violation) = self.run_port(node) {
                return self.out.watch.fail(violation);
            }
        }
    }

    /// The nodes that a client chooses from. A load balancer has the weight of three servers.
    pub(super) fn listening_nodes(&self) -> Vec<Node> {
        let lbs = (0..self.lbs.len()).flat_map(|lb| [Node::Lb(lb); 3]);
        self.members().map(Node::Host).chain(lbs).filter(|node| self.takes_clients(*node)).collect()
    }

    pub(super) fn takes_clients(&self, node: Node) -> bool {
        self.state_of(node).is_some_and(|(_, stops)| !stops)
    }

    pub(super) fn connect(&mut self, client: usize, node: Node) {
        let Some((life, _)) = self.state_of(node) else { return };
        let port = self.jobs.ports.entry(node).or_insert_with(|| {
            self.jobs.opened += 1;
            let port = Port::new(self.jobs.opened, life);
            port.inherit(self.jobs.unsent.remove(&node).unwrap_or_default());
            port
        });
        port.accept(client);
    }

    /// The life of a running node, and whether it stops.
    fn state_of(&self, node: Node) -> Option<(u32, bool)> {
        Some(match node {
            Node::Host(it) => (self.hosts[it].life, self.hosts[it].process.as_ref()?.ports.closed),
            Node::Lb(it) => (self.lbs[it].life, self.lbs[it].port.as_ref()?.stops.is_some()),
        })
    }

    fn run_port(&mut self, node: Node) -> Result<(), Violation> {
        let now = Duration::from_micros(self.now);
        let mut outputs = Vec::new();
        for _ in 0..MOST_TURNS {
            let state = self.state_of(node);
            let Some(port) = self.jobs.ports.get_mut(&node) else { return Ok(()) };
            let Some((_, stops)) = state.filter(|(life, _)| *life == port.life) else {
                Vec::from_iter(port.clients()).into_iter().for_each(|it| self.hang_up(it));
                let unsent = self.jobs.ports.remove(&node).map(Port::end);
                self.jobs.unsent.insert(node, unsent.unwrap_or_default());
                return Ok(());
            };
            if stops {
                port.stop(now, matches!(node, Node::Lb(_)));
            }
            if matches!(node, Node::Host(host) if self.hosts[host].paused) {
                port.paused_at = self.now;
                return Ok(());
            }
            if !port.turn(now, &mut outputs)? {
                let at = port.timeout().map_or(Micros::MAX, micros);
                if at < port.queued_at || port.queued_at <= self.now {
                    port.queued_at = at;
                    if at < Micros::MAX {
                        self.queue.push(at, Event::Jobs(Due::Timeout, self.round));
                    }
                }
                return self.check_caches(node);
            }
            outputs.drain(..).try_for_each(|output| self.carry_out(node, output))?;
        }
        Err(Violation::new("nothing is repeated at full speed", format!("the port of {node}")))
    }

    fn carry_out(&mut self, node: Node, output: Output) -> Result<(), Violation> {
        match output {
            Output::Call(batch) => self.call(node, batch),
            Output::Written(client, text) => self.receive(client, &text)?,
            Output::Unknown(client) => {
                if let Role::Worker(worker) = &self.jobs.clients[client].role {
                    worker.note_lost_reply(&mut self.clients.history.jobs);
                }
            }
            Output::Closed(client, Ending::Lingering) if self.may_hear_of_outage(client) => {
                self.hang_up(client);
            }
            Output::Closed(client, ending) if self.takes_clients(node) => {
                let what = format!("{node} closes that of j{client}: {ending:?}");
                return Err(Violation::new("a connection is closed only for a reason", what));
            }
            Output::Closed(client, _) => self.hang_up(client),
        }
        Ok(())
    }

    fn call(&mut self, node: Node, batch: Box<Batch>) {
        self.fingerprint(13, batch.requests.len());
        self.clients.history.jobs.counts.follow_ups += u64::from(batch.follows.is_some());
        self.out.watch.trace.note(|| {
            let transactions = batch.requests.iter().filter_map(|it| it.transaction());
            match batch.requests.iter().find_map(|it| it.poll()) {
                Some(poll) => format!("{node} calls {poll:?}"),
                None => {
                    format!("{node} calls {:?}", Vec::from_iter(transactions.map(|it| it.body())))
                }
            }
        });
        let rng = &mut Rng::new(self.plan.seed, self.now);
        if batch.needs_outcome() && rng.chance(60) {
            let host = if let Node::Host(host) = node { Some(host) } else { None };
            let at = self.now + rng.below(5 * self.plan.network.latency + 2 * self.plan.sync);
            self.queue.push(at, Event::Jobs(Due::Crash(host), self.round));
        }
        if self.delay_pop(&batch, rng) {
            return;
        }
        match node {
            Node::Host(host) => self.give_batch(host, batch),
            Node::Lb(lb) => self.call_lb(lb, batch, None),
        }
    }
}
