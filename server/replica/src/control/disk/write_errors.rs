//! Handles a disk that temporarily rejects writes.
//!
//! **The log cannot be written.** The batch waits and is retried, while all work that needs no disk
//! continues. A leader refuses writes, and transfers leadership once it has proof that other
//! servers' disks accept writes. A follower reports the problem to its leader, which also refuses
//! writes while no majority can log them.
//!
//! **The disk stays full.** The log is given the space of a *reserve* file. The disk still counts
//! as full, but deletes are accepted.
//!
//! **A checkpoint cannot be written.** This only costs disk space, because the log retains all
//! entries.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::control::{HandOver, ToPeer, Trouble};
use raft::{NodeId, Time};

use crate::control::LogStore;
use crate::control::network::send_to_peer;
use crate::control::reporter::{Condition, Reporter};
use crate::control::{Links, LoadBalancers, elapsed};
use crate::requests::{Driver, Now};

/// The delay between attempts to write a batch while the log is not writable.
pub const RETRY_LOG_AFTER: Duration = Duration::from_millis(100);

/// The interval between attempts to transfer leadership.
const HAND_OVER_EVERY: Duration = Duration::from_secs(1);

/// How long a batch waits on a full disk before the reserve is released. This gives a leader time
/// to transfer leadership first.
const RELEASE_RESERVE_AFTER: Duration = Duration::from_secs(1);

/// How long a follower's report remains valid unless it is renewed.
const REPORT_TTL: Duration = Duration::from_secs(1);

/// Tracks failures to write the log, on this server and on its followers.
#[derive(Default, Debug)]
pub(crate) struct WriteErrors {
    /// The reason why the log currently cannot be written, if any.
    trouble: Option<Trouble>,
    /// When the current `trouble` began.
    since: Time,
    /// Whether the log is using the disk space that was reserved for deletes.
    is_on_reserve: bool,
    /// The last time at which this server was not the leader. Followers report their trouble only
    /// to the leader. The absence of reports is therefore meaningful only once this server has led
    /// for a while.
    followed_at: Time,
    /// When this server last tried to transfer leadership because it cannot write its log.
    handed_over: Option<Time>,
    /// The trouble that this server last reported to its leader.
    reported_trouble: Option<Trouble>,
    /// The followers that cannot write their logs. Each value holds the time of the report, the
    /// reason, and whether the follower still accepts deletes.
    followers: BTreeMap<NodeId, (Time, Trouble, bool)>,
}

impl WriteErrors {
    fn trouble(&self) -> Option<Trouble> {
        self.trouble.or(self.is_on_reserve.then_some(Trouble::DiskFull))
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.trouble() == Some(Trouble::DiskFull)
    }

    pub(super) fn is_on_reserve(&self) -> bool {
        self.is_on_reserve
    }

    /// Returns whether `peer` recently reported that it cannot write its log.
    pub(crate) fn has_reported(&self, peer: NodeId) -> bool {
        self.followers.contains_key(&peer)
    }

    /// Releases the reserve if the disk stays full, and detects when space is available again.
    pub(super) fn maintain_reserve(
        &mut self,
        now: Now,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut (impl LogStore + LoadBalancers),
    ) {
        let is_needed = self.trouble == Some(Trouble::DiskFull)
            && elapsed(now, self.since) >= RELEASE_RESERVE_AFTER;
        if self.is_on_reserve == devices.maintain_reserve(is_needed) {
            return;
        }
        self.is_on_reserve = !self.is_on_reserve;
        match self.is_on_reserve {
            true => tracing::error!(
                "the disk is full, so the only writes accepted are deletes: free disk \
                     space, or delete data"
            ),
            false => tracing::info!("the disk has room again"),
        }
        reporter.set_condition(now, Condition::Log(self.trouble()), driver, devices);
    }

    /// Records a temporary failure to write the log.
    pub(crate) fn record_failure(
        &mut self,
        now: Now,
        trouble: Trouble,
        error: &str,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut impl LoadBalancers,
    ) {
        if self.trouble.replace(trouble) != Some(trouble) {
            self.since = now.mono_us;
            tracing::error!(
                error,
                "the log cannot be written: writes are refused and reads continue, while \
                     the server retries until it succeeds"
            );
            reporter.set_condition(now, Condition::Log(self.trouble()), driver, devices);
        }
    }

    /// Records a successful write to the log, which clears any earlier failure.
    pub(crate) fn record_success(
        &mut self,
        now: Now,
        driver: &mut Driver,
        reporter: &mut Reporter,
        devices: &mut impl LoadBalancers,
    ) {
        if self.trouble.take().is_some() {
            if !self.is_on_reserve {
                tracing::info!("the log can be written again: writes resume");
            }
            reporter.set_condition(now, Condition::Log(self.trouble()), driver, devices);
        }
    }

    /// Records a follower's report on whether it can write its log.
    pub(crate) fn reported(
        &mut self,
        now: Now,
        from: NodeId,
        trouble: Option<Trouble>,
        takes_deletes: bool,
    ) {
        match trouble {
            Some(trouble) => self.followers.insert(from, (now.mono_us, trouble, takes_deletes)),
            None => self.followers.remove(&from),
        };
    }

    /// Expires old reports, updates which writes are refused, and reports this server's trouble to
    /// the leader. Called several times a second.
    pub(crate) fn tick(&mut self, now: Now, driver: &mut Driver, links: &mut impl Links) {
        self.followers.retain(|_, (at, ..)| elapsed(now, *at) < REPORT_TTL);
        driver.local.obstacles.followers_trouble = self.trouble_of_majority(driver, false);
        let takes_deletes =
            self.trouble.is_none() && self.trouble_of_majority(driver, true).is_none();
        driver.local.obstacles.set_reserve(takes_deletes);
        if !driver.node().is_leader() {
            self.followed_at = now.mono_us;
        }
        self.hand_over_if_stuck(now, driver);

        // Report to the leader while the trouble lasts, and once more when it has ended.
        if self.trouble().or(self.reported_trouble).is_some()
            && let Some(leader) = driver.local.other_leader()
        {
            self.reported_trouble = self.trouble();
            let takes_deletes = self.is_on_reserve && self.trouble.is_none();
            send_to_peer(
                leader,
                &ToPeer::LogTrouble { trouble: self.reported_trouble, takes_deletes },
                links,
            );
        }
    }

    /// Checks whether so many voters cannot write their logs that the remaining voters are not a
    /// majority. If so, returns the trouble that one of them reported. With `for_deletes`, a
    /// follower that still accepts deletes counts as healthy.
    fn trouble_of_majority(&self, driver: &Driver, for_deletes: bool) -> Option<Trouble> {
        let membership = driver.node().membership();
        let tolerated_failures = membership.voters().count().saturating_sub(1) / 2;
        let reports = membership.voters().filter_map(|voter| self.followers.get(&voter));
        let mut reports = reports.filter(|(.., takes_deletes)| !(for_deletes && *takes_deletes));
        reports.nth(tolerated_failures).map(|(_, trouble, _)| *trouble)
    }

    /// Transfers leadership if this leader cannot write its log and there is evidence that other
    /// servers can. Two things count as evidence:
    ///
    /// - An entry is committed although it is missing from the local disk, so a majority of the
    ///   servers has written it.
    /// - The leader is using its reserve of disk space, and no follower other than a standby
    ///   reports trouble.
    fn hand_over_if_stuck(&mut self, now: Now, driver: &mut Driver) {
        let Some(trouble) = self.trouble().filter(|_| driver.node().is_leader()) else {
            return;
        };
        let status = driver.node().status();
        let tried_recently = self.handed_over.is_some_and(|at| elapsed(now, at) < HAND_OVER_EVERY);
        let others_have_space = self.is_on_reserve
            && self.followers.keys().all(|id| driver.roster().is_standby(*id))
            && status.peers.iter().any(|peer| !driver.roster().is_standby(peer.id))
            && elapsed(now, self.followed_at) >= REPORT_TTL;
        if (status.commit > status.durable || others_have_space) && !tried_recently {
            self.handed_over = Some(now.mono_us);
            match driver.local.transfer(now, None, HandOver::Trouble(trouble)) {
                Ok(()) => tracing::warn!("leadership is handed over: the log cannot be written"),
                Err(error) => tracing::info!(%error, "this server remains the leader"),
            }
        }
    }
}
