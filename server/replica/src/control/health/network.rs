//! How much longer than usual this server needs to reach a majority.
//!
//! One slow link costs nobody time, as a majority is enough. So the links are sorted by their
//! delays, and the last one that a majority needs counts:
//!
//! | slow | in three servers |
//! | --- | --- |
//! | the link from srv-1 to srv-2 | nobody is delayed |
//! | both links of srv-1 | srv-1 is delayed |
//! | all links | all are delayed, and leadership stays where it is |
//!
//! Distance does not count: if a link has always been that long, that is its best.

use std::collections::{BTreeMap, VecDeque};

use cluster::control::ToPeer;
use raft::{NodeId, Time};
use transport::PathStats;

use super::{Health, MAX_AGE_US, SECOND_US, SLOW_NETWORK_US};
use crate::control::Links;
use crate::control::network::tell_peer;
use crate::requests::{Driver, Now};

/// A link loses packets if this part of them was lost within the last second, at so many different
/// times. A fast transfer over a good link loses less, and a full buffer loses many at once.
const LOST_PERMILLE: u64 = 20;
const FEWEST_LOSSES: usize = 3;

/// Packets that are lost within this time count as one loss.
const ONE_LOSS_US: Time = 40_000;

/// A lost packet delays all after it on its lane. That is about as bad as this delay.
const LOSSY_US: u64 = 50_000;

/// The links to the other servers.
#[derive(Default, Debug)]
pub(super) struct Network {
    links: BTreeMap<NodeId, Link>,
}

#[derive(Default, Debug)]
struct Link {
    /// The additional delay of round trips, as a moving average.
    late_us: u64,
    /// The packets that were sent and lost until the last measurement.
    packets: (u64, u64),
    /// The losses of the last second: their times, and the packets sent and lost before each.
    losses: VecDeque<(Time, (u64, u64))>,
    /// The delay by packets that the peer loses on the way here, and when it said so. Only the peer
    /// notices them.
    by_peer: (Time, u64),
}

impl Link {
    fn measure(&mut self, now: Time, path: &PathStats) {
        self.late_us = path.round_trip.saturating_sub(path.best_round_trip).as_micros() as u64;
        let before = std::mem::replace(&mut self.packets, (path.sent, path.lost));
        // If fewer were sent, this is a new link to the same peer.
        let is_same = path.sent >= before.0;
        self.losses.retain(|(at, _)| is_same && now < at + SECOND_US);
        let is_another = self.losses.back().is_none_or(|(at, _)| now >= at + ONE_LOSS_US);
        if is_same && path.lost > before.1 && is_another {
            self.losses.push_back((now, before));
        }
    }

    /// The delay by packets that this server loses.
    fn own_lossy_us(&self) -> u64 {
        let Some((_, before)) = self.losses.front() else { return 0 };
        let (sent, lost) = (self.packets.0 - before.0, self.packets.1.saturating_sub(before.1));
        let is_lossy = self.losses.len() >= FEWEST_LOSSES && lost * 1000 >= sent * LOST_PERMILLE;
        if is_lossy { LOSSY_US } else { 0 }
    }

    /// The delay by packets that either side loses.
    fn lossy_us(&self, now: Time) -> u64 {
        let (at, by_peer_us) = self.by_peer;
        let is_recent = now.saturating_sub(at) <= MAX_AGE_US;
        self.own_lossy_us().max(if is_recent { by_peer_us } else { 0 })
    }
}

impl Network {
    /// Takes the measurements of the link to `peer`. `None`: there is no link.
    pub(super) fn measure(&mut self, now: Time, peer: NodeId, path: Option<PathStats>) {
        match path {
            Some(path) => self.links.entry(peer).or_default().measure(now, &path),
            None => drop(self.links.remove(&peer)),
        }
    }

    /// Takes the delay by packets that `peer` loses on the way to this server.
    pub(super) fn reported(&mut self, now: Time, peer: NodeId, lossy_us: u64) {
        if let Some(link) = self.links.get_mut(&peer) {
            link.by_peer = (now, lossy_us);
        }
    }

    /// The delay by packets that this server loses on the way to `peer`, in microseconds. With the
    /// peer's own report in it, two servers would repeat an old one to each other for ever.
    pub(super) fn own_lossy_us(&self, peer: NodeId) -> u64 {
        self.links.get(&peer).map_or(0, Link::own_lossy_us)
    }

    /// The delay by lost packets on the way to `peer` and back, in microseconds.
    pub(super) fn lossy_us(&self, now: Time, peer: NodeId) -> u64 {
        self.links.get(&peer).map_or(0, |link| link.lossy_us(now))
    }

    /// The additional delay until a majority of the voters is reached, in microseconds. 0 if too few
    /// of them have a link: then they are not slow, but gone.
    pub(super) fn majority_delay_us(
        &self,
        now: Time,
        me: NodeId,
        voters: impl Iterator<Item = NodeId>,
    ) -> u64 {
        let (mut count, mut delays) = (0, Vec::new());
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

// A leader whose network is slow finds out whether the other servers reach each other faster.
//
// ```text
// leader                  srv-2                 srv-3
//   | ------- ping -------> | ------ ping ------> |
//   |                       | <----- pong ------- |
//   | <- pong, with a time  |                     |
//   |    of 0.3 ms          |                     |
// ```
//
// QUIC cannot tell: the links between followers are idle, so it only knows old round trips of them.

/// The way from another server to a majority must be shorter than that from the leader to it by this
/// factor. Otherwise a change gains little.
const SHORTER: u64 = 4;

/// A leader with a slow network pings the others this often.
const INTERVAL_US: Time = 100_000;

/// No later ping may have shown the contrary within this time. When all links recover, those pings
/// still arrive late that are on their way.
const BETTER_FOR_US: Time = INTERVAL_US * 3 / 2;

/// The pings of a server, and what a leader has learned from them.
#[derive(Default, Debug)]
pub(super) struct Pings {
    /// The time of the last ones.
    sent: Time,
    /// How many servers have answered them.
    pongs: usize,
    /// The leader waits for these pings, and has sent its own at that time of its clock.
    leader: Option<(NodeId, u64)>,
    /// The servers that have a better network than this leader: since when, and the last proof.
    better: BTreeMap<NodeId, (Time, Time)>,
}

impl Pings {
    /// Notes that this leader takes `own_us` to `peer` and back, and `peer` takes `majority_us` to a
    /// majority and back. Distance does not count in `own_us`.
    pub(super) fn compare(&mut self, now: Time, peer: NodeId, own_us: u64, majority_us: u64) {
        if own_us >= (SHORTER * majority_us).max(SLOW_NETWORK_US) {
            let known = self.better.get(&peer).filter(|(_, last)| now <= last + MAX_AGE_US);
            let since = known.map_or(now, |(since, _)| *since);
            self.better.insert(peer, (since, now));
        } else {
            self.better.remove(&peer);
        }
    }

    /// Whether the network of `peer` is much better.
    pub(super) fn prefer(&self, now: Time, peer: NodeId) -> bool {
        self.better
            .get(&peer)
            .is_some_and(|(since, last)| now >= since + BETTER_FOR_US && now <= last + MAX_AGE_US)
    }
}

impl Health {
    /// As a leader with a slow network, compares it with that of the others.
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
            tell_peer(voter, &ToPeer::Ping { sent_us: now, to_majority }, devices);
        }
    }

    pub(in crate::control) fn pinged(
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
            tell_peer(from, &ToPeer::Pong { sent_us, majority_us: None }, devices);
        }
    }

    pub(in crate::control) fn ponged(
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
            let best = devices.path(from).map_or(0, |path| path.best_round_trip.as_micros() as u64);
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
                tell_peer(leader, &ToPeer::Pong { sent_us, majority_us: Some(took_us) }, devices);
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

    /// Measures links to the servers from 2 on. The round trips are in milliseconds.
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
    fn the_slowest_link_that_a_majority_needs_counts() {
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
    fn lost_packets_are_a_delay() {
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
    fn a_peer_notices_what_it_loses_on_the_way_here() {
        let mut network = network(&[Some(10), Some(10)]);
        network.reported(SECOND_US, NodeId(2), 50 * MS);
        assert_eq!(delay_ms(&network, 3), 0);
        network.reported(SECOND_US, NodeId(3), 60 * MS);
        assert_eq!(delay_ms(&network, 3), 50);
        // Only a leader hears such reports. Later, the last one says nothing.
        let later = SECOND_US + MAX_AGE_US + 1;
        assert_eq!(network.majority_delay_us(later, ME, (1..=3).map(NodeId)), 0);
        assert_eq!(network.own_lossy_us(NodeId(3)), 0, "its own report is not repeated to it");
    }
}
