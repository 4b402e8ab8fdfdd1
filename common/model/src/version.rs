//! Format versions for everything that nodes write for each other: messages, log entries and files.
//!
//! A program links with peers from [`OLDEST_PEER`] on, and announces its range of versions in its
//! hello message. The leader writes the newest version that every member supports, so this release
//! and the previous one can run side by side. A member that the leader has not yet heard from is
//! assumed to support only [`OLDEST_PEER`]. Most constants in this file are *gates*. A gate names
//! a feature that must wait until the previous release has left the cluster.
//!
//! Stored data of every format must still open, but only three modules know the formats before
//! [`OLDEST_PEER`]:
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

/// The first version with transactions, databases and hashes.
pub const TRANSACTIONS: u32 = 3;

/// The first version in which one operation may span several turns of the server loop, log entries
/// and frames.
pub const LONG_WORK: u32 = 4;

/// The first version with lists, sets, sorted sets, streams, and hashes of any size.
pub const COLLECTIONS: u32 = 4;

/// The first version in which a user can keep its old password beside a new one.
pub const TWO_PASSWORDS: u32 = 4;

/// The first version in which a forwarded transaction carries, as a number, the format version of
/// the node that received it from the client. Earlier versions have only a single bit for this.
pub const NUMBERED_ORIGIN: u32 = 5;

/// The first version in which a follower reports to the leader that it cannot write to its log.
pub const LOG_TROUBLE: u32 = 5;

/// The first version in which a server's buffer of recent Pub/Sub messages may
/// [omit](crate::message::Omission) messages during a burst.
pub const OMISSIONS: u32 = 5;

/// The first version in which the leader keeps a list of load balancers and designates one of them
/// as the master for Sentinel clients.
pub const LB_LIST: u32 = 5;

/// The first version in which a blocking pop has a *delivery tag*, which identifies one attempt of
/// the pop. The cluster keeps the popped elements under that tag until the client's node confirms
/// that the reply was delivered.
pub const DELIVERY_TAGS: u32 = 5;

/// The first version in which the leader keeps a blocking command's first poll open instead of
/// answering it at once. The leader sends an early reply, the *receipt*, with the client's position
/// in the queue of waiting clients. The pop itself then removes the client from that queue, so no
/// separate request is needed.
pub const RECEIPTS: u32 = 5;

/// The first version with chunked strings and with values larger than the item size.
pub const LARGE_VALUES: u32 = 5;

/// The first version in which several transactions of a batch may share one log entry, called a
/// *bundle*.
pub const BUNDLES: u32 = 5;

/// The first version in which a write that changes nothing may be answered without a log entry.
/// Such a write does not extend the lifetime of its session, and nodes that forward writes allow
/// for that from this version on.
pub const UNLOGGED_WRITES: u32 = 5;

/// The first version that supports client-side caching (`CLIENT TRACKING`). A transaction can
/// report the keys that it read and changed, and a node can poll the leader for changed keys.
pub const TRACKING: u32 = 5;

/// The first version with function libraries.
pub const FUNCTIONS: u32 = 5;

/// The first version in which a load balancer can itself check with the followers that the leader
/// is still in charge, on behalf of the reads that it forwards. A *mandate* is the leader's term
/// together with the voters that could elect a successor. Load balancers also send datagrams from
/// this version on.
pub const MANDATES: u32 = 5;

/// The first version whose servers send RDB files.
pub const RDB_FILES: u32 = 5;

/// The first version whose servers can send an RDB file that contains only the functions.
pub const FUNCTION_FILES: u32 = 6;

/// The first version in which the cluster automatically corrects its Unix time after the servers'
/// system clocks have been set back.
pub const FOLLOWED_CLOCKS: u32 = 6;

/// The first version in which the causes of errors are sent along with the replies.
pub const ERROR_CAUSES: u32 = 6;

/// The first version in which a node can ask the leader which commands a script called, so that
/// `MONITOR` can show them.
pub const SCRIPT_CALLS: u32 = 6;

/// The first version with databases 16 to 255.
pub const HIGH_DATABASES: u32 = 6;

/// The first version in which a long poll is a separate kind of request. Earlier versions encode it
/// as a transaction with an internal command.
pub const POLLS: u32 = 6;

/// The first version in which leadership moves to the host that sentinels report as the master.
pub const COLOCATION: u32 = 6;

/// The first version in which the replicated state counts client writes. *Rivals* are clusters that
/// descend from the same cluster through `store recover`. They compare these counts to decide which
/// of them keeps running.
pub const RIVALS: u32 = 7;

/// The first version with Redis's ACLs, and with all parameters of `CONFIG SET`.
pub const ACLS: u32 = 6;

/// The first version in which a member can be a standby.
pub const STANDBYS: u32 = 6;

/// The first version in which a switchover is recorded in the log and completed by the leader.
pub const RECORDED_SWITCHOVERS: u32 = 7;

/// The first version whose servers save their host's redis.conf or ACL file at another node's
/// request, and report whether they were started with a password.
pub const SAVED_FILES: u32 = 7;

/// The first version in which the replicated state records whether the cluster has ever had a
/// watch, and whether a client port with subscribers has recently gone silent. Servers use the
/// first fact to keep the change history small until someone watches it. They use the second to
/// keep few Pub/Sub messages unless a port may come back and ask for them.
pub const UNWATCHED_FEEDS: u32 = 7;

/// The first version in which the change history holds only keys until the cluster's first watch.
pub const KEY_HISTORY: u32 = 9;

/// The first version in which a stream records that `XCFGSET` has chosen its number of receipts.
pub const CHOSEN_RECEIPT_LIMITS: u32 = 9;

/// The first version with eviction policies other than LRU.
pub const ALL_POLICIES: u32 = 7;

/// The first version whose servers can start with an eviction policy but no memory limit.
pub const POLICY_WITHOUT_LIMIT: u32 = 8;

/// The first version whose ACL rules may name all commands and categories of Redis 8.12, Valkey 9.2
/// and their modules.
pub const ALL_ACL_NAMES: u32 = 9;

/// The first version in which a cluster can be a [shard](crate::shards).
pub const SHARDS: u32 = 8;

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

/// The first version in which the logged reply of a `GET` can refer to the stored value.
pub const READ_REFERENCES: u32 = 7;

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
