//! memcached's write operations and their semantics. Each family of commands has a file that
//! contains its documentation, its encoding and its *rule*, the function that applies it to an
//! item.
//!
//! For example, `incr hits 1` arrives as text. The parser turns it into an [`Operation`], which is
//! used from then on:
//!
//! ```text
//! client's bytes -> Operation -> its binary form in a frame to the leader
//!                             -> the same bytes in the log, after the entry's timestamp
//!                             -> rule: (old item, time of the entry) -> (new item, Outcome)
//!                             -> Outcome -> client's bytes
//! ```
//!
//! A protocol only converts between its own bytes, [`Operation`] and [`Outcome`]. The rule is a
//! pure function, so the result is the same on all replicas.
//!
//! # Binary form
//!
//! ```text
//! family         codes
//! store          1 set, 2 add, 3 replace, 4 append, 5 prepend, 6 cas
//! delete         7
//! arithmetic     8 incr, 9 decr, 14 incr with an initial number, 15 decr with an initial number
//! touch          10 touch, 11 gat, 12 gats
//! flush          13
//! session        16
//! refresh        17
//! meta           18 (wraps a store, delete or arithmetic operation)
//! delete_prefix  19
//! ```
//!
//! An operation starts with a one-byte code from this table, followed by the fields that its
//! family's file lists. A key is a length byte followed by 1 to 250 bytes. Integers are
//! little-endian.
//!
//! # Adding a write
//!
//! Create a file for the operation, then follow the compiler errors to add a variant of
//! [`Operation`], a code, and support in each protocol that has the command. The keystore needs no
//! changes if the command affects only individual items (see [`Target`]).

mod arithmetic;
mod change;
mod codec;
mod delete;
mod delete_prefix;
mod flush;
mod meta;
mod outcome;
mod refresh;
mod session;
mod store;
#[cfg(any(test, feature = "strategies"))]
pub mod strategies;
#[cfg(test)]
mod tests;
mod touch;

use bytes::BufMut;

use crate::item::{ItemView, Stamp};

pub use arithmetic::{Arithmetic, Delta, Initial, MAX_DIGITS, sign_and_digits, unsigned};
pub use change::{Change, NewValue, deadline_ms};
pub use codec::{
    Input, OperationError, any_packed_keys, check_any_packed, check_packed, pack_any_key, pack_key,
    packed_keys, put_fields,
};
pub use delete::Delete;
pub use delete_prefix::DeletePrefix;
pub use flush::Flush;
pub use meta::{Meta, Plain, Terms};
pub use outcome::Outcome;
pub use refresh::Refresh;
pub use session::OpenSession;
pub use store::{Store, StoreVerb};
pub use touch::{Fetch, Touch};

/// A write operation. `B` is the type of its key and value: `Bytes` if it comes from a client or a
/// frame, and `&[u8]` if it comes from a log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation<B> {
    /// `set`, `add`, `replace`, `append`, `prepend`, `cas`.
    Store(Store<B>),
    /// `delete`.
    Delete(Delete<B>),
    /// `incr`, `decr`.
    Arithmetic(Arithmetic<B>),
    /// `touch`, `gat`, `gats`.
    Touch(Touch<B>),
    /// `flush_all`.
    Flush(Flush),
    /// `mx`.
    DeletePrefix(DeletePrefix<B>),
    /// `session`.
    OpenSession(OpenSession),
    /// `mg` with flags that write.
    Refresh(Refresh<B>),
    /// `ms`, `md`, `ma` with flags that no other command has.
    Meta(Meta<B>),
}

/// The items that a write affects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target<'a> {
    /// The item with this key.
    Item(&'a [u8]),
    /// The items with these [packed](pack_key) keys. The outcome is `NotFound` if none of them
    /// exists.
    Items(&'a [u8]),
    /// All items with this prefix.
    Prefix(&'a [u8]),
    /// All items.
    All(Flush),
    /// No items. The write opens a session.
    Session(OpenSession),
}

impl<'a> Operation<&'a [u8]> {
    /// Applies the operation's rule to one item, and returns the change and the outcome. The result
    /// depends only on the old item and the entry's stamp. Operations that do not target individual
    /// items return `Change::Keep`.
    #[inline]
    pub fn apply(
        &self,
        old: Option<ItemView<'_>>,
        stamp: impl Into<Stamp>,
    ) -> (Change<'a>, Outcome) {
        let stamp = stamp.into();
        match self {
            Operation::Store(store) => store.apply(old, stamp),
            Operation::Delete(delete) => delete.apply(old),
            Operation::Arithmetic(arithmetic) => arithmetic.apply(old, stamp),
            Operation::Touch(touch) => touch.apply(old, stamp),
            Operation::Refresh(refresh) => refresh.apply(old, stamp),
            Operation::Meta(meta) => meta.apply(old, stamp),
            Operation::Flush(_) | Operation::DeletePrefix(_) => (Change::Keep, Outcome::Flushed),
            Operation::OpenSession(_) => (Change::Keep, Outcome::Opened),
        }
    }

    /// Returns whether the result is independent of the old item.
    #[inline]
    pub fn is_unconditional(&self) -> bool {
        matches!(self, Operation::Store(Store { verb: StoreVerb::Set, .. }))
    }
}

impl<B: AsRef<[u8]>> Operation<B> {
    /// Returns whether this is a `set`, with or without meta flags. Since format 4, no other write
    /// may replace a collection.
    pub fn is_set(&self) -> bool {
        matches!(
            self,
            Operation::Store(store) | Operation::Meta(Meta { write: Plain::Store(store), .. })
                if matches!(store.verb, StoreVerb::Set)
        )
    }

    /// Returns the items that the operation affects.
    #[inline]
    pub fn target(&self) -> Target<'_> {
        match self {
            Operation::Store(store) => Target::Item(store.key.as_ref()),
            Operation::Delete(delete) => Target::Item(delete.key.as_ref()),
            Operation::Arithmetic(arithmetic) => Target::Item(arithmetic.key.as_ref()),
            Operation::Refresh(refresh) => Target::Item(refresh.key.as_ref()),
            Operation::Meta(meta) => Target::Item(meta.key().as_ref()),
            Operation::Touch(touch) => Target::Items(touch.keys.as_ref()),
            Operation::DeletePrefix(delete) => Target::Prefix(delete.prefix.as_ref()),
            Operation::Flush(flush) => Target::All(*flush),
            Operation::OpenSession(open) => Target::Session(*open),
        }
    }

    /// Returns the key if the operation targets a single item.
    #[inline]
    pub fn key(&self) -> Option<&[u8]> {
        if let Target::Item(key) = self.target() { Some(key) } else { None }
    }

    /// Returns the storage command that this operation contains, if any.
    pub fn store(&self) -> Option<&Store<B>> {
        let (Operation::Store(store) | Operation::Meta(Meta { write: Plain::Store(store), .. })) =
            self
        else {
            return None;
        };
        Some(store)
    }

    /// Returns the maximum length of the resulting value, given the length `old` of the existing
    /// value. Returns `None` if the operation does not make any value longer.
    pub fn value_bytes(&self, old: Option<usize>) -> Option<usize> {
        match self {
            Operation::Store(store) | Operation::Meta(Meta { write: Plain::Store(store), .. }) => {
                Some(store.value_bytes(old))
            }
            Operation::Arithmetic(arithmetic)
            | Operation::Meta(Meta { write: Plain::Arithmetic(arithmetic), .. }) => {
                arithmetic.initial.map(|_| old.unwrap_or(MAX_DIGITS))
            }
            Operation::Refresh(refresh) => refresh.vivify.map(|_| old.unwrap_or(0)),
            Operation::Delete(_)
            | Operation::Touch(_)
            | Operation::Flush(_)
            | Operation::DeletePrefix(_)
            | Operation::OpenSession(_)
            | Operation::Meta(_) => None,
        }
    }

    /// Returns a copy of the operation that borrows its key and value.
    pub fn borrowed(&self) -> Operation<&[u8]> {
        match self {
            Operation::Store(store) => Operation::Store(store.borrowed()),
            Operation::Delete(delete) => Operation::Delete(delete.borrowed()),
            Operation::Arithmetic(arithmetic) => Operation::Arithmetic(arithmetic.borrowed()),
            Operation::Touch(Touch { fetch, exptime, keys }) => {
                Operation::Touch(Touch { fetch: *fetch, exptime: *exptime, keys: keys.as_ref() })
            }
            Operation::Flush(flush) => Operation::Flush(*flush),
            Operation::DeletePrefix(delete) => {
                Operation::DeletePrefix(DeletePrefix { prefix: delete.prefix.as_ref() })
            }
            Operation::OpenSession(open) => Operation::OpenSession(*open),
            Operation::Refresh(Refresh { key, exptime, vivify, recache, cas }) => {
                let exptime = *exptime;
                let vivify = *vivify;
                let recache = *recache;
                let cas = *cas;
                Operation::Refresh(Refresh { key: key.as_ref(), exptime, vivify, recache, cas })
            }
            Operation::Meta(Meta { terms, write }) => {
                let write = match write {
                    Plain::Store(store) => Plain::Store(store.borrowed()),
                    Plain::Delete(delete) => Plain::Delete(delete.borrowed()),
                    Plain::Arithmetic(arithmetic) => Plain::Arithmetic(arithmetic.borrowed()),
                };
                Operation::Meta(Meta { terms: *terms, write })
            }
        }
    }

    /// Returns the operation's fields for display.
    pub fn describe(&self) -> Description<'_> {
        match self {
            Operation::Store(store) => store.describe(),
            Operation::Delete(delete) => delete.describe(),
            Operation::Arithmetic(arithmetic) => arithmetic.describe(),
            Operation::Touch(touch) => touch.describe(),
            Operation::Flush(flush) => flush.describe(),
            Operation::DeletePrefix(delete) => delete.describe(),
            Operation::OpenSession(open) => open.describe(),
            Operation::Refresh(refresh) => refresh.describe(),
            Operation::Meta(meta) => meta.describe(),
        }
    }

    /// Appends the encoded operation to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        match self {
            Operation::Store(store) => store.encode(out),
            Operation::Delete(delete) => delete.encode(out),
            Operation::Arithmetic(arithmetic) => arithmetic.encode(out),
            Operation::Touch(touch) => touch.encode(out),
            Operation::Flush(flush) => flush.encode(out),
            Operation::DeletePrefix(delete) => delete.encode(out),
            Operation::OpenSession(open) => open.encode(out),
            Operation::Refresh(refresh) => refresh.encode(out),
            Operation::Meta(meta) => meta.encode(out),
        }
    }

    /// Returns the length of the encoded operation in bytes.
    pub fn encoded_bytes(&self) -> usize {
        match self {
            Operation::Store(store) => store.encoded_bytes(),
            Operation::Delete(delete) => delete.encoded_bytes(),
            Operation::Arithmetic(arithmetic) => arithmetic.encoded_bytes(),
            Operation::Touch(touch) => touch.encoded_bytes(),
            Operation::Flush(flush) => flush.encoded_bytes(),
            Operation::DeletePrefix(delete) => delete.encoded_bytes(),
            Operation::OpenSession(open) => open.encoded_bytes(),
            Operation::Refresh(refresh) => refresh.encoded_bytes(),
            Operation::Meta(meta) => meta.encoded_bytes(),
        }
    }

    /// Decodes an operation, which must occupy all of `input`. Keys and values are slices of
    /// `input`.
    ///
    /// # Errors
    /// Fails if `input` is not a valid operation.
    #[inline]
    pub fn decode<I: Input<Slice = B>>(mut input: I) -> Result<Self, OperationError> {
        let code = codec::u8(&mut input)?;
        let operation = match code {
            store::CODE_FIRST..=store::CODE_LAST => {
                Operation::Store(Store::decode(code, &mut input)?)
            }
            delete::CODE => Operation::Delete(Delete::decode(&mut input)?),
            arithmetic::INCR
            | arithmetic::DECR
            | arithmetic::INCR_OR_CREATE
            | arithmetic::DECR_OR_CREATE => {
                Operation::Arithmetic(Arithmetic::decode(code, &mut input)?)
            }
            touch::TOUCH..=touch::GATS => Operation::Touch(Touch::decode(code, &mut input)?),
            flush::CODE => Operation::Flush(Flush::decode(&mut input)?),
            delete_prefix::CODE => Operation::DeletePrefix(DeletePrefix::decode(&mut input)?),
            session::CODE => Operation::OpenSession(OpenSession::decode(&mut input)?),
            refresh::CODE => Operation::Refresh(Refresh::decode(&mut input)?),
            meta::CODE => Operation::Meta(Meta::decode(&mut input)?),
            other => return Err(OperationError::Unknown(other)),
        };
        match input.remaining() {
            0 => Ok(operation),
            trailing => Err(OperationError::Long(trailing)),
        }
    }
}

/// The fields of a write, for display. Fields that the write does not have are empty.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Description<'a> {
    /// The name of the command.
    pub name: &'static str,
    /// The key of the affected item, or the prefix of the affected items.
    pub key: Option<&'a [u8]>,
    /// The packed keys of an operation on several items. See [`packed_keys`].
    pub keys: &'a [u8],
    /// The value to store.
    pub value: Option<&'a [u8]>,
    /// Whether the value is appended or prepended to the item's existing value.
    pub is_part: bool,
    /// The flags to store with the item.
    pub flags: Option<u32>,
    /// The CAS token that the item must have.
    pub cas: Option<u64>,
    /// The amount by which a number is incremented or decremented.
    pub delta: Option<u64>,
    /// The expiry time or the time of a flush, as interpreted by [`deadline_ms`].
    pub exptime: Option<i64>,
    /// The ID of the session to open.
    pub session: Option<u64>,
}
