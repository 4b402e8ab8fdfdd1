//! Tests that the lists of exempt files and test modules in `.ci` contain only valid entries.

use std::fs;
use std::path::Path;
use std::process::Command;

use support::{has, skipped};

use crate::{ROOT, outcome};

/// The release whose files are exempt.
const RELEASE: &str = "a4e95f79";

#[test]
fn only_released_files_are_exempt_from_lints() {
    let what = "the list of files that are exempt from lints";
    if !has(&["git"], what) {
        return;
    }
    let mut git = Command::new("git");
    let (is_known, old) = outcome(git.args(["ls-tree", "-r", "--name-only", RELEASE]));
    if !is_known {
        return skipped(what, old.trim(), "Clone the repository with its history");
    }
    let list = fs::read_to_string(Path::new(ROOT).join(".ci/lint-exempt.txt")).unwrap();
    for name in list.lines().filter(|line| !line.starts_with('#')) {
        // The release had the scripts of the scenarios one folder higher.
        let then = name.replace("benches/scenarios/", "benches/");
        assert!(old.lines().any(|line| line == then), "{name} is new, so it must pass the lints");
    }
}

/// Otherwise a module with a new name would move from one script to the other unnoticed.
#[test]
fn modules_listed_in_suites_sh_exist() {
    let read = |path| fs::read_to_string(Path::new(ROOT).join(path)).unwrap();
    let suites = read("tests/faults/main.rs") + &read("tests/shipping/main.rs");
    let lists = read(".ci/suites.sh");
    let words = lists.split([' ', '\n', '(', ')']);
    let modules = Vec::from_iter(words.filter_map(|word| word.strip_suffix("::")));
    assert!(!modules.is_empty());
    for module in modules {
        assert!(suites.contains(&format!("mod {module};")), "there is no module {module}");
    }
}
