//! Checks that the work in each turn, one iteration of the server loop, stays within its budget.
//!
//! A run has few items, so some runs lower the budget to just a few. Expiry, eviction, sweeps and
//! listings then take several turns, and faults can occur between them.

use crate::plan::Plan;
use crate::rng::Rng;
use crate::world::World;

impl Plan {
    /// The budget of a turn in slots, unless it is that of the product.
    pub(crate) fn turn_slots(&self) -> Option<usize> {
        *Rng::new(self.seed, 171).pick(&[None, None, None, Some(4), Some(12), Some(40)])
    }
}

impl World {
    /// Lets a follower take up to 200 ms for a few expiries, as it would for very many. Meanwhile the
    /// leader acknowledges later writes. Runs with watchers are spared, as these time the expiries.
    pub(crate) fn prolong_expiry(&mut self, host: usize) {
        let may_stall = !self.healed && self.now % 250_000 < 200_000 && !self.plan.has_watchers();
        if let Some(process) = self.hosts[host].process.as_mut().filter(|_| may_stall)
            && let driver = process.replica.driver_mut()
            && driver.keystore().is_preparing()
            && !driver.node().is_leader()
        {
            driver.keystore_mut().use_up_turn();
            process.timer_at = process.timer_at.max(self.now + 2_000);
        }
    }

    /// Checks the work that a server has counted in its last turn.
    pub(crate) fn check_work(&mut self, host: usize) {
        let work = self.hosts[host].driver().map(replica::requests::Driver::last_work);
        if let Some(work) = work.filter(|work| work.overdraft > 0) {
            let what = format!(
                "h{host} has begun {} of {} slots of work after its budget was spent",
                work.overdraft, work.spent
            );
            self.fail("the work of a turn stays bounded", what);
        }
    }
}
