//! The fields of an entry. Most entries of a stream have the same names, which it stores once.
//!
//! ```text
//! fields  0, then each value as bytes             if it has the common names
//!         count:number, then so many names and values in turn, each as bytes
//! names   each name as bytes
//! ```
//!
//! The last value has no length: it is the rest.

use super::id::StreamId;
use crate::packing::{put_bytes, put_number, take_bytes, take_number};

/// An entry of a stream.
#[derive(Clone, Copy, Debug)]
pub struct StreamEntry<'a> {
    /// Its id.
    pub id: StreamId,
    pub(super) common_names: &'a [u8],
    pub(super) encoded: &'a [u8],
}

impl<'a> StreamEntry<'a> {
    /// Its names and values, as they were given. A name may occur twice.
    pub fn fields(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let mut rest = self.encoded;
        let mut own_names = take_number(&mut rest).unwrap_or(0);
        let mut names = if own_names == 0 { self.common_names } else { &[] };
        std::iter::from_fn(move || {
            let name = take_bytes(if own_names == 0 { &mut names } else { &mut rest })?;
            own_names = own_names.saturating_sub(1);
            let is_last = own_names == 0 && names.is_empty();
            Some((name, if is_last { rest } else { take_bytes(&mut rest)? }))
        })
    }

    /// Its values as they are stored, if it has the common names and these are not known. Only the
    /// number of the names tells where the last value begins.
    pub fn values_without_names(&self) -> Option<&'a [u8]> {
        self.encoded.strip_prefix(&[0]).filter(|_| self.common_names.is_empty())
    }

    /// The length of its stored fields.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }
}

pub(super) fn encode_names(fields: &[[impl AsRef<[u8]>; 2]]) -> Vec<u8> {
    let mut names = Vec::new();
    fields.iter().for_each(|[name, _]| put_bytes(name.as_ref(), &mut names));
    names
}

pub(super) fn encode(fields: &[[impl AsRef<[u8]>; 2]], mut common_names: &[u8]) -> Vec<u8> {
    let is_next = |[name, _]: &[_; 2]| take_bytes(&mut common_names) == Some(AsRef::as_ref(name));
    let is_common = fields.iter().all(is_next) && common_names.is_empty();
    let bytes = fields.as_flattened().iter().map(|word| word.as_ref().len() + 2).sum();
    let mut encoded = Vec::with_capacity(bytes);
    put_number(if is_common { 0 } else { fields.len() as u64 }, &mut encoded);
    for (at, [name, value]) in fields.iter().enumerate() {
        if !is_common {
            put_bytes(name.as_ref(), &mut encoded);
        }
        match at + 1 == fields.len() {
            true => encoded.extend(value.as_ref()),
            false => put_bytes(value.as_ref(), &mut encoded),
        }
    }
    encoded
}
