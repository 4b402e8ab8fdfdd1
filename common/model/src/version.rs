//! The versions of everything that nodes write for each other: messages, log entries, files.
//!
//! Each program speaks a range of versions, and says so in its hello. A
//! leader writes the newest version that all members speak. So two releases can run side by side in
//! one cluster. `docs/reference/upgrades.md` has the promises, and `CHANGELOG.md` the releases.
//!
//! A member that the leader has not met yet counts as one that speaks only the oldest version.
//!
//! Version 3 adds the effects of transactions with their replies, long keys, and the history in
//! checkpoints. In version 4, effects may take several entries, writes name the keys that were read
//! before them, and nodes send signs of progress, datagrams, and frames over 16 MiB. In version 5,
//! a forwarded transaction names the version of its origin, a blocking pop has a delivery tag, and
//! values may exceed the item size. In version 6, a leader without a majority logs its resignation,
//! polls have a binary form, answers have the causes of their errors, and there are 256 databases.
//!
//! # To change a format
//!
//! 1. Raise `NEWEST`, and keep reading what was there before. Give the version its bits in the
//!    stamps of entries (`server/state/src/command.rs`), and a golden directory
//!    (`docs/internals/testing.md`).
//! 2. Write the new form only once the cluster's version has reached it. Then every server can read
//!    it, also one that starts from a file or a snapshot. Messages in JSON may get new fields at
//!    any time: old programs ignore them, and new programs need a default.
//! 3. Raise `OLDEST` in a later release, when no supported program speaks the old form. Its files
//!    and entries stay readable.
//!
//! With `STORE_REHEARSE=1`, a debug build pretends to have one more version, whose log entries
//! other builds refuse. `tests/processes/upgrades.rs` rehearses the next upgrade in that way.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The oldest version that this program speaks.
pub const OLDEST: u32 = 1;

/// The newest version that this program speaks.
pub const NEWEST: u32 = 8;

/// The first version with transactions, databases and hashes.
pub const TRANSACTIONS: u32 = 3;

/// The first version in which work may take several turns, entries and frames.
pub const LONG_WORK: u32 = 4;

/// The first version with lists, sets, sorted sets, streams, and hashes of any size.
pub const COLLECTIONS: u32 = 4;

/// The first version in which a user can keep its old password beside a new one.
pub const TWO_PASSWORDS: u32 = 4;

/// The first version in which a forwarded transaction names its origin's format version as a
/// number, not as a bit.
pub const NUMBERED_ORIGIN: u32 = 5;

/// The first version in which a follower tells its leader that it cannot write its log.
pub const LOG_TROUBLE: u32 = 5;

/// The first version in which the message ring may [omit](crate::operation::Omission) messages.
pub const OMISSIONS: u32 = 5;

/// The first version in which the leader keeps a list of load balancers, and names their master.
pub const LB_LIST: u32 = 5;

/// The first version in which a blocking pop has a delivery tag, and its elements are kept until
/// its node acknowledges it.
pub const DELIVERY_TAGS: u32 = 5;

/// The first version in which the leader keeps a blocking command's first poll and answers it early
/// with a receipt, and in which the pop itself ends the waiter's claim.
pub const RECEIPTS: u32 = 5;

/// The first version in which the cluster keeps the state of `store migrate`'s moves and copies
/// into it.
pub const MOVES: u32 = 5;

/// The first version with strings in chunks, and with values beyond the item size.
pub const LARGE_VALUES: u32 = 5;

/// The first version in which the transactions of a batch may share an entry.
pub const BUNDLES: u32 = 5;

/// The first version whose forwarders allow for writes that do not prolong their session.
pub const UNLOGGED_WRITES: u32 = 5;

/// The first version with tracked transactions, and with the poll of changed keys.
pub const TRACKING: u32 = 5;

/// The first version with libraries of functions.
pub const FUNCTIONS: u32 = 5;

/// The first version in which a load balancer confirms the leader for its reads, and sends
/// datagrams.
pub const MANDATES: u32 = 5;

/// The first version whose servers send RDB files.
pub const RDB_FILES: u32 = 5;

/// The first version in which a leader that loses its majority logs which entries it has committed.
pub const RESIGNATIONS: u32 = 6;

/// The first version whose servers send an RDB file with only the functions.
pub const FUNCTION_FILES: u32 = 6;

/// The first version in which the cluster's Unix time follows clocks that were set back, without an
/// operator's help.
pub const FOLLOWED_CLOCKS: u32 = 6;

/// The first version in which the causes of errors travel beside the replies.
pub const ERROR_CAUSES: u32 = 6;

/// The first version in which a node can ask for the commands that scripts call, for `MONITOR`.
pub const SCRIPT_CALLS: u32 = 6;

/// The first version with the databases 16 to 255.
pub const HIGH_DATABASES: u32 = 6;

/// The first version in which a poll is a request of its own kind.
pub const POLLS: u32 = 6;

/// The first version in which leadership moves to the host that sentinels name.
pub const COLOCATION: u32 = 6;

/// The first version in which the state counts clients' writes, and rival clusters compare them.
pub const RIVALS: u32 = 7;

/// The first version with Redis's ACLs, and with all parameters of `CONFIG SET`.
pub const ACLS: u32 = 6;

/// The first version in which a member can be a standby.
pub const STANDBYS: u32 = 6;

/// The first version in which the log records a switchover, and leaders finish it.
pub const RECORDED_SWITCHOVERS: u32 = 7;

/// The first version whose servers save their host's redis.conf or ACL file at another node's
/// request, and report whether they were started with a password.
pub const SAVED_FILES: u32 = 7;

/// The first version with keys above 4 KiB.
pub const LONG_KEYS: u32 = 7;

/// The first version in which the replicated state records the first watch, and that a client port
/// has gone silent.
pub const UNWATCHED_FEEDS: u32 = 7;

/// The first version with eviction policies other than LRU.
pub const ALL_POLICIES: u32 = 7;

/// The first version whose servers start with an eviction policy but no memory limit.
pub const POLICY_WITHOUT_LIMIT: u32 = 8;

/// The first version in which a small set of integers is stored as binary numbers.
pub const INTEGER_SETS: u32 = 7;

/// The first version in which an effect can change several parts of a value.
pub const HUNKS: u32 = 7;

/// The first version in which the logged reply of a `GET` can refer to the stored value.
pub const READ_REFERENCES: u32 = 7;

/// The versions that a program speaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Versions {
    /// The oldest version, inclusive.
    pub oldest: u32,
    /// The newest version, inclusive.
    pub newest: u32,
}

impl Versions {
    /// The versions that this program speaks.
    pub fn own() -> Versions {
        Versions { oldest: OLDEST, newest: NEWEST + u32::from(rehearses()) }
    }

    /// The newest version in both ranges. `None` if they do not overlap.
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

/// Whether this process plays a later release in a test: a debug build with `STORE_REHEARSE=1`. It
/// speaks one version more, whose log entries have other codes.
#[cfg(debug_assertions)]
pub fn rehearses() -> bool {
    static REHEARSES: std::sync::LazyLock<bool> =
        std::sync::LazyLock::new(|| std::env::var_os("STORE_REHEARSE").is_some_and(|it| it == "1"));
    *REHEARSES
}

/// Whether this process plays a later release in a test. Only a debug build does.
#[cfg(not(debug_assertions))]
pub fn rehearses() -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_programs_share_the_newest_version_that_both_speak() {
        let speaks = |oldest, newest| Versions { oldest, newest };
        assert_eq!(speaks(1, 1).shared(speaks(1, 1)), Some(1));
        assert_eq!(speaks(1, 2).shared(speaks(1, 1)), Some(1));
        assert_eq!(speaks(2, 3).shared(speaks(1, 2)), Some(2));
        assert_eq!(speaks(1, 1).shared(speaks(2, 3)), None);
        assert_eq!(speaks(4, 5).shared(speaks(2, 3)), None);
    }
}
