//! Tests of which torn tails, damage and foreign files are discarded, repaired or refused at
//! startup.

use std::path::Path;

use raft::{RestoredState, SnapshotMeta};

use super::super::high_water::COPIES;
use super::super::segment::{list, path_of};
use super::*;
use crate::files::faults::{Errno, Faults, Kind};
use crate::recovery::{
    Decision, DiskContents, FoundCheckpoint, FoundLog, LogRepair, Recovery, decide,
};

pub(super) const TINY: LogOptions = LogOptions { segment_bytes: 640, keep: false };

/// A log with several segments, and its expected contents.
pub(super) struct Written {
    pub(super) dir: TempDir,
    model: Model,
    /// The expected contents without the last batch.
    before_last: Model,
    pub(super) files: Vec<(PathBuf, Vec<u8>)>,
    /// The high-water files of the newly created log. `marks` holds them as of before the last
    /// batch, which may have been in flight during a crash.
    pub(super) first_marks: Vec<(PathBuf, Vec<u8>)>,
    marks: Vec<(PathBuf, Vec<u8>)>,
}

pub(super) fn written() -> Written {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = LogFile::open(dir.path(), TINY, 0).unwrap();
    let mut model = Model::default();
    let mut before_last = model.clone();
    let first_marks = marks(dir.path());
    let mut marks_before = Vec::new();
    for index in 1..=12 {
        before_last = model.clone();
        log.settle();
        marks_before = marks(dir.path());
        let state = HardState { term: index / 4 + 1, vote: Some(NodeId(index)) };
        let state = (index % 4 == 0).then_some(state);
        let term = index / 4 + 1;
        let mut entries = vec![command(index, term, format!("value {index}").as_bytes())];
        if index == 12 {
            entries.push(Entry { index: 13, term, body: Body::Membership(voters()) });
            entries.push(command(14, term, b"the last one"));
        }
        log.append(state, &entries, index - 1).unwrap();
        log.sync().unwrap();
        model.append(state, &entries, index - 1);
    }
    log.spare.wait().unwrap();
    drop(log);
    let files = snapshot(dir.path());
    assert!(files.len() >= 4, "several segments, the last one unused");
    put(&marks_before);
    Written { dir, model, before_last, files, first_marks, marks: marks_before }
}

pub(super) fn marks(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    COPIES.map(|name| (dir.join(name), fs::read(dir.join(name)).unwrap())).into()
}

pub(super) fn put(files: &[(PathBuf, Vec<u8>)]) {
    files.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
}

fn voters() -> Membership {
    Membership::from_voters((1..=3).map(|id| (NodeId(id), b"somewhere".as_slice().into())))
}

pub(super) fn snapshot(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let segments = list(dir).unwrap().segments;
    segments.into_iter().map(|(_, path)| (path.clone(), fs::read(path).unwrap())).collect()
}

fn restore(written: &Written) {
    for file in fs::read_dir(written.dir.path()).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    put(&written.files);
    put(&written.marks);
}

/// Returns the recovery decision for server 1 with a checkpoint that ends at `after`.
pub(super) fn decision(written: &Written, after: Index) -> (Decision<Payload>, LogOpener) {
    let (scan, opener) = LogFile::scan(written.dir.path(), after).unwrap();
    let term = written.model.entries[..after as usize].last().map_or(0, |entry| entry.term);
    let checkpoint =
        FoundCheckpoint::Intact(SnapshotMeta { index: after, term, membership: voters() });
    let log = FoundLog::Read(scan);
    (decide(DiskContents { id: NodeId(1), checkpoint, log }), opener)
}

pub(super) fn recovery(written: &Written, after: Index) -> (Recovery<Payload>, LogOpener) {
    match decision(written, after) {
        (Decision::Start(recovery), opener) => (*recovery, opener),
        (other, _) => panic!("{other:?}"),
    }
}

/// Checks that the server starts with a prefix of the written entries and a floor that covers the
/// rest.
pub(super) fn check(written: &Written, restored: &RestoredState<Payload>) {
    let model = &written.model;
    assert_eq!(restored.hard_state, model.hard_state);
    let from = restored.snapshot.index as usize;
    assert_eq!(restored.entries[..], model.entries[from..from + restored.entries.len()]);
    let end = model.entries.last().map(|last| Position { index: last.index, term: last.term });
    if from + restored.entries.len() < model.entries.len() {
        assert!(restored.floor.unwrap().covers(end.unwrap()));
    } else {
        assert_eq!(restored.floor, None);
    }
}

#[test]
fn every_flipped_bit_is_repaired_or_known_to_be_beyond_repair() {
    let written = written();
    let mut amnesia = 0;
    let mut repaired = 0;
    let mut irrelevant = 0;
    for (path, bytes) in &written.files {
        let file = OpenOptions::new().write(true).open(path).unwrap();
        for bit in 0..bytes.len() * 8 {
            let byte = bit / 8;
            let after = [0, 6][bit % 2];
            file.write_all_at(&[bytes[byte] ^ (1 << (bit % 8))], byte as u64).unwrap();
            match decision(&written, after).0 {
                Decision::Start(recovery) => {
                    check(&written, &recovery.restored);
                    match recovery.repair {
                        LogRepair::Keep => irrelevant += 1,
                        _ => repaired += 1,
                    }
                }
                Decision::Amnesia(why) => {
                    let name = path.file_name().unwrap().to_str().unwrap();
                    assert!(why.contains(name), "{why}");
                    amnesia += 1;
                }
                Decision::Refuse(why) => panic!("{why}"),
            }
            file.write_all_at(&bytes[byte..=byte], byte as u64).unwrap();
        }
    }
    // Only the newest promise is unrecoverable, because no later record repeats it.
    assert_eq!(amnesia, PROMISE_BYTES * 8);
    assert!(repaired > 0 && irrelevant > 0);
}

/// Checks that nothing but the last batch is missing.
fn check_only_last_batch_cut(written: &Written, restored: &RestoredState<Payload>) {
    let entries = &restored.entries;
    assert_eq!(entries[..], written.model.entries[..entries.len()]);
    assert!(entries.len() >= written.before_last.entries.len());
    assert!(restored.commit >= written.before_last.commit);
    assert!(
        restored.hard_state == written.model.hard_state
            || restored.hard_state == written.before_last.hard_state
    );
    assert_eq!(restored.floor, None);
}

/// Returns the path and bytes of the last used segment, and the offset at which its records end.
pub(super) fn last_used(written: &Written) -> (&PathBuf, &[u8], usize) {
    let (path, bytes) = &written.files[written.files.len() - 2];
    (path, bytes, bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1)
}

/// Returns the offset of the last batch, which consists of a promise, three entries and a commit
/// mark.
fn last_batch(written: &Written, end: usize) -> usize {
    let first = written.before_last.entries.len();
    let size: usize = written.model.entries[first..].iter().map(entry_bytes).sum();
    end - size - COMMIT_BYTES - PROMISE_BYTES
}

#[test]
fn every_prefix_of_the_log_recovers() {
    let written = written();
    let (path, bytes) = &written.files[0];
    let mut seen = std::collections::BTreeSet::new();
    // The later segments did not exist yet at that point.
    for (later, _) in &written.files[1..] {
        fs::remove_file(later).unwrap();
    }
    put(&written.first_marks);
    let seal = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1 - SEAL_BYTES;
    for end in HEADER_BYTES..=seal {
        let mut torn = bytes[..end].to_vec();
        torn.resize(bytes.len(), 0);
        fs::write(path, torn).unwrap();
        let (recovery, _) = recovery(&written, 0);
        let entries = &recovery.restored.entries;
        assert_eq!(entries[..], written.model.entries[..entries.len()]);
        assert_eq!((recovery.repair, recovery.restored.floor), (LogRepair::Keep, None));
        seen.insert(entries.len());
        // A crash cannot shorten the file, so a shorter file counts as damage.
        fs::write(path, &bytes[..end]).unwrap();
        let is_cut = matches!(decision(&written, 0).0, Decision::Amnesia(_));
        assert_eq!(is_cut, end >= HEADER_BYTES + START_BYTES, "cut at {end}");
    }
    let most = *seen.last().unwrap();
    assert!(most > 2 && seen.into_iter().eq(0..=most));
    for end in 0..HEADER_BYTES {
        fs::write(path, &bytes[..end]).unwrap();
        assert!(matches!(decision(&written, 0).0, Decision::Amnesia(_)));
    }
}

#[test]
fn any_pages_of_the_last_batch_may_be_missing() {
    let written = written();
    let (path, bytes, end) = last_used(&written);
    let begin = last_batch(&written, end);
    let mut cut = 0;
    for page in [7, 16, 40, 100] {
        for lost in 1u32..16 {
            let mut torn = bytes.to_vec();
            for (number, page) in torn[begin..end].chunks_mut(page).enumerate() {
                if lost >> (number % 4) & 1 == 1 {
                    page.fill(0);
                }
            }
            fs::write(path, &torn).unwrap();
            let (recovery, opener) = recovery(&written, 0);
            check_only_last_batch_cut(&written, &recovery.restored);
            assert_eq!(recovery.repair, LogRepair::Keep);
            cut += u64::from(opener.torn().is_some());
        }
    }
    assert!(cut > 20);
}

#[test]
fn discarded_torn_tail_is_never_recovered() {
    let written = written();
    let dir = written.dir.path();
    let (path, bytes, end) = last_used(&written);
    let begin = last_batch(&written, end);
    // The first page of the batch is lost, the later ones are there. Their records are valid, but
    // were never acknowledged.
    let mut torn = bytes.to_vec();
    torn[begin..begin + PROMISE_BYTES + 8].fill(0);
    fs::write(path, &torn).unwrap();
    let (mut log, recovered) = LogFile::open(dir, TINY, 0).unwrap();
    let tail = recovered.torn.clone().unwrap();
    assert_eq!((&tail.file, tail.offset), (path, begin as u64));
    written.before_last.check(&recovered, 0);
    // Overwrite the lost record with one of the same size. The old records after it must stay
    // invalid.
    let state = HardState { term: 9, vote: None };
    log.append(Some(state), &[], 0).unwrap();
    drop(log);
    let (_log, recovered) = LogFile::open(dir, TINY, 0).unwrap();
    assert_eq!(recovered.torn, None);
    assert_eq!(recovered.entries, written.before_last.entries);
    assert_eq!(recovered.hard_state, state);
}

#[test]
fn repaired_log_keeps_its_floor_until_it_catches_up() {
    let written = written();
    let dir = written.dir.path();
    let (path, bytes) = &written.files[0];
    let mut damaged = bytes.clone();
    damaged[HEADER_BYTES + START_BYTES + 150..][..60].fill(7);
    fs::write(path, damaged).unwrap();
    let error = LogFile::open(dir, TINY, 0).unwrap_err();
    let LogError::Damaged { file, .. } = &error else { panic!("{error}") };
    assert_eq!(file, path);
    let (mut recovery, opener) = recovery(&written, 0);
    check(&written, &recovery.restored);
    let floor = recovery.restored.floor;
    let kept = recovery.restored.entries.clone();
    assert!((1..6).contains(&kept.len()) && floor.is_some());
    let repair = recovery.repair;
    let mut log = opener.repair(TINY, repair, &mut recovery.restored).unwrap();
    assert_eq!(log.reader().range(), (1, kept.len() as u64));
    assert_eq!(recovery.restored.spans.first().map(|(first, _)| *first), Some(1));
    for entry in &written.model.entries[kept.len()..] {
        drop(log);
        let (opened, recovered) = LogFile::open(dir, TINY, 0).unwrap();
        assert_eq!((recovered.floor, recovered.hard_state), (floor, written.model.hard_state));
        log = opened;
        log.append(None, std::slice::from_ref(entry), 0).unwrap();
        log.sync().unwrap();
    }
    drop(log);
    let (log, recovered) = LogFile::open(dir, TINY, 0).unwrap();
    assert_eq!((recovered.floor, recovered.entries), (None, written.model.entries.clone()));
    // The damaged segment is no longer part of the log.
    drop(log);
    assert!(verify(dir, None).unwrap().0.damage.is_empty() && !path.exists());
}

#[test]
fn damage_covered_by_the_checkpoint_loses_no_entries() {
    let written = written();
    let (path, bytes) = &written.files[0];
    let mut damaged = bytes.clone();
    damaged[HEADER_BYTES + START_BYTES + 20] ^= 3;
    fs::write(path, damaged).unwrap();
    let (mut recovery, opener) = recovery(&written, 12);
    check(&written, &recovery.restored);
    assert_eq!(recovery.restored.entries, written.model.entries[12..]);
    let repair = recovery.repair;
    let log = opener.repair(TINY, repair, &mut recovery.restored).unwrap();
    assert_eq!(log.reader().read(13, 14, usize::MAX).unwrap(), written.model.entries[12..]);
}

#[test]
fn read_errors_count_as_damage() {
    let written = written();
    for (path, _) in &written.files[..written.files.len() - 1] {
        let faults = Faults::watch(written.dir.path());
        let head = fs::read(path).unwrap().len().min(HEADER_BYTES + START_BYTES);
        assert!(head > HEADER_BYTES);
        // Let the reads of the high-water files and the segment headers succeed, then fail the read
        // of the first segment's records.
        let before = COPIES.len() + written.files.len();
        faults.fail(Kind::Read, before as u64, 2, Errno::Io);
        match decision(&written, 0).0 {
            Decision::Start(recovery) => check(&written, &recovery.restored),
            Decision::Amnesia(why) => assert!(why.contains("cannot be read"), "{why}"),
            Decision::Refuse(why) => panic!("{why}"),
        }
    }
}

#[test]
fn one_flipped_bit_in_the_very_last_record_is_no_torn_write() {
    let mut written = written();
    let (mut log, _) = LogFile::open(written.dir.path(), TINY, 0).unwrap();
    let entry = command(15, 4, b"nothing is behind this");
    log.append(None, std::slice::from_ref(&entry), 0).unwrap();
    log.sync().unwrap();
    let path = log.active.path.to_path_buf();
    let end = log.end;
    drop(log);
    written.model.append(None, std::slice::from_ref(&entry), 0);
    let bytes = fs::read(&path).unwrap();
    let file = OpenOptions::new().write(true).open(&path).unwrap();
    for bit in (end - entry_bytes(&entry)) * 8..end * 8 {
        let byte = bit / 8;
        file.write_all_at(&[bytes[byte] ^ (1 << (bit % 8))], byte as u64).unwrap();
        let (recovery, opener) = recovery(&written, 0);
        check(&written, &recovery.restored);
        assert!(recovery.restored.floor.is_some() && opener.torn().is_none());
        file.write_all_at(&bytes[byte..=byte], byte as u64).unwrap();
    }
}

#[test]
fn stop_record_distinguishes_damage_from_a_torn_last_batch() {
    let written = written();
    let (mut log, _) = LogFile::open(written.dir.path(), TINY, 0).unwrap();
    log.finish().unwrap();
    drop(log);
    let (path, _, end) = last_used(&written);
    let mut damaged = fs::read(path).unwrap();
    let at = end - COMMIT_BYTES - entry_bytes(&written.model.entries[13]);
    damaged[at + 10..at + 30].fill(9);
    fs::write(path, damaged).unwrap();
    let (recovery, opener) = recovery(&written, 0);
    assert_eq!(opener.torn(), None);
    assert_eq!(recovery.restored.entries, written.model.entries[..13]);
    check(&written, &recovery.restored);
}

#[test]
fn records_of_another_use_of_a_file_are_invalid() {
    let written = written();
    let (_, bytes) = &written.files[0];
    let other = tempfile::tempdir().unwrap();
    let (log, _) = open(&other, 0);
    drop(log);
    let new_segment = path_of(other.path(), 1);
    let mut recycled = bytes.clone();
    recycled[..HEADER_BYTES].copy_from_slice(&fs::read(&new_segment).unwrap()[..HEADER_BYTES]);
    for (path, _) in snapshot(other.path()) {
        fs::remove_file(path).unwrap();
    }
    fs::write(&new_segment, &recycled).unwrap();
    let (mut log, recovered) = open(&other, 0);
    Model::default().check(&recovered, 0);
    log.append(None, &[command(1, 1, b"new")], 1).unwrap();
    drop(log);
    assert_eq!(open(&other, 0).1.entries, [command(1, 1, b"new")]);
}

#[test]
fn recovery_depends_on_which_segment_is_missing() {
    let written = written();
    let dir = written.dir.path();
    let [first, second, ..] = &written.files[..] else { panic!() };
    // Losing the first segment or a middle one loses only its entries.
    for lost in [first, second] {
        fs::remove_file(&lost.0).unwrap();
        let error = LogFile::open(dir, TINY, 0).unwrap_err();
        assert!(error.to_string().contains("missing"), "{error}");
        check(&written, &recovery(&written, 0).0.restored);
        check(&written, &recovery(&written, 12).0.restored);
        restore(&written);
    }
    // If the last segment is lost, it may have held a vote.
    fs::remove_file(last_used(&written).0).unwrap();
    let Decision::Amnesia(why) = decision(&written, 0).0 else { panic!() };
    assert!(why.contains("segment"), "{why}");
    restore(&written);
    for (path, _) in &written.files {
        fs::remove_file(path).unwrap();
    }
    let error = LogFile::open(dir, TINY, 5).unwrap_err();
    assert!(error.to_string().contains("missing"), "{error}");
    assert!(!LogFile::scan(dir, 5).unwrap().1.is_new());
    // Without the high-water files, there is no evidence that a log existed.
    written.marks.iter().for_each(|(path, _)| fs::remove_file(path).unwrap());
    assert!(LogFile::scan(dir, 5).unwrap().1.is_new());
    let error = LogFile::open(dir, TINY, 5).unwrap_err();
    assert!(matches!(error, LogError::MissingSegment { .. }), "{error}");
}

#[test]
fn foreign_files_and_newer_versions_are_refused() {
    let written = written();
    let dir = written.dir.path();
    let refused = || LogFile::scan(dir, 0).unwrap_err();
    let [first, second, ..] = &written.files[..] else { panic!() };
    fs::write(&second.0, b"something else that is long enough to hold a header, but is none; no")
        .unwrap();
    assert!(matches!(refused(), LogError::Foreign { file, .. } if file == second.0));
    fs::write(&second.0, &first.1).unwrap();
    assert!(matches!(refused(), LogError::Foreign { file, .. } if file == second.0));
    restore(&written);
    let note = dir.join("note.txt");
    fs::write(&note, b"").unwrap();
    assert!(matches!(refused(), LogError::Foreign { file, .. } if file == note));
    fs::remove_file(&note).unwrap();

    let other = self::written();
    fs::write(&second.0, &other.files[1].1).unwrap();
    let error = refused();
    assert!(error.to_string().contains("another"), "{error}");

    restore(&written);
    let mut newer = second.1.clone();
    newer[8] = 2;
    let crc = crc32c::crc32c(&newer[..HEADER_BYTES - 4]);
    newer[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
    fs::write(&second.0, newer).unwrap();
    assert!(matches!(refused(), LogError::NewerVersion { version: 2, .. }));
    restore(&written);
    check(&written, &recovery(&written, 0).0.restored);
}

#[test]
fn open_removes_unfinished_segments() {
    let written = written();
    let side = written.dir.path().join("0000000009.segment.tmp");
    fs::write(&side, b"unfinished").unwrap();
    let (_log, recovered) = LogFile::open(written.dir.path(), TINY, 0).unwrap();
    written.model.check(&recovered, 0);
    assert!(!side.exists());
}

/// A server applies committed entries while reading the log, so that a long log needs little
/// memory. The bound also holds for the entries that follow a lost one.
#[test]
fn few_entries_stay_in_memory_while_the_log_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = LogFile::open(dir.path(), SMALL, 0).unwrap();
    let entries: Vec<_> = (1..=500).map(|index| command(index, 1, &[7; 100])).collect();
    log.append(Some(HardState { term: 1, vote: None }), &[], 0).unwrap();
    for entry in &entries {
        log.append(None, std::slice::from_ref(entry), entry.index - 3.min(entry.index)).unwrap();
    }
    log.finish().unwrap();
    drop(log);
    let read = || {
        let mut taken = Vec::new();
        let mut most = 0;
        let mut take = |entries: &mut Vec<Entry<Payload>>, commit| {
            most = most.max(entries.len());
            let due = entries.partition_point(|entry| entry.index <= commit);
            taken.extend(entries.drain(..due));
            let index = taken.len() as Index;
            Position { index, term: index.min(1) }
        };
        let begin = Position::default();
        let (scan, _) = LogFile::scan_and_apply(dir.path(), begin, None, &mut take).unwrap();
        let left: Vec<_> = scan.stretches.into_iter().flat_map(|stretch| stretch.entries).collect();
        let a_segment = SMALL.segment_bytes / 100;
        assert!(most < a_segment + 3 && left.len() < 2 * a_segment, "{most}, then {}", left.len());
        (taken, left)
    };
    let (taken, left) = read();
    assert_eq!(taken.len(), 497);
    assert_eq!([taken, left].concat(), entries);
    let path = path_of(dir.path(), 4);
    let mut bytes = fs::read(&path).unwrap();
    bytes[1000] ^= 1;
    fs::write(path, bytes).unwrap();
    let (taken, _) = read();
    assert!(taken.len() >= 25 && entries.starts_with(&taken), "{} entries", taken.len());
}
