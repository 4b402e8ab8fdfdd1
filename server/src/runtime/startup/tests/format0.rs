//! Tests the conversion of a format 0 directory under crashes, I/O errors and damage.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use cluster::control::{MemberInfo, MemberRecord};
use cluster::ids::{ClusterId, FolderId, ServerId};
use crashed_disk::Disk;
use model::operation::{Operation, Store, StoreVerb};
use raft::{Body, Entry, HardState, Index, NodeId};
use state::command::{Command, Payload};
use storage::files::faults::{Errno, Faults, Kind, Op};
use storage::identity::ServerDir;
use storage::keystore_file;
use storage::log_file::{LogArchive, LogOptions};
use storage::replay::ReplayedState;
use tempfile::TempDir;
use tools::inspect::verify::{self, Health};

use super::crash::scratch;
use super::life::{Files, files_in};
use super::start::{Outcome, Started, config, start};
use crate::config::FixedCluster;
use crate::runtime::embedded::convert_old_directory;

const OPTIONS: LogOptions = LogOptions { segment_bytes: 4096, keep: true };

/// The fixture contains a checkpoint, committed entries after it, and one uncommitted entry.
const CHECKPOINT: Index = 81;
const COMMIT: Index = 163;
const LAST: Index = 164;
const VOTE: HardState = HardState { term: 3, vote: Some(NodeId(1)) };

const LAST_SEGMENT: &str = "log-file/0000000007.segment";

fn original() -> Files {
    files_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden_folders/v0/srv-1"))
}

fn folder_with(files: &Files) -> TempDir {
    let dir = scratch();
    for (name, bytes) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    dir
}

fn changed(name: &str, change: impl FnOnce(&mut Vec<u8>)) -> TempDir {
    let mut files = original();
    change(files.get_mut(Path::new(name)).unwrap());
    folder_with(&files)
}

fn member(dir: &Path) -> Started {
    match start(dir, OPTIONS) {
        Outcome::Member(started) => *started,
        other => panic!("{other:?}"),
    }
}

fn state(dir: &Path) -> ReplayedState {
    ReplayedState::from_files(&dir.join("keystore-file"), &dir.join("log-file"), 0).unwrap()
}

fn history(dir: &Path) -> Vec<Entry<Payload>> {
    let archive = LogArchive::open(&dir.join("log-file")).unwrap();
    archive.entries(1..=COMMIT).map(Result::unwrap).collect()
}

fn is_well(dir: &Path) -> bool {
    let findings = verify::server(dir, &dir.join("log-file"), &dir.join("keystore-file"), false);
    findings.iter().all(|finding| finding.health == Health::Well)
}

fn next_entry() -> Entry<Payload> {
    let verb = StoreVerb::Set;
    let key = &b"new"[..];
    let value = &b"format"[..];
    let operation = Operation::Store(Store { verb, key, flags: 0, exptime: 0, value });
    let mut bytes = Vec::new();
    Command::write(1, None, operation).encode(&mut bytes);
    Entry { index: LAST + 1, term: VOTE.term, body: Body::Command(Payload(bytes.into())) }
}

/// Performs all steps of the conversion as a server would, stopping at the first error. `written`
/// is called once the new entry is durable.
fn convert(dir: &Path, written: impl FnOnce()) -> Option<()> {
    let mut folder = ServerDir::open(dir).ok()?;
    folder.save(folder.identity()?.clone()).ok()?;
    drop(folder);
    let Outcome::Member(started) = start(dir, OPTIONS) else { return None };
    let (_folder, mut log) = started.run();
    log.settle();
    log.append(None, &[next_entry()], 0).and_then(|()| log.sync()).ok()?;
    written();
    log.settle();
    let ReplayedState { keystore, meta } = state(dir);
    keystore_file::write(&dir.join("keystore-file"), &keystore.freeze(), &meta).ok()?;
    log.compact(COMMIT + 1).and_then(|_| log.finish()).ok()?;
    log.settle();
    Some(())
}

/// The data that every intermediate state of the conversion must yield.
struct Whole {
    digest: u64,
    history: Vec<Entry<Payload>>,
}

impl Whole {
    fn new() -> Whole {
        let dir = folder_with(&original());
        Whole { digest: state(dir.path()).keystore.digest(), history: history(dir.path()) }
    }

    fn assert(&self, dir: &Path, is_written: bool) {
        let started = member(dir);
        assert_eq!((started.hard_state, started.floor), (VOTE, None));
        match started.last().index {
            LAST => assert!(!is_written, "the new entry is lost"),
            _ => assert_eq!(started.entries.last(), Some(&next_entry())),
        }
        drop(started);
        assert_eq!(state(dir).keystore.digest(), self.digest);
        assert!(history(dir) == self.history, "the archive has changed");
    }
}

#[test]
fn a_crash_at_any_step_of_the_conversion_loses_nothing() {
    let dir = folder_with(&original());
    let whole = Whole::new();
    let faults = Faults::watch(dir.path());
    faults.record();
    convert(dir.path(), || faults.note(0)).unwrap();
    let mut disk = Disk::default();
    let mut seen = HashSet::new();
    let mut is_written = false;
    for op in faults.journal() {
        disk.apply(&op);
        is_written |= matches!(op, Op::Note(_));
        if matches!(op, Op::Present(..) | Op::PresentDir(_)) {
            continue;
        }
        for image in disk.choices().into_iter().map(|choice| disk.image(choice)) {
            if seen.insert((image.fingerprint(), is_written)) {
                let crashed = scratch();
                image.write(crashed.path());
                whole.assert(crashed.path(), is_written);
            }
        }
    }
    assert!(seen.len() > 30, "only {} states", seen.len());
    assert!(is_well(dir.path()));
    assert_eq!(
        ServerDir::read_identity(dir.path()).unwrap().unwrap().format,
        3,
        "old programs refuse it"
    );
}

#[test]
fn a_full_disk_at_any_step_of_the_conversion_loses_nothing() {
    let whole = Whole::new();
    for kind in [Kind::Write, Kind::Name] {
        for skip in 0.. {
            let dir = folder_with(&original());
            let mut is_written = false;
            let faults = Faults::watch(dir.path());
            faults.fail(kind, skip, u64::MAX, Errno::NoSpace);
            let is_done = convert(dir.path(), || is_written = true).is_some();
            drop(faults);
            whole.assert(dir.path(), is_written);
            if is_done {
                assert!(skip > 3, "nothing has failed");
                break;
            }
        }
    }
}

#[test]
fn reading_changes_nothing_and_a_start_keeps_the_originals() {
    let before = original();
    let dir = folder_with(&original());
    assert!(is_well(dir.path()));
    assert_eq!(state(dir.path()).meta.index, COMMIT);
    assert!(files_in(dir.path()) == before);
    let started = member(dir.path());
    assert_eq!((started.checkpoint.0, started.commit), (CHECKPOINT, COMMIT));
    assert_eq!(started.identity.incarnations.chain().len(), 1);
    let after = files_in(dir.path());
    let differs = |name: &&std::path::PathBuf| after[*name] != before[*name];
    assert_eq!(before.keys().filter(differs).collect::<Vec<_>>(), [Path::new(LAST_SEGMENT)]);
}

/// One server may find a write in its checkpoint while another replays it from its log.
#[test]
fn the_log_gives_the_same_state_as_a_checkpoint_or_a_backup() {
    let dir = folder_with(&original());
    let mut replayed = ReplayedState::empty();
    history(dir.path()).iter().for_each(|entry| replayed.apply(entry).unwrap());
    let backup = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden_folders/v0/backup");
    let digest = replayed.keystore.digest();
    assert_eq!(state(dir.path()).keystore.digest(), digest);
    assert_eq!(storage::backup_file::read(&backup).unwrap().keystore.digest(), digest);
}

/// Returns the end offset of the last record in a segment.
fn end_of(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

#[test]
fn a_changed_bit_is_damage_and_never_gives_other_data() {
    let whole = Whole::new();
    let files = original();
    for name in ["keystore-file", "log-file/0000000004.segment", LAST_SEGMENT] {
        // Cover the header, which identifies the format, and a sample of the rest.
        let places = (0..end_of(&files[Path::new(name)])).filter(|at| at % 97 == 0 || *at < 180);
        for at in places.step_by(3) {
            let dir = changed(name, |bytes| bytes[at] ^= 1 << (at % 8));
            assert!(!is_well(dir.path()), "{name} at {at}");
            let Outcome::Member(started) = start(dir.path(), OPTIONS) else { continue };
            assert_eq!(started.hard_state, VOTE);
            assert!(started.last().index == LAST || started.floor.is_some(), "{name} at {at}");
            for entry in started.entries.iter().filter(|entry| entry.index <= COMMIT) {
                assert_eq!(*entry, whole.history[entry.index as usize - 1], "{name} at {at}");
            }
        }
    }
}

#[test]
fn a_segment_without_its_start_is_recognised_by_its_commands() {
    let whole = Whole::new();
    // The checkpoint's last entry is in this segment, after the damaged range.
    let dir = changed("log-file/0000000003.segment", |bytes| bytes[64..300].fill(7));
    let started = member(dir.path());
    assert_eq!((started.last().index, started.floor), (LAST, None));
    drop(started);
    assert_eq!(state(dir.path()).keystore.digest(), whole.digest);
}

#[test]
fn a_torn_tail_is_cut_and_is_no_damage() {
    let dir = changed(LAST_SEGMENT, |bytes| {
        // Zero the stop record and the end of the last entry.
        let end = end_of(bytes);
        bytes[end - 21 - 10..].fill(0);
    });
    assert!(is_well(dir.path()));
    let started = member(dir.path());
    assert_eq!((started.last().index, started.hard_state, started.floor), (COMMIT, VOTE, None));
}

#[test]
fn a_log_that_lost_its_last_segment_does_not_vote_again() {
    let mut files = original();
    files.remove(Path::new(LAST_SEGMENT));
    let dir = folder_with(&files);
    assert!(!is_well(dir.path()));
    assert!(matches!(start(dir.path(), OPTIONS), Outcome::Amnesia(_)));
}

/// The server was adopted, and stopped before its first vote.
#[test]
fn a_member_with_an_empty_log_keeps_its_id() {
    let mut files = original();
    let mut first = files[Path::new("log-file/archive/0000000001.segment")].clone();
    first[64..].fill(0);
    files.retain(|name, _| !name.starts_with("log-file"));
    files.insert("log-file/0000000001.segment".into(), first);
    let dir = folder_with(&files);
    let ReplayedState { keystore, mut meta } = ReplayedState::empty();
    meta.membership = super::workload::membership();
    keystore_file::write(&dir.path().join("keystore-file"), &keystore.freeze(), &meta).unwrap();
    assert_eq!(member(dir.path()).hard_state, HardState::default());
}

#[test]
fn an_embedded_replica_is_converted_whatever_call_fails() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = files_in(&root.join("../tests/released/b67f1a9/embedded/1"));
    let members = [1, 2, 3].map(|id: u64| {
        let peer = crate::NO_CLIENTS;
        let client = crate::NO_CLIENTS;
        let folder = FolderId(id.into());
        let name = id.to_string();
        let info = MemberInfo { folder, name, peer, client, incarnation: None, standby: false };
        MemberRecord { id: ServerId(id), voter: true, info }
    });
    let members = members.into();
    let named = Vec::new();
    let cluster = FixedCluster { cluster: ClusterId(7), id: ServerId(1), members, named };
    let convert = |dir: &Path| convert_old_directory(&config(dir), &cluster);
    let converted = |dir: &Path| {
        convert(dir).unwrap();
        assert!(!dir.join("snapshot").exists() && !dir.join("log-file.format-0").exists());
        let Started { checkpoint, hard_state, entries, commit, .. } = member(dir);
        (checkpoint, hard_state, entries, commit)
    };
    let whole = converted(folder_with(&files).path());
    assert!(whole.0.0 > 0 && whole.1.term > 0 && whole.0.0 + whole.2.len() as u64 > 20);
    for kind in [Kind::Name, Kind::Sync] {
        for skip in 0.. {
            let dir = folder_with(&files);
            let faults = Faults::watch(dir.path());
            faults.fail(kind, skip, u64::MAX, Errno::Io);
            let is_done = convert(dir.path()).is_ok();
            drop(faults);
            assert_eq!(converted(dir.path()), whole, "{kind:?} {skip}");
            if is_done {
                break;
            }
        }
    }
}
