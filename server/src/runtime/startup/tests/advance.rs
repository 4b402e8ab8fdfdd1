//! Compares starts that apply committed entries while reading the log with starts that keep all
//! entries in memory. Whatever is damaged, both must reach the same state, and so must the
//! following start.

use std::fs;
use std::path::{Path, PathBuf};

use raft::{Body, Entry, HardState, Index, Membership, Position};
use state::command::Command;
use state::keystore::Keystore;
use storage::keystore_file::{self, CheckpointMeta};
use storage::log_file::{LogFile, LogOptions};
use tools::backup::restore::Survivor;

use super::bits;
use super::crash::{self, scratch};
use super::life::{Files, Moment, files_in, moments};
use super::lost::{active, losses};
use super::start::{Outcome, Started, replay, same, start, start_with};
use super::workload::{self, OPTIONS};

/// The distance between flipped bits. It is coprime to 8, so every bit position in a byte is
/// covered.
const BITS: usize = 23;

/// A server's state after it has started and applied all committed entries.
#[derive(Debug)]
struct Known {
    /// The last entry that the start itself applied to the keystore.
    begun: Index,
    hard_state: HardState,
    last: Position,
    floor: Option<Position>,
    keystore: Keystore,
}

impl Known {
    /// Extracts the state and drops the server as if its process had been killed. Returns an error
    /// that describes the outcome if the server did not start.
    fn of(outcome: Outcome) -> Result<Self, String> {
        let started = match outcome {
            Outcome::Member(started) => *started,
            other => return Err(format!("{other:?}")),
        };
        let last = started.last();
        let begun = started.checkpoint.0;
        let Started { mut keystore, entries, commit, hard_state, floor, log, .. } = started;
        log.settle();
        for entry in entries.iter().take_while(|entry| entry.index <= commit) {
            match &entry.body {
                Body::Command(payload) => {
                    keystore.apply(entry.index, &Command::decode(&payload.0).unwrap());
                }
                _ => keystore.advance(entry.index),
            }
        }
        Ok(Known { begun, hard_state, last, floor, keystore })
    }

    fn is(&self, other: &Known) -> bool {
        (self.hard_state, self.last, self.floor) == (other.hard_state, other.last, other.floor)
            && same(&self.keystore, &other.keystore)
    }
}

/// Starts a server on `files` in both ways and compares the results. Returns the number of entries
/// that were applied while reading the log.
fn compare(files: &Files, options: LogOptions, dir: &Path) -> Result<Index, String> {
    let begin = || {
        let _ = fs::remove_dir_all(dir);
        fs::create_dir_all(dir.join("log-file")).unwrap();
        files.iter().for_each(|(name, bytes)| fs::write(dir.join(name), bytes).unwrap());
    };
    begin();
    let usual = Known::of(start(dir, options));
    begin();
    let advanced = Known::of(start_with(dir, options, 0));
    let (advanced, usual) = match (advanced, usual) {
        (Ok(advanced), Ok(usual)) if advanced.is(&usual) => (advanced, usual),
        (Err(one), Err(other)) if one == other => return Ok(0),
        (advanced, usual) => return Err(format!("{advanced:?} instead of {usual:?}")),
    };
    match Known::of(start(dir, options)) {
        Ok(next) if next.is(&usual) => Ok(advanced.begun - usual.begun),
        next => Err(format!("the next start comes to {next:?} instead of {usual:?}")),
    }
}

#[test]
fn the_state_is_the_same_after_any_workload() {
    let scratch = scratch();
    let mut ahead = 0;
    for seed in 0..40 {
        let dir = crash::scratch();
        workload::run(dir.path(), seed, 40);
        let compared = compare(&files_in(dir.path()), OPTIONS, &scratch.path().join("srv-1"));
        ahead += compared.unwrap_or_else(|what| panic!("workload {seed}: {what}"));
    }
    assert!(ahead > 100, "only {ahead} entries were applied while the log was read");
}

#[test]
fn the_state_is_the_same_whichever_bit_of_the_log_is_flipped() {
    let scratch = scratch();
    let mut ahead = 0;
    for stopped in [false, true] {
        let truth = bits::write(stopped);
        for name in truth.names(|name| name.ends_with(".segment")) {
            for bit in (0..bits::used(&truth.files[name]) * 8).step_by(BITS) {
                let mut files = truth.files.clone();
                files.get_mut(name).unwrap()[bit / 8] ^= 1 << (bit % 8);
                let compared = compare(&files, bits::OPTIONS, &scratch.path().join("srv-1"));
                ahead += compared.unwrap_or_else(|what| panic!("{name:?}, bit {bit}: {what}"));
            }
        }
    }
    assert!(ahead > 500, "only {ahead} entries were applied while the log was read");
}

#[test]
fn the_state_is_the_same_whichever_file_is_lost() {
    let scratch = scratch();
    let moments = moments();
    for (at, moment) in moments.iter().enumerate() {
        for (name, loss) in losses(&moments, at) {
            let mut files = moment.files.clone();
            match loss.apply(&moment.files[name], &moments, name) {
                Some(bytes) => drop(files.insert(name.to_owned(), bytes)),
                None => drop(files.remove(name)),
            }
            let compared = compare(&files, OPTIONS, &scratch.path().join("srv-1"));
            compared.unwrap_or_else(|what| panic!("{}: {name:?}, {loss:?}: {what}", moment.name));
        }
    }
}

/// Writes a directory with several segments and an empty checkpoint. Returns the number of entries
/// and the path of the active segment.
fn write_long_log(dir: &Path) -> (Index, PathBuf) {
    let moments = moments();
    let moment = moments.iter().find(|moment| moment.name == "other segments have followed");
    let Moment { files, entries, .. } = moment.unwrap();
    fs::create_dir_all(dir.join("log-file")).unwrap();
    files.iter().for_each(|(name, bytes)| fs::write(dir.join(name), bytes).unwrap());
    (entries.len() as Index, dir.join(active(files)))
}

/// The repair must start after the committed entries. Otherwise, everything after the checkpoint
/// would have to fit into one segment.
#[test]
fn a_damaged_log_is_repaired_after_what_is_committed() {
    let scratch = scratch();
    let dir = scratch.path();
    let (last, active) = write_long_log(dir);
    let mut bytes = fs::read(&active).unwrap();
    let end = bits::used(&bytes);
    bytes[end - 100] ^= 1;
    fs::write(active, bytes).unwrap();
    let Outcome::Member(started) = start_with(dir, OPTIONS, 0) else { panic!("it starts") };
    let (begun, _) = started.checkpoint;
    assert!(begun + 5 > last, "only {begun} entries were applied");
    assert_eq!(started.log.reader().range().0, begun + 1);
    let (keystore, meta) = keystore_file::load(&dir.join("keystore-file")).unwrap().unwrap();
    assert!(meta.index == begun && same(&keystore, &started.keystore));
}

/// The damaged range is long enough to hide an entry, and only the following entry shows that it
/// does not. Until that entry is read, the preceding entries are not known to be committed.
#[test]
fn entries_found_committed_after_damage_are_checkpointed() {
    let scratch = scratch();
    let dir = scratch.path().join("written");
    let (last, _) = write_long_log(&dir);
    let noop = |index| Entry { index, term: 1, body: Body::Noop };
    let (mut log, _) = LogFile::open(&dir.join("log-file"), OPTIONS, 0).unwrap();
    log.append(None, &[noop(last + 1), noop(last + 2)], 0).unwrap();
    log.settle();
    let active = dir.join(active(&files_in(&dir)));
    let end = || bits::used(&fs::read(&active).unwrap());
    let first = end();
    log.record_commit(last).unwrap();
    let second = end();
    log.record_commit(last + 1).unwrap();
    log.sync().unwrap();
    log.append(None, &[noop(last + 3)], last + 2).unwrap();
    log.sync().unwrap();
    log.settle();
    drop(log);
    let mut bytes = fs::read(&active).unwrap();
    assert!(first < second && second < bytes.len());
    bytes[first] ^= 1;
    bytes[second] ^= 1;
    fs::write(&active, bytes).unwrap();
    let ahead = compare(&files_in(&dir), OPTIONS, &scratch.path().join("srv-1"));
    assert_eq!(ahead, Ok(last + 2));
}

/// The checkpoint is an old copy, and the log starts after it. The compacted segments still exist,
/// so nothing is missing, and nothing may be missing at the next start either.
#[test]
fn a_log_that_begins_after_the_checkpoint_gets_a_new_one() {
    let scratch = scratch();
    let dir = scratch.path();
    let (last, _) = write_long_log(dir);
    let (mut log, _) = LogFile::open(&dir.join("log-file"), OPTIONS, 0).unwrap();
    log.settle();
    assert!(log.compact(last - 2).unwrap() > 1);
    drop(log);
    let first = Known::of(start_with(dir, OPTIONS, 0)).unwrap();
    assert_eq!((first.last.index, first.floor), (last, None));
    let second = Known::of(start(dir, OPTIONS)).unwrap();
    assert!(second.is(&first), "{second:?} instead of {first:?}");
}

/// The checkpoint was replaced with that of another server, or with an old copy.
#[test]
fn nothing_is_applied_to_a_state_of_another_history() {
    let scratch = scratch();
    let moments = moments();
    let moment = moments.iter().find(|moment| moment.name == "a checkpoint was written").unwrap();
    let mut files = moment.files.clone();
    let entry = moment.entries.last().unwrap();
    let path = scratch.path().join("keystore-file");
    let index = entry.index - 1;
    let term = entry.term - 1;
    let meta = CheckpointMeta { index, term, membership: Membership::default() };
    let state = replay(moment.entries[..index as usize].iter());
    keystore_file::write(&path, &state.freeze(), &meta).unwrap();
    files.insert("keystore-file".into(), fs::read(path).unwrap());
    let ahead = compare(&files, OPTIONS, &scratch.path().join("srv-1"));
    assert_eq!(ahead, Ok(0));
}

/// `store recover` reads the same files, and matters most when no other copy exists.
#[test]
fn the_last_server_of_a_cluster_keeps_its_whole_log() {
    for damaged in [false, true] {
        let scratch = scratch();
        let dir = scratch.path();
        let (last, active) = write_long_log(dir);
        let usual = Known::of(start(dir, OPTIONS)).unwrap();
        if damaged {
            let mut bytes = fs::read(&active).unwrap();
            let end = bits::used(&bytes);
            bytes[end - 100] ^= 1;
            fs::write(active, bytes).unwrap();
        }
        let survivor = Survivor::open_with(dir, 0).unwrap();
        let known = survivor.last_position().index;
        assert!(known == last || damaged && known + 3 > last, "{known} of {last}");
        survivor.recover(cluster::ids::ClusterId(1), cluster::ids::ClusterId(2)).unwrap();
        let recovered = Known::of(start(dir, OPTIONS)).unwrap();
        // The two extra entries hold the new revisions and the single-server membership.
        assert_eq!((recovered.last.index, recovered.floor), (known + 2, None));
        assert!(damaged || same(&recovered.keystore, &usual.keystore));
    }
}
