//! A page without the index: it examines all items of a frozen keystore, and keeps the first keys
//! that it finds, as many as fit on the page.

use std::collections::BTreeSet;

use model::limits::MAX_PAGE_BYTES;
use model::request::List;
use model::response::Response;

use super::{Page, Query};
use crate::keystore::items::{ByKey, SHARDS};

/// Keeping an item takes about as long as examining this many slots.
const SLOTS_PER_KEPT: usize = 4;

#[derive(Default)]
pub(super) struct Scan {
    /// Number of examined shards.
    looked: usize,
    page: BTreeSet<ByKey>,
    bytes: usize,
    /// The first key after the page.
    end: Option<ByKey>,
    /// The last key that was written.
    last: Option<ByKey>,
}

impl Scan {
    /// See [`Listing::go_on`](super::Listing::go_on). Also returns the cost.
    pub(super) fn go_on(
        &mut self,
        query: &Query,
        slots: usize,
        out: &mut impl Page,
    ) -> (bool, usize) {
        let mut cost = 0;
        while cost < slots {
            if self.looked < SHARDS {
                cost += self.look(query, out);
            } else if let Some(listed) = self.page.pop_first() {
                query.send(&listed.0, out);
                self.last = Some(listed);
                cost += SLOTS_PER_KEPT;
            } else {
                let last = self.last.as_ref().filter(|_| self.end.is_some());
                out.send(Response::PageEnd(last.map(|last| last.0.key())));
                return (true, cost);
            }
        }
        (false, cost)
    }

    /// Examines the next shard.
    fn look(&mut self, query: &Query, out: &impl Page) -> usize {
        let List { prefix, after, .. } = &query.list;
        let (mut cost, mut fitting) = (1, Vec::new());
        for item in query.frozen.shard(self.looked) {
            cost += 1;
            let key = item.key();
            let is_behind = self.end.as_ref().is_some_and(|end| key >= end.0.key());
            let is_plain = || item.is_plain() && query.frozen.db_of(item) == 0;
            if key.starts_with(prefix) && key > &after[..] && !is_behind && is_plain() {
                fitting.push(ByKey(item.clone()));
            }
        }
        cost += fitting.len() * SLOTS_PER_KEPT;
        self.looked += 1;
        for listed in fitting {
            self.keep(query, listed, out);
        }
        cost
    }

    /// Keeps an item, and drops the last ones if they exceed the page.
    fn keep(&mut self, query: &Query, listed: ByKey, out: &impl Page) {
        if self.end.as_ref().is_some_and(|end| listed >= *end) {
            return;
        }
        self.bytes += out.bytes_for(listed.0.key());
        self.page.insert(listed);
        while self.page.len() > query.list.count as usize || self.bytes > MAX_PAGE_BYTES {
            self.end = self.page.pop_last();
            self.bytes -= self.end.as_ref().map_or(0, |end| out.bytes_for(end.0.key()));
        }
    }
}
