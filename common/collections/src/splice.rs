//! The splice, which is the only kind of change to a collection, and its encoding in the log.
//!
//! ```text
//! splice  at:number removed:number entries:bytes
//! ```

use bytes::BufMut;

use crate::packing::{put_bytes, put_number, take_bytes, take_length};

/// Replaces a run of consecutive entries with other entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Splice<'a> {
    /// The rank of the first entry that is removed or inserted.
    pub at: usize,
    /// The number of entries that are removed.
    pub removed: usize,
    /// The packed entries that replace the removed ones.
    pub inserted: &'a [u8],
}

impl Splice<'_> {
    /// Appends the binary form.
    pub fn encode(&self, out: &mut impl BufMut) {
        put_number(self.at as u64, out);
        put_number(self.removed as u64, out);
        put_bytes(self.inserted, out);
    }
}

/// An iterator over encoded splices. It stops early at bytes that do not form a complete splice.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Splices<'a>(pub &'a [u8]);

impl<'a> Iterator for Splices<'a> {
    type Item = Splice<'a>;

    #[inline]
    fn next(&mut self) -> Option<Splice<'a>> {
        let mut rest = self.0;
        let splice = Splice {
            at: take_length(&mut rest)?,
            removed: take_length(&mut rest)?,
            inserted: take_bytes(&mut rest)?,
        };
        self.0 = rest;
        Some(splice)
    }
}
