//! The set of databases that a transaction empties, as encoded in its log entry.
//!
//! The set is a variable-length integer in which bit n stands for the database with
//! [ordinal](ordinal_of) n. Each byte holds 7 bits, least significant first, and its top bit is set
//! if another byte follows.

use bytes::BufMut;

use crate::item::{ALL_DATABASES, Db, db_with_ordinal, ordinal_of};

const BITS: u16 = 7;
const CONTINUES: u8 = 0x80;

/// An encoded set of databases. The empty set is represented by an empty slice.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Flushes<'a>(&'a [u8]);

impl<'a> Flushes<'a> {
    /// The empty set.
    pub const NONE: Self = Flushes(&[]);

    pub(super) const MAX_BYTES: usize = ALL_DATABASES.div_ceil(BITS) as usize;

    /// Returns whether the set contains no databases.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `db` is in the set.
    #[inline]
    pub fn contains(self, db: Db) -> bool {
        !self.is_empty() && self.has_ordinal(ordinal_of(db))
    }

    /// Returns the databases in ordinal order.
    #[inline]
    pub(super) fn databases(self) -> impl Iterator<Item = Db> + use<'a> {
        self.ordinals().map(db_with_ordinal)
    }

    #[inline]
    fn ordinals(self) -> impl Iterator<Item = u16> + use<'a> {
        (0..self.0.len() as u16 * BITS).filter(move |ordinal| self.has_ordinal(*ordinal))
    }

    fn has_ordinal(self, ordinal: u16) -> bool {
        self.0
            .get(usize::from(ordinal / BITS))
            .is_some_and(|bits| bits & 1 << (ordinal % BITS) != 0)
    }

    #[inline]
    pub(super) fn bytes(self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(super) fn encode(self, out: &mut impl BufMut) {
        if self.is_empty() { out.put_u8(0) } else { out.put_slice(self.0) }
    }

    /// Decodes a set from the front of `input`. Returns `None` if the encoding is invalid.
    #[inline]
    pub(super) fn take(input: &mut &'a [u8]) -> Option<Self> {
        if let Some(rest) = input.strip_prefix(&[0]) {
            *input = rest;
            return Some(Flushes::NONE);
        }
        let last = input.iter().take(Self::MAX_BYTES).position(|bits| bits & CONTINUES == 0)?;
        let flushes = Flushes(input.split_off(..=last)?);
        (flushes.ordinals().last()? < ALL_DATABASES).then_some(flushes)
    }
}

/// An owned, growable version of [`Flushes`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OwnedFlushes(Vec<u8>);

impl OwnedFlushes {
    /// Borrows the set in the form used by effects.
    #[inline]
    pub fn view(&self) -> Flushes<'_> {
        Flushes(&self.0)
    }

    pub(super) fn insert(&mut self, db: Db) {
        let ordinal = ordinal_of(db);
        let at = usize::from(ordinal / BITS);
        while self.0.len() <= at {
            if let Some(last) = self.0.last_mut() {
                *last |= CONTINUES;
            }
            self.0.push(0);
        }
        self.0[at] |= 1 << (ordinal % BITS);
    }
}

impl FromIterator<Db> for OwnedFlushes {
    fn from_iter<I: IntoIterator<Item = Db>>(databases: I) -> Self {
        let mut flushes = OwnedFlushes::default();
        databases.into_iter().for_each(|db| flushes.insert(db));
        flushes
    }
}

#[cfg(test)]
mod tests {
    use collections::packing::put_number;

    use super::*;
    use crate::item::SCRIPTS_DB;

    #[test]
    fn encoding_matches_format_5_for_its_databases() {
        let mut number = Vec::new();
        put_number(1 << 16 | 1 << 15 | 1, &mut number);
        assert_eq!(OwnedFlushes::from_iter([15, SCRIPTS_DB, 0]).0, number);
    }

    #[test]
    fn take_rejects_truncated_input_and_unknown_ordinals() {
        let mut bytes = OwnedFlushes::from_iter([255, 16]).0;
        assert!(Flushes::take(&mut &bytes[..]).unwrap().databases().eq([16, 255]));
        assert_eq!(Flushes::take(&mut &bytes[..9]), None);
        *bytes.last_mut().unwrap() <<= 1;
        assert_eq!(Flushes::take(&mut &bytes[..]), None);
    }
}
