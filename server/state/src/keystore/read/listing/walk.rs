//! A page from the index: the index names the next keys, and a frozen keystore has their items.

use model::limits::MAX_PAGE_BYTES;
use model::operation::{Stamp, is_plain_key};
use model::request::List;
use model::response::Response;

use super::Page;
use crate::keystore::items::table::Table;
use crate::keystore::{Frozen, Keystore, found, index_key};

/// What a step costs, in the time that examining a slot of the table takes.
const SLOTS_PER_LOOKUP: usize = 2;
const SLOTS_PER_LINE: usize = 2;

/// A page that may end early does so after this many keys without an item. After a flush, there may
/// be millions of them.
const MOST_SKIPPED: usize = 64 * 1024;

pub(super) struct Walk {
    frozen: Frozen,
    present: Stamp,
    /// The first key that is not examined yet.
    from: Box<[u8]>,
    /// The key after which the next page would begin.
    last: Vec<u8>,
    /// The lines on the page, and the most bytes that they may have.
    lines: u32,
    bytes: usize,
    skipped: usize,
    /// Set when the page is complete: whether there may be keys after it.
    has_more: Option<bool>,
}

impl Walk {
    pub(super) fn new(keystore: &Keystore, list: &List) -> Self {
        // No key lies between a key and the same with a zero behind it.
        let from = index_key(0, &[&list.after[..], &[0]].concat().max(list.prefix.to_vec())).into();
        let (frozen, present) = (keystore.freeze(), keystore.present());
        let (last, lines, bytes, skipped, has_more) = Default::default();
        Walk { frozen, present, from, last, lines, bytes, skipped, has_more }
    }

    /// See [`Listing::go_on`](super::Listing::go_on). Also returns the cost.
    pub(super) fn go_on(
        &mut self,
        list: &List,
        table: &mut Table,
        slots: usize,
        out: &mut impl Page,
    ) -> (bool, usize) {
        let mut cost = 0;
        while cost < slots && self.has_more.is_none() {
            let from = std::mem::take(&mut self.from);
            let (of_leaf, next) = table.with_index(|table, index| {
                index.visit(&from, |key| self.examine(key, list, table, &mut cost, out))
            });
            cost += of_leaf;
            match next {
                Some(next) => self.from = next,
                None => self.has_more = self.has_more.or(Some(false)),
            }
        }
        let Some(has_more) = self.has_more else { return (false, cost) };
        out.send(Response::PageEnd(has_more.then_some(&self.last)));
        (true, cost)
    }

    /// Writes the line for the next key of the index. Returns whether the index still needs the key.
    fn examine(
        &mut self,
        key: &[u8],
        list: &List,
        table: &Table,
        cost: &mut usize,
        out: &mut impl Page,
    ) -> bool {
        let (db, key) = (key[0], &key[1..]);
        if self.has_more.is_some() || db != 0 || !key.starts_with(&list.prefix) {
            self.has_more.get_or_insert(false);
            return true;
        }
        *cost += SLOTS_PER_LOOKUP;
        let hash = table.hash(key);
        let Some(item) = self.frozen.get(hash, key).filter(|item| item.is_plain()) else {
            self.skipped += 1;
            if self.skipped >= MOST_SKIPPED && list.may_end_early && is_plain_key(db, key) {
                (self.last, self.has_more) = (key.to_vec(), Some(true));
            }
            return table.get(hash, key).is_some();
        };
        self.bytes += out.bytes_for(key);
        if self.lines == list.count || self.bytes > MAX_PAGE_BYTES {
            self.has_more = Some(true);
            return true;
        }
        *cost += SLOTS_PER_LINE;
        let found = &found(item, self.present, false);
        out.send(Response::Listed { found, now_ms: self.present.unix_ms() });
        self.lines += 1;
        key.clone_into(&mut self.last);
        true
    }
}
