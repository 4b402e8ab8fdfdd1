//! A page of the items that a watch begins with: all types, with their values, as of one revision.

use model::limits::MAX_PAGE_BYTES;
use model::operation::{Event, EventId, EventKind, ItemView};
use model::request::watch::{ListItems, Page};

use super::SLOTS_PER_PAGE;
use crate::keystore::feeds::history::event_value;
use crate::keystore::items::table::Table;
use crate::keystore::{Frozen, Keystore, index_key};

/// Finding the item of a key takes about as long as examining this many slots.
const SLOTS_PER_KEY: usize = 4;

/// Copying so many bytes takes about as long as examining one slot.
const BYTES_PER_SLOT: usize = 256;

/// The index names the next keys, and a frozen keystore has their items.
pub struct ItemListing {
    list: ListItems,
    frozen: Frozen,
    revision: u64,
    /// See [`event_value`].
    most_hash_bytes: usize,
    /// The first key of the index that is not examined yet.
    from: Box<[u8]>,
    encoded: Vec<u8>,
    /// Set when the page is complete: whether there are items after it.
    has_more: Option<bool>,
}

impl ItemListing {
    /// Starts a page of the items after the last applied entry. Their prefix must be
    /// [indexed](Keystore::is_indexed), and the rules of [`Listing::new`](super::Listing::new) apply.
    pub fn new(keystore: &Keystore, list: ListItems) -> Self {
        debug_assert!(keystore.is_indexed(&index_key(list.db, &list.prefix)));
        // No key lies between a key and the same with a zero behind it.
        let next = list.after.as_ref().map_or(Vec::new(), |after| [&after[..], &[0]].concat());
        let from = index_key(list.db, next.as_slice().max(&list.prefix)).into();
        let frozen = keystore.freeze().without_hiding();
        let revision = keystore.history_end().revision;
        let most_hash_bytes = keystore.history.most_hash_bytes;
        ItemListing {
            list,
            frozen,
            revision,
            most_hash_bytes,
            from,
            encoded: Vec::new(),
            has_more: None,
        }
    }

    /// Continues for about as long as examining this many `slots` of the table takes. Returns the page
    /// once it is complete.
    pub fn go_on(&mut self, keystore: &mut Keystore, slots: usize) -> Option<Page> {
        let mut cost = 0;
        while cost < slots && self.has_more.is_none() {
            let from = std::mem::take(&mut self.from);
            let (of_leaf, next) = keystore.table.with_index(|table, index| {
                index.visit(&from, |key| self.examine(key, table, &mut cost))
            });
            cost += of_leaf;
            match next {
                Some(next) => self.from = next,
                None => self.has_more = self.has_more.or(Some(false)),
            }
        }
        keystore.budget.spend(cost + self.has_more.map_or(0, |_| SLOTS_PER_PAGE));
        let has_more = self.has_more?;
        let encoded = std::mem::take(&mut self.encoded).into();
        Some(Page { encoded, revision: self.revision, has_more })
    }

    /// Adds the item of the next key of the index. Returns whether the index still needs the key.
    fn examine(&mut self, key: &[u8], table: &Table, cost: &mut usize) -> bool {
        let (db, key) = (key[0], &key[1..]);
        if self.has_more.is_some() || db != self.list.db || !key.starts_with(&self.list.prefix) {
            self.has_more.get_or_insert(false);
            return true;
        }
        *cost += SLOTS_PER_KEY;
        let hash = table.hash_in(db, key);
        let Some(item) = self.frozen.get(hash, key) else { return table.get(hash, key).is_some() };
        let ItemView { item_type, flags, cas, deadline_ms, .. } = item.view();
        let value =
            (!self.list.skips_values).then(|| event_value(item.view(), self.most_hash_bytes));
        let value = value.as_deref().unwrap_or_default();
        let deadline_ms = self.frozen.position().stamp().deadline_in_unix_ms(deadline_ms);
        let (id, kind) = (EventId::end_of(self.revision), EventKind::Set);
        let event = Event { id, kind, db, key, item_type, flags, cas, deadline_ms, value };
        if self.list.is_of_format_3 && event.in_format_3().kind != kind {
            return true;
        }
        if self.encoded.len() + event.encoded_bytes() > MAX_PAGE_BYTES && !self.encoded.is_empty() {
            self.has_more = Some(true);
        } else {
            *cost +=
                event.encoded_bytes() / BYTES_PER_SLOT * if item.tree().is_some() { 4 } else { 1 };
            event.encode(&mut self.encoded);
        }
        true
    }
}

impl std::fmt::Debug for ItemListing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ItemListing").field("list", &self.list).finish_non_exhaustive()
    }
}
