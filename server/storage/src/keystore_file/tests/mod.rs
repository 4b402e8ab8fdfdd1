//! Tests that write, read and damage checkpoints.

mod program;
mod random;

use std::collections::BTreeMap;
use std::fs;

use model::item::{CHANNELS_DB, Stamp};
use model::message::Audience;
use model::operation::{Arithmetic, Delta, OpenSession, Operation, Outcome, Store, StoreVerb};
use model::transaction::{Edit, Effect, Effects, Swap};
use raft::{Membership, NodeId};
use state::command::{Action, Command, RequestId};
use state::keystore::{Applied, Keystore, KeystoreLimits};

use super::*;
use crate::backup_file;
use crate::files::faults::{Errno, Faults, Kind};

fn keystore(items: u64, value_bytes: usize) -> Keystore {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for index in 1..=items {
        let key = format!("key-{index}");
        let value = vec![index as u8; value_bytes];
        let operation = Operation::Store(Store {
            verb: StoreVerb::Set,
            key: key.as_bytes(),
            flags: index as u32,
            exptime: (index % 3) as i64 * 4_000_000_000,
            value: &value,
        });
        keystore.apply(index, &Command::write(77 + index, None, operation));
    }
    keystore.advance(items + 1);
    keystore
}

fn meta(keystore: &Keystore) -> CheckpointMeta {
    let membership = Membership::from_voters([(NodeId(4), b"there".as_slice().into())]);
    CheckpointMeta { index: keystore.applied(), term: 9, membership }
}

type Contents = BTreeMap<Vec<u8>, (u32, u64, u64, Vec<u8>)>;

fn contents(keystore: &Keystore) -> (Contents, [u64; 5]) {
    let frozen = keystore.freeze();
    let items = frozen.items();
    let items = items.map(|i| (i.key.to_vec(), (i.flags, i.cas, i.deadline_ms, i.value.to_vec())));
    let counters = [
        keystore.applied(),
        keystore.cas_counter(),
        keystore.clock_ms(),
        keystore.len(),
        keystore.memory_bytes(),
    ];
    (items.collect(), counters)
}

#[test]
fn history_round_trips_except_in_backups_and_old_formats() {
    for (version, is_backup, has_history) in [(3, false, true), (3, true, false), (2, false, false)]
    {
        let mut keystore = keystore(2000, 100);
        keystore.set_default_history_limit(100_000);
        let stamp = Stamp { version, ..keystore.stamp() };
        keystore.apply(keystore.applied() + 1, &Command::new(stamp, None, Action::Clock));
        let frozen = keystore.freeze();
        let meta = meta(&keystore);
        let (read, _) = if is_backup {
            let about = backup_file::BackupMeta::new(&frozen, &meta, 0);
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("backup");
            let bytes = Vec::new();
            fs::write(&path, backup_file::write_to(bytes, &frozen, &meta, &about).unwrap())
                .unwrap();
            (backup_file::read(&path).unwrap().keystore, meta)
        } else {
            let (bytes, written) = write_to(Vec::new(), &frozen, &meta).unwrap();
            read_from(Path::new("file"), &bytes[..], written.bytes).unwrap()
        };
        let oldest = if has_history { keystore.history().oldest() } else { keystore.history_end() };
        assert!(read.history().oldest() == oldest && oldest.revision > 1000);
        let [before, after] =
            [&keystore, &read].map(|it| it.history().events_after(oldest).unwrap());
        assert!(before.eq(after));
    }
}

#[test]
fn restored_sessions_deduplicate_retries() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    let mut keystore = keystore(10, 10);
    let session = 42;
    let clock_ms = 1_000;
    let mut apply = |index, sequence: Option<u64>, operation| {
        let id = sequence.map(|sequence| RequestId { session, sequence, done_below: 1 });
        keystore.apply(index, &Command::write(clock_ms, id, operation))
    };
    let incr = Operation::Arithmetic(Arithmetic {
        key: b"n".as_slice(),
        delta: Delta::Incr(5),
        initial: None,
    });
    let verb = StoreVerb::Set;
    let key = b"n".as_slice();
    let value = b"1".as_slice();
    let set = Operation::Store(Store { verb, key, flags: 0, exptime: 0, value });
    let open = Operation::OpenSession(OpenSession { session });
    assert_eq!(apply(12, None, open), Applied::Done(Outcome::Opened));
    assert_eq!(apply(13, Some(1), set), Applied::Done(Outcome::Stored));
    assert_eq!(apply(14, Some(2), incr), Applied::Done(Outcome::Number(6)));
    write(&path, &keystore.freeze(), &meta(&keystore)).unwrap();

    let (mut found, _) = read(&path).unwrap().unwrap();
    assert_eq!(found.sessions(), keystore.sessions());
    let again = RequestId { session, sequence: 2, done_below: 1 };
    let again = Command::write(clock_ms, Some(again), incr);
    assert_eq!(found.apply(15, &again), Applied::Done(Outcome::Number(6)));
    assert_eq!(found.get(b"n").unwrap().value, b"6");
    // An interrupted transfer can resume beyond the sessions block.
    let bytes = fs::read(&path).unwrap();
    let side = dir.path().join("side");
    fs::write(&side, &bytes[..bytes.len() - 1]).unwrap();
    let (_, whole) = verified_prefix(&side).unwrap();
    assert!(whole > bytes.len() as u64 / 2, "{whole} of {}", bytes.len());
}

#[test]
fn growth_estimates_the_progress_of_a_partial_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    let keystore = keystore(3000, 300);
    let written = write(&path, &keystore.freeze(), &meta(&keystore)).unwrap();
    let mut growth = TransferEstimator::default();
    assert_eq!(growth.estimate_permille(&path, 10), 0);
    for part in 1..=10 {
        let permille = growth.estimate_permille(&path, written.bytes * part / 10);
        assert!(permille.abs_diff(part as u16 * 100) < 50, "{permille} at {part} tenths");
    }
    let other = dir.path().join("other");
    fs::write(&other, [0xff; 1000]).unwrap();
    assert_eq!(
        TransferEstimator::default().estimate_permille(&other, 1000),
        0,
        "what is no such file has no size"
    );
}

#[test]
fn checkpoints_round_trip() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    assert!(read(&path).unwrap().is_none());
    // The cases cover one block, several blocks, and items larger than a block.
    for (items, value_bytes) in [(0, 0), (5, 100), (3000, 300), (3, 1 << 20)] {
        let keystore = keystore(items, value_bytes);
        let meta = meta(&keystore);
        let written = write(&path, &keystore.freeze(), &meta).unwrap();
        assert_eq!(written.items, items);
        assert_eq!(written.bytes, fs::metadata(&path).unwrap().len());
        let (restored, restored_meta) = read(&path).unwrap().unwrap();
        assert_eq!(restored_meta, meta);
        assert_eq!(contents(&restored), contents(&keystore));
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing is left beside it");
}

#[test]
fn load_detects_every_bit_flip_and_truncation() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    let keystore = keystore(4, 20);
    write(&path, &keystore.freeze(), &meta(&keystore)).unwrap();
    let whole = fs::read(&path).unwrap();
    let other = dir.path().join("other");
    for bit in 0..whole.len() * 8 {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        fs::write(&other, &flipped).unwrap();
        let error = load(&other).unwrap_err();
        assert!(error.to_string().contains("other"), "{error}");
        fs::remove_file(&other).unwrap();
    }
    for end in 0..whole.len() {
        fs::write(&other, &whole[..end]).unwrap();
        let error = load(&other).unwrap_err();
        assert!(matches!(error, KeystoreFileError::Truncated { .. }), "{error}");
        fs::remove_file(&other).unwrap();
    }
    fs::write(&other, [&whole[..], b"x"].concat()).unwrap();
    let error = load(&other).unwrap_err();
    assert!(matches!(error, KeystoreFileError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("move this server's directory away"), "{error}");
}

#[test]
fn foreign_and_newer_files_are_told_apart_from_damage() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    let keystore = keystore(1, 1);
    write(&path, &keystore.freeze(), &meta(&keystore)).unwrap();
    let mut newer = fs::read(&path).unwrap();
    newer[8] = 99;
    let crc = crc32c::crc32c(&newer[..12]);
    newer[12..16].copy_from_slice(&crc.to_le_bytes());
    fs::write(&path, &newer).unwrap();
    assert!(matches!(load(&path), Err(KeystoreFileError::NewerVersion { version: 99, .. })));
    fs::write(&path, b"something else, long enough").unwrap();
    assert!(matches!(load(&path), Err(KeystoreFileError::Foreign { .. })));
}

#[test]
fn failed_or_unfinished_write_keeps_the_old_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    let old = keystore(3, 10);
    write(&path, &old.freeze(), &meta(&old)).unwrap();
    let new = keystore(9, 10);
    let wrong = CheckpointMeta { index: 1, ..meta(&new) };
    assert!(write(&path, &new.freeze(), &wrong).is_err());
    let side = temp_path(&path);
    fs::create_dir(&side).unwrap();
    assert!(write(&path, &new.freeze(), &meta(&new)).is_err(), "its side file cannot be made");
    fs::remove_dir(&side).unwrap();
    fs::write(&side, b"half a checkpoint").unwrap();
    let (restored, _) = load(&path).unwrap().unwrap();
    assert!(side.exists(), "who only looks changes nothing");
    assert_eq!(contents(&restored), contents(&old));
    read(&path).unwrap().unwrap();
    assert!(!side.exists());
}

#[test]
fn a_full_disk_is_an_error_and_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    std::os::unix::fs::symlink("/dev/full", temp_path(&path)).unwrap();
    let keystore = keystore(3, 10);
    let error = write(&path, &keystore.freeze(), &meta(&keystore)).unwrap_err();
    let full = |error: &io::Error| error.kind() == io::ErrorKind::StorageFull;
    assert!(matches!(&error, WriteError::Io(error) if full(error)), "{error}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

/// Returns the offset and kind of each block in a checkpoint.
fn blocks_of(bytes: &[u8]) -> Vec<(usize, u32)> {
    let number = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap());
    let mut at = HEADER_BYTES;
    let mut blocks = Vec::new();
    while at < bytes.len() {
        blocks.push((at, number(at + 4)));
        at += BLOCK_HEADER_BYTES + number(at + 8) as usize;
    }
    blocks
}

/// Returns a checkpoint that is large enough to be read by several threads.
fn large() -> (Vec<u8>, Keystore) {
    let keystore = keystore(3000, 700);
    let (bytes, _) = write_to(Vec::new(), &keystore.freeze(), &meta(&keystore)).unwrap();
    assert!(bytes.len() > 2 << 20);
    (bytes, keystore)
}

fn read_bytes(bytes: &[u8]) -> Result<(Keystore, CheckpointMeta), KeystoreFileError> {
    read_from(Path::new("here"), bytes, bytes.len() as u64)
}

fn check_bytes(bytes: &[u8]) -> Result<CheckpointMeta, KeystoreFileError> {
    verify(Path::new("here"), bytes, bytes.len() as u64)
}

#[test]
fn parallel_read_reports_the_offset_of_the_first_damaged_block() {
    let (whole, keystore) = large();
    let (restored, _) = read_bytes(&whole).unwrap();
    assert_eq!(contents(&restored), contents(&keystore));
    assert_eq!(check_bytes(&whole).unwrap(), meta(&keystore));
    for (at, kind) in blocks_of(&whole).into_iter().step_by(37) {
        // Damage the body, because a wrong length in the header would hide the end of the block.
        let mut damaged = whole.clone();
        damaged[at + BLOCK_HEADER_BYTES + 4] ^= 4;
        for error in [read_bytes(&damaged).unwrap_err(), check_bytes(&damaged).unwrap_err()] {
            let KeystoreFileError::Damaged { offset, .. } = error else {
                panic!("a block of kind {kind}: {error}")
            };
            assert_eq!(offset, at as u64);
        }
        // If two places are damaged, the first is reported.
        let later = whole.len() - 10;
        damaged[later] ^= 1;
        let error = read_bytes(&damaged).unwrap_err();
        let first =
            matches!(error, KeystoreFileError::Damaged { offset, .. } if offset == at as u64);
        assert!(first, "{error}");
    }
}

#[test]
fn missing_or_reordered_blocks_are_detected() {
    let (whole, _) = large();
    let blocks = blocks_of(&whole);
    let block = |number: usize| &whole[blocks[number].0..blocks[number + 1].0];
    let front = &whole[..blocks[5].0];
    let back = &whole[blocks[7].0..];
    for middle in
        [[block(6), block(5)].concat(), block(5).to_vec(), [block(5), block(6), block(6)].concat()]
    {
        let changed = [front, &middle, back].concat();
        assert!(matches!(read_bytes(&changed), Err(KeystoreFileError::Damaged { .. })));
        assert!(matches!(check_bytes(&changed), Err(KeystoreFileError::Damaged { .. })));
    }
}

fn put_block(bytes: &mut Vec<u8>, number: u32, kind: u32, body: &[u8]) {
    let rest = [&kind.to_le_bytes()[..], &(body.len() as u32).to_le_bytes(), body].concat();
    let crc = crc32c::crc32c_append(number, &rest);
    bytes.extend_from_slice(&[&crc.to_le_bytes(), &rest[..]].concat());
}

/// Inserts a block of `kind` with a valid checksum before the footer.
fn with_block(whole: &[u8], kind: u32) -> Vec<u8> {
    let blocks = blocks_of(whole);
    let (footer, _) = blocks[blocks.len() - 1];
    let mut bytes = whole[..footer].to_vec();
    put_block(&mut bytes, blocks.len() as u32 - 1, kind, b"from the future");
    let mut digest = 0;
    for (at, _) in blocks_of(&bytes) {
        digest = extend_digest(&bytes[at..at + BLOCK_HEADER_BYTES], digest);
    }
    let mut body = whole[footer + BLOCK_HEADER_BYTES..].to_vec();
    body[..8].copy_from_slice(&(blocks.len() as u64).to_le_bytes());
    body[24..32].copy_from_slice(&digest.to_le_bytes());
    put_block(&mut bytes, blocks.len() as u32, FOOTER, &body);
    bytes
}

#[test]
fn a_block_of_an_unknown_kind_is_damage() {
    let (whole, _) = large();
    let unknown = with_block(&whole, u32::MAX);
    for error in [read_bytes(&unknown).unwrap_err(), check_bytes(&unknown).unwrap_err()] {
        assert!(error.to_string().contains("no such kind"), "{error}");
    }
}

fn with_swap_and_message() -> Keystore {
    let mut keystore = keystore(300, 100);
    let mut changes = Vec::new();
    for edit in [
        Edit::Swap(Swap::NONE.followed_by([0, 7]).view()),
        Edit::Publish(Audience::Channel, b"hello"),
    ] {
        Effect { db: CHANNELS_DB, key: b"", edit }.encode(&mut changes);
    }
    let action = Action::Effects(Effects { changes: &changes, ..Effects::default() });
    let stamp = Stamp { version: 5, ..keystore.stamp() };
    keystore.apply(keystore.applied() + 1, &Command::new(stamp, None, action));
    keystore
}

#[test]
fn swapped_databases_are_read_back_under_their_new_numbers() {
    let keystore = with_swap_and_message();
    let (bytes, written) = write_to(Vec::new(), &keystore.freeze(), &meta(&keystore)).unwrap();
    let (read, _) = read_from(Path::new("file"), &bytes[..], written.bytes).unwrap();
    assert_eq!([0, 7].map(|db| read.get_in(db, b"key-1").is_some()), [false, true]);
    assert_eq!(read.digest(), keystore.digest());
}

#[test]
fn verified_prefix_ends_at_the_last_complete_block() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file.new");
    assert!(verified_prefix(&path).is_none());
    let keystore = with_swap_and_message();
    let (whole, _) = write_to(Vec::new(), &keystore.freeze(), &meta(&keystore)).unwrap();
    let blocks = blocks_of(&whole);
    let (footer, _) = blocks[blocks.len() - 1];
    for end in (0..whole.len()).step_by(131).chain([footer, whole.len()]) {
        fs::write(&path, &whole[..end]).unwrap();
        let expected = blocks[1..].iter().map(|(at, _)| *at).rfind(|at| *at <= end);
        let expected = expected.map(|at| (meta(&keystore), at as u64));
        assert_eq!(verified_prefix(&path), expected, "{end} bytes");
    }
}

#[test]
fn write_fails_on_memory_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    let mut keystore = keystore(100, 10);
    write(&path, &keystore.freeze(), &meta(&keystore)).unwrap();
    let good = fs::read(&path).unwrap();
    assert!(keystore.corrupt_item(b"key-55"));
    let error = write(&path, &keystore.freeze(), &meta(&keystore)).unwrap_err();
    assert!(matches!(error, WriteError::Contents { index: 101, .. }), "{error}");
    assert!(error.to_string().contains("check this machine's memory"), "{error}");
    assert_eq!(fs::read(&path).unwrap(), good, "the old one is untouched");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn write_paced_reports_progress_and_can_be_aborted() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    let mut keystore = keystore(20_000, 500);
    let mut asked = 0;
    let mut last = 0;
    let frozen = keystore.freeze();
    let meta = meta(&keystore);
    let written = write_paced(&path, frozen, &meta, &mut |progress| {
        // Half of the data is overwritten while the checkpoint is being written.
        for number in (1..=10_000).filter(|_| asked == 0) {
            let key = format!("key-{number}");
            let operation = Operation::Store(Store {
                verb: StoreVerb::Set,
                key: key.as_bytes(),
                flags: 0,
                exptime: 0,
                value: &[7; 500],
            });
            let index = keystore.applied() + 1;
            keystore.apply(index, &Command::write(0, None, operation));
        }
        asked += 1;
        assert!(progress.bytes > last && progress.bytes - last < 5 << 20, "{progress:?}");
        assert_eq!(progress.must_hurry(), asked > 1, "{progress:?}");
        last = progress.bytes;
        Ok(())
    });
    assert!(asked >= 2 && written.unwrap().items == 20_000);
    let stopped = write_paced(
        &path,
        keystore.freeze(),
        &CheckpointMeta { index: keystore.applied(), ..meta },
        &mut |_| Err(io::Error::other("the server stops")),
    );
    assert!(stopped.unwrap_err().to_string().contains("the server stops"));
    assert_eq!(load(&path).unwrap().unwrap().0.applied(), 20_001);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

/// A persistent read error counts as damage, so that the server fetches the data from its peers. A
/// single transient error does not.
#[test]
fn a_checkpoint_that_the_disk_cannot_read_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keystore-file");
    let keystore = keystore(4, 20);
    write(&path, &keystore.freeze(), &meta(&keystore)).unwrap();
    let read_with = |times| {
        let disk = Faults::watch(dir.path());
        disk.fail(Kind::Read, 0, times, Errno::Io);
        read(&path)
    };
    assert!(matches!(read_with(1), Ok(Some(_))));
    assert!(matches!(read_with(2), Err(KeystoreFileError::Damaged { .. })));
}
