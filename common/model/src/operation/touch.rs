//! `touch`, `gat` and `gats`, which change the expiry time of items without changing their values
//! or CAS tokens.
//!
//! The outcome is `Touched` if any of the items exists, and `NotFound` otherwise. The replies to
//! `gat` and `gats` contain the items after the change.
//!
//! ```text
//! touch  code:u8 exptime:i64 key+
//! ```
//!
//! One or more keys follow each other up to the end of the operation.

use bytes::BufMut;

use super::Description;
use super::change::{Change, deadline_ms};
use super::codec::{self, Input, OperationError};
use super::outcome::Outcome;
use crate::item::{ItemView, Stamp};

pub(super) const TOUCH: u8 = 10;
const GAT: u8 = 11;
pub(super) const GATS: u8 = 12;

/// An operation that changes the expiry time of one or more items.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Touch<B> {
    /// What the reply contains.
    pub fetch: Fetch,
    /// The new expiry time, as interpreted by [`deadline_ms`].
    pub exptime: i64,
    /// The keys, packed by [`pack_key`](super::pack_key).
    pub keys: B,
}

/// What the reply to a touch contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fetch {
    /// `touch`: the outcome.
    Outcome,
    /// `gat`: the items.
    Items,
    /// `gats`: the items with their CAS tokens.
    ItemsWithCas,
}

impl<B: AsRef<[u8]>> Touch<B> {
    /// Returns the keys in request order.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        codec::packed_keys(self.keys.as_ref())
    }

    pub(super) fn describe(&self) -> Description<'_> {
        let keys = self.keys.as_ref();
        let exptime = Some(self.exptime);
        Description { name: "touch", keys, exptime, ..Description::default() }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(match self.fetch {
            Fetch::Outcome => TOUCH,
            Fetch::Items => GAT,
            Fetch::ItemsWithCas => GATS,
        });
        out.put_i64_le(self.exptime);
        out.put_slice(self.keys.as_ref());
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        1 + 8 + self.keys.as_ref().len()
    }

    pub(super) fn decode<I: Input<Slice = B>>(
        code: u8,
        input: &mut I,
    ) -> Result<Self, OperationError> {
        let fetch = match code {
            TOUCH => Fetch::Outcome,
            GAT => Fetch::Items,
            GATS => Fetch::ItemsWithCas,
            other => return Err(OperationError::Unknown(other)),
        };
        let exptime = codec::u64(input)?.cast_signed();
        let keys = codec::rest(input)?;
        codec::check_packed(keys.as_ref())?;
        Ok(Touch { fetch, exptime, keys })
    }

    /// Applies the touch to one of its items, and returns the resulting change and outcome.
    ///
    /// [`Change::Mark`] sets both the expiry time and the item's *marks*, the flags that record
    /// whether the value is stale and whether a client has been told to recompute it. A touch
    /// changes only the expiry time, so it passes on the existing marks.
    pub fn apply(&self, old: Option<ItemView<'_>>, stamp: Stamp) -> (Change<'static>, Outcome) {
        let Some(ItemView { marks, .. }) = old else { return (Change::Keep, Outcome::NotFound) };
        let deadline_ms = deadline_ms(self.exptime, stamp);
        (Change::Mark { deadline_ms, marks }, Outcome::Touched)
    }
}
