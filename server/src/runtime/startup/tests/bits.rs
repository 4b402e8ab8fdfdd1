//! Flips single bits in a small server directory: one or two per byte by default, or all of them
//! with `STORE_EVERY_BIT=1`. The table shows the results for all bits.
//!
//! A start may find no change, if the bit does not matter. It may repair the damage, setting a
//! floor if entries were lost. It may report amnesia, if the vote is uncertain, or fail with an
//! error that names the file. It must never produce a different value, an older term or vote, or a
//! shorter log without a floor.
//!
//! | file | bits | no change | repaired, nothing lost | below a floor | refused |
//! | --- | ---: | ---: | ---: | ---: | ---: |
//! | log, from entry 1 | 14,280 | 2,880 | 9,696 | 1,704 | 0 |
//! | log's end after a stop, its beginning gone | 3,296 | 712 | 1,856 | 728 | 0 |
//! | checkpoint and members, log from entry 1 | 4,328 | 1,528 | 2,736 | 0 | 64 |
//! | checkpoint and members, log's beginning gone | 4,328 | 1,528 | 0 | 2,736 | 64 |
//! | identity, either copy | 6,016 | 6,016 | 0 | 0 | 0 |
//!
//! A checkpoint with an unrecognized header is refused, because it may be an unrelated file.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cluster::ids::{ClusterId, ServerId};
use model::operation::{Operation, Store, StoreVerb};
use raft::{Body, Entry, HardState, Index, NodeId, Position};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use state::command::{Command, Payload};
use state::keystore::Keystore;
use storage::identity::{Identity, ServerDir};
use storage::keystore_file::{self, CheckpointMeta};
use storage::log_file::{LogError, LogFile, LogOptions};

use super::crash::scratch;
use super::life::{Files, files_in};
use super::start::{Outcome, Started, replay, same, start};
use super::workload::{key, membership};

pub(super) const OPTIONS: LogOptions = LogOptions { segment_bytes: 400, keep: false };

/// The index of the checkpoint. The log continues after it.
const CHECKPOINT: Index = 4;
const LAST: Index = 7;

/// Number of bits to flip in the unused part of a segment.
const PADDING: usize = 100;

/// The server is started a second time for one in this many bits. The value is coprime to 8, so
/// every bit position in a byte is covered.
const TWICE: usize = 5;

/// The distance between two bits that are flipped.
fn stride() -> usize {
    if std::env::var_os("STORE_EVERY_BIT").is_some() { 1 } else { 7 }
}

fn bits_of(bytes: usize) -> impl Iterator<Item = usize> {
    (0..bytes * 8).step_by(stride())
}

/// The files of an undamaged directory, and the state that they represent.
pub(super) struct Truth {
    pub(super) files: Files,
    identity: Identity,
    hard_state: HardState,
    entries: Vec<Entry<Payload>>,
    /// The first and last entry of the log.
    range: (Index, Index),
    keystore: Keystore,
}

/// Number of starts with each result.
#[derive(Debug, Default)]
struct Tally {
    same: usize,
    repaired: usize,
    floor: usize,
    amnesia: usize,
    refused: usize,
}

fn entry(index: Index) -> Entry<Payload> {
    let term = 1 + index / 4;
    let key = key(index as u32 % 3);
    let value = format!("value {index}");
    let operation = Operation::Store(Store {
        verb: StoreVerb::Set,
        key: key.as_bytes(),
        flags: 0,
        exptime: 0,
        value: value.as_bytes(),
    });
    let mut bytes = Vec::new();
    Command::write(index, None, operation).encode(&mut bytes);
    Entry { index, term, body: Body::Command(Payload(Bytes::from(bytes))) }
}

/// Writes a directory with a log of several segments, a checkpoint in the middle of the log, and
/// two copies of the identity. With `stopped`, the log is compacted and ends as after a graceful
/// shutdown.
pub(super) fn write(stopped: bool) -> Truth {
    let scratch = scratch();
    let dir = scratch.path();
    let address = |port| std::net::SocketAddr::from(([127, 0, 0, 1], port));
    let identity = Identity::new("srv-1", address(6001), address(7001), vec![address(5001)]);
    let mut folder = ServerDir::open(dir).unwrap();
    folder.save(identity).unwrap();
    folder.record_membership(ClusterId(7), ServerId(3), None).unwrap();
    let identity = folder.identity().unwrap().clone();

    let (mut log, _) = LogFile::open(&dir.join("log-file"), OPTIONS, 0).unwrap();
    let entries: Vec<_> = (1..=LAST).map(entry).collect();
    let mut hard_state = HardState::default();
    for entry in &entries {
        let vote = entry.index.is_multiple_of(2).then_some(NodeId(2));
        let next = HardState { term: entry.term, vote };
        let changed = (next.term > hard_state.term).then_some(next);
        hard_state = changed.unwrap_or(hard_state);
        log.append(changed, std::slice::from_ref(entry), entry.index - 1).unwrap();
        log.sync().unwrap();
    }
    let keystore = replay(entries[..CHECKPOINT as usize].iter());
    let meta = CheckpointMeta {
        index: CHECKPOINT,
        term: entry(CHECKPOINT).term,
        membership: membership(),
    };
    let path = dir.join("keystore-file");
    keystore_file::write(&path, &keystore.freeze(), &meta).unwrap();
    keystore_file::write_members(&path, &meta.membership).unwrap();

    if stopped {
        assert!(log.compact(CHECKPOINT).unwrap() > 1);
        log.sync().unwrap();
        log.settle();
        log.finish().unwrap();
    }
    log.settle();
    let range = log.reader().range();
    drop(log);
    Truth { files: files_in(dir), identity, hard_state, entries, range, keystore }
}

impl Truth {
    fn last(&self) -> Position {
        Position { index: LAST, term: entry(LAST).term }
    }

    pub(super) fn names(&self, which: impl Fn(&str) -> bool) -> Vec<&Path> {
        let all = self.files.keys().map(PathBuf::as_path);
        all.filter(|name| which(&name.to_string_lossy())).collect()
    }

    /// Writes the directory with one bit flipped, and starts a server on it.
    fn flip(&self, dir: &Path, name: &Path, bit: usize) -> Outcome {
        let _ = fs::remove_dir_all(dir);
        fs::create_dir_all(dir.join("log-file")).unwrap();
        for (other, bytes) in &self.files {
            if other == name {
                let mut bytes = bytes.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                fs::write(dir.join(other), bytes).unwrap();
            } else {
                fs::write(dir.join(other), bytes).unwrap();
            }
        }
        start(dir, OPTIONS)
    }

    /// Flips each of `bits` in the file `name` in turn, and checks the outcome.
    fn check(&self, name: &Path, bits: impl Iterator<Item = usize>, tally: &mut Tally) {
        let scratch = scratch();
        let dir = scratch.path().join("srv-1");
        for bit in bits {
            let outcome = self.flip(&dir, name, bit);
            let twice = bit % TWICE == 0;
            if let Err(what) = self.judge(&dir, name, outcome, twice, tally) {
                let byte = bit / 8;
                let bit = bit % 8;
                panic!("bit {bit} of byte {byte} of {} flipped: {what}", name.display());
            }
        }
    }

    fn judge(
        &self,
        dir: &Path,
        name: &Path,
        outcome: Outcome,
        twice: bool,
        tally: &mut Tally,
    ) -> Result<(), String> {
        let file = dir.join(name).display().to_string();
        let names_it = |why: &dyn std::fmt::Display| match why.to_string().contains(&file) {
            true => Ok(()),
            false => Err(format!("the file is not named: {why}")),
        };
        let first = match outcome {
            Outcome::Fresh => return Err("it has forgotten its cluster".to_owned()),
            Outcome::Amnesia(why) => {
                tally.amnesia += 1;
                return names_it(&why);
            }
            Outcome::Refused(why) => {
                tally.refused += 1;
                return names_it(&why);
            }
            Outcome::Member(started) => started,
        };
        self.compare(&first, names_it)?;
        let unchanged =
            first.checkpoint.0 == CHECKPOINT && first.log.reader().range() == self.range;
        match first.floor {
            Some(_) => tally.floor += 1,
            None if unchanged => tally.same += 1,
            None => tally.repaired += 1,
        }
        if !twice {
            return Ok(());
        }
        // The next start must find the result of the first one.
        let seen = (first.hard_state, first.floor, first.checkpoint, first.entries.clone());
        drop(first);
        match start(dir, OPTIONS) {
            Outcome::Member(second) => {
                self.compare(&second, names_it)?;
                match (second.hard_state, second.floor, second.checkpoint, second.entries) == seen {
                    true => Ok(()),
                    false => Err(format!("the second start differs from the first: {seen:?}")),
                }
            }
            other => Err(format!("the second start comes to {other:?}")),
        }
    }

    /// Checks that nothing was invented, and that missing data is known to be missing.
    fn compare(
        &self,
        started: &Started,
        names_it: impl Fn(&dyn std::fmt::Display) -> Result<(), String>,
    ) -> Result<(), String> {
        if started.identity != self.identity {
            return Err(format!("another identity: {:?}", started.identity));
        }
        if started.hard_state != self.hard_state {
            return Err(format!("another term or vote: {:?}", started.hard_state));
        }
        let (index, term) = started.checkpoint;
        let whole = index == CHECKPOINT
            && term == entry(CHECKPOINT).term
            && same(&started.keystore, &self.keystore);
        if !whole && (index != 0 || !started.keystore.is_empty()) {
            return Err(format!("another checkpoint, at {index}"));
        }
        let there = &self.entries[index as usize..];
        if !there.starts_with(&started.entries) {
            return Err(format!("other entries: {:?}", started.entries));
        }
        let known = started.floor.unwrap_or_default().furthest(started.last());
        if !known.covers(self.last()) {
            return Err(format!("the log ended at {:?}, not at {known:?}", self.last()));
        }
        if started.floor.is_none() && started.last() != self.last() {
            return Err(format!("the log ends at {:?} without a floor", started.last()));
        }
        if started.commit >= LAST {
            return Err(format!("{} is committed", started.commit));
        }
        let reader = started.log.reader();
        let (from, to) = reader.range();
        for index in from..=to {
            match reader.read(index, index, 1) {
                Ok(read) if read == self.entries[index as usize - 1..index as usize] => {}
                // Entries covered by the checkpoint are only read on demand, so their damage shows
                // up here.
                Err(error @ LogError::Damaged { .. }) if index <= CHECKPOINT => names_it(&error)?,
                other => return Err(format!("entry {index} is read as {other:?}")),
            }
        }
        Ok(())
    }
}

/// Returns the length of `bytes` without its trailing zeros.
pub(super) fn used(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

fn flip_log(truth: &Truth, segments: &[&Path]) -> Tally {
    let mut tally = Tally::default();
    let mut random = SmallRng::seed_from_u64(1);
    for &name in segments {
        let bytes = &truth.files[name];
        let used = used(bytes);
        truth.check(name, bits_of(used), &mut tally);
        if used < bytes.len() {
            let padding = (0..PADDING).map(|_| random.random_range(used * 8..bytes.len() * 8));
            truth.check(name, padding, &mut tally);
        }
    }
    tally
}

#[test]
fn log_bit_flips_never_yield_wrong_data() {
    let truth = write(false);
    let segments = truth.names(|name| name.starts_with("log-file/"));
    assert!(segments.len() >= 3, "{segments:?}");
    println!("log: {:?}", flip_log(&truth, &segments));
}

#[test]
fn stopped_log_bit_flips_never_yield_wrong_data() {
    let truth = write(true);
    // Only the recycled rest of the segments differs; the last segment is a spare.
    let segments = truth.names(|name| name.ends_with(".segment"));
    let free = truth.names(|name| name.contains("log-file/") && !name.ends_with(".segment"));
    assert!(!free.is_empty());
    println!("log, stopped: {:?}", flip_log(&truth, &segments[segments.len() - 2..]));
    let mut tally = Tally::default();
    let mut random = SmallRng::seed_from_u64(2);
    for name in free {
        let bits = truth.files[name].len() * 8;
        truth.check(name, (0..PADDING).map(|_| random.random_range(0..bits)), &mut tally);
    }
    println!("freed segments: {tally:?}");
    assert_eq!(tally.repaired + tally.floor + tally.amnesia + tally.refused, 0, "{tally:?}");
}

#[test]
fn checkpoint_bit_flips_never_yield_wrong_data() {
    // With the complete log, all entries are replayed. With a compacted log, a leader must send the
    // data.
    for stopped in [false, true] {
        let truth = write(stopped);
        let mut tally = Tally::default();
        let names = truth.names(|name| name.starts_with("keystore-file"));
        assert_eq!(names.len(), 2);
        for name in names {
            truth.check(name, bits_of(truth.files[name].len()), &mut tally);
        }
        println!("checkpoint, beginning of the log gone: {stopped}: {tally:?}");
        assert_eq!(tally.amnesia, 0, "the log says who was voted for");
        let noticed = if stopped { tally.floor } else { tally.repaired };
        assert!(noticed * stride() > 1000);
    }
}

#[test]
fn identity_survives_any_bit_flip_in_one_copy() {
    let truth = write(false);
    let copies = truth.names(|name| name.starts_with("identity"));
    assert_eq!(copies.len(), 2);
    let dir = scratch();
    for name in &copies {
        for bit in 0..truth.files[*name].len() * 8 {
            for other in &copies {
                fs::write(dir.path().join(other), &truth.files[*other]).unwrap();
            }
            let mut bytes = truth.files[*name].clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            fs::write(dir.path().join(name), bytes).unwrap();
            let folder = ServerDir::open(dir.path()).unwrap();
            assert_eq!(folder.identity(), Some(&truth.identity), "bit {bit} of {name:?}");
        }
    }
}
