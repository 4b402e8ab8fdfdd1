//! Reactions to a disk that accepts no writes for now.
//!
//! **The log cannot be written.** The batch waits and is tried again. Everything that needs no disk
//! continues. A leader refuses writes. It hands leadership over once it has proof that other disks
//! accept writes.
//!
//! **A checkpoint cannot be written.** That only costs room, since the log keeps everything.

use std::time::Duration;

use common::cluster::control::{HandOver, Trouble};
use raft::Time;

use crate::control::reporter::{Condition, Reporter};
use crate::control::{LoadBalancers, elapsed};
use crate::requests::{Driver, Now};

/// The pause between two attempts to write a batch to a log that cannot be written.
pub const RETRY_LOG_AFTER: Duration = Duration::from_millis(100);

/// The time between two attempts to hand leadership over.
const HAND_OVER_EVERY: Duration = Duration::from_secs(1);

/// Whether the log can be written.
#[derive(Default, Debug)]
pub(crate) struct WriteErrors {
    /// Why the log cannot be written, while it cannot.
    trouble: Option<Trouble>,
    handed_over: Option<Time>,
}

impl WriteErrors {
    /// Notes that the log cannot be written for now.
    pub(crate) fn not_logged(
        &mut self,
        now: Now,
        trouble: Trouble,
        error: &str,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut impl LoadBalancers,
    ) {
        if self.trouble.replace(trouble) != Some(trouble) {
            tracing::error!(
                error,
                "the log cannot be written: writes are refused, reads go on; it is tried again \
                 until it can"
            );
            reporter.note(now, Condition::Log(self.trouble), driver, devices);
        }
    }

    /// Notes that the log could be written.
    pub(crate) fn logged(
        &mut self,
        now: Now,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut impl LoadBalancers,
    ) {
        if self.trouble.take().is_some() {
            tracing::info!("the log can be written again: writes go on");
            reporter.note(now, Condition::Log(self.trouble), driver, devices);
        }
    }

    /// Hands leadership over if this leader's log cannot be written, but an entry was committed
    /// that its own disk does not have. That entry proves that the others' disks accept writes.
    pub(crate) fn hand_over_if_stuck(&mut self, now: Now, driver: &mut Driver) {
        let Some(trouble) = self.trouble.filter(|_| driver.node().is_leader()) else {
            return;
        };
        let status = driver.node().status();
        let tried = self.handed_over.is_some_and(|at| elapsed(now, at) < HAND_OVER_EVERY);
        if status.commit > status.durable && !tried {
            self.handed_over = Some(now.mono_us);
            match driver.local.transfer(now, None, HandOver::Trouble(trouble)) {
                Ok(()) => tracing::warn!("leadership is handed over: the log cannot be written"),
                Err(error) => tracing::info!(%error, "leadership stays here"),
            }
        }
    }
}
