//! A page of the items that a watch begins with: all types, with their values, as of one revision.

use std::collections::BTreeSet;

use model::limits::MAX_PAGE_BYTES;
use model::operation::{Event, EventId, EventKind, ItemView};
use model::request::watch::{ListItems, Page};

use super::scan::{Listed, SLOTS_PER_KEPT};
use crate::keystore::item::Item;
use crate::keystore::table::SHARDS;
use crate::keystore::{Frozen, Keystore};

/// Copying so many bytes takes about as long as examining one slot.
const BYTES_PER_SLOT: usize = 256;

/// It examines all items of a frozen keystore in small steps, and keeps the first ones.
pub struct ItemListing {
    list: ListItems,
    frozen: Frozen,
    next_shard: usize,
    page: BTreeSet<Listed>,
    bytes: usize,
    /// The first item after the page.
    end: Option<Listed>,
    encoded: Vec<u8>,
}

fn bytes_of(item: &Item) -> usize {
    let item = item.view();
    Event::HEADER_BYTES + item.key.len() + item.value.len()
}

impl ItemListing {
    /// Starts a page of the items after the last applied entry.
    pub fn new(keystore: &Keystore, list: ListItems) -> Self {
        let (page, bytes, end, encoded) = Default::default();
        let frozen = keystore.freeze().without_hiding();
        ItemListing { list, frozen, next_shard: 0, page, bytes, end, encoded }
    }

    /// Continues for about as long as examining this many `slots` of the table takes. Returns the page
    /// once it is complete.
    pub fn go_on(&mut self, slots: usize) -> Option<Page> {
        let (mut cost, revision) = (0, self.frozen.applied());
        while cost < slots {
            self.next_shard = self.frozen.next_shard(self.next_shard);
            if self.next_shard < SHARDS {
                cost += self.examine();
            } else if let Some(Listed(item)) = self.page.pop_first() {
                cost += SLOTS_PER_KEPT + bytes_of(&item) / BYTES_PER_SLOT;
                self.write(item.view());
            } else {
                let encoded = std::mem::take(&mut self.encoded).into();
                return Some(Page { encoded, revision, has_more: self.end.is_some() });
            }
        }
        None
    }

    /// Examines the next shard. Returns the cost in slots.
    fn examine(&mut self) -> usize {
        let (ListItems { db, prefix, after }, mut cost) = (&self.list, 1);
        for item in self.frozen.shard(self.next_shard) {
            cost += 1;
            let key = item.key();
            if item.db() == *db
                && key.starts_with(prefix)
                && after.as_ref().is_none_or(|after| key > &after[..])
                && self.end.as_ref().is_none_or(|end| key < end.0.key())
            {
                cost += SLOTS_PER_KEPT;
                self.bytes += bytes_of(item);
                self.page.insert(Listed(item.clone()));
                while self.bytes > MAX_PAGE_BYTES && self.page.len() > 1 {
                    self.end = self.page.pop_last();
                    self.bytes -= self.end.as_ref().map_or(0, |end| bytes_of(&end.0));
                }
            }
        }
        self.next_shard += 1;
        cost
    }

    fn write(&mut self, item: ItemView<'_>) {
        let ItemView { db, key, item_type, flags, cas, value, .. } = item;
        let deadline_ms = self.frozen.position().stamp().deadline_in_unix_ms(item.deadline_ms);
        let (id, kind) = (EventId::end_of(self.frozen.applied()), EventKind::Set);
        self.encoded.reserve_exact(self.bytes - self.encoded.len());
        Event { id, kind, db, key, item_type, flags, cas, deadline_ms, value }
            .encode(&mut self.encoded);
    }
}

impl std::fmt::Debug for ItemListing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ItemListing").field("list", &self.list).finish_non_exhaustive()
    }
}
