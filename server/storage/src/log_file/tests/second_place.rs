//! Tests of losses at the end of the log that only the high-water files reveal.

use super::super::high_water::COPIES;
use super::damage::{TINY, check, decision, last_used, marks, put, recovery, snapshot, written};
use super::*;
use crate::files::faults::{Faults, Kind};
use crate::recovery::Decision;

#[test]
fn high_water_files_reveal_a_lost_end() {
    let written = written();
    let dir = written.dir.path();
    let (active, bytes, end) = last_used(&written);
    let (before, _) = &written.files[written.files.len() - 3];
    let (mut log, _) = LogFile::open(dir, TINY, 0).unwrap();
    log.finish().unwrap();
    drop(log);
    let [told, later] = [marks(dir), snapshot(dir)];
    let amnesia = |lost: &str| match decision(&written, 0).0 {
        Decision::Amnesia(why) => assert!(why.contains(lost), "{lost}: {why}"),
        other => panic!("{lost}: {other:?}"),
    };
    let name = |path: &Path| path.file_name().unwrap().to_string_lossy().into_owned();
    // Replace the active segment with an older version, a version without its end, and an unused
    // segment.
    let mut shorter = bytes.to_vec();
    shorter[end - 30..].fill(0);
    let prepared = [&bytes[..HEADER_BYTES], &vec![0; bytes.len() - HEADER_BYTES]].concat();
    for state in [bytes, &shorter, &prepared] {
        fs::write(active, state).unwrap();
        amnesia(&name(active));
        // One high-water file is enough to detect the loss.
        for (copy, _) in &told {
            fs::remove_file(copy).unwrap();
            amnesia(&name(active));
            put(&told);
        }
    }
    // Only the prepared segment is left.
    for (path, _) in &written.files[..written.files.len() - 1] {
        fs::remove_file(path).unwrap();
    }
    amnesia(&name(active));
    put(&later);
    // The seal of the previous segment is lost, too.
    fs::remove_file(active).unwrap();
    let mut unsealed = fs::read(before).unwrap();
    let seal = unsealed.iter().rposition(|byte| *byte != 0).unwrap() + 1 - SEAL_BYTES;
    unsealed[seal..].fill(0);
    fs::write(before, unsealed).unwrap();
    amnesia(&name(active));
    put(&later);
    told.iter().for_each(|(copy, _)| fs::remove_file(copy).unwrap());
    amnesia(COPIES[0]);
    put(&told);
    check(&written, &recovery(&written, 0).0.restored);
}

/// The process exited right after sealing a segment, and again before writing to the next one. The
/// new segment therefore holds no information about votes.
#[test]
fn a_segment_without_records_needs_the_one_before() {
    let written = written();
    let dir = written.dir.path();
    let [.., (sealed, _), (next, bytes), (spare, _)] = &written.files[..] else { panic!() };
    fs::remove_file(spare).unwrap();
    let blank = [&bytes[..HEADER_BYTES], &vec![0; bytes.len() - HEADER_BYTES]].concat();
    fs::write(next, blank).unwrap();
    put(&written.first_marks);
    drop(LogFile::open(dir, TINY, 0).unwrap());
    for (path, _) in written.files.iter().take_while(|(path, _)| path != next) {
        fs::remove_file(path).unwrap();
    }
    match decision(&written, 0).0 {
        Decision::Amnesia(why) => assert!(why.contains(&*sealed.to_string_lossy()), "{why}"),
        other => panic!("{other:?}"),
    }
}

/// A batch costs one sync. Updating the high-water files costs two more, on another thread.
#[test]
fn ordinary_batches_do_not_sync_the_high_water_files() {
    let dir = tempfile::tempdir().unwrap();
    let faults = Faults::watch(dir.path());
    let (mut log, _) = LogFile::open(dir.path(), LogOptions::default(), 0).unwrap();
    let vote = HardState { term: 1, vote: Some(NodeId(1)) };
    let mut syncs_of = |hard_state, index| {
        log.settle();
        let before = faults.calls(Kind::Sync);
        log.append(hard_state, &[command(index, 1, b"value")], 0).unwrap();
        log.sync().unwrap();
        log.settle();
        faults.calls(Kind::Sync) - before
    };
    assert_eq!(syncs_of(Some(vote), 1), 3);
    for index in 2..20 {
        assert_eq!(syncs_of(None, index), 1);
    }
}
