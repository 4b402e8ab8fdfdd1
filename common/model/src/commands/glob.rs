//! Glob patterns, as used by `KEYS`, `SCAN` and `CONFIG GET`.
//!
//! | pattern | matches |
//! | --- | --- |
//! | `*` | any number of bytes |
//! | `?` | one byte |
//! | `[abc]`, `[a-c]`, `[^a]` | one byte that is in the set, or is not |
//! | `\x` | the byte `x` |
//!
//! Matching begins by backtracking, which is fastest for ordinary patterns. Only the most recent
//! `*` is ever backtracked, because any extra bytes that an earlier `*` could consume can be
//! consumed by the later one instead. Even so, backtracking may take the pattern's length times the
//! text's length. A match that takes many steps therefore continues in an `Automaton`, which
//! advances 64 elements of the pattern in each step.

use super::draft::reply::Reply;
use crate::limits::MAX_PATTERN_BYTES;

/// The cost of examining one byte of a pattern, as the number of bytes that could be copied in the
/// same time.
const BYTES_PER_STEP: usize = 4;

/// Validates a client's pattern.
///
/// # Errors
/// Fails if the pattern is longer than [`MAX_PATTERN_BYTES`].
pub fn check(pattern: &[u8]) -> Result<(), Reply> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(Reply::error(format!(
            "STORELIMIT the pattern is longer than {MAX_PATTERN_BYTES} bytes"
        )));
    }
    Ok(())
}

/// Returns whether `pattern` matches all of `text`. A pattern that [`check`] rejects matches
/// nothing.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_counting(pattern, text, &mut 0)
}

/// Like [`matches()`], but adds the cost to `work_bytes`, as the number of bytes that could be
/// copied in the same time.
pub fn matches_counting(pattern: &[u8], text: &[u8], work_bytes: &mut usize) -> bool {
    matches_within(pattern, text, work_bytes, usize::MAX)
}

/// Like [`matches_counting`], but gives up and returns `false` once `work_bytes` exceeds
/// `max_work_bytes`, so it is safe for text of any length.
#[inline]
pub fn matches_within(
    mut pattern: &[u8],
    mut text: &[u8],
    work_bytes: &mut usize,
    max_work_bytes: usize,
) -> bool {
    if text.is_empty() || pattern.len() > MAX_PATTERN_BYTES {
        // As in Redis, `**` does not match an empty text.
        return matches!(pattern, b"" | b"*");
    }
    // The pattern after the most recent `*`, and the text that it was last tried against.
    let mut retry: Option<(&[u8], &[u8])> = None;
    let backtracks_until = work_bytes.saturating_add(Automaton::work_bytes_to_build(pattern));
    loop {
        *work_bytes += BYTES_PER_STEP;
        match (pattern, text) {
            ([b'*'], _) | ([], []) => return true,
            ([b'*', rest @ ..], _) => (pattern, retry) = (rest, Some((rest, text))),
            (_, []) => return false,
            (_, [byte, text_rest @ ..]) => {
                let (is_match, rest) = match_one(pattern, *byte);
                *work_bytes += BYTES_PER_STEP * (pattern.len() - rest.len());

                // After a mismatch, let the most recent `*` consume one more byte.
                (pattern, text) = match retry {
                    _ if is_match => (rest, text_rest),
                    _ if *work_bytes > max_work_bytes => return false,
                    Some((after_star, text)) if *work_bytes > backtracks_until => {
                        *work_bytes += Automaton::work_bytes_to_build(after_star);
                        return Automaton::new(after_star).run(text, work_bytes, max_work_bytes);
                    }
                    Some((after_star, [_, later @ ..])) => *retry.insert((after_star, later)),
                    _ => return false,
                };
            }
        }
    }
}

/// Like [`matches_counting`], but for a channel name. As in Redis, not even `*` matches an empty
/// name.
pub fn matches_channel(pattern: &[u8], name: &[u8], work_bytes: &mut usize) -> bool {
    if name.is_empty() { pattern.is_empty() } else { matches_counting(pattern, name, work_bytes) }
}

/// Returns whether `pattern` matches every text that starts with `prefix`, which requires it to end
/// in a `*` wildcard.
pub fn matches_all_with_prefix(pattern: &[u8], prefix: &[u8]) -> bool {
    let mut rest = pattern;
    while rest.len() > 1 {
        rest = match_one(rest, 0).1;
    }
    rest == b"*" && matches(pattern, prefix)
}

/// Matches a pattern that begins with `*` by tracking all of its positions at once, as in the
/// shift-and algorithm. Bit N of a *state* is set if the first N elements other than `*` can match
/// the text so far.
struct Automaton {
    /// For each byte, a state with the positions that follow an element that matches the byte.
    after_byte: Vec<u64>,
    /// The positions at which a `*` can consume any byte.
    stars: Vec<u64>,
    /// The position at the end of the pattern.
    end: usize,
}

impl Automaton {
    fn work_bytes_to_build(pattern: &[u8]) -> usize {
        256 * pattern.len() * BYTES_PER_STEP
    }

    /// Builds the automaton for `*` followed by `after_star`.
    #[cold]
    fn new(mut after_star: &[u8]) -> Automaton {
        let words = after_star.len() / 64 + 1;
        let mut after_byte = vec![0; 256 * words];
        let mut stars = vec![0; words];
        stars[0] = 1;
        let mut end = 0;
        while let [first, rest @ ..] = after_star {
            if *first == b'*' {
                stars[end / 64] |= 1 << (end % 64);
                after_star = rest;
                continue;
            }
            end += 1;
            for (byte, state) in (0..=u8::MAX).zip(after_byte.chunks_mut(words)) {
                state[end / 64] |= u64::from(match_one(after_star, byte).0) << (end % 64);
            }
            after_star = match_one(after_star, 0).1;
        }
        Automaton { after_byte, stars, end }
    }

    /// Returns whether the pattern matches all of `text`. See [`matches_within`] for the budget.
    #[cold]
    fn run(&self, text: &[u8], work_bytes: &mut usize, max_work_bytes: usize) -> bool {
        let words = self.stars.len();
        let has_end = |state: &[u64]| state[self.end / 64] >> (self.end % 64) & 1 == 1;
        let ends_with_star = has_end(&self.stars);
        let mut state = vec![0; words];
        state[0] = 1;
        for byte in text {
            *work_bytes += words * BYTES_PER_STEP;
            if *work_bytes > max_work_bytes {
                return false;
            }
            let after_byte = &self.after_byte[usize::from(*byte) * words..][..words];
            let mut carry = 0;
            for ((word, after_byte), stars) in state.iter_mut().zip(after_byte).zip(&self.stars) {
                let advanced = *word << 1 | carry;
                carry = *word >> 63;
                *word = advanced & after_byte | *word & stars;
            }
            if ends_with_star && has_end(&state) {
                return true;
            }
        }
        has_end(&state)
    }
}

/// Returns whether the first element of `pattern` matches `byte`, and the rest of the pattern.
fn match_one(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    match pattern {
        [] => (false, pattern),
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', set @ ..] => {
            let (is_in_set, rest) = match_set(set, byte);
            (!is_in_set, rest)
        }
        [b'[', set @ ..] => match_set(set, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    }
}

/// Like [`match_one`], but for the part after a `[`. A set without a closing `]` extends to the end
/// of the pattern.
fn match_set(mut set: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_in_set = false;
    loop {
        let (from, to, rest) = match set {
            [] => return (is_in_set, set),
            [b']', rest @ ..] => return (is_in_set, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_in_set |= (*from..=*to).contains(&byte);
        set = rest;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Matches by the definition: `is_match[n]` says whether the pattern so far matches `n` bytes.
    fn matches_by_definition(mut pattern: &[u8], text: &[u8]) -> bool {
        let mut is_match = vec![false; text.len() + 1];
        is_match[0] = true;
        while let [first, rest @ ..] = pattern {
            if *first == b'*' {
                (1..=text.len()).for_each(|n| is_match[n] |= is_match[n - 1]);
                pattern = rest;
            } else {
                for n in (0..=text.len()).rev() {
                    is_match[n] = n > 0 && is_match[n - 1] && match_one(pattern, text[n - 1]).0;
                }
                pattern = match_one(pattern, 0).1;
            }
        }
        is_match[text.len()]
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn both_algorithms_agree_with_the_definition(
            runs in prop::collection::vec(
                (select(&["a", "a", "?", "[a-b]", "[^b]", "\\a", "*"][..]), 1..40_usize, 0..6),
                1..5,
            ),
            text in prop::collection::vec(0..700_usize, 1..4),
        ) {
            let run = |(element, count, end): &(&str, usize, i32)| {
                element.repeat(*count) + ["b", "*", ""][(*end).min(2) as usize]
            };
            let pattern = format!("*{}", String::from_iter(runs.iter().map(run))).into_bytes();
            let text = format!("a{}", Vec::from_iter(text.iter().map(|n| "a".repeat(*n))).join("b"));
            let text = text.as_bytes();
            let expected = matches_by_definition(&pattern, text);
            prop_assert_eq!(matches(&pattern, text), expected);
            prop_assert_eq!(Automaton::new(&pattern[1..]).run(text, &mut 0, usize::MAX), expected);
        }
    }

    #[test]
    fn long_pattern_costs_little_per_byte_and_stops_at_the_budget() {
        let text = "a".repeat(65_536);
        for (last, is_match) in [("b", false), ("a", true)] {
            let pattern = format!("*{}{last}", "a".repeat(1000));
            let mut work_bytes = 0;
            let found = matches_counting(pattern.as_bytes(), text.as_bytes(), &mut work_bytes);
            assert_eq!(found, is_match);
            assert!(work_bytes < 100 * text.len(), "{work_bytes}");

            work_bytes = 0;
            assert!(!matches_within(pattern.as_bytes(), text.as_bytes(), &mut work_bytes, 3 << 20));
            assert!(((3 << 20)..(3 << 20) + 100).contains(&work_bytes), "{work_bytes}");
        }
    }
}
