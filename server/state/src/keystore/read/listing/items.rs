//! A page of the items that a watch begins with: all types, with their values, as of one revision.

use model::limits::MAX_PAGE_BYTES;
use model::operation::{Event, EventId, EventKind, ItemType, ItemView};
use model::request::watch::{ListItems, Page};

use super::SLOTS_PER_PAGE;
use super::cursor::Cursor;
use crate::keystore::checkpoint::Frozen;
use crate::keystore::feeds::history::event_value;
use crate::keystore::indexes::index_key;
use crate::keystore::machine::Keystore;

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
    most_value_bytes: usize,
    cursor: Cursor,
    encoded: Vec<u8>,
}

impl ItemListing {
    /// Starts a page of the items after the last applied entry. Their prefix must be
    /// [indexed](Keystore::is_indexed), and the rules of [`Listing::new`](super::Listing::new) apply.
    pub fn new(keystore: &Keystore, list: ListItems) -> Self {
        debug_assert!(keystore.is_indexed(&index_key(list.db, &list.prefix)));
        let cursor = Cursor::new(list.db, &list.prefix, list.after.as_deref());
        let frozen = keystore.freeze().without_hiding();
        let revision = keystore.history_end().revision;
        let most_value_bytes = keystore.data.feeds.history.most_value_bytes;
        ItemListing { list, frozen, revision, most_value_bytes, cursor, encoded: Vec::new() }
    }

    /// Continues for about as long as examining this many `slots` of the table takes. Returns the page
    /// once it is complete.
    pub fn go_on(&mut self, keystore: &mut Keystore, slots: usize) -> Option<Page> {
        let data = &mut keystore.data;
        let (cost, has_more) = self.cursor.advance(data, &self.frozen, slots, |key, item, cost| {
            *cost += SLOTS_PER_KEY;
            let Some(item) = item else { return false };
            let ItemView { db, item_type, flags, cas, deadline_ms, tree, .. } =
                item.view_in(self.list.db);
            let value =
                (!self.list.skips_values).then(|| event_value(item.view(), self.most_value_bytes));
            let has_chunks = item_type == ItemType::String && tree.is_some();
            let omits_value = has_chunks && value.as_ref().is_some_and(|value| value.is_empty());
            let value = value.as_deref().unwrap_or_default();
            let deadline_ms = self.frozen.position().stamp().deadline_in_unix_ms(deadline_ms);
            let (id, kind) = (EventId::end_of(self.revision), EventKind::Set);
            let event =
                Event { id, kind, db, key, item_type, flags, cas, deadline_ms, value, omits_value };
            if event.in_format(self.list.format).kind != kind {
                return false;
            }
            let bytes = event.encoded_bytes();
            let is_full = self.encoded.len() + bytes > MAX_PAGE_BYTES && !self.encoded.is_empty();
            if !is_full {
                *cost += bytes / BYTES_PER_SLOT * if tree.is_some() { 4 } else { 1 };
                event.encode(&mut self.encoded);
            }
            is_full
        });
        keystore.data.budget.spend(cost + has_more.map_or(0, |_| SLOTS_PER_PAGE));
        let has_more = has_more?;
        let encoded = std::mem::take(&mut self.encoded).into();
        Some(Page { encoded, revision: self.revision, has_more })
    }
}
