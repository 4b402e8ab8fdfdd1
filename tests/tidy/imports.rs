//! The rooms of each crate, and which may import which others.

use std::collections::{BTreeMap, BTreeSet};

use super::{assert_none, product, sources};

/// Most rooms at the top level of a crate.
const MAX_ROOMS: usize = 9;

/// Its rooms are parts of one algorithm, and have no order.
const RAFT: &str = "server/raft/src/";

/// The rooms of a crate from top to bottom. Each may only import those below it.
const ORDER: &[(&str, &[&str])] = &[
    (
        "common/model/src/",
        &["response", "request", "refusal", "settings", "units", "operation", "version", "limits"],
    ),
    (
        "common/src/",
        &["released", "quic", "port", "cluster", "protocol", "auth", "telemetry", "input", "os"],
    ),
    ("server/state/src/", &["keystore", "command"]),
    (
        "server/storage/src/",
        &[
            "replay",
            "identity",
            "backup_file",
            "keystore_file",
            "log_file",
            "recovery",
            "format0",
            "files",
        ],
    ),
    (
        "server/src/",
        &["embed", "embedding", "runtime", "control", "requests", "config", "backup", "inspect"],
    ),
    ("lb/src/", &["runtime", "stats", "balancer", "routing", "cluster", "config"]),
    ("web/src/", &["port", "systemd", "dashboard", "admin", "metrics", "health", "node", "auth"]),
    (
        "client/src/",
        &["v0", "cli", "bench", "migration", "transfer", "api", "routing", "connection", "error"],
    ),
    (
        "src/bin/store/",
        &["commands", "supervisor", "node", "cluster", "data_dir", "options", "output", "process"],
    ),
    ("embed/src/", &[]),
];

/// The module that is imported by this line, or named by its path.
fn imports(line: &str) -> impl Iterator<Item = &str> {
    let code = line.split("//").next().unwrap_or("");
    let paths = code.split("crate::").skip(1);
    paths.filter_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_').next())
}

#[test]
fn modules_import_only_what_is_below_them() {
    let mut found = Vec::new();
    for (name, lines) in sources() {
        let Some((room, order)) = ORDER.iter().find(|(room, _)| name.starts_with(room)) else {
            continue;
        };
        let own = name[room.len()..].split(['/', '.']).next().unwrap_or("");
        let Some(place) = order.iter().position(|module| *module == own) else { continue };
        if name.ends_with("tests.rs") || name.contains("/tests/") {
            continue;
        }
        for (number, line) in product(&lines) {
            for above in imports(line).filter(|module| order[..place].contains(module)) {
                found.push(format!("{name}:{}: {own} uses {above}", number + 1));
            }
        }
    }
    assert_none("imports against the ORDER above", &found);
}

/// The modules of the crate in `room`, each with those that it imports.
fn needs(room: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut needs = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, lines) in sources() {
        let Some(path) = name.strip_prefix(room) else { continue };
        if name.ends_with("tests.rs") || name.contains("/tests/") {
            continue;
        }
        let own = path.split(['/', '.']).next().unwrap_or("").to_owned();
        let others = product(&lines).flat_map(|(_, line)| imports(line));
        let others: Vec<_> = others.filter(|other| *other != own).map(str::to_owned).collect();
        needs.entry(own).or_default().extend(others);
    }
    needs
}

/// Two modules that need each other are one module in two files. The Raft core is such a module by
/// intention, with a file for each part of the algorithm.
#[test]
fn modules_form_no_circles() {
    let mut circles = Vec::new();
    for (room, _) in ORDER {
        let mut left = needs(room);
        loop {
            // Whoever needs nobody that is left, or is needed by nobody, is in no circle.
            let needed: BTreeSet<_> = left.values().flatten().cloned().collect();
            let is_in = |name: &String, needs: &BTreeSet<String>| {
                needed.contains(name) && needs.iter().any(|other| left.contains_key(other))
            };
            let outside: Vec<_> = left
                .iter()
                .filter(|(name, needs)| !is_in(name, needs))
                .map(|(name, _)| name.clone())
                .collect();
            if outside.is_empty() {
                break;
            }
            outside.iter().for_each(|name| drop(left.remove(name)));
        }
        for (name, needs) in &left {
            let others: Vec<_> = needs.iter().filter(|other| left.contains_key(*other)).collect();
            circles.push(format!("{room}{name} uses {others:?}"));
        }
    }
    assert_none("modules that need each other in a circle", &circles);
}

#[test]
fn each_crate_has_few_rooms_and_all_are_in_its_order() {
    let mut found = Vec::new();
    for root in ORDER.iter().map(|(root, _)| *root).chain([RAFT]) {
        let mut rooms = needs(root);
        rooms.retain(|name, _| !["lib", "main"].contains(&name.as_str()));
        if rooms.len() > MAX_ROOMS {
            found.push(format!("{root} has {} rooms", rooms.len()));
        }
        for (_, order) in ORDER.iter().filter(|(ordered, _)| *ordered == root) {
            let unlisted = rooms.keys().filter(|room| !order.contains(&room.as_str()));
            found.extend(unlisted.map(|room| format!("{root}{room} is not in ORDER")));
        }
    }
    assert_none("rooms", &found);
}

/// A module with children is a folder with a `mod.rs`. Unit tests are at the end of their file, or
/// the module `tests` of their folder.
#[test]
fn modules_and_their_tests_have_one_layout() {
    let names: BTreeSet<_> = sources().into_iter().map(|(name, _)| name).collect();
    let is_odd = |name: &&String| {
        let folder = format!("{}/", name.trim_end_matches(".rs"));
        name.ends_with("_tests.rs") || names.iter().any(|other| other.starts_with(&folder))
    };
    let in_crates = names.iter().filter(|name| name.starts_with("src/") || name.contains("/src/"));
    let odd: Vec<_> = in_crates.filter(is_odd).cloned().collect();
    assert_none("files beside a folder of their name, or of tests under another name", &odd);
}
