//! Checks that knowledge of formats below `OLDEST_PEER` stays in the modules that open stored data.

use model::version::OLDEST_PEER;

use super::{assert_none, product, sources};

/// The modules that may name old formats.
pub(super) const LEGACY: [&str; 3] =
    ["server/state/src/semantics.rs", "server/storage/src/legacy", "host/src/data_dir/legacy"];

/// Modules whose `version` is that of RDB files or of RESP.
pub(super) const FOREIGN: [&str; 2] = ["common/rdb/", "server/script/src/libraries/redis.rs"];

/// The only exception. memcached's rules lie in the model, which cannot import `Semantics`.
const EXCEPTION: &str = "let is_exact = version > FIRST_FORMAT;";

/// The names of variables, fields and functions that hold a format.
const NAMES: &[&str] = &["version", "format", "newest", "newest_format", "origin", "since"];

/// Splits code into comparison operators and paths like `stamp.version`. Parentheses and spaces are
/// dropped, and every other character is a token of its own.
fn tokens(code: &str) -> Vec<&str> {
    let class = |c: u8| (c.is_ascii_alphanumeric() || b"_.".contains(&c), b"<>=!".contains(&c));
    let runs =
        code.as_bytes().chunk_by(|a, b| class(*a) == class(*b) && class(*a) != (false, false));
    let runs = runs.filter_map(|run| str::from_utf8(run).ok());
    runs.filter(|run| !matches!(*run, " " | "(" | ")")).collect()
}

/// Returns whether a line of code tests for an old format, or writes one. A comparison with
/// `OLDEST_PEER` as a number counts too, because it distinguishes the formats before it.
fn names_old_format(line: &str) -> bool {
    // Tokenizing is slow in a debug build, so skip the lines that contain none of the names.
    if !NAMES.iter().any(|name| line.contains(name)) {
        return false;
    }
    let is_name = |token: &str| token.rsplit('.').next().is_some_and(|it| NAMES.contains(&it));
    let is_number = |token: &str| token.parse().is_ok_and(|it| (1..=OLDEST_PEER).contains(&it));
    let is_old = |token: &str| token == "FIRST_FORMAT" || is_number(token);
    let tokens = tokens(line.split("//").next().unwrap_or(""));
    let has_flag = tokens.array_windows().any(|&[name, value]| name == "since" && is_old(value));
    has_flag
        || tokens.array_windows().any(|&[left, operator, right]| match operator {
            "<" | "<=" | ">" | ">=" | "==" | "!=" => {
                (is_name(left) && is_old(right)) || (is_old(left) && is_name(right))
            }
            ":" | "=" => is_name(left) && is_number(right),
            _ => false,
        })
}

/// Returns whether `line` declares the old format that introduced a feature. `doc` is the comment
/// before it.
fn declares_old_gate(doc: &str, line: &str) -> bool {
    let value = line.split_once(": u32 = ").and_then(|it| it.1.strip_suffix(';')?.parse().ok());
    value.is_some_and(|value: u32| value <= OLDEST_PEER)
        && ["first version", "first format"].iter().any(|words| doc.contains(words))
}

/// Returns the numbers of the lines that break the rule, counted from 1.
fn violations(lines: &[String]) -> Vec<usize> {
    let mut doc = String::new();
    let mut found = Vec::new();
    for (number, line) in product(lines) {
        let line = line.trim();
        if line.starts_with("///") {
            doc += line;
            continue;
        }
        if (names_old_format(line) && line != EXCEPTION) || declares_old_gate(&doc, line) {
            found.push(number + 1);
        }
        doc.clear();
    }
    found
}

#[test]
fn only_legacy_modules_name_old_formats() {
    let mut found = Vec::new();
    for (name, lines) in sources() {
        let is_test = name.ends_with("tests.rs") || name.split('/').any(|part| part == "tests");
        if !is_test && !LEGACY.iter().chain(&FOREIGN).any(|room| name.starts_with(room)) {
            let show = |number: usize| format!("{name}:{number}: {}", lines[number - 1].trim());
            found.extend(violations(&lines).into_iter().map(show));
        }
    }
    assert_none(&format!("old formats belong in {}", LEGACY.join(", ")), &found);
}

#[test]
fn rule_finds_old_formats_and_ignores_current_ones() {
    let count = |code: &str| violations(&Vec::from_iter(code.lines().map(str::to_owned))).len();
    for code in [
        "if stamp.version >= 2 {",
        "draft.version() < 8",
        "7 <= hello.versions.newest",
        "version > FIRST_FORMAT && is_exact",
        "Stamp { version: 4, ..stamp }",
        "stamp.version = 7;",
        ".with(FAST | since(5))",
        "/// The first version with lists,\n/// and sets.\npub const LISTS: u32 = 4;",
    ] {
        assert_eq!(count(code), 1, "{code}");
    }
    for code in [
        "stamp.version < OLDEST_PEER",
        "settings.version() > 0",
        "Position { version: FIRST_FORMAT }",
        ".with(FAST | since(99))",
        "let conversion = 2; // version < 3",
        "/// The first version with lists.\npub const LISTS: u32 = 99;",
        "/// The number of attempts.\nconst ATTEMPTS: u32 = 4;",
        "mod tests {\nassert!(version == 1);",
    ] {
        assert_eq!(count(code), 0, "{code}");
    }
}
