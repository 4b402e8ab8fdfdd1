//! The `mx` command of the memcached protocol, which removes all items whose keys start with a
//! prefix. [Locks](crate::item::ItemView::is_lock) and items stored later are not affected. The outcome
//! is `Flushed`, even if no item matched.
//!
//! The removal is a single log entry regardless of the number of items, so no client can observe a
//! partial result. `server/state/src/keystore/items/position.rs` explains how this works.
//!
//! ```text
//! delete_prefix  code:u8 length:u8 prefix
//! ```

use bytes::BufMut;

use super::Description;
use super::codec::{self, Input, OperationError};

pub(super) const CODE: u8 = 19;

/// An operation that removes all items with a key prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeletePrefix<B> {
    /// The key prefix, from 1 to 250 bytes long.
    pub prefix: B,
}

impl<B: AsRef<[u8]>> DeletePrefix<B> {
    pub(super) fn describe(&self) -> Description<'_> {
        let key = Some(self.prefix.as_ref());
        Description { name: "delete-prefix", key, ..Description::default() }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(CODE);
        codec::put_key(&self.prefix, out);
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        1 + codec::key_bytes(&self.prefix)
    }

    pub(super) fn decode<I: Input<Slice = B>>(input: &mut I) -> Result<Self, OperationError> {
        Ok(DeletePrefix { prefix: codec::key(input)? })
    }
}
