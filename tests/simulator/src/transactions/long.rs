//! Long transactions. Most runs lower the thresholds, so that ordinary transactions get a thread, and
//! a series with a part for each change. Faults then meet every stage of them.

use model::transaction::Budget;
use server::requests::Thresholds;

use crate::plan::Plan;
use crate::rng::Rng;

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
