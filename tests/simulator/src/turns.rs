//! The work of a turn stays within its budget.
//!
//! A run has few items, so some runs have a budget of a few items. Their expiries, evictions, sweeps and
//! listings take several turns, and faults strike in between.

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
    /// Checks the work that a server has counted in its last turn.
    pub(crate) fn check_work(&mut self, host: usize) {
        let work = self.hosts[host].driver().map(server::requests::Driver::last_work);
        if let Some(work) = work.filter(|work| work.overdraft > 0) {
            let what = format!(
                "h{host} has begun {} of {} slots of work after its budget was spent",
                work.overdraft, work.spent
            );
            self.fail("the work of a turn stays bounded", what);
        }
    }
}
