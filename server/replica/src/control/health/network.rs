//! Measures how much longer than usual this server needs to reach a majority.
//!
//! A single slow link delays nobody, because a majority is sufficient. The links are therefore
//! sorted by delay, and the slowest link that is needed for a majority determines the result. For
//! example, in a cluster of three servers:
//!
//! | Slow links | Effect |
//! | --- | --- |
//! | The link from srv-1 to srv-2 | No server is delayed. |
//! | Both links of srv-1 | srv-1 is delayed. |
//! | All links | All servers are delayed, and leadership stays where it is. |
//!
//! Distance does not count, because each link is compared with its own best round-trip time.

use std::collections::{BTreeMap, VecDeque};

use cluster::control::ToPeer;
use raft::{NodeId, Time};
use transport::PathStats;

use super::{Health, MAX_AGE_US, SECOND_US, SLOW_NETWORK_US};
use crate::control::Links;
use crate::control::network::send_to_peer;
use crate::requests::{Driver, Now};

/// A link is lossy if it lost this fraction of its packets within the last second, in at least
/// `MIN_LOSS_EVENTS` separate events. A fast transfer over a good link loses a smaller fraction,
/// and a full buffer loses many packets in a single event.
const LOST_PERMILLE: u64 = 20;
const MIN_LOSS_EVENTS: usize = 3;

/// Packets lost within this interval count as a single loss event.
const LOSS_EVENT_WINDOW_US: Time = 40_000;

/// The delay that a lossy link is treated as having. A lost packet delays all later packets on its
/// lane.
const LOSSY_US: u64 = 50_000;

/// Measurements of the links to the other servers.
#[derive(Default, Debug)]
pub(super) struct Network {
    links: BTreeMap<NodeId, Link>,
}

#[derive(Default, Debug)]
struct Link {
    /// The moving average of the round-trip time, minus the best round-trip time.
    late_us: u64,
    /// The cumulative numbers of packets sent and lost at the last measurement.
    packets: (u64, u64),
    /// The loss events of the last second, each with its time and the value of `packets` before it.
    losses: VecDeque<(Time, (u64, u64))>,
    /// The peer's last report about packet loss on its way to this server: when the report arrived,
    /// and the delay that the loss causes. Only the sender of a packet can detect its loss, so this
    /// server relies on the report.
    by_peer: (Time, u64),
}

impl Link {
    fn measure(&mut self, now: Time, path: &PathStats) {
        self.late_us = path.round_trip.saturating_sub(path.best_round_trip).as_micros() as u64;
        let before = std::mem::replace(&mut self.packets, (path.sent, path.lost));
        // A lower sent count means that this is a new link to the same peer.
        let is_same = path.sent >= before.0;
        self.losses.retain(|(at, _)| is_same && now < at + SECOND_US);
        let is_another = self.losses.back().is_none_or(|(at, _)| now >= at + LOSS_EVENT_WINDOW_US);
        if is_same && path.lost > before.1 && is_another {
            self.losses.push_back((now, before));
        }
    }

    /// Returns the delay caused by the loss of packets that this server sent.
    fn own_lossy_us(&self) -> u64 {
        let Some((_, before)) = self.losses.front() else { return 0 };
        let sent = self.packets.0 - before.0;
        let lost = self.packets.1.saturating_sub(before.1);
        let is_lossy = self.losses.len() >= MIN_LOSS_EVENTS && lost * 1000 >= sent * LOST_PERMILLE;
        if is_lossy { LOSSY_US } else { 0 }
    }

    /// Returns the delay caused by packet loss in either direction.
    fn lossy_us(&self, now: Time) -> u64 {
        let (at, by_peer_us) = self.by_peer;
        let is_recent = now.saturating_sub(at) <= MAX_AGE_US;
        self.own_lossy_us().max(if is_recent { by_peer_us } else { 0 })
    }
}

impl Network {
    /// Records the statistics of the link to `peer`. `None` means that there is no link.
    pub(super) fn measure(&mut self, now: Time, peer: NodeId, path: Option<PathStats>) {
        match path {
            Some(path) => self.links.entry(peer).or_default().measure(now, &path),
            None => drop(self.links.remove(&peer)),
        }
    }

    /// Records the delay that `peer` reported for packets lost on their way to this server.
    pub(super) fn reported(&mut self, now: Time, peer: NodeId, lossy_us: u64) {
        if let Some(link) = self.links.get_mut(&peer) {
            link.by_peer = (now, lossy_us);
        }
    }

    /// Returns the delay caused by packets lost on their way to `peer`, in microseconds. The peer's
    /// own report is excluded, or two servers would echo a stale report to each other forever.
    pub(super) fn own_lossy_us(&self, peer: NodeId) -> u64 {
        self.links.get(&peer).map_or(0, Link::own_lossy_us)
    }

    /// Returns the delay caused by packets lost to or from `peer`, in microseconds.
    pub(super) fn lossy_us(&self, now: Time, peer: NodeId) -> u64 {
        self.links.get(&peer).map_or(0, |link| link.lossy_us(now))
    }

    /// Returns the additional delay in reaching a majority of the voters, in microseconds. Returns
    /// 0 if too few voters are connected, because they are then unreachable rather than slow.
    pub(super) fn majority_delay_us(
        &self,
        now: Time,
        me: NodeId,
        voters: impl Iterator<Item = NodeId>,
    ) -> u64 {
        let mut count = 0;
        let mut delays = Vec::new();
        for voter in voters {
            count += 1;
            match self.links.get(&voter) {
                Some(link) => delays.push(link.late_us + link.lossy_us(now)),
                None if voter == me => delays.push(0),
                None => {}
            }
        }
        delays.sort_unstable();
        delays.get(count / 2).copied().unwrap_or(0)
    }
}

// A leader with a slow network uses pings to find out whether the other servers reach each other
// faster.
//
// ```text
// leader                  srv-2                 srv-3
//   | ------- ping -------> | ------ ping ------> |
//   |                       | <----- pong ------- |
//   | <- pong, with a time  |                     |
//   |    of 0.3 ms          |                     |
// ```
//
// QUIC's statistics cannot answer this. Links between followers are idle, so their round-trip
// estimates are stale.

/// A peer's network counts as better only if the peer reaches a majority this many times faster
/// than the leader reaches the peer. A smaller gain is not worth a leadership transfer.
const MIN_SPEEDUP: u64 = 4;

/// How often a leader with a slow network pings the other voters.
const INTERVAL_US: Time = 100_000;

/// How long pings must consistently favor a peer before its network counts as better. When all
/// links recover at once, the leader's pings that are already in flight still arrive late. For a
/// moment, the peer would then wrongly appear to have the better network.
const BETTER_FOR_US: Time = INTERVAL_US * 3 / 2;

/// The state of this server's pings and, on a leader, the conclusions drawn from them.
#[derive(Default, Debug)]
pub(super) struct Pings {
    /// When the last round of pings was sent.
    sent: Time,
    /// The number of servers that have replied to the last round.
    pongs: usize,
    /// The leader that is waiting for the result of this round, and the timestamp of its own ping.
    leader: Option<(NodeId, u64)>,
    /// The servers whose network is better than this leader's, with the times of the first and the
    /// latest ping that showed it.
    better: BTreeMap<NodeId, (Time, Time)>,
}

impl Pings {
    /// Compares this leader's round trip to `peer` (`own_us`) with the peer's round trip to a
    /// majority (`majority_us`). `own_us` excludes the link's best round-trip time.
    pub(super) fn compare(&mut self, now: Time, peer: NodeId, own_us: u64, majority_us: u64) {
        if own_us >= (MIN_SPEEDUP * majority_us).max(SLOW_NETWORK_US) {
            let known = self.better.get(&peer).filter(|(_, last)| now <= last + MAX_AGE_US);
            let since = known.map_or(now, |(since, _)| *since);
            self.better.insert(peer, (since, now));
        } else {
            self.better.remove(&peer);
        }
    }

    /// Returns whether `peer` has a much better network than this leader.
    pub(super) fn prefer(&self, now: Time, peer: NodeId) -> bool {
        self.better
            .get(&peer)
            .is_some_and(|(since, last)| now >= since + BETTER_FOR_US && now <= last + MAX_AGE_US)
    }
}

impl Health {
    /// Pings the other voters if a round is due. Called on a leader whose network is slow.
    pub(super) fn compare_networks(
        &mut self,
        now: Time,
        driver: &Driver,
        devices: &mut impl Links,
    ) {
        if now >= self.pings.sent + INTERVAL_US {
            self.ping(now, true, driver, devices);
        }
    }

    fn ping(&mut self, now: Time, to_majority: bool, driver: &Driver, devices: &mut impl Links) {
        (self.pings.sent, self.pings.pongs) = (now, 0);
        let me = driver.node().id();
        for voter in driver.node().membership().voters().filter(|voter| *voter != me) {
            send_to_peer(voter, &ToPeer::Ping { sent_us: now, to_majority }, devices);
        }
    }

    /// Handles a ping. If `to_majority` is set, the leader wants to know how fast this server
    /// reaches a majority, so this server first pings the other voters. Otherwise it replies
    /// immediately.
    pub(in crate::control) fn handle_ping(
        &mut self,
        now: Now,
        from: NodeId,
        sent_us: u64,
        to_majority: bool,
        driver: &Driver,
        devices: &mut impl Links,
    ) {
        if to_majority {
            self.pings.leader = Some((from, sent_us));
            self.ping(now.mono_us, false, driver, devices);
        } else {
            send_to_peer(from, &ToPeer::Pong { sent_us, majority_us: None }, devices);
        }
    }

    /// Handles the reply to a ping. A reply with `majority_us` is a follower's measurement, which
    /// the leader compares with its own. Other replies count toward this server's own measurement,
    /// which it sends to the leader once a majority has replied.
    pub(in crate::control) fn handle_pong(
        &mut self,
        now: Now,
        from: NodeId,
        sent_us: u64,
        majority_us: Option<u64>,
        driver: &Driver,
        devices: &mut impl Links,
    ) {
        let took_us = now.mono_us.saturating_sub(sent_us);
        if let Some(majority_us) = majority_us {
            let best =
                devices.path_stats(from).map_or(0, |path| path.best_round_trip.as_micros() as u64);
            let late_us = took_us.saturating_sub(majority_us + best);
            let own_us = late_us + self.network.lossy_us(now.mono_us, from);
            self.pings.compare(now.mono_us, from, own_us, majority_us);
        } else if sent_us == self.pings.sent {
            let pings = &mut self.pings;
            pings.pongs += 1;
            let voters = driver.node().membership().voters().count();
            if pings.pongs >= voters / 2
                && let Some((leader, sent_us)) = pings.leader.take()
            {
                send_to_peer(
                    leader,
                    &ToPeer::Pong { sent_us, majority_us: Some(took_us) },
                    devices,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ME: NodeId = NodeId(1);
    const MS: u64 = 1_000;

    fn path(round_trip_ms: u64, sent: u64, lost: u64) -> PathStats {
        let best_round_trip = Duration::from_millis(10);
        PathStats { round_trip: Duration::from_millis(round_trip_ms), best_round_trip, sent, lost }
    }

    /// Creates a network with links to servers 2, 3 and so on, with the given round-trip times in
    /// milliseconds.
    fn network(round_trips: &[Option<u64>]) -> Network {
        let mut network = Network::default();
        for (peer, round_trip) in (2..).zip(round_trips) {
            let path = round_trip.map(|round_trip| path(round_trip, 100, 0));
            network.measure(0, NodeId(peer), path);
        }
        network
    }

    fn delay_ms(network: &Network, voters: u64) -> u64 {
        network.majority_delay_us(SECOND_US, ME, (1..=voters).map(NodeId)) / MS
    }

    #[test]
    fn majority_delay_uses_slowest_link_of_fastest_majority() {
        let of = |round_trips: &[Option<u64>]| {
            delay_ms(&network(round_trips), round_trips.len() as u64 + 1)
        };
        assert_eq!(of(&[Some(10), Some(210)]), 0);
        assert_eq!(of(&[Some(110), Some(210)]), 100);
        assert_eq!(of(&[Some(10), Some(10), Some(210), Some(210)]), 0);
        assert_eq!(of(&[Some(10), Some(60), Some(210), Some(210)]), 50);
        assert_eq!(of(&[None, Some(60)]), 50);
        assert_eq!(of(&[None, None]), 0, "without a majority, nothing is slow");
        assert_eq!(of(&[]), 0);
    }

    #[test]
    fn sustained_packet_loss_counts_as_delay() {
        let mut network = network(&[Some(10), Some(10)]);
        let mut at = |ms, sent, lost| {
            for peer in [2, 3] {
                network.measure(ms * MS, NodeId(peer), Some(path(10, sent, lost)));
            }
            delay_ms(&network, 3)
        };
        for (ms, lost) in [(1_000, 50), (1_010, 100), (1_020, 150), (1_050, 200)] {
            assert_eq!(at(ms, ms, lost), 0, "a burst");
        }
        for step in 1..=40 {
            assert_eq!(at(2_000 + 100 * step, 2_000 + 100 * step, 200 + step), 0, "few");
        }
        assert_eq!(at(8_000, 8_000, 240), 0);
        assert_eq!(at(8_100, 8_020, 241), 0);
        assert_eq!(at(8_200, 8_040, 242), 0);
        assert_eq!(at(8_300, 8_060, 243), 50, "one in twenty, for 0.3 s");
        assert_eq!(at(9_200, 8_240, 243), 0, "it is over");
        let again = [at(9_300, 8_260, 244), at(9_400, 8_280, 245), at(9_500, 8_300, 246)];
        assert_eq!(again, [0, 0, 50]);
        assert_eq!(at(9_600, 100, 5), 0, "another link");
    }

    #[test]
    fn loss_reported_by_peer_counts_until_it_expires() {
        let mut network = network(&[Some(10), Some(10)]);
        network.reported(SECOND_US, NodeId(2), 50 * MS);
        assert_eq!(delay_ms(&network, 3), 0);
        network.reported(SECOND_US, NodeId(3), 60 * MS);
        assert_eq!(delay_ms(&network, 3), 50);
        // Only a leader receives these reports, so the last one must expire.
        let later = SECOND_US + MAX_AGE_US + 1;
        assert_eq!(network.majority_delay_us(later, ME, (1..=3).map(NodeId)), 0);
        assert_eq!(network.own_lossy_us(NodeId(3)), 0, "its own report is not repeated to it");
    }
}
