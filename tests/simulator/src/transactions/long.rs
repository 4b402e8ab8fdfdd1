//! Exercises the handling of long transactions.
//!
//! Most runs lower the thresholds so that ordinary transactions run on a separate thread and are
//! logged as a *series* of entries, one for each change. Faults can then hit every stage of a long
//! transaction.

use model::transaction::Budget;
use raft::{Body, Index};
use replica::requests::{Driver, Thresholds};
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

/// What the entry at `index` does, if it is a command that is still in memory.
fn action_at(driver: &Driver, index: Index) -> Option<Action<'_>> {
    let Body::Command(payload) = &driver.node().entry(index)?.body else { return None };
    Some(Command::decode(&payload.0).ok()?.action)
}

impl World {
    /// May crash a leader that is sending a series, so that only some of this turn's frames leave.
    /// A crash at a random time rarely meets that moment.
    pub(crate) fn crash_within_series(&mut self, host: usize) {
        if self.healed || !self.allowed.has(Fault::CrashLeader) || self.out.frames.is_empty() {
            return;
        }
        if let Some(driver) = self.hosts[host].driver()
            && let node = driver.node()
            && node.is_leader()
            && node.commit() < node.last_index()
            && matches!(action_at(driver, node.last_index()), Some(Action::Part(_)))
            && let mut rng = Rng::new(self.plan.seed ^ self.fingerprint, 67)
            && rng.chance(150)
        {
            let sent = 1 + rng.below(self.out.frames.len() as u64 / 2 + 1);
            self.out.frames.truncate(sent as usize);
            let down = rng.around(self.plan.fault_length);
            self.queue.push(self.now, Event::Crash { host, down });
        }
    }

    /// A keystore keeps only the parts of the series that its last command belongs to. Older ones
    /// rarely show in the data, as a repeated transaction mostly has the same parts.
    pub(crate) fn check_series(&mut self, host: usize) {
        let Some(driver) = self.hosts[host].driver() else { return };
        let kept = driver.keystore().buffered_parts();
        let applied = driver.keystore().applied();
        if kept > 0
            && let Some(action) = action_at(driver, applied)
            && !matches!(action, Action::Part(part) if part.number as usize + 1 == kept)
        {
            let what = format!("h{host} keeps {kept} parts after entry {applied}");
            self.fail("any other command drops an unfinished series", what);
        }
    }
}
