//! Tests that the program can still read a data directory of each released format. The commands
//! must print exactly the output stored next to the directory, and a server must start from it.
//!
//! `UPDATE_GOLDEN=1 cargo test --test processes golden_folders::` creates the directory for the
//! newest format if it is missing, and records the output of the commands.

use crate::golden_maker;

use std::fs;
use std::path::{Path, PathBuf};

use model::item::{Event, Events};
use support::background::Background;
use support::copy_folder;
use support::ports::free_port;
use support::process::{run, store_program};

/// Commands, and the files that hold what they print.
const PRINTED: &[(&str, &str)] = &[
    ("log srv-1", "log.txt"),
    ("log srv-1 --all", "log-all.txt"),
    ("log srv-1 --all --json", "log.json"),
    ("keystore srv-1", "keystore.txt"),
    ("keystore srv-1 --json", "keystore.json"),
    ("verify srv-1 backup", "verify.txt"),
];

fn golden() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden_folders");
    let newest = dir.join(format!("v{}", model::version::NEWEST));
    if !newest.exists() {
        assert!(updates(), "{} is missing: run this with UPDATE_GOLDEN=1", newest.display());
        golden_maker::make(&newest).unwrap();
    }
    let mut versions: Vec<_> =
        fs::read_dir(dir).unwrap().map(|item| item.unwrap().path()).collect();
    versions.sort();
    assert!(!versions.is_empty());
    versions
}

fn updates() -> bool {
    std::env::var_os("UPDATE_GOLDEN").is_some()
}

#[test]
fn directories_of_all_released_formats_are_readable() {
    for version in golden() {
        the_commands_print_what_is_stored_beside(&version);
        the_checkpoint_has_the_events_beside(&version);
        servers_start_from(&version);
    }
}

/// Checkpoints have a history from format 3 on.
fn the_checkpoint_has_the_events_beside(version: &Path) {
    let checkpoint = storage::keystore_file::read(&version.join("srv-1/keystore-file"));
    let (keystore, _) = checkpoint.unwrap().unwrap();
    let events = keystore.history().pieces().flat_map(Events).map(|event| {
        let Event { id, kind, db, key, item_type, value, flags, cas, deadline_ms, .. } = event;
        let kind = kind.name();
        let key = key.escape_ascii();
        let value = value.escape_ascii();
        format!("{id} {kind} {db} {key} {item_type:?} {flags} {cas} {deadline_ms} \"{value}\"\n")
    });
    let events = events.collect::<Vec<_>>().concat();
    let file = version.join("history.txt");
    if updates() && !events.is_empty() {
        fs::write(&file, &events).unwrap();
    }
    assert_eq!(events, fs::read_to_string(file).unwrap_or_default());
}

fn the_commands_print_what_is_stored_beside(version: &Path) {
    let home = Background::new();
    let dir = home.cwd().join("version");
    copy_folder(version, &dir);
    for (line, file) in PRINTED {
        let args: Vec<_> = line.split(' ').collect();
        let finished = run(store_program(), &dir, &args).expect(0);
        if updates() {
            fs::write(version.join(file), &finished.out).unwrap();
        }
        let stored = fs::read_to_string(version.join(file)).unwrap();
        assert!(finished.out == stored, "`{line}` does not print {file}:\n{}", finished.out);
    }
}

fn servers_start_from(version: &Path) {
    let home = Background::new();
    let ports = || format!("--cport {} --sport {}", free_port(), free_port());
    let items = fs::read_to_string(version.join("keystore.txt")).unwrap();
    copy_folder(&version.join("srv-1"), &home.home().join("srv-1"));
    home.store(&format!("addlb {} --expect 1", ports())).expect(0);
    let settings = fs::read_to_string(home.home().join("lb-1/settings.json")).unwrap();
    let settings: serde_json::Value = serde_json::from_str(&settings).unwrap();
    let lb = settings["server"].as_str().unwrap();
    home.store(&format!("addsrv --name srv-1 --join {lb} {}", ports())).expect(0).says("leader");
    home.store("down").expect(0);
    assert_eq!(home.store("keystore store-data/srv-1").expect(0).out, items);
    home.store("verify store-data").expect(0);

    fs::copy(version.join("backup"), home.cwd().join("a.backup")).unwrap();
    home.store(&format!("restore a.backup --dir new {}", ports())).expect(0);
    assert_eq!(home.store("keystore new/srv-1").expect(0).out, items);
    // The archive reaches back to the beginning.
    copy_folder(&version.join("srv-1"), &home.cwd().join("golden"));
    let until = "--until 2026-03-01T12:00:04Z";
    home.store(&format!("restore --log golden {until} --dir early {}", ports()))
        .expect(0)
        .says("5 entries");
    let early = home.store("keystore early/srv-1").expect(0).out;
    assert_eq!(early, "key-1 x\nkey-2 xx\nkey-3 xxx\nkey-4 xxxx\n");
}
