//! `set`, `add`, `replace`, `append`, `prepend` and `cas`, which store a value if the command's
//! condition is met.
//!
//! - `set` always stores the command's value, flags and expiry time.
//! - `add` is like `set`, but fails with `NotStored` if an item exists.
//! - `replace` is like `set`, but fails with `NotStored` if no item exists.
//! - `cas` is like `set`, but fails with `NotFound` if no item exists, and with `Exists` if the
//!   item has a different CAS token.
//! - `append` and `prepend` add the value to the end or the front of the existing value, and keep
//!   the item's flags and expiry time. They fail with `NotStored` if no item exists or the result
//!   would be too large.
//!
//! ```text
//! store  code:u8 [max_bytes:u32 when code = 4 or 5] [cas:u64 when code = 6]
//!        flags:u32 exptime:i64 key value
//! ```
//!
//! The value extends to the end of the operation.

use bytes::BufMut;

use super::Description;
use super::change::{Change, NewValue, deadline_ms};
use super::codec::{self, Input, OperationError};
use super::outcome::Outcome;
use crate::item::{ItemView, Marks, Stamp};

const SET: u8 = 1;
const ADD: u8 = 2;
const REPLACE: u8 = 3;
const APPEND: u8 = 4;
const PREPEND: u8 = 5;
const CAS: u8 = 6;

/// The maximum length of the fields before the key: the code, the limit or token, the flags, the
/// exptime and the key length.
const MAX_FIELDS_BYTES: usize = 1 + 8 + 4 + 8 + 1;

pub(super) const CODE_FIRST: u8 = SET;
pub(super) const CODE_LAST: u8 = CAS;

/// A storage command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Store<B> {
    /// The command, which determines the condition for storing.
    pub verb: StoreVerb,
    /// The key of the item to store.
    pub key: B,
    /// The client's flags, which are opaque to the store. `get` returns them.
    pub flags: u32,
    /// The expiry time from the request, as interpreted by [`deadline_ms`].
    pub exptime: i64,
    /// The value to store, append or prepend.
    pub value: B,
}

/// The storage commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreVerb {
    /// Stores the value unconditionally.
    Set,
    /// Stores the value only if the item does not exist.
    Add,
    /// Stores the value only if the item exists.
    Replace,
    /// Appends the value to the existing value.
    Append(
        /// The maximum length of the result in bytes. The port that receives the command sets it,
        /// so that all replicas make the same decision.
        u32,
    ),
    /// Prepends the value to the existing value.
    Prepend(
        /// The maximum length of the result in bytes, as for [`StoreVerb::Append`].
        u32,
    ),
    /// Stores the value only if the item has not changed since its CAS token was read.
    Cas(
        /// The CAS token returned by `gets`.
        u64,
    ),
}

impl StoreVerb {
    /// [`StoreVerb::Append`] without a limit, as in a client's request.
    pub const APPEND: StoreVerb = StoreVerb::Append(u32::MAX);
    /// [`StoreVerb::Prepend`] without a limit, as in a client's request.
    pub const PREPEND: StoreVerb = StoreVerb::Prepend(u32::MAX);

    /// Returns the same command with the result of an append or prepend limited to `max_bytes`.
    #[must_use]
    pub fn within(self, max_bytes: usize) -> StoreVerb {
        let max_bytes = u32::try_from(max_bytes).unwrap_or(u32::MAX);
        match self {
            StoreVerb::Append(_) => StoreVerb::Append(max_bytes),
            StoreVerb::Prepend(_) => StoreVerb::Prepend(max_bytes),
            StoreVerb::Set | StoreVerb::Add | StoreVerb::Replace | StoreVerb::Cas(_) => self,
        }
    }
}

impl<B: AsRef<[u8]>> Store<B> {
    pub(super) fn borrowed(&self) -> Store<&[u8]> {
        let Store { verb, key, flags, exptime, value } = self;
        let key = key.as_ref();
        let value = value.as_ref();
        Store { verb: *verb, key, flags: *flags, exptime: *exptime, value }
    }

    pub(super) fn describe(&self) -> Description<'_> {
        let (name, is_part, cas) = match self.verb {
            StoreVerb::Set => ("set", false, None),
            StoreVerb::Add => ("add", false, None),
            StoreVerb::Replace => ("replace", false, None),
            StoreVerb::Append(_) => ("append", true, None),
            StoreVerb::Prepend(_) => ("prepend", true, None),
            StoreVerb::Cas(token) => ("cas", false, Some(token)),
        };
        let key = Some(self.key.as_ref());
        let value = Some(self.value.as_ref());
        // Appending and prepending change neither the flags nor the expiry time.
        let flags = (!is_part).then_some(self.flags);
        let exptime = (!is_part).then_some(self.exptime);
        Description { name, key, value, is_part, flags, cas, exptime, ..Description::default() }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        codec::put_fields::<MAX_FIELDS_BYTES>(out, |out| {
            match self.verb {
                StoreVerb::Set => out.put_u8(SET),
                StoreVerb::Add => out.put_u8(ADD),
                StoreVerb::Replace => out.put_u8(REPLACE),
                StoreVerb::Append(max_bytes) => {
                    out.put_u8(APPEND);
                    out.put_u32_le(max_bytes);
                }
                StoreVerb::Prepend(max_bytes) => {
                    out.put_u8(PREPEND);
                    out.put_u32_le(max_bytes);
                }
                StoreVerb::Cas(token) => {
                    out.put_u8(CAS);
                    out.put_u64_le(token);
                }
            }
            out.put_u32_le(self.flags);
            out.put_i64_le(self.exptime);
            out.put_u8(codec::key_length(&self.key));
        });
        out.put_slice(self.key.as_ref());
        out.put_slice(self.value.as_ref());
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        let verb_bytes = match self.verb {
            StoreVerb::Set | StoreVerb::Add | StoreVerb::Replace => 0,
            StoreVerb::Append(_) | StoreVerb::Prepend(_) => 4,
            StoreVerb::Cas(_) => 8,
        };
        1 + verb_bytes + 4 + 8 + codec::key_bytes(&self.key) + self.value.as_ref().len()
    }

    #[inline]
    pub(super) fn decode<I: Input<Slice = B>>(
        code: u8,
        input: &mut I,
    ) -> Result<Self, OperationError> {
        let verb = match code {
            SET => StoreVerb::Set,
            ADD => StoreVerb::Add,
            REPLACE => StoreVerb::Replace,
            APPEND => StoreVerb::Append(codec::u32(input)?),
            PREPEND => StoreVerb::Prepend(codec::u32(input)?),
            CAS => StoreVerb::Cas(codec::u64(input)?),
            other => return Err(OperationError::Unknown(other)),
        };
        let flags = codec::u32(input)?;
        let exptime = codec::u64(input)?.cast_signed();
        Ok(Store { verb, key: codec::key(input)?, flags, exptime, value: codec::rest(input)? })
    }

    /// Returns the length of the resulting value, given the length `old` of the existing value.
    pub fn value_bytes(&self, old: Option<usize>) -> usize {
        let new = self.value.as_ref().len();
        match self.verb {
            StoreVerb::Append(_) | StoreVerb::Prepend(_) => old.unwrap_or(0) + new,
            StoreVerb::Set | StoreVerb::Add | StoreVerb::Replace | StoreVerb::Cas(_) => new,
        }
    }
}

impl<'a> Store<&'a [u8]> {
    /// Checks the command's condition against `old`, and returns the resulting change and outcome.
    #[inline]
    pub fn apply(&self, old: Option<ItemView<'_>>, stamp: Stamp) -> (Change<'a>, Outcome) {
        let refused = |outcome| (Change::Keep, outcome);
        let stored = |flags, deadline_ms, value| {
            let marks = Marks::default();
            let cas = None;
            (Change::Put { flags, deadline_ms, marks, cas, value }, Outcome::Stored)
        };
        let concatenated = |old: ItemView<'_>, max_bytes: u32, value| {
            if old.string().len() + self.value.len() > max_bytes as usize {
                return refused(Outcome::NotStored);
            }
            stored(old.flags, old.deadline_ms, value)
        };
        match (self.verb, old) {
            (StoreVerb::Add, Some(_))
            | (StoreVerb::Replace | StoreVerb::Append(_) | StoreVerb::Prepend(_), None) => {
                refused(Outcome::NotStored)
            }
            (StoreVerb::Cas(_), None) => refused(Outcome::NotFound),
            (StoreVerb::Cas(token), Some(old)) if old.cas != token => refused(Outcome::Exists),
            (StoreVerb::Append(max_bytes), Some(old)) => {
                concatenated(old, max_bytes, NewValue::Appended(self.value))
            }
            (StoreVerb::Prepend(max_bytes), Some(old)) => {
                concatenated(old, max_bytes, NewValue::Prepended(self.value))
            }
            (StoreVerb::Set, _)
            | (StoreVerb::Add, None)
            | (StoreVerb::Replace | StoreVerb::Cas(_), Some(_)) => {
                let deadline_ms = deadline_ms(self.exptime, stamp);
                stored(self.flags, deadline_ms, NewValue::Whole(self.value))
            }
        }
    }
}
