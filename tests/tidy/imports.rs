//! Defines the layering of the modules in each crate and checks that imports respect it.

use std::collections::{BTreeMap, BTreeSet};

use super::{assert_none, product, sources};

/// The rooms of a crate from top to bottom. Each may only import those below it.
pub(super) const ORDER: &[(&str, &[&str])] = &[
    (
        "common/model/src/",
        &[
            "response",
            "request",
            "transaction",
            "commands",
            "settings",
            "shards",
            "units",
            "operation",
            "message",
            "item",
            "limits",
            "version",
        ],
    ),
    ("common/base/src/", &["auth", "telemetry", "input", "os"]),
    (
        "common/frontend/src/",
        &[
            "listener",
            "task",
            "handler",
            "connection",
            "commands",
            "config",
            "polls",
            "eviction",
            "isolation",
            "introspection",
            "access",
            "direct",
            "batch",
            "rdb_source",
        ],
    ),
    ("server/state/src/", &["keystore", "command", "semantics"]),
    (
        "server/storage/src/",
        &[
            EMBEDDED_CONVERSION,
            "replay",
            "identity",
            "superseded",
            "backup_file",
            "keystore_file",
            "log_file",
            "recovery",
            "legacy",
            "files",
        ],
    ),
    ("server/replica/src/", &["control", "requests"]),
    ("server/tools/src/", &["backup", "inspect"]),
    ("server/src/", &["runtime", "config"]),
    ("lb/src/", &["runtime", "stats", "balancer", "forwarding", "routing", "cluster", "config"]),
    (
        "web/src/",
        &["port", "systemd", "dashboard", "admin", "metrics", "health", "node", "submit", "auth"],
    ),
    ("client/tools/src/", &["cli", "migration", "transfer"]),
    ("client/core/src/", &["api", "routing", "connection", "error"]),
    ("src/bin/store/", &["commands", "command_line"]),
    (
        "host/src/",
        &["run", "launch", "supervisor", "node", "operator", "data_dir", "output", "process"],
    ),
    (
        "config/src/",
        &[
            "sources",
            "redis",
            "precedence",
            "record",
            "config",
            "config_file",
            "piped",
            "commands",
            "options",
            "key",
            "values",
            "error",
        ],
    ),
    ("embed/src/", &["replica", "config", "network", "error"]),
];

/// The same for the rooms within the large rooms of the request path.
const INNER_ORDER: &[(&str, &[&str])] = &[
    (
        "server/replica/src/requests/",
        &[
            "driver",
            "moves",
            "writes",
            "polls",
            "reads",
            "transactions",
            "forwarding",
            "placement",
            "local",
            "job",
        ],
    ),
    (
        "server/state/src/keystore/",
        &[
            "read",
            "machine",
            "checkpoint",
            "program",
            "dataset",
            "feeds",
            "indexes",
            "sessions",
            "items",
        ],
    ),
];

/// Types that consist of parts, each with the one place of its own methods.
const HOMES: [(&str, &str); 2] = [
    ("impl Driver {", "server/replica/src/requests/driver"),
    ("impl Keystore {", "server/state/src/keystore/machine"),
];

/// Folders whose files import each other in no circle. A file that takes a name from its `mod.rs`
/// imports that file.
const WITHOUT_CIRCLES: [&str; 10] = [
    "client/tools/src/",
    "client/bench/src/",
    "client/core/src/",
    "common/model/src/commands/",
    "common/base/src/auth/",
    "common/protocol/src/memcached/",
    "common/protocol/src/resp/",
    "common/frontend/src/commands/",
    "common/frontend/src/handler/",
    "common/transport/src/",
];

/// The module that is imported by this line, or named by its path.
fn imports(line: &str) -> impl Iterator<Item = &str> {
    let code = line.split("//").next().unwrap_or("");
    let paths = code.split("crate::").skip(1);
    paths.filter_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_').next())
}

/// This part of `legacy` rewrites a directory with the rest of its crate, so it is a layer of its
/// own. The other parts are pure functions that the readers of files call.
const EMBEDDED_CONVERSION: &str = "legacy/embedded.rs";

/// Returns the layer of the file at `path` within its crate's `src`.
fn module_of(path: &str) -> &str {
    if path == EMBEDDED_CONVERSION { path } else { path.split(['/', '.']).next().unwrap_or("") }
}

#[test]
fn modules_import_only_lower_layers() {
    let mut found = Vec::new();
    for (name, lines) in sources() {
        let Some((room, order)) = ORDER.iter().find(|(room, _)| name.starts_with(room)) else {
            continue;
        };
        let own = module_of(&name[room.len()..]);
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
        let own = module_of(path).to_owned();
        let others = product(&lines).flat_map(|(_, line)| imports(line));
        let others: Vec<_> = others.filter(|other| *other != own).map(str::to_owned).collect();
        needs.entry(own).or_default().extend(others);
    }
    needs
}

/// Those of `left` that are in a circle, each with what it uses there.
fn circles(mut left: BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    loop {
        // Whoever needs nobody that is left, or is needed by nobody, is in no circle.
        let names: BTreeSet<_> = left.keys().cloned().collect();
        let needed: BTreeSet<_> = left.values().flatten().cloned().collect();
        left.retain(|name, needs| {
            needs.retain(|other| names.contains(other));
            needed.contains(name) && !needs.is_empty()
        });
        if left.len() == names.len() {
            return left.iter().map(|(name, needs)| format!("{name} uses {needs:?}")).collect();
        }
    }
}

/// Two modules that need each other are one module in two files. The Raft core is such a module by
/// intention, with a file for each part of the algorithm.
#[test]
fn modules_have_no_import_cycles() {
    let in_room = |room: &'static str| {
        circles(needs(room)).into_iter().map(move |circle| format!("{room}{circle}"))
    };
    let found: Vec<_> = ORDER.iter().flat_map(|(room, _)| in_room(room)).collect();
    assert_none("modules that need each other in a circle", &found);
}

/// The paths of several segments in `code`. A group such as `a::{b, c}` gives one for each member.
fn paths(code: &str) -> Vec<Vec<&str>> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '*';
    let mut found = Vec::new();
    let mut groups = Vec::<Vec<&str>>::new();
    let mut path = Vec::new();
    let mut rest = code;
    while !rest.is_empty() {
        let (word, after) = rest.split_at(rest.find(|c| !is_word(c)).unwrap_or(rest.len()));
        if !word.is_empty() {
            if path.is_empty() {
                path = groups.last().cloned().unwrap_or_default();
            }
            path.push(word);
        }
        if let Some(after) = after.strip_prefix("::{") {
            groups.push(std::mem::take(&mut path));
            rest = after;
        } else if let Some(after) = after.strip_prefix("::") {
            rest = after;
        } else {
            found.extend(Some(std::mem::take(&mut path)).filter(|path| path.len() > 1));
            let mut chars = after.chars();
            if chars.next() == Some('}') {
                groups.pop();
            }
            rest = chars.as_str();
        }
    }
    found
}

/// The files in `folder`, each with those of them that it imports.
fn file_needs(
    folder: &str,
    sources: &[(String, Vec<String>)],
) -> BTreeMap<String, BTreeSet<String>> {
    let is_product = |name: &str| !name.ends_with("tests.rs") && !name.contains("/tests/");
    let mut files = BTreeMap::new();
    for file in sources.iter().filter(|(name, _)| name.starts_with(folder) && is_product(name)) {
        let path = file.0.split_once("src/").unwrap().1.trim_end_matches(".rs").split('/');
        files.insert(Vec::from_iter(path.filter(|part| !["mod", "lib"].contains(part))), file);
    }
    let mut needs = BTreeMap::new();
    for (own, (name, lines)) in &files {
        let code = product(lines).filter_map(|(_, line)| line.split("//").next());
        // A visibility imports nothing.
        let code = Vec::from_iter(code).join("\n").replace("pub(in ", "pub(in_");
        let mut used = BTreeSet::new();
        for path in paths(&code) {
            let mut whole = own.clone();
            for part in path {
                match part {
                    "crate" => whole.clear(),
                    "super" => drop(whole.pop()),
                    "self" => {}
                    _ => whole.push(part),
                }
            }
            // The path of another crate ends up in the file itself.
            let file = (0..=whole.len()).rev().find_map(|end| files.get(&whole[..end]));
            used.extend(file.map(|file| file.0.clone()).filter(|other| other != name));
        }
        needs.insert(name.clone(), used);
    }
    needs
}

#[test]
fn files_have_no_import_cycles() {
    let sources = sources();
    let mut found = Vec::new();
    for folder in WITHOUT_CIRCLES {
        let needs = file_needs(folder, &sources);
        assert!(!needs.is_empty(), "{folder} has no files");
        found.extend(circles(needs));
    }
    assert_none("files that import each other in a circle", &found);
}

/// A folder's own `mod.rs` is above all its rooms.
#[test]
fn nested_modules_import_only_lower_layers() {
    let sources = sources();
    let mut found = Vec::new();
    for (folder, order) in INNER_ORDER {
        let depth = |file: &str| {
            let room = file[folder.len()..].split(['/', '.']).next().unwrap();
            let depth = ["mod"].iter().chain(*order).position(|listed| *listed == room);
            depth.unwrap_or_else(|| panic!("{folder}{room} is not in INNER_ORDER"))
        };
        let needs = file_needs(folder, &sources);
        assert!(!needs.is_empty(), "{folder} has no files");
        for (file, used) in needs {
            let own = depth(&file);
            let above = used.iter().filter(|other| depth(other) < own);
            found.extend(above.map(|other| format!("{file} uses {other}")));
        }
    }
    assert_none("imports against the INNER_ORDER above", &found);
}

#[test]
fn composite_types_define_their_methods_in_one_place() {
    let sources = sources();
    for (head, home) in HOMES {
        let files = sources.iter().filter(|(_, lines)| product(lines).any(|(_, it)| it == head));
        let (at_home, elsewhere): (Vec<_>, Vec<_>) =
            files.map(|(name, _)| name.clone()).partition(|name| name.starts_with(home));
        assert!(!at_home.is_empty(), "{home} has no `{head}`");
        assert_none(&format!("`{head}` outside of {home}"), &elsewhere);
    }
}

#[test]
fn check_detects_an_import_cycle_between_files() {
    let circle_with = |last: &str| {
        let files = [
            ("mod.rs", "use a::A;"),
            ("a.rs", "use super::{\n    b::{self, B},\n    c,\n};"),
            ("b.rs", "use std::io;"),
            ("c.rs", last),
        ];
        let sources =
            files.map(|(name, code)| (format!("x/src/room/{name}"), vec![code.to_owned()]));
        circles(file_needs("x/src/room/", &sources)).len()
    };
    assert_eq!(circle_with("pub(in crate::room) use super::b::B; // super::a"), 0);
    assert_eq!(circle_with("fn c() { crate::room::a::f() }"), 2);
    assert_eq!(circle_with("use super::A;"), 3);
}

#[test]
fn every_module_is_listed_in_its_crates_layer_order() {
    let mut found = Vec::new();
    for (root, order) in ORDER {
        let is_listed = |room: &str| ["lib", "main"].contains(&room) || order.contains(&room);
        let unlisted = needs(root).into_keys().filter(|room| !is_listed(room));
        found.extend(unlisted.map(|room| format!("{root}{room} is not in ORDER")));
    }
    assert_none("rooms", &found);
}

/// A module with children is a folder with a `mod.rs`. Unit tests are at the end of their file, or
/// the module `tests` of their folder.
#[test]
fn modules_and_tests_follow_the_standard_file_layout() {
    let names: BTreeSet<_> = sources().into_iter().map(|(name, _)| name).collect();
    let is_odd = |name: &&String| {
        let folder = format!("{}/", name.trim_end_matches(".rs"));
        name.ends_with("_tests.rs") || names.iter().any(|other| other.starts_with(&folder))
    };
    let in_crates = names.iter().filter(|name| name.starts_with("src/") || name.contains("/src/"));
    let odd: Vec<_> = in_crates.filter(is_odd).cloned().collect();
    assert_none("files beside a folder of their name, or of tests under another name", &odd);
}
