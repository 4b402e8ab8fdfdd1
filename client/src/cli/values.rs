//! Parses option values, for `client` and `store`.

use std::ffi::OsString;
use std::time::Duration;

use base::input;

/// Parses a time such as `500ms`, `5s`, `1.5m`, `2h` or `1d`. A day has 24 hours. Only 0 needs no
/// unit.
///
/// # Errors
/// The text is not a time, or is longer than a year.
pub fn duration(text: &str) -> Result<Duration, String> {
    input::duration(text)
}

/// Turns `-lbip` into `--lbip`, for the options that may have a single dash, in upper or lower
/// case. Words after `--` do not change.
pub fn double_dashes(known: &[&str], words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut is_literal = false;
    let words = words.into_iter().map(|word| {
        is_literal |= word == "--";
        let option = word.to_str().filter(|_| !is_literal).and_then(|text| {
            let text = text.strip_prefix("--").or_else(|| text.strip_prefix('-'))?;
            let name = text.split('=').next()?;
            let known = known.iter().find(|known| known.eq_ignore_ascii_case(name))?;
            Some(format!("--{known}{}", &text[name.len()..]))
        });
        option.map_or(word, OsString::from)
    });
    words.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_the_first_version_may_have_one_dash() {
        let words = ["-key=a", "-lbIp", "x", "--lbip", "-5", "-raw", "-I", "--", "-key"];
        let normal = double_dashes(&["lbip", "key"], words.map(OsString::from));
        assert_eq!(normal, ["--key=a", "--lbip", "x", "--lbip", "-5", "-raw", "-I", "--", "-key"]);
    }
}
