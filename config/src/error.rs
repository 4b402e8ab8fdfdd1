//! The error type for invalid configuration.

/// An invalid configuration. The message names the source of the error and how to fix it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

/// Returns the name in `known` that `wrong` is most likely a misspelling of, if any is close
/// enough.
pub(crate) fn closest_match<'a>(
    wrong: &str,
    known: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let distances = known.map(|known| (strsim::damerau_levenshtein(wrong, known), known));
    distances
        .filter(|(edits, known)| *edits <= 2 && edits * 4 <= known.len())
        .min()
        .map(|(_, it)| it)
}
