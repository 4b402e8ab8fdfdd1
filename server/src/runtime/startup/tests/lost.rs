//! Destroys each file of a server directory, and each pair of files, in several ways and at several
//! moments.
//!
//! A start may find no change, or repair the loss, setting a floor if entries were lost. The server
//! may also join as a new one, or fail with an error that names the file. It must never have an
//! outdated term or vote, or a log that ends before its recorded length without a floor. Entries
//! acknowledged after that record are known to the leader.
//!
//! | lost | ways | unchanged or repaired | below a floor | joins as new | refused | only a leader knows what is missing |
//! | --- | ---: | ---: | ---: | ---: | ---: | ---: |
//! | one file | 759 | 530 | 109 | 66 | 53 | 1 |
//! | two files | 27,003 | 12,316 | 6,297 | 4,725 | 3,588 | 77 |
//!
//! By default, a sample of the pairs is tested. Set `STORE_LOST_FILES=all` to test all of them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::crash::scratch;
use super::life::{Files, Moment, moments};
use super::start::{Outcome, Started, replay, same, start};
use super::workload::OPTIONS;

/// Number of pairs to test. `STORE_LOST_FILES=all` tests all of them.
const SAMPLE: usize = 6_000;

/// A way to lose a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Loss {
    Removed,
    Emptied,
    /// The first half is missing, and the rest has moved to the front.
    Beheaded,
    /// The middle is missing.
    Hollowed,
    /// The file ends in the middle of its data.
    Cut,
    Zeroed,
    /// The file is as it was at an earlier moment.
    Older(usize),
}

/// Number of starts with each result.
#[derive(Debug, Default)]
struct Tally {
    same: usize,
    repaired: usize,
    floor: usize,
    joins_anew: usize,
    refused: usize,
    /// Cases in which only a leader knows what is missing.
    told_by_others: usize,
}

impl Loss {
    pub(super) fn apply(self, bytes: &[u8], earlier: &[Moment], name: &Path) -> Option<Vec<u8>> {
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let half = used / 2;
        let third = used / 3;
        match self {
            Loss::Removed => None,
            Loss::Emptied => Some(Vec::new()),
            Loss::Beheaded => Some(bytes[half..].to_vec()),
            Loss::Hollowed => Some([&bytes[..third], &bytes[2 * third..]].concat()),
            Loss::Cut => Some(bytes[..half].to_vec()),
            Loss::Zeroed => Some(vec![0; bytes.len()]),
            Loss::Older(moment) => earlier[moment].files.get(name).cloned(),
        }
    }
}

/// Returns every combination of a file and a way to lose it. Earlier versions of a file are only
/// included if their contents differ.
pub(super) fn losses(moments: &[Moment], at: usize) -> Vec<(&Path, Loss)> {
    let mut all = Vec::new();
    for (name, bytes) in &moments[at].files {
        let ways =
            [Loss::Removed, Loss::Emptied, Loss::Beheaded, Loss::Hollowed, Loss::Cut, Loss::Zeroed];
        all.extend(ways.map(|loss| (name.as_path(), loss)));
        let mut seen = BTreeSet::from([bytes]);
        for (number, earlier) in moments[..at].iter().enumerate().rev() {
            if let Some(older) = earlier.files.get(name)
                && seen.insert(older)
            {
                all.push((name, Loss::Older(number)));
            }
        }
    }
    all
}

/// Returns the active segment: the last one that has a record, or else the first.
pub(super) fn active(files: &Files) -> &Path {
    const KIND_OF_FIRST_RECORD: usize = 64 + 18;
    let segments =
        files.iter().filter(|(name, _)| name.extension().is_some_and(|e| e == "segment"));
    let used = |(_, bytes): &(&PathBuf, &Vec<u8>)| bytes[KIND_OF_FIRST_RECORD] != 0;
    segments.clone().rfind(used).or(segments.clone().next()).unwrap().0
}

struct Trial<'a> {
    moment: &'a Moment,
    lost: &'a [(&'a Path, Loss)],
    dir: &'a Path,
}

impl Trial<'_> {
    fn loses(&self, name: &str) -> bool {
        self.lost.iter().any(|(lost, _)| *lost == Path::new(name))
    }

    /// Returns whether the remaining files cannot establish the server's identity, or its votes and
    /// acknowledgements.
    fn is_fatal(&self) -> bool {
        let active = active(&self.moment.files).to_string_lossy();
        self.loses(&active) || self.loses("identity") && self.loses("identity.copy")
    }

    fn judge(&self, outcome: &Outcome, tally: &mut Tally) -> Result<(), String> {
        match outcome {
            Outcome::Member(started) => self.judge_started(started, tally),
            Outcome::Fresh => Err("it has forgotten its cluster".to_owned()),
            Outcome::Amnesia(why) if !self.is_fatal() => {
                Err(format!("joins anew needlessly: {why}"))
            }
            Outcome::Amnesia(_) => {
                tally.joins_anew += 1;
                Ok(())
            }
            Outcome::Refused(why) => {
                tally.refused += 1;
                let named =
                    |(name, _): &(&Path, _)| why.contains(&*self.dir.join(name).to_string_lossy());
                let advises =
                    ["move it away", "put it back", "from a copy"].iter().any(|a| why.contains(a));
                match self.lost.iter().any(named) && advises {
                    true => Ok(()),
                    false => Err(format!("it does not say what to do with which file: {why}")),
                }
            }
        }
    }

    fn judge_started(&self, started: &Started, tally: &mut Tally) -> Result<(), String> {
        let Moment { identity, hard_state, entries, noted, .. } = self.moment;
        if started.hard_state != *hard_state {
            return Err(format!("another term or vote: {:?}", started.hard_state));
        }
        let both = self.loses("identity") && self.loses("identity.copy");
        if started.identity != *identity && !both {
            return Err(format!("another identity: {:?}", started.identity));
        }
        let (index, _) = started.checkpoint;
        if !same(&started.keystore, &replay(entries[..index as usize].iter())) {
            return Err(format!("another state as of entry {index}"));
        }
        if !entries[index as usize..].starts_with(&started.entries) {
            return Err("other entries".to_owned());
        }
        let known = started.floor.unwrap_or_default().furthest(started.last());
        if !known.covers(*noted) {
            return Err(format!("the log ended at {noted:?} or later, not at {known:?}"));
        }
        match () {
            () if !known.covers(self.moment.last()) => {
                let is_older = |(name, loss): &(&Path, Loss)| {
                    *name == active(&self.moment.files) && matches!(loss, Loss::Older(_))
                };
                if !self.lost.iter().any(is_older) {
                    return Err(format!("the log ended at {:?}", self.moment.last()));
                }
                tally.told_by_others += 1;
            }
            () if started.floor.is_some() => tally.floor += 1,
            () if started.checkpoint.0 == 0 && entries.len() > 10 => tally.repaired += 1,
            () => tally.same += 1,
        }
        Ok(())
    }
}

/// Starts a server on the files of moment `at` with the `lost` files destroyed, and checks the
/// outcome.
fn try_out(
    moments: &[Moment],
    at: usize,
    lost: &[(&Path, Loss)],
    dir: &Path,
    tally: &mut Tally,
) -> Result<(), String> {
    let moment = &moments[at];
    fs::create_dir_all(dir.join("log-file")).unwrap();
    for (name, bytes) in &moment.files {
        let loss = lost.iter().find(|(lost, _)| lost == name);
        let left = match loss {
            Some((_, loss)) => loss.apply(bytes, moments, name),
            None => Some(bytes.clone()),
        };
        left.into_iter().for_each(|bytes| fs::write(dir.join(name), bytes).unwrap());
    }
    let trial = Trial { moment, lost, dir };
    let result = trial.judge(&start(dir, OPTIONS), tally);
    fs::remove_dir_all(dir).unwrap();
    result.map_err(|what| format!("{}: {lost:?}: {what}", moment.name))
}

fn assert_none(failures: &[String]) {
    let shown: Vec<_> = failures.iter().take(20).map(String::as_str).collect();
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), shown.join("\n"));
}

#[test]
fn losing_one_file_never_loses_votes_or_acknowledgements() {
    let moments = moments();
    let scratch = scratch();
    let mut failures = Vec::new();
    for at in 0..moments.len() {
        let mut tally = Tally::default();
        for loss in losses(&moments, at) {
            let dir = scratch.path().join("srv-1");
            failures.extend(try_out(&moments, at, &[loss], &dir, &mut tally).err());
        }
        println!("{}: {tally:?}", moments[at].name);
    }
    assert_none(&failures);
}

#[test]
fn losing_two_files_never_loses_votes_or_acknowledgements() {
    let moments = moments();
    let scratch = scratch();
    let mut random = SmallRng::seed_from_u64(1);
    let all = std::env::var("STORE_LOST_FILES").is_ok_and(|which| which == "all");
    let mut pairs = Vec::new();
    for at in 0..moments.len() {
        let losses = losses(&moments, at);
        for (position, one) in losses.iter().enumerate() {
            let others = losses[position + 1..].iter().filter(|other| other.0 != one.0);
            pairs.extend(others.map(|other| (at, [*one, *other])));
        }
    }
    let count = pairs.len();
    let mut tally = Tally::default();
    let mut failures = Vec::new();
    for (at, lost) in pairs {
        if all || random.random_range(0..count) < SAMPLE {
            let dir = scratch.path().join("srv-1");
            failures.extend(try_out(&moments, at, &lost, &dir, &mut tally).err());
        }
    }
    println!("of {count} pairs: {tally:?}");
    assert_none(&failures);
}
