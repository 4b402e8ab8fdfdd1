//! The poll by which a port follows all changed keys, for the caches of its clients. Its places count
//! entries of the log, as [footprints](crate::transaction::Footprint) do.
//!
//! ```text
//! change  index:number is_prefix:u8 key:bytes
//! ```

use bytes::Bytes;
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};

use crate::operation::EventId;

/// Asks for the keys that have changed after a place, as soon as there are any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangesPoll {
    /// `None` asks only for the newest place.
    pub after: Option<EventId>,
}

/// The answer to a [`ChangesPoll`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangesAnswer {
    /// The next [`Changed`] keys.
    pub encoded: Bytes,
    /// The next poll begins at this place.
    pub through: EventId,
    /// The name of the log. The places of two logs have nothing to do with each other.
    pub log: Bytes,
    /// No change is after this place. A leader of format 5 does not tell.
    pub newest: Option<EventId>,
}

/// A key that has changed, in any database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Changed<'a> {
    /// The entry that has changed it.
    pub index: u64,
    /// The key.
    pub key: &'a [u8],
    /// Whether any key that begins so may have changed.
    pub is_prefix: bool,
}

impl<'a> Changed<'a> {
    /// A flush, or changes up to this entry that are no longer known.
    pub fn everything(index: u64) -> Self {
        Changed { index, key: b"", is_prefix: true }
    }

    /// Appends the binary form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_number(self.index, out);
        out.push(self.is_prefix.into());
        put_bytes(self.key, out);
    }

    /// Takes one from the front of `encoded`.
    pub fn take(encoded: &mut &'a [u8]) -> Option<Self> {
        let index = take_number(encoded)?;
        let is_prefix = take_u8(encoded)? != 0;
        Some(Changed { index, key: take_bytes(encoded)?, is_prefix })
    }
}
