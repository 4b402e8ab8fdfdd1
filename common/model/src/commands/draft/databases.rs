//! Flushes, measures and swaps entire databases, for commands such as `FLUSHDB` and `SWAPDB`.
//!
//! These operations work on a [`Draft`], which overlays a transaction's changes on the stored
//! state. A *lock* is an item in database 0 whose key, value and expiry time have the form that
//! `client lock` writes. Locks survive flushes and stay in database 0 during swaps.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::budget::BYTES_PER_ITEM;
use super::changes::{ChangedItem, Item};
use super::effects::{Edit, Effect};
use super::flushes::OwnedFlushes;
use super::items::{Draft, is_lock};
use super::numbering::{OwnedSwap, Swap, Swapped};
use super::reply::Reply;
use super::source::Size;
use crate::item::{CHANNELS_DB, DATABASES, Db, FIRST_HIGH_DB};

impl Draft<'_> {
    /// Converts a database number given by a client to a `Db`.
    ///
    /// # Errors
    /// Fails for all databases but 0 on a shard whose upgrade is not complete.
    #[inline]
    pub fn checked_db(&self, db: u8) -> Result<Db, Reply> {
        if db != 0 && self.shard_layout().is_some_and(|layout| !layout.forwards()) {
            return Err(Reply::static_error(
                "ERR DB index is out of range: shards have only database 0 until all of them are \
                 upgraded",
            ));
        }
        Ok(db.into())
    }

    /// Returns the client databases, omitting those from 16 up that are known to be empty.
    pub fn databases_in_use(&mut self) -> impl Iterator<Item = Db> + use<> {
        self.has_read = true;
        self.charge(self.changed.len() * BYTES_PER_ITEM / 8);
        let changed = self.changed.iter().map(|((db, _), _)| *db);
        let used =
            changed.chain(self.numbering.swap().changed()).chain(self.source.high_databases());
        let high = Db::from(FIRST_HIGH_DB)..DATABASES;
        (0..high.start).chain(used.filter(|db| high.contains(db)).collect::<BTreeSet<_>>())
    }

    /// Removes all items from a database. The locks of `client lock`, which are items in database
    /// 0, are kept.
    pub fn flush(&mut self, db: Db) {
        self.flushes.insert(db);
        self.charge(self.changed.len() * BYTES_PER_ITEM / 8);
        for ((_, key), changed) in self.changed.iter_mut().filter(|((of, _), _)| *of == db) {
            changed.take_if(|ChangedItem { item, .. }| {
                let deadline_ms = item.expires_ms.map_or(0, |_| 1);
                !is_lock((db, key), item.item_type, item.string(), deadline_ms)
            });
            // A token of 0 means that only the item's deadline would be logged. But the flush is
            // applied first, and spares only items that were already locks. If this item became a
            // lock through its new deadline or through a swap, assign a token so that the entire
            // item is logged again.
            let origin = self.numbering.origin(db, key);
            if let Some(ChangedItem { token: token @ 0, .. }) = changed
                && self.source.get(origin, key).is_some_and(|it| it.deadline_ms == 0 || origin != 0)
            {
                self.tokens += 1;
                *token = self.tokens;
            }
        }
    }

    /// Returns the size of a database. The item counts include this transaction's changes, but the
    /// byte count does not.
    pub fn size(&mut self, db: Db) -> Size {
        self.has_read = true;
        self.charge(self.changed.len() * BYTES_PER_ITEM);
        let mut size = if self.is_flushed(db) {
            let locks = if db == 0 { self.source.locks().len() } else { 0 };
            self.charge(locks * BYTES_PER_ITEM);
            Size { items: locks as u64, expiring: locks as u64, bytes: 0 }
        } else {
            self.numbering.size(self.source, db)
        };

        // For each changed key, count the new item instead of the stored one.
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
}

// Swapping two databases.
//
// A swap normally exchanges the databases' numbers. That takes constant time, but produces no
// events for individual keys, so watchers have to list both databases again. Small databases are
// therefore swapped differently: both are flushed, and each item is stored in the other database,
// which produces one event per item.

/// Two databases count as small if together they have at most this many items and `SMALL_BYTES`
/// bytes.
const SMALL_ITEMS: u64 = 100;
const SMALL_BYTES: u64 = 1024 * 1024;

const LOCK_CHANGED: Reply = Reply::static_error(
    "STORELIMIT the transaction changes a lock of `client lock` before SWAPDB, not executed: send \
     the two separately",
);

const LOCK_KEY_CONFLICT: Reply = Reply::static_error(
    "STORELIMIT a lock of `client lock` stays in database 0, and the other database has the same \
     key, not executed: rename that key",
);

impl Draft<'_> {
    /// Swaps two distinct databases without keyspace notifications. As with a flush, locks stay in
    /// database 0.
    ///
    /// # Errors
    /// Fails if an item would replace a lock, if the transaction has changed a lock, or as
    /// [`Draft::step`] does.
    pub fn swap(&mut self, both: [Db; 2]) -> Result<(), Reply> {
        let [one, other] = both.map(|db| self.size(db));
        let is_small =
            one.items + other.items <= SMALL_ITEMS && one.bytes + other.bytes <= SMALL_BYTES;
        // After an earlier swap in this transaction, always renumber. Moving the items involves a
        // flush, which spares only the locks that existed before the transaction. It would not
        // spare an item that became a lock when the earlier swap moved it into database 0.
        if is_small && self.numbering.0.is_none() {
            self.move_items(both)
        } else {
            self.renumber(both)
        }
    }

    /// Swaps two databases by exchanging their numbers, and updates the flushes and changes made so
    /// far to use the new numbers.
    fn renumber(&mut self, both: [Db; 2]) -> Result<(), Reply> {
        let step = Swap::NONE.followed_by(both);
        let step = step.view();
        let new = || Box::new(Swapped { swap: OwnedSwap::default(), locks: self.source.locks() });
        let locks = self.numbering.0.get_or_insert_with(new).locks.len();
        self.spend((locks + self.changed.len()) * BYTES_PER_ITEM)?;
        if both.contains(&0) {
            self.check_locks(step.origin(0))?;
        }
        let Some(swapped) = &mut self.numbering.0 else { unreachable!("initialized above") };
        swapped.swap = swapped.swap.view().followed_by(both);
        // The next scan rebuilds the index so that it includes the locks.
        self.scan_index = None;
        self.flushes = step.origins(self.flushes.view());

        // Renumber each change, and the stored tree that it derives from unless that is a lock.
        for ((db, key), mut changed) in self.changed.drain() {
            let origin = changed.as_mut().and_then(|it| it.item.tree.as_mut()?.origin.as_mut());
            if let Some((db, _)) =
                origin.filter(|(db, key)| *db != 0 || !swapped.locks.contains(key))
            {
                *db = step.origin(*db);
            }
            self.changed.insert((step.origin(db), key), changed);
        }
        Ok(())
    }

    /// Checks that the locks can stay in place when database `other` becomes database 0.
    fn check_locks(&self, other: Db) -> Result<(), Reply> {
        for key in self.numbering.0.iter().flat_map(|swapped| &swapped.locks) {
            if self.change_of(0, key).is_some() {
                return Err(LOCK_CHANGED);
            }
            if self.change_of(other, key).is_some() || self.in_source(other, key).is_some() {
                return Err(LOCK_KEY_CONFLICT);
            }
        }
        let mut changed = self.changed.iter();
        let has_new =
            changed.any(|((db, key), it)| it.iter().any(|it| is_lock_item(*db, key, &it.item)));
        if has_new { Err(LOCK_CHANGED) } else { Ok(()) }
    }

    /// Appends one effect for all swaps. Returns the flushed databases, numbered as they were
    /// before the swaps.
    #[cold]
    pub(super) fn encode_swap(&self, out: &mut Vec<u8>) -> OwnedFlushes {
        let swap = self.numbering.swap();
        if swap != Swap::NONE {
            Effect { db: CHANNELS_DB, key: b"", edit: Edit::Swap(swap) }.encode(out);
        }
        swap.origins(self.flushes.view())
    }

    /// Swaps two small databases by flushing them and storing each item in the other database.
    fn move_items(&mut self, [one, other]: [Db; 2]) -> Result<(), Reply> {
        let of_one = self.within(one, |draft| draft.items_to_move(other))?;
        let of_other = self.within(other, |draft| draft.items_to_move(one))?;
        for (db, items) in [(one, &of_one), (other, &of_other)] {
            if !items.is_empty() {
                self.flush(db);
            }
        }
        for (db, items) in [(other, of_one), (one, of_other)] {
            for (key, item) in items {
                self.spend(BYTES_PER_ITEM + item.value.len())?;
                self.within(db, |draft| draft.change_contents(&key, item));
            }
        }
        Ok(())
    }

    /// Returns the items that move from the selected database to `to`.
    fn items_to_move(&mut self, to: Db) -> Result<Vec<(Bytes, Item)>, Reply> {
        let mut items = Vec::new();
        let mut cursor = 0;
        loop {
            let mut keys = Vec::new();
            (cursor, _) = self.scan(cursor, &mut |key, _| keys.push(Bytes::copy_from_slice(key)));
            self.spend(0)?;
            for key in keys {
                let Some(item) = self.peek(&key).filter(|it| !is_lock_item(self.db(), &key, it))
                else {
                    continue;
                };
                let replaced = if to == 0 { self.within(to, |it| it.peek(&key)) } else { None };
                if replaced.is_some_and(|it| is_lock_item(to, &key, &it)) {
                    return Err(LOCK_KEY_CONFLICT);
                }
                items.push((key, item));
            }
            if cursor == 0 {
                return Ok(items);
            }
        }
    }
}

/// Returns whether `item` is a lock, which stays in database 0 during a swap.
fn is_lock_item(db: Db, key: &[u8], item: &Item) -> bool {
    is_lock((db, key), item.item_type, item.string(), item.expires_ms.is_some().into())
}
