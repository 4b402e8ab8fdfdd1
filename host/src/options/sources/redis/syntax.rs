//! Checks the values of a directive. No error repeats one, as that may be a password.

use model::settings::directives::catalog::{self, Handling};
use model::settings::directives::{REDACTED, syntax};

use super::{Directive, flag};
use crate::output::CommandResult;

const FOLDED: &str = "its value has another directive in it: give each its own word or line";

/// Returns the values as `CONFIG GET` shows them, without a password.
pub(super) fn check(directive: &Directive) -> CommandResult<String> {
    let name = &directive.name;
    if matches!(catalog::find(name), Some(Handling::Only(..))) {
        return Ok(directive.values.join(" "));
    }
    if catalog::is_among(name, catalog::PASSWORDS) {
        return Ok(if directive.value()?.is_empty() { "" } else { REDACTED }.to_owned());
    }
    let is_directive =
        |word: &str| flag(word).is_some() || word.eq_ignore_ascii_case("requirepass");
    if directive.words().skip(1).any(is_directive) {
        return Err(directive.error(FOLDED));
    }
    let values = Vec::from_iter(directive.values.iter().map(String::as_str));
    syntax::check(name, &values).map_err(|why| directive.error(&why))
}
