//! A client that increments a counter without waiting for replies. Its connection handler therefore
//! sends *follow-ups*: batches sent while an earlier batch is still in flight.
//!
//! The commands must take effect in order, so each reply must exceed the previous one by that
//! command's increment. The difference may be larger, because commands from an earlier connection
//! can arrive late.
//!
//! The order is at risk only if a leader loses entries but keeps its clients. To provoke this, the
//! simulator occasionally blocks the leader's messages just before a command, and holds a follow-up
//! in the leader's inbox until the leader is deposed.

use std::collections::VecDeque;

use frontend::Batch;
use replica::control::Input;

use super::Context;
use super::client::Sending;
use super::finish::Phase;
use crate::faults::Fault;
use crate::history::{Key, key_name};
use crate::network::Cut;
use crate::oracle::Violation;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::transactions::Value;
use crate::world::World;

/// No other client uses this key in its database.
const COUNTER: Key = 25;

/// Most commands without a reply.
pub(super) const MOST_AWAITED: usize = 5;

#[derive(Default)]
pub(super) struct Multiplexer {
    /// The last count that it has got.
    count: i64,
    /// Those of the commands without a reply, oldest first.
    steps: VecDeque<i64>,
}

impl Multiplexer {
    /// The steps of a burst fall, so that the reply to a later command cannot pass for that to an earlier one.
    pub(super) fn next(&mut self, context: &Context<'_>) -> Option<Sending> {
        let step = self.steps.back().map_or(100, |last| (last - 1).max(1));
        (context.phase == Phase::Working).then(|| {
            self.steps.push_back(step);
            Sending::line(&format!("INCRBY {} {step}", key_name(COUNTER).escape_ascii()))
        })
    }

    /// Takes the reply to its oldest command.
    pub(super) fn learn(&mut self, reply: &Value) -> Result<(), Violation> {
        let (Some(step), &Value::Integer(count)) = (self.steps.pop_front(), reply) else {
            return Ok(());
        };
        let last = std::mem::replace(&mut self.count, count);
        if count < last + step {
            let rule = "the commands of a connection take effect in their order";
            return Err(Violation::new(
                rule,
                format!("it adds {step} to {last}, and gets {count}"),
            ));
        }
        Ok(())
    }

    /// Its connection has ended.
    pub(super) fn break_off(&mut self) {
        self.steps.clear();
    }
}

/// A leader whose messages are cut.
pub(super) struct MutedLeader {
    host: usize,
    life: u32,
    until: Micros,
    /// The follow-up in its inbox.
    held: Option<Box<Batch>>,
}

impl World {
    /// May cut the messages of the leader, to which a multiplexer is about to send.
    pub(super) fn mute_leader(&mut self, host: usize) {
        let is_allowed = !self.healed && self.allowed.and(self.plan.faults).has(Fault::OneWay);
        let rng = &mut Rng::new(self.plan.seed, self.now);
        if !is_allowed || self.jobs.muted.is_some() || !rng.chance(150) {
            return;
        }
        let length = 2 * self.plan.election_max;
        let others = Vec::from_iter((0..self.hosts.len()).filter(|other| *other != host));
        self.steady.begin_anew(self.now);
        self.cut(Cut::between(&[host], &others, false), length);
        let life = self.hosts[host].life;
        self.jobs.muted = Some(MutedLeader { host, life, until: self.now + length, held: None });
    }

    /// Gives a batch of its own port to a server, unless that keeps it in its inbox.
    pub(super) fn give_batch(&mut self, host: usize, batch: Box<Batch>) {
        let waits = batch.follows.is_some() && Rng::new(self.plan.seed, self.now).chance(300);
        match &mut self.jobs.muted {
            Some(it) if waits && it.host == host && it.held.is_none() => it.held = Some(batch),
            _ => self.give(host, Input::Client(batch)),
        }
    }

    /// Ends that wait once the server no longer leads.
    pub(super) fn release_follow_up(&mut self) {
        let leads = |host: usize| self.hosts[host].driver().is_some_and(|it| it.node().is_leader());
        let muted = self.jobs.muted.take_if(|it| self.now >= it.until || !leads(it.host));
        if let Some(MutedLeader { host, life, held: Some(batch), .. }) = muted
            && self.hosts[host].life == life
            && self.hosts[host].driver().is_some()
        {
            self.give(host, Input::Client(batch));
        }
    }
}
