//! A page from the index: the index names the next keys, and a frozen keystore has their items.

use model::limits::MAX_PAGE_BYTES;
use model::operation::is_plain_key;
use model::request::List;
use model::response::Response;

use super::cursor::Cursor;
use super::{Page, Query};
use crate::keystore::dataset::Dataset;

/// What a step costs, in the time that examining a slot of the table takes.
const SLOTS_PER_LOOKUP: usize = 2;
const SLOTS_PER_LINE: usize = 2;

/// A page that may end early does so after this many keys without an item. After a flush, there may
/// be millions of them.
const MOST_SKIPPED: usize = 64 * 1024;

pub(super) struct Walk {
    cursor: Cursor,
    /// The key after which the next page would begin.
    last: Vec<u8>,
    /// The lines on the page, and the most bytes that they may have.
    lines: u32,
    bytes: usize,
    skipped: usize,
}

impl Walk {
    pub(super) fn new(list: &List) -> Self {
        let cursor = Cursor::new(0, &list.prefix, Some(&list.after));
        Walk { cursor, last: Vec::new(), lines: 0, bytes: 0, skipped: 0 }
    }

    /// See [`Listing::go_on`](super::Listing::go_on). Also returns the cost.
    pub(super) fn go_on(
        &mut self,
        query: &Query,
        data: &mut Dataset,
        slots: usize,
        out: &mut impl Page,
    ) -> (bool, usize) {
        let Query { list, frozen, .. } = query;
        let (cost, has_more) = self.cursor.advance(data, frozen, slots, |key, item, cost| {
            *cost += SLOTS_PER_LOOKUP;
            let Some(item) = item.filter(|item| item.is_plain()) else {
                self.skipped += 1;
                let ends =
                    self.skipped >= MOST_SKIPPED && list.may_end_early && is_plain_key(0, key);
                if ends {
                    key.clone_into(&mut self.last);
                }
                return ends;
            };
            self.bytes += out.bytes_for(key);
            if self.lines == list.count || self.bytes > MAX_PAGE_BYTES {
                return true;
            }
            *cost += SLOTS_PER_LINE;
            query.send(item, out);
            self.lines += 1;
            key.clone_into(&mut self.last);
            false
        });
        let Some(has_more) = has_more else { return (false, cost) };
        out.send(Response::PageEnd(has_more.then_some(&self.last)));
        (true, cost)
    }
}
