//! A Redis client that runs during an upgrade, using transactions, a script loaded by the old
//! release, and a watch. Each round also passes a job through a list.
//!
//! The client's node also restarts, so a round may get no reply. Each round has its own keys and is
//! never retried.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use support::cluster::PATIENCE;
use support::eventually;
use support::resp::{Redis, is_of_outage};

const SCRIPT: &str = "return redis.call('HINCRBY', KEYS[1], 'field', 1)";

pub(super) struct RedisWriter {
    address: SocketAddr,
    sha: String,
    /// The last event that it has seen.
    event: String,
    /// For each round, whether its transaction was acknowledged.
    acknowledged: Vec<bool>,
}

/// The next reply. `None` if the node or the leader is away.
pub(super) fn next_reply(client: &mut Redis) -> Option<String> {
    let (reply, _) = client.reply_with_bytes().ok()?;
    (!is_of_outage(&reply)).then_some(reply)
}

/// Sends a line, and returns the [`next_reply`].
pub(super) fn ask(client: &mut Redis, line: &str) -> Option<String> {
    client.send(format!("{line}\r\n")).ok()?;
    next_reply(client)
}

impl RedisWriter {
    pub(super) fn new(address: SocketAddr) -> RedisWriter {
        // A new cluster refuses scripts until its leader has met all members.
        let sha = eventually("the script is loaded", PATIENCE, || {
            let reply = Redis::open(address).unwrap().call(&["SCRIPT", "LOAD", SCRIPT]);
            if reply.starts_with('-') { Err(reply) } else { Ok(reply) }
        });
        RedisWriter { address, sha, event: "0".to_owned(), acknowledged: Vec::new() }
    }

    fn key(&self, round: usize) -> String {
        format!("{}/{round}/", self.address.port())
    }

    /// Counts its complete rounds in `rounds`.
    pub(super) fn run(&mut self, stop: &AtomicBool, rounds: &AtomicU64) {
        let mut client = None;
        while !stop.load(Ordering::Relaxed) {
            client =
                client.or_else(|| Redis::open(self.address).ok()).and_then(|it| self.round(it));
            rounds.fetch_add(client.is_some().into(), Ordering::Relaxed);
            std::thread::sleep(2 * super::PAUSE);
        }
    }

    fn round(&mut self, mut client: Redis) -> Option<Redis> {
        let round = self.acknowledged.len();
        let key = self.key(round);
        self.acknowledged.push(false);
        for (line, reply) in [
            ("SELECT 5", "+OK"),
            ("MULTI", "+OK"),
            (&format!("INCR {key}count"), "+QUEUED"),
            (&format!("EVALSHA {} 1 {key}hash", self.sha), "+QUEUED"),
            ("EXEC", "[:1, :1]"),
        ] {
            assert_eq!(ask(&mut client, line)?, reply, "{line} in round {round}");
        }
        self.acknowledged[round] = true;
        assert_eq!(ask(&mut client, &format!("HGETALL {key}hash"))?, "[field, 1]");
        let events =
            ask(&mut client, &format!("XREAD BLOCK 0 STREAMS changes:{key} {}", self.event))?;
        assert_eq!(events.matches("event, set").count(), 2, "{events}");
        self.event = events.split("[[").nth(2).unwrap().split(',').next().unwrap().to_owned();
        assert_eq!(ask(&mut client, &format!("RPUSH {key}list a b c"))?, ":3");
        assert_eq!(ask(&mut client, &format!("BRPOP {key}list 0"))?, format!("[{key}list, c]"));
        assert_eq!(ask(&mut client, &format!("LRANGE {key}list 0 -1"))?, "[a, b]");
        Some(client)
    }

    /// Asserts that each transaction took effect once and whole. One without an answer may be missing.
    pub(super) fn assert_written(&self) {
        let mut client = Redis::open(self.address).unwrap();
        client.expect(&[("SELECT 5", "+OK")]);
        for (round, is_acknowledged) in self.acknowledged.iter().enumerate() {
            let key = self.key(round);
            let found = [format!("GET {key}count"), format!("HGET {key}hash field")];
            let found = found.map(|line| client.ask(&line));
            assert!(
                found == ["1"; 2] || (!is_acknowledged && found == ["nil"; 2]),
                "{key}: {found:?}"
            );
        }
    }
}
