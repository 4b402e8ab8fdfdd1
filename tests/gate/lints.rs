//! Tests which files `.ci/lint` checks and which linter it uses for each.

use std::process::Command;

use crate::{Repository, outcome};
use support::has;

const UNQUOTED: &str = "cd $1\n";
const UNUSED_IMPORT: &str = "import os\n";
const MISTYPED_PYTHON: &str = "number: int = \"one\"\n";
const UNDEFINED: &str = "nowhere();\n";
const MISTYPED_JAVASCRIPT: &str = "export const sum = Math.abs(\"one\");\n";

#[test]
fn lint_selects_tools_by_extension_or_shebang() {
    let tools = ["git", "python3", "shellcheck", "ruff", "mypy", "eslint", "tsc"];
    if !has(&tools, "the lints of scripts") {
        return;
    }
    // Each file, with its first line, its text and the tool that must complain.
    let files = [
        ("new.sh", "# shellcheck shell=sh\n", UNQUOTED, Some("shellcheck")),
        ("tests/a script", "#!/bin/sh -e\n", UNQUOTED, Some("shellcheck")),
        ("tests/new.py", "", UNUSED_IMPORT, Some("ruff")),
        ("tool", "#!/usr/bin/env -S python3 -B\n", MISTYPED_PYTHON, Some("mypy")),
        ("tests/node", "#!/usr/bin/env node\n", UNDEFINED, Some("eslint")),
        ("web/new.mjs", "", MISTYPED_JAVASCRIPT, Some("tsc")),
        ("tests/untyped.py", "", MISTYPED_PYTHON, None),
        ("tests/untyped.mjs", "", MISTYPED_JAVASCRIPT, None),
        ("old.py", "", UNUSED_IMPORT, None),
        ("notes.txt", "", UNQUOTED, None),
    ];
    let repository = Repository::with(&["lint", "eslint.config.mjs"]);
    repository.write(".gitignore", ".ci\ntarget\n");
    repository.write(".ci/lint-exempt.txt", "# A comment.\nold.py\ngone.py\n");
    let mut expected = vec!["gone.py is gone: remove it from .ci/lint-exempt.txt".to_owned()];
    for (name, first, text, tool) in files {
        repository.write(name, &format!("{first}{text}"));
        expected.extend(tool.map(|tool| format!("{name}: {tool}")));
    }
    assert!(outcome(Command::new("git").arg("init").current_dir(repository.path())).0);
    let lint = repository.path().join(".ci/lint");
    let (has_passed, printed) = outcome(Command::new(lint).current_dir(repository.path()));
    let mut failed: Vec<_> =
        printed.lines().filter_map(|line| line.strip_prefix("!! FAILED ")).collect();
    failed.sort_unstable();
    expected.sort_unstable();
    assert!(!has_passed && failed == expected, "{printed}");
}
