//! Scheduled backups, as a server knows them.

use serde::{Deserialize, Serialize};

/// A server's knowledge of the scheduled backups. It tells its leader, which decides who writes the
/// next one, and its load balancers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Backups {
    /// Seconds between two backups.
    pub every_secs: u64,
    /// When the newest complete backup was taken, in unix milliseconds. `None`: there is none.
    pub last_ms: Option<u64>,
    /// The length of that backup.
    pub last_bytes: u64,
    /// How often this server has failed to write one since its process started.
    pub failures: u64,
    /// Why its last attempt failed. `None` once one succeeds.
    pub failed: Option<String>,
    /// Whether this server writes one, or still looks which ones there are.
    pub is_busy: bool,
    /// The log beside the backups has everything up to this time, in unix milliseconds. 0: nothing
    /// yet. `None`: no log is kept there.
    pub log_ms: Option<u64>,
}

impl Backups {
    /// The schedule of a server that knows no backup yet.
    pub fn every(secs: u64) -> Backups {
        Backups {
            every_secs: secs,
            last_ms: None,
            last_bytes: 0,
            failures: 0,
            failed: None,
            is_busy: false,
            log_ms: None,
        }
    }

    /// What several servers know together. `None` if none of them has a schedule.
    pub fn together<'a>(all: impl Iterator<Item = &'a Backups>) -> Option<Backups> {
        all.cloned().reduce(|one, other| {
            let failures = one.failures + other.failures;
            let is_busy = one.is_busy || other.is_busy;
            let every_secs = one.every_secs.min(other.every_secs);
            let log_ms = one.log_ms.max(other.log_ms);
            let (newer, older) =
                if one.last_ms >= other.last_ms { (one, other) } else { (other, one) };
            let failed = newer.failed.or(older.failed);
            Backups { every_secs, failures, failed, is_busy, log_ms, ..newer }
        })
    }

    /// When the next backup is due, in unix milliseconds.
    pub fn due_ms(&self) -> u64 {
        self.last_ms.map_or(0, |last| last + self.every_secs * 1000)
    }

    /// Whether the newest complete backup is older than two periods.
    pub fn are_late(&self, now_ms: u64) -> bool {
        now_ms > self.due_ms() + self.every_secs * 1000
    }
}

/// The state of the log in a repository.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shipped {
    /// Its last entry.
    pub last: u64,
    /// Entries before were removed from the server's own log too early. Only a backup leads to what
    /// is behind them.
    pub has_gap: bool,
}

/// A scheduled backup that is complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WrittenBackup {
    /// When it was taken, in Unix milliseconds.
    pub taken_ms: u64,
    /// Its length.
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_backup_of_all_servers_counts() {
        assert_eq!(Backups::together([].iter()), None);
        let none =
            Backups { failed: Some("no room".to_owned()), failures: 2, ..Backups::every(60) };
        let old = Backups { last_ms: Some(1_000), last_bytes: 5, ..Backups::every(60) };
        let new =
            Backups { last_ms: Some(9_000), last_bytes: 7, failures: 1, ..Backups::every(60) };
        let all = Backups::together([none.clone(), new, old].iter()).unwrap();
        assert_eq!((all.last_ms, all.last_bytes, all.failures), (Some(9_000), 7, 3));
        assert_eq!(all.failed.as_deref(), Some("no room"));
        assert_eq!(
            (all.due_ms(), all.are_late(129_000), all.are_late(129_001)),
            (69_000, false, true)
        );
        assert!(none.are_late(1_700_000_000_000));
    }
}
