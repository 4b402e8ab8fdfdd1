//! Runs the production load balancer state machine with a simulated disk, links and clock.
//!
//! The load balancers also form the cluster in runs with the `lb-loss` fault. They crash, often
//! during cluster formation, and may lose their files. A load balancer that has lost its files is
//! restarted only when a member can report to it within a second, because it could otherwise found
//! a second cluster. Servers may also crash while joining, before they have recorded the join.
//!
//! Despite these faults, a data directory must never have two ids at once, an id must never belong
//! to two directories, and a host must never belong to two clusters.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::control::LbState;
use cluster::ids::{ClusterId, FolderId};
use lb::Balancer;
use lb::balancer::{Input, Output, Settings};
use lb::cluster::saved_state::SavedState;

use crate::client_port::ClientPort;
use crate::clients::Answer;
use crate::control::micros;
use crate::event::Event;
use crate::jobs::Node;
use crate::plan::Plan;
use crate::queue::Micros;
use crate::world::World;

/// A server must answer at its address within this time.
const PROBE: Micros = 3_000_000;

/// A load balancer that cannot start yet is tried again after this time.
const RETRY: Micros = 50_000;

/// A load balancer, running or not.
#[derive(Default)]
pub(crate) struct Lb {
    pub(crate) balancer: Option<Balancer>,
    /// Present while the balancer runs.
    pub(crate) port: Option<ClientPort>,
    pub(crate) started_at: Micros,
    /// Counts its starts. Events for an earlier start are dropped.
    pub(crate) life: u32,
    disk: SavedState,
    /// The memory that is being written.
    writing: Option<SavedState>,
}

impl Lb {
    /// A load balancer that remembers its cluster.
    pub(crate) fn remembering(memory: SavedState) -> Self {
        Lb { disk: memory, ..Lb::default() }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.balancer.is_some()
    }
}

fn settings(plan: &Plan, lb: usize, life: u32) -> Settings {
    Settings {
        name: format!("lb-{}", lb + 1),
        pid: 0,
        client: SocketAddr::from(([10, 0, 2, lb as u8 + 1], 5002)),
        peer: SocketAddr::from(([127, 0, 0, 1], 1)),
        http: None,
        expect: plan.servers,
        // Each start of each load balancer gets another id.
        cluster_to_form: ClusterId(u128::from(life) << 32 | (lb as u128 + 1) << 8),
        config_version: 1,
    }
}

impl World {
    pub(crate) fn start_lb(&mut self, lb: usize, life: u32) {
        if self.lbs[lb].life != life || self.lbs[lb].is_up() {
            return;
        }
        let forgot = self.lbs[lb].disk.cluster.is_none();
        let witness = self.witness(lb);
        if forgot && self.now > 0 && !self.may_start_without_memory(witness) {
            let again = Event::LbStart { lb, life };
            return self.queue.push(self.now + RETRY, again);
        }
        if forgot && self.now > 0 && witness.is_none() {
            // Fresh servers may have heard of a cluster that does not exist any more, and would
            // wait for it, so they are restarted.
            for host in 0..self.hosts.len() {
                self.crash(host, 1);
            }
        }
        let at = &mut self.lbs[lb];
        let mut balancer = Balancer::new(settings(&self.plan, lb, life), at.disk.clone());
        balancer.handle_state(LbState::Live, true);
        at.balancer = Some(balancer);
        at.port = Some(ClientPort::new(&self.plan, lb, life));
        at.started_at = self.now;
        self.out.watch.trace.note(|| format!("lb-{} starts", lb + 1));
        self.open_port(Node::Lb(lb));
        if forgot && let Some(host) = witness {
            self.introduce(host, lb);
        }
    }

    /// Starts a waiting load balancer as soon as possible.
    pub(crate) fn start_lb_now(&mut self, lb: usize) {
        let life = self.lbs[lb].life;
        self.start_lb(lb, life);
    }

    /// A member that can reach the load balancer now.
    fn witness(&self, lb: usize) -> Option<usize> {
        let lb = crate::network::lb_node(lb);
        let speaks = |host: &usize| {
            let at = &self.hosts[*host];
            at.is_awake()
                && !at.unlisted
                && at.disk.id.is_some_and(|id| self.is_member(id))
                && !self.network.is_cut(*host, lb)
                && !self.network.is_cut(lb, *host)
        };
        (0..self.hosts.len()).find(speaks)
    }

    /// Losing the memory is safe only if a member of the cluster reports within a second of the
    /// start. So a load balancer without memory starts only then, or if there is no cluster and
    /// none is being formed.
    fn may_start_without_memory(&self, witness: Option<usize>) -> bool {
        let exists = self.hosts.iter().any(|host| host.disk.cluster.is_some());
        if exists { witness.is_some() } else { !self.control.brings_adoption() }
    }

    /// Stops a load balancer for a while. It may lose its memory.
    pub(crate) fn lose_lb(&mut self, lb: usize, length: Micros, forgets: bool) {
        let Some(at) = self.lbs.get_mut(lb).filter(|at| at.is_up()) else { return };
        at.balancer = None;
        let port = at.port.take();
        at.life += 1;
        let life = at.life;
        // The memory that was being written may be there or not.
        if let Some(memory) = at.writing.take().filter(|_| self.disk_rng.chance(500)) {
            at.disk = memory;
        }
        if forgets {
            at.disk = SavedState::default();
        }
        let with = if forgets { "with its memory" } else { "not its memory" };
        self.out.watch.trace.note(|| format!("lb-{} is lost, {with}", lb + 1));
        self.break_connections(port);
        self.lose_links_to(lb);
        self.lose_operators_of(lb);
        let again = Event::LbStart { lb, life };
        self.queue.push(self.now + length.max(RETRY), again);
    }

    /// Breaks the connections of a load balancer's clients.
    fn break_connections(&mut self, port: Option<ClientPort>) {
        for batch in port.map_or(Vec::new(), ClientPort::kill) {
            let at = self.now + self.network.client_latency();
            self.queue.push(at, Event::Answer { batch, answer: Answer::Broken });
        }
    }

    /// Passes an input to a load balancer, and carries out its outputs.
    pub(crate) fn balance(&mut self, lb: usize, input: Input) {
        if let Input::Closed { link, .. } = &input {
            self.router_loses(lb, *link);
        }
        let at = &mut self.lbs[lb];
        let Some(balancer) = &mut at.balancer else { return };
        balancer.handle_input(Duration::from_micros(self.now - at.started_at), input);
        let outputs: Vec<_> = std::iter::from_fn(|| balancer.poll_output()).collect();
        let life = at.life;
        self.check_logins(Node::Lb(lb));
        self.follow_balancer(lb);
        for output in outputs {
            match output {
                Output::Send { link, message } if self.is_operator(link) => {
                    self.operator_hears(link, message);
                }
                Output::Send { link, message } => self.say_to_host(link, message),
                Output::Close { link, .. } => {
                    self.router_loses(lb, link);
                    self.close_link(link);
                }
                Output::Probe { dir_id, peer } => self.reach(lb, dir_id, peer),
                Output::Persist(memory) => {
                    let at = self.now + self.disk_rng.between(100, 20_000);
                    self.lbs[lb].writing = Some(memory);
                    self.queue.push(at, Event::LbPersisted { lb, life });
                }
                Output::Audit { .. } => {}
                Output::Log(event) => {
                    self.out.watch.trace.note(|| format!("lb-{}: {}", lb + 1, event.text));
                }
            }
        }
    }

    pub(crate) fn lb_persisted(&mut self, lb: usize, life: u32) {
        if self.lbs[lb].life != life {
            return;
        }
        let refuses = self.lb_forms_cluster() && !self.healed && self.disk_rng.chance(100);
        let Some(memory) = self.lbs[lb].writing.take() else { return };
        let result = if refuses {
            Err("no space left on device".to_owned())
        } else {
            self.lbs[lb].disk = memory;
            Ok(())
        };
        self.balance(lb, Input::Persisted(result));
    }

    /// Dials a server at the address that it gives to others.
    fn reach(&mut self, lb: usize, dir_id: FolderId, peer: std::net::SocketAddr) {
        let life = self.lbs[lb].life;
        let host = self.hosts.iter().find(|host| host.member_info().peer == peer);
        let node = crate::network::lb_node(lb);
        let there = host.filter(|host| {
            let up = host.process.is_some() || host.is_fresh_and_up(self.now);
            let reached =
                !self.network.is_cut(node, host.number) && !self.network.is_cut(host.number, node);
            up && reached
        });
        let (after, result) = match there {
            Some(host) if host.member_info().folder == dir_id => {
                (2 * self.network.client_latency(), Ok(()))
            }
            Some(_) => {
                (2 * self.network.client_latency(), Err("somebody else answered".to_owned()))
            }
            None => (PROBE, Err("nobody answered".to_owned())),
        };
        let probed = Box::new(Input::Probed { dir_id, peer, result });
        self.queue.push(self.now + after, Event::Probed { lb, life, probed });
    }

    pub(crate) fn probed(&mut self, lb: usize, life: u32, probed: Input) {
        if self.lbs[lb].life == life {
            self.balance(lb, probed);
        }
    }

    /// Exchanges messages between a replica and the load balancers.
    pub(crate) fn settle_with_lbs(&mut self, host: usize) {
        self.settle_in_process(host);
        for (link, frame) in std::mem::take(&mut self.out.routed) {
            self.frame_to_lb(link, frame);
        }
        for (lb, message) in std::mem::take(&mut self.out.to_lbs) {
            self.tell_lb(host, lb, message);
        }
        if std::mem::take(&mut self.out.reports) {
            self.report_change(host);
        }
    }

    /// Whether the load balancers form the cluster.
    pub(crate) fn lb_forms_cluster(&self) -> bool {
        self.allowed.has(crate::faults::Fault::LbLoss)
    }

    /// When the cluster exists. A load balancer forms it a second after its start, because members
    /// of another cluster could report until then.
    pub(crate) fn founding_time(&self) -> Micros {
        micros(lb::cluster::bootstrap::BOOTSTRAP_WAIT)
    }
}
