//! Tracks the versions of each key's item along the log, and finds the positions at which a read
//! could have seen them.
//!
//! - A read that starts after an item's deadline must not see the item.
//! - A read may miss an item that is still in the log only if a leader whose log is stuck hides it.
//!   No later read may then see that item.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use raft::Index;

use super::model::Item;
use crate::history::{Key, Seen};

/// A point in the order of the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) struct LogPoint {
    index: Index,
    /// How many transactions of the entry are applied; `u32::MAX` for all.
    written: u32,
}

impl LogPoint {
    /// Where the time of an entry has come, and its write has not.
    pub(super) fn time_of(index: Index) -> Self {
        LogPoint { index, written: 0 }
    }

    /// Where an entry is applied.
    pub(super) fn of(index: Index) -> Self {
        LogPoint { index, written: u32::MAX }
    }

    /// Where so many transactions of a bundle are applied, and others are not.
    pub(super) fn within(index: Index, written: u32) -> Self {
        LogPoint { index, written }
    }

    /// The last entry that has begun to write here.
    pub(super) fn revision(self) -> Index {
        self.index.saturating_sub((self.written == 0).into())
    }
}

impl fmt::Display for LogPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.index.fmt(f)
    }
}

/// The times of a read.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    /// It must not see what has ended by then.
    pub(super) called_ms: u64,
    /// It may miss what ends by then.
    pub(super) hidden_ms: u64,
}

/// An item, and when it expires or is flushed.
type Version = (Item, Option<u64>);

#[derive(Default)]
pub(super) struct Versions {
    /// The items of each key, each with its first place, ascending.
    items: BTreeMap<Key, Vec<(LogPoint, Option<Version>)>>,
    /// The tokens of the hidden items that reads have missed so far.
    missed: BTreeSet<u64>,
}

impl Versions {
    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        self.items.keys().copied()
    }

    /// Notes the item of `key` from `place` on.
    pub(super) fn note(&mut self, key: Key, place: LogPoint, version: Option<Version>) {
        let versions = self.items.entry(key).or_default();
        versions.pop_if(|(last, _)| *last == place);
        versions.push((place, version));
    }

    /// The item of `key` at a place, and those after it.
    fn at(&self, key: Key, place: LogPoint) -> (Option<&Version>, &[(LogPoint, Option<Version>)]) {
        let versions = self.items.get(&key).map_or(&[][..], Vec::as_slice);
        let (before, later) = versions.split_at(versions.partition_point(|(at, _)| *at <= place));
        (before.last().and_then(|(_, version)| version.as_ref()), later)
    }

    /// All items at a place.
    pub(super) fn items(&self, place: LogPoint) -> impl Iterator<Item = (Key, &Item)> {
        self.keys().filter_map(move |key| Some((key, &self.at(key, place).0?.0)))
    }

    /// The first place from `floor` on at which all keys have the seen values.
    pub(super) fn snapshot(
        &self,
        keys: &[Key],
        seen: &[Option<Seen>],
        floor: LogPoint,
        reader: Reader,
    ) -> Option<LogPoint> {
        let mut place = floor;
        loop {
            let before = place;
            for (key, seen) in keys.iter().zip(seen) {
                let fits = |version| matches(version, seen.as_ref(), reader);
                let (current, later) = self.at(*key, place);
                if !fits(current) {
                    place = later.iter().find(|(_, version)| fits(version.as_ref()))?.0;
                }
            }
            if place == before {
                return Some(place);
            }
        }
    }

    /// The places after `floor` and up to `last` at which any of the keys may have changed.
    pub(super) fn changes(
        &self,
        keys: &[Key],
        floor: LogPoint,
        last: LogPoint,
    ) -> impl Iterator<Item = LogPoint> {
        let later = move |key: &Key| self.at(*key, floor).1.iter().map(|(place, _)| *place);
        keys.iter().flat_map(move |key| later(key).take_while(move |place| *place <= last))
    }

    /// What a reader may see of the keys at a place: their items, without those that end by some
    /// time that it may miss.
    pub(super) fn views(
        &self,
        keys: &[Key],
        place: LogPoint,
        reader: Reader,
    ) -> impl Iterator<Item = BTreeMap<Key, Item>> {
        let versions =
            move || keys.iter().filter_map(move |key| Some((*key, self.at(*key, place).0?)));
        let ends = move || versions().filter_map(|(_, (_, end_ms))| *end_ms);
        let hidden = [0].into_iter().chain(ends().filter(move |ms| *ms <= reader.hidden_ms));
        let is_enough =
            move |until_ms: &u64| ends().all(|ms| ms <= *until_ms || ms > reader.called_ms);
        hidden.filter(is_enough).map(move |until_ms| {
            let shown = versions().filter(|(_, (_, end_ms))| end_ms.is_none_or(|ms| ms > until_ms));
            shown.map(|(key, (item, _))| (key, item.clone())).collect()
        })
    }

    /// The tokens of the items at `place` that a read has seen, or else has missed.
    fn tokens(&self, keys: &[Key], seen: &[Option<Seen>], place: LogPoint, hit: bool) -> Vec<u64> {
        let keys = keys.iter().zip(seen).filter(|(_, seen)| seen.is_some() == hit);
        let items = keys.filter_map(|(key, _)| Some(&self.at(*key, place).0?.0));
        items.filter(|item| item.is_string()).map(|item| item.cas).collect()
    }

    /// Notes the answer of a read that has returned.
    pub(super) fn note_missed(&mut self, keys: &[Key], seen: &[Option<Seen>], place: LogPoint) {
        self.missed.extend(self.tokens(keys, seen, place, false));
    }

    /// Whether a read sees an item that an earlier one has missed.
    pub(super) fn sees_missed(&self, keys: &[Key], seen: &[Option<Seen>], place: LogPoint) -> bool {
        !self.missed.is_empty()
            && self.tokens(keys, seen, place, true).iter().any(|cas| self.missed.contains(cas))
    }
}

fn matches(version: Option<&Version>, seen: Option<&Seen>, reader: Reader) -> bool {
    // To memcached's clients, a hash is a miss.
    match (version.filter(|(item, _)| item.is_string()), seen) {
        (None, None) => true,
        (None, Some(_)) => false,
        (Some((_, end_ms)), None) => end_ms.is_some_and(|end_ms| end_ms <= reader.hidden_ms),
        (Some((item, end_ms)), Some(seen)) => {
            item.value == seen.value
                && item.flags == seen.flags
                && seen.cas.is_none_or(|cas| cas == item.cas)
                && end_ms.is_none_or(|end_ms| end_ms > reader.called_ms)
        }
    }
}
