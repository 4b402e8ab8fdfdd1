//! Simulates slow and lossy paths between hosts, and the statistics that a link measures on them.
//!
//! QUIC retransmits lost packets, so a loss only delays the packet and everything after it on the
//! same lane. QUIC measures the round-trip time from acknowledged packets, so an idle link has only
//! an outdated measurement.

use std::time::Duration;

use transport::PathStats;

use crate::plan::MAX_HOSTS;
use crate::queue::Micros;
use crate::rng::Rng;

/// A lost packet is repeated after this time: four round trips on a path with 50 ms more.
const REPEATED_AFTER: Micros = 200_000;

/// Packets in a thousand that are lost between regions, and repeated after four round trips.
const LOST_BETWEEN_REGIONS: u64 = 10;

/// How slow the network of a host is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostNetwork {
    /// The additional delay of what it sends.
    pub(crate) sent_late: Micros,
    /// The additional delay of what it receives.
    pub(crate) received_late: Micros,
    /// Packets in a thousand that are lost after it has sent them.
    pub(crate) lost_permille: u64,
}

impl HostNetwork {
    /// As fast as usual.
    pub(crate) const FINE: HostNetwork =
        HostNetwork { sent_late: 0, received_late: 0, lost_permille: 0 };
}

/// What a host has measured on the way to another one.
#[derive(Clone, Copy, Default)]
struct Measured {
    /// The packets that it has sent, and those of them that were lost.
    packets: (u64, u64),
    /// The additional delay of the last round trip.
    late: Micros,
    /// The end of the current round trip, and its additional delay.
    under_way: (Micros, Micros),
}

impl Measured {
    fn late(&self, now: Micros) -> Micros {
        let (ends, late) = self.under_way;
        if now >= ends { late } else { self.late }
    }
}

/// The paths of all pairs of hosts.
pub(crate) struct Paths {
    pub(crate) hosts: [HostNetwork; MAX_HOSTS],
    /// The first host of the second region, and the delay between the regions.
    pub(crate) border: (usize, Micros),
    measured: [[Measured; MAX_HOSTS]; MAX_HOSTS],
}

impl Paths {
    pub(crate) fn new() -> Self {
        let measured = [[Measured::default(); MAX_HOSTS]; MAX_HOSTS];
        Paths { hosts: [HostNetwork::FINE; MAX_HOSTS], border: (0, 0), measured }
    }

    /// Makes all paths as fast as usual.
    pub(crate) fn heal(&mut self) {
        self.hosts.fill(HostNetwork::FINE);
        self.border = (0, 0);
    }

    fn late(&self, from: usize, to: usize) -> Micros {
        self.hosts[from].sent_late + self.hosts[to].received_late
    }

    /// The additional delay of a packet that is sent now.
    pub(crate) fn delay(
        &mut self,
        now: Micros,
        (from, to): (usize, usize),
        rng: &mut Rng,
    ) -> Micros {
        let lost_permille = self.hosts[from].lost_permille;
        let is_lost = lost_permille > 0 && rng.chance(lost_permille);
        let round_trip = self.late(from, to) + self.late(to, from);
        let measured = &mut self.measured[from][to];
        measured.packets.0 += 1;
        measured.packets.1 += u64::from(is_lost);
        if now >= measured.under_way.0 {
            measured.late = measured.late(now);
            measured.under_way = (now + round_trip, round_trip);
        }
        let (border, distance) = self.border;
        if (from < border) != (to < border) {
            return distance + if rng.chance(LOST_BETWEEN_REGIONS) { 8 * distance } else { 0 };
        }
        self.late(from, to) + if is_lost { REPEATED_AFTER } else { 0 }
    }

    /// The measurements of `from` on its link to `to`.
    pub(crate) fn measured(&self, now: Micros, from: usize, to: usize) -> PathStats {
        let measured = &self.measured[from][to];
        let best_round_trip = Duration::from_micros(1);
        let round_trip = best_round_trip + Duration::from_micros(measured.late(now));
        let (sent, lost) = measured.packets;
        PathStats { round_trip, best_round_trip, sent, lost }
    }
}
