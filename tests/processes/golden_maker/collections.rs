//! Collections of each type in both forms. Commands make them, so the folder pins their entries.

use model::transaction::{
    Aborted, Budget, Builder, Call, Facts, Interpreter, Reply, ReplyForm, Script, Shape,
    Transaction,
};
use raft::Body;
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

struct NoScripts;

impl Interpreter for NoScripts {
    fn compile(&mut self, _: &str, _: &[u8]) -> Result<(), Reply> {
        unreachable!("no line has a script")
    }

    fn run(&mut self, _: Script<'_>, _: &mut Call<'_>) -> Result<Reply, Aborted> {
        unreachable!("no line has a script")
    }
}

/// The entry with the effects of these commands in database 3.
pub(super) fn effects(second: u64, line: &str, keystore: &Keystore) -> Body<Payload> {
    let (line, mut builder) = (line.replace("LONG", &"x".repeat(2100)), Builder::default());
    line.split("; ").for_each(|command| builder.then(&Vec::from_iter(command.split(' '))));
    let transaction = Transaction::new(builder.body(Shape::Branch, 3), ReplyForm::Packed, 1 << 20);
    let view = View { keystore, lookahead: None, now: keystore.stamp(), facts: &Facts::default };
    let done = transaction.unwrap().run(&view, &mut NoScripts, Budget::TURN);
    assert!(done.has_effects(), "{:?}", done.reply);
    entry(second, Action::Effects(done.effects(None, Reply::ENCODED_OK)))
}
