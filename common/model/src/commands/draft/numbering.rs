//! The numbers of the databases after a transaction's swaps, and where its source has their keys.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::flushes::{Flushes, OwnedFlushes};
use super::source::{Size, Source};
use crate::operation::{Db, FIRST_HIGH_DB, ItemType};

/// What one or more `SWAPDB` do: for each number, the one that its database had before. It
/// leaves out the high databases behind the last one that changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Swap<'a>(pub(super) &'a [u8]);

impl<'a> Swap<'a> {
    /// All databases keep their numbers.
    pub const NONE: Self = Swap(&[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]);

    /// `None` unless the bytes have each number once, and at least those of [`Swap::NONE`].
    #[cold]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let last = u8::try_from(bytes.len().checked_sub(1)?).ok()?;
        (0..=last.max(FIRST_HIGH_DB - 1)).all(|db| bytes.contains(&db)).then_some(Swap(bytes))
    }

    /// This swap, followed by one of these two databases of clients.
    pub fn then(self, [one, other]: [Db; 2]) -> OwnedSwap {
        let mut origins = self.0.to_vec();
        origins.extend((0..=u8::MAX).take(usize::from(one.max(other)) + 1).skip(origins.len()));
        origins.swap(one.into(), other.into());
        let end = Swap(&origins).changed().last().map_or(0, |db| db + 1);
        origins.truncate(end.max(FIRST_HIGH_DB.into()).into());
        OwnedSwap(origins)
    }

    /// The number that database `db` had before.
    pub fn origin(self, db: Db) -> Db {
        self.0.get(usize::from(db)).map_or(db, |origin| Db::from(*origin))
    }

    /// The origin of each database that it does not leave out.
    pub fn all_origins(self) -> &'a [u8] {
        self.0
    }

    /// The numbers that go to another database.
    pub fn changed(self) -> impl Iterator<Item = Db> + use<'a> {
        (0..self.0.len() as Db).filter(move |db| self.origin(*db) != *db)
    }

    /// The origins of a set of databases.
    pub(super) fn origins(self, set: Flushes<'_>) -> OwnedFlushes {
        set.databases().map(|db| self.origin(db)).collect()
    }
}

/// A [`Swap`] with its own memory.
#[derive(Clone, Debug)]
pub struct OwnedSwap(Vec<u8>);

impl OwnedSwap {
    /// The swap as effects have it.
    pub fn view(&self) -> Swap<'_> {
        Swap(&self.0)
    }
}

impl Default for OwnedSwap {
    fn default() -> Self {
        OwnedSwap(Swap::NONE.0.to_vec())
    }
}

/// See the top of this file. Most transactions have no swap.
#[derive(Default)]
pub(super) struct Numbering(pub(super) Option<Box<Swapped>>);

pub(super) struct Swapped {
    pub(super) swap: OwnedSwap,
    /// The keys of the source's locks, which stay in database 0. The database that has got this number
    /// has none of these keys.
    pub(super) locks: BTreeSet<Bytes>,
}

impl Swapped {
    #[cold]
    fn origin(&self, db: Db, key: &[u8]) -> Db {
        match self.swap.view().origin(db) {
            origin if !self.locks.contains(key) => origin,
            _ if db == 0 => 0,
            0 => self.swap.view().origin(0),
            origin => origin,
        }
    }
}

impl Numbering {
    #[inline]
    pub(super) fn swap(&self) -> Swap<'_> {
        self.0.as_ref().map_or(Swap::NONE, |swapped| swapped.swap.view())
    }

    /// The database in which the source has a key of database `db`.
    #[inline(always)]
    pub(super) fn origin(&self, db: Db, key: &[u8]) -> Db {
        self.0.as_ref().map_or(db, |swapped| swapped.origin(db, key))
    }

    /// Like [`Source::size`]. The bytes of locks count in the database that they come from.
    pub(super) fn size(&self, source: &dyn Source, db: Db) -> Size {
        let origin = self.swap().origin(db);
        let locks = self.0.as_ref().map_or(0, |swapped| swapped.locks.len() as i64);
        let gained = locks * (i64::from(db == 0) - i64::from(origin == 0));
        let Size { items, expiring, bytes } = source.size(origin);
        let [items, expiring] = [items, expiring].map(|count| count.saturating_add_signed(gained));
        Size { items, expiring, bytes }
    }

    /// Like [`Source::scan`], without the keys for which [`Numbering::is_scanned`] is false.
    pub(super) fn scan(
        &self,
        source: &dyn Source,
        (db, cursor): (Db, u64),
        visit: &mut dyn FnMut(&[u8], ItemType),
    ) -> (u64, usize) {
        let Some(swapped) = &self.0 else { return source.scan(db, cursor, visit) };
        source.scan(swapped.swap.view().origin(db), cursor, &mut |key, item_type| {
            if self.is_scanned(db, key) {
                visit(key, item_type);
            }
        })
    }

    /// Whether the source has this key of `db` in the same database as the other keys of `db`. A
    /// lock is the exception, because it does not take part in a swap.
    pub(super) fn is_scanned(&self, db: Db, key: &[u8]) -> bool {
        self.origin(db, key) == self.swap().origin(db)
    }
}
