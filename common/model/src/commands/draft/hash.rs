//! The value of a hash: its fields in the order in which they were added.
//!
//! ```text
//! hash  (field:bytes value:bytes)*, at least one; no field twice
//! ```

use bytes::BufMut;

use super::packing::{put_bytes, take_bytes};

/// The fields of a hash with their values.
pub fn fields(mut hash: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || Some((take_bytes(&mut hash)?, take_bytes(&mut hash)?)))
}

/// Appends a field that the hash does not have yet.
pub fn put_field(field: &[u8], value: &[u8], hash: &mut impl BufMut) {
    put_bytes(field, hash);
    put_bytes(value, hash);
}
