//! Chooses elements of a collection at random, by their ranks. Each is equally likely.

use std::collections::BTreeSet;

use bytes::Bytes;
use collections::LEAF_BYTES;

use super::arguments::{is, symmetric_number};
use super::draft::{Draft, Reply};
use super::errors::SYNTAX_ERROR;

/// What `HRANDFIELD` or `ZRANDMEMBER` with a count asks for.
pub(super) struct Sample {
    /// See [`ranks`].
    pub(super) count: i64,
    /// Whether the reply has the values or the scores.
    pub(super) has_values: bool,
}

impl Sample {
    /// Reads `[count [option]]`, where `option` is the name that asks for values or scores.
    pub(super) fn parse(words: &[Bytes], option: &str) -> Result<Option<Sample>, Reply> {
        let [count, options @ ..] = words else { return Ok(None) };
        let count = symmetric_number(count)?;
        let has_values = match options {
            [] => false,
            [name] if is(name, option) => true,
            _ => return Err(SYNTAX_ERROR),
        };
        if has_values && count.abs() > i64::MAX / 2 {
            return Err(Reply::fixed_error("ERR value is out of range"));
        }
        Ok(Some(Sample { count, has_values }))
    }
}

/// One of `len` ranks. 0 if there is none.
pub(super) fn rank(draft: &Draft<'_>, len: usize) -> usize {
    ((u128::from(draft.random()) * len as u128) >> u64::BITS) as usize
}

/// Up to `count` distinct ranks below `len`, in rising order. With a negative count, exactly so
/// many, which may repeat. It charges a lookup for each, and refuses more than a reply can hold.
pub(super) fn ranks(
    draft: &mut Draft<'_>,
    len: usize,
    count: i64,
) -> Result<std::vec::IntoIter<usize>, Reply> {
    let may_repeat = count < 0 && len > 0;
    let count = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let count = if may_repeat { count } else { count.min(len) };
    draft.expect_parts(count)?;
    draft.spend(count.saturating_mul(LEAF_BYTES))?;
    let ranks: Vec<_> = match may_repeat {
        true => (0..count).map(|_| rank(draft, len)).collect(),
        false if count == len => (0..len).collect(),
        false => distinct(draft, len, count).into_iter().collect(),
    };
    Ok(ranks.into_iter())
}

/// Floyd's algorithm, which needs one random number for each rank.
fn distinct(draft: &Draft<'_>, len: usize, count: usize) -> BTreeSet<usize> {
    let mut chosen = BTreeSet::new();
    for last in len - count..len {
        if !chosen.insert(rank(draft, last + 1)) {
            chosen.insert(last);
        }
    }
    chosen
}
