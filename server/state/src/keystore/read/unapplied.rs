//! The tables of a lookahead: the items that unapplied entries change, and the ids of their writes.
//!
//! Clients choose keys and sessions, so both are hashed with the keystore's secret seed.

use hashbrown::HashTable;
use model::limits::ITEM_OVERHEAD_BYTES;

use super::deferred::Deferred;
use crate::command::RequestId;
use crate::keystore::items::{Item, KeyHasher, Table};

/// A table keeps room for so many rows, however few it has.
const KEPT_ROWS: usize = 1024;

/// The rows of unapplied entries, by their keys.
pub(crate) struct Unapplied<T> {
    rows: HashTable<Row<T>>,
    hasher: KeyHasher,
}

pub(crate) struct Row<T> {
    hash: u64,
    /// The entry.
    pub(crate) index: u64,
    pub(crate) value: T,
}

pub(crate) trait Keyed {
    fn key(&self) -> &[u8];
}

/// The last change of a key.
pub(crate) enum Changed {
    Stored(Item),
    Deferred(Box<Deferred>),
    Removed(Box<[u8]>),
}

/// The session and the number of a write.
pub(crate) struct WriteId([u8; 16]);

impl<T> Default for Unapplied<T> {
    fn default() -> Self {
        Unapplied { rows: HashTable::new(), hasher: KeyHasher::with_seed(0) }
    }
}

impl<T: Keyed> Unapplied<T> {
    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.rows.iter().map(|row| &row.value)
    }

    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Row<T>> {
        self.rows.find(self.hasher.hash(key), |row| row.value.key() == key)
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut T> {
        Some(&mut self.rows.find_mut(self.hasher.hash(key), |row| row.value.key() == key)?.value)
    }

    /// Returns the value that it replaces. An empty table takes on `hasher`.
    #[inline]
    pub(super) fn insert(&mut self, hasher: KeyHasher, index: u64, value: T) -> Option<T> {
        if self.rows.is_empty() {
            self.hasher = hasher;
        }
        let new = Row { hash: self.hasher.hash(value.key()), index, value };
        if let Some(old) = self.rows.find_mut(new.hash, |old| old.value.key() == new.value.key()) {
            return Some(std::mem::replace(old, new).value);
        }
        self.rows.insert_unique(new.hash, new, |row| row.hash);
        None
    }

    /// Drops the rows of the entries up to `applied`.
    pub(super) fn prune(&mut self, applied: u64) {
        if !self.rows.is_empty() {
            self.rows.retain(|row| row.index > applied);
            self.rows.shrink_to(KEPT_ROWS + 4 * self.rows.len(), |row| row.hash);
        }
    }
}

impl Changed {
    /// The item after it. `table` is that of the keystore.
    #[inline]
    pub(super) fn item<'a>(&'a self, table: &'a Table) -> Option<&'a Item> {
        match self {
            Changed::Stored(item) => Some(item),
            Changed::Deferred(deferred) => deferred.item(table),
            Changed::Removed(_) => None,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        match self {
            Changed::Stored(item) => item.head_bytes(),
            Changed::Deferred(deferred) => deferred.bytes(),
            Changed::Removed(_) => ITEM_OVERHEAD_BYTES,
        }
    }
}

impl Keyed for Changed {
    #[inline]
    fn key(&self) -> &[u8] {
        match self {
            Changed::Stored(item) => item.key(),
            Changed::Deferred(deferred) => deferred.key(),
            Changed::Removed(key) => key,
        }
    }
}

impl From<RequestId> for WriteId {
    fn from(id: RequestId) -> Self {
        WriteId((u128::from(id.session) << 64 | u128::from(id.sequence)).to_le_bytes())
    }
}

impl Keyed for WriteId {
    #[inline]
    fn key(&self) -> &[u8] {
        &self.0
    }
}
