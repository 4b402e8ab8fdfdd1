//! Congestion control: CUBIC, modified so that a few lost packets on a long path do not count as
//! congestion.
//!
//! CUBIC shrinks its window on every loss. With a 100 ms round trip and 1% loss, it sends about 200
//! kB/s however fast the path is, and a standby in another region falls permanently behind. Real
//! congestion shows up in one of two ways, and both are still reported to CUBIC:
//!
//! | queue at the bottleneck | symptom |
//! | --- | --- |
//! | long | round trips take longer |
//! | short | the loss rate grows with the sending rate |

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// The minimum round trip time of a long path. On a shorter path, CUBIC is fast enough despite
/// losses, and queueing delay is hard to distinguish from a busy CPU.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(10);

/// Losing more than this percentage of the bytes counts as congestion.
const TOLERATED_PERCENT: u64 = 4;

/// The number of packets over which the loss rate is measured, at most.
const HORIZON_PACKETS: u32 = 2_000;

/// Creates the congestion controller of each link.
pub(crate) struct LossTolerant(pub(crate) Arc<CubicConfig>);

impl ControllerFactory for LossTolerant {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let cubic = Cubic::new(Arc::clone(&self.0), now, mtu);
        // Start as if one window of bytes had been acknowledged. Otherwise the first lost packet
        // alone could exceed the tolerated percentage.
        let path = Path { acked_bytes: cubic.initial_window(), ..Path::default() };
        Box::new(LossTolerantCubic { cubic, path })
    }
}

/// The state of the network path, estimated from recent packets.
#[derive(Clone, Default)]
struct Path {
    /// Whether the minimum round trip is long and the current one is less than 50% above it, which
    /// suggests that no queue is building up.
    is_long_and_uncongested: bool,
    acked_packets: u32,
    acked_bytes: u64,
    lost_bytes: u64,
}

impl Path {
    fn record_ack(&mut self, bytes: u64, round_trip: Duration, best: Duration) {
        self.is_long_and_uncongested = best >= LONG_ROUND_TRIP && round_trip < best + best / 2;
        self.acked_packets += 1;
        self.acked_bytes += bytes;
        // Halve the counters, so that the loss rate reflects recent packets.
        if self.acked_packets == HORIZON_PACKETS {
            self.acked_packets /= 2;
            self.acked_bytes /= 2;
            self.lost_bytes /= 2;
        }
    }

    /// Records a loss, and returns whether it means congestion. If `bytes` is 0, nothing was lost,
    /// but a router has signaled congestion through ECN, so the result is true.
    fn record_loss(&mut self, bytes: u64) -> bool {
        self.lost_bytes += bytes;
        bytes == 0
            || !self.is_long_and_uncongested
            || self.lost_bytes * 100 > self.acked_bytes * TOLERATED_PERCENT
    }
}

/// A CUBIC controller that is only told about the losses that indicate congestion.
#[derive(Clone)]
struct LossTolerantCubic {
    cubic: Cubic,
    path: Path,
}

impl Controller for LossTolerantCubic {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.path.record_ack(bytes, rtt.get(), rtt.min());
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent: bool,
        lost_bytes: u64,
    ) {
        if self.path.record_loss(lost_bytes) || is_persistent {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates losing one packet in `every` for a while, and returns whether the next loss counts
    /// as congestion.
    fn is_congested(path: &mut Path, every: u32, round_trip_ms: u64, best_ms: u64) -> bool {
        for packet in 1..=5_000 {
            path.record_ack(
                1_400,
                Duration::from_millis(round_trip_ms),
                Duration::from_millis(best_ms),
            );
            if packet % every == 0 {
                path.record_loss(1_400);
            }
        }
        path.record_loss(1_400)
    }

    #[test]
    fn only_rare_losses_on_a_long_path_without_a_queue_are_ignored() {
        let path = &mut Path::default();
        assert!(!is_congested(path, 100, 105, 100));
        assert!(path.record_loss(0), "a router's mark");
        assert!(is_congested(path, 100, 160, 100), "a queue");
        assert!(is_congested(path, 100, 2, 2), "a short path");
        assert!(is_congested(path, 10, 105, 100), "many losses");
        assert!(!is_congested(path, 100, 105, 100), "they are over");
    }
}
