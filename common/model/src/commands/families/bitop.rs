//! `BITOP`, which combines strings bit by bit. A shorter source counts as padded with zeros.

use bytes::Bytes;
use collections::types::StringView;

use super::strings::{expect_string, value_of};
use crate::commands::arguments::is_keyword;
use crate::commands::draft::{CommandResult, Draft, Item, Reply};
use crate::commands::errors::SYNTAX_ERROR;
use crate::item::ItemType;

/// The rule that decides which bits are set in the result.
#[derive(Clone, Copy)]
enum Operator {
    And,
    Or,
    Xor,
    Not,
    /// The bits that are set in the first source and in no other.
    Diff,
    /// The bits that are set in some other source, but not in the first.
    Diff1,
    /// The bits that are set in the first source and in some other.
    AndOr,
    /// The bits that are set in exactly one source.
    One,
}

const OPERATORS: [(&str, Operator); 8] = [
    ("and", Operator::And),
    ("or", Operator::Or),
    ("xor", Operator::Xor),
    ("not", Operator::Not),
    ("diff", Operator::Diff),
    ("diff1", Operator::Diff1),
    ("andor", Operator::AndOr),
    ("one", Operator::One),
];

impl Operator {
    /// Parses an operator, and checks that it accepts this number of sources.
    fn parse(arg: &[u8], sources: usize) -> Result<Operator, Reply> {
        let found = OPERATORS.into_iter().find(|(name, _)| is_keyword(arg, name));
        let (name, operator) = found.ok_or(SYNTAX_ERROR)?;
        let required = match operator {
            Operator::Not if sources > 1 => "a single source key",
            Operator::Diff | Operator::Diff1 | Operator::AndOr if sources < 2 => {
                "at least two source keys"
            }
            _ => return Ok(operator),
        };
        let name = name.to_ascii_uppercase();
        Err(Reply::error(format!("ERR BITOP {name} must be called with {required}.")))
    }

    /// Computes a result of `length` bytes. There must be at least one source.
    fn apply(self, sources: &[StringView<'_>], length: usize) -> Vec<u8> {
        let others = || fold(vec![0; length], &sources[1..], |any, next| any | next);
        let first = &sources[..1];
        match self {
            Operator::And => fold(vec![0xff; length], sources, |all, next| all & next),
            Operator::Or => fold(vec![0; length], sources, |any, next| any | next),
            Operator::Xor => fold(vec![0; length], sources, |odd, next| odd ^ next),
            Operator::Not => fold(vec![0; length], first, |_, first| !first),
            Operator::Diff => fold(others(), first, |others, first| first & !others),
            Operator::Diff1 => fold(others(), first, |others, first| others & !first),
            Operator::AndOr => fold(others(), first, |others, first| others & first),
            Operator::One => exactly_one(sources, length),
        }
    }
}

/// Combines each source into `result`, byte by byte.
fn fold(
    mut result: Vec<u8>,
    sources: &[StringView<'_>],
    combine: impl Fn(u8, u8) -> u8,
) -> Vec<u8> {
    for source in sources {
        let mut at = 0;
        for part in source.parts(0..result.len()) {
            for (output, input) in result[at..].iter_mut().zip(part) {
                *output = combine(*output, *input);
            }
            at += part.len();
        }
        result[at..].iter_mut().for_each(|output| *output = combine(*output, 0));
    }
    result
}

/// Computes `BITOP ONE`. `seen` holds the bits that are set in any source so far, and `once` holds
/// those that are set in exactly one.
fn exactly_one(sources: &[StringView<'_>], length: usize) -> Vec<u8> {
    let mut once = vec![0; length];
    let mut seen = vec![0; length];
    for source in sources {
        let mut at = 0;
        for part in source.parts(0..length) {
            for ((once, seen), input) in once[at..].iter_mut().zip(&mut seen[at..]).zip(part) {
                *once = *once & !input | input & !*seen;
                *seen |= input;
            }
            at += part.len();
        }
    }
    once
}

/// `BITOP operator destination key...`
pub(super) fn bitop(draft: &mut Draft<'_>, args: &[Bytes]) -> CommandResult {
    let target = &args[2];
    let keys = &args[3..];
    let operator = Operator::parse(&args[1], keys.len())?;
    let mut items = Vec::new();
    for key in keys {
        items.push(expect_string(draft.read(key))?);
        // `read` charges the transaction's work budget but cannot fail. Spending 0 adds no cost,
        // and stops the command if the budget is exceeded.
        draft.spend(0)?;
    }
    let sources: Vec<_> = items.iter().map(value_of).collect();
    let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    if length == 0 {
        draft.delete(target);
        return Ok(Reply::Integer(0));
    }
    draft.check(target, length)?;
    draft.spend(length.saturating_mul(sources.len()))?;
    let result = Item::new(ItemType::String, operator.apply(&sources, length));
    draft.put_and_notify("set", target, result).map(|()| Reply::count(length))
}
