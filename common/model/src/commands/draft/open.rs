//! Access to a collection while a command reads or changes it. For example, `SADD` works like this:
//!
//! ```text
//! let mut set = draft.open::<Set>(key)?;      // A copy, which is empty if there is no item.
//! set.insert(member);
//! draft.save_and_notify("sadd", set)?;        // Only now does the draft change.
//! ```

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use collections::Collection;
use collections::types::CollectionType;

use super::changes::Item;
use super::items::Draft;
use super::reply::{Reply, WRONG_TYPE};
use crate::item::ItemType;
use crate::settings::Class;

/// The number of elements from which building a new collection in one pass is faster than adding
/// them one by one.
const MIN_FILL_ELEMENTS: usize = 4;

/// The cost of one element in such a pass, as the number of bytes that could be copied in the same
/// time.
const BYTES_PER_FILLED_ELEMENT: usize = 512;

/// A working copy of a collection. Changes reach the draft only when the collection is saved.
#[derive(Debug)]
pub struct OpenCollection<T> {
    value: T,
    key: Bytes,
    /// The flags and expiry time of the existing item, or `None` if the key did not exist.
    metadata: Option<(u32, Option<i64>)>,
}

impl<T: CollectionType> OpenCollection<T> {
    /// Checks the type of `item` and copies its collection, hiding the elements whose deadlines are
    /// at or before `passed_ms`.
    fn from_item(key: &Bytes, item: Option<Item>, passed_ms: u64) -> Result<Self, Reply> {
        if item.as_ref().is_some_and(|item| item.item_type != T::TYPE) {
            return Err(WRONG_TYPE);
        }
        let metadata = item.as_ref().map(|item| (item.flags, item.expires_ms));
        let mut value = T::of(item.map_or_else(Collection::default, Item::into_collection));
        value.hide_expired(passed_ms);
        Ok(OpenCollection { value, key: key.clone(), metadata })
    }

    /// Returns whether the key existed when the collection was opened.
    pub fn exists(&self) -> bool {
        self.metadata.is_some()
    }

    /// Returns whether `count` elements should be added in one pass, because the collection is new.
    pub fn prefers_fill(&self, count: usize) -> bool {
        !self.exists() && count >= MIN_FILL_ELEMENTS
    }
}

impl<T> Deref for OpenCollection<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for OpenCollection<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl Draft<'_> {
    /// Opens the collection at `key`, or an empty collection if the key does not exist.
    ///
    /// # Errors
    /// Fails if the item has a different type.
    pub fn open<T: CollectionType>(&mut self, key: &Bytes) -> Result<OpenCollection<T>, Reply> {
        OpenCollection::from_item(key, self.get(key), self.passed_ms())
    }

    /// Like [`Draft::open`], but also counts a keyspace hit or miss. Used by read-only commands.
    ///
    /// # Errors
    /// Fails if the item has a different type.
    pub fn open_to_read<T: CollectionType>(
        &mut self,
        key: &Bytes,
    ) -> Result<OpenCollection<T>, Reply> {
        OpenCollection::from_item(key, self.read(key), self.passed_ms())
    }

    /// Charges the budget for building a collection from `args` in one pass.
    ///
    /// # Errors
    /// Fails as [`Draft::step`] does.
    pub fn spend_on_fill(&mut self, args: &[Bytes]) -> Result<(), Reply> {
        self.spend(args.iter().map(|arg| BYTES_PER_FILLED_ELEMENT + arg.len()).sum())
    }

    /// Stores a collection if it has changed, keeping its expiry time. A collection that has become
    /// empty is removed.
    ///
    /// # Errors
    /// Fails as [`Draft::put`] does.
    pub fn save<T: CollectionType>(&mut self, open: OpenCollection<T>) -> Result<(), Reply> {
        match open.value.into_collection() {
            unchanged if unchanged.work_bytes() == 0 => Ok(()),
            changed => self.put_collection(&open.key, T::TYPE, changed, open.metadata),
        }
    }

    /// Like [`Draft::save`], but publishes `event` if the collection changed, followed by `del` if
    /// it became empty.
    ///
    /// # Errors
    /// Fails as [`Draft::put`] does.
    pub fn save_and_notify<T: CollectionType>(
        &mut self,
        event: &str,
        open: OpenCollection<T>,
    ) -> Result<(), Reply> {
        let collection = open.value.into_collection();
        let is_empty = collection.is_empty();
        if collection.work_bytes() == 0 || (is_empty && open.metadata.is_none()) {
            return Ok(());
        }
        self.put_collection(&open.key, T::TYPE, collection, open.metadata)?;
        self.notify(T::TYPE.into(), event, &open.key);
        if is_empty {
            self.notify(Class::Generic, "del", &open.key);
        }
        Ok(())
    }

    /// Replaces any item at `key` with a collection that has no expiry, and publishes `event`. If
    /// the collection is empty, [deletes](Draft::delete) the item instead.
    ///
    /// # Errors
    /// Fails as [`Draft::put`] does.
    pub fn replace<T: CollectionType>(
        &mut self,
        event: &str,
        key: &Bytes,
        value: T,
    ) -> Result<(), Reply> {
        let collection = value.into_collection();
        if collection.is_empty() {
            self.delete(key);
            return Ok(());
        }
        self.put_collection(key, T::TYPE, collection, None)?;
        self.notify(T::TYPE.into(), event, key);
        Ok(())
    }

    /// Stores `collection` with the flags and expiry time in `metadata`, or removes the key if the
    /// collection is empty.
    fn put_collection(
        &mut self,
        key: &Bytes,
        item_type: ItemType,
        collection: Collection,
        metadata: Option<(u32, Option<i64>)>,
    ) -> Result<(), Reply> {
        self.charge(collection.work_bytes());
        if collection.is_empty() {
            self.remove(key);
            return Ok(());
        }
        let (flags, expires_ms) = metadata.unwrap_or_default();
        self.put(key, Item { flags, expires_ms, ..Item::from_collection(item_type, collection) })
    }
}
