//! The polls that wait for an event, found by a key, by their time and by their place.
//!
//! An event costs one search, however many polls wait.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use model::operation::{DATABASES, Event, EventId};
use raft::Time;
use state::keystore::{Gap, common_prefix};

/// The numbers of the polls by their prefixes, in one database.
type Prefixes = BTreeMap<Bytes, BTreeSet<u64>>;

#[derive(Default)]
pub(super) struct Waiting {
    polls: BTreeMap<u64, Watch>,
    last_number: u64,
    by_prefix: [Prefixes; DATABASES as usize],
    by_time: BTreeSet<(Time, u64)>,
    by_place: BTreeSet<(EventId, u64)>,
}

impl Waiting {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.polls.len()
    }

    pub(super) fn insert(&mut self, watch: Watch) {
        self.last_number += 1;
        let number = self.last_number;
        for prefix in &watch.poll.prefixes {
            let prefixes = &mut self.by_prefix[usize::from(watch.poll.db)];
            prefixes.entry(prefix.clone()).or_default().insert(number);
        }
        self.by_time.insert((watch.until, number));
        self.by_place.insert((watch.poll.after, number));
        self.polls.insert(number, watch);
    }

    fn remove(&mut self, number: u64) -> Option<Watch> {
        let watch = self.polls.remove(&number)?;
        let prefixes = &mut self.by_prefix[usize::from(watch.poll.db)];
        for prefix in &watch.poll.prefixes {
            if prefixes.get_mut(prefix).is_some_and(|all| all.remove(&number) && all.is_empty()) {
                prefixes.remove(prefix);
            }
        }
        self.by_time.remove(&(watch.until, number));
        self.by_place.remove(&(watch.poll.after, number));
        Some(watch)
    }

    /// When the time of the next poll is up.
    #[inline]
    pub(super) fn next_time(&self) -> Option<Time> {
        self.by_time.first().map(|(until, _)| *until)
    }

    /// Takes a poll whose time is up by `now`, or whose client is at a place before `place`.
    pub(super) fn take_due(&mut self, now: Time, place: EventId) -> Option<Watch> {
        let by_time = self.by_time.first().filter(|(until, _)| *until <= now).map(|it| it.1);
        let by_place = || self.by_place.first().filter(|(after, _)| *after < place).map(|it| it.1);
        self.remove(by_time.or_else(by_place)?)
    }

    /// Takes the poll that has waited longest.
    pub(super) fn take_any(&mut self) -> Option<Watch> {
        self.remove(*self.polls.first_key_value()?.0)
    }

    /// Takes the polls that may have lost events in a gap.
    pub(super) fn take_in(&mut self, gap: &Gap) -> Vec<Watch> {
        let concerned = self.polls.iter().filter(|(_, watch)| gap.concerns(&watch.poll));
        let numbers: Vec<u64> = concerned.map(|(number, _)| *number).collect();
        numbers.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// Takes a poll with a prefix that the event concerns.
    #[inline]
    pub(super) fn take_concerned(&mut self, event: Event<'_>) -> Option<Watch> {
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
