//! The value types of directives. Error messages never quote a value, because it could be a
//! password.

use super::{REDACTED, client_limits};

/// The type of a directive's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Syntax {
    /// Any single value.
    Text,
    /// A secret that is never displayed.
    Password,
    /// A path, which may be relative to `dir`.
    Path,
    /// The name of a file or directory inside `dir`.
    FileName,
    /// `yes` or `no`.
    YesNo,
    /// A number, with a unit if it is a size.
    Number,
    /// A size, as parsed by [`bytes()`].
    Bytes,
    /// A size of at least this many bytes.
    BytesFrom(u64),
    /// See [`BytesOrPercent`](super::BytesOrPercent).
    BytesOrPercent,
    /// See [`OutputLimits`](super::OutputLimits).
    OutputLimits,
    /// A whole number of seconds.
    Seconds,
    /// An integer within these inclusive bounds.
    Between(i64, i64),
    /// One of these space-separated keywords.
    OneOf(&'static str),
    /// Integers in groups of this size.
    Numbers(usize),
    /// A list of numbers and of these space-separated keywords.
    ListOf(&'static str),
    /// Any number of arbitrary values.
    List,
}

impl Syntax {
    /// Validates a directive's values as Redis does, and returns them in the form that `CONFIG GET`
    /// shows.
    ///
    /// # Errors
    /// Returns advice on what to write instead.
    pub fn check(self, values: &[&str]) -> Result<String, String> {
        use Syntax::*;
        let words = Vec::from_iter(values.iter().flat_map(|value| value.split_whitespace()));
        let is_one_of = |word: &str, keywords: &str| {
            keywords.split(' ').any(|it| it.eq_ignore_ascii_case(word))
        };
        let normalize =
            |word: &str| bytes(word).map_or_else(|| word.to_ascii_lowercase(), |it| it.to_string());

        // Arms that accept the value, or delegate to another syntax, return early. The others
        // evaluate to the error message.
        Err(match (self, values) {
            (YesNo, _) => return OneOf("yes no").check(values),
            (Seconds, _) => return Between(0, i32::MAX.into()).check(values),
            (OutputLimits, _) => {
                return Ok(words.join(" ").parse::<client_limits::OutputLimits>()?.to_string());
            }
            (BytesOrPercent, [value]) => {
                return Ok(value.parse::<client_limits::BytesOrPercent>()?.to_string());
            }
            (BytesFrom(min), [value]) => match bytes(value) {
                Some(bytes) if bytes >= min => return Ok(bytes.to_string()),
                Some(_) => format!("argument must be between {min} and {} inclusive", i64::MAX),
                None => "argument must be a memory value".to_owned(),
            },
            (Numbers(group), _)
                if !words.len().is_multiple_of(group)
                    || words.iter().any(|it| it.parse::<i64>().is_err()) =>
            {
                format!("write whole numbers, {group} at a time")
            }
            (ListOf(keywords), _)
                if !words.iter().all(|it| is_number(it) || is_one_of(it, keywords)) =>
            {
                "one of its values is not known".to_owned()
            }
            (Numbers(_) | ListOf(_) | List, _) => {
                return Ok(Vec::from_iter(words.into_iter().map(normalize)).join(" "));
            }
            (FileName, [value]) if value.contains('/') || is_one_of(value, ". ..") => {
                "write a name, not a path".to_owned()
            }
            (Number, [value]) if !is_number(value) => "write a number".to_owned(),
            (Bytes, [value]) if bytes(value).is_none() => "write it like 256mb or 2gb".to_owned(),
            (Between(min, max), [value])
                if !value.parse().is_ok_and(|it| (min..=max).contains(&it)) =>
            {
                format!("argument must be between {min} and {max} inclusive")
            }
            (OneOf(keywords), [value]) if !is_one_of(value, keywords) => {
                format!("write {}", keywords.replace(' ', " or "))
            }
            (Password, [value]) if !value.is_empty() => return Ok(REDACTED.to_owned()),
            (Text | Password | Path | FileName, [value]) => return Ok((*value).to_owned()),
            (Number | Bytes | Between(..) | OneOf(_), [value]) => return Ok(normalize(value)),
            _ => "it takes one value: put a value with spaces in quotes".to_owned(),
        })
    }

    /// Returns whether the value consists of several arguments in redis.conf.
    pub fn is_list(self) -> bool {
        matches!(self, Syntax::Numbers(_) | Syntax::ListOf(_) | Syntax::List | Syntax::OutputLimits)
    }
}

/// Parses a size in Redis's units: `1k` is 1000 bytes, and `1kb` is 1024.
pub fn bytes(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let unit_bytes = match &*unit.to_ascii_lowercase() {
        "" | "b" => 1,
        "k" => 1000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "kb" => 1 << 10,
        "mb" => 1 << 20,
        "gb" => 1 << 30,
        _ => return None,
    };
    digits.parse::<i64>().ok()?.checked_mul(unit_bytes).map(i64::unsigned_abs)
}

/// Returns whether `word` is a finite number, optionally followed by a size unit or `%`.
fn is_number(word: &str) -> bool {
    let digits = word.trim_end_matches(|it: char| "kmgb%".contains(it.to_ascii_lowercase()));
    digits.parse::<f64>().is_ok_and(f64::is_finite)
}
