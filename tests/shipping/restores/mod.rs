//! Tests that a restore either produces the requested state, or fails and leaves nothing behind.

mod buckets;
mod databases;
mod folders;
mod service;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::OnceLock;

use serde_json::Value;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::ports::free_port;
use support::process::{Finished, command, finish, store_program};
use tempfile::TempDir;

/// Names and contents.
type Files = BTreeMap<String, Vec<u8>>;

/// What a cluster has written while `color` was set to `red`, `green` and `blue`.
struct History {
    /// A backup with each color, and the whole log.
    files: Files,
    backups: [String; 3],
    /// The index and the clock of each write.
    writes: [(u64, u64); 3],
    /// A backup of the empty cluster that has followed it after a wipe.
    successor: (String, Vec<u8>),
}

fn files_in(dir: &Path) -> Files {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let read = |entry: fs::DirEntry| {
        Some((entry.file_name().into_string().ok()?, fs::read(entry.path()).ok()?))
    };
    entries.filter_map(read).filter(|(name, _)| !name.ends_with(".tmp")).collect()
}

/// The first and last entry of a part of the log, by its name.
fn entries_of(name: &str) -> Option<(u64, u64)> {
    let mut numbers =
        name.strip_suffix(".entries")?.rsplit('-').map(|number| number.parse().unwrap());
    let last = numbers.next()?;
    Some((numbers.next()?, last))
}

/// Waits for a backup that has the entry `index`, and returns its name.
fn backup_with(dir: &Path, index: u64) -> String {
    eventually("there is a backup", PATIENCE, || {
        let has_it = |name: &String| {
            storage::backup_file::read_meta(&dir.join(name)).is_ok_and(|about| about.index >= index)
        };
        files_in(dir).into_keys().find(has_it).ok_or_else(|| format!("none has {index}"))
    })
}

/// One server with a schedule. `prefix` is a command that becomes the server.
fn scheduled(prefix: &[String], options: &str) -> TestCluster {
    let mut cluster = TestCluster::empty(1);
    cluster.start_lb();
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    cluster.start_server_as(prefix, "srv-1", &format!("{ports} --backup-every 1s {options}"));
    cluster.wait_for_servers(1);
    cluster
}

fn history() -> &'static History {
    static HISTORY: OnceLock<History> = OnceLock::new();
    HISTORY.get_or_init(|| {
        let dir = TempDir::new().unwrap();
        let next = TempDir::new().unwrap();
        let dir = dir.path();
        let cluster =
            scheduled(&[], &format!("--backup-to {} --keep 1000 --keep-log", dir.display()));
        // With this, a backup is more than one request to a bucket.
        cluster.connect("srv-1").set("large", &"x".repeat(100_000)).unwrap();
        let steps = ["red", "green", "blue"].map(|color| {
            cluster.client(&format!("set color {color}")).expect(0);
            let log = cluster.store("log store-data/srv-1 --json").expect(0).out;
            let mut log = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
            let entry = log.rfind(|entry| entry["key"] == "color").unwrap();
            let index = entry["index"].as_u64().unwrap();
            eventually("the log has it", PATIENCE, || {
                let last = files_in(dir).keys().filter_map(|name| Some(entries_of(name)?.1)).max();
                if last >= Some(index) { Ok(()) } else { Err(format!("it ends at {last:?}")) }
            });
            (backup_with(dir, index), (index, entry["clock_ms"].as_u64().unwrap()))
        });
        let backups = steps.clone().map(|step| step.0);
        let writes = steps.map(|step| step.1);
        let mut files = files_in(dir);
        files.retain(|name, _| backups.contains(name) || entries_of(name).is_some());
        drop(cluster);
        let _successor =
            scheduled(&[], &format!("--backup-to {} --keep 1000", next.path().display()));
        backup_with(next.path(), 0);
        History { files, backups, writes, successor: files_in(next.path()).pop_first().unwrap() }
    })
}

impl History {
    fn without_log(&self) -> Files {
        self.files.clone().into_iter().filter(|(name, _)| entries_of(name).is_none()).collect()
    }

    /// The part of the log that has the write with that number.
    fn log_of(&self, write: usize) -> &str {
        let has_it = |(first, last)| (first..=last).contains(&self.writes[write].0);
        self.files.keys().find(|name| entries_of(name).is_some_and(has_it)).unwrap()
    }

    /// The option for the time so many milliseconds after a write.
    fn until(&self, write: usize, after_ms: u64) -> String {
        let clock_ms = self.writes[write].1 + after_ms;
        format!("--until @{}.{:03}", clock_ms / 1000, clock_ms % 1000)
    }
}

/// The cluster in the name of a backup.
fn cluster_of(name: &str) -> &str {
    name.split(['-', '.']).nth(1).unwrap()
}

/// A folder to restore in, and the place to restore from.
struct Desk {
    dir: TempDir,
    place: &'static str,
    variables: Vec<(&'static str, String)>,
}

impl Desk {
    /// With a folder that has these files.
    fn with(files: &Files) -> Desk {
        let dir = TempDir::new().unwrap();
        fs::create_dir(dir.path().join("place")).unwrap();
        for (name, bytes) in files {
            fs::write(dir.path().join("place").join(name), bytes).unwrap();
        }
        Desk { dir, place: "place", variables: Vec::new() }
    }

    fn store(&self, line: &str) -> Finished {
        let words: Vec<_> = line.split_whitespace().collect();
        finish(command(store_program(), self.dir.path(), &words).envs(self.variables.clone()))
    }

    fn verify(&self) -> Finished {
        self.store(&format!("verify {}", self.place))
    }

    fn restore(&self, options: &str) -> Finished {
        let ports = format!("--cport {} --sport {}", free_port(), free_port());
        self.store(&format!("restore --from {} --dir new {ports} {options}", self.place))
    }

    /// Asserts that a restore succeeds, and which `color` it has. Empty: none.
    fn restores(&self, options: &str, color: &str) -> Finished {
        let restored = self.restore(options).expect(0);
        let items = self.store("keystore new/srv-1").expect(0).out;
        let found = items.lines().find_map(|line| line.strip_prefix("color "));
        assert_eq!(found.unwrap_or_default(), color, "{restored:#?}");
        fs::remove_dir_all(self.dir.path().join("new")).unwrap();
        restored
    }

    /// Asserts that a restore fails, and leaves nothing.
    fn refuses(&self, options: &str) -> Finished {
        let refused = self.restore(options).expect(1);
        assert!(!self.dir.path().join("new").exists(), "{refused:#?}");
        refused
    }
}
