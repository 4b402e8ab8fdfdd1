//! Flushes, measures and scans whole databases of a draft.

use bytes::Bytes;

use super::budget::BYTES_PER_ITEM;
use super::changes::Changed;
use super::items::{Draft, is_lock};
use super::source::Size;
use crate::operation::ItemType;

impl Draft<'_> {
    /// Empties a database. In database 0, locks stay.
    pub fn flush(&mut self, db: u8) {
        self.flushes |= 1 << db;
        self.charge(self.unapplied_keys(db) * BYTES_PER_ITEM / 8);
        for ((_, key), changed) in self.changed.iter_mut().filter(|((of, _), _)| *of == db) {
            changed.take_if(|Changed { item, .. }| {
                let deadline_ms = item.expires_ms.map_or(0, |_| 1);
                !is_lock((db, key), item.item_type, item.string(), deadline_ms)
            });
            // The flush takes an item that only its new deadline or a swap makes a lock, so it is
            // stored anew.
            let origin = self.numbering.origin(db, key);
            if let Some(Changed { token: token @ 0, .. }) = changed
                && self.source.get(origin, key).is_some_and(|it| it.deadline_ms == 0 || origin != 0)
            {
                self.tokens += 1;
                *token = self.tokens;
            }
        }
    }

    /// The size of a database. Only its number of items includes the changes so far.
    pub fn size(&mut self, db: u8) -> Size {
        self.has_read = true;
        self.charge(self.unapplied_keys(db) * BYTES_PER_ITEM);
        let mut size = if self.is_flushed(db) {
            let locks = if db == 0 { self.source.locks().len() } else { 0 };
            self.charge(locks * BYTES_PER_ITEM);
            Size { items: locks as u64, expiring: locks as u64, bytes: 0 }
        } else {
            self.numbering.size(self.source, db)
        };
        for ((_, key), changed) in self.changed.iter().filter(|((of, _), _)| *of == db) {
            let old = self.stored(db, key);
            let had = old.is_some();
            let had_deadline = old.is_some_and(|old| old.deadline_ms != 0);
            let expires = changed.as_ref().is_some_and(|new| new.item.expires_ms.is_some());
            size.expiring =
                (size.expiring + u64::from(expires)).saturating_sub(had_deadline.into());
            size.items = (size.items + u64::from(changed.is_some())).saturating_sub(had.into());
        }
        size
    }

    /// Like [`scan`](super::Source::scan), for the keys that the client may see. The keys that this
    /// transaction has added come with the last part.
    pub fn scan(&mut self, cursor: u64, visit: &mut dyn FnMut(&[u8], ItemType)) -> (u64, usize) {
        self.has_read = true;
        let (db, prefix) = (self.db(), &self.scope().prefix);
        let is_untouched = self.changed.is_empty() && self.flushes == 0;
        let (next, mut examined) =
            self.numbering.scan(self.source, (db, cursor), &mut |key, item_type| {
                let now = || match self.change_of(db, &Bytes::copy_from_slice(key)) {
                    Some(changed) => changed.map(|changed| changed.item.item_type),
                    None => self.stored(db, key).map(|stored| stored.item_type),
                };
                let item_type = if is_untouched { Some(item_type) } else { now() };
                if let Some(item_type) = item_type.filter(|_| key.starts_with(prefix)) {
                    visit(key, item_type);
                }
            });
        for ((of, key), changed) in self.changed.iter().take_while(|_| next == 0) {
            examined += 1;
            let is_new = || *of == db && self.in_source(db, key).is_none();
            if let Some(changed) = changed.as_ref().filter(|_| is_new()) {
                visit(key, changed.item.item_type);
            }
        }
        self.charge((1 + examined) * BYTES_PER_ITEM);
        (next, examined)
    }

    /// The number of changed keys that a pass over a database examines.
    fn unapplied_keys(&self, db: u8) -> usize {
        self.changed.len() + self.source.unapplied_keys(self.numbering.swap().origin(db))
    }
}
