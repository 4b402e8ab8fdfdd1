//! Decides when load balancers receive a report, and which trouble the report names.
//!
//! A server's *trouble* is the single condition that it reports while it is unhealthy. If several
//! conditions apply at once, the most severe one is reported.

use std::time::Duration;

use cluster::control::Trouble;
use model::limits::REPORT_INTERVAL;
use raft::Time;

use super::{LoadBalancers, elapsed};
use crate::requests::{Driver, Now};

/// A change in this server's condition, as detected by a component of the loop.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Condition {
    /// The data differs from the other servers'. This lasts until the replica ends.
    DataDiffer,
    /// The reason why the log cannot be written, or `None` if it is writable again.
    Log(Option<Trouble>),
    /// The outcome of the last attempt to write a checkpoint.
    Checkpoint { has_failed: bool },
    /// The reason why this server is slow, or `None` if it has recovered.
    Slow(Option<Trouble>),
}

/// The time of the last report, and the last [`Condition`] of each kind.
#[derive(Default, Debug)]
pub(crate) struct Reporter {
    reported: Time,
    data: Option<Trouble>,
    log: Option<Trouble>,
    checkpoint: Option<Trouble>,
    slow: Option<Trouble>,
}

impl Reporter {
    pub(crate) fn new(now: Now) -> Self {
        Reporter { reported: now.mono_us, ..Reporter::default() }
    }

    /// Publishes this server's report for the load balancers.
    pub(crate) fn report(&mut self, now: Now, driver: &Driver, devices: &mut impl LoadBalancers) {
        self.reported = now.mono_us;
        devices.report(driver);
    }

    /// Returns whether the periodic report is due.
    pub(crate) fn is_due(&self, now: Now) -> bool {
        elapsed(now, self.reported) >= REPORT_INTERVAL - Duration::from_millis(25)
    }

    /// Records a condition, passes the most severe current trouble to the driver, and sends a
    /// report immediately.
    pub(crate) fn set_condition(
        &mut self,
        now: Now,
        condition: Condition,
        driver: &mut Driver,
        devices: &mut impl LoadBalancers,
    ) {
        match condition {
            Condition::DataDiffer => self.data = Some(Trouble::DataDiffer),
            Condition::Log(trouble) => self.log = trouble,
            Condition::Checkpoint { has_failed } => {
                self.checkpoint = has_failed.then_some(Trouble::NoCheckpoint);
            }
            Condition::Slow(trouble) => self.slow = trouble,
        }
        driver.local.obstacles.trouble = self.data.or(self.log).or(self.checkpoint).or(self.slow);
        self.report(now, driver, devices);
    }
}
