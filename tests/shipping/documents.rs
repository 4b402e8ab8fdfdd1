//! Tests that the commands in `README.md` and `docs/` work as written and print the output shown.
//!
//! ```text
//! $ client get greeting          # a comment
//! greeting hello                 the output; `...` stands for any lines
//! # apt install FILE             a command of root
//! ```
//!
//! Each page runs from start to finish in an empty directory and its own network. Most pages begin
//! with a host at the default addresses. [`ELSEWHERE`] lists the commands that are skipped.
//! `several_hosts.rs` runs the commands whose comment names a host, and runs all guides in
//! sequence.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use support::background::Background;
use support::cluster::PATIENCE;
use support::foreground::Foreground;
use support::manual::{Step, steps};
use support::namespace::Namespace;
use support::process::{Finished, command};
use support::{eventually, skipped};

/// The commands that are not played here, by their beginning, with the test that has them or the
/// reason.
const ELSEWHERE: &[(&str, &str)] = &[
    ("apt install ./store_", "packages.rs"),
    ("systemctl ", "packages.rs"),
    ("journalctl ", "packages.rs"),
    ("store status --dir /var/lib/store", "packages.rs"),
    ("chgrp store /etc/store ", "packages.rs"),
    ("useradd ", "packages.rs"),
    ("docker compose ", "packages.rs"),
    ("docker build ", "packages.rs"),
    ("helm ", "helm/play.rs"),
    ("kubectl ", "kubernetes.rs"),
    ("store doctor", "doctor.rs"),
    ("grep ' audit: ' ", "security.rs"),
    ("store migrate --from 10.0.0.5 ", "migrate.rs"),
    ("store migrate --from 10.0.0.5 --serve ", "memcached_migration.rs"),
    ("store migrate --from redis://10.0.0.5", "redis_tools.rs"),
    ("store migrate --repair", "redis_migration/follow.rs"),
    ("store migrate --from dump.rdb", "redis_migration/files.rs"),
    ("redis-cli --stat", "resp/tools.rs"),
    ("redis_exporter ", "resp/tools.rs"),
    ("store redis-server --dir shard-", "tests/clients/run_shards runs it"),
    ("store shards form ", "processes/shards"),
    ("store shards add 10.0.0.4", "shards/admission.rs"),
    ("store shards move --database ", "shards/databases.rs"),
    ("store shards spread", "shards/spreading.rs"),
    ("store redis-server --backup-to ", "scheduled_backups.rs"),
    ("store restore --from ", "scheduled_backups.rs"),
    ("store verify s3:", "scheduled_backups.rs"),
    ("export AWS_ACCESS_KEY_ID=", "scheduled_backups.rs"),
    ("store restore monday.backup --dir new-data --log ", "point_in_time.rs"),
    ("store redis-server --standby ", "regions.rs"),
    ("store switchover srv-10-", "regions.rs"),
    ("store recover store-data/srv-10-", "regions.rs"),
    ("etcdctl ", "it needs an etcd"),
    ("cargo install ", "it builds for minutes"),
    ("cargo test ", "it runs this test"),
    ("UPDATE_GOLDEN=1 cargo test ", "it runs other tests"),
    ("tests/browser/", "`.ci/release` runs it"),
    ("rm -r tests/golden_folders/vN", "it changes this repository"),
];

/// What a reader types instead.
const INSTEAD: &[(&str, &str)] = &[
    ("cargo run --release --bin client --", "client"),
    ("cargo run --release --", "store"),
    ("kill -9 PID", r"kill -9 $(store status | sed -n '1s/.*(pid \([0-9]*\).*/\1/p')"),
    ("--cip B --sip B --join A:5001", "--cip 127.0.0.2 --sip 127.0.0.2 --join 127.0.0.1:5001"),
    // So it prints as on a terminal.
    ("redis-cli ", "redis-cli --no-raw "),
    ("set backup-to /mnt/backups", "set backup-to $PWD/backups"),
    // It asks, and here is nobody to answer.
    (
        "store recover store-data/srv-1",
        "store recover store-data/srv-1 --i-understand-data-may-be-lost",
    ),
];

/// Commands whose output is an example. Only the words of its first line are compared.
const EXAMPLES: &[&str] = &["store status"];

/// The exit code of a shell for a program that is not installed.
const NOT_INSTALLED: i32 = 127;

/// What `up` says about nodes that run already.
const OTHER_OPTIONS: &str = "to change them, run `store down` and then this command again";

fn is_elsewhere(step: &Step) -> bool {
    step.line.contains("# on A")
        || step.line.contains("# on B")
        || ELSEWHERE.iter().any(|(begin, _)| step.line.starts_with(begin))
}

/// A command of a page, with the replacements of [`INSTEAD`].
pub(crate) fn as_typed(line: &str) -> String {
    INSTEAD.iter().fold(line.to_owned(), |line, (printed, typed)| line.replace(printed, typed))
}

/// Checks try-it.md's claim that `store up` restarts the killed leader. `types` runs a shell line.
pub(crate) fn expect_restart_of_leader(types: impl Fn(&str) -> Finished) {
    let running_servers = "for lock in store-data/srv-*/lock; do read pid < $lock; \
                           grep -s '^State:.[RSD]' /proc/$pid/status; done | wc -l";
    eventually("the killed leader runs again", PATIENCE, || {
        // `store status` can still list a server as live just after its death.
        let running = types(running_servers).out;
        let status = types("store status --json").out;
        let status = serde_json::from_str::<serde_json::Value>(&status).unwrap_or_default();
        let servers = status["servers"].as_object().into_iter().flat_map(|all| all.values());
        let live = servers.filter(|server| server["state"] == "live").count();
        if running.trim() == "3" && live == 3 { Ok(()) } else { Err(status.to_string()) }
    });
}

/// Whether `found` is the text that a page shows, in which `...` stands for any lines.
pub(crate) fn is_as_shown(found: &str, shown: &str) -> bool {
    let Some((before, after)) = shown.split_once("...\n") else { return found == shown };
    let Some(rest) = found.strip_prefix(before) else { return false };
    let mut ends = rest.match_indices('\n').map(|(place, _)| place + 1);
    is_as_shown(rest, after) || ends.any(|end| is_as_shown(&rest[end..], after))
}

/// The words of the first line, without anything that has a number.
fn words(text: &str) -> Vec<&str> {
    let words = text.lines().next().unwrap_or_default().split(|c: char| !c.is_alphanumeric());
    words.filter(|word| !word.is_empty() && !word.contains(|c: char| c.is_ascii_digit())).collect()
}

/// Somebody who reads a page and types its commands.
struct Reader {
    // Its processes end before their network does.
    home: Background,
    network: Namespace,
}

impl Reader {
    fn types(&self, line: &str) -> Finished {
        self.network.types(self.home.cwd(), &format!("exec 2>&1\n{}", as_typed(line)))
    }

    /// Starts the Redis that the reader wants to replace, with one key.
    fn starts_redis(&self) -> Foreground {
        let mut words: Vec<_> = self.network.prefix().iter().map(String::as_str).collect();
        words.extend(["redis-server", "redis.conf"]);
        let redis = Foreground::start(&mut command(words[0], self.home.cwd(), &words[1..]));
        redis.says("Ready to accept connections");
        self.types("redis-cli set greeting hello").expect(0).says("OK");
        redis
    }

    /// Plays a command. Returns whether the reader can go on: not if its program is missing.
    fn follows(&self, page: &Path, Step { line, shown }: &Step) -> bool {
        let mut done = self.types(line);
        if done.out.contains(OTHER_OPTIONS) {
            self.types("store down").expect(0);
            done = self.types(line);
        }
        // Commands say so if an answer takes long. A telnet session ends lines otherwise.
        let is_notice = |line: &str| {
            line.starts_with("waiting for the lock `nightly`")
                || (line.starts_with("store: ") && line.contains("waiting up to "))
        };
        let lines = done.out.split_inclusive('\n').filter(|line| !is_notice(line));
        let found = lines.collect::<String>().replace('\r', "");
        let is_example = EXAMPLES.iter().any(|example| line.starts_with(example));
        let is_right = match shown.as_str() {
            _ if done.code == NOT_INSTALLED => {
                let what = format!("{} from `{line}` on", page.display());
                skipped(&what, found.trim(), "Install that program");
                return false;
            }
            "" => done.code == 0,
            _ if is_example => words(&found) == words(shown),
            _ => is_as_shown(&found, shown),
        };
        let code = done.code;
        assert!(is_right, "{page:?}: $ {line}\n{found}(exit code {code}) instead of\n{shown}");
        true
    }
}

/// Whether a page is about `store up`: the README, and the manual's part on separate nodes.
fn has_separate_nodes(page: &Path) -> bool {
    let Ok(page) = page.strip_prefix("docs") else { return true };
    let summary = fs::read_to_string("docs/SUMMARY.md").unwrap();
    let part = summary.split("\n# ").find(|part| part.starts_with("memcached, ")).unwrap();
    part.contains(&format!("({})", page.display()))
}

/// Plays the steps of a page.
fn play(page: &Path, steps: &[Step]) {
    let Some(network) = Namespace::private_loopback() else { return };
    let reader = Reader { home: Background::new(), network };
    let file = |name: &str| reader.home.cwd().join(name);
    fs::write(file("redis.conf"), "appendonly yes\n").unwrap();
    fs::write(file("photo.jpg"), "a photo").unwrap();
    fs::write(file("backup.sh"), "#!/bin/sh\n").unwrap();
    fs::set_permissions(file("backup.sh"), PermissionsExt::from_mode(0o755)).unwrap();
    let has_redis = page.ends_with("replace-redis.md");
    if has_redis && !support::has(&["redis-server", "redis-cli"], "replacing a Redis") {
        return;
    }
    let _redis = has_redis.then(|| reader.starts_redis());
    if has_separate_nodes(page) {
        reader.types("store up").expect(0);
    } else if !has_redis && !page.ends_with("try-it.md") && !page.ends_with("scaling.md") {
        reader.types("store redis-server --daemonize yes").expect(0);
    }
    for step in steps {
        if !reader.follows(page, step) {
            return;
        }
        if page.ends_with("try-it.md") && step.line.ends_with("# restarts the killed server") {
            expect_restart_of_leader(|line| reader.types(line));
        }
    }
}

/// README.md and the pages of `docs/`.
fn pages() -> Vec<PathBuf> {
    let mut pages = support::tracked_files(":(glob)docs/**/*.md");
    // several_hosts.rs plays this one.
    pages.retain(|page| !page.ends_with("high-availability.md"));
    pages.push("README.md".into());
    pages
}

#[test]
fn the_commands_in_the_documents_work_as_printed() {
    let pages: Vec<_> = pages().into_iter().map(|page| (steps(&page), page)).collect();
    for (begin, reason) in ELSEWHERE {
        let mut steps = pages.iter().flat_map(|(steps, _)| steps);
        assert!(steps.any(|step| step.line.starts_with(begin)), "no page has `{begin}` any more");
        let is_there = !reason.ends_with(".rs")
            || ["tests/smoke", "tests/processes", "tests/shipping", "tests/faults"]
                .iter()
                .any(|suite| Path::new(suite).join(reason).exists());
        assert!(is_there, "{reason} is gone");
    }
    // With all clusters at once, hashing a password would outlast the timeout of `client`.
    let pages = Mutex::new(pages);
    let next = || pages.lock().unwrap().pop();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some((mut steps, page)) = next() {
                    steps.retain(|step| !is_elsewhere(step));
                    if !steps.is_empty() {
                        play(&page, &steps);
                    }
                }
            });
        }
    });
}

/// Readers search the page for the text that they see. In its tables, `…` stands for a name or a
/// number, and a first word in capitals is the code of an error.
#[test]
fn troubleshooting_messages_exist_in_the_source() {
    let mut sources = String::new();
    for file in support::tracked_files("*.rs") {
        if !file.to_string_lossy().contains("tests") {
            let text = fs::read_to_string(file).unwrap();
            sources.extend(text.split("\\\n").map(str::trim_start));
        }
    }
    let page = fs::read_to_string("docs/troubleshooting.md").unwrap();
    let rows = page.split("\n\n").filter(|it| it.starts_with("| message |")).flat_map(str::lines);
    let cells = rows.filter_map(|row| row.split('|').nth(1));
    let messages = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let parts = messages.flat_map(|message| match message.split_once(' ') {
        Some((code, rest)) if code.bytes().all(|it| it.is_ascii_uppercase()) => [code, rest],
        _ => ["", message],
    });
    let mut parts: Vec<_> = parts.flat_map(|part| part.split('…')).map(str::trim).collect();
    assert!(!parts.is_empty(), "the page has no table of messages");
    parts.retain(|part| !sources.contains(part));
    assert!(parts.is_empty(), "no program says {parts:#?}");
}
