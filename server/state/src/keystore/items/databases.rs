//! Which number each database has. `SWAPDB` changes only that, so it takes no time for each item.
//!
//! Clients, the log and events name a database by its *number*. Its items, their hashes and their sums
//! have its *id*, which never changes. The two are equal until the first swap:
//!
//! ```text
//! number   0 1 2        SWAPDB 0 2        0 1 2
//! id       0 1 2                          2 1 0
//! ```
//!
//! A checkpoint has `id:u8 swapped_at:u64` for each of the clients' 16 numbers, little-endian.

use bytes::{Buf, BufMut};
use model::operation::{ALL_DATABASES, DATABASES};
use model::transaction::Swap;

/// See the top of this file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct DatabaseId(pub(crate) u8);

impl DatabaseId {
    /// Its place in an array of all databases.
    #[inline(always)]
    pub(crate) fn index(self) -> usize {
        self.0.into()
    }

    /// Whether it holds scripts or subscriptions. Such a database is never swapped.
    pub(crate) fn is_internal(self) -> bool {
        self.0 >= DATABASES
    }
}

/// The ids of the databases by their numbers. It is part of the replicated state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Databases {
    ids: [DatabaseId; ALL_DATABASES],
    swapped_at: [u64; ALL_DATABASES],
}

impl Default for Databases {
    fn default() -> Self {
        let ids = std::array::from_fn(|db| DatabaseId(db as u8));
        Databases { ids, swapped_at: [0; ALL_DATABASES] }
    }
}

impl Databases {
    #[inline(always)]
    pub(crate) fn id(&self, db: u8) -> DatabaseId {
        self.ids[usize::from(db)]
    }

    pub(crate) fn number(&self, id: DatabaseId) -> u8 {
        self.ids.iter().take_while(|other| **other != id).count() as u8
    }

    /// The index of the last entry that gave this number to another database; 0 for none.
    #[inline(always)]
    pub(crate) fn swapped_at(&self, db: u8) -> u64 {
        self.swapped_at[usize::from(db)]
    }

    /// Applies the swap of the entry at `index`.
    pub(crate) fn swap(&mut self, swap: Swap, index: u64) {
        let before = *self;
        for db in swap.changed() {
            self.ids[usize::from(db)] = before.id(swap.origin(db));
            self.swapped_at[usize::from(db)] = index;
        }
    }

    /// The form for a checkpoint. `None` if there was no swap.
    pub fn encode(&self) -> Option<Vec<u8>> {
        (*self != Databases::default()).then(|| {
            let mut out = Vec::new();
            for db in 0..DATABASES {
                out.put_u8(self.id(db).0);
                out.put_u64_le(self.swapped_at(db));
            }
            out
        })
    }

    /// Decodes that form. `None` if the bytes are invalid.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut databases = Databases::default();
        for db in 0..usize::from(DATABASES) {
            databases.ids[db] = DatabaseId(bytes.try_get_u8().ok()?);
            databases.swapped_at[db] = bytes.try_get_u64_le().ok()?;
        }
        let has_all = (0..DATABASES).all(|id| databases.ids.contains(&DatabaseId(id)));
        (has_all && bytes.is_empty()).then_some(databases)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_form_with_each_id_once_is_valid() {
        let mut databases = Databases::default();
        assert_eq!(databases.encode(), None);
        databases.swap(Swap::NONE.then([0, 2]), 258);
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
