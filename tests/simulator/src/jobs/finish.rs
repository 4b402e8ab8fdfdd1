//! Checks that no blocked client misses its wake-up after the last fault.
//!
//! The clients keep their connections and go through a sequence of [phases](Phase). Workers block
//! without a timeout during these phases, because a timeout would hide a lost wake-up.

use model::collections::types::{CollectionType, Hash};
use model::commands::{UNACKED, UnackedPop};
use model::item::CHANNELS_DB;
use raft::Term;

use super::client::Role;
use super::producer::COUNTED;
use super::{DB, MS, Number, Queue};
use crate::history::key_name;
use crate::queue::Micros;
use crate::transactions::{Value, number_in_value};
use crate::world::World;

/// While a leader stays, a client that is owed something gets it within this time. That is enough
/// for a broken link to return, and far less than a poll waits.
const MOVES_WITHIN: Micros = 5_000 * MS;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) enum Phase {
    #[default]
    Working,
    /// Producers pause, until the queues are empty and all others wait.
    Draining,
    /// `PUBLISH` is repeated until it counts exactly the connected subscribers.
    Counting,
    /// One transaction fills all queues, and publishes on all channels.
    Filling,
    /// Each worker and each subscriber must get something of that.
    Waking,
    Over,
}

#[derive(Default)]
pub(super) struct Finish {
    pub(super) phase: Phase,
    /// The time of the last progress, or of the last excuse.
    pub(super) moved_at: Micros,
    term: Term,
    /// The first number of [`Phase::Filling`].
    filled_from: Number,
}

impl Finish {
    pub(super) fn is_last(&self, message: Number) -> bool {
        self.phase >= Phase::Filling && message >= self.filled_from
    }

    /// A client has lost its connection, and perhaps its share.
    pub(super) fn begin_again(&mut self, now: Micros) {
        if self.phase != Phase::Over {
            self.enter(self.phase.min(Phase::Draining), now);
        }
    }

    fn enter(&mut self, phase: Phase, now: Micros) {
        self.phase = phase;
        self.moved_at = now;
    }
}

impl World {
    /// What the end of the run still waits for.
    pub(crate) fn what_jobs_lack(&self) -> Option<&'static str> {
        match self.jobs.finish.phase {
            _ if self.jobs.clients.is_empty() => None,
            Phase::Working | Phase::Draining => Some("the queues are not drained"),
            Phase::Counting => Some("PUBLISH does not count the connected subscribers"),
            Phase::Filling | Phase::Waking => Some("a worker or a subscriber gets nothing"),
            Phase::Over => None,
        }
    }

    /// Goes on to the next phase if possible, and checks the progress.
    pub(crate) fn finish_jobs(&mut self) {
        if self.what_jobs_lack().is_none() {
            return;
        }
        self.leave_removed_servers();
        // On the narrowest links, a learner catches up only while producers pause.
        if self.jobs.finish.phase == Phase::Working {
            self.jobs.finish.enter(Phase::Draining, self.now);
        }
        let leader = self.leader().and_then(|host| self.hosts[host].driver());
        let Some(leader) = leader.filter(|_| self.membership_is_settled()) else {
            self.jobs.finish.moved_at = self.now;
            return;
        };
        let term = leader.node().term();
        let is_filled = |queue: &&Queue| {
            !queue.is_stream() && leader.keystore().get_in(DB, &key_name(queue.key())).is_some()
        };
        let filled = self.jobs.queues.iter().find(is_filled).copied();
        let late = self.late_client();
        let finish = &mut self.jobs.finish;
        if std::mem::replace(&mut finish.term, term) != term {
            finish.moved_at = self.now;
        }
        if finish.phase < Phase::Filling {
            self.jobs.clients.iter_mut().for_each(|client| client.is_done = false);
        }
        match (finish.phase, filled, late) {
            (Phase::Draining, None, None) => finish.enter(Phase::Counting, self.now),
            (Phase::Waking, _, None) => self.end_jobs(),
            _ if self.now < finish.moved_at.max(self.ending.slow_until) + MOVES_WITHIN => {}
            (Phase::Draining, Some(queue), _) => self.fail(ASLEEP, format!("{queue:?} has some")),
            (phase @ (Phase::Draining | Phase::Waking), _, Some(number)) => {
                let rule = match (&self.jobs.clients[number].role, phase) {
                    (Role::Worker(_), Phase::Waking) => ASLEEP,
                    _ => "no client of a queue or a channel hangs",
                };
                self.fail(rule, format!("j{number} gets nothing in the phase {phase:?}"));
            }
            (Phase::Working | Phase::Counting | Phase::Filling | Phase::Over, ..) => {}
        }
    }

    /// A producer's request of the current phase has taken effect.
    pub(super) fn produced(&mut self, reply: &Value) {
        let record = &self.clients.history.jobs;
        let subscriptions = self.jobs.clients.iter().filter_map(|client| match &client.role {
            Role::Subscriber(subscriber) => subscriber.subscription(record),
            _ => None,
        });
        let count = subscriptions.filter(|it| it.targets.contains(&COUNTED)).count();
        let finish = &mut self.jobs.finish;
        if finish.phase == Phase::Filling {
            finish.enter(Phase::Waking, self.now);
        } else if finish.phase == Phase::Counting && *reply == Value::Integer(count as i64) {
            finish.filled_from = record.targets.len() as Number;
            finish.enter(Phase::Filling, self.now);
        }
    }

    /// The first client that holds up the next phase.
    fn late_client(&self) -> Option<usize> {
        (0..self.jobs.clients.len()).find(|number| {
            let client = &self.jobs.clients[*number];
            let port = client.node.and_then(|node| self.jobs.ports.get(&node));
            match &client.role {
                Role::Producer(_) | Role::Cacher(_) | Role::Swapper(_) | Role::Multiplexer(_) => {
                    client.awaited > 0
                }
                _ if self.jobs.finish.phase == Phase::Waking => !client.is_done,
                Role::Worker(it) => !it.is_patient() || port.is_none_or(|it| !it.waits(*number)),
                Role::Subscriber(it) => it.subscription(&self.clients.history.jobs).is_none(),
            }
        })
    }

    /// A server may never learn that it was removed.
    fn leave_removed_servers(&mut self) {
        let nodes = self.listening_nodes();
        for number in 0..self.jobs.clients.len() {
            if self.jobs.clients[number].node.is_some_and(|node| !nodes.contains(&node)) {
                self.hang_up(number);
            }
        }
    }

    /// Notes the pops that the cluster still keeps. None of them is that of a node which has lived
    /// on.
    pub(crate) fn note_pops_in_doubt(&mut self) {
        let count = self.out.watch.log.len() as u64;
        let keystores =
            self.members().filter_map(|host| Some(self.hosts[host].driver()?.keystore()));
        let Some(keystore) =
            keystores.filter(|it| it.applied() == count && !it.is_half_applied()).last()
        else {
            return;
        };
        let unacked = keystore.get_in(CHANNELS_DB, &UNACKED).map(|it| it.collection());
        let unacked = Hash::of(unacked.unwrap_or_default());
        let pops = Vec::from_iter(UnackedPop::all(&unacked));
        let is_forgotten =
            |pop: &&UnackedPop<'_>| self.jobs.ports.values().any(|it| it.is_done_with(pop.tag));
        if let Some(pop) = pops.iter().find(is_forgotten) {
            self.fail("only the loss of its node leaves a pop in doubt", format!("{pop:?}"));
        }
        let record = &mut self.clients.history.jobs;
        let numbers = |pop: &UnackedPop<'_>| pop.parts().filter_map(number_in_value).collect();
        record.in_doubt = Some(pops.iter().map(numbers).collect());
        record.counts.in_doubt = pops.len() as u64;
    }

    /// All clients leave.
    pub(crate) fn end_jobs(&mut self) {
        self.jobs.finish.phase = Phase::Over;
        (0..self.jobs.clients.len()).for_each(|number| self.hang_up(number));
    }
}

const ASLEEP: &str = "no waiter sleeps beside an element";
