//! The mapping between database numbers and ids. `SWAPDB` changes only this mapping, so its cost
//! does not depend on the number of items.
//!
//! Clients, the log and events refer to a database by its *number*. Items, their hashes and their
//! sums use its *id*, which never changes. Until the first swap, the id is the
//! [ordinal](ordinal_of) of the number:
//!
//! ```text
//! number   0 1 2        SWAPDB 0 2        0 1 2
//! id       0 1 2                          2 1 0
//! ```
//!
//! A checkpoint stores `first_number:u8 swapped_at:u64` in little-endian order for each of the
//! first 16 database numbers, and from format 6 on for all numbers up to the highest one ever
//! swapped.

use bytes::BufMut;
use model::item::{DATABASES, Db, FIRST_HIGH_DB, db_with_ordinal, ordinal_of};
use model::transaction::Swap;

/// The permanent id of a database. Unlike the database's number, it is not changed by `SWAPDB`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct DatabaseId(pub(crate) u16);

impl DatabaseId {
    /// Returns the id that the number `db` maps to before any swap.
    #[inline(always)]
    pub(crate) const fn initial_for(db: Db) -> Self {
        DatabaseId(ordinal_of(db))
    }

    /// Returns the number that this database has before any swap.
    #[inline(always)]
    pub(crate) fn initial_number(self) -> Db {
        db_with_ordinal(self.0)
    }

    /// Returns this id's bit in a set of databases. All ids from 63 on share the highest bit.
    pub(crate) fn bit(self) -> u64 {
        1 << self.0.min(63)
    }

    /// Returns whether this database holds scripts or subscriptions. Such a database is never
    /// swapped.
    pub(crate) fn is_internal(self) -> bool {
        self.initial_number() >= DATABASES
    }
}

/// A value for each database id, allocated up to the highest id used so far.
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

/// The mapping from database numbers to ids, which is part of the replicated state.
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
        self.0.get(usize::from(db)).map_or(DatabaseId::initial_for(db), |it| it.id)
    }

    /// Returns the current number of the database `id`. The mapping is a permutation, so applying
    /// it repeatedly eventually reaches the number that maps to `id`.
    pub(crate) fn number(&self, id: DatabaseId) -> Db {
        let mut db = id.initial_number();
        while self.id(db) != id {
            db = self.id(db).initial_number();
        }
        db
    }

    /// Returns the index of the last entry that assigned the number `db` to a different database,
    /// or 0 if none has.
    #[inline(always)]
    pub(crate) fn swapped_at(&self, db: Db) -> u64 {
        self.0.get(usize::from(db)).map_or(0, |it| it.swapped_at)
    }

    /// Iterates over the database numbers that were swapped after the entry at `index`.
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

    /// Encodes the mapping for a checkpoint. Returns `None` if there has been no swap.
    pub fn encode(&self) -> Option<Vec<u8>> {
        (!self.0.is_empty()).then(|| {
            let mut out = Vec::new();
            for Numbered { id, swapped_at } in &self.0 {
                out.put_u8(id.initial_number() as u8);
                out.put_u64_le(*swapped_at);
            }
            out
        })
    }

    /// Decodes the output of `encode`. Returns `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (rows, []) = bytes.as_chunks::<9>() else { return None };
        Swap::decode(&Vec::from_iter(rows.iter().map(|row| row[0])))?;
        let numbered = rows.iter().map(|&[db, index @ ..]| Numbered {
            id: DatabaseId::initial_for(db.into()),
            swapped_at: u64::from_le_bytes(index),
        });
        Some(Databases(numbered.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decode_requires_each_id_exactly_once() {
        let mut databases = Databases::default();
        assert_eq!(databases.encode(), None);
        databases.swap(Swap::NONE.followed_by([0, 2]).view(), 258);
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
