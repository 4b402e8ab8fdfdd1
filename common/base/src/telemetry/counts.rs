//! Counts the answered requests by kind. Servers keep the counts and include them in their reports,
//! and `stats` shows them under memcached's names.

use model::operation::{Arithmetic, Delta, Meta, Operation, Outcome, Plain, Store, StoreVerb};
use model::request::{AckFormat, Request};
use model::response::Lookups;
use serde::{Deserialize, Serialize};

macro_rules! counted {
    ($($what:ident $name:literal)*) => {
        /// Identifies a counter of client requests.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Counted {
            $(#[doc = concat!("`", $name, "`")] $what,)*
        }

        /// memcached's names for the counters, in the order of `Counted`.
        pub const COUNTED: &[&str] = &[$($name),*];
    };
}

counted! {
    CmdGet "cmd_get"
    CmdSet "cmd_set"
    CmdFlush "cmd_flush"
    CmdTouch "cmd_touch"
    CmdMeta "cmd_meta"
    GetHits "get_hits"
    GetMisses "get_misses"
    GetExpired "get_expired"
    GetFlushed "get_flushed"
    DeleteMisses "delete_misses"
    DeleteHits "delete_hits"
    IncrMisses "incr_misses"
    IncrHits "incr_hits"
    DecrMisses "decr_misses"
    DecrHits "decr_hits"
    CasMisses "cas_misses"
    CasHits "cas_hits"
    CasBadval "cas_badval"
    TouchHits "touch_hits"
    TouchMisses "touch_misses"
    StoreTooLarge "store_too_large"
    StoreNoMemory "store_no_memory"
    TotalItems "total_items"
    Evictions "evictions"
    EvictedUnfetched "evicted_unfetched"
    EvictedNonzero "evicted_nonzero"
    Reclaimed "reclaimed"
    ExpiredUnfetched "expired_unfetched"
}

const _: () = assert!(
    COUNTED.len() == 28,
    "other releases decode `Counts` as an array of this length: use a new field for a new counter"
);

/// The numbers of requests answered since the process started. Each request is counted only by the
/// server that executed it, so the counts of several servers can be summed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Counts([u64; COUNTED.len()]);

impl Counts {
    /// Adds `more` to a counter.
    pub fn add(&mut self, what: Counted, more: u64) {
        self.0[what as usize] += more;
    }

    /// Returns the value of a counter.
    pub fn of(&self, what: Counted) -> u64 {
        self.0[what as usize]
    }

    /// Returns the value of the counter with the given memcached name, or 0 if there is no such
    /// counter.
    pub fn named(&self, name: &str) -> u64 {
        COUNTED.iter().position(|counted| *counted == name).map_or(0, |at| self.0[at])
    }

    /// Adds the counts of another server.
    pub fn add_all(&mut self, other: &Counts) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, more)| *sum += more);
    }

    /// Returns whether any counter is lower than in `earlier`, which shows that the process has
    /// restarted since.
    pub fn began_after(&self, earlier: &Counts) -> bool {
        self.0.iter().zip(earlier.0).any(|(now, then)| *now < then)
    }

    /// Returns the increase of each counter since `earlier`.
    #[must_use]
    pub fn since(mut self, earlier: &Counts) -> Self {
        self.0.iter_mut().zip(earlier.0).for_each(|(now, then)| *now = now.saturating_sub(then));
        self
    }

    /// Counts the keys of a `get`, and how many of them were found.
    pub fn add_get(&mut self, keys: u64, hits: u64) {
        self.add(Counted::CmdGet, keys);
        self.add(Counted::GetHits, hits);
        self.add(Counted::GetMisses, keys - hits);
    }

    /// Counts a read. As in memcached, `me` is counted only under `cmd_meta` and not as a `get`.
    pub fn add_read(&mut self, request: &Request, lookups: &Lookups) {
        if let Request::MetaGet { debug: true, .. } = request {
            self.add(Counted::CmdMeta, 1);
        } else {
            self.add_get(lookups.keys, lookups.hits);
        }
        self.add_missing(lookups);
    }

    /// Counts the lookups that missed because the item had expired or been flushed.
    pub fn add_missing(&mut self, lookups: &Lookups) {
        self.add(Counted::GetExpired, lookups.expired);
        self.add(Counted::GetFlushed, lookups.flushed);
    }

    /// Counts a write by its outcome.
    pub fn add_write<B: AsRef<[u8]>>(
        &mut self,
        operation: &Operation<B>,
        confirm: &AckFormat,
        outcome: Outcome,
    ) {
        use Counted as C;

        let hit_or_miss = |hits, misses| if outcome == Outcome::NotFound { misses } else { hits };
        match operation {
            _ if *confirm == AckFormat::TooLarge => self.add(C::StoreTooLarge, 1),
            Operation::Store(Store { verb, .. })
            | Operation::Meta(Meta { write: Plain::Store(Store { verb, .. }), .. }) => {
                if let StoreVerb::Cas(_) = verb {
                    let badval = outcome == Outcome::Exists;
                    self.add(
                        if badval { C::CasBadval } else { hit_or_miss(C::CasHits, C::CasMisses) },
                        1,
                    );
                }
                self.add(C::TotalItems, u64::from(outcome == Outcome::Stored));
                self.add(C::CmdSet, 1);
            }
            Operation::Delete(_) | Operation::Meta(Meta { write: Plain::Delete(_), .. }) => {
                self.add(hit_or_miss(C::DeleteHits, C::DeleteMisses), 1);
            }
            Operation::Arithmetic(Arithmetic { delta, .. })
            | Operation::Meta(Meta {
                write: Plain::Arithmetic(Arithmetic { delta, .. }), ..
            }) => {
                self.add(
                    match delta {
                        Delta::Incr(_) => hit_or_miss(C::IncrHits, C::IncrMisses),
                        Delta::Decr(_) => hit_or_miss(C::DecrHits, C::DecrMisses),
                    },
                    1,
                );
            }
            Operation::Touch(_) => {
                self.add(C::CmdTouch, 1);
                self.add(hit_or_miss(C::TouchHits, C::TouchMisses), 1);
            }
            Operation::Refresh(_) => self.add_get(1, u64::from(outcome != Outcome::NotFound)),
            Operation::Flush(_) | Operation::DeletePrefix(_) => self.add(C::CmdFlush, 1),
            Operation::OpenSession(_) => {}
        }
    }

    /// Returns the number of requests that went through the log.
    pub fn writes(&self) -> u64 {
        let write_counters = [
            Counted::CmdSet,
            Counted::CmdFlush,
            Counted::CmdTouch,
            Counted::DeleteHits,
            Counted::DeleteMisses,
            Counted::IncrHits,
            Counted::IncrMisses,
            Counted::DecrHits,
            Counted::DecrMisses,
        ];
        write_counters.into_iter().map(|what| self.of(what)).sum()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use model::operation::Delete;
    use model::request::{ItemFormat, Keys};

    #[test]
    fn reads_are_counted_as_in_memcached() {
        let mut counts = Counts::default();
        let key = Bytes::from_static(b"k");
        let flags = Bytes::new();
        let get = Request::Get { keys: Keys::One(key.clone()), form: ItemFormat::Lines };
        let me = Request::MetaGet { key, flags, debug: true, claims: false, peeks: true };
        counts.add_read(&get, &Lookups { keys: 9, hits: 4, expired: 2, flushed: 1 });
        counts.add_read(&me, &Lookups { keys: 1, hits: 0, expired: 1, flushed: 0 });
        for (what, number) in [
            (Counted::CmdGet, 9),
            (Counted::GetHits, 4),
            (Counted::GetMisses, 5),
            (Counted::GetExpired, 3),
            (Counted::GetFlushed, 1),
            (Counted::CmdMeta, 1),
        ] {
            assert_eq!(counts.of(what), number, "{what:?}");
        }
    }

    #[test]
    fn writes_are_counted_by_their_outcome() {
        let mut counts = Counts::default();
        let key = &b"k"[..];
        let value = &b"v"[..];
        let store = |verb| Operation::Store(Store { verb, key, flags: 0, exptime: 0, value });
        let delete = Operation::Delete(Delete { key });
        for (operation, confirm, outcome) in [
            (store(StoreVerb::Set), AckFormat::Outcome, Outcome::Stored),
            (store(StoreVerb::Add), AckFormat::Outcome, Outcome::NotStored),
            (store(StoreVerb::Cas(1)), AckFormat::Outcome, Outcome::Exists),
            (store(StoreVerb::Cas(1)), AckFormat::Outcome, Outcome::NotFound),
            (delete, AckFormat::Nothing, Outcome::Deleted),
            (delete, AckFormat::TooLarge, Outcome::Deleted),
        ] {
            counts.add_write(&operation, &confirm, outcome);
        }
        for (what, number) in [
            (Counted::CmdSet, 4),
            (Counted::TotalItems, 1),
            (Counted::CasBadval, 1),
            (Counted::CasMisses, 1),
            (Counted::CasHits, 0),
            (Counted::DeleteHits, 1),
            (Counted::StoreTooLarge, 1),
        ] {
            assert_eq!(counts.of(what), number, "{what:?}");
        }
        assert_eq!(counts.writes(), 5);
        let mut sum = counts;
        sum.add_all(&counts);
        assert_eq!(sum.writes(), 10);
    }
}
