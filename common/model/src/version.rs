//! Format versions for everything that nodes write for each other: messages, log entries and files.
//!
//! A program links with peers from [`OLDEST_PEER`] on, and announces its range of versions in its
//! hello message. The leader writes the newest version that every member supports, so this release
//! and the previous one can run side by side. A member that the leader has not yet heard from is
//! assumed to support only [`OLDEST_PEER`]. Most constants in this file are *gates*. A gate names
//! a feature that must wait until the previous release has left the cluster.
//!
//! Stored data of every format must still open, but support for the formats before [`OLDEST_PEER`]
//! belongs in three modules:
//!
//! | Module | Contents |
//! | --- | --- |
//! | `server/state/src/semantics.rs` | the meaning of old log entries |
//! | `server/storage/src/legacy` | the layouts of old files |
//! | `host/src/data_dir/legacy.rs` | old settings in data directories |
//!
//! `docs/reference/upgrades.md` has the guarantees, and `CHANGELOG.md` the format of each release.
//!
//! # Changing a format
//!
//! 1. Raise `NEWEST`, and keep reading the earlier formats. Assign the version its bits in the
//!    entry stamp (`server/state/src/command.rs`), and add a golden directory for it
//!    (`docs/internals/testing.md`).
//! 2. Write the new format only after the cluster has reached the new version. Every server can
//!    then read it, including a server that starts from a file or a snapshot. JSON messages may
//!    gain fields at any time: old programs ignore them, and new programs need a default value.
//! 3. After the release, raise `OLDEST_PEER` to its format and delete the gates. A gate that decides
//!    how an entry is applied or a file is read moves to one of the three modules instead.
//!
//! With `STORE_REHEARSE=1`, a debug build pretends to support one more version, whose log entries
//! other builds reject. `tests/processes/upgrades.rs` uses this to rehearse the next upgrade.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The format of an empty keystore, and of the oldest log entries.
pub const FIRST_FORMAT: u32 = 1;

/// The oldest version that another node may run, which is that of the previous release. It is also
/// the oldest format in which this program writes log entries.
pub const OLDEST_PEER: u32 = 8;

/// The newest version that this program supports.
pub const NEWEST: u32 = 9;

/// The first version in which the change history holds only keys until the cluster's first watch.
pub const KEY_HISTORY: u32 = 9;

/// The first version in which a stream records that `XCFGSET` has chosen its number of receipts.
pub const CHOSEN_RECEIPT_LIMITS: u32 = 9;

/// The first version whose ACL rules may name all commands and categories of Redis 8.12, Valkey 9.2
/// and their modules.
pub const ALL_ACL_NAMES: u32 = 9;

/// The first version that records the last write of `store migrate`, and flushes after a copy. A
/// later copy needs both to recognize what clients have changed.
pub const COPY_STAMPS: u32 = 9;

/// The first version whose leader counts the replicas that have a given log entry, for `WAIT`.
pub const REPLICA_COUNTS: u32 = 9;

/// The first version whose servers look for each other's scheduled backups, and write their own if
/// they do not share the location.
pub const BACKUP_COPIES: u32 = 9;

/// The first version whose leader gives no slots to a shard that is being
/// [removed](crate::shards::removal).
pub const DEPARTURES: u32 = 9;

/// The first version whose load balancers reply to the dashboards of other shards.
pub const SHARD_OVERVIEWS: u32 = 9;

/// The first version whose shards have all databases, and whose load balancers
/// [forward](crate::shards::Layout::forwards) requests to other shards.
pub const FORWARDING: u32 = 9;

/// The range of format versions that a program supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Versions {
    /// The oldest version, inclusive.
    pub oldest: u32,
    /// The newest version, inclusive.
    pub newest: u32,
}

impl Versions {
    /// Returns the versions that this program supports.
    pub fn own() -> Versions {
        Versions { oldest: OLDEST_PEER, newest: NEWEST + u32::from(is_rehearsing()) }
    }

    /// Returns the newest version in both ranges, or `None` if they do not overlap.
    pub fn shared(self, other: Versions) -> Option<u32> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.oldest == self.newest {
            true => write!(f, "version {}", self.newest),
            false => write!(f, "versions {} to {}", self.oldest, self.newest),
        }
    }
}

/// Returns whether this process simulates a later release for a test, which a debug build does if
/// `STORE_REHEARSE=1` is set. The process then supports one additional version, whose log entries
/// use different codes.
#[cfg(debug_assertions)]
pub fn is_rehearsing() -> bool {
    static REHEARSES: std::sync::LazyLock<bool> =
        std::sync::LazyLock::new(|| std::env::var_os("STORE_REHEARSE").is_some_and(|it| it == "1"));
    *REHEARSES
}

/// Returns whether this process simulates a later release for a test. Always `false` in release
/// builds.
#[cfg(not(debug_assertions))]
pub fn is_rehearsing() -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_returns_newest_common_version() {
        let speaks = |oldest, newest| Versions { oldest, newest };
        assert_eq!(speaks(1, 1).shared(speaks(1, 1)), Some(1));
        assert_eq!(speaks(1, 2).shared(speaks(1, 1)), Some(1));
        assert_eq!(speaks(2, 3).shared(speaks(1, 2)), Some(2));
        assert_eq!(speaks(1, 1).shared(speaks(2, 3)), None);
        assert_eq!(speaks(4, 5).shared(speaks(2, 3)), None);
    }
}
