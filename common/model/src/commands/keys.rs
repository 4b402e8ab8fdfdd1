//! Key specifications: which words of a command are keys. Rights depend on them, so they must name
//! each key that the rule may use.

use super::arguments::{integer, is};

pub(super) const NO_KEY: &[Keys] = &[];
pub(super) const ONE_KEY: &[Keys] = &[Keys::at(1)];
pub(super) const TWO_KEYS: &[Keys] = &[Keys::Range { first: 1, last: 2, step: 1 }];
pub(super) const ALL_KEYS: &[Keys] = &[Keys::Range { first: 1, last: -1, step: 1 }];
pub(super) const PAIRS: &[Keys] = &[Keys::Range { first: 1, last: -1, step: 2 }];

/// Some keys of a command. Its name has the place 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keys {
    /// Keys at fixed places.
    Range {
        /// The place of the first key.
        first: usize,
        /// The place of the last one. -1 is the last word.
        last: isize,
        /// The distance from one key to the next.
        step: usize,
    },
    /// The word at this place says how many keys follow it.
    Counted(usize),
    /// The same, and a value follows each key.
    CountedPairs(usize),
    /// The word after each such keyword, from a place on: `STORE key`.
    After(&'static str, usize),
    /// The first half of the words after the first such keyword, from a place on: `STREAMS a b 0 0`.
    /// The two names after `GROUP` are no keywords.
    HalfAfter(&'static str, usize),
}

impl Keys {
    /// One key at this place.
    pub const fn at(place: usize) -> Keys {
        Keys::Range { first: place, last: place.cast_signed(), step: 1 }
    }

    /// These keys among the words. There may be any number of words.
    #[inline]
    pub(super) fn among<'a, W>(self, words: W) -> impl Iterator<Item = &'a [u8]> + use<'a, W>
    where
        W: ExactSizeIterator<Item = &'a [u8]> + Clone,
    {
        let (first, end, step) = match self {
            Keys::Range { first, last: last @ ..0, step } => {
                (first, words.len().saturating_add_signed(last + 1), step)
            }
            Keys::Range { first, last, step } => (first, last.unsigned_abs() + 1, step),
            Keys::Counted(at) | Keys::CountedPairs(at) => {
                let step = if self == Keys::Counted(at) { 1 } else { 2 };
                let count = words.clone().nth(at).and_then(integer).and_then(|n| n.try_into().ok());
                (at + 1, count.unwrap_or(0_usize).saturating_mul(step).saturating_add(at + 1), step)
            }
            Keys::After(_, from) => (from, words.len(), 1),
            Keys::HalfAfter(keyword, from) => {
                let mut rest = words.clone().skip(from);
                while let Some(word) = rest.next().filter(|word| !is(word, keyword)) {
                    if is(word, "group") {
                        rest.nth(1);
                    }
                }
                let first = words.len() - rest.len();
                (first, first + rest.len() / 2, 1)
            }
        };
        let mut follows_keyword = false;
        words.take(end).skip(first).step_by(step).filter(move |word| match self {
            Keys::After(keyword, _) => std::mem::replace(&mut follows_keyword, is(word, keyword)),
            Keys::Range { .. } | Keys::Counted(_) | Keys::CountedPairs(_) | Keys::HalfAfter(..) => {
                true
            }
        })
    }
}
