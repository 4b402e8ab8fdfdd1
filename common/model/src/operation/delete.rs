//! memcached's `delete`, which removes an item. The outcome is `Deleted` or `NotFound`.
//!
//! ```text
//! delete  code:u8 key
//! ```

use bytes::BufMut;

use super::Description;
use super::change::Change;
use super::codec::{self, Input, OperationError};
use super::outcome::Outcome;
use crate::item::ItemView;

pub(super) const CODE: u8 = 7;

/// An operation that removes one item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Delete<B> {
    /// The key of the item to remove.
    pub key: B,
}

impl<B: AsRef<[u8]>> Delete<B> {
    pub(super) fn borrowed(&self) -> Delete<&[u8]> {
        Delete { key: self.key.as_ref() }
    }

    pub(super) fn describe(&self) -> Description<'_> {
        Description { name: "delete", key: Some(self.key.as_ref()), ..Description::default() }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(CODE);
        codec::put_key(&self.key, out);
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        1 + codec::key_bytes(&self.key)
    }

    pub(super) fn decode<I: Input<Slice = B>>(input: &mut I) -> Result<Self, OperationError> {
        Ok(Delete { key: codec::key(input)? })
    }

    /// Removes `old` if it exists, and returns the resulting change and outcome.
    pub fn apply(&self, old: Option<ItemView<'_>>) -> (Change<'static>, Outcome) {
        match old {
            Some(_) => (Change::Remove, Outcome::Deleted),
            None => (Change::Keep, Outcome::NotFound),
        }
    }
}
