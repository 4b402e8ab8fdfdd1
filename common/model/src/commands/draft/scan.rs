//! Scans a database of a draft.
//!
//! A scan often starts in one transaction and continues in later ones, and it must return every key
//! that exists throughout. Each step of a scan covers one range of cursor positions. A key that
//! this transaction has added is not stored yet, so it is returned at the position that it will
//! have once it is stored. Otherwise a scan that continues in a later transaction could miss it.

use bytes::Bytes;

use super::budget::BYTES_PER_ITEM;
use super::items::Draft;
use super::scan_index::ScanIndex;
use crate::item::ItemType;

impl Draft<'_> {
    /// Returns the cursor at which this server's scans begin. Later cursors count up from it.
    pub(crate) fn first_cursor(&self) -> u64 {
        self.source.scan_start(0)
    }

    /// Like [`scan`](super::Source::scan), but includes the transaction's changes and visits only
    /// keys that the client may see.
    pub fn scan(&mut self, cursor: u64, visit: &mut dyn FnMut(&[u8], ItemType)) -> (u64, usize) {
        self.has_read = true;
        self.build_scan_index();
        let db = self.db();
        let prefix = &self.scope().prefix;
        let layout = self.shard_layout().filter(|it| it.may_have_foreign_items());
        let mut visit_if_visible = |key: &[u8], item_type: Option<ItemType>| {
            // Skip the comparison if the prefix is empty. An empty slice often points to unmapped
            // memory, which makes `memcmp` slow on some CPUs.
            let is_visible = (prefix.is_empty() || key.starts_with(prefix))
                && layout.is_none_or(|layout| layout.holds_key(db, key));
            if let Some(item_type) = item_type.filter(|_| is_visible) {
                visit(key, item_type);
            }
        };
        let current_type = |key: &Bytes| match self.change_of(db, key) {
            Some(changed) => changed.map(|changed| changed.item.item_type),
            None => self.stored(db, key).map(|stored| stored.item_type),
        };

        // Scan the stored keys. If the transaction has changed anything, look each key up again,
        // because it may have been removed or given another type.
        let is_untouched = self.changed.is_empty() && self.flushes.view().is_empty();
        let (next, mut examined) =
            self.numbering.scan(self.source, (db, cursor), &mut |key, item_type| {
                let item_type = match is_untouched {
                    true => Some(item_type),
                    false => current_type(&Bytes::copy_from_slice(key)),
                };
                visit_if_visible(key, item_type);
            });

        // Add the keys in the same cursor range that the scan of the source could not return.
        if let Some(index) = &self.scan_index {
            for key in index.keys_in_range(self.source.scan_start(cursor), next) {
                examined += 1;
                if !self.numbering.is_scanned(db, key) || self.in_source(db, key).is_none() {
                    visit_if_visible(key, current_type(key));
                }
            }
        }
        self.charge((1 + examined) * BYTES_PER_ITEM);
        (next, examined)
    }

    /// Builds the scan index when a scan first needs it. Later changes insert their keys directly.
    fn build_scan_index(&mut self) {
        if self.scan_index.is_some() || (self.changed.is_empty() && self.numbering.0.is_none()) {
            return;
        }
        let changed = self.changed.iter().map(|((_, key), _)| key);
        let locks = self.numbering.0.iter().flat_map(|swapped| &swapped.locks);
        let mut index = Box::<ScanIndex>::default();
        changed.chain(locks).for_each(|key| index.insert(self.source, key));
        self.charge(index.len() * BYTES_PER_ITEM);
        self.scan_index = Some(index);
    }
}
