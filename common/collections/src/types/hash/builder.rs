//! Makes a hash of many fields. Inserting each would scan and copy all earlier ones while it is packed.

use super::{Hash, MOST_PACKED_FIELDS, SHORT_BYTES};
use crate::collection::Contents;
use crate::entry::{Entries, Entry};
use crate::types::{Type, hashed};

/// The words of the filter. It has 16 bits for each field of the longest packed hash.
const FILTER_WORDS: usize = MOST_PACKED_FIELDS / 4;

/// Its hash is the same as if each field were [inserted](Hash::insert).
#[derive(Debug)]
pub struct HashBuilder {
    /// The first fields, while they are few and short.
    packed: Vec<u8>,
    count: usize,
    /// The hash of each of them sets a bit. A field whose bit is not set is new.
    filter: [u64; FILTER_WORDS],
    /// All fields, after that.
    hash: Option<Hash>,
}

impl Default for HashBuilder {
    fn default() -> Self {
        HashBuilder { packed: Vec::new(), count: 0, filter: [0; FILTER_WORDS], hash: None }
    }
}

impl HashBuilder {
    /// See [`Hash::insert`].
    pub fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        let fits = self.hash.is_none()
            && self.count < MOST_PACKED_FIELDS
            && field.len().max(value.len()) <= SHORT_BYTES;
        if !fits || self.has_seen(field) {
            return self.hash().insert(field, value);
        }
        Entry::new(field, value).pack(&mut self.packed);
        self.count += 1;
        true
    }

    /// The hash with the fields so far.
    pub fn hash(&mut self) -> &mut Hash {
        let packed = &mut self.packed;
        self.hash
            .get_or_insert_with(|| Hash::of(Contents::Packed(std::mem::take(packed).into()).into()))
    }

    /// Adds a field to the filter. Returns whether it is among the packed ones.
    fn has_seen(&mut self, field: &[u8]) -> bool {
        let hash = hashed::hash(field);
        let word = &mut self.filter[(hash / u64::BITS) as usize % FILTER_WORDS];
        let bit = 1 << (hash % u64::BITS);
        let was_set = *word & bit != 0;
        *word |= bit;
        was_set && Entries(&self.packed).find_key(field).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_builds_what_inserts_do() {
        // The number of fields, the one with a long value, and the one that repeats a name.
        let cases =
            [(9, 4, 0), (400, 300, 0), (400, 0, 300), (512, 0, 0), (513, 0, 0), (520, 0, 518)];
        for (count, long, repeated) in cases {
            let mut builder = HashBuilder::default();
            let mut twin = Hash::default();
            for number in 1..=count {
                let field = if number == repeated { 7 } else { number }.to_string().into_bytes();
                let value = vec![number as u8; if number == long { 65 } else { 8 }];
                assert_eq!(builder.insert(&field, &value), twin.insert(&field, &value));
            }
            assert!(builder.hash().entries.entries().eq(twin.entries.entries()), "{count}");
        }
    }
}
