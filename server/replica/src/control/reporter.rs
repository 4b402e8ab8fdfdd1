//! Decides when load balancers get a report, and which trouble this server names in it.

use std::time::Duration;

use cluster::control::Trouble;
use model::limits::REPORT_INTERVAL;
use raft::Time;

use super::{LoadBalancers, elapsed};
use crate::requests::{Driver, Now};

/// What a part of the loop has found out.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Condition {
    /// The data differ from those of the other servers. That lasts until the replica ends.
    DataDiffer,
    /// Why the log cannot be written. `None`: it can again.
    Log(Option<Trouble>),
    /// The outcome of the last attempt to write a checkpoint.
    Checkpoint { has_failed: bool },
    /// What makes this server slow. `None`: nothing does any more.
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

    /// Whether the regular report is due.
    pub(crate) fn is_due(&self, now: Now) -> bool {
        elapsed(now, self.reported) >= REPORT_INTERVAL - Duration::from_millis(25)
    }

    /// Takes a condition, gives the worst trouble to the driver, and reports at once.
    pub(crate) fn note(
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
