//! Decides which existing keys a transfer may replace, and marks its writes as its own.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

use base::os::sync::locked;
use base::os::time::unix_ms;
use client_core::api::transaction::{Condition, Done, Op, Output, Reply};

use super::digest::{CLOCK_SKEW_MS, fingerprint};

/// What a key held when a copy examined the cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyState {
    pub(super) token: u64,
    /// When the item disappears by itself, in Unix milliseconds.
    pub(super) end_ms: Option<u64>,
    /// Whether the item is a hash with expiring fields, whose token changes without any write.
    pub(super) has_expiring_fields: bool,
}

/// The keys of one database, by their fingerprints.
pub(super) type KeyStates = HashMap<u128, KeyState>;

/// Like [`KeyStates`], but `None` stands for a key that the transfer has written, which a source may
/// list a second time.
type ExpectedStates = HashMap<u128, Option<KeyState>>;

/// The conditions under which items are written. Clones share their state.
#[derive(Clone, Default, Debug)]
pub(super) struct WriteRule {
    /// Whether existing keys are never replaced.
    pub(super) keep: bool,
    /// The databases in which a key is written only if it is still as recorded here.
    expected: Arc<Mutex<HashMap<u8, ExpectedStates>>>,
    /// The tokens that other clients received between this transfer's transactions, or `None` if
    /// the transactions are not stamped.
    foreign: Option<Arc<Mutex<Vec<RangeInclusive<u64>>>>>,
}

impl WriteRule {
    pub(super) fn new(keep: bool, is_stamped: bool) -> Self {
        WriteRule { keep, foreign: is_stamped.then(Arc::default), ..WriteRule::default() }
    }

    /// Protects the keys of `db` that clients create, change or delete after `keys` was read.
    pub(super) fn expect(&self, db: u8, keys: KeyStates) {
        let keys = keys.into_iter().map(|(key, state)| (key, Some(state)));
        locked(&self.expected).insert(db, keys.collect());
    }

    /// Returns whether the rule needs transactions, because meta commands cannot follow it.
    pub(super) fn needs_transactions(&self) -> bool {
        self.foreign.is_some() || !locked(&self.expected).is_empty()
    }

    pub(super) fn condition(&self, db: u8, key: &[u8]) -> Option<Condition> {
        if self.keep {
            return Some(Condition::missing(key));
        }
        let expected = locked(&self.expected);
        let Some(state) = expected.get(&db)?.get(&fingerprint(key)) else {
            return Some(Condition::missing(key));
        };
        let state = state.filter(|state| !state.has_expiring_fields)?;
        let now_ms = unix_ms();
        match state.end_ms {
            Some(at_ms) if at_ms + CLOCK_SKEW_MS < now_ms => Some(Condition::missing(key)),
            // The item may expire at any moment, so neither condition would be reliable.
            Some(at_ms) if at_ms < now_ms + CLOCK_SKEW_MS => None,
            _ => Some(Condition::token(key, state.token)),
        }
    }

    /// Returns the operation that must come last in each transaction that writes items.
    pub(super) fn stamp(&self) -> Option<Op> {
        self.foreign.as_ref().map(|_| Op::command(["move.stamp"]))
    }

    /// Records the result of a transaction that has tried to write these keys of `db`.
    pub(super) fn record<'a>(&self, db: u8, keys: impl IntoIterator<Item = &'a [u8]>, done: &Done) {
        if !done.is_met {
            return;
        }
        if let Some(expected) = locked(&self.expected).get_mut(&db) {
            expected.extend(keys.into_iter().map(|key| (fingerprint(key), None)));
        }
        if let Some(foreign) = &self.foreign
            && let Some(Output::Reply(Reply::Array(tokens))) = done.results.last()
            && let [Reply::Integer(stamp), Reply::Integer(last)] = tokens[..]
            && stamp < last
        {
            locked(foreign).push(stamp.cast_unsigned() + 1..=last.cast_unsigned());
        }
    }

    /// Returns the tokens that other clients received during the transfer, in ascending order.
    pub(super) fn foreign_tokens(&self) -> Vec<RangeInclusive<u64>> {
        let mut ranges = self.foreign.as_ref().map_or_default(|it| locked(it).clone());
        ranges.sort_by_key(|range| *range.start());
        ranges
    }
}
