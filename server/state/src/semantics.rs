//! The meaning of log entries in formats that this program no longer writes.
//!
//! An entry keeps the meaning that it had in its [format](model::version), or replicas that replay
//! it would end up with different data. Old entries cannot be converted once and for all: the end
//! of a log may be uncommitted, `store restore` replays kept logs, and a leader of release 1.1.0
//! writes the format of its log until it has heard from every member.
//!
//! Code that applies entries asks [`Semantics::of`] for a named rule, and never compares a format
//! below [`OLDEST_PEER`](model::version::OLDEST_PEER) itself.

use model::version::KEY_HISTORY;

/// The first format in which the hosts of `store redis-server` record the cluster's first watch.
const UNWATCHED_FEEDS: u32 = 7;

/// The rules that depend on an entry's format. All of them hold in the formats that this program
/// writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Semantics {
    /// Whether deadlines are exact to the millisecond. Otherwise they are rounded up to half a
    /// second.
    pub exact_deadlines: bool,
    /// Whether locks survive flushes and prefix deletes.
    pub locks_survive_flush: bool,
    /// Whether a stamp may hold an offset between the replicated clock and Unix time.
    pub has_offsets: bool,

    /// Whether an entry may hold the effects of a transaction.
    pub has_effects: bool,
    /// Whether a skipped write changes the hash that the guards of later entries are checked
    /// against. Earlier checkpoints do not store that hash, so a server that loaded one would
    /// otherwise compute a different hash than the others.
    pub guards_cover_skips: bool,
    /// Whether clients can watch the history of changes.
    pub has_watches: bool,

    /// Whether effects may span several entries.
    pub has_series: bool,
    /// Whether a write may list the keys that its client read before it.
    pub has_reads: bool,
    /// Whether `set` is the only memcached command that overwrites a collection.
    pub protects_collections: bool,
    /// Whether the event of a hash may omit the value, which the history reconstructs on demand.
    pub defers_hash_events: bool,
    /// Whether expiries and memcached's writes publish keyspace notifications.
    pub has_keyspace_events: bool,
    /// Whether a long pause between two entries counts only in part toward the age of sessions.
    pub discounts_pauses: bool,

    /// Whether several transactions may share an entry.
    pub has_bundles: bool,
    /// Whether appending to a long string, or changing its deadline, moves its value into a tree.
    pub has_string_trees: bool,
    /// Whether sessions have space for the reply with the longest string. Otherwise they keep at
    /// most 64 MiB of replies, and the digest covers all of them.
    pub has_large_replies: bool,
    /// Whether the ring of Pub/Sub messages may omit messages during a burst.
    pub omits_bursts: bool,

    /// Whether a leader that loses its majority may log its resignation.
    pub has_resignations: bool,

    /// Whether the state counts client writes. Earlier checkpoints do not store the count.
    pub counts_writes: bool,
    /// Whether the state records that a client port has gone silent. Only then may the ring drop
    /// the messages that all other ports have delivered.
    pub records_silent_ports: bool,
}

impl Semantics {
    /// Returns the rules of format `version`.
    // Inlining reduces each use to a single comparison.
    #[inline(always)]
    pub const fn of(version: u32) -> Semantics {
        Semantics {
            exact_deadlines: version >= 2,
            locks_survive_flush: version >= 2,
            has_offsets: version >= 2,

            has_effects: version >= 3,
            guards_cover_skips: version >= 3,
            has_watches: version >= 3,

            has_series: version >= 4,
            has_reads: version >= 4,
            protects_collections: version >= 4,
            defers_hash_events: version >= 4,
            has_keyspace_events: version >= 4,
            discounts_pauses: version >= 4,

            has_bundles: version >= 5,
            has_string_trees: version >= 5,
            has_large_replies: version >= 5,
            omits_bursts: version >= 5,

            has_resignations: version >= 6,

            counts_writes: version >= 7,
            records_silent_ports: version >= 7,
        }
    }
}

/// Returns the first format in which a server records the cluster's first watch. The hosts of
/// `store redis-server` began to do that earlier than other servers.
pub const fn records_watches_since(is_redis_server: bool) -> u32 {
    if is_redis_server { UNWATCHED_FEEDS } else { KEY_HISTORY }
}

/// The rules for writes from a format 0 log, whose entries have an action of their own.
pub mod format0 {
    /// The index recorded for every item stored in format 0, whose checkpoints do not have the real
    /// indexes. It is lower than the index of any flush.
    pub const ITEM_INDEX: u64 = 0;

    /// Returns whether `incr` and `decr` accepted `value` as a number in format 0, provided that it
    /// fits into 64 bits. The current rules also accept a sign, whitespace and more leading zeros.
    pub(crate) fn is_number(value: &[u8]) -> bool {
        (1..=20).contains(&value.len()) && value.iter().all(u8::is_ascii_digit)
    }
}

#[cfg(test)]
mod tests {
    use model::version::{NEWEST, OLDEST_PEER};

    use super::*;

    /// Transactions run without asking for a rule, which is correct only if this holds.
    #[test]
    fn formats_that_are_written_share_all_rules() {
        assert_eq!(Semantics::of(OLDEST_PEER), Semantics::of(NEWEST));
    }
}
