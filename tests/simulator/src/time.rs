//! Injects wall clock errors, and checks that the clocks of a single machine cannot move the
//! cluster's time forward.
//!
//! In half of the runs with clock jumps, only one host's clock is ever wrong. It is off by up to a
//! day and is occasionally corrected. In the other half, any clock may jump, and an operator resets
//! the time. The rules for reads near expiry deadlines are in `oracle/witness`.

use crate::clock::true_ms;
use crate::faults::Fault;
use crate::rng::Rng;
use crate::world::World;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// Times are whole milliseconds, so each reading of a clock may add a little.
const ROUNDING_MS: u64 = 10;

/// What the run has done to time so far.
#[derive(Default, Debug)]
pub(crate) struct Times {
    /// The cluster's time may be wrong through no fault of the servers.
    is_excused: bool,
    /// The latest time by which any server has let reads miss without an entry.
    pub(crate) hidden_ms: u64,
}

impl World {
    /// Lets a wall clock jump.
    pub(crate) fn jump_clock(&mut self, host: usize, rng: &mut Rng) {
        self.clients.history.has_wrong_clocks = true;
        if (self.plan.seed / 2).is_multiple_of(2) {
            let wrong = (self.plan.seed / 4) as usize % self.plan.servers;
            let by_ms = rng.between(MINUTE_MS, 24 * HOUR_MS).cast_signed();
            return self.hosts[wrong].clock.set_wall(*rng.pick(&[by_ms, by_ms, -by_ms, 0]));
        }
        self.times.is_excused = true;
        let by_ms = rng.below(2 * HOUR_MS).cast_signed() - HOUR_MS.cast_signed();
        self.hosts[host].clock.jump_wall(by_ms);
        if let Some(leader) = self.leader().filter(|_| rng.chance(300)) {
            let now = self.hosts[leader].clock.now(self.now);
            if let Some(process) = &mut self.hosts[leader].process {
                process.replica.driver_mut().local.reset_time(now);
            }
        }
    }

    /// Notes that a monotonic clock runs at a wrong rate. Servers trust those for short times.
    pub(crate) fn note_drift(&mut self) {
        (self.times.is_excused, self.clients.history.has_wrong_clocks) = (true, true);
    }

    /// Checks the time that a server has applied, or has let reads miss by.
    pub(crate) fn check_time(&mut self, host: usize) {
        let Some(driver) = self.hosts[host].driver() else { return };
        self.times.hidden_ms = self.times.hidden_ms.max(driver.hidden_ms());
        // A single voter has nobody to compare with.
        let is_alone =
            driver.node().is_leader() && driver.node().membership().voters().count() == 1;
        let has_jumps = self.allowed_ever.and(self.plan.faults).has(Fault::WallJump);
        self.times.is_excused |= has_jumps && is_alone;
        let time_ms = driver.keystore().clock_ms().max(driver.hidden_ms());
        if !self.times.is_excused && time_ms > true_ms(self.now) + ROUNDING_MS {
            let what = format!("h{host} is {} ms ahead", time_ms - true_ms(self.now));
            self.fail("one wrong clock cannot move the cluster's time", what);
        }
    }
}
