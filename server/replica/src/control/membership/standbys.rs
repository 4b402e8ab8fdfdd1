//! Support for *standbys*: learners that are never promoted automatically, and usually run in
//! another region.
//!
//! The leader measures their lag with its own clock. Every server records how long its log was at
//! which time, so a new leader also knows the age of entries from before its term.

use cluster::control::StandbyLag;
use cluster::ids::ServerId;
use raft::{Index, PeerState, PeerStatus, Time};

use crate::requests::{Driver, Now};

/// The number of marks at which older marks are thinned out.
const MAX_MARKS: usize = 1024;

/// The precision that remains after thinning. The marks still give an entry's age with an error of
/// at most that age divided by this number.
const PRECISION: Time = 16;

/// The last time at which the log was observed to end at a given index.
#[derive(Clone, Copy, Debug)]
struct LogEndMark {
    at: Time,
    last: Index,
    /// The bytes that this process had written to the log by then.
    written_bytes: u64,
}

/// Records the growth of this server's log over time, in order to compute the lag of standbys.
#[derive(Default, Debug)]
pub(crate) struct LagMeter {
    /// Sorted by time and by index.
    marks: Vec<LogEndMark>,
}

impl LagMeter {
    /// Records the current end of the log and publishes the standbys' lags. Call it several times a
    /// second.
    pub(crate) fn tick(&mut self, now: Now, driver: &mut Driver, written_bytes: u64) {
        self.note(LogEndMark { at: now.mono_us, last: driver.node().last_index(), written_bytes });
        let mut lags = Vec::new();
        if driver.roster().has_standbys() {
            let peers = driver.node().status().peers.into_iter();
            for peer in peers.filter(|peer| driver.roster().is_standby(peer.id)) {
                lags.extend(self.lag_of(&peer, driver).map(|lag| (ServerId(peer.id.0), lag)));
            }
        }
        driver.published_mut().standbys = lags;
    }

    /// Returns the peer's lag, or `None` until the peer has reported its position to this leader.
    pub(super) fn lag_of(&self, peer: &PeerStatus, driver: &Driver) -> Option<StandbyLag> {
        let lag = self.lag_behind(peer.matched)?;
        match peer.state {
            PeerState::Snapshot { offset, .. } if peer.alive_at.is_some() => {
                let bytes = driver.keystore().memory_bytes().saturating_sub(offset);
                Some(StandbyLag { bytes, ..lag })
            }
            _ => (peer.matched > 0).then_some(lag),
        }
    }

    /// Appends a mark, replacing those at the same or a later index. If there are too many marks,
    /// thins them out so that older marks are further apart.
    fn note(&mut self, mark: LogEndMark) {
        self.marks.truncate(self.marks.partition_point(|known| known.last < mark.last));
        if self.marks.len() >= MAX_MARKS {
            self.marks
                .dedup_by(|later, kept| (later.at - kept.at) * PRECISION < mark.at - later.at);
        }
        self.marks.push(mark);
    }

    /// Returns the lag of a log that ends at `last`. The lag is measured from the newest mark at or
    /// before `last`, so it is rounded up. There are no marks from before this process started, so
    /// the lag never exceeds the uptime.
    fn lag_behind(&self, last: Index) -> Option<StandbyLag> {
        let covered = self.marks.partition_point(|mark| mark.last <= last);
        let then = self.marks.get(covered.saturating_sub(1))?;
        let now = self.marks.last()?;
        Some(StandbyLag {
            ms: (now.at - then.at) / 1000,
            bytes: now.written_bytes - then.written_bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(ms: u64, last: Index) -> LogEndMark {
        LogEndMark { at: ms * 1000, last, written_bytes: last * 100 }
    }

    #[test]
    fn idle_period_does_not_count_as_lag() {
        let mut meter = LagMeter::default();
        for (ms, last) in [(0, 5), (60_000, 5), (60_050, 8), (60_300, 8)] {
            meter.note(mark(ms, last));
        }
        assert_eq!(meter.lag_behind(5), Some(StandbyLag { ms: 300, bytes: 300 }));
        assert_eq!(meter.lag_behind(8), Some(StandbyLag::default()));
    }

    #[test]
    fn hours_of_lag_are_measured_with_bounded_memory() {
        let mut meter = LagMeter::default();
        (0..=500_000).for_each(|tick| meter.note(mark(tick * 50, tick)));
        assert!(meter.marks.len() <= MAX_MARKS);
        for ticks in [1, 20, 2_000, 77_777, 500_000] {
            let ms = meter.lag_behind(500_000 - ticks).unwrap().ms;
            assert!((ticks * 50..=ticks * 58).contains(&ms), "{ms} ms for {ticks} ticks");
        }
    }
}
