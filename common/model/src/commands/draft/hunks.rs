//! Computes the differences between two versions of a value, so that only the changed bytes are
//! logged.
//!
//! A *hunk* keeps the first `front` and the last `back` bytes of a value, and replaces the bytes
//! between them with `middle`. For example:
//!
//! ```text
//! old value     a=1 b=2 ... y=3 z=4
//! first hunk    front: 0,  middle: "a=7", back: 16
//! second hunk   front: 16, middle: "z=8", back: 0
//! new value     a=7 b=2 ... y=3 z=8
//! ```
//!
//! Each hunk applies to the result of the previous hunk, and changes bytes closer to the end.

use collections::packing::{put_bytes, put_number, take_bytes, take_length};

/// A difference shorter than this is not searched for unchanged parts.
const MIN_SPLIT_BYTES: usize = 256;

/// The maximum length of the sample of the new value that is searched for in the old value to find
/// an unchanged part. The sample is longer than any value in a packed hash. Many fields may have
/// the same value, so a shorter sample could match at the wrong field.
const ANCHOR_BYTES: usize = 128;

/// The maximum depth to which a difference is split, which yields up to 64 hunks.
const MAX_SPLIT_DEPTH: u32 = 6;

/// A replacement of one contiguous range of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hunk<'a> {
    /// The number of unchanged bytes at the start of the value.
    pub front: usize,
    /// The number of unchanged bytes at the end of the value.
    pub back: usize,
    /// The new bytes between `front` and `back`.
    pub middle: &'a [u8],
}

impl Hunk<'_> {
    /// The length of the value after this hunk is applied.
    #[inline]
    pub(super) fn result_bytes(&self) -> usize {
        self.front.saturating_add(self.middle.len()).saturating_add(self.back)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_number(self.front as u64, out);
        put_number(self.back as u64, out);
        put_bytes(self.middle, out);
    }
}

/// An iterator over encoded hunks. Iteration stops early at bytes that are not a valid hunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hunks<'a>(pub &'a [u8]);

impl<'a> Hunks<'a> {
    /// An empty list of hunks.
    pub const NONE: Hunks<'static> = Hunks(&[]);

    /// Returns `None` unless `bytes` consists of one or more complete hunks.
    #[cold]
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = Hunks(bytes);
        (rest.by_ref().count() > 0 && rest.0.is_empty()).then_some(Hunks(bytes))
    }
}

impl<'a> Iterator for Hunks<'a> {
    type Item = Hunk<'a>;

    #[inline]
    fn next(&mut self) -> Option<Hunk<'a>> {
        let mut rest = self.0;
        let front = take_length(&mut rest)?;
        let back = take_length(&mut rest)?;
        let middle = take_bytes(&mut rest)?;
        self.0 = rest;
        Some(Hunk { front, back, middle })
    }
}

/// Applies `hunks` to `old`, and returns the new value.
pub(super) fn apply<'a>(hunks: impl Iterator<Item = Hunk<'a>>, old: &[u8]) -> Vec<u8> {
    let mut new = Vec::with_capacity(old.len() + MIN_SPLIT_BYTES);
    let mut rest = old;
    for Hunk { front, back, middle } in hunks {
        new.extend_from_slice(&rest[..front.saturating_sub(new.len()).min(rest.len())]);
        new.extend_from_slice(middle);
        rest = &old[old.len().saturating_sub(back)..];
    }
    new.extend_from_slice(rest);
    new
}

/// Splits `only`, a single hunk that covers the entire change to `old`, around the unchanged parts
/// inside it. Returns `None` if the hunk is too short to be worth splitting.
pub(super) fn split<'a>(only: Hunk<'a>, old: &[u8]) -> Option<Vec<Hunk<'a>>> {
    (only.middle.len() >= MIN_SPLIT_BYTES).then(|| {
        let mut hunks = Vec::new();
        split_into(only, &old[only.front..old.len() - only.back], MAX_SPLIT_DEPTH, &mut hunks);
        hunks
    })
}

/// Recursively splits `hunk` and appends the results to `hunks`. `replaced` holds the old bytes
/// that the hunk replaces.
fn split_into<'a>(hunk: Hunk<'a>, replaced: &[u8], depth_left: u32, hunks: &mut Vec<Hunk<'a>>) {
    let Hunk { front, back, middle } = hunk;

    // Take a sample from the center of the new bytes, or else from a quarter or three quarters of
    // the way through them, and look for it in the old bytes.
    let length = ANCHOR_BYTES.min(middle.len() / 4);
    let find = |at: usize| Some((memchr::memmem::find(replaced, &middle[at..at + length])?, at));
    let mut anchors = [2, 1, 3].into_iter().map(|quarters| middle.len() / 4 * quarters);
    let may_split = depth_left > 0 && middle.len() >= MIN_SPLIT_BYTES;
    let Some((old_at, new_at)) = may_split.then(|| anchors.find_map(find)).flatten() else {
        return hunks.push(hunk);
    };

    // Extend the match in both directions, and split what remains on either side of it.
    let before = common_suffix(&replaced[..old_at], &middle[..new_at]);
    let after = common_prefix(&replaced[old_at..], &middle[new_at..]);
    let old_start = old_at - before;
    let new_end = new_at + after;
    let first =
        Hunk { front, back: back + replaced.len() - old_start, middle: &middle[..new_at - before] };
    split_into(first, &replaced[..old_start], depth_left - 1, hunks);
    let second = Hunk { front: front + new_end, back, middle: &middle[new_end..] };
    split_into(second, &replaced[old_at + after..], depth_left - 1, hunks);
}

/// Values are compared in pieces of this many bytes, which is much faster than byte by byte.
const COMPARE_BLOCK_BYTES: usize = 64;

/// Returns the length of the common prefix of both values, and of the common suffix of the
/// remainder. Both are rounded down to a multiple of 64 bytes.
pub fn common_ends(old: &[u8], new: &[u8]) -> (usize, usize) {
    let front = common_prefix_blocks(old, new);
    (front, common_suffix_blocks(&old[front..], &new[front..]))
}

fn common_prefix_blocks(old: &[u8], new: &[u8]) -> usize {
    COMPARE_BLOCK_BYTES
        * old
            .as_chunks::<COMPARE_BLOCK_BYTES>()
            .0
            .iter()
            .zip(new.as_chunks::<COMPARE_BLOCK_BYTES>().0)
            .take_while(|(a, b)| a == b)
            .count()
}

fn common_suffix_blocks(old: &[u8], new: &[u8]) -> usize {
    COMPARE_BLOCK_BYTES
        * old
            .rchunks_exact(COMPARE_BLOCK_BYTES)
            .zip(new.rchunks_exact(COMPARE_BLOCK_BYTES))
            .take_while(|(a, b)| a == b)
            .count()
}

fn common_prefix(old: &[u8], new: &[u8]) -> usize {
    let pieces = common_prefix_blocks(old, new);
    pieces + old[pieces..].iter().zip(&new[pieces..]).take_while(|(a, b)| a == b).count()
}

fn common_suffix(old: &[u8], new: &[u8]) -> usize {
    let pieces = common_suffix_blocks(old, new);
    pieces + old.iter().rev().zip(new.iter().rev()).skip(pieces).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn hunks_reproduce_new_value_and_stay_small(
            is_repetitive: bool,
            edits in vec((0..8000_usize, 0..40_usize, vec(any::<u8>(), 0..40)), 0..5),
        ) {
            let numbers = (0..2000_u32).map(|number| if is_repetitive { number % 3 } else { number });
            let old: Vec<u8> = numbers.flat_map(u32::to_le_bytes).collect();
            let mut new = old.clone();
            for (at, removed, inserted) in &edits {
                let at = at % new.len();
                new.splice(at..new.len().min(at + removed), inserted.iter().copied());
            }
            let (front, back) = common_ends(&old, &new);
            let only = Hunk { front, back, middle: &new[front..new.len() - back] };
            let mut encoded = Vec::new();
            split(only, &old).unwrap_or(vec![only]).iter().for_each(|hunk| hunk.encode(&mut encoded));
            let hunks = Hunks::decode(&encoded).unwrap();
            prop_assert_eq!(&apply(hunks, &old), &new);
            let one_by_one = hunks.fold(old, |value, hunk| apply([hunk].into_iter(), &value));
            prop_assert_eq!(&one_by_one, &new);
            prop_assert_eq!(hunks.last().unwrap().result_bytes(), new.len());
            prop_assert!(is_repetitive || encoded.len() <= 8 + MIN_SPLIT_BYTES * edits.len());
        }
    }
}
