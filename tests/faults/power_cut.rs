//! The power fails while `store` works: at any sync or rename of any of its processes.
//!
//! `journal.c` records what the commands of a story and their nodes do to their files. From that,
//! the test builds the disk as a power cut at one moment could leave it: everything that was
//! synced, and any part of the rest. On that disk, `store up` must bring back a cluster that
//! serves every value acknowledged before that moment.
//!
//! `STORE_POWER_CUTS=500 cargo test --test faults power_cut:: -- --nocapture` tries more
//! moments of each story, `STORE_POWER_CUTS=all` all of them. `STORE_POWER_CUT_SEED` chooses
//! others.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use crashed_disk::{Choice, Disk, Image, Op};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use support::background::Background;
use support::journal::Journal;
use support::memcached::Connection;
use support::process::{Finished, run, store_program};

/// Moments of each story that are looked at, unless told otherwise.
const CUTS: usize = 16;

/// Values that are set between two commands.
const SETS: u64 = 5;

/// A backup, and one of the values in it.
const BACKUP: &str = "tests/golden_folders/v1/backup";
const RESTORED: (&str, &str) = ("count", "13");

/// The operations, with the promises made on the way.
struct Story {
    home: Background,
    journal: Journal,
    acknowledged: u64,
}

impl Story {
    fn begin() -> Story {
        let home = Background::new();
        Story { journal: Journal::of(home.cwd()), home, acknowledged: 0 }
    }

    /// A command whose doing is written down.
    fn store(&self, line: &str) -> Finished {
        let prefix = self.journal.prefix();
        let mut words: Vec<_> = prefix[1..].iter().map(String::as_str).collect();
        words.push(store_program());
        words.extend(line.split_whitespace());
        run(&prefix[0], self.home.cwd(), &words).expect(0)
    }

    fn set_some(&mut self) {
        let mut lb = Connection::open(self.home.lb).unwrap();
        for _ in 0..SETS {
            let number = self.acknowledged;
            assert_eq!(lb.set(&key(number), &value(number)).unwrap(), "STORED");
            self.journal.note(number);
            self.acknowledged += 1;
        }
    }
}

fn key(number: u64) -> String {
    format!("key-{number}")
}

fn value(number: u64) -> String {
    format!("value {number}")
}

/// A moment at which the power fails.
struct Cut {
    /// The last operation.
    behind: String,
    choice: Choice,
    image: Image,
    /// How many values were acknowledged before.
    acknowledged: u64,
}

/// Moments at which the durable state changes: before each sync, and after each rename. A sample of
/// `wanted`, spread over all of them.
fn moments(journal: &[Op], wanted: usize, random: &mut SmallRng) -> BTreeSet<usize> {
    let is_moment = |at: &usize| {
        let next = journal.get(at + 1);
        matches!(journal[*at], Op::Rename(..))
            || matches!(next, None | Some(Op::Sync(_) | Op::SyncDir(_)))
    };
    let all: Vec<_> = (0..journal.len()).filter(is_moment).collect();
    let parts = wanted.min(all.len());
    let part = |number: usize| number * all.len() / parts;
    let chosen: BTreeSet<_> =
        (0..parts).map(|number| all[random.random_range(part(number)..part(number + 1))]).collect();
    println!("{} operations, {} moments, {} looked at", journal.len(), all.len(), chosen.len());
    chosen
}

/// Each moment with one of the states that a power cut may leave there.
fn cuts(journal: &[Op], wanted: usize, mut random: SmallRng) -> impl Iterator<Item = Cut> {
    let chosen = moments(journal, wanted, &mut random);
    let mut disk = Disk::default();
    let mut acknowledged = 0;
    journal.iter().enumerate().filter_map(move |(at, op)| {
        disk.apply(op);
        if let Op::Note(number) = op {
            acknowledged = number + 1;
        }
        if !chosen.contains(&at) {
            return None;
        }
        let mut choices = disk.choices();
        // Most are about one write among many: as often, all share a fate.
        if random.random() {
            choices.retain(Choice::is_plain);
        }
        let choice = choices[random.random_range(0..choices.len())];
        let mut behind = format!("{at}: {op:?}");
        behind.truncate(100);
        Some(Cut { behind, choice, image: disk.image(choice), acknowledged })
    })
}

/// Plays what follows on a power cut, at moments of the whole journal.
fn check(journal: &[Op], lb: SocketAddr, recover: impl Fn(&Background) -> Result<(), String>) {
    let number = |name| std::env::var(name).ok();
    let wanted = number("STORE_POWER_CUTS").map_or(CUTS, |n| n.parse().unwrap_or(usize::MAX));
    let seed = number("STORE_POWER_CUT_SEED").map_or(1, |seed| seed.parse().unwrap());
    for cut in cuts(journal, wanted, SmallRng::seed_from_u64(seed)) {
        let home = Background::new();
        cut.image.write(home.cwd());
        let found = recover(&home).and_then(|()| has_all(lb, cut.acknowledged));
        // In the loop, so that what the nodes say of themselves is printed.
        found.unwrap_or_else(|why| {
            panic!("power cut behind operation {}, {:?}: {why}", cut.behind, cut.choice)
        });
    }
}

/// Whether the cluster has every value that was acknowledged.
fn has_all(lb: SocketAddr, acknowledged: u64) -> Result<(), String> {
    let mut connection = Connection::open(lb).map_err(|error| error.to_string())?;
    for number in 0..acknowledged {
        let found = connection.get(&key(number)).map_err(|error| error.to_string())?;
        if found.as_deref() != Some(&value(number)) {
            return Err(format!("{} is {found:?} and was acknowledged", key(number)));
        }
    }
    Ok(())
}

fn done(finished: &Finished) -> Result<(), String> {
    match finished.code {
        0 => Ok(()),
        _ => Err(format!("{finished:#?}")),
    }
}

#[test]
fn a_cluster_comes_back_from_a_power_cut_at_any_moment() {
    let mut story = Story::begin();
    let up = format!("up --ip {}", story.home.lb.ip());
    story.store(&up);
    story.set_some();
    story.store("addsrv");
    story.set_some();
    story.store("backup everything");
    story.store("addlb --name lb-2 --cport 5004 --sport 5003");
    story.store("down");
    story.store("up");
    story.set_some();
    let (journal, lb) = (story.journal.read(), story.home.lb);
    drop(story);
    check(&journal, lb, |home| {
        // A backup is whole or not there.
        if home.cwd().join("everything").exists() {
            done(&home.store("verify everything"))?;
        }
        done(&home.store(&up))
    });
}

#[test]
fn a_restore_that_a_power_cut_ends_is_done_again() {
    let elsewhere = tempfile::tempdir().unwrap();
    let backup = elsewhere.path().join("backup");
    std::fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join(BACKUP), &backup).unwrap();
    let mut story = Story::begin();
    let ip = story.home.lb.ip();
    let restore = format!("restore {} --cip {ip} --sip {ip}", backup.display());
    let up = format!("up --ip {}", story.home.lb.ip());
    story.store(&restore);
    story.store(&up);
    story.set_some();
    let (journal, lb) = (story.journal.read(), story.home.lb);
    drop(story);
    check(&journal, lb, |home| {
        // A completed restore is not repeated.
        let restored = home.home().join("srv-1").exists();
        let again = home.store(&restore);
        if !restored {
            done(&again)?;
        }
        done(&home.store(&up))?;
        let mut connection = Connection::open(lb).map_err(|error| error.to_string())?;
        match connection.get(RESTORED.0).map_err(|error| error.to_string())? {
            Some(value) if value == RESTORED.1 => Ok(()),
            other => Err(format!("{} is {other:?} and was in the backup", RESTORED.0)),
        }
    });
}
