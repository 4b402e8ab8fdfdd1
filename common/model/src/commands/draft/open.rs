//! A collection while a command reads or changes it. For example, `SADD` is:
//!
//! ```text
//! let mut set = draft.open::<Set>(key)?;      a copy, which is empty if there is no item
//! set.insert(member);
//! draft.save_as("sadd", set)?;                only now the draft has the change
//! ```

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use collections::Collection;
use collections::types::Type;

use super::changes::Item;
use super::items::Draft;
use super::reply::{Reply, WRONG_TYPE};
use crate::operation::ItemType;
use crate::settings::Class;

/// See the top of this file.
#[derive(Debug)]
pub struct Open<T> {
    value: T,
    key: Bytes,
    /// The flags and the expiry of its item, if there is one.
    kept: Option<(u32, Option<i64>)>,
}

impl<T: Type> Open<T> {
    fn of(key: &Bytes, item: Option<Item>, passed_ms: u64) -> Result<Self, Reply> {
        if item.as_ref().is_some_and(|item| item.item_type.code() != T::CODE) {
            return Err(WRONG_TYPE);
        }
        let kept = item.as_ref().map(|item| (item.flags, item.expires_ms));
        let mut value = T::of(item.map_or_else(Collection::default, Item::into_collection));
        value.hide_expired(passed_ms);
        Ok(Open { value, key: key.clone(), kept })
    }

    /// Whether its key had an item when it was opened.
    pub fn exists(&self) -> bool {
        self.kept.is_some()
    }
}

impl<T> Deref for Open<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Open<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl Draft<'_> {
    /// The collection under `key`.
    ///
    /// # Errors
    /// The item has another type.
    pub fn open<T: Type>(&mut self, key: &Bytes) -> Result<Open<T>, Reply> {
        Open::of(key, self.get(key), self.passed_ms())
    }

    /// Like [`Draft::open`], for a command that only reads. It counts as a hit or a miss.
    ///
    /// # Errors
    /// The item has another type.
    pub fn open_to_read<T: Type>(&mut self, key: &Bytes) -> Result<Open<T>, Reply> {
        Open::of(key, self.read(key), self.passed_ms())
    }

    /// Stores a collection if it has changed, or removes it if it is empty now. Its expiry stays.
    ///
    /// # Errors
    /// As [`Draft::put`].
    pub fn save<T: Type>(&mut self, open: Open<T>) -> Result<(), Reply> {
        match open.value.into_collection() {
            unchanged if unchanged.work_bytes() == 0 => Ok(()),
            changed => self.put_collection(&open.key, T::CODE, changed, open.kept),
        }
    }

    /// Like [`Draft::save`]. A change has this event, and then `del` if nothing is left.
    ///
    /// # Errors
    /// As [`Draft::put`].
    pub fn save_as<T: Type>(&mut self, event: &str, open: Open<T>) -> Result<(), Reply> {
        let collection = open.value.into_collection();
        let is_empty = collection.is_empty();
        if collection.work_bytes() == 0 || (is_empty && open.kept.is_none()) {
            return Ok(());
        }
        self.put_collection(&open.key, T::CODE, collection, open.kept)?;
        self.notify(type_of(T::CODE).into(), event, &open.key);
        if is_empty {
            self.notify(Class::Generic, "del", &open.key);
        }
        Ok(())
    }

    /// Stores a collection in place of any item, without an expiry, and with this event. An empty
    /// one [deletes](Draft::delete) the item.
    ///
    /// # Errors
    /// As [`Draft::put`].
    pub fn replace<T: Type>(&mut self, event: &str, key: &Bytes, value: T) -> Result<(), Reply> {
        let collection = value.into_collection();
        if collection.is_empty() {
            self.delete(key);
            return Ok(());
        }
        self.put_collection(key, T::CODE, collection, None)?;
        self.notify(type_of(T::CODE).into(), event, key);
        Ok(())
    }

    fn put_collection(
        &mut self,
        key: &Bytes,
        code: u8,
        collection: Collection,
        kept: Option<(u32, Option<i64>)>,
    ) -> Result<(), Reply> {
        self.charge(collection.work_bytes());
        if collection.is_empty() {
            self.remove(key);
            return Ok(());
        }
        let item_type = type_of(code);
        let (flags, expires_ms) = kept.unwrap_or_default();
        self.put(key, Item { flags, expires_ms, ..Item::of_collection(item_type, collection) })
    }
}

#[inline]
fn type_of(code: u8) -> ItemType {
    ItemType::of_code(code).expect("each type has its code")
}
