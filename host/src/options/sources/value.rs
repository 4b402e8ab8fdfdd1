//! Checks a value from a variable or a file as the command line would.

use std::ffi::{OsStr, OsString};

use clap::builder::Resettable::Reset;
use clap::{Arg, ArgAction, Command};

/// Returns the value as the command line takes it, or why `option` cannot have it.
pub(super) fn check(option: &Arg, text: &OsStr) -> Result<OsString, String> {
    let long = option.get_long().unwrap_or_default();
    if matches!(option.get_action(), ArgAction::SetTrue) || option.is_require_equals_set() {
        return base::input::boolean(&text.to_string_lossy()).map(|is| is.to_string().into());
    }
    if text.to_string_lossy().contains(char::is_control) {
        return Err(format!("the value of --{long} has a line end or another control character"));
    }
    let alone = option.clone().requires(Reset).conflicts_with(Reset);
    let mut word = OsString::from(format!("--{long}="));
    word.push(text);
    match Command::new("store").no_binary_name(true).arg(alone).try_get_matches_from([word]) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => {
            let error = error.to_string();
            let why = error.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
            Err(why.lines().map(str::trim).collect::<Vec<_>>().join(" "))
        }
    }
}

/// The one of `known` that `wrong` may be a misspelling of.
pub(super) fn meant<'a>(wrong: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let near = known.map(|known| (strsim::damerau_levenshtein(wrong, known), known));
    near.filter(|(slips, known)| *slips <= 2 && slips * 4 <= known.len()).min().map(|(_, it)| it)
}
