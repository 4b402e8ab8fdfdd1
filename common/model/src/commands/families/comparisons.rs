//! Conditions on the value of a string: Valkey's `DELIFEQ`, Redis's `DELEX`, and options of `SET`.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3Default;

use super::strings::string;
use crate::commands::arguments::is;
use crate::commands::draft::{Answer, Draft, Item, Reply};
use crate::commands::errors::wrong_arity;
use crate::commands::keys::ONE_KEY;
use crate::commands::spec::{FAST, FORMAT_3, Spec, since};
use crate::operation::ItemType;

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("delifeq", 3, ONE_KEY, delifeq).with(FAST | FORMAT_3),
    Spec::write("delex", -2, ONE_KEY, delex).with(FAST | since(5)),
    Spec::read("digest", 2, ONE_KEY, digest).with(FAST | since(5)),
];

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
fn digest_of(draft: &mut Draft<'_>, item: &Item) -> Result<String, Reply> {
    draft.spend(item.string().len())?;
    let mut hasher = Xxh3Default::new();
    item.string().parts(0..usize::MAX).for_each(|part| hasher.update(part));
    Ok(format!("{:0DIGEST_DIGITS$x}", hasher.digest()))
}

fn digest(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let Some(item) = string(draft.read(&words[1]))? else { return Ok(Reply::Nil) };
    digest_of(draft, &item).map(Reply::bulk)
}

fn delifeq(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    let old = string(draft.get(&words[1]))?;
    let holds = Comparison::SameValue.holds(draft, old.as_ref(), &words[2])?;
    Ok(Reply::count(holds && draft.delete(&words[1])))
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
fn delex(draft: &mut Draft<'_>, words: &[Bytes]) -> Answer {
    const NO_STRING: Reply =
        Reply::fixed_error("ERR Key should be of string type if conditions are specified");
    const UNKNOWN: Reply =
        Reply::fixed_error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let holds = match (&words[2..], draft.get(&words[1])) {
        ([], _) => true,
        ([_, _], None) => false,
        ([_, _], Some(item)) if item.item_type != ItemType::String => return Err(NO_STRING),
        ([option, word], Some(item)) => {
            Comparison::of_option(option).ok_or(UNKNOWN)?.holds(draft, Some(&item), word)?
        }
        _ => return Err(wrong_arity("delex")),
    };
    Ok(Reply::count(holds && draft.delete(&words[1])))
}
