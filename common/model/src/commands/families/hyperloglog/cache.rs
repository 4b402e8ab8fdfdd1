//! The last counts of this thread, by the hashes of their sketches. They are no part of the state.

use std::cell::RefCell;

use collections::types::StringView;
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use crate::commands::draft::Reply;

const SLOTS: usize = 4096;

thread_local! {
    static COUNTS: RefCell<Vec<Option<(u128, i64)>>> = RefCell::new(vec![None; SLOTS]);
}

/// The count of the sketch in this string. `count` finds it, unless it is known.
pub(super) fn count_of(
    string: StringView<'_>,
    count: impl FnOnce() -> Result<i64, Reply>,
) -> Result<i64, Reply> {
    let hash = match string {
        StringView::Flat(bytes) => xxh3_128(bytes),
        // A tree keeps a hash of its chunks.
        StringView::Chunked(tree) => xxh3_128_with_seed(&tree.totals().encode(), 1),
    };
    COUNTS.with_borrow_mut(|counts| match &mut counts[hash as usize % SLOTS] {
        Some((known, count)) if *known == hash => Ok(*count),
        slot => Ok(slot.insert((hash, count()?)).1),
    })
}

#[cfg(test)]
mod tests {
    use collections::types::Chunks;

    use super::*;

    #[test]
    fn sketches_that_share_a_slot_keep_their_counts() {
        let mut bytes = [0; 400];
        for count in 0..400 {
            bytes[count as usize] = 1;
            for string in [StringView::Flat(&bytes), StringView::Chunked(&Chunks::tree_of(&bytes))]
            {
                assert_eq!(count_of(string, || Ok(count)), Ok(count));
                assert_eq!(count_of(string, || panic!("it is known")), Ok(count));
            }
        }
        assert!(COUNTS.with_borrow(|counts| counts.iter().flatten().count()) < 800);
    }
}
