//! Merges all mutants into one source tree. Each function that a patch changes gets a second body,
//! which runs when that bug is enabled:
//!
//! ```text
//! fn vote_floor(&self) -> Position {
//!     if crate::has_bug("floor-forgotten") {
//!         ...                                   as the patch leaves it
//!     } else {
//!         ...                                   as it is in the tree
//!     }
//! }
//! ```
//!
//! A single build can then be used to search for every bug. This matters because a build takes
//! minutes, while most searches take seconds.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::patch::{Changed, Mutant};

/// The environment variable with the name of the bug to switch on.
pub(super) const VARIABLE: &str = "SIMULATED_BUG";

/// Makes all `mutants` of the tree at `root`, each behind its switch. Returns the changed files.
///
/// # Errors
/// The patch that does not apply, or that changes more than what functions do.
pub(super) fn with_switches(root: &Path, mutants: &[Mutant]) -> Result<Changed, String> {
    let mut versions: BTreeMap<String, Vec<(&str, String)>> = BTreeMap::new();
    for mutant in mutants {
        for (path, text) in mutant.apply(root)? {
            versions.entry(path).or_default().push((&mutant.name, text));
        }
    }
    let read = |path: &str| {
        fs::read_to_string(root.join(path)).map_err(|error| format!("{path}: {error}"))
    };
    let mut changed = Changed::new();
    for (path, versions) in &versions {
        let text = merge(&read(path)?, versions)
            .map_err(|name| format!("{name} changes more of {path} than bodies of functions"))?;
        changed.insert(path.clone(), text);
    }
    for path in versions.keys() {
        let (folder, _) = path.split_once("/src/").ok_or("a patch must change a crate")?;
        let top = format!("{folder}/src/lib.rs");
        let text = changed.get(&top).map_or_else(|| read(&top), |text| Ok(text.clone()))?;
        if !text.ends_with(&switch()) {
            changed.insert(top, text + &switch());
        }
    }
    Ok(changed)
}

/// The function behind all switches of a crate. The core of Raft has no standard library otherwise.
fn switch() -> String {
    format!(
        "
pub(crate) fn has_bug(name: &str) -> bool {{
    extern crate std;
    static BUG: std::sync::LazyLock<Option<std::string::String>> =
        std::sync::LazyLock::new(|| std::env::var({VARIABLE:?}).ok());
    BUG.as_deref() == Some(name)
}}
"
    )
}

/// Adds the bodies of functions in which `versions` differ from `text`. Otherwise returns the name
/// of the version that differs elsewhere.
fn merge<'a>(text: &str, versions: &[(&'a str, String)]) -> Result<String, &'a str> {
    let before = pieces(text);
    let mut merged: Vec<String> = before.iter().map(|piece| (*piece).to_owned()).collect();
    for (name, version) in versions {
        let after = pieces(version);
        if after.len() != before.len() {
            return Err(name);
        }
        for (at, (after, before)) in after.iter().zip(&before).enumerate() {
            let is_body = at % 2 == 1;
            if after != before && is_body {
                let others = &merged[at];
                merged[at] =
                    format!("if crate::has_bug({name:?}) {{\n{after}}} else {{\n{others}}}\n");
            } else if after != before {
                return Err(name);
            }
        }
    }
    Ok(merged.concat())
}

/// Cuts a formatted file at the bodies of its functions. Every second piece is a body.
fn pieces(text: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut from = 0;
    let mut end = 0;
    // The indentation of the function in whose head or body a line is.
    let mut head = None;
    let mut body = None;
    for line in text.split_inclusive('\n') {
        let start = end;
        let code = line.trim();
        end += line.len();
        let indentation = line.len() - line.trim_start().len();
        if body.is_some() {
            if code == "}" && body == Some(indentation) {
                pieces.push(&text[from..start]);
                (from, body) = (start, None);
            }
            continue;
        }
        if code.starts_with("fn ") || code.starts_with("pub") && code.contains(" fn ") {
            head = Some(indentation);
        }
        if code.ends_with('{') && head.is_some() {
            pieces.push(&text[from..end]);
            (from, body, head) = (end, head, None);
        } else if code.ends_with(';') || code.ends_with('}') {
            head = None;
        }
    }
    pieces.push(&text[from..]);
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: &str = "\
/// Has a fn.
pub(crate) trait Bound {
    fn bound(&self) -> usize;
}

impl Bound for Queue {
    fn bound(
        &self,
    ) -> usize {
        if self.small {
            1
        } else {
            2
        }
    }
}

fn nothing() {}
";

    #[test]
    fn pieces_alternates_between_other_code_and_function_bodies() {
        let pieces = pieces(CODE);
        assert_eq!(pieces.len(), 3);
        assert!(
            pieces[1].starts_with("        if self.small") && pieces[1].ends_with("2\n        }\n")
        );
        assert_eq!(pieces.concat(), CODE);
    }

    #[test]
    fn merge_adds_a_body_per_mutant_and_rejects_signature_changes() {
        let versions = [("one", CODE.replace('1', "3")), ("two", CODE.replace('2', "4"))];
        let merged = merge(CODE, &versions).unwrap();
        for part in ["has_bug(\"one\")", "has_bug(\"two\")", " 1\n", " 2\n", " 3\n", " 4\n"] {
            assert!(merged.contains(part), "{merged}");
        }
        let other_head = [("head", CODE.replace("usize", "u8"))];
        assert_eq!(merge(CODE, &other_head), Err("head"));
    }
}
