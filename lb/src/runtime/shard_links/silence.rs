//! Closes a link whose host has stopped replying, if the shard has reported another live host.
//!
//! QUIC closes such a link only after a second, and by then clients such as Rails's cache have
//! timed out. Leaving a host that was merely slow is safe, because the batches in flight are
//! repeated under the same ids. It costs a handshake, so a link is closed only while forwarded
//! batches are in flight on it.

use std::time::Duration;

use base::os::sync::locked;
use model::shards::ShardId;
use tokio::time::sleep;
use transport::{Link, Traffic};

use crate::balancer::GREETING_INTERVAL;
use crate::runtime::client_port::ClientPort;

/// The interval between two checks of a link that carries forwarded requests.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a host may be silent, in addition to three round trips. The sum is rounded up to a
/// multiple of [`CHECK_INTERVAL`] and counts from the check that saw the last datagram, so a link
/// with a short round trip is closed after 400 to 500 ms of silence.
const MAX_SILENCE: Duration = Duration::from_millis(300);

/// A live host of a quiet link may leave this many datagrams unanswered: an acknowledgement, and a
/// keep-alive packet that is still on its way.
const MAX_UNANSWERED: u64 = 2;

/// Closes `link`, which leads to `shard`, once its host is silent. The checks begin only after a
/// request has been forwarded to that shard.
pub(super) async fn leave_if_silent(port: &ClientPort, shard: ShardId, link: &Link) {
    while port.shard_routers.waiting_for(shard).is_none() {
        sleep(GREETING_INTERVAL).await;
    }
    let mut silence = Silence::default();
    loop {
        if silence.check(link.traffic(), link.path().round_trip)
            && port.shard_routers.waiting_for(shard) > Some(0)
            && locked(&port.balancer).live_hosts_of(shard) > 1
        {
            return link.close("the peer has stopped answering");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

#[derive(Default)]
struct Silence {
    /// The traffic at the last check that found a new datagram from the peer.
    heard: Traffic,
    /// The number of checks since then. Unlike a clock, this leaves out a stall of our own process.
    checks: u32,
}

impl Silence {
    /// Returns whether the peer has been silent for too long.
    fn check(&mut self, traffic: Traffic, round_trip: Duration) -> bool {
        if traffic.received != self.heard.received {
            *self = Silence { heard: traffic, checks: 0 };
            return false;
        }
        self.checks += 1;
        self.checks * CHECK_INTERVAL >= MAX_SILENCE + 3 * round_trip
            && traffic.sent > self.heard.sent + MAX_UNANSWERED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first check that finds the peer silent.
    fn first_alarm(round_trip_ms: u64, traffic: impl Fn(u64) -> (u64, u64)) -> Option<u64> {
        let mut silence = Silence::default();
        (0..100).find(|check| {
            let (sent, received) = traffic(*check);
            silence.check(Traffic { sent, received }, Duration::from_millis(round_trip_ms))
        })
    }

    #[test]
    fn a_peer_is_silent_once_it_leaves_datagrams_unanswered() {
        let dies_at_check_10 = |check: u64| (2 * check, 1 + check.min(10));
        assert_eq!(first_alarm(1, dies_at_check_10), Some(14));
        assert_eq!(first_alarm(100, dies_at_check_10), Some(16));
    }

    #[test]
    fn a_quiet_link_is_not_silent() {
        assert_eq!(first_alarm(1, |check| (2 * check.div_ceil(6), 1 + check / 6)), None);
    }
}
