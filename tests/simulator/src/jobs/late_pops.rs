//! Simulates pops that reach the leader after their port has abandoned them, for example because a
//! deposed leader forwarded them. The requeue may then arrive before the pop, and no element may be
//! left in doubt.

use frontend::Batch;
use model::request::Request;
use replica::control::Input;

use super::port::can_be_undone;
use super::{Due, MS};
use crate::event::Event;
use crate::faults::Fault;
use crate::rng::Rng;
use crate::world::World;

impl World {
    /// May keep a copy of a pop for later. The caller then drops the batch, so its outcome is
    /// unknown.
    pub(super) fn delay_pop(&mut self, batch: &Batch, rng: &mut Rng) -> bool {
        let is_late = !self.healed
            && self.allowed.and(self.plan.faults).has(Fault::Delay)
            && rng.chance(20)
            && can_be_undone(batch);
        if is_late {
            self.out.watch.trace.note(|| "that pop is late".to_owned());
            self.jobs.late_pop = batch.requests[0].transaction().cloned();
            self.queue.push(self.now + rng.below(300 * MS), Event::Jobs(Due::LatePop, self.round));
        }
        is_late
    }

    pub(super) fn deliver_late_pop(&mut self) {
        if let Some((pop, leader)) = self.jobs.late_pop.take().zip(self.leader()) {
            self.give(leader, Input::Client(Batch::detached(vec![Request::Transaction(pop)])));
        }
    }
}
