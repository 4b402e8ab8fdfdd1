//! Notices that this server is alive but slow, and lets a healthy one lead.
//!
//! | slow | measured by | enough for a leader to hand over |
//! | --- | --- | --- |
//! | the disk | writes to the log | they take 50 ms on average, or one has taken half a second so far |
//! | the process | timers that ring late though it did not work | it stood still twice, for 0.4 s of about a second |
//! | the network | round trips and lost packets of its links | a majority answers 20 ms later than at best, and four times as late as to another server: `network.rs` |
//!
//! The time of a write counts without what its size explains: 0.1 s for each megabyte. Nor does a
//! pause of the whole process count against the disk.
//!
//! As long as the followers' disks are fast, a write does not wait for the leader's disk: they are a
//! majority without it. So only a very slow one matters.
//!
//! Each server tells its leader how it fares. The leader only hands over to a server that is well.
//! On a crowded machine, leadership stays where it is: a leader that waits for a processor hands over
//! only to a server that hardly does. `machine.rs` has an example.
//!
//! **Back and forth?** If clients make a leader slow, they will do the same to the next one. So a
//! server that takes over within [`SETTLED_AFTER_US`] after the last change of leaders keeps leading
//! for that long, unless it was slow before it led. A load that travels with leadership moves it
//! twice at first, and then once in that time.

pub(super) mod divergence;
mod machine;
mod network;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::control::{HandOver, ToPeer, Trouble};
use cluster::forward::{Pace, encode_pace};
use model::limits::REPORT_INTERVAL;
use raft::{NodeId, PeerState, Suffrage, Term, Time};
use transport::Lane;

use super::disk::log::Log;
use super::network::tell_peer;
use super::reporter::{Condition, Reporter};
use super::{Links, LoadBalancers, ProcessorUse};
use crate::requests::{Driver, Forwarder, Now};
use machine::{Disk, Process, SLOW_SYNC};
use network::{Network, Pings};

const SECOND_US: Time = 1_000_000;

/// A leader hands over if its process stood still for this part of the last second.
const SLOW_PROCESS_US: Time = 400_000;

/// A server takes over only if it stands still for less than this in each second. On a crowded
/// machine, none does.
const HEALTHY_STALLS_US: Time = 20_000;

/// A machine is crowded if a server waits for so long whenever it needs a processor. A switch between
/// processes takes a few microseconds, the turn of another one some milliseconds.
const CROWDED_US: Time = 200;

/// A packet and its answer both wait for this process while it is busy.
const WAITS_PER_ROUND_TRIP: u64 = 2;

/// A network is slow if a majority is reached so much later than at best. Within a data centre, that
/// is a hundred times as late.
const SLOW_NETWORK_US: u64 = 20_000;

/// A leader hands over if its network was slow for so long. A short delay may come from a process
/// that stood still, or from a large value.
const SLOW_NETWORK_FOR_US: Time = SECOND_US / 4;

/// After this time, a change of leaders has nothing to do with the one before.
const SETTLED_AFTER_US: Time = 20 * SECOND_US;

/// After an attempt to hand over, the next one waits for this long. While leadership moves, no writes
/// are accepted, and the chosen server may have become slow, too: it says so within this time.
const RETRY_AFTER_US: Time = 2 * SECOND_US;

/// A server that is slow for this long says so in its status.
const NAMED_AFTER_US: Time = 10 * SECOND_US;

/// A report that is older says nothing any more.
const MAX_AGE_US: Time = 4 * REPORT_INTERVAL.as_micros() as Time;

/// How fast this server and its peers work.
#[derive(Default, Debug)]
pub(super) struct Health {
    process: Process,
    disk: Disk,
    network: Network,
    pings: Pings,
    /// The additional delay until a majority is reached.
    majority_us: u64,
    /// The network has been slow since then.
    slow_network_since: Option<Time>,
    /// The last reports of the others, to this server as their leader.
    peers: BTreeMap<NodeId, (Time, Pace)>,
    reported: Time,
    /// The current term.
    term: Term,
    /// The last change of the term is long ago at this time.
    settled_at: Time,
    /// If this server leads, it may hand over from then on.
    may_hand_over_at: Time,
    /// What makes this server slow for long, if anything does.
    trouble: Option<Trouble>,
    /// Until then, load balancers send reads to other servers.
    avoided_until: Time,
}

impl Health {
    pub(super) fn new(now: Now) -> Self {
        let process = Process::new(now.mono_us);
        Health { process, reported: now.mono_us, ..Health::default() }
    }

    /// The loop runs for its timer, which was due at `due`. So far, it has `used` the processors.
    pub(super) fn woke(&mut self, now: Time, due: Time, used: ProcessorUse) {
        self.process.woke(now, due, used);
    }

    /// The time after which the timer must ring again, so that this server notices its own pauses.
    pub(super) fn rings_after(&self) -> Time {
        self.process.rings_after()
    }

    /// The loop has waited for the disk until now.
    pub(super) fn waited(&mut self, now: Time) {
        self.process.ran = self.process.ran.max(now);
    }

    /// The time of the oldest write under way counts from `at` on. `None`: there is none.
    pub(super) fn syncs_since(&mut self, at: Option<Time>) {
        self.disk.began = at;
    }

    /// How long the process has stood still during the oldest write under way. Its timer is `due` next.
    pub(super) fn pause_in_write(&self, now: Time, due: Time) -> Duration {
        let began = self.disk.began.unwrap_or(now);
        let unnoticed_us = self.process.unnoticed_pause_us(now, due.max(began));
        Duration::from_micros(self.process.paused_after_us(began) + unnoticed_us)
    }

    /// The write has ended. `average` is the moving average of the time that writes take.
    pub(super) fn synced(&mut self, now: Time, average: Duration) {
        self.disk.synced(now, average);
    }

    /// The disk accepts no writes for now. That is no slowness: see `disk/log.rs`.
    pub(super) fn not_synced(&mut self) {
        self.disk.began = None;
    }

    /// Takes a peer's report.
    pub(super) fn reported(&mut self, now: Now, from: NodeId, pace: Pace) {
        self.peers.insert(from, (now.mono_us, pace));
        self.network.reported(now.mono_us, from, pace.lossy_us);
    }

    /// Notes the delay until a majority is reached, without the part that this process causes.
    fn note_majority(&mut self, now: Time, delay_us: u64) {
        let delay_us = delay_us.saturating_sub(WAITS_PER_ROUND_TRIP * self.process.late_us);
        self.majority_us = delay_us;
        // It takes less to stay slow than to become so.
        let limit = SLOW_NETWORK_US / if self.slow_network_since.is_some() { 2 } else { 1 };
        self.slow_network_since =
            (delay_us >= limit).then(|| self.slow_network_since.unwrap_or(now));
    }

    /// What makes this server too slow to lead, if anything does.
    fn too_slow(&self, now: Time) -> Option<Trouble> {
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

    /// Whether this server is too slow to lead, or was so within the last seconds.
    fn was_slow(&mut self, now: Time) -> bool {
        if self.too_slow(now).is_some() {
            self.avoided_until = now + NAMED_AFTER_US;
        }
        now < self.avoided_until
    }

    fn slow_for_long(&self, now: Time) -> Option<Trouble> {
        // It takes less to stay in trouble than to get there.
        let stalls = match self.trouble {
            Some(Trouble::SlowCpu) => SLOW_PROCESS_US / 4,
            _ => SLOW_PROCESS_US / 2,
        };
        match () {
            () if self.process.stalled_us() >= stalls => Some(Trouble::SlowCpu),
            () if self.disk.is_slow_for_long(now) => Some(Trouble::SlowDisk),
            () if self.has_slow_network(now, NAMED_AFTER_US) => Some(Trouble::SlowNetwork),
            () => None,
        }
    }

    /// Whether `peer` has said lately that it is well, so that it can lead instead of this server,
    /// which has this trouble.
    fn is_well(&self, now: Time, peer: NodeId, trouble: Trouble) -> bool {
        let needs_processor =
            trouble == Trouble::SlowCpu && self.process.suspended_us() < SLOW_PROCESS_US;
        self.peers.get(&peer).is_some_and(|(at, pace)| {
            let is_recent = now.saturating_sub(*at) <= MAX_AGE_US;
            let sync = Duration::from_micros(pace.sync_us);
            let is_well = pace.stalled_us < HEALTHY_STALLS_US && sync < SLOW_SYNC / 2;
            let has_processor = !needs_processor || pace.queued_us < CROWDED_US;
            let has_network = match trouble == Trouble::SlowNetwork {
                // Where delays vary on all links, a few pings are fast by chance.
                true => self.pings.prefer(now, peer) && pace.majority_us < SLOW_NETWORK_US / 2,
                false => pace.majority_us <= self.majority_us.max(SLOW_NETWORK_US / 2),
            };
            is_recent && is_well && has_processor && has_network
        })
    }

    /// Whether `peer` has said lately that it would lead no worse than this server.
    pub(super) fn is_fit(&self, now: Now, peer: NodeId) -> bool {
        self.is_well(now.mono_us, peer, Trouble::SlowDisk)
    }

    fn note_term(&mut self, now: Time, term: Term) {
        if term != self.term {
            self.term = term;
            let may_at_once = now >= self.settled_at || self.too_slow(now).is_some();
            self.settled_at = now + SETTLED_AFTER_US;
            self.may_hand_over_at = if may_at_once { now } else { self.settled_at };
        }
    }

    /// What makes this server hand over if it leads.
    fn reason_to_hand_over(&self, now: Time) -> Option<Trouble> {
        if now >= self.may_hand_over_at { self.too_slow(now) } else { None }
    }

    /// Tells the leader how this server fares. As the leader, hands over if it is slow and another
    /// server is not.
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
        let trouble = self.slow_for_long(at);
        if trouble != self.trouble {
            self.trouble = trouble;
            match trouble {
                Some(trouble) => tracing::warn!(trouble = trouble.name(), "this server is slow"),
                None => tracing::info!("this server is not slow any more"),
            }
            reporter.note(now, Condition::Slow(trouble), driver, devices);
        }
        driver.published_mut().was_slow = self.was_slow(at);
        self.note_term(at, driver.node().term());
        if !driver.node().is_leader() {
            return self.report_pace(at, driver, log, devices);
        }
        // That slows any leader down, and the next one would have to begin it anew.
        if driver.keystore().has_large_series() {
            self.may_hand_over_at = self.may_hand_over_at.max(at + NAMED_AFTER_US);
        }
        if self.slow_network_since.is_some() {
            self.compare_networks(at, driver, devices);
        }
        if let Some(trouble) = self.reason_to_hand_over(at)
            && let Some(better) = self.better_leader(at, trouble, driver)
            && driver.local.transfer(now, Some(better), HandOver::Trouble(trouble)).is_ok()
        {
            self.may_hand_over_at = at + RETRY_AFTER_US;
            if driver.local.shares_colocation(better) {
                tell_peer(better, &ToPeer::TooSlow { term: self.term }, devices);
            }
            let (trouble, to) = (trouble.name(), better.0);
            tracing::warn!(trouble, to, "leadership is handed over: this server is slow");
        }
    }

    fn report_pace(&mut self, now: Time, driver: &Driver, log: &Log, devices: &mut impl Links) {
        let is_due = now >= self.reported + REPORT_INTERVAL.as_micros() as Time;
        if let Some(leader) = driver.node().leader().filter(|_| is_due) {
            self.reported = now;
            let average = log.latency().as_micros() as u64;
            let pace = Pace {
                stalled_us: self.process.stalled_us(),
                queued_us: self.process.queued_us(),
                sync_us: average.max(self.disk.under_way_us(now)),
                majority_us: self.majority_us,
                lossy_us: self.network.own_lossy_us(leader),
            };
            devices.say(Forwarder::Peer(leader), Lane::Request, |out| encode_pace(pace, out));
        }
    }

    fn measure_network(&mut self, now: Time, driver: &Driver, devices: &impl Links) {
        let (me, membership) = (driver.node().id(), driver.node().membership());
        for voter in membership.voters().filter(|voter| *voter != me) {
            self.network.measure(now, voter, devices.path(voter));
        }
        let delay_us = self.network.majority_delay_us(now, me, membership.voters());
        self.note_majority(now, delay_us);
    }

    /// The voter with the longest log of those that are well.
    fn better_leader(&self, now: Time, trouble: Trouble, driver: &Driver) -> Option<NodeId> {
        let peers = driver.node().status().peers;
        let fit = peers.iter().filter(|peer| {
            let follows = peer.suffrage == Suffrage::Voter && peer.state == PeerState::Replicate;
            follows && self.is_well(now, peer.id, trouble)
        });
        fit.max_by_key(|peer| peer.matched).map(|peer| peer.id)
    }
}
