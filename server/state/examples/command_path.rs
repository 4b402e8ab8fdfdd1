//! Runs commands as a leader would and applies their effects to three keystores, without a log or a
//! network. The program is small enough to profile, and requires Linux.
//!
//! ```text
//! cargo build --release -p store-state --example command_path
//! command_path 1000000 'zadd z # ele:#' 100000 'zadd z ? ele:?'
//! valgrind --tool=callgrind --toggle-collect='*measure*' command_path ...
//! ```
//!
//! The first command fills the keystores, and the second is measured. In a command, `#` expands to
//! a counter, `%` to a tenth of the counter, and `?` to a random number below the first count. `; `
//! joins commands as in a `MULTI`. At the end, the leader fills its undo log with the second command,
//! and undoes it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use model::item::Stamp;
use model::transaction::{
    Aborted, Budget, Builder, CommandCallback, Interpreter, Reply, ReplyEncoding, ReplyShape,
    RunOutput, Script, ServerInfo, Transaction,
};
use model::version::NEWEST;
use store_state::command::{Action, Command};
use store_state::keystore::{Keystore, KeystoreLimits, View};
use xxhash_rust::xxh3::xxh3_64;

#[global_allocator]
static ALLOCATOR: allocator::MiMalloc = allocator::MiMalloc;

/// The number of entries that servers apply at a time, while as many more are in flight.
const BATCH: usize = 25;

/// The number of commands per transaction while filling the keystores.
const FILL_COMMANDS: u64 = 1000;

struct NoScripts;

impl Interpreter for NoScripts {
    fn compile(&mut self, _: &str, _: &[u8]) -> Result<(), Reply> {
        Err(Reply::static_error("ERR this program runs no scripts"))
    }

    fn run(&mut self, _: Script<'_>, _: &mut CommandCallback<'_>) -> Result<Reply, Aborted> {
        self.compile("", b"").map(|()| Reply::Nil).map_err(Aborted)
    }
}

struct Servers {
    /// The first keystore is the leader's.
    keystores: [Keystore; 3],
    unapplied: VecDeque<(Stamp, RunOutput)>,
    now: Stamp,
}

fn command((stamp, done): &(Stamp, RunOutput)) -> Command<'_> {
    Command::new(*stamp, None, Action::Effects(done.effects(None, Reply::ENCODED_OK)))
}

impl Servers {
    /// Runs a transaction on the leader, and executes its entry there.
    #[inline(never)]
    fn propose(&mut self, transaction: &Transaction) {
        let leader = &mut self.keystores[0];
        let facts = &ServerInfo::default;
        let view = View { keystore: leader, is_next_entry: true, now: self.now, facts };
        let budget = Budget::full(Duration::ZERO);
        let done = transaction.run(&view, &mut NoScripts, budget);
        let has_run = matches!(&done.reply, Reply::Array(all) if !all.iter().any(Reply::is_error));
        assert!(has_run, "a command has failed: {:?}", done.reply);
        let entry = (self.now, done);
        assert!(leader.try_run_ahead(Some(&command(&entry))), "a command cannot be undone");
        leader.apply(leader.executed() + 1, &command(&entry));
        self.unapplied.push_back(entry);
    }

    #[inline(never)]
    fn apply(&mut self, count: usize) {
        let commands: Vec<_> = self.unapplied.range(..count).map(command).collect();
        let [leader, followers @ ..] = &mut self.keystores;
        leader.commit(leader.applied() + count as u64);
        leader.sweep(usize::MAX);
        for keystore in followers {
            let hashes: Vec<_> =
                commands.iter().map(|command| keystore.first_key_hash(command)).collect();
            keystore.prefetch_trees(commands.iter().zip(hashes.iter().copied()));
            for (command, hash) in commands.iter().zip(hashes) {
                keystore.begin(keystore.applied() + 1, command);
                keystore.finish_apply(command, hash);
            }
            keystore.sweep(usize::MAX);
        }
        self.unapplied.drain(..count);
        self.now.clock_ms += 1;
    }

    fn fill(&mut self, template: &str, numbers: std::ops::Range<u64>) {
        for first in numbers.clone().step_by(FILL_COMMANDS as usize) {
            let part = first..numbers.end.min(first + FILL_COMMANDS);
            self.propose(&transaction(template, part, numbers.end));
            self.apply(1);
        }
    }

    #[inline(never)]
    fn measure(&mut self, transactions: &[Transaction]) {
        for transaction in transactions {
            self.propose(transaction);
            if self.unapplied.len() == 2 * BATCH {
                self.apply(BATCH);
            }
        }
    }
}

/// Builds one transaction with the commands of `template`, expanded once for each of `numbers`.
/// `bound` is the exclusive upper bound for `?`.
fn transaction(template: &str, numbers: std::ops::Range<u64>, bound: u64) -> Transaction {
    let mut builder = Builder::default();
    for number in numbers {
        let mut random = number;
        let expand = |piece: &str| {
            random = xxh3_64(&random.to_le_bytes());
            match piece.split_at_checked(piece.len() - 1) {
                Some((text, "#")) => format!("{text}{number:012}"),
                Some((text, "%")) => format!("{text}{}", number / 10),
                Some((text, "?")) => format!("{text}{:012}", random % bound),
                _ => piece.to_owned(),
            }
        };
        let line: String = template.split_inclusive(['#', '%', '?']).map(expand).collect();
        line.split("; ").for_each(|words| builder.then(&Vec::from_iter(words.split(' '))));
    }
    Transaction::new(builder.body(ReplyShape::Exec, 0), ReplyEncoding::Resp2, 1 << 20)
        .expect("the commands are valid")
}

/// Returns the number that follows `label` in the given file of `/proc/self`.
fn read_number(file: &str, label: &str) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/self/{file}"))
        .expect("/proc/self should be readable (Linux only)");
    let word = text.split_once(label).and_then(|(_, rest)| rest.split_whitespace().next());
    word.and_then(|word| word.parse().ok()).expect("a number should follow the label")
}

fn main() {
    const USAGE: &str = "usage: command_path COUNT COMMAND COUNT COMMAND";
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [elements, filling, requests, measured] = arguments.try_into().expect(USAGE);
    let [elements, requests] = [elements, requests].map(|it| it.parse::<u64>().expect(USAGE));
    let mut servers = Servers {
        keystores: std::array::from_fn(|_| Keystore::new(KeystoreLimits::default())),
        unapplied: VecDeque::new(),
        now: Stamp { clock_ms: 1_800_000_000_000, offset_ms: 0, version: NEWEST },
    };

    // Exclude the first third from the measurement, because it also allocates the fixed overhead.
    servers.fill(&filling, 0..elements / 3);
    let kib = read_number("status", "VmRSS:");
    servers.fill(&filling, elements / 3..elements);
    let bytes = (read_number("status", "VmRSS:") - kib) * 1024.0 / (2 * elements) as f64;

    let one = |number| transaction(&measured, number..number + 1, elements);
    let transactions: Vec<_> = (elements..elements + requests).map(one).collect();
    let begun_ns = read_number("schedstat", "");
    servers.measure(&transactions);
    let ns = (read_number("schedstat", "") - begun_ns) / requests as f64;
    println!("{bytes:.1} resident bytes per element, {ns:.0} ns of the processor per request");

    let mut count = 0;
    while servers.keystores[0].has_undo_space() {
        servers.propose(&one(elements + requests + count));
        count += 1;
    }
    let begun = Instant::now();
    servers.keystores[0].rewind();
    println!("{:.1?} to undo a full undo log, which had {count} more requests", begun.elapsed());
}
