//! Tests of backups and log shipping in a directory repository.

use std::fs;

use bytes::Bytes;
use cluster::control::Shipped;
use model::operation::{Operation, Store, StoreVerb};
use raft::{Body, Entry, Index, Membership, NodeId, Position};
use state::command::{Command, Payload};
use state::keystore::{Keystore, KeystoreLimits};
use storage::log_file::{LogFile, LogOptions};
use storage::replay::ReplayedState;

use super::*;
use crate::backup::restore;

const CLUSTER: ClusterId = ClusterId(0xb4);
const NOON_MS: u64 = 1_772_366_400_000;

fn open(dir: &Path) -> Repository {
    Repository::open(&Location::Dir(dir.to_owned())).unwrap()
}

/// Adds a backup taken `seconds` after noon, using the same number as its index.
fn add_at(dir: &Path, seconds: u64) -> anyhow::Result<StoredBackup> {
    add(dir, seconds, NOON_MS + seconds * 1000 + 250)
}

/// Adds a backup at the entry `index`.
fn add(dir: &Path, index: Index, taken_ms: u64) -> anyhow::Result<StoredBackup> {
    add_with_clock(dir, index, 1000, taken_ms)
}

fn add_with_clock(
    dir: &Path,
    index: Index,
    clock_ms: u64,
    taken_ms: u64,
) -> anyhow::Result<StoredBackup> {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    let key = b"a".as_slice();
    let value = b"1".as_slice();
    let store = Store { verb: StoreVerb::Set, key, flags: 0, exptime: 0, value };
    keystore.apply(index, &Command::write(clock_ms, None, Operation::Store(store)));
    let membership = Membership::from_voters([(NodeId(4), b"there".as_slice().into())]);
    let meta = CheckpointMeta { index, term: 1, membership };
    let frozen = keystore.freeze();
    let about = BackupMeta { cluster: Some(CLUSTER), ..BackupMeta::new(&frozen, &meta, taken_ms) };
    open(dir).add(2, Path::new("unused"), frozen, &meta, &about)
}

fn found(dir: &Path) -> Vec<String> {
    open(dir).names().unwrap().into_iter().map(|(name, _)| name).collect()
}

#[test]
fn the_newest_backups_are_kept_and_those_of_others_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("made/by/it");
    assert_eq!(open(&dir).list().unwrap(), []);
    let name = |seconds: u64, cluster| {
        StoredBackup { taken_ms: NOON_MS + seconds * 1000, cluster, bytes: 0 }.name()
    };
    let first = add_at(&dir, 1).unwrap();
    assert_eq!(first.name(), format!("20260301T120001Z-{CLUSTER}.backup"));
    let other = name(0, ClusterId(7));
    let dead = name(1, CLUSTER) + UNFINISHED_SUFFIX;
    let alive = name(9, CLUSTER) + UNFINISHED_SUFFIX;
    for file in [&other, &dead, &alive] {
        fs::write(dir.join(file), "x").unwrap();
    }
    add_at(&dir, 2).unwrap();
    assert_eq!(found(&dir), [other.clone(), name(1, CLUSTER), name(2, CLUSTER), alive.clone()]);
    let third = add_at(&dir, 3).unwrap();
    assert_eq!(found(&dir), [other, name(2, CLUSTER), name(3, CLUSTER), alive]);
    let newest = open(&dir).list().unwrap().pop().unwrap();
    assert_eq!((newest.name(), newest.bytes), (third.name(), third.bytes));
    assert_eq!(open(&dir).read(&newest).unwrap().keystore.len(), 1);
    assert_eq!(storage::backup_file::read(&dir.join(newest.name())).unwrap().keystore.len(), 1);
}

#[test]
fn backup_with_a_future_date_is_pruned_first() {
    let dir = tempfile::tempdir().unwrap();
    add(dir.path(), 1, NOON_MS + 86_400_000).unwrap();
    for seconds in [1, 2] {
        add_at(dir.path(), seconds).unwrap();
    }
    let seconds = |kept: StoredBackup| (kept.taken_ms - NOON_MS) / 1000;
    let kept = open(dir.path()).list().unwrap();
    assert_eq!(kept.into_iter().map(seconds).collect::<Vec<_>>(), [1, 2]);
}

/// Returns the dates of the backups, in seconds after noon.
fn seconds(dir: &Path) -> Vec<u64> {
    open(dir).list().unwrap().iter().map(|kept| (kept.taken_ms - NOON_MS) / 1000).collect()
}

#[test]
fn a_damaged_backup_does_not_push_out_an_intact_one() {
    let dir = tempfile::tempdir().unwrap();
    add_at(dir.path(), 1).unwrap();
    let second = add_at(dir.path(), 2).unwrap();
    fs::write(dir.path().join(second.name()), "spoiled").unwrap();
    add_at(dir.path(), 3).unwrap();
    assert_eq!(seconds(dir.path()), [1, 2, 3]);
    add_at(dir.path(), 4).unwrap();
    assert_eq!(seconds(dir.path()), [3, 4]);
}

#[test]
fn a_backup_that_cannot_be_read_is_listed_and_stays() {
    let dir = tempfile::tempdir().unwrap();
    let name = StoredBackup { taken_ms: NOON_MS, cluster: CLUSTER, bytes: 0 }.name();
    std::os::unix::fs::symlink("/on/a/disk/that/is/away", dir.path().join(name)).unwrap();
    for seconds in 1..=3 {
        add_at(dir.path(), seconds).unwrap();
    }
    assert_eq!(seconds(dir.path()), [0, 2, 3]);
}

#[test]
fn the_latest_entries_are_kept_whatever_their_date() {
    let dir = tempfile::tempdir().unwrap();
    add_at(dir.path(), 50).unwrap();
    add(dir.path(), 60, NOON_MS).unwrap();
    add_at(dir.path(), 70).unwrap();
    assert_eq!(seconds(dir.path()), [0, 70]);
}

#[test]
fn a_wiped_cluster_with_the_same_id_removes_only_its_own_backups() {
    let dir = tempfile::tempdir().unwrap();
    // The new log grows beyond the old one.
    for (second, index) in [(1, 50), (2, 60), (3, 2), (4, 40), (5, 70), (6, 80), (7, 90)] {
        let now_ms = NOON_MS + second * 1000;
        add_with_clock(dir.path(), index, now_ms, now_ms).unwrap();
    }
    assert_eq!(seconds(dir.path()), [1, 2, 3, 6, 7]);
    let generations = open(dir.path()).generations(|_| true).unwrap();
    let found: Vec<_> = generations.iter().map(|one| (one.name(), one.last_index())).collect();
    assert_eq!(found, [(format!("{CLUSTER}.1"), 60), (format!("{CLUSTER}.2"), 90)]);
}

#[test]
fn the_logs_of_two_generations_are_not_joined() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().join("place");
    let scratch = dir.path();
    let repository = open(&place);
    let log = log(&dir.path().join("log"), 0);
    add_with_clock(&place, 3, NOON_MS, NOON_MS).unwrap();
    repository.ship(scratch, CLUSTER, &log.reader(), None, 5, NOON_MS + 1000).unwrap();
    add_with_clock(&place, 1, NOON_MS + 2000, NOON_MS + 2000).unwrap();
    repository.ship(scratch, CLUSTER, &log.reader(), None, 10, NOON_MS + 3000).unwrap();
    let generations = repository.generations(|_| true).unwrap();
    assert_eq!(repository.log_after(&generations[0], 3).last(), 5);
    assert_eq!(repository.log_after(&generations[1], 1).last(), 10);
}

#[test]
fn another_excerpt_stands_in_for_a_damaged_one() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().join("place");
    let scratch = dir.path();
    let repository = open(&place);
    let log = log(&dir.path().join("log"), 0);
    for (shipped, commit) in [(0, 4), (4, 7), (4, 8), (8, 10)] {
        repository.ship(scratch, CLUSTER, &log.reader(), Some(shipped), commit, NOON_MS).unwrap();
    }
    let generations = repository.generations(|_| true).unwrap();
    let read_without = |range: &str| {
        let name = format_file_name(NOON_MS, CLUSTER, &format!("-{range}.entries"));
        fs::write(place.join(name), "spoiled").unwrap();
        let log = repository.log_after(&generations[0], 2);
        log.entries(9).map(|entry| entry.map_or(0, |entry| entry.index)).collect::<Vec<_>>()
    };
    assert_eq!(read_without("5-7"), [3, 4, 5, 6, 7, 8, 9]);
    assert_eq!(read_without("5-8"), [3, 4, 0]);
}

#[test]
fn stray_files_are_no_backups() {
    let dir = tempfile::tempdir().unwrap();
    let own = add_at(dir.path(), 1).unwrap();
    fs::create_dir(dir.path().join(format!("20260301T130000Z-{CLUSTER}.backup"))).unwrap();
    for stray in [
        format!("20260301T140000+01-{CLUSTER}.backup"),
        format!("20260301T140000Z-{CLUSTER}.backup.gz"),
        format!("20260301T140000Z-{CLUSTER}-0-5.entries"),
        format!("20260301T140000Z-{CLUSTER}-07-9.entries"),
        format!("20260301T140000Z-{CLUSTER}-7-{}.entries", u64::MAX),
    ] {
        fs::write(dir.path().join(stray), "x").unwrap();
    }
    let findings = open(dir.path()).verify().unwrap();
    let found: Vec<_> = findings.into_iter().map(|one| (one.file, one.health)).collect();
    assert_eq!(found, [(dir.path().join(own.name()), Health::Well)]);
}

#[test]
fn without_a_new_backup_the_old_ones_stay() {
    let dir = tempfile::tempdir().unwrap();
    add_at(dir.path(), 1).unwrap();
    // Block the backup's name with a directory.
    let next = StoredBackup { taken_ms: NOON_MS + 2000, cluster: CLUSTER, bytes: 0 }.name();
    fs::create_dir_all(dir.path().join(&next).join("x")).unwrap();
    let error = add_at(dir.path(), 2).unwrap_err();
    assert!(format!("{error:#}").contains(&next), "{error:#}");
    let unfinished = found(dir.path()).into_iter().filter(|name| name.ends_with(UNFINISHED_SUFFIX));
    assert_eq!(unfinished.count(), 0);
    assert!(dir.path().join(format!("20260301T120001Z-{CLUSTER}.backup")).exists());
}

/// Creates a server's log with ten entries after `base`.
fn log(dir: &Path, base: Index) -> LogFile {
    let (mut log, _) = LogFile::open(dir, LogOptions::default(), 0).unwrap();
    if base > 0 {
        log.reset(Position { index: base, term: 1 }).unwrap();
    }
    let entry = |index| {
        let text = Bytes::from(format!("entry {index}"));
        Entry { index, term: 1, body: Body::Command(Payload(text)) }
    };
    let entries: Vec<_> = (base + 1..=base + 10).map(entry).collect();
    log.append(None, &entries, base + 10).unwrap();
    log
}

#[test]
fn a_backup_is_not_continued_by_the_log_of_another_cluster() {
    let dir = tempfile::tempdir().unwrap();
    drop(log(dir.path(), 0));
    let replay = |term| {
        let mut state = ReplayedState::empty();
        (state.meta.index, state.meta.term) = (5, term);
        let error = restore::replay(&mut state, dir.path(), None).unwrap_err();
        error.to_string().contains("another cluster")
    };
    assert!(replay(2));
    assert!(!replay(1), "the next entry is tried");
}

#[test]
fn the_log_beside_the_backups_has_each_committed_entry() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().join("place");
    let scratch = dir.path();
    let repository = open(&place);
    let ship = |log: &LogFile, shipped, commit| {
        repository.ship(scratch, CLUSTER, &log.reader(), shipped, commit, NOON_MS).unwrap()
    };
    let behind = |index: Index, to: Index| {
        let generations = repository.generations(|_| true).unwrap();
        let log = repository.log_after(&generations[0], index);
        let entries: Vec<_> = log.entries(to).map(|entry| entry.unwrap().index).collect();
        (log.last(), entries)
    };
    let first = log(&dir.path().join("first"), 0);
    assert_eq!(ship(&first, None, 4), Shipped { last: 4, has_gap: false });
    assert_eq!(ship(&first, Some(4), 4), Shipped { last: 4, has_gap: false });
    // A new leader believes that less has been shipped.
    ship(&first, Some(2), 6);
    // Another leader has to look up what has been shipped.
    assert_eq!(ship(&first, None, 99), Shipped { last: 10, has_gap: false });
    assert_eq!(behind(0, 99), (10, (1..=10).collect()));
    assert_eq!(behind(5, 8), (10, vec![6, 7, 8]));
    assert_eq!(behind(10, 99), (10, vec![]));

    let late = log(&dir.path().join("late"), 20);
    assert_eq!(ship(&late, None, 30), Shipped { last: 30, has_gap: true });
    assert_eq!(behind(0, 99).0, 10, "what follows a gap cannot be reached");
    assert_eq!(behind(20, 99), (30, (21..=30).collect()));
    let findings = repository.verify().unwrap();
    assert!(findings[0].what.contains("entries 1 to 10, then 21 to 30"), "{findings:?}");
    let error = repository.ship(scratch, CLUSTER, &first.reader(), None, 10, NOON_MS).unwrap_err();
    assert!(error.to_string().contains("an earlier cluster"), "{error}");
    let other = open(&dir.path().join("other"));
    let shipped = other.ship(scratch, CLUSTER, &late.reader(), None, 30, NOON_MS).unwrap();
    assert_eq!(shipped, Shipped { last: 30, has_gap: true }, "only a backup leads there");

    // The third backup replaces the first. Then nothing needs the entries before the second.
    for index in [2, 6, 7] {
        add_at(&place, index).unwrap();
    }
    assert_eq!(behind(0, 99).0, 0);
    assert_eq!(behind(6, 99).0, 10);

    // The next writer's clock is in 1970. The backup at entry 7 must still be kept.
    add(&place, 9, 1000).unwrap();
    assert_eq!(behind(7, 99).0, 10);
}
