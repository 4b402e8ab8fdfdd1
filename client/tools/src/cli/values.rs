//! Option parsing shared by the `client` and `store` commands.

use std::ffi::OsString;
use std::time::Duration;

use base::input;

/// Parses a duration such as `500ms`, `5s`, `1.5m`, `2h` or `1d`, where a day is 24 hours. Every
/// value except 0 needs a unit.
///
/// # Errors
/// Fails if the text is not a duration or exceeds one year.
pub fn duration(text: &str) -> Result<Duration, String> {
    input::duration(text)
}

/// Rewrites the `known` options to their double-dash form, for example `-lbip` to `--lbip`,
/// ignoring case. Arguments after `--` are left unchanged.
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
