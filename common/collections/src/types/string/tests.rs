use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::tree::Remains;

fn pattern(seed: usize, length: usize) -> Vec<u8> {
    (seed..seed + length).map(|number| (number % 251) as u8).collect()
}

/// Often at the edge of a chunk or of a splice.
fn length() -> impl Strategy<Value = usize> {
    let near = |step: usize| (1..3_usize, 0..3_usize).prop_map(move |(n, by)| n * step + by - 1);
    prop_oneof![0..4_usize, 0..3000_usize, near(CHUNK_BYTES), near(SPLICE_BYTES)]
}

proptest! {
    #[test]
    fn chunks_and_their_splices_equal_a_vector(
        first in length(),
        steps in vec((length(), length(), length(), length()), 1..8),
    ) {
        let mut twin = pattern(0, first);
        let mut chunks = Chunks::new(&twin, Some(Default::default()));
        let mut replica = chunks.0.tree().clone();
        for (at, written, from, read) in steps {
            let bytes = pattern(read, written);
            chunks.write(at, &bytes);
            twin.resize(twin.len().max(at + written), 0);
            twin[at..at + written].copy_from_slice(&bytes);
            let expected = &twin[from.min(twin.len())..(from + read).min(twin.len())];
            for view in [StringView::Chunked(chunks.0.tree()), StringView::Flat(&twin)] {
                assert!(view.equals(&twin) && view.slice(from..from + read) == expected);
                assert_eq!(view.equals(&bytes), twin == bytes);
                assert_eq!(view.at(from), twin.get(from).copied());
            }
        }
        chunks.0.splices().for_each(|splice| replica.apply(splice, &mut Remains::default()));
        assert_eq!(replica, Chunks::tree_of(&twin));
    }
}

#[test]
fn the_totals_tell_the_length() {
    for length in 0..3 * CHUNK_BYTES {
        let packed = Chunks::tree_of(&vec![0; length]).totals().bytes;
        assert_eq!((Chunks::packed_bytes(length), Chunks::string_bytes(packed)), (packed, length));
    }
}

#[test]
fn the_hash_covers_the_order_of_chunks() {
    let hash = |bytes: [u8; 2]| {
        Chunks::tree_of(bytes.map(|byte| [byte; CHUNK_BYTES]).as_flattened()).totals().hash
    };
    assert_ne!(hash([1, 2]), hash([2, 1]));
}

#[test]
fn appends_leave_full_leaves() {
    let mut chunks = Chunks::new(b"", None);
    (0..400).for_each(|nth| chunks.write(100 * nth, &[7; 100]));
    assert_eq!(chunks.0.tree().pieces().count(), 40_000_usize.div_ceil(12 * CHUNK_BYTES));
}
