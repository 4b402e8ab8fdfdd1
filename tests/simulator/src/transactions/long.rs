//! Long transactions. Most runs lower the thresholds, so that ordinary transactions get a thread, and
//! a series with a part for each change. Faults then meet every stage of them.

use model::transaction::Budget;
use server::requests::Thresholds;

use crate::plan::Plan;
use crate::rng::Rng;

impl Plan {
    pub(crate) fn thresholds(&self) -> Thresholds {
        let mut rng = Rng::new(self.seed, 65);
        if !self.has_transactions() || rng.chance(400) {
            return Thresholds::default();
        }
        let work_bytes = *rng.pick(&[1100, 2100, 4000]);
        Thresholds {
            turn: Budget { work_bytes, ..Budget::TURN },
            part_bytes: *rng.pick(&[24, 24, 100, 1000]),
        }
    }
}
