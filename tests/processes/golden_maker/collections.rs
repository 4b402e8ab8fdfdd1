//! Generates collections of each type in both representations. They are created by real commands,
//! so the golden directory also pins the log entries of those commands.

use std::time::Duration;

use model::transaction::{
    Budget, Builder, Reply, ReplyEncoding, ReplyShape, RunOutput, ServerInfo, Transaction,
};
use raft::Body;
use script::Scripts;
use script::limits::Limits;
use state::command::{Action, Payload};
use state::keystore::{Keystore, View};

use super::entry;

/// `LONG` makes a tree.
pub(super) const COMMANDS: &[&str] = &[
    "rpush list a b; rpush long-list a LONG b",
    "sadd set 2 1; sadd words b a; sadd long-set a LONG",
    "zadd zset 1 a -2.5 b; zadd long-zset 1 a 1 LONG",
    "hset long-hash a 1 b LONG; hset mortal a 1 b 2; hexpireat mortal 3471292800 fields 1 a",
    "hincrby long-hash a 1",
    "xadd stream 1 a 1; xadd stream 2-1 b 2; xadd long-stream 1 a LONG",
    "xgroup create stream workers 0; xreadgroup group workers ada count 1 streams stream >",
    "rpush long-list c; lpop long-list; rename long-list moved",
    "sadd long-set b; zincrby long-zset 2 a; hdel long-hash a; xadd long-stream 2 a b",
    "publish news hello; spublish news hello; config set notify-keyspace-events Ex",
];

/// The commands that need format 8.
pub(super) const RELIABLE_QUEUES: &[&str] = &[
    "xadd jobs idmp producer message * a 1; xadd jobs idmpauto producer * a 2",
    "xadd queue 1 a 1; xadd queue 2 a 2; xgroup create queue workers 0; xcfgset queue idmp-maxsize 7",
    "xreadgroup group workers ada claim 1000 streams queue >; xnack queue workers fail ids 1 2",
];

/// Runs a transaction that has effects.
pub(super) fn run(transaction: &Transaction, keystore: &Keystore) -> RunOutput {
    let view =
        View { keystore, is_next_entry: false, now: keystore.stamp(), facts: &ServerInfo::default };
    let mut scripts = Scripts::new(Limits::full(Duration::from_secs(5)));
    let done = transaction.run(&view, &mut scripts, Budget::TURN);
    assert!(done.has_effects(), "{:?}", done.reply);
    done
}

/// The entry with the effects of these commands in database 3.
pub(super) fn effects(second: u64, line: &str, keystore: &Keystore) -> Body<Payload> {
    let line = line.replace("LONG", &"x".repeat(2100));
    let mut builder = Builder::default();
    line.split("; ").for_each(|command| builder.then(&Vec::from_iter(command.split(' '))));
    let transaction =
        Transaction::new(builder.body(ReplyShape::Branch, 3), ReplyEncoding::Packed, 1 << 20);
    let done = run(&transaction.unwrap(), keystore);
    entry(second, Action::Effects(done.effects(None, Reply::ENCODED_OK)))
}
