//! Which number each database has. `SWAPDB` changes only that, so it takes no time for each item.
//!
//! Clients, the log and events name a database by its *number*. Its items, their hashes and their sums
//! have its *id*, which never changes. Until the first swap, that is the [slot](slot_of) of its number:
//!
//! ```text
//! number   0 1 2        SWAPDB 0 2        0 1 2
//! id       0 1 2                          2 1 0
//! ```
//!
//! A checkpoint has `first_number:u8 swapped_at:u64` for each of the clients' numbers, little-endian:
//! for the first 16, and from format 6 on up to the last one that was ever swapped.

use bytes::BufMut;
use model::operation::{DATABASES, Db, FIRST_HIGH_DB, db_in_slot, slot_of};
use model::transaction::Swap;

/// See the top of this file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct DatabaseId(pub(crate) u16);

impl DatabaseId {
    /// The id that goes with a number until that is swapped.
    #[inline(always)]
    pub(crate) const fn first_of(db: Db) -> Self {
        DatabaseId(slot_of(db))
    }

    /// The number that it has until it is swapped.
    #[inline(always)]
    pub(crate) fn first_number(self) -> Db {
        db_in_slot(self.0)
    }

    /// Its bit in a set. All ids from 63 on share the highest one.
    pub(crate) fn bit(self) -> u64 {
        1 << self.0.min(63)
    }

    /// Whether it holds scripts or subscriptions. Such a database is never swapped.
    pub(crate) fn is_internal(self) -> bool {
        self.first_number() >= DATABASES
    }
}

/// A value for each database, up to the last one that has needed one.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PerDatabase<T>(Vec<T>);

impl<T: Default> PerDatabase<T> {
    #[inline(always)]
    pub(crate) fn get(&self, id: DatabaseId) -> Option<&T> {
        self.0.get(usize::from(id.0))
    }

    #[inline(always)]
    pub(crate) fn entry(&mut self, id: DatabaseId) -> &mut T {
        if usize::from(id.0) >= self.0.len() {
            self.grow(id);
        }
        &mut self.0[usize::from(id.0)]
    }

    #[cold]
    fn grow(&mut self, id: DatabaseId) {
        self.0.resize_with(usize::from(id.0) + 1, T::default);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (DatabaseId, &T)> {
        (0..).map(DatabaseId).zip(&self.0)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut()
    }
}

/// The ids of the databases by their numbers. It is part of the replicated state.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Databases(Vec<Numbered>);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Numbered {
    id: DatabaseId,
    swapped_at: u64,
}

impl Databases {
    #[inline(always)]
    pub(crate) fn id(&self, db: Db) -> DatabaseId {
        self.0.get(usize::from(db)).map_or(DatabaseId::first_of(db), |it| it.id)
    }

    /// Follows the cycle of swaps that the database is part of.
    pub(crate) fn number(&self, id: DatabaseId) -> Db {
        let mut db = id.first_number();
        while self.id(db) != id {
            db = self.id(db).first_number();
        }
        db
    }

    /// The index of the last entry that gave this number to another database; 0 for none.
    #[inline(always)]
    pub(crate) fn swapped_at(&self, db: Db) -> u64 {
        self.0.get(usize::from(db)).map_or(0, |it| it.swapped_at)
    }

    /// The numbers that were swapped after the entry at `index`.
    pub(crate) fn swapped_after(&self, index: u64) -> impl Iterator<Item = u8> {
        (0..=u8::MAX).zip(&self.0).filter(move |(_, it)| it.swapped_at > index).map(|(db, _)| db)
    }

    /// Applies the swap of the entry at `index`.
    pub(crate) fn swap(&mut self, swap: Swap<'_>, index: u64) {
        let before = self.clone();
        for db in swap.changed() {
            let missing = self.0.len() as Db..(db + 1).max(FIRST_HIGH_DB.into());
            self.0.extend(missing.map(|db| Numbered { id: before.id(db), swapped_at: 0 }));
            self.0[usize::from(db)] =
                Numbered { id: before.id(swap.origin(db)), swapped_at: index };
        }
    }

    /// The form for a checkpoint. `None` if there was no swap.
    pub fn encode(&self) -> Option<Vec<u8>> {
        (!self.0.is_empty()).then(|| {
            let mut out = Vec::new();
            for Numbered { id, swapped_at } in &self.0 {
                out.put_u8(id.first_number() as u8);
                out.put_u64_le(*swapped_at);
            }
            out
        })
    }

    /// Decodes that form. `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (rows, []) = bytes.as_chunks::<9>() else { return None };
        Swap::decode(&Vec::from_iter(rows.iter().map(|row| row[0])))?;
        let numbered = rows.iter().map(|&[db, index @ ..]| Numbered {
            id: DatabaseId::first_of(db.into()),
            swapped_at: u64::from_le_bytes(index),
        });
        Some(Databases(numbered.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_form_with_each_id_once_is_valid() {
        let mut databases = Databases::default();
        assert_eq!(databases.encode(), None);
        databases.swap(Swap::NONE.then([0, 2]).view(), 258);
        let mut bytes = databases.encode().unwrap();
        assert_eq!(bytes[..19], *b"\x02\x02\x01\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0");
        assert_eq!(Databases::decode(&bytes), Some(databases));
        assert_eq!(Databases::decode(&bytes[..143]), None);
        for wrong in [1, 16, 255] {
            bytes[0] = wrong;
            assert_eq!(Databases::decode(&bytes), None);
        }
    }
}
