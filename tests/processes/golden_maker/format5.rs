//! Generates the log entries and items that were introduced in format 5.

use model::limits::MAX_STRING_BYTES;
use model::transaction::{
    Builder, Effects, Reply, ReplyEncoding, ReplyShape, RunOutput, Transaction,
};
use raft::Body;
use state::command::{Action, BundleBuilder, Fragment, Part, Payload, RequestId};
use state::keystore::Keystore;

use super::transactions::SESSION;
use super::{collections, entry, named};

const SECOND: u64 = 171;

const LIBRARY: &str = "#!lua name=golden\nredis.register_function('one', function() return 1 end)";

fn run(words: &[&str], delivery_tag: u64, keystore: &Keystore) -> RunOutput {
    let mut builder = Builder::default();
    builder.then(words);
    let body = builder.body(ReplyShape::Single, 3);
    let mut transaction = Transaction::new(body, ReplyEncoding::Resp2, MAX_STRING_BYTES).unwrap();
    transaction.delivery_tag = delivery_tag;
    collections::run(&transaction, keystore)
}

pub(super) fn entries(keystore: &Keystore) -> Vec<Body<Payload>> {
    [vec![bundle(keystore)], series(keystore)].concat()
}

/// A string in chunks, a library of functions, and an element that waits for its ack.
fn bundle(keystore: &Keystore) -> Body<Payload> {
    let members = [
        run(&["setrange", "chunks", "5000", "end"], 0, keystore),
        run(&["function", "load", LIBRARY], 0, keystore),
        run(&["blpop", "list", "0"], 7, keystore),
    ];
    let mut bundle = BundleBuilder::default();
    for (distance, done) in members.iter().enumerate() {
        bundle.add(distance, &done.effects(None, Reply::ENCODED_OK));
    }
    named(SECOND, Some(RequestId { session: SESSION, sequence: 4, done_below: 1 }), bundle.action())
}

/// One change in fragments.
fn series(keystore: &Keystore) -> Vec<Body<Payload>> {
    let done = run(&["set", "fragments", "a value that takes several entries"], 0, keystore);
    let effects = done.effects(None, Reply::ENCODED_OK);
    let mut pieces = Vec::new();
    for fragment in Fragment::split(effects.changes, 32) {
        let mut bytes = Vec::new();
        fragment.encode(&mut bytes);
        pieces.push((false, bytes));
    }
    let mut last = Vec::new();
    Effects { changes: &[], ..effects }.encode(&mut last);
    pieces.push((true, last));
    let parts = (0..).zip(&pieces).map(|(at, (is_last, bytes))| Part::new(at, *is_last, bytes));
    parts.map(|part| entry(SECOND, Action::Part(part.unwrap()))).collect()
}
