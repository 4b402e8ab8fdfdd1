//! The polls that wait for an event, found by a key, by their time and by their client's cursor.
//!
//! An event costs one search, however many polls wait.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use model::operation::{DATABASES, Event, EventId};
use model::request::poll::EventsPoll;
use raft::Time;
use state::keystore::common_prefix;

use crate::requests::polls::table::{Parked, Table};

/// The numbers of the polls by their prefixes, in one database.
type Prefixes = BTreeMap<Bytes, BTreeSet<u64>>;

/// A poll with its progress.
pub(super) struct Watch {
    pub(super) request: EventsPoll,
    /// No event up to here is left to deliver.
    pub(super) cursor: EventId,
}

#[derive(Default)]
pub(super) struct Waiting {
    pub(super) table: Table<u64, Watch>,
    last_number: u64,
    by_prefix: [Prefixes; DATABASES as usize],
    by_start: BTreeSet<(EventId, u64)>,
}

impl Waiting {
    pub(super) fn insert(&mut self, watch: Parked<Watch>) {
        self.last_number += 1;
        let number = self.last_number;
        for prefix in &watch.poll.request.prefixes {
            let prefixes = &mut self.by_prefix[usize::from(watch.poll.request.db)];
            prefixes.entry(prefix.clone()).or_default().insert(number);
        }
        self.by_start.insert((watch.poll.request.after, number));
        self.table.park(number, watch);
    }

    fn remove(&mut self, number: u64) -> Option<Parked<Watch>> {
        let watch = self.table.remove(number)?;
        let prefixes = &mut self.by_prefix[usize::from(watch.poll.request.db)];
        for prefix in &watch.poll.request.prefixes {
            if prefixes.get_mut(prefix).is_some_and(|all| all.remove(&number) && all.is_empty()) {
                prefixes.remove(prefix);
            }
        }
        self.by_start.remove(&(watch.poll.request.after, number));
        Some(watch)
    }

    /// Takes a poll whose time is up by `now`, or whose client is before `limit`.
    pub(super) fn take_due(&mut self, now: Time, limit: EventId) -> Option<Parked<Watch>> {
        let by_time = self.table.next_deadline().filter(|(at, _)| *at <= now).map(|it| it.1);
        let by_start = || self.by_start.first().filter(|(after, _)| *after < limit).map(|it| it.1);
        self.remove(by_time.or_else(by_start)?)
    }

    /// Takes the matching polls, oldest first.
    pub(super) fn take_if(&mut self, matches: impl Fn(&EventsPoll) -> bool) -> Vec<Parked<Watch>> {
        let numbers = self.table.select(|it| matches(&it.poll.request));
        numbers.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// Takes a poll with a prefix that the event concerns.
    #[inline]
    pub(super) fn take_concerned(&mut self, event: Event<'_>) -> Option<Parked<Watch>> {
        let prefixes = self.by_prefix.get(usize::from(event.db))?;
        let within = || {
            let next = prefixes.range::<[u8], _>((Included(event.key), Unbounded)).next();
            next.filter(|(prefix, _)| prefix.starts_with(event.key)).map(|(_, numbers)| numbers)
        };
        let numbers = around(prefixes, event.key);
        let numbers = numbers.or_else(|| event.kind.is_of_prefix().then(within)?)?;
        self.remove(*numbers.first()?)
    }
}

/// The polls of the longest prefix of `key`. The last prefix up to the key is either one of the key,
/// or shares with it every shorter one that is.
#[inline]
fn around<'a>(prefixes: &'a Prefixes, mut key: &[u8]) -> Option<&'a BTreeSet<u64>> {
    loop {
        let (prefix, numbers) =
            prefixes.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        match common_prefix(prefix, key).len() {
            common if common == prefix.len() => return Some(numbers),
            common => key = &key[..common],
        }
    }
}
