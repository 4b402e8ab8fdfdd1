//! Tests of the encoding of items in memory and in checkpoints.

use super::*;
use crate::keystore::items::{Item, ItemRef, Usage, UsageCell};

/// Yields the numbers on both sides of each boundary at which the encoded length changes.
fn numbers() -> impl Iterator<Item = u64> {
    (0..64).step_by(8).flat_map(|bits| [(1 << bits) - 1, 1 << bits]).chain([u64::MAX])
}

/// Deadlines before, at and after the limits of what the 32-bit step count can express.
const DEADLINES: [u64; 11] = [
    0,
    1,
    500,
    1_577_836_800_000,
    1_577_836_800_001,
    1_577_836_800_500,
    1_900_000_000_000,
    1_577_836_800_000 + u32::MAX as u64 * 500,
    1_577_836_800_500 + u32::MAX as u64 * 500,
    u64::MAX - 1,
    u64::MAX,
];

#[test]
fn all_item_fields_round_trip() {
    let mut scratch = Scratch::default();
    let mut other = None::<(Item, u64)>;
    let long = [b'k'; 250];
    for (at, index) in numbers().enumerate() {
        for (cas, deadline_ms) in numbers().flat_map(|cas| DEADLINES.map(|time| (cas, time))) {
            let marks = Marks { stale: at % 3 == 1, claimed: at % 5 == 1 };
            let key = if at % 2 == 0 { b"k".as_slice() } else { &long };
            let flags = [0, 1, u32::MAX][at % 3];
            let item = ItemView {
                key,
                flags,
                cas,
                deadline_ms,
                marks,
                value: b"va",
                ..ItemView::default()
            };
            let head = ItemFields { item, database: DatabaseId(0), index };
            let whole = ItemView { value: b"value", ..item };

            let mut owned = scratch.write(&head, b"lue", Usage::UNKNOWN).borrowed().to_item();
            let built = owned.borrowed();
            assert_eq!((built.view(), built.index(), built.key()), (whole, index, key));
            assert_eq!(built.deadline_ms(), deadline_ms);

            let mut encoded = Vec::new();
            let usage = UsageCell::default();
            built.encode(&mut encoded);
            assert_eq!(encoded.len(), built.encoded_bytes());
            let decoded = ItemRef::decode(&encoded, &usage).unwrap();
            assert_eq!((decoded.view(), decoded.index()), (whole, index));
            assert_eq!(decoded.content_hash(), built.content_hash());
            for length in 0..encoded.len() - whole.value.len() {
                assert!(
                    ItemRef::decode(&encoded[..length], &usage).is_none(),
                    "{length} of {encoded:?}"
                );
            }

            // Overwriting the previous item in place must either succeed completely or change
            // nothing.
            if let Some((mut old, contents)) = other.take() {
                let is_written = old.overwrite(&head.with_value(b"value"), Usage::UNKNOWN);
                let old = old.borrowed();
                assert_eq!(
                    old.content_hash(),
                    if is_written { built.content_hash() } else { contents }
                );
                assert!(!is_written || (old.view(), old.index()) == (whole, index));
            }
            let clone = owned.clone();
            assert!(!owned.overwrite(&head.with_value(b"other"), Usage::UNKNOWN), "it is shared");
            drop(clone);
            assert!(owned.overwrite(&head.with_value(b"other"), Usage::UNKNOWN));
            let contents = owned.borrowed().content_hash();
            assert_ne!(contents, decoded.content_hash());
            other = Some((owned, contents));
        }
    }
}

#[test]
fn a_small_item_has_a_short_header() {
    let item = ItemView {
        key: &[b'k'; 16],
        flags: 0,
        cas: (1 << 40) - 1,
        deadline_ms: 1_900_000_000_000,
        marks: Marks::default(),
        value: &[b'v'; 100],
        ..ItemView::default()
    };
    let head = ItemFields { item, database: DatabaseId(0), index: (1 << 40) - 1 };
    assert_eq!(
        Scratch::default().write(&head, b"", Usage::UNKNOWN).borrowed().encoded_bytes(),
        4 + 12 + 116
    );
}
