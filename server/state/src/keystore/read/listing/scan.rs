//! A page without the index: it examines all items of a frozen keystore, and keeps the first keys
//! that it finds, as many as fit on the page.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use model::limits::MAX_PAGE_BYTES;
use model::operation::Stamp;
use model::request::List;
use model::response::Response;

use super::Page;
use crate::keystore::items::item::Item;
use crate::keystore::items::table::SHARDS;
use crate::keystore::{Frozen, Keystore, found};

/// Keeping an item takes about as long as examining this many slots.
const SLOTS_PER_KEPT: usize = 4;

pub(super) struct Scan {
    frozen: Frozen,
    present: Stamp,
    /// Number of examined shards.
    looked: usize,
    page: BTreeSet<Listed>,
    bytes: usize,
    /// The first key after the page.
    end: Option<Listed>,
    /// The last key that was written.
    last: Option<Listed>,
}

/// An item, ordered by its key.
#[derive(Clone)]
pub(crate) struct Listed(pub(crate) Item);

impl Ord for Listed {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key().cmp(other.0.key())
    }
}

impl PartialOrd for Listed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Listed {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Listed {}

impl Scan {
    pub(super) fn new(keystore: &Keystore) -> Self {
        Scan {
            frozen: keystore.freeze(),
            present: keystore.present(),
            looked: 0,
            page: BTreeSet::new(),
            bytes: 0,
            end: None,
            last: None,
        }
    }

    /// See [`Listing::go_on`](super::Listing::go_on). Also returns the cost.
    pub(super) fn go_on(
        &mut self,
        list: &List,
        slots: usize,
        out: &mut impl Page,
    ) -> (bool, usize) {
        let mut cost = 0;
        while cost < slots {
            cost += match self.looked < SHARDS {
                true => self.look(list, out),
                false => match self.page.pop_first() {
                    Some(listed) => self.write(listed, out),
                    None => {
                        let last = self.last.as_ref().filter(|_| self.end.is_some());
                        out.send(Response::PageEnd(last.map(|last| last.0.key())));
                        return (true, cost);
                    }
                },
            };
        }
        (false, cost)
    }

    /// Examines the next shard.
    fn look(&mut self, list: &List, out: &impl Page) -> usize {
        let List { prefix, after, .. } = list;
        let (mut cost, mut fitting) = (1, Vec::new());
        for item in self.frozen.shard(self.looked) {
            cost += 1;
            let key = item.key();
            let is_behind = self.end.as_ref().is_some_and(|end| key >= end.0.key());
            if key.starts_with(prefix) && key > &after[..] && !is_behind && item.is_plain() {
                fitting.push(Listed(item.clone()));
            }
        }
        cost += fitting.len() * SLOTS_PER_KEPT;
        self.looked += 1;
        for listed in fitting {
            self.keep(list, listed, out);
        }
        cost
    }

    /// Keeps an item, and drops the last ones if they exceed the page.
    fn keep(&mut self, list: &List, listed: Listed, out: &impl Page) {
        if self.end.as_ref().is_some_and(|end| listed >= *end) {
            return;
        }
        self.bytes += out.bytes_for(listed.0.key());
        self.page.insert(listed);
        while self.page.len() > list.count as usize || self.bytes > MAX_PAGE_BYTES {
            self.end = self.page.pop_last();
            self.bytes -= self.end.as_ref().map_or(0, |end| out.bytes_for(end.0.key()));
        }
    }

    fn write(&mut self, listed: Listed, out: &mut impl Page) -> usize {
        let found = &found(&listed.0, self.present, false);
        out.send(Response::Listed { found, now_ms: self.present.unix_ms() });
        self.last = Some(listed);
        SLOTS_PER_KEPT
    }
}
