//! Simulates a power cut at any sync or rename of any `store` process.
//!
//! `journal.c` records the file operations of a *story*, which is a sequence of commands, and of
//! the nodes that they start. From that record, the test builds a disk image that a power cut could
//! have left: everything that was synced, and any part of the rest. On that disk, `store up` must
//! start a cluster whose data matches the replies that the [workload](crate::workload) had
//! received.
//!
//! `STORE_POWER_CUTS=500` tests more points in each story, and `STORE_POWER_CUTS=all` tests all of
//! them. `STORE_POWER_CUT_SEED` selects different points.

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
use support::resp::Redis;

use crate::options::variable;
use crate::workload::{Ledger, ROUNDS_FOR_ALL_COMMANDS, Writer};

/// Moments of each story that are looked at, unless told otherwise.
const CUTS: usize = 20;

/// A backup, and one of the values in it.
const BACKUP: &str = "tests/golden_folders/v1/backup";
const RESTORED: (&str, &str) = ("count", "13");

/// An RDB file in which `bob` is 30.
const SNAPSHOT: &[u8] = b"REDIS0009\xfe\0\0\x03bob\x0230\xff\0\0\0\0\0\0\0\0";

/// The operations, with the promises made on the way.
struct Story {
    home: Background,
    journal: Journal,
    writer: Writer,
    /// What the writer knew at each note of the journal.
    ledgers: Vec<Ledger>,
}

/// A story that has ended.
struct Recording {
    journal: Vec<Op>,
    /// So many operations have made the files that the story begins with.
    given: usize,
    ledgers: Vec<Ledger>,
    lb: SocketAddr,
}

impl Recording {
    /// Each operation, with what the writer knew then.
    fn replay(&self) -> impl Iterator<Item = (&Op, &Ledger)> {
        let mut note = 0;
        self.journal.iter().map(move |op| {
            if let Op::Note(number) = op {
                note = *number as usize;
            }
            (op, &self.ledgers[note])
        })
    }
}

impl Story {
    fn begin() -> Story {
        let home = Background::new();
        Story {
            journal: Journal::of(home.cwd()),
            writer: Writer::new(home.lb),
            ledgers: vec![Ledger::default()],
            home,
        }
    }

    /// A command whose doing is written down.
    fn store(&self, line: &str) -> Finished {
        self.run(store_program(), line)
    }

    fn run(&self, program: &str, line: &str) -> Finished {
        let prefix = self.journal.prefix();
        let mut words: Vec<_> = prefix[1..].iter().map(String::as_str).collect();
        words.push(program);
        words.extend(line.split_whitespace());
        run(&prefix[0], self.home.cwd(), &words).expect(0)
    }

    fn write_rounds(&mut self, rounds: usize) {
        let mut note = |ledger: &Ledger| {
            self.journal.note(self.ledgers.len() as u64);
            self.ledgers.push(ledger.clone());
        };
        for _ in 0..rounds {
            self.writer.write_round(&mut note).unwrap();
        }
    }

    fn end(self) -> Recording {
        Recording {
            journal: self.journal.read(),
            given: 0,
            ledgers: self.ledgers,
            lb: self.home.lb,
        }
    }
}

/// A moment at which the power fails.
struct Cut {
    /// The last operation.
    behind: String,
    choice: Choice,
    image: Image,
    ledger: Ledger,
}

/// Whether the durable state changes behind this operation: before a sync, and after a rename.
fn is_moment(journal: &[Op], at: usize) -> bool {
    matches!(journal[at], Op::Rename(..))
        || matches!(journal.get(at + 1), None | Some(Op::Sync(_) | Op::SyncDir(_)))
}

/// A sample of those moments.
/// Small writes have most of them, so the commands and the series get shares of their own.
fn moments(recording: &Recording, wanted: usize, random: &mut SmallRng) -> BTreeSet<usize> {
    let [mut in_commands, mut in_series, mut in_writes] = [const { Vec::new() }; 3];
    for (at, (_, ledger)) in recording.replay().enumerate().skip(recording.given) {
        if is_moment(&recording.journal, at) {
            match ledger.is_writing() {
                true if ledger.is_writing_series() => in_series.push(at),
                true => in_writes.push(at),
                false => in_commands.push(at),
            }
        }
    }
    let mut chosen = BTreeSet::new();
    for (all, fifths) in [(in_commands, 3), (in_series, 1), (in_writes, 1)] {
        assert!(!all.is_empty(), "the journal has missed the syncs");
        let parts = (wanted.div_ceil(5) * fifths).min(all.len());
        let start = |part: usize| part * all.len() / parts;
        chosen
            .extend((0..parts).map(|part| all[random.random_range(start(part)..start(part + 1))]));
        println!("{parts} of {} moments", all.len());
    }
    chosen
}

/// Each moment with one of the states that a power cut may leave there.
fn cuts(recording: &Recording, wanted: usize, mut random: SmallRng) -> impl Iterator<Item = Cut> {
    let chosen = moments(recording, wanted, &mut random);
    let mut disk = Disk::default();
    recording.replay().enumerate().filter_map(move |(at, (op, ledger))| {
        disk.apply(op);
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
        Some(Cut { behind, choice, image: disk.image(choice), ledger: ledger.clone() })
    })
}

/// Plays what follows on a power cut, at moments of the whole journal.
fn check(recording: &Recording, recover: impl Fn(&Background) -> Result<(), String>) {
    let wanted = match std::env::var("STORE_POWER_CUTS").as_deref() {
        Ok("all") => usize::MAX,
        _ => variable("STORE_POWER_CUTS", CUTS),
    };
    let random = SmallRng::seed_from_u64(variable("STORE_POWER_CUT_SEED", 1));
    for mut cut in cuts(recording, wanted, random) {
        let home = Background::new();
        cut.image.write(home.cwd());
        let found = recover(&home).and_then(|()| cut.ledger.check(&[recording.lb]));
        // In the loop, so that what the nodes say of themselves is printed.
        found.unwrap_or_else(|why| {
            panic!("power cut behind operation {}, {:?}: {why}", cut.behind, cut.choice)
        });
    }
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
    story.write_rounds(1);
    story.store("addsrv");
    story.write_rounds(1);
    story.store("backup everything");
    story.store("addlb --name lb-2 --cport 5004 --sport 5003");
    story.store("down");
    story.store("up");
    story.write_rounds(ROUNDS_FOR_ALL_COMMANDS - 2);
    let recording = story.end();
    check(&recording, |home| {
        // A backup is whole or not there.
        if home.cwd().join("everything").exists() {
            done(&home.store("verify everything"))?;
        }
        done(&home.store(&up))
    });
}

#[test]
fn restore_can_be_repeated_after_a_power_cut() {
    let elsewhere = tempfile::tempdir().unwrap();
    let backup = elsewhere.path().join("backup");
    std::fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join(BACKUP), &backup).unwrap();
    let mut story = Story::begin();
    let ip = story.home.lb.ip();
    let restore = format!("restore {} --cip {ip} --sip {ip}", backup.display());
    let up = format!("up --ip {}", story.home.lb.ip());
    story.store(&restore);
    story.store(&up);
    story.write_rounds(1);
    let recording = story.end();
    check(&recording, |home| {
        // A completed restore is not repeated.
        let restored = home.home().join("srv-1").exists();
        let again = home.store(&restore);
        if !restored {
            done(&again)?;
        }
        done(&home.store(&up))?;
        let mut connection = Connection::open(recording.lb).map_err(|error| error.to_string())?;
        match connection.get(RESTORED.0).map_err(|error| error.to_string())? {
            Some(value) if value == RESTORED.1 => Ok(()),
            other => Err(format!("{} is {other:?} and was in the backup", RESTORED.0)),
        }
    });
}

#[test]
fn redis_server_keeps_loaded_and_later_data_across_a_power_cut() {
    let snapshot = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&snapshot, SNAPSHOT).unwrap();
    let mut story = Story::begin();
    story.run("dd", &format!("if={} of=dump.rdb conv=fsync", snapshot.path().display()));
    story.run("sync", ".");
    let given = story.journal.read().len();
    let start = format!("redis-server --daemonize yes --bind {} --port 5002", story.home.lb.ip());
    story.store(&start);
    story.write_rounds(1);
    let rewrites = ("BGREWRITEAOF", "+Background append only file rewriting started");
    Redis::open(story.home.lb).unwrap().expect(&[("SAVE", "+OK"), rewrites]);
    story.write_rounds(1);
    story.store("down");
    story.store(&start);
    story.write_rounds(ROUNDS_FOR_ALL_COMMANDS - 2);
    let recording = Recording { given, ..story.end() };
    check(&recording, |home| {
        done(&home.store(&start))?;
        match Redis::open(recording.lb).map_err(|error| error.to_string())?.ask("GET bob") {
            age if age == "30" => Ok(()),
            other => Err(format!("bob is {other} and was in the snapshot")),
        }
    });
}

#[test]
fn interrupted_replacing_restore_loses_neither_old_nor_new_data() {
    let home = Background::new();
    let start = format!("redis-server --daemonize yes --bind {} --port 5002", home.lb.ip());
    home.store(&start).expect(0);
    Redis::open(home.lb).unwrap().expect(&[("SET ann 1", "+OK"), ("SET eve 1", "+OK")]);
    home.store("down").expect(0);
    std::fs::write(home.cwd().join("dump.rdb"), SNAPSHOT).unwrap();
    let story = Story {
        journal: Journal::of_existing(home.cwd()),
        writer: Writer::new(home.lb),
        ledgers: Vec::new(),
        home,
    };
    let given = story.journal.read().len();
    story.store(&start);
    let Recording { journal, lb, .. } = story.end();
    let mut random = SmallRng::seed_from_u64(variable("STORE_POWER_CUT_SEED", 1));
    let mut disk = Disk::default();
    let mut cuts = 0;
    for (at, op) in journal.iter().enumerate() {
        disk.apply(op);
        if at < given || !is_moment(&journal, at) {
            continue;
        }
        let choices = disk.choices();
        let choice = choices[random.random_range(0..choices.len())];
        println!("power cut behind operation {at}, {choice:?}");
        let home = Background::new();
        disk.image(choice).write(home.cwd());
        home.store(&start).expect(0);
        Redis::open(lb).unwrap().expect(&[("MGET ann bob", "[nil, 30]")]);
        home.store("backup old --from store-data/replaced-1/srv-1")
            .expect(0)
            .complains("of 2 items");
        cuts += 1;
    }
    assert!(cuts > 20, "the journal has only {cuts} steps");
}
