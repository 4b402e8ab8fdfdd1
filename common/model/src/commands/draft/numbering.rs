//! The numbers of the databases after a transaction's swaps, and where its source has their keys.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::source::{Size, Source};
use crate::operation::{DATABASES, ItemType};

/// What one or more `SWAPDB` do: for each number, the one that its database had before.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Swap(pub(super) [u8; DATABASES as usize]);

impl Swap {
    /// All databases keep their numbers.
    pub const NONE: Swap = Swap([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]);

    /// `None` unless the bytes have each number once.
    #[cold]
    pub(super) fn decode(bytes: &[u8]) -> Option<Swap> {
        (0..DATABASES).all(|db| bytes.contains(&db)).then_some(Swap(bytes.try_into().ok()?))
    }

    /// This swap, followed by one of these two databases.
    #[must_use]
    pub fn then(mut self, [one, other]: [u8; 2]) -> Swap {
        self.0.swap(one.into(), other.into());
        self
    }

    /// The number that database `db` had before.
    pub fn origin(self, db: u8) -> u8 {
        self.0.get(usize::from(db)).copied().unwrap_or(db)
    }

    /// The numbers that go to another database.
    pub fn changed(self) -> impl Iterator<Item = u8> {
        (0..DATABASES).filter(move |db| self.origin(*db) != *db)
    }

    /// The origins of a set of databases, which has a bit for each.
    pub(super) fn origins(self, set: u32) -> u32 {
        let members = (0..u32::BITS as u8).filter(|db| set & 1 << db != 0);
        members.map(|db| 1 << self.origin(db)).sum()
    }
}

/// See the top of this file. Most transactions have no swap.
#[derive(Default)]
pub(super) struct Numbering(pub(super) Option<Box<Swapped>>);

pub(super) struct Swapped {
    pub(super) swap: Swap,
    /// The keys of the source's locks, which stay in database 0. The database that has got this number
    /// has none of these keys.
    pub(super) locks: BTreeSet<Bytes>,
}

impl Swapped {
    #[cold]
    fn origin(&self, db: u8, key: &[u8]) -> u8 {
        match self.swap.origin(db) {
            origin if !self.locks.contains(key) => origin,
            _ if db == 0 => 0,
            0 => self.swap.origin(0),
            origin => origin,
        }
    }
}

impl Numbering {
    #[inline]
    pub(super) fn swap(&self) -> Swap {
        self.0.as_ref().map_or(Swap::NONE, |swapped| swapped.swap)
    }

    /// The database in which the source has a key of database `db`.
    #[inline(always)]
    pub(super) fn origin(&self, db: u8, key: &[u8]) -> u8 {
        self.0.as_ref().map_or(db, |swapped| swapped.origin(db, key))
    }

    /// Like [`Source::size`]. The bytes of locks count in the database that they come from.
    pub(super) fn size(&self, source: &dyn Source, db: u8) -> Size {
        let origin = self.swap().origin(db);
        let locks = self.0.as_ref().map_or(0, |swapped| swapped.locks.len() as i64);
        let gained = locks * (i64::from(db == 0) - i64::from(origin == 0));
        let Size { items, expiring, bytes } = source.size(origin);
        let [items, expiring] = [items, expiring].map(|count| count.saturating_add_signed(gained));
        Size { items, expiring, bytes }
    }

    /// Like [`Source::scan`].
    pub(super) fn scan(
        &self,
        source: &dyn Source,
        (db, cursor): (u8, u64),
        visit: &mut dyn FnMut(&[u8], ItemType),
    ) -> (u64, usize) {
        let Some(swapped) = &self.0 else { return source.scan(db, cursor, visit) };
        let origin = swapped.swap.origin(db);
        let (next, mut examined) = source.scan(origin, cursor, &mut |key, item_type| {
            if swapped.origin(db, key) == origin {
                visit(key, item_type);
            }
        });
        if next == 0 && db == 0 && origin != 0 {
            examined += swapped.locks.len();
            swapped.locks.iter().for_each(|key| visit(key, ItemType::String));
        }
        (next, examined)
    }
}
