//! A leader whose network is slow finds out whether the other servers reach each other faster.
//!
//! ```text
//! leader                  srv-2                 srv-3
//!   | ------- ping -------> | ------ ping ------> |
//!   |                       | <----- pong ------- |
//!   | <- pong, with a time  |                     |
//!   |    of 0.3 ms          |                     |
//! ```
//!
//! QUIC cannot tell: the links between followers are idle, so it only knows old round trips of them.

use std::collections::BTreeMap;

use cluster::control::ToPeer;
use raft::{NodeId, Time};

use super::{Health, MAX_AGE_US, SLOW_NETWORK_US};
use crate::control::Links;
use crate::control::network::tell_peer;
use crate::requests::{Driver, Now};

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
