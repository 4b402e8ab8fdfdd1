//! Tests of compaction, segment reuse, the archive, and skipping segments at startup.

use std::time::{Duration, Instant};

use model::operation::{Delete, Operation};
use state::command::Command;

use super::super::segment::{list, path_of};
use super::*;
use crate::files::faults::{Faults, Kind};

const KEEP: LogOptions = LogOptions { segment_bytes: 2048, keep: true };

/// Returns a command entry whose timestamp is given by [`clock`].
fn timed(index: Index, term: Term) -> Entry<Payload> {
    let key = format!("key-{index:0100}");
    let operation = Operation::Delete(Delete { key: key.as_bytes() });
    let mut bytes = Vec::new();
    Command::write(clock(index), None, operation).encode(&mut bytes);
    command(index, term, &bytes)
}

/// Returns the timestamp for `index`. Pairs of consecutive entries share a timestamp.
fn clock(index: Index) -> u64 {
    1000 + index / 2 * 10
}

/// Appends and commits entries up to `to`.
fn fill_to(log: &mut LogFile, to: Index) {
    for index in log.last_index() + 1..=to {
        let entry = if index % 10 == 0 {
            Entry { index, term: 3, body: Body::Noop }
        } else {
            timed(index, 3)
        };
        log.append(None, &[entry], index).unwrap();
        log.sync().unwrap();
    }
}

fn numbers(dir: &TempDir) -> Vec<u64> {
    list(dir.path()).unwrap().segments.into_iter().map(|(number, _)| number).collect()
}

fn free(dir: &TempDir) -> usize {
    list(dir.path()).unwrap().free.len()
}

/// Waits until the background thread has made the condition true.
fn eventually(what: impl Fn() -> bool) {
    let begun = Instant::now();
    while !what() {
        assert!(begun.elapsed() < Duration::from_secs(60), "it never happened");
        std::thread::yield_now();
    }
}

#[test]
fn compact_frees_complete_segments_below_an_index() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(&dir, 0);
    let state = HardState { term: 3, vote: Some(NodeId(2)) };
    log.append(Some(state), &[], 0).unwrap();
    fill_to(&mut log, 100);
    log.spare.wait().unwrap();
    let before = numbers(&dir);
    assert!(before.len() > 5);
    let first = log.compact(60).unwrap();
    assert!((2..=60).contains(&first) && log.reader().range() == (first, 100));
    assert_eq!(numbers(&dir), before, "nothing goes before the mark is durable");
    log.sync().unwrap();
    fill_to(&mut log, 130);
    eventually(|| !numbers(&dir).contains(&1));
    let error = log.reader().read(first - 1, 100, 99).unwrap_err();
    assert!(matches!(error, LogError::NotHere { .. }), "{error}");
    assert_eq!(log.reader().read(first, first, 0).unwrap()[0].index, first);
    assert_eq!(log.compact(60).unwrap(), first, "nothing more to free");
    drop(log);
    let (mut log, recovered) = open(&dir, 90);
    assert_eq!((recovered.hard_state, recovered.commit), (state, 130));
    assert_eq!(recovered.entries.len(), 40);
    assert_eq!((recovered.spans, log.reader().range()), (vec![(first, 3)], (first, 130)));
    // The active segment is never freed.
    let first = log.compact(u64::MAX).unwrap();
    log.sync().unwrap();
    assert!(first <= 130);
    eventually(|| numbers(&dir).len() <= 2);
    fill_to(&mut log, 140);
    assert_eq!(log.reader().read(first, 140, usize::MAX).unwrap().len() as u64, 141 - first);
}

#[test]
fn pool_size_follows_the_segments_freed_per_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(&dir, 0);
    let mut free_after = |last| {
        fill_to(&mut log, last);
        log.compact(last).unwrap();
        log.sync().unwrap();
        log.settle();
        free(&dir)
    };
    assert!(free_after(300) > 10);
    assert_eq!(free_after(330), 4, "the log has become shorter");
}

#[test]
fn recycled_segments_never_expose_stale_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::default();
    let (mut log, _) = open(&dir, 0);
    let mut recycled = 0;
    for round in 0..40 {
        for _ in 0..7 {
            let entry = timed(model.entries.len() as u64 + 1, 3);
            let commit = entry.index;
            log.append(None, std::slice::from_ref(&entry), commit).unwrap();
            model.append(None, &[entry], commit);
        }
        log.compact(log.last_index().saturating_sub(10)).unwrap();
        log.sync().unwrap();
        if round % 3 == 0 {
            // Simulate a crash, after which stale records follow the end of the log.
            drop(log);
            let after = model.commit - 5;
            let (opened, recovered) = open(&dir, after);
            assert_eq!(recovered.torn, None);
            assert_eq!(recovered.entries, model.entries[after as usize..]);
            log = opened;
        }
        recycled += usize::from(!log.active.zeroed);
        log.settle();
        assert!(free(&dir) <= 4 && numbers(&dir).len() <= 6);
    }
    assert!(recycled > 10, "{recycled}");
}

#[test]
fn a_torn_write_on_a_recycled_segment_is_cut() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(&dir, 0);
    while log.active.zeroed || log.end < 600 || log.end > 1500 {
        let last = log.last_index();
        fill_to(&mut log, last + 1);
        log.compact(last).unwrap();
        log.sync().unwrap();
    }
    let last = log.last_index();
    let end = log.end;
    let batch = [timed(last + 1, 3), timed(last + 2, 3)];
    log.append(None, &batch, 0).unwrap();
    let file = OpenOptions::new().write(true).open(&log.active.path).unwrap();
    drop(log);
    // Simulate that the first page of the batch was not written and still holds old bytes.
    file.write_all_at(&[0x55; 40], end as u64).unwrap();
    let (mut log, recovered) = open(&dir, last - 1);
    assert_eq!(recovered.torn.map(|torn| torn.offset), Some(end as u64));
    assert_eq!(log.last_index(), last);
    // Writing a record that ends where the second entry begins must not revive that entry.
    log.append(None, &batch[..1], 0).unwrap();
    drop(log);
    let (log, recovered) = open(&dir, last);
    assert_eq!((recovered.entries.as_slice(), recovered.torn), (&batch[..1], None));
    drop(log);
}

#[test]
fn closed_segments_are_archived_and_read_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = LogFile::open(dir.path(), KEEP, 0).unwrap();
    fill_to(&mut log, 50);
    log.compact(40).unwrap();
    fill_to(&mut log, 100);
    log.compact(90).unwrap();
    log.append(None, &[timed(101, 4)], 100).unwrap();
    log.sync().unwrap();
    drop(log);
    assert!(dir.path().join("archive").join("0000000001.segment").exists());
    let archive = LogArchive::open(dir.path()).unwrap();
    assert_eq!(archive.range(), (1, 100), "what is not committed is not in it");
    let all: Vec<_> = archive.entries(1..=u64::MAX).map(Result::unwrap).collect();
    assert!(all.iter().map(|entry| entry.index).eq(1..=100));
    assert_eq!(all[30], timed(31, 3));
    let some: Vec<_> = archive.entries(33..=77).map(Result::unwrap).collect();
    assert_eq!(some, all[32..77]);
    let error = archive.entries(0..=1).next().unwrap().unwrap_err();
    assert!(matches!(error, LogError::NotHere { .. }), "{error}");
    // Startup does not need the archive.
    std::fs::remove_dir_all(dir.path().join("archive")).unwrap();
    let (_, recovered) = LogFile::open(dir.path(), KEEP, 95).unwrap();
    assert_eq!(recovered.entries.len(), 6);
    assert!(LogArchive::open(dir.path()).unwrap().range().0 > 1);
}

#[test]
fn a_reset_frees_everything_before_it() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(&dir, 0);
    let state = HardState { term: 7, vote: None };
    log.append(Some(state), &[], 0).unwrap();
    fill_to(&mut log, 60);
    log.reset(Position { index: 500, term: 6 }).unwrap();
    log.append(None, &[timed(501, 7)], 501).unwrap();
    log.sync().unwrap();
    drop(log);
    let (log, recovered) = open(&dir, 500);
    assert_eq!((recovered.hard_state, recovered.commit), (state, 501));
    assert_eq!(
        (recovered.entries.as_slice(), log.reader().range()),
        (&[timed(501, 7)][..], (501, 501))
    );
    drop(log);
    // What remains is the segment with the reset, the next segment and a prepared one.
    assert!(numbers(&dir).len() <= 3, "{:?}", numbers(&dir));
}

#[test]
fn open_skips_segments_covered_by_the_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(&dir, 0);
    fill_to(&mut log, 200);
    log.spare.wait().unwrap();
    drop(log);
    let segments = numbers(&dir).len() as u64;
    let faults = Faults::watch(dir.path());
    let (log, recovered) = open(&dir, 195);
    assert_eq!(recovered.entries.len(), 5);
    // Startup reads the beginning of every segment, and two segments in full: the active one and
    // the one where the checkpoint ends. Reading a file takes two calls, the second of which
    // detects its end. The active segment and the two high-water files are read again when they are
    // opened for writing.
    let reads = faults.calls(Kind::Read);
    assert!(reads <= segments + 11, "{reads} reads, {segments} segments");
    // The skipped entries can still be read.
    assert_eq!((log.reader().range(), recovered.spans), ((1, 200), vec![(1, 3)]));
    let mut next = 1;
    while next <= 200 {
        let entries = log.reader().read(next, 200, 500).unwrap();
        assert!(entries.iter().zip(next..).all(|(entry, index)| entry.index == index));
        next += entries.len() as u64;
    }
}

#[test]
fn open_ignores_damaged_or_missing_compacted_segments() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, _) = open(&dir, 0);
    fill_to(&mut log, 100);
    let copies: Vec<_> = numbers(&dir)
        .into_iter()
        .map(|number| path_of(dir.path(), number))
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect();
    let first = log.compact(80).unwrap();
    log.sync().unwrap();
    fill_to(&mut log, 120);
    drop(log);
    // Simulate a crash during the removal of segments: some remain, partly overwritten, and one is
    // gone.
    for (number, (path, bytes)) in copies.iter().enumerate().take(4) {
        let mut bytes = bytes.clone();
        bytes[number * 300..number * 300 + 70].fill(0);
        if number != 2 {
            fs::write(path, bytes).unwrap();
        }
    }
    let (log, recovered) = open(&dir, 100);
    assert_eq!((recovered.entries.len(), log.reader().range()), (20, (first, 120)));
    drop(log);
    assert!(!copies[0].0.exists() && !copies[1].0.exists() && !copies[3].0.exists());
}

#[test]
fn usage_reports_written_bytes_and_disk_space() {
    let dir = TempDir::new().unwrap();
    let (mut log, _) = open(&dir, 0);
    let entries: Vec<_> = (1..=40).map(|index| command(index, 1, &[7; 280])).collect();
    for entry in &entries {
        log.append(None, std::slice::from_ref(entry), entry.index).unwrap();
        log.sync().unwrap();
    }
    let full = log.reader().usage();
    assert_eq!(full.written_bytes, entries.iter().map(entry_bytes).sum::<usize>() as u64);
    assert!(full.segments > 2 && full.bytes >= full.written_bytes, "{full:?}");
    log.compact(40).unwrap();
    let left = log.reader().usage();
    assert_eq!(left.written_bytes, full.written_bytes);
    assert!(left.segments < full.segments && left.bytes < full.bytes, "{left:?}");
}
