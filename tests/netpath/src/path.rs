//! Describes a network path and decides whether and when each packet arrives.

use std::time::{Duration, Instant};

/// The properties of a path, in both directions.
#[derive(Clone, Copy, Debug)]
pub struct Path {
    /// The minimal delay of a packet.
    pub delay: Duration,
    /// The largest additional delay. It is random for each packet, so packets overtake each other.
    pub jitter: Duration,
    /// Lost packets in a thousand.
    pub lost_permille: u64,
    /// Duplicated packets in a thousand. Each copy has its own delay.
    pub doubled_permille: u64,
    /// The slowest link on the way.
    pub bottleneck: Option<Bottleneck>,
    /// Longest IP packet, in bytes. A longer one vanishes without a word.
    pub mtu: usize,
}

/// A slow link with a queue in front of it.
#[derive(Clone, Copy, Debug)]
pub struct Bottleneck {
    /// Bits that it carries in a second.
    pub bits_per_second: u64,
    /// Bytes that wait for their turn at most; a packet that finds no room is lost.
    pub queue_bytes: u64,
}

impl Path {
    /// Does nothing to packets.
    pub const CLEAR: Path = Path {
        delay: Duration::ZERO,
        jitter: Duration::ZERO,
        lost_permille: 0,
        doubled_permille: 0,
        bottleneck: None,
        mtu: 65_535,
    };
}

/// One direction of a path.
#[derive(Debug)]
pub struct Direction {
    /// State of the generator: Steele, Lea, Flood, "Fast splittable pseudorandom
    /// number generators".
    random: u64,
    /// When the slow link has sent all that waits for it.
    free_at: Option<Instant>,
}

impl Direction {
    /// The seed decides what is drawn for each packet.
    pub fn new(seed: u64) -> Self {
        Direction { random: seed, free_at: None }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound.max(1)
    }

    /// When a packet of `bytes` that leaves `now` arrives: never, once or twice.
    pub fn carry(&mut self, path: &Path, now: Instant, bytes: usize) -> Vec<Instant> {
        if bytes > path.mtu || self.below(1000) < path.lost_permille {
            return Vec::new();
        }
        let mut sent = now;
        if let Some(link) = path.bottleneck {
            let nanos =
                |bytes: u64| Duration::from_nanos(bytes * 8_000_000_000 / link.bits_per_second);
            let begin = self.free_at.map_or(now, |free| free.max(now));
            if begin - now > nanos(link.queue_bytes) {
                return Vec::new();
            }
            sent = begin + nanos(bytes as u64);
            self.free_at = Some(sent);
        }
        let copies = 1 + usize::from(self.below(1000) < path.doubled_permille);
        let jitter = path.jitter.as_micros() as u64 + 1;
        let arrival = |_| sent + path.delay + Duration::from_micros(self.below(jitter));
        (0..copies).map(arrival).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn path_reorders_drops_and_duplicates_packets() {
        let path = Path {
            delay: 5 * MS,
            jitter: 45 * MS,
            lost_permille: 100,
            doubled_permille: 100,
            ..Path::CLEAR
        };
        let mut direction = Direction::new(1);
        let now = Instant::now();
        let arrivals: Vec<_> = (0..1000).map(|_| direction.carry(&path, now, 1200)).collect();
        let count = |copies| arrivals.iter().filter(|times| times.len() == copies).count();
        assert!((60..140).contains(&count(0)), "{} lost", count(0));
        assert!((60..140).contains(&count(2)), "{} doubled", count(2));
        let times: Vec<_> = arrivals.into_iter().flatten().map(|at| at - now).collect();
        assert!(times.iter().all(|time| (5 * MS..=50 * MS).contains(time)));
        assert!(!times.is_sorted());
    }

    #[test]
    fn bottleneck_serializes_packets_and_bounds_its_queue() {
        let link = Bottleneck { bits_per_second: 8_000_000, queue_bytes: 10_000 };
        let path = Path { bottleneck: Some(link), ..Path::CLEAR };
        let mut direction = Direction::new(1);
        let now = Instant::now();
        let arrivals: Vec<_> = (0..20).flat_map(|_| direction.carry(&path, now, 1000)).collect();
        // One is being sent, ten wait.
        let expected: Vec<_> = (1..=11).map(|number| now + number * MS).collect();
        assert_eq!(arrivals, expected);
        assert_eq!(direction.carry(&path, now + 20 * MS, 1000), [now + 21 * MS]);
    }

    #[test]
    fn packets_larger_than_the_mtu_are_dropped() {
        let path = Path { mtu: 1280, ..Path::CLEAR };
        let mut direction = Direction::new(1);
        let now = Instant::now();
        assert_eq!(direction.carry(&path, now, 1280), [now]);
        assert_eq!(direction.carry(&path, now, 1281), []);
    }
}
