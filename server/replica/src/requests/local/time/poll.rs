//! What the voters' clocks have shown to a leader, and the time that a majority of them supports.
//!
//! ```text
//! leader   asks at 100 ------------------> answer at 104      (its monotonic clock)
//! srv-2                  shows 12:00:00.000
//! ```
//!
//! At 104, the clock of srv-2 shows something from 12:00:00.000 to 12:00:00.004, and both bounds
//! move on with the leader's monotonic clock. A majority *supports* a time if their clocks show it,
//! or a later one.

use std::collections::BTreeMap;

use raft::{NodeId, Time};

/// A reading counts for this long after its question.
const MAX_AGE_US: Time = 3_000_000;

/// Bounds are this much wider, because times are cut to whole milliseconds.
const ROUNDING_MS: i64 = 2;

/// Clocks that differ by no more than this agree, in milliseconds.
pub(super) const AGREE_MS: i64 = 100;

/// The answer of a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) asked_at: Time,
    pub(super) answered_at: Time,
    /// Its estimate of the cluster's time.
    pub(super) vote_ms: u64,
    /// Its wall clock.
    pub(super) wall_ms: u64,
    /// The latest time that a leader has told it.
    pub(super) told_ms: u64,
}

impl Reading {
    /// The bounds of a clock that has shown `shown_ms`, as distances from the monotonic clock.
    fn bounds(&self, shown_ms: u64) -> (i64, i64) {
        let low = distance(shown_ms, self.answered_at).saturating_sub(ROUNDING_MS);
        (low, distance(shown_ms, self.asked_at).saturating_add(ROUNDING_MS))
    }
}

fn distance(time_ms: u64, mono_us: Time) -> i64 {
    i64::try_from(time_ms).unwrap_or(i64::MAX) - (mono_us / 1000).cast_signed()
}

fn time_at(distance: i64, mono_us: Time) -> u64 {
    (mono_us / 1000).saturating_add_signed(distance)
}

/// The voters, as far as a poll concerns them.
#[derive(Clone, Default, Debug)]
pub(super) struct Voters {
    /// Those whose answers count.
    pub(super) asked: Vec<NodeId>,
    /// How many are taken to have the leader's clock: the leader, and those whose programs are too
    /// old to be asked.
    pub(super) own: usize,
}

/// The readings of one term.
#[derive(Default, Debug)]
pub(super) struct Poll {
    readings: BTreeMap<NodeId, Reading>,
    voters: Voters,
    /// The fresh readings of voters.
    counted: Vec<Reading>,
    /// Their lower and their upper bounds, each descending.
    lows: Vec<i64>,
    highs: Vec<i64>,
}

impl Poll {
    /// Notes a reading. [`Poll::count`] must follow.
    pub(super) fn note(&mut self, peer: NodeId, reading: Reading) {
        let newest = self.readings.entry(peer).or_insert(reading);
        if reading.asked_at >= newest.asked_at {
            *newest = reading;
        }
    }

    /// Decides which readings count.
    pub(super) fn count(&mut self, now: Time, voters: Voters) {
        self.readings.retain(|_, reading| now < reading.asked_at + MAX_AGE_US);
        let readings = voters.asked.iter().filter_map(|id| self.readings.get(id));
        self.counted = readings.copied().collect();
        (self.lows, self.highs) = self.counted.iter().map(|it| it.bounds(it.vote_ms)).unzip();
        self.lows.sort_unstable_by(|a, b| b.cmp(a));
        self.highs.sort_unstable_by(|a, b| b.cmp(a));
        self.voters = voters;
    }

    /// Whether a reading that counts has become too old.
    pub(super) fn is_outdated(&self, now: Time) -> bool {
        self.counted.iter().any(|reading| now >= reading.asked_at + MAX_AGE_US)
    }

    fn majority(&self) -> usize {
        (self.voters.asked.len() + self.voters.own) / 2 + 1
    }

    /// The `rank`th highest of `others` and of the votes that are `own`, counted from 1.
    fn ranked<T: Ord + Copy>(&self, rank: usize, own: T, others: &[T]) -> Option<T> {
        let at_least = others.get(rank - 1).map_or(own, |other| own.max(*other));
        match (rank - 1).checked_sub(self.voters.own) {
            None => Some(at_least),
            Some(at) => others.get(at).map(|other| at_least.min(*other)),
        }
    }

    /// The bounds of the latest time that a majority supports. `own_ms` is the leader's vote. `None`:
    /// no majority has answered.
    #[inline]
    pub(super) fn supported(&self, now: Time, own_ms: u64) -> Option<(u64, u64)> {
        let (rank, own) = (self.majority(), distance(own_ms, now));
        let low = self.ranked(rank, own, &self.lows)?;
        Some((time_at(low, now), time_at(self.ranked(rank, own, &self.highs)?, now)))
    }

    /// Whether the clocks of the silent voters could not make that time much later.
    pub(super) fn is_decided(&self, now: Time, own_ms: u64) -> bool {
        let (rank, own) = (self.majority(), distance(own_ms, now));
        let silent = self.voters.asked.len() - self.counted.len();
        let Some(high) = self.ranked(rank, own, &self.highs) else { return false };
        self.ranked(rank - silent, own, &self.lows).is_some_and(|low| low - AGREE_MS <= high)
    }

    /// The latest time that a majority has been told. The leader has told `own_ms`.
    pub(super) fn promised_ms(&self, own_ms: u64) -> u64 {
        let mut told: Vec<u64> = self.counted.iter().map(|reading| reading.told_ms).collect();
        told.sort_unstable_by(|a, b| b.cmp(a));
        self.ranked(self.majority(), own_ms, &told).unwrap_or(0)
    }

    /// The time on which the wall clocks of a majority agree within `within_ms`, if they do. Of
    /// these clocks, it is the middle one.
    pub(super) fn agreed_wall_ms(&self, now: Time, own_ms: u64, within_ms: i64) -> Option<u64> {
        let others = self.counted.iter().map(|reading| reading.bounds(reading.wall_ms));
        let own = std::iter::repeat_n(distance(own_ms, now), self.voters.own);
        let mut walls: Vec<i64> = others.map(|(low, high)| low.midpoint(high)).chain(own).collect();
        walls.sort_unstable();
        let agree = |walls: &&[i64]| walls[walls.len() - 1] - within_ms <= walls[0];
        let agreed = walls.windows(self.majority()).find(agree)?;
        Some(time_at(agreed[agreed.len() / 2], now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = 5_000_000;
    const NOON_MS: u64 = 1_700_000_000_000;

    /// A poll in which the peers' clocks are this many seconds after noon. `None` is silent.
    fn poll(own: usize, peers: &[Option<u64>]) -> Poll {
        let mut poll = Poll::default();
        let asked: Vec<NodeId> = (0..peers.len() as u64).map(NodeId).collect();
        for (id, seconds) in asked.iter().zip(peers) {
            let Some(seconds) = seconds else { continue };
            let [vote_ms, wall_ms, told_ms] = [NOON_MS + seconds * 1000; 3];
            poll.note(*id, Reading { asked_at: NOW, answered_at: NOW, vote_ms, wall_ms, told_ms });
        }
        poll.count(NOW, Voters { asked, own });
        poll
    }

    #[test]
    fn the_supported_time_is_that_of_a_count_by_hand() {
        let choices = [None, Some(0), Some(1), Some(2), Some(3)];
        for (own, count) in (0..=3).flat_map(|own| (0..=4).map(move |count| (own, count))) {
            for number in 0..5usize.pow(count) {
                let peers: Vec<_> =
                    (0..count).map(|at| choices[number / 5usize.pow(at) % 5]).collect();
                let mut all: Vec<u64> =
                    peers.iter().flatten().copied().chain(vec![2; own]).collect();
                all.sort_unstable_by(|a, b| b.cmp(a));
                let expected = all.get((own + peers.len()) / 2).map(|it| NOON_MS + it * 1000);
                let poll = poll(own, &peers);
                let found = poll.supported(NOW, NOON_MS + 2000);
                assert_eq!(found.is_some(), expected.is_some(), "{own} {peers:?}");
                if let (Some((low, high)), Some(expected)) = (found, expected) {
                    assert!((low..=high).contains(&expected) && high - low <= 4, "{own} {peers:?}");
                    assert_eq!(poll.promised_ms(NOON_MS + 2000), expected);
                }
            }
        }
    }

    #[test]
    fn two_clocks_that_differ_wait_for_the_third() {
        assert!(poll(1, &[Some(0), None]).is_decided(NOW, NOON_MS));
        assert!(!poll(1, &[Some(0), None]).is_decided(NOW, NOON_MS + 60_000));
        assert!(!poll(1, &[Some(60), None]).is_decided(NOW, NOON_MS));
        assert!(poll(1, &[Some(60), Some(120)]).is_decided(NOW, NOON_MS));
        assert!(!poll(1, &[None, None]).is_decided(NOW, NOON_MS));
        assert!(poll(1, &[]).is_decided(NOW, NOON_MS));
    }

    #[test]
    fn old_readings_do_not_count() {
        let mut poll = poll(1, &[Some(0), Some(0)]);
        assert!(!poll.is_outdated(NOW + MAX_AGE_US - 1) && poll.is_outdated(NOW + MAX_AGE_US));
        poll.count(NOW + MAX_AGE_US, poll.voters.clone());
        assert_eq!(poll.supported(NOW + MAX_AGE_US, NOON_MS), None);
    }

    #[test]
    fn wall_clocks_agree_only_as_a_majority() {
        let agreed = |peers| poll(1, peers).agreed_wall_ms(NOW, NOON_MS, 1000);
        assert_eq!(agreed(&[Some(0), Some(60)]), Some(NOON_MS));
        assert_eq!(agreed(&[Some(60), Some(60)]), Some(NOON_MS + 60_000));
        assert_eq!(agreed(&[Some(60), None]), None);
        assert_eq!(agreed(&[Some(60), Some(120)]), None);
    }
}
