//! Decides when the log beside the scheduled backups is continued.
//!
//! The leader does that, as one more follower that is sent everything a minute late. A new leader
//! looks how far the log there goes.

use std::time::Duration;

use cluster::control::Shipped;
use raft::Index;

use crate::control::{BackupStore, elapsed};
use crate::requests::{Driver, Now};

/// The newest entries are added as often as this, or as often as backups are due.
const SHIP_EVERY: Duration = Duration::from_secs(60);

/// With a log beside the backups, a server keeps at least this much of its own. So the place can be
/// out of reach for some minutes, even under load.
const TAIL_BYTES: u64 = 1024 * 1024 * 1024;

/// How much of its log a server keeps behind a checkpoint. Slow servers need `least_bytes`.
pub(crate) fn tail_bytes(driver: &Driver, least_bytes: u64) -> u64 {
    let keeps_log = driver.published().backups.as_ref().is_some_and(|own| own.log_ms.is_some());
    if keeps_log { least_bytes.max(TAIL_BYTES) } else { least_bytes }
}

/// What a leader remembers of the log beside the backups.
#[derive(Default)]
pub(crate) struct Shipping {
    /// Its last entry. `None`: unknown.
    last: Option<Index>,
    /// When the newest attempt began.
    begun: Option<Now>,
    pub(crate) is_busy: bool,
}

impl Shipping {
    /// As the leader, has the newest entries added if that is due.
    pub(super) fn tick(&mut self, now: Now, driver: &Driver, devices: &mut impl BackupStore) {
        let own = driver.published().backups.as_ref();
        let Some(own) = own.filter(|own| own.log_ms.is_some()) else { return };
        let every = SHIP_EVERY.min(Duration::from_secs(own.every_secs));
        if !self.is_busy && self.begun.is_none_or(|begun| elapsed(now, begun.mono_us) >= every) {
            (self.begun, self.is_busy) = (Some(now), true);
            devices.ship_log(self.last, driver.node().status().commit);
        }
    }

    /// Another server leads, and continues the log.
    pub(super) fn forget(&mut self) {
        self.last = None;
    }

    /// The attempt has ended. If it has succeeded, returns its result and when it began.
    pub(super) fn ended(&mut self, shipped: Option<Shipped>) -> Option<(Shipped, Now)> {
        self.is_busy = false;
        let (shipped, begun) = shipped.zip(self.begun)?;
        self.last = Some(shipped.last);
        Some((shipped, begun))
    }
}
