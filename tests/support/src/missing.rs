//! What a machine lacks for a test.

use std::fmt::Display;
use std::io::Write;

/// Says that a part of a test is left out, because of `why`, and the remedy. It is seen even if the
/// test passes: a macro's text is not. With `CI=true`, the test fails instead.
pub fn skipped(what: &str, why: impl Display, remedy: &str) {
    let said = format!("\n!! SKIPPED: {what} ({why}).\n!! {remedy}.\n");
    let is_strict = std::env::var("CI").is_ok_and(|ci| ci == "true");
    assert!(!is_strict, "with CI=true, nothing may be left out:{said}");
    let _ = writeln!(std::io::stderr(), "{said}");
}

/// Whether all these programs are installed. If not, `what` is [`skipped`].
pub fn has(programs: &[&str], what: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_here = |name: &&str| std::env::split_paths(&path).any(|dir| dir.join(name).is_file());
    let missing: Vec<_> = programs.iter().copied().filter(|name| !is_here(name)).collect();
    if !missing.is_empty() {
        let why = format!("not installed: {}", missing.join(", "));
        skipped(what, why, "Install that, or run `.ci/install && source .ci/path.sh`");
    }
    missing.is_empty()
}
