//! A producer and a worker that run during an upgrade. They use pipelines that share a log
//! entry, a function loaded by the old release, chunked strings, and blocking pops with delivery
//! tags.
//!
//! In each round, the worker waits for a job. The producer's function pushes one, and appends the
//! round number to a large string called the ledger. Their node also restarts, so a round may get
//! no reply. Each round has its own queue and is never retried.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use support::cluster::PATIENCE;
use support::eventually;
use support::resp::{Redis, command, pipeline};

use super::answer;
use super::redis_writer::{ask, next_reply};

const LIBRARY: &str = "#!lua name=jobs
    redis.register_function('produce', function(keys, args)
        redis.call('APPEND', keys[1], args[1] .. ' ')
        return redis.call('RPUSH', keys[2], 'job')
    end)";

/// The length of a large string, which is above the default item size.
const LARGE_BYTES: usize = 1024 * 1024 + 1000;

/// How far a round has come, as its clients know.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Progress {
    Begun,
    Pushed,
    Delivered,
}

pub(super) struct JobWriter {
    address: SocketAddr,
    /// The key of the ledger.
    ledger: String,
    /// The text with which each large string begins. No two of its chunks are equal.
    text: String,
    rounds: Vec<Progress>,
}

impl JobWriter {
    pub(super) fn new(address: SocketAddr) -> JobWriter {
        let ledger = format!("{}/ledger", address.port());
        let text = String::from_iter((0..LARGE_BYTES / 8).map(|number| format!("{number:07},")));
        // A new cluster refuses both until its leader has met all members.
        for words in [&["FUNCTION", "LOAD", "REPLACE", LIBRARY][..], &["SET", &ledger, &text]] {
            eventually(words[0], PATIENCE, || {
                let reply = answer(address, words);
                if reply.starts_with('-') { Err(reply) } else { Ok(()) }
            });
        }
        JobWriter { address, ledger, text, rounds: Vec::new() }
    }

    fn key(&self, round: usize, name: &str) -> String {
        format!("{}/{round}/{name}", self.address.port())
    }

    /// Counts its complete rounds in `rounds`.
    pub(super) fn run(&mut self, stop: &AtomicBool, rounds: &AtomicU64) {
        while !stop.load(Ordering::Relaxed) {
            self.run_while_connected(stop, rounds);
            std::thread::sleep(super::PAUSE);
        }
    }

    fn run_while_connected(&mut self, stop: &AtomicBool, rounds: &AtomicU64) -> Option<()> {
        let mut producer = Redis::open(self.address).ok()?;
        let mut worker = Redis::open(self.address).ok()?;
        while !stop.load(Ordering::Relaxed) {
            let round = self.rounds.len();
            self.rounds.push(Progress::Begun);
            self.pass_job(round, &mut producer, &mut worker)?;
            // This is costly, but each step of the upgrade must have it.
            if rounds.load(Ordering::Relaxed).is_multiple_of(super::ROUNDS_PER_STEP) {
                self.pass_large_string(round, &mut producer)?;
            }
            rounds.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(10 * super::PAUSE);
        }
        Some(())
    }

    fn pass_job(&mut self, round: usize, producer: &mut Redis, worker: &mut Redis) -> Option<()> {
        let queue = self.key(round, "queue");
        let count = self.key(round, "count");
        worker.send(command(&["BLPOP", &queue, "0"])).ok()?;
        // The worker begins to wait meanwhile, as a rule.
        assert_eq!(ask(producer, &format!("LLEN {queue}"))?, ":0");
        let produce = format!("FCALL produce 2 {} {queue} {round}", self.ledger);
        let lines = format!("INCR {count}; INCR {count}; {produce}; INCR {count}; GET {count}");
        producer.send(pipeline(&lines)).ok()?;
        for reply in [":1", ":2", ":1", ":3", "3"] {
            assert_eq!(next_reply(producer)?, reply, "{lines}");
        }
        self.rounds[round] = Progress::Pushed;
        assert_eq!(next_reply(worker)?, format!("[{queue}, job]"));
        self.rounds[round] = Progress::Delivered;
        Some(())
    }

    fn pass_large_string(&self, round: usize, client: &mut Redis) -> Option<()> {
        let key = self.key(round, "large");
        client.send(command(&["SET", &key, &self.text])).ok()?;
        assert_eq!(next_reply(client)?, "+OK");
        assert_eq!(ask(client, &format!("APPEND {key} end"))?, format!(":{}", LARGE_BYTES + 3));
        assert_eq!(ask(client, &format!("EXPIRE {key} 3600"))?, ":1");
        assert_eq!(self.after_text(&ask(client, &format!("GETDEL {key}"))?), "end");
        Some(())
    }

    /// Asserts that a large string begins with the text, and returns the rest.
    fn after_text<'a>(&self, value: &'a str) -> &'a str {
        let rest = value.strip_prefix(&self.text);
        rest.unwrap_or_else(|| panic!("a wrong string of {} bytes: {value:.200}", value.len()))
    }

    /// Asserts that each job was pushed once, and is either delivered or in its queue.
    /// A round without an answer may be missing.
    pub(super) fn assert_written(&self) {
        let mut client = Redis::open(self.address).unwrap();
        let ledger = client.call(&["GET", &self.ledger]);
        let numbers = self.after_text(&ledger).split_whitespace();
        let mut pushes = vec![0; self.rounds.len()];
        numbers.for_each(|round| pushes[round.parse::<usize>().unwrap()] += 1);
        for (round, (&progress, pushes)) in self.rounds.iter().zip(pushes).enumerate() {
            let count = client.call(&["GET", &self.key(round, "count")]);
            let queued = client.call(&["LLEN", &self.key(round, "queue")]);
            let is_right = matches!(
                (progress, pushes, &count[..], &queued[..]),
                (Progress::Delivered, 1, "3", ":0")
                    | (Progress::Pushed, 1, "3", ":1")
                    // The worker may have left the reply to its pop unread.
                    | (Progress::Begun, 1, "2" | "3", ":0" | ":1")
                    | (Progress::Begun, 0, "nil" | "1" | "2", ":0")
            );
            assert!(is_right, "round {round}, {progress:?}: {pushes} pushes, {count}, {queued}");
        }
    }
}
