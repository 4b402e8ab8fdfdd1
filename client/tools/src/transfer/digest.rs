//! Digests, which show whether two items have the same contents without keeping the contents in
//! memory.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;

use model::collections::types::Paging;
use model::item::ItemType;

use super::element::DumpedElement;

/// The tolerated difference between the clocks of two stores and of this machine.
pub(super) const CLOCK_SKEW_MS: u64 = 2000;

/// Returns a 128-bit hash of `value` that is only meaningful within this process.
pub(super) fn fingerprint(value: impl Hash) -> u128 {
    static HASHERS: LazyLock<[RandomState; 2]> = LazyLock::new(Default::default);
    HASHERS.iter().fold(0, |all, hasher| all << 64 | u128::from(hasher.hash_one(&value)))
}

/// A digest of an item's contents. It ignores the order of a hash or set, and the timestamps of a
/// stream's consumers.
#[derive(Clone, Default, Debug)]
pub(super) struct Digest {
    /// The sum of the fingerprints of all contents except those in `details` and `expiring`.
    pub(super) sum: u128,
    /// The sum of the fingerprints of the details that Redis does not replicate: a HyperLogLog's
    /// cached count, consumers without pending entries, and stream counters.
    details: u128,
    /// The fingerprints of the hash fields that expire, with their expiry times. They are kept
    /// separately because they disappear without any write.
    pub(super) expiring: HashMap<u128, u64>,
    /// The number of values in `sum`. It also serves as the position of the next list element or
    /// string part, so that their order affects the digest.
    count: u64,
}

impl Digest {
    pub(super) fn add_element(&mut self, item_type: ItemType, element: &DumpedElement) {
        match element {
            // Members without scores that are read by rank form a sequence, whose order matters.
            DumpedElement::Member(_) if matches!(item_type.info().paging, Paging::Ranks(..)) => {
                self.add(("list", self.count, element));
            }
            DumpedElement::Member(_) | DumpedElement::Entry(_) | DumpedElement::Field(.., None) => {
                self.add(element);
            }
            DumpedElement::Field(name, value, Some(at_ms)) => {
                self.expiring.insert(fingerprint((name, value)), *at_ms);
            }
            // Different versions format the same score differently, so compare the parsed value.
            // Adding 0.0 turns -0 into 0.
            DumpedElement::Scored(member, score) => {
                let score = score.parse::<f64>().map(|score| (score + 0.0).to_bits());
                self.add(("score", member, score.ok()));
            }
            DumpedElement::Consumer(it) => self.add_detail((&it.group, &it.name)),
            DumpedElement::Group(it) => {
                self.add(("group", &it.name, &it.last_id));
                self.add_detail(it);
            }
            DumpedElement::Pending(it) => {
                self.add(("pending", &it.group, &it.id, &it.consumer));
                self.add_detail((&it.group, &it.id, it.deliveries));
            }
            // Redis does not report receipts, and they expire without any write.
            DumpedElement::Receipt(_) | DumpedElement::Idempotency(_) => {}
            DumpedElement::Past(it) => {
                self.add(("past", &it.last_id));
                self.add_detail(it);
            }
        }
    }

    /// Adds the next part of a string.
    pub(super) fn add_bytes(&mut self, bytes: &[u8]) {
        // Bytes 8 to 15 of a HyperLogLog hold its cached count, which is only a detail.
        if self.count == 0 && bytes.starts_with(b"HYLL") && bytes.len() > 16 {
            self.add(("sketch", &bytes[..8], &bytes[16..]));
            self.add_detail(&bytes[8..16]);
        } else {
            self.add(("string", self.count, bytes));
        }
    }

    /// Returns whether the digests are equal, ignoring fields that expire by `now_ms`.
    pub(super) fn equals_at(&self, other: &Digest, now_ms: u64) -> bool {
        let is_within = |one: &Digest, other: &Digest| {
            one.fields_expiring_after(now_ms)
                .all(|(field, at_ms)| other.expiring.get(field) == Some(at_ms))
        };
        (self.sum, self.details) == (other.sum, other.details)
            && is_within(self, other)
            && is_within(other, self)
    }

    /// Returns the time at which the last field expires, if the item is a hash whose fields all
    /// expire.
    pub(super) fn end_ms(&self) -> Option<u64> {
        self.expiring.values().copied().max().filter(|_| self.count == 0)
    }

    /// Returns the fields that expire after `unix_ms`.
    pub(super) fn fields_expiring_after(
        &self,
        unix_ms: u64,
    ) -> impl Iterator<Item = (&u128, &u64)> {
        self.expiring.iter().filter(move |(_, at_ms)| **at_ms > unix_ms)
    }

    fn add(&mut self, value: impl Hash) {
        self.sum = self.sum.wrapping_add(fingerprint(value));
        self.count += 1;
    }

    fn add_detail(&mut self, value: impl Hash) {
        self.details = self.details.wrapping_add(fingerprint(value));
    }
}
