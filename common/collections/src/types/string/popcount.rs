//! Counts set bits by the method of Harley and Seal, which needs no instruction for that.
//!
//! Carry-save adders reduce 16 words to one whose bits count 16 each. Only that word is counted.

use std::array::from_fn;

/// So many words are added side by side, which the compiler does with vectors.
const LANES: usize = 4;

type Block = [[[u8; 8]; LANES]; 16];

/// Leaves are joined up to this length, which stays in the processor's first cache.
const JOINED_BYTES: usize = 16 * 1024;

pub(super) fn count_ones(bytes: &[u8]) -> u64 {
    let blocks: &[Block] = bytes.as_chunks().0.as_chunks().0.as_chunks().0;
    let (words, rest) = bytes[size_of_val(blocks)..].as_chunks();
    let in_words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones());
    let behind = in_words.chain(rest.iter().map(|byte| byte.count_ones())).map(u64::from).sum();
    if blocks.is_empty() { behind } else { count_in_blocks(blocks) + behind }
}

pub(super) fn count_in_leaves<'a>(leaves: impl Iterator<Item = &'a [u8]>) -> u64 {
    let (mut count, mut joined) = (0, Vec::with_capacity(JOINED_BYTES));
    for leaf in leaves {
        if joined.len() + leaf.len() > JOINED_BYTES {
            count += count_ones(&joined);
            joined.clear();
        }
        joined.extend_from_slice(leaf);
    }
    count + count_ones(&joined)
}

#[inline(never)]
fn count_in_blocks(blocks: &[Block]) -> u64 {
    // The bits of these count 1, 2, 4 and 8.
    let mut sums = [[0_u64; LANES]; 4];
    let mut sixteens = [0_u64; LANES];
    for block in blocks {
        for lane in 0..LANES {
            let mut add = |level: usize, words: &[u64], pair: usize| {
                let (sum, one, other) = (sums[level][lane], words[2 * pair], words[2 * pair + 1]);
                sums[level][lane] = sum ^ one ^ other;
                sum & one | (sum ^ one) & other
            };
            let ones: [u64; 16] = from_fn(|at| u64::from_ne_bytes(block[at][lane]));
            let twos: [u64; 8] = from_fn(|pair| add(0, &ones, pair));
            let fours: [u64; 4] = from_fn(|pair| add(1, &twos, pair));
            let eights: [u64; 2] = from_fn(|pair| add(2, &fours, pair));
            sixteens[lane] += u64::from(add(3, &eights, 0).count_ones());
        }
    }
    let count = |words: &[u64]| u64::from(words.iter().map(|it| it.count_ones()).sum::<u32>());
    sums.iter().rfold(sixteens.iter().sum(), |higher, words| 2 * higher + count(words))
}

#[cfg(test)]
mod tests {
    use crate::types::{Chunks, StringView};

    #[test]
    fn any_range_of_either_form_has_the_sum_of_its_bytes() {
        let mixed = Vec::from_iter((0..50_000_u32).map(|at| (at * at / 7) as u8));
        let ends = [0, 7, 163, 326, 1023, 1024, 1956, 2048, 9000, 49_878, 50_000, 60_000];
        for bytes in [mixed, vec![0xff; 50_000]] {
            let tree = Chunks::tree_of(&bytes);
            for range in ends.into_iter().flat_map(|start| ends.map(|end| start..end)) {
                let each = bytes.iter().take(range.end).skip(range.start);
                let sum: u64 = each.map(|byte| u64::from(byte.count_ones())).sum();
                for string in [StringView::Flat(&bytes), StringView::Chunked(&tree)] {
                    assert_eq!(string.count_ones(range.clone()), sum, "{range:?}");
                }
            }
        }
    }
}
