//! Conditions on the value of a string, for `SET`, `DELEX` and `DELIFEQ`.

use xxhash_rust::xxh3::Xxh3Default;

use crate::commands::arguments::is;
use crate::commands::draft::{Draft, Item, Reply};

const DIGEST_DIGITS: usize = 16;

/// How a string is compared with a word.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    SameValue,
    OtherValue,
    SameDigest,
    OtherDigest,
}

impl Comparison {
    pub(super) fn of_option(word: &[u8]) -> Option<Comparison> {
        let options = [
            ("ifeq", Comparison::SameValue),
            ("ifne", Comparison::OtherValue),
            ("ifdeq", Comparison::SameDigest),
            ("ifdne", Comparison::OtherDigest),
        ];
        options.into_iter().find(|(name, _)| is(word, name)).map(|(_, comparison)| comparison)
    }

    /// A missing string differs from any word.
    #[inline(never)]
    pub(super) fn holds(
        self,
        draft: &mut Draft<'_>,
        item: Option<&Item>,
        word: &[u8],
    ) -> Result<bool, Reply> {
        draft.charge(word.len());
        let is_same = match (item, self) {
            (None, _) => false,
            (Some(item), Self::SameValue | Self::OtherValue) => item.string().equals(word),
            (Some(item), _) if word.len() == DIGEST_DIGITS => is(word, &digest_of(draft, item)?),
            _ => return Err(Reply::fixed_error("ERR must be exactly 16 hexadecimal characters")),
        };
        Ok(is_same == matches!(self, Self::SameValue | Self::SameDigest))
    }
}

/// XXH3-64, which clients also compute themselves.
pub(super) fn digest_of(draft: &mut Draft<'_>, item: &Item) -> Result<String, Reply> {
    draft.spend(item.string().len())?;
    let mut hasher = Xxh3Default::new();
    item.string().parts(0..usize::MAX).for_each(|part| hasher.update(part));
    Ok(format!("{:0DIGEST_DIGITS$x}", hasher.digest()))
}
