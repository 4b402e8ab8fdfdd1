//! What a server remembers of the last moments, for its reports. The cluster's health is judged from
//! one status, which has no past.

use raft::{Index, Time};
use state::keystore::Keystore;

/// The commit index is noted as often as this. A healthy follower applies an entry much sooner.
const NOTE_EVERY_US: Time = 5_000_000;

#[derive(Default)]
pub(crate) struct Recent {
    /// The time of the last tick.
    now_us: Time,
    /// The commit index at the last note, with its time, and at the note before.
    noted: (Index, Time),
    earlier_commit: Index,
    /// The commit index after which entries of this leader wait, and since when.
    stalled: Option<(Index, Time)>,
    refusal: Option<Rejection>,
}

/// The last write that was refused for want of memory.
#[derive(Clone, Copy)]
struct Rejection {
    at_us: Time,
    items_bytes: u64,
    limit_bytes: Option<u64>,
}

impl Recent {
    pub(crate) fn tick(&mut self, now_us: Time, commit: Index, keystore: &Keystore) {
        self.now_us = now_us;
        if now_us >= self.noted.1 + NOTE_EVERY_US {
            self.earlier_commit = std::mem::replace(&mut self.noted, (commit, now_us)).0;
        }
        self.refusal.take_if(|then| {
            keystore.memory_bytes() < then.items_bytes
                || keystore.limits().memory_bytes != then.limit_bytes
        });
    }

    /// Notes the commit index, if this server leads and has entries after it.
    pub(crate) fn waits_after(&mut self, commit: Option<Index>) {
        if self.stalled.map(|(then, _)| then) != commit {
            self.stalled = commit.map(|commit| (commit, self.now_us));
        }
    }

    /// For how many seconds entries have waited, and none was committed.
    pub(crate) fn commit_stalled_secs(&self) -> u64 {
        self.stalled.map_or(0, |(_, since_us)| self.now_us.saturating_sub(since_us) / 1_000_000)
    }

    /// Notes that a write was refused for want of memory.
    pub(crate) fn refused(&mut self, at_us: Time, keystore: &Keystore) {
        let (items_bytes, limit_bytes) = (keystore.memory_bytes(), keystore.limits().memory_bytes);
        self.refusal = Some(Rejection { at_us, items_bytes, limit_bytes });
    }

    /// The commit index of at least five seconds ago.
    pub(crate) fn earlier_commit(&self) -> Index {
        self.earlier_commit
    }

    /// Seconds since a write was refused for want of memory, unless room was made since.
    pub(crate) fn refused_ago_secs(&self) -> Option<u64> {
        self.refusal.map(|refusal| self.now_us.saturating_sub(refusal.at_us) / 1_000_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use state::keystore::KeystoreLimits;

    #[test]
    fn the_earlier_commit_index_is_five_to_ten_seconds_old() {
        let (mut recent, keystore) = (Recent::default(), Keystore::new(Default::default()));
        for second in 1..=60 {
            recent.tick(second * 1_000_000, second, &keystore);
            let age = second - recent.earlier_commit();
            assert!((5..10).contains(&age) || second < 5, "{age} at {second}");
        }
    }

    #[test]
    fn neither_an_idle_nor_a_busy_leader_is_stalled() {
        let mut recent = Recent::default();
        for (commit, secs) in
            [(None, 0), (None, 0), (Some(1), 0), (Some(2), 0), (Some(2), 9), (None, 0)]
        {
            recent.now_us += 9_000_000;
            recent.waits_after(commit);
            assert_eq!(recent.commit_stalled_secs(), secs);
        }
    }

    #[test]
    fn a_refusal_is_forgotten_once_the_limit_changes() {
        let limits =
            |bytes| KeystoreLimits { memory_bytes: Some(bytes), ..KeystoreLimits::default() };
        let (mut recent, mut keystore) = (Recent::default(), Keystore::new(limits(10)));
        recent.refused(1_000_000, &keystore);
        recent.tick(4_000_000, 0, &keystore);
        assert_eq!(recent.refused_ago_secs(), Some(3));
        keystore.set_limits(limits(20));
        recent.tick(5_000_000, 0, &keystore);
        assert_eq!(recent.refused_ago_secs(), None);
    }
}
