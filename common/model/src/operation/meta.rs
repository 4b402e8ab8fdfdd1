//! Memcached's meta commands `ms`, `md` and `ma`, when they use flags that have no equivalent in
//! the classic commands. Such a command is represented as a classic write plus extra options, which
//! are called *terms*.
//!
//! | term | used with | effect |
//! | --- | --- | --- |
//! | `compare` | all | fails with `Exists` unless the item has this CAS token |
//! | `cas` | all | sets the new CAS token |
//! | `exptime` | `append`, `prepend` | creates a missing item with this expiry time |
//! | | `incr`, `decr`, an invalidation | sets the expiry time |
//! | `stale` | `cas` | stores the value as stale if the token is too old |
//! | | `delete` | keeps the item but marks it as stale: an *invalidation* |
//! | `empty` | `delete` | keeps the item but clears its value |
//!
//! ```text
//! meta  code:u8 terms:u8 [compare:u64] [cas:u64] [exptime:i64] write
//! ```
//!
//! Bits 0 to 2 of `terms` indicate which of the three optional fields are present. Bit 4 is
//! `stale`, and bit 5 is `empty`. `write` is the classic write in its usual encoding.

use bytes::BufMut;

use super::arithmetic::Arithmetic;
use super::change::{Change, NewValue, deadline_ms};
use super::codec::{self, Input, OperationError};
use super::delete::{self, Delete};
use super::outcome::Outcome;
use super::store::{self, Store, StoreVerb};
use super::{Description, Operation};
use crate::item::{ItemView, Marks, Stamp};

pub(super) const CODE: u8 = 18;

const STALE: u8 = 0x10;
const EMPTY: u8 = 0x20;

/// A write with extra terms.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Meta<B> {
    /// The extra conditions and effects.
    pub terms: Terms,
    /// The underlying write.
    pub write: Plain<B>,
}

/// Conditions and effects that the flags of a meta command add to a plain write.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Terms {
    /// The CAS token that the item must have.
    pub compare: Option<u64>,
    /// The CAS token to assign to the new value.
    pub cas: Option<u64>,
    /// The expiry time, as interpreted by [`deadline_ms`].
    pub exptime: Option<i64>,
    /// Whether the item is marked as stale.
    pub stale: bool,
    /// Whether a delete clears the item's value instead of removing the item.
    pub empty: bool,
}

/// A write that can have extra terms.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Plain<B> {
    /// `ms`
    Store(Store<B>),
    /// `md`
    Delete(Delete<B>),
    /// `ma`
    Arithmetic(Arithmetic<B>),
}

impl<B> Plain<B> {
    /// Combines the write with `terms`. If there are no terms, returns the plain operation.
    pub fn on(self, terms: Terms) -> Operation<B> {
        match self {
            write if terms != Terms::default() => Operation::Meta(Meta { terms, write }),
            Plain::Store(store) => Operation::Store(store),
            Plain::Delete(delete) => Operation::Delete(delete),
            Plain::Arithmetic(arithmetic) => Operation::Arithmetic(arithmetic),
        }
    }
}

impl<B: AsRef<[u8]>> Meta<B> {
    /// Returns the key of the item that is written.
    pub fn key(&self) -> &B {
        match &self.write {
            Plain::Store(store) => &store.key,
            Plain::Delete(delete) => &delete.key,
            Plain::Arithmetic(arithmetic) => &arithmetic.key,
        }
    }

    /// Returns the terms as the options and extra bits that [`codec::put_options`] encodes.
    fn options(&self) -> ([Option<u64>; 4], u8) {
        let Terms { compare, cas, exptime, stale, empty } = self.terms;
        let extra_bits = if stale { STALE } else { 0 } | if empty { EMPTY } else { 0 };
        ([compare, cas, exptime.map(i64::cast_unsigned), None], extra_bits)
    }

    pub(super) fn describe(&self) -> Description<'_> {
        match &self.write {
            Plain::Store(store) => store.describe(),
            Plain::Delete(delete) if self.terms.stale => {
                Description { name: "invalidate", ..delete.describe() }
            }
            Plain::Delete(delete) => delete.describe(),
            Plain::Arithmetic(arithmetic) => arithmetic.describe(),
        }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        let (options, extra_bits) = self.options();
        out.put_u8(CODE);
        codec::put_options(options, extra_bits, out);
        match &self.write {
            Plain::Store(store) => store.encode(out),
            Plain::Delete(delete) => delete.encode(out),
            Plain::Arithmetic(arithmetic) => arithmetic.encode(out),
        }
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        let write = match &self.write {
            Plain::Store(store) => store.encoded_bytes(),
            Plain::Delete(delete) => delete.encoded_bytes(),
            Plain::Arithmetic(arithmetic) => arithmetic.encoded_bytes(),
        };
        1 + codec::options_bytes(self.options().0) + write
    }

    pub(super) fn decode<I: Input<Slice = B>>(input: &mut I) -> Result<Self, OperationError> {
        let ([compare, cas, exptime, None], extra_bits) = codec::options(input)? else {
            return Err(OperationError::Options);
        };
        let stale = extra_bits & STALE != 0;
        let empty = extra_bits & EMPTY != 0;
        let exptime = exptime.map(u64::cast_signed);
        let terms = Terms { compare, cas, exptime, stale, empty };
        if terms == Terms::default() || extra_bits & !(STALE | EMPTY) != 0 {
            return Err(OperationError::Options);
        }
        let write = match codec::u8(input)? {
            code @ store::CODE_FIRST..=store::CODE_LAST => {
                Plain::Store(Store::decode(code, input)?)
            }
            delete::CODE => Plain::Delete(Delete::decode(input)?),
            code => Plain::Arithmetic(Arithmetic::decode(code, input)?),
        };
        Ok(Meta { terms, write })
    }
}

impl<'a> Meta<&'a [u8]> {
    /// Applies the write and its terms to `old`, and returns the resulting change and outcome.
    pub fn apply(&self, old: Option<ItemView<'_>>, stamp: Stamp) -> (Change<'a>, Outcome) {
        let terms = &self.terms;
        if old.is_some_and(|old| terms.compare.is_some_and(|token| token != old.cas)) {
            return (Change::Keep, Outcome::Exists);
        }
        let (mut change, outcome) = match &self.write {
            Plain::Store(store) => self.store(store, old, stamp),
            Plain::Delete(delete) => match old {
                Some(old) if terms.stale || terms.empty => self.invalidate(old, stamp),
                _ => delete.apply(old),
            },
            Plain::Arithmetic(arithmetic) => arithmetic.apply(old, stamp),
        };

        // If the write stores a value, give it the client's CAS token, if any. An `incr` or `decr`
        // of an existing item also takes its new expiry time from the terms.
        if let Change::Put { cas, deadline_ms: new_deadline_ms, .. } = &mut change {
            *cas = terms.cas;
            if let (Plain::Arithmetic(_), Some(exptime), Some(_)) =
                (&self.write, terms.exptime, old)
            {
                *new_deadline_ms = deadline_ms(exptime, stamp);
            }
        }
        (change, outcome)
    }

    /// Applies a storage command, including the two cases in which the terms change its meaning.
    fn store(
        &self,
        store: &Store<&'a [u8]>,
        old: Option<ItemView<'_>>,
        stamp: Stamp,
    ) -> (Change<'a>, Outcome) {
        match (store.verb, old, self.terms.exptime) {
            // With an expiry time, an append or prepend creates a missing item.
            (StoreVerb::Append(_) | StoreVerb::Prepend(_), None, Some(exptime)) => {
                Store { verb: StoreVerb::Set, exptime, ..*store }.apply(None, stamp)
            }
            // With `stale`, a `cas` whose token is too old still stores its value, marked as stale.
            (StoreVerb::Cas(token), Some(old), _) if self.terms.stale && token < old.cas => {
                let marks = Marks { stale: true, ..old.marks };
                let flags = store.flags;
                let deadline_ms = old.deadline_ms;
                let value = NewValue::Whole(store.value);
                (Change::Put { flags, deadline_ms, marks, cas: None, value }, Outcome::Stored)
            }
            _ => store.apply(old, stamp),
        }
    }

    /// Applies a delete that keeps the item, but marks it as stale or clears its value. Appending
    /// an empty string keeps the value while giving the item a new CAS token.
    fn invalidate(&self, old: ItemView<'_>, stamp: Stamp) -> (Change<'a>, Outcome) {
        let new_deadline_ms = self.terms.exptime.map(|exptime| deadline_ms(exptime, stamp));
        let marks = Marks { stale: self.terms.stale, claimed: false };
        let (flags, value) = match self.terms.empty {
            true => (0, NewValue::Whole(b"")),
            false => (old.flags, NewValue::Appended(b"")),
        };
        let deadline_ms = new_deadline_ms.unwrap_or(old.deadline_ms);
        (Change::Put { flags, deadline_ms, marks, cas: None, value }, Outcome::Deleted)
    }
}
