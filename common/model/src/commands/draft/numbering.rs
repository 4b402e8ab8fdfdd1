//! Maps the database numbers that a transaction sees after `SWAPDB` to the numbers in its source.
//!
//! A draft (a transaction's pending changes) overlays a read-only [`Source`]. `SWAPDB` does not
//! move any items in the draft. It only changes which database of the source each number refers to.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::flushes::{Flushes, OwnedFlushes};
use super::source::{Size, Source};
use crate::item::{Db, FIRST_HIGH_DB, ItemType};

/// The combined result of one or more `SWAPDB` commands. Byte n is the number that database n had
/// before, which is called its *origin*. The slice always covers databases 0 to 15, and extends
/// beyond them only up to the last database that changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Swap<'a>(pub(super) &'a [u8]);

impl<'a> Swap<'a> {
    /// The identity swap, in which every database keeps its number.
    pub const NONE: Self = Swap(&[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]);

    /// Returns `None` unless `bytes` is a permutation that covers at least the databases of
    /// [`Swap::NONE`].
    #[cold]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let last = u8::try_from(bytes.len().checked_sub(1)?).ok()?;
        (0..=last.max(FIRST_HIGH_DB - 1)).all(|db| bytes.contains(&db)).then_some(Swap(bytes))
    }

    /// Returns this swap followed by a swap of the two given client databases.
    pub fn followed_by(self, [one, other]: [Db; 2]) -> OwnedSwap {
        let mut origins = self.0.to_vec();
        origins.extend((0..=u8::MAX).take(usize::from(one.max(other)) + 1).skip(origins.len()));
        origins.swap(one.into(), other.into());
        let end = Swap(&origins).changed().last().map_or(0, |db| db + 1);
        origins.truncate(end.max(FIRST_HIGH_DB.into()).into());
        OwnedSwap(origins)
    }

    /// Returns the number that database `db` had before the swap.
    pub fn origin(self, db: Db) -> Db {
        self.0.get(usize::from(db)).map_or(db, |origin| Db::from(*origin))
    }

    /// Returns the origins of all databases that are not omitted, indexed by their new numbers.
    pub fn all_origins(self) -> &'a [u8] {
        self.0
    }

    /// Returns the database numbers that the swap reassigns.
    pub fn changed(self) -> impl Iterator<Item = Db> + use<'a> {
        (0..self.0.len() as Db).filter(move |db| self.origin(*db) != *db)
    }

    /// Maps a set of databases to their origins.
    pub(super) fn origins(self, set: Flushes<'_>) -> OwnedFlushes {
        set.databases().map(|db| self.origin(db)).collect()
    }
}

/// An owned [`Swap`].
#[derive(Clone, Debug)]
pub struct OwnedSwap(Vec<u8>);

impl OwnedSwap {
    /// Borrows the swap in the form used by effects.
    pub fn view(&self) -> Swap<'_> {
        Swap(&self.0)
    }
}

impl Default for OwnedSwap {
    fn default() -> Self {
        OwnedSwap(Swap::NONE.0.to_vec())
    }
}

/// The database swaps that a transaction has performed. `None` for most transactions.
#[derive(Default)]
pub(super) struct Numbering(pub(super) Option<Box<Swapped>>);

/// The state of a transaction that has run `SWAPDB`.
pub(super) struct Swapped {
    pub(super) swap: OwnedSwap,
    /// The keys of the locks (see `client lock`) that existed before the transaction. Locks stay in
    /// database 0 during a swap. The database that has become database 0 contains none of these
    /// keys, so there are no collisions.
    pub(super) locks: BTreeSet<Bytes>,
}

impl Swapped {
    #[cold]
    fn origin(&self, db: Db, key: &[u8]) -> Db {
        match self.swap.view().origin(db) {
            // Ordinary keys follow the swap.
            origin if !self.locks.contains(key) => origin,
            // A lock stays in database 0.
            _ if db == 0 => 0,
            // `db` is the former database 0, whose lock has stayed behind. Redirect the lookup to
            // the database that is known not to contain the key.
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

    /// Returns the database in which the source stores the item that the transaction sees as `key`
    /// in database `db`.
    #[inline(always)]
    pub(super) fn origin(&self, db: Db, key: &[u8]) -> Db {
        self.0.as_ref().map_or(db, |swapped| swapped.origin(db, key))
    }

    /// Like [`Source::size`], but accounts for swaps. The bytes of locks are counted in their
    /// original database.
    pub(super) fn size(&self, source: &dyn Source, db: Db) -> Size {
        let origin = self.swap().origin(db);
        let locks = self.0.as_ref().map_or(0, |swapped| swapped.locks.len() as i64);
        let gained_locks = locks * (i64::from(db == 0) - i64::from(origin == 0));
        let Size { items, expiring, bytes } = source.size(origin);
        let [items, expiring] =
            [items, expiring].map(|count| count.saturating_add_signed(gained_locks));
        Size { items, expiring, bytes }
    }

    /// Like [`Source::scan`], but skips keys for which [`Numbering::is_scanned`] is false.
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

    /// Returns whether a scan of the source covers `key` when the transaction scans `db`. This is
    /// false only for the keys of locks after a swap, because locks stay in database 0 while the
    /// other keys move.
    pub(super) fn is_scanned(&self, db: Db, key: &[u8]) -> bool {
        self.origin(db, key) == self.swap().origin(db)
    }
}
