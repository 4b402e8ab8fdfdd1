//! A configuration that cannot be used.

/// Says which source is wrong, and what to write instead.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

/// The one of `known` that `wrong` may be a misspelling of.
pub(crate) fn meant<'a>(wrong: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let near = known.map(|known| (strsim::damerau_levenshtein(wrong, known), known));
    near.filter(|(slips, known)| *slips <= 2 && slips * 4 <= known.len()).min().map(|(_, it)| it)
}
