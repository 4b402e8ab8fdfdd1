//! Checks repository rules that the compiler does not enforce, such as the direction of imports and
//! the absence of leftovers, banned calls and files outside the documented directories.
//!
//! In these checks, a *room* is a directory or module to which a rule applies.

#[path = "simulator/src/mutants/patch.rs"]
#[expect(unreachable_pub, reason = "the simulator exports it")]
mod patch;

#[path = "tidy/api.rs"]
mod api;
#[path = "tidy/formats.rs"]
mod formats;
#[path = "tidy/imports.rs"]
mod imports;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use patch::Mutant;

/// Leftovers that must not be committed. They are written in pieces, so that this file does not
/// find itself.
const LEFTOVERS: &[&[&str]] = &[
    &["to", "do!("],
    &["unimple", "mented!("],
    &["db", "g!("],
    &["#[ig", "nore"],
    &["FIX", "ME"],
    &["TO", "DO"],
    &["XX", "X"],
];

/// Calls that a room promises to do without, and why.
const BANNED: &[Ban] = &[
    Ban {
        room: "server/raft/src/",
        calls: &["std::", "tokio", "Instant::now", "SystemTime", "HashMap", "println!"],
        why: "the core is pure: inputs in, outputs out, the same on every run",
    },
    Ban {
        room: "server/state/src/",
        calls: &["SystemTime", "Instant::now", "std::fs", "std::net", "tokio::"],
        why: "applying an entry must give the same on every server: time is the entry's",
    },
    Ban {
        room: "server/replica/src/requests/",
        calls: &["SystemTime", "Instant::now", "std::fs", "TcpStream", "UdpSocket", "tokio::net"],
        why: "the driver stays free of IO, so that every layout of threads remains possible",
    },
    Ban {
        room: "server/replica/src/control/",
        calls: &[
            "SystemTime",
            "Instant::now",
            "std::fs",
            "std::thread",
            "TcpStream",
            "UdpSocket",
            "tokio::",
            "rand::",
        ],
        why: "the loop of a server is free of devices: the simulator runs it, too",
    },
    Ban {
        room: "common/protocol/src/",
        calls: &["std::fs", "TcpStream", "UdpSocket", "tokio::", "Instant::now", "SystemTime"],
        why: "the codec is pure: bytes in, requests out",
    },
    Ban {
        room: "common/model/src/",
        calls: &["std::fs", "TcpStream", "UdpSocket", "Instant::now", "SystemTime"],
        why: "the model is pure",
    },
    Ban {
        room: "lb/src/balancer/",
        calls: &["std::fs", "tokio::", "Instant::now", "SystemTime", "rand::"],
        why: "what the load balancer decides is a state machine without IO",
    },
    planted("server/"),
    planted("lb/"),
    planted("common/"),
    planted("client/"),
    planted("web/"),
    planted("embed/"),
    planted("config/"),
    planted("host/"),
    planted("src/"),
    Ban {
        room: "server/",
        calls: &["mmap", "io_uring", "rustix", "tokio::fs"],
        why: "all file access goes through std::fs, so that every write and sync can be seen",
    },
    through_files("server/src/"),
    through_files("server/replica/src/"),
    through_files("server/tools/src/"),
    through_files("server/storage/src/"),
];

const fn through_files(room: &'static str) -> Ban {
    let why = "files are reached through storage::files, where tests put faults and a journal";
    Ban { room, calls: &["std::fs", "std::os::unix::fs", "fs::File", "OpenOptions"], why }
}

/// Bugs that tests have to find are patches, so the product has no code for them.
const fn planted(room: &'static str) -> Ban {
    let why = "bugs that tests have to find are patches: tests/simulator/mutants";
    Ban { room, calls: &["PlantedBug", "planted"], why }
}

/// Rooms that a ban does not concern: where, and how the ban's reason begins.
const FREE: &[(&str, &str)] = &[
    // It is what the others go through.
    ("server/storage/src/files/", "files are reached through storage::files"),
];

/// The maximum number of lines in the README, which is about two screens.
const README_LINES: usize = 140;

struct Ban {
    room: &'static str,
    calls: &'static [&'static str],
    why: &'static str,
}

/// Where files may lie; see docs/internals/architecture.md.
const ROOMS: &[&str] = &[
    "src/bin/client.rs",
    "src/bin/store/",
    "common/",
    "server/",
    "lb/",
    "client/",
    "embed/",
    "config/",
    "host/",
    "web/",
    "tests/",
    "benches/",
    "packaging/",
    "docs/",
    ".ci/",
    ".cargo/",
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "Cargo.toml",
    "Cargo.lock",
    "rustfmt.toml",
    ".gitignore",
];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// All files of the repository, relative to its root: those that Git tracks. In a copy without Git,
/// those in the rooms.
fn files() -> Vec<(String, PathBuf)> {
    let root = &root();
    let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(root).output();
    let tracked = String::from_utf8(listed.map_or_default(|it| it.stdout)).unwrap();
    let names = match tracked.is_empty() {
        true => ROOMS.to_vec(),
        false => tracked.split_terminator('\0').collect(),
    };
    let mut paths: Vec<_> = names.iter().map(|name| root.join(name)).collect();
    let mut files = Vec::new();
    while let Some(path) = paths.pop() {
        if path.is_file() {
            files.push((path.strip_prefix(root).unwrap().display().to_string(), path));
        } else if path.is_dir() && !path.ends_with("target") {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        }
    }
    files.sort();
    files
}

/// Rust files with their lines.
fn sources() -> Vec<(String, Vec<String>)> {
    let rust = files().into_iter().filter(|(name, _)| name.ends_with(".rs"));
    rust.map(|(name, path)| (name, lines(&path))).collect()
}

fn lines(path: &Path) -> Vec<String> {
    fs::read_to_string(path).unwrap().lines().map(str::to_owned).collect()
}

fn assert_none(what: &str, found: &[String]) {
    assert!(found.is_empty(), "{what}:\n{}", found.join("\n"));
}

#[test]
fn sources_contain_no_leftovers() {
    let mut found = Vec::new();
    for (name, lines) in sources() {
        for (number, line) in lines.iter().enumerate() {
            for leftover in LEFTOVERS {
                let leftover = leftover.concat();
                if line.contains(&leftover) {
                    found.push(format!("{name}:{}: {leftover}", number + 1));
                }
            }
        }
    }
    assert_none("leftovers", &found);
}

/// The lines of a file up to its tests: those may do what they like.
fn product(lines: &[String]) -> impl Iterator<Item = (usize, &str)> {
    let end = lines.iter().position(|line| line == "mod tests {").unwrap_or(lines.len());
    lines[..end].iter().map(String::as_str).enumerate()
}

fn is_free(name: &str, ban: &Ban) -> bool {
    FREE.iter().any(|(room, why)| name.starts_with(room) && ban.why.starts_with(why))
}

#[test]
fn modules_make_no_banned_calls() {
    let mut found = Vec::new();
    for (name, lines) in sources() {
        let is_test = name.ends_with("tests.rs") || name.contains("/tests/");
        let applies = |ban: &&Ban| name.starts_with(ban.room) && !is_test;
        for ban in BANNED.iter().filter(applies).filter(|ban| !is_free(&name, ban)) {
            for (number, line) in product(&lines) {
                let code = line.split("//").next().unwrap_or("");
                for call in ban.calls.iter().filter(|call| code.contains(**call)) {
                    found.push(format!("{name}:{}: `{call}`: {}", number + 1, ban.why));
                }
            }
        }
    }
    assert_none("calls that are banned there", &found);
}

/// A rule for a folder that has moved would pass without checking anything.
#[test]
fn every_rule_names_an_existing_path() {
    let files = files();
    let named = BANNED.iter().map(|it| it.room).chain(FREE.iter().map(|it| it.0));
    let named = named.chain(imports::ORDER.iter().map(|it| it.0)).chain(api::PUBLIC);
    let named = named.chain(formats::LEGACY).chain(formats::FOREIGN);
    let empty = named.filter(|room| !files.iter().any(|(name, _)| name.starts_with(room)));
    assert_none("rooms without files", &Vec::from_iter(empty.map(str::to_owned)));
}

/// Types whose new variants must be handled wherever they matter.
const CLASSIFIED: &[&str] =
    &["Request", "Operation", "Target", "Outcome", "Confirm", "Kind", "Refusal", "Response"];

/// Whether a pattern names a variant of one of these types.
fn is_classified(pattern: &str) -> bool {
    let words: Vec<_> = pattern.split("::").collect();
    words.windows(2).any(|pair| {
        let name = pair[0].rsplit(|c: char| !c.is_alphanumeric()).next().unwrap_or("");
        CLASSIFIED.contains(&name) && pair[1].starts_with(char::is_uppercase)
    })
}

/// A new request, operation or outcome must not compile before each place that depends on its kind
/// handles it. So a `match` with variants must name all of them. To select one variant, use `if let`
/// or `matches!`.
#[test]
fn matches_on_protocol_types_have_no_wildcard_arm() {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut found = Vec::new();
    for (name, lines) in sources() {
        let is_product = ["common/", "server/", "lb/"].iter().any(|room| name.starts_with(room))
            && name.contains("/src/");
        if !is_product || name.ends_with("tests.rs") || name.contains("/tests/") {
            continue;
        }
        let product: Vec<_> = product(&lines).collect();
        for &(number, line) in &product {
            let pattern = line.trim_start().split(" => ").next().unwrap_or("");
            let is_wildcard =
                line.contains(" => ") && pattern.chars().all(|c| c.is_lowercase() || c == '_');
            let arms = product[..number].iter().rev().map(|(_, line)| *line);
            let mut arms = arms.take_while(|arm| arm.is_empty() || indent(arm) >= indent(line));
            if is_wildcard
                && arms.any(|arm| {
                    let pattern = arm.split(" => ").next().unwrap_or("");
                    indent(arm) == indent(line) && arm.contains(" => ") && is_classified(pattern)
                })
            {
                found.push(format!("{name}:{}: {}", number + 1, line.trim()));
            }
        }
    }
    assert_none("wildcards beside requests, operations or outcomes", &found);
}

#[test]
fn readme_stays_within_its_line_limit() {
    let lines = lines(&root().join("README.md")).len();
    assert!(lines <= README_LINES, "README.md has {lines} lines: what is longer belongs in docs/");
}

/// The name by which links reach a heading: `## A new cluster key` is `#a-new-cluster-key`.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// The documents are also a site (`docs/book.toml`), so their links stay within docs/.
#[test]
fn documentation_has_no_broken_links() {
    let has_anchor = |page: &Path, wanted: &str| {
        lines(page).iter().any(|line| line.starts_with('#') && anchor(line) == wanted)
    };
    let summary = fs::read_to_string(root().join("docs/SUMMARY.md")).unwrap();
    let mut dead = Vec::new();
    for (name, path) in files() {
        let is_page = name.starts_with("docs/") && name.ends_with(".md");
        if !is_page && !["README.md", "CHANGELOG.md", "CONTRIBUTING.md"].contains(&name.as_str()) {
            continue;
        }
        let own = name.trim_start_matches("docs/");
        if is_page && own != "SUMMARY.md" && !summary.contains(&format!("({own})")) {
            dead.push(format!("{name} is not in docs/SUMMARY.md"));
        }
        let text = fs::read_to_string(&path).unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.starts_with("http")) {
            let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
            let to = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            let leaves = is_page && link.matches("../").count() > own.matches('/').count();
            if leaves || !to.exists() || !wanted.is_empty() && !has_anchor(&to, wanted) {
                dead.push(format!("{name}: {link}"));
            }
        }
    }
    assert_none("links that lead nowhere, or out of docs/", &dead);
}

#[test]
fn the_chart_has_the_version_of_the_workspace() {
    let chart = include_str!("../packaging/helm/store/Chart.yaml");
    let lines = format!("\nversion: {0}\nappVersion: \"{0}\"\n", env!("CARGO_PKG_VERSION"));
    assert!(chart.contains(&lines), "packaging/helm/store/Chart.yaml needs these lines:{lines}");
}

#[test]
fn images_have_the_version_of_the_workspace() {
    let is_stale = |word: &&str| {
        let tag = word.split_once("store:");
        tag.is_some_and(|(_, tag)| {
            tag.split('.').map(|it| it.parse::<u32>().is_ok()).eq([true; 3])
                && tag != env!("CARGO_PKG_VERSION")
        })
    };
    let mut stale = Vec::new();
    let is_shipped = |name: &str| name.starts_with("packaging/") || name.ends_with("kubernetes.md");
    for (name, path) in files().into_iter().filter(|(name, _)| is_shipped(name)) {
        let text = fs::read_to_string(path).unwrap();
        let words = text.split_whitespace().filter(is_stale);
        stale.extend(words.map(|word| format!("{name}: {word}")));
    }
    assert_none("images of another version than Cargo.toml has", &stale);
}

#[test]
fn every_file_is_in_a_documented_directory() {
    let homeless: Vec<_> = files()
        .into_iter()
        .map(|(name, _)| name)
        .filter(|name| !ROOMS.iter().any(|room| name.starts_with(room)))
        .collect();
    assert_none("files in no room of docs/internals/architecture.md", &homeless);
}

/// If you change code that a mutant changes, update its patch, too. This test only applies the
/// patches: `cargo simulate --check-bugs` compiles them, and `--bug NAME` shows that a bug is still
/// found.
#[test]
fn mutant_patches_still_apply() {
    let mutants = Mutant::all(&root()).unwrap();
    assert!(!mutants.is_empty());
    let failed: Vec<_> = mutants.iter().filter_map(|mutant| mutant.apply(&root()).err()).collect();
    assert_none("patches in tests/simulator/mutants/ that do not apply any more", &failed);
    let unsaid = mutants.into_iter().filter(|mutant| !mutant.what.ends_with('.'));
    let unsaid: Vec<_> = unsaid.map(|mutant| mutant.name).collect();
    assert_none("mutants that do not say in a sentence what they are", &unsaid);
}
