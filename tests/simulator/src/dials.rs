//! Simulates the TCP connections that followers use to detect the exit of their leader's process.
//! The production [`Watch`] decides when to connect and how to interpret the result.
//!
//! A watch that reports the exit of a running process is a violation. Servers must nevertheless
//! tolerate such false reports, so `life.rs` injects some when links break.

use std::time::Duration;

use replica::control::{DIAL_TIMEOUT, DialOutcome, Input, Leader, Watch};

use crate::event::Event;
use crate::queue::Micros;
use crate::world::World;

/// A server's watch on its leader.
pub(crate) struct Watching {
    pub(crate) leader: Leader,
    watch: Watch,
    /// When its open connection was made.
    connected: Option<Micros>,
}

/// A step of a watch.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Dial {
    Begins,
    Ends(DialOutcome),
}

impl Watching {
    pub(crate) fn new(leader: Leader) -> Self {
        Watching { leader, watch: Watch::default(), connected: None }
    }
}

impl World {
    /// Queues the next step of the watch that a host has now.
    pub(crate) fn dial_after(&mut self, host: usize, pause: Micros, dial: Dial) {
        let Some(process) = &self.hosts[host].process else { return };
        let life = self.hosts[host].life;
        let number = process.ports.watches;
        self.queue.push(self.now + pause, Event::Dial { host, life, number, dial });
    }

    fn watching(&mut self, host: usize) -> Option<&mut Watching> {
        self.hosts[host].process.as_mut()?.ports.watching.as_mut()
    }

    /// Takes a step of the host's watch with this number, unless another one has replaced it.
    pub(crate) fn watch_goes_on(&mut self, host: usize, number: u32, dial: Dial) {
        let is_current =
            self.hosts[host].process.as_ref().is_some_and(|p| p.ports.watches == number);
        let now = self.now;
        let Some(watching) = self.watching(host).filter(|_| is_current) else { return };
        let leader = watching.leader;
        match dial {
            Dial::Begins => match self.answer_to_dial(host, leader) {
                Some((after, dialled)) => self.dial_after(host, after, Dial::Ends(dialled)),
                None => self.watching(host).expect("it was there").connected = Some(now),
            },
            Dial::Ends(dialled) => match watching.watch.next_delay(dialled) {
                Some(pause) => self.dial_after(host, pause.as_micros() as Micros, Dial::Begins),
                None if matches!(dialled, DialOutcome::Closed(_)) && self.listens(leader) => {
                    let what = format!("h{host} takes {} for gone", leader.id);
                    self.fail("a watch reports no leader that lives", what);
                }
                None => self.give(host, Input::LeaderGone { leader: leader.id, term: leader.term }),
            },
        }
    }

    /// Whether the leader's process takes connections.
    fn listens(&self, leader: Leader) -> bool {
        let process =
            self.homes.get(&leader.id).and_then(|home| self.hosts[*home].process.as_ref());
        process.is_some_and(|process| !process.ports.closed)
    }

    fn is_cut_between(&self, host: usize, other: usize) -> bool {
        self.network.is_cut(host, other) || self.network.is_cut(other, host)
    }

    /// When and how a dial fails. `None`: there is a connection.
    fn answer_to_dial(&mut self, host: usize, leader: Leader) -> Option<(Micros, DialOutcome)> {
        let home = self.homes.get(&leader.id);
        if home.is_none_or(|home| self.is_cut_between(host, *home)) {
            return Some((DIAL_TIMEOUT.as_micros() as Micros, DialOutcome::Failed));
        }
        if self.listens(leader) {
            return None;
        }
        // A process closes its connections before its listener.
        let dialled = match self.disk_rng.between(0, 9) {
            0 => DialOutcome::Reset,
            1 => DialOutcome::Closed(Duration::ZERO),
            _ => DialOutcome::Refused,
        };
        Some((self.network.client_latency(), dialled))
    }

    /// Closes the connection of a host's watch, if it has one to the server `id`.
    pub(crate) fn close_watch(&mut self, host: usize, id: raft::NodeId) {
        let now = self.now;
        let watching = self.watching(host).filter(|watching| watching.leader.id == id);
        if let Some(since) = watching.and_then(|watching| watching.connected.take()) {
            let after = self.network.client_latency();
            let lasted = Duration::from_micros(now - since);
            self.dial_after(host, after, Dial::Ends(DialOutcome::Closed(lasted)));
        }
    }

    /// The process of the server `id` on `host` has ended. If its machine goes on, the kernel
    /// closes its connections.
    pub(crate) fn tell_watchers(&mut self, id: raft::NodeId, host: usize) {
        let machine_goes_on = self.disk_rng.chance(500);
        for other in 0..self.hosts.len() {
            if machine_goes_on && !self.is_cut_between(host, other) {
                self.close_watch(other, id);
            }
        }
    }
}
