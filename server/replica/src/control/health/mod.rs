//! Detects that this server is alive but slow, and transfers leadership to a healthy server.
//!
//! | Resource | Measured by | Threshold for transferring leadership |
//! | --- | --- | --- |
//! | the disk | writes to the log | 50 ms on average, or one write in flight for half a second |
//! | the process | timers that fire late while it is idle | two stalls that total 0.4 s within about a second |
//! | the network | round trips and lost packets of its links | reaching a majority takes 20 ms longer than at best, and four times as long as from another server (`network.rs`) |
//!
//! A write's duration excludes 0.1 s per megabyte, which is attributable to its size. Pauses of the
//! whole process do not count against the disk either.
//!
//! As long as the followers' disks are fast, writes do not wait for the leader's disk, because the
//! followers form a majority without it. The leader's disk therefore only matters if it is very
//! slow.
//!
//! Each server reports its own measurements to the leader, which transfers leadership only to a
//! healthy server. If the machine is overloaded, leadership stays where it is: a leader that waits
//! for a CPU transfers only to a server that rarely has to wait. See `machine.rs` for an example.
//!
//! **Avoiding oscillation.** If client load makes a leader slow, it will do the same to the next
//! leader. A server that takes over within [`SETTLED_AFTER_US`] of the previous leader change
//! therefore keeps leading for that long, unless it was already slow before it became leader. A
//! load that follows the leader causes two transfers at first, and then one per such period.

pub(super) mod divergence;
mod machine;
mod network;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::control::{HandOver, ToPeer, Trouble};
use cluster::forward::{ServerLatency, encode_pace};
use model::limits::REPORT_INTERVAL;
use raft::{NodeId, PeerState, Suffrage, Term, Time};
use transport::Lane;

use super::disk::log::Log;
use super::network::send_to_peer;
use super::reporter::{Condition, Reporter};
use super::{CpuUsage, Links, LoadBalancers};
use crate::requests::{Driver, Forwarder, Now};
use machine::{Disk, Process, SLOW_SYNC};
use network::{Network, Pings};

const SECOND_US: Time = 1_000_000;

/// A leader transfers leadership if its process was stalled for this much of the last second.
const SLOW_PROCESS_US: Time = 400_000;

/// A server is eligible to take over only if it stalls for less than this per second. On an
/// overloaded machine, no server qualifies.
const HEALTHY_STALLS_US: Time = 20_000;

/// A machine is overloaded if a server waits this long on average for a CPU. A context switch takes
/// a few microseconds, whereas another process's time slice takes milliseconds.
const OVERLOADED_WAIT_US: Time = 200;

/// The number of times a round trip waits for this process while it is busy: once for the packet
/// and once for the reply.
const WAITS_PER_ROUND_TRIP: u64 = 2;

/// The network is slow if reaching a majority takes this much longer than in the best case. Within
/// a data center, that is a hundredfold increase.
const SLOW_NETWORK_US: u64 = 20_000;

/// How long the network must be slow before the leader transfers leadership. A brief delay may be
/// caused by a stalled process or a large value.
const SLOW_NETWORK_FOR_US: Time = SECOND_US / 4;

/// After this long, a leader change is considered unrelated to the previous one.
const SETTLED_AFTER_US: Time = 20 * SECOND_US;

/// The delay between attempts to transfer leadership. Writes are not accepted during a transfer.
/// The chosen server may also have become slow, and this gives it time to report that.
const RETRY_AFTER_US: Time = 2 * SECOND_US;

/// How long a server must be slow before its status reports it.
const REPORT_SLOW_AFTER_US: Time = 10 * SECOND_US;

/// The age at which a peer's report is no longer valid.
const MAX_AGE_US: Time = 4 * REPORT_INTERVAL.as_micros() as Time;

/// Tracks the performance of this server and its peers.
#[derive(Default, Debug)]
pub(super) struct Health {
    process: Process,
    disk: Disk,
    network: Network,
    pings: Pings,
    /// The delay in reaching a majority, relative to the best case.
    majority_us: u64,
    /// When the network became slow, if it is slow now.
    slow_network_since: Option<Time>,
    /// The latest report that each peer sent to this server as its leader, and when it arrived.
    peers: BTreeMap<NodeId, (Time, ServerLatency)>,
    reported: Time,
    /// The current term.
    term: Term,
    /// Until this time, the last term change counts as recent.
    settled_at: Time,
    /// The earliest time at which this server may transfer leadership.
    may_hand_over_at: Time,
    /// The cause of this server's persistent slowness, if any.
    trouble: Option<Trouble>,
    /// Load balancers send reads to other servers until this time.
    avoided_until: Time,
}

impl Health {
    pub(super) fn new(now: Now) -> Self {
        let process = Process::new(now.mono_us);
        Health { process, reported: now.mono_us, ..Health::default() }
    }

    /// Records that the event loop woke for a timer that was due at `due`. `used` is the loop's
    /// cumulative CPU usage.
    pub(super) fn woke(&mut self, now: Time, due: Time, used: CpuUsage) {
        self.process.woke(now, due, used);
    }

    /// Returns the delay after which the timer must fire again for this server to detect its own
    /// pauses.
    pub(super) fn timer_interval(&self) -> Time {
        self.process.timer_interval()
    }

    /// Records that the event loop was blocked on the disk until `now`, which does not count as a
    /// pause.
    pub(super) fn record_disk_wait(&mut self, now: Time) {
        self.process.last_ran_at = self.process.last_ran_at.max(now);
    }

    /// Sets the time from which the oldest write in flight is measured, or `None` if no write is in
    /// flight.
    pub(super) fn set_write_start(&mut self, at: Option<Time>) {
        self.disk.began = at;
    }

    /// Returns how long the process was stalled during the oldest write in flight. `due` is the
    /// timer's next deadline.
    pub(super) fn pause_in_write(&self, now: Time, due: Time) -> Duration {
        let began = self.disk.began.unwrap_or(now);
        let unnoticed_us = self.process.unnoticed_pause_us(now, due.max(began));
        Duration::from_micros(self.process.paused_after_us(began) + unnoticed_us)
    }

    /// Records the end of a write. `average` is the moving average of the write time.
    pub(super) fn synced(&mut self, now: Time, average: Duration) {
        self.disk.synced(now, average);
    }

    /// Stops timing a write that the disk rejected. Write errors do not count as slowness, and are
    /// handled in `disk/write_errors.rs`.
    pub(super) fn cancel_write_timing(&mut self) {
        self.disk.began = None;
    }

    /// Records a peer's performance report.
    pub(super) fn reported(&mut self, now: Now, from: NodeId, pace: ServerLatency) {
        self.peers.insert(from, (now.mono_us, pace));
        self.network.reported(now.mono_us, from, pace.lossy_us);
    }

    /// Records the delay in reaching a majority, excluding the part caused by this process.
    fn note_majority(&mut self, now: Time, delay_us: u64) {
        let delay_us = delay_us.saturating_sub(WAITS_PER_ROUND_TRIP * self.process.late_us);
        self.majority_us = delay_us;
        // Apply hysteresis: the threshold for staying slow is half the threshold for becoming slow.
        let limit = SLOW_NETWORK_US / if self.slow_network_since.is_some() { 2 } else { 1 };
        self.slow_network_since =
            (delay_us >= limit).then(|| self.slow_network_since.unwrap_or(now));
    }

    /// Returns the reason why this server is too slow to lead, if any.
    fn too_slow_reason(&self, now: Time) -> Option<Trouble> {
        match () {
            () if self.process.recent_us >= SLOW_PROCESS_US => Some(Trouble::SlowCpu),
            () if self.disk.is_slow(now, &self.process) => Some(Trouble::SlowDisk),
            () if self.has_slow_network(now, SLOW_NETWORK_FOR_US) => Some(Trouble::SlowNetwork),
            () => None,
        }
    }

    fn has_slow_network(&self, now: Time, at_least: Time) -> bool {
        self.slow_network_since.is_some_and(|since| now.saturating_sub(since) >= at_least)
    }

    /// Returns whether this server is too slow to lead, or was within the last
    /// `REPORT_SLOW_AFTER_US`.
    fn was_slow(&mut self, now: Time) -> bool {
        if self.too_slow_reason(now).is_some() {
            self.avoided_until = now + REPORT_SLOW_AFTER_US;
        }
        now < self.avoided_until
    }

    /// Returns the reason why this server has been slow for long enough to show it in its status.
    fn slow_for_long(&self, now: Time) -> Option<Trouble> {
        // Apply hysteresis: the threshold for staying in trouble is half the threshold for entering
        // it.
        let stalls = match self.trouble {
            Some(Trouble::SlowCpu) => SLOW_PROCESS_US / 4,
            _ => SLOW_PROCESS_US / 2,
        };
        match () {
            () if self.process.stalled_us() >= stalls => Some(Trouble::SlowCpu),
            () if self.disk.is_slow_for_long(now) => Some(Trouble::SlowDisk),
            () if self.has_slow_network(now, REPORT_SLOW_AFTER_US) => Some(Trouble::SlowNetwork),
            () => None,
        }
    }

    /// Returns whether `peer` recently reported that it is healthy enough to replace this server,
    /// which is slow because of `trouble`.
    fn is_healthy(&self, now: Time, peer: NodeId, trouble: Trouble) -> bool {
        // If this server is slow because it waits for a CPU, and not because it was suspended, the
        // peer must be on a machine that is not overloaded.
        let needs_cpu =
            trouble == Trouble::SlowCpu && self.process.suspended_us() < SLOW_PROCESS_US;
        self.peers.get(&peer).is_some_and(|(at, pace)| {
            let is_recent = now.saturating_sub(*at) <= MAX_AGE_US;
            let sync = Duration::from_micros(pace.sync_us);
            let is_healthy = pace.stalled_us < HEALTHY_STALLS_US && sync < SLOW_SYNC / 2;
            let has_cpu = !needs_cpu || pace.queued_us < OVERLOADED_WAIT_US;
            let has_network = match trouble == Trouble::SlowNetwork {
                // Check the peer's own report too. If latency varies on all links, a few pings can
                // be fast by chance.
                true => self.pings.prefer(now, peer) && pace.majority_us < SLOW_NETWORK_US / 2,
                false => pace.majority_us <= self.majority_us.max(SLOW_NETWORK_US / 2),
            };
            is_recent && is_healthy && has_cpu && has_network
        })
    }

    /// Returns whether `peer` recently reported that it would perform no worse as leader than this
    /// server.
    pub(super) fn is_fit_to_lead(&self, now: Now, peer: NodeId) -> bool {
        self.is_healthy(now.mono_us, peer, Trouble::SlowDisk)
    }

    /// Tracks term changes, and sets the earliest time at which this server may transfer
    /// leadership. See "Avoiding oscillation" in the module documentation.
    fn note_term(&mut self, now: Time, term: Term) {
        if term != self.term {
            self.term = term;
            let may_at_once = now >= self.settled_at || self.too_slow_reason(now).is_some();
            self.settled_at = now + SETTLED_AFTER_US;
            self.may_hand_over_at = if may_at_once { now } else { self.settled_at };
        }
    }

    /// Returns the reason why this server should give up leadership now, if any.
    fn reason_to_hand_over(&self, now: Time) -> Option<Trouble> {
        if now >= self.may_hand_over_at { self.too_slow_reason(now) } else { None }
    }

    /// Updates this server's health. A follower reports it to the leader. A slow leader transfers
    /// leadership if another server is healthy.
    pub(super) fn tick(
        &mut self,
        now: Now,
        driver: &mut Driver,
        log: &Log,
        reporter: &mut Reporter,
        devices: &mut (impl Links + LoadBalancers),
    ) {
        let at = now.mono_us;
        self.measure_network(at, driver, devices);

        // Report the beginning and the end of persistent slowness.
        let trouble = self.slow_for_long(at);
        if trouble != self.trouble {
            self.trouble = trouble;
            match trouble {
                Some(trouble) => tracing::warn!(trouble = trouble.name(), "this server is slow"),
                None => tracing::info!("this server is not slow any more"),
            }
            reporter.set_condition(now, Condition::Slow(trouble), driver, devices);
        }
        driver.published_mut().was_slow = self.was_slow(at);
        self.note_term(at, driver.node().term());
        if !driver.node().is_leader() {
            return self.report_pace(at, driver, log, devices);
        }

        // A series is a large write that is split over several log entries. It slows down any
        // leader, and the next leader would have to start it over, so postpone the transfer.
        if driver.keystore().has_large_series() {
            self.may_hand_over_at = self.may_hand_over_at.max(at + REPORT_SLOW_AFTER_US);
        }
        if self.slow_network_since.is_some() {
            self.compare_networks(at, driver, devices);
        }
        if let Some(trouble) = self.reason_to_hand_over(at)
            && let Some(better) = self.better_leader(at, trouble, driver)
            && driver.local.transfer(now, Some(better), HandOver::Trouble(trouble)).is_ok()
        {
            self.may_hand_over_at = at + RETRY_AFTER_US;
            send_to_peer(better, &ToPeer::TooSlow { term: self.term }, devices);
            let trouble = trouble.name();
            let to = better.0;
            tracing::warn!(trouble, to, "leadership is handed over: this server is slow");
        }
    }

    /// Sends this server's *pace*, its process, disk and network measurements, to the leader if a
    /// report is due.
    fn report_pace(&mut self, now: Time, driver: &Driver, log: &Log, devices: &mut impl Links) {
        let is_due = now >= self.reported + REPORT_INTERVAL.as_micros() as Time;
        if let Some(leader) = driver.node().leader().filter(|_| is_due) {
            self.reported = now;
            let average = log.latency().as_micros() as u64;
            let pace = ServerLatency {
                stalled_us: self.process.stalled_us(),
                queued_us: self.process.queued_us(),
                sync_us: average.max(self.disk.in_flight_us(now)),
                majority_us: self.majority_us,
                lossy_us: self.network.own_lossy_us(leader),
            };
            devices
                .send_frame(Forwarder::Peer(leader), Lane::Request, |out| encode_pace(pace, out));
        }
    }

    fn measure_network(&mut self, now: Time, driver: &Driver, devices: &impl Links) {
        let me = driver.node().id();
        let membership = driver.node().membership();
        for voter in membership.voters().filter(|voter| *voter != me) {
            self.network.measure(now, voter, devices.path_stats(voter));
        }
        let delay_us = self.network.majority_delay_us(now, me, membership.voters());
        self.note_majority(now, delay_us);
    }

    /// Returns the healthy voter with the longest log.
    fn better_leader(&self, now: Time, trouble: Trouble, driver: &Driver) -> Option<NodeId> {
        let peers = driver.node().status().peers;
        let fit = peers.iter().filter(|peer| {
            let follows = peer.suffrage == Suffrage::Voter && peer.state == PeerState::Replicate;
            follows && self.is_healthy(now, peer.id, trouble)
        });
        fit.max_by_key(|peer| peer.matched).map(|peer| peer.id)
    }
}
