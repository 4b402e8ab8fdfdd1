//! Predicts which requests would fail if database 0 were [spread](crate::shards::Layout::is_whole).
//!
//! A request is checked as a shard would check it, against the layout of a deployment whose only
//! shard holds everything. Such a request can fail only because the database is spread.

use std::sync::LazyLock;

use bytes::Bytes;

use super::poll::Poll;
use crate::commands::draft::{ClientKind, Routing, ScriptCalls, SlotPolicy};
use crate::commands::{Access, Place, Spec, stays_in_slot};
use crate::item::Db;
use crate::settings::VACANT_LAYOUT;
use crate::shards::{Layout, Moves, Stage};
use crate::transaction::{ReplyShape, Transaction};

/// The maximum number of commands, and of keys, that a [`Conflict`] lists.
const MAX_LISTED: usize = 8;

static SPREAD: LazyLock<Layout> =
    LazyLock::new(|| Layout { moves: Moves::default(), ..VACANT_LAYOUT.next(Stage::Active) });

/// A request that would fail if database 0 were spread.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Conflict {
    /// The request's name, followed by the first distinct commands inside it.
    pub commands: Vec<&'static str>,
    /// The first distinct keys that it uses.
    pub keys: Vec<Bytes>,
}

impl Conflict {
    /// Returns the conflict of a client's `transaction`, if it has one. `calls` are the encoded
    /// [calls of its scripts](ScriptCalls), and are empty if it has not run yet.
    pub fn of(transaction: &Transaction, calls: &[u8]) -> Option<Conflict> {
        let is_watch = match Poll::from_transaction(transaction) {
            Some(Ok(Poll::Keys(poll))) if !poll.args.is_empty() => {
                let args = Vec::from_iter(poll.args.iter().map(|arg| &arg[..]));
                return Conflict::of(&transaction.with_command(&args).ok()?, &[]);
            }
            Some(Ok(Poll::Events(poll))) if poll.db == 0 && needs_watch(&poll.prefixes) => {
                let keys = poll.prefixes.into_iter().take(MAX_LISTED).collect();
                return Some(Conflict { commands: vec!["changes.poll"], keys });
            }
            Some(_) => return None,
            None => transaction.standalone_command("xread").is_some(),
        };
        let fails = match is_watch {
            true => transaction.parts().db == 0,
            false => !passes(transaction, calls),
        };
        fails.then(|| Conflict::describe(transaction, calls))
    }

    fn describe(transaction: &Transaction, calls: &[u8]) -> Conflict {
        let name = match transaction.parts().shape {
            ReplyShape::Exec => "multi",
            ReplyShape::Single | ReplyShape::Branch => transaction.name(),
        };
        let mut conflict = Conflict { commands: vec![name], keys: Vec::new() };
        let mut add = |spec: Option<&'static Spec>, place: Place<'_>| {
            let Conflict { commands, keys } = &mut conflict;
            let name = spec.map_or("watch", |spec| spec.name);
            if commands.len() < MAX_LISTED && !commands.contains(&name) {
                commands.push(name);
            }
            if let Place::Key(_, key) = place
                && keys.len() < MAX_LISTED
                && !keys.iter().any(|listed| listed == key)
            {
                keys.push(Bytes::copy_from_slice(key));
            }
            Ok::<(), std::convert::Infallible>(())
        };
        let Ok(()) = transaction.try_places(&mut add);
        for (spec, db, args) in complete_calls(calls) {
            let Ok(()) = spec.try_places(db, args.iter().copied(), |it| add(Some(spec), it));
        }
        conflict
    }
}

/// Returns whether a spread database 0 would accept the transaction and the `calls` of its scripts.
fn passes(transaction: &Transaction, calls: &[u8]) -> bool {
    if transaction.client_kind(false) == ClientKind::Tool {
        return true;
    }
    let is_lone = transaction.lone_command().is_some();
    let mut routing = Routing::new(&SPREAD, false, ClientKind::Plain);
    routing.is_lone = is_lone;
    let declared = transaction.try_places(|spec, place| {
        let place = match place {
            // A script belongs to the shard of its database, if that is whole.
            Place::Near(db @ 1..) if spec.is_some_and(|it| it.access == Access::Script) => {
                Place::Database(db)
            }
            place => on_several_shards(place),
        };
        routing.claim(place, SlotPolicy::of(spec, ClientKind::Plain, is_lone))
    });
    routing.is_lone = false;
    let parts = transaction.parts();
    declared.is_ok()
        && (parts.db != 0 || parts.commands().all(sorts_within_slot))
        && complete_calls(calls).all(|(spec, db, args)| {
            let args = args.iter().copied();
            let claim = |it| routing.claim_in_script(on_several_shards(it), SlotPolicy::Declared);
            spec.try_places(db, args.clone(), claim).is_ok() && (db != 0 || sorts_within_slot(args))
        })
}

/// Returns whether a client that polls for these `prefixes` depends on its watch. One that waits for
/// a lock watches `NAME.lock` and `NAME.queue`, and can check them at intervals instead.
fn needs_watch(prefixes: &[Bytes]) -> bool {
    match prefixes {
        [] => false,
        [lock, queue] => {
            let name = lock.strip_suffix(b".lock");
            name.is_none() || name != queue.strip_suffix(b".queue")
        }
        _ => true,
    }
}

/// Makes up for the single shard of [`SPREAD`], which unlike a real one holds all keys.
fn on_several_shards(place: Place<'_>) -> Place<'_> {
    if place == Place::Everything { Place::Contents(0) } else { place }
}

/// Returns false for a `SORT` whose patterns can name keys of other slots.
fn sorts_within_slot<'a>(args: impl Iterator<Item = &'a [u8]> + Clone) -> bool {
    !Spec::of(args.clone()).is_some_and(|spec| matches!(spec.name, "sort" | "sort_ro"))
        || stays_in_slot(&Vec::from_iter(args.map(Bytes::copy_from_slice)))
}

/// Iterates over the valid calls whose keys were recorded in full.
fn complete_calls(calls: &[u8]) -> impl Iterator<Item = (&'static Spec, Db, Vec<&[u8]>)> {
    ScriptCalls::decode(calls).filter_map(|(db, args)| {
        let spec = Spec::of(args.iter().copied()).filter(|it| it.accepts_arg_count(args.len()))?;
        let is_complete = !spec.keys_of(args.iter().copied()).any(ScriptCalls::is_abridged);
        is_complete.then_some((spec, db.into(), args))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::{Builder, Reply, ReplyEncoding};

    fn transaction(shape: ReplyShape, db: u8, lines: &str) -> Transaction {
        let mut builder = Builder::default();
        lines.split("; ").for_each(|line| builder.then(&Vec::from_iter(line.split(' '))));
        Transaction::new(builder.body(shape, db), ReplyEncoding::Resp2, 1024).unwrap()
    }

    fn conflict_of_script(script: &str, lines: &str) -> Option<Conflict> {
        let mut calls = ScriptCalls::default();
        for line in lines.split("; ") {
            calls.add(0, &Vec::from_iter(line.split(' ').map(|it| Bytes::from(it.to_owned()))));
        }
        let Reply::Array(parts) = calls.wrap_reply(Reply::Nil) else { panic!("no array") };
        let Reply::Bulk(calls) = &parts[0] else { panic!("no calls") };
        Conflict::of(&transaction(ReplyShape::Single, 0, script), calls)
    }

    #[test]
    fn commands_conflict_only_if_they_need_several_slots_at_once() {
        let conflicts = |db, line| Conflict::of(&transaction(ReplyShape::Single, db, line), &[]);
        for line in ["mget a b", "rename {a}1 {a}2", "scan 0", "flushall", "sort {a} by {a}*"] {
            assert_eq!(conflicts(0, line), None, "{line}");
        }
        for line in ["rename a b", "brpop a b 0", "sort a get w*", "xread streams changes:a $"] {
            assert!(conflicts(0, line).is_some() && conflicts(3, line).is_none(), "{line}");
        }
        for line in ["move a 0", "copy a a db 0", "swapdb 0 1"] {
            assert!(conflicts(3, line).is_some(), "{line}");
        }
    }

    #[test]
    fn transactions_conflict_if_they_leave_their_slot() {
        let conflict = |lines| Conflict::of(&transaction(ReplyShape::Exec, 0, lines), &[]);
        assert_eq!(conflict("incr {a}1; del {a}2"), None);
        for lines in ["mget a b", "dbsize", "flushall", "get a; select 1; get a"] {
            assert!(conflict(lines).is_some(), "{lines}");
        }
        let Conflict { commands, keys } = conflict("sadd a 1; lpush b 1; lpush b 2").unwrap();
        assert_eq!(commands, ["multi", "sadd", "lpush"]);
        assert_eq!(keys, ["a", "b"]);
    }

    #[test]
    fn scripts_conflict_by_the_keys_that_they_call() {
        assert_eq!(conflict_of_script("eval s 1 {a}1", "get {a}1; get {a}2"), None);
        assert_eq!(conflict_of_script("eval s 0", "time"), None);
        let long_key = format!("get {}{{a}}", "k".repeat(2000));
        assert_eq!(conflict_of_script("eval s 1 a", &long_key), None);
        for (script, calls) in
            [("eval s 1 a", "get b"), ("eval s 0", "get a"), ("eval s 0", "keys *")]
        {
            assert!(conflict_of_script(script, calls).is_some(), "{script}: {calls}");
        }
    }
}
