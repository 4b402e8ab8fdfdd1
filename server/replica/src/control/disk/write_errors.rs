//! Reactions to a disk that accepts no writes for now.
//!
//! **The log cannot be written.** The batch waits and is tried again. Everything that needs no disk
//! continues. A leader refuses writes. It hands leadership over once it has proof that other disks
//! accept writes. A follower tells its leader, which also refuses writes while no majority can log
//! them.
//!
//! **A checkpoint cannot be written.** That only costs room, since the log keeps everything.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::control::{HandOver, ToPeer, Trouble};
use model::version::LOG_TROUBLE;
use raft::{NodeId, Time};

use crate::control::network::tell_peer;
use crate::control::reporter::{Condition, Reporter};
use crate::control::{Links, LoadBalancers, elapsed};
use crate::requests::{Driver, Now};

/// The pause between two attempts to write a batch to a log that cannot be written.
pub const RETRY_LOG_AFTER: Duration = Duration::from_millis(100);

/// The time between two attempts to hand leadership over.
const HAND_OVER_EVERY: Duration = Duration::from_secs(1);

/// A follower's report counts for this long, unless it is repeated.
const REPORT_LASTS: Duration = Duration::from_secs(1);

/// Whether the log can be written, here and at the followers.
#[derive(Default, Debug)]
pub(crate) struct WriteErrors {
    /// Why the log cannot be written, while it cannot.
    trouble: Option<Trouble>,
    handed_over: Option<Time>,
    /// What this server has told its leader last.
    told: Option<Trouble>,
    /// The followers that cannot write their logs, and when they have said so.
    followers: BTreeMap<NodeId, (Time, Trouble)>,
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

    /// Takes a follower's report.
    pub(crate) fn reported(&mut self, now: Now, from: NodeId, trouble: Option<Trouble>) {
        match trouble {
            Some(trouble) => self.followers.insert(from, (now.mono_us, trouble)),
            None => self.followers.remove(&from),
        };
    }

    /// Regular work, several times a second.
    pub(crate) fn tick(&mut self, now: Now, driver: &mut Driver, links: &mut impl Links) {
        self.followers.retain(|_, (at, _)| elapsed(now, *at) < REPORT_LASTS);
        driver.local.obstacles.of_followers = self.trouble_of_majority(driver);
        self.hand_over_if_stuck(now, driver);
        if self.trouble.or(self.told).is_some()
            && let Some(leader) = driver.local.other_leader()
            && driver.local.versions.shares(leader, LOG_TROUBLE)
        {
            self.told = self.trouble;
            tell_peer(leader, &ToPeer::LogTrouble { trouble: self.trouble }, links);
        }
    }

    /// The trouble of a follower, if the voters without any are no majority.
    fn trouble_of_majority(&self, driver: &Driver) -> Option<Trouble> {
        let membership = driver.node().membership();
        let spare = membership.voters().count().saturating_sub(1) / 2;
        let mut reports = membership.voters().filter_map(|voter| self.followers.get(&voter));
        reports.nth(spare).map(|(_, trouble)| *trouble)
    }

    /// Hands leadership over if this leader's log cannot be written, but an entry was committed
    /// that its own disk does not have. That entry proves that the others' disks accept writes.
    fn hand_over_if_stuck(&mut self, now: Now, driver: &mut Driver) {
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
