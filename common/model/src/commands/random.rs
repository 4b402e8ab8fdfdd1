//! Picks elements of a collection uniformly at random, by rank.
//!
//! A *rank* is an element's zero-based position in its collection. Used by `SPOP`, `SRANDMEMBER`,
//! `HRANDFIELD` and `ZRANDMEMBER`.

use std::collections::BTreeSet;

use bytes::Bytes;
use collections::MAX_LEAF_BYTES;

use super::arguments::{is_keyword, negatable_number};
use super::draft::{Draft, Reply};
use super::errors::SYNTAX_ERROR;

/// The arguments of `HRANDFIELD` or `ZRANDMEMBER` when a count is given.
pub(super) struct Sample {
    /// See [`ranks`].
    pub(super) count: i64,
    /// Whether the reply includes values or scores.
    pub(super) has_values: bool,
}

impl Sample {
    /// Parses `[count [option]]`, where `option` is the keyword that requests values or scores.
    pub(super) fn parse(args: &[Bytes], option: &str) -> Result<Option<Sample>, Reply> {
        let [count, options @ ..] = args else { return Ok(None) };
        let count = negatable_number(count)?;
        let has_values = match options {
            [] => false,
            [name] if is_keyword(name, option) => true,
            _ => return Err(SYNTAX_ERROR),
        };
        if has_values && count.abs() > i64::MAX / 2 {
            return Err(Reply::static_error("ERR value is out of range"));
        }
        Ok(Some(Sample { count, has_values }))
    }
}

/// Returns a random rank below `len`, or 0 if `len` is 0.
pub(super) fn rank(draft: &Draft<'_>, len: usize) -> usize {
    ((u128::from(draft.random()) * len as u128) >> u64::BITS) as usize
}

/// Returns up to `count` distinct ranks below `len`, in ascending order. If `count` is negative,
/// returns exactly `-count` ranks, which may repeat. Charges one lookup per rank, and fails if they
/// could not fit in a reply.
pub(super) fn ranks(
    draft: &mut Draft<'_>,
    len: usize,
    count: i64,
) -> Result<std::vec::IntoIter<usize>, Reply> {
    let may_repeat = count < 0 && len > 0;
    let count = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let count = if may_repeat { count } else { count.min(len) };
    draft.check_reply_elements(count)?;
    draft.spend(count.saturating_mul(MAX_LEAF_BYTES))?;
    let ranks: Vec<_> = match may_repeat {
        true => (0..count).map(|_| rank(draft, len)).collect(),
        false if count == len => (0..len).collect(),
        false => distinct(draft, len, count).into_iter().collect(),
    };
    Ok(ranks.into_iter())
}

/// Picks `count` distinct ranks with Floyd's algorithm, which needs one random number per rank.
fn distinct(draft: &Draft<'_>, len: usize, count: usize) -> BTreeSet<usize> {
    let mut chosen = BTreeSet::new();
    for last in len - count..len {
        if !chosen.insert(rank(draft, last + 1)) {
            chosen.insert(last);
        }
    }
    chosen
}
