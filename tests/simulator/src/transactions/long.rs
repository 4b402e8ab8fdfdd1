//! Long transactions. Most runs lower the thresholds, so that ordinary transactions get a thread, and
//! a series with a part for each change. Faults then meet every stage of them.

use model::transaction::Budget;
use server::requests::Thresholds;
use state::command::{Action, Command};

use crate::event::Event;
use crate::faults::Fault;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::world::World;

impl Plan {
    pub(crate) fn thresholds(&self) -> Thresholds {
        let mut rng = Rng::new(self.seed, 65);
        if !(self.has_transactions() || self.has_jobs()) || rng.chance(400) {
            return Thresholds::default();
        }
        // One splice costs more than 2,000 bytes of work, and replies with elements are long.
        let (work_bytes, part_bytes) = match self.has_collections() || self.has_jobs() {
            true => (*rng.pick(&[4000, 20_000]), *rng.pick(&[300, 1000])),
            false => (*rng.pick(&[1100, 2100, 4000]), *rng.pick(&[24, 24, 100, 1000])),
        };
        Thresholds { turn: Budget { work_bytes, ..Budget::TURN }, part_bytes }
    }
}

impl World {
    /// May crash a leader that has proposed only some parts of a series. That lasts so briefly that
    /// a crash at a random time rarely meets it.
    pub(crate) fn crash_within_series(&mut self, host: usize) {
        if self.healed || !self.allowed.has(Fault::CrashLeader) {
            return;
        }
        let node = self.hosts[host].driver().map(|driver| driver.node());
        let newest = node.filter(|node| node.is_leader()).and_then(|node| node.newest_command());
        if let Some(Ok(command)) = newest.map(|payload| Command::decode(&payload.0))
            && matches!(command.action, Action::Part(part) if !part.is_last)
            && let mut rng = Rng::new(self.plan.seed ^ self.fingerprint, 67)
            && rng.chance(100)
        {
            let down = rng.around(self.plan.fault_length);
            self.queue.push(self.now, Event::Crash { host, down });
        }
    }
}
