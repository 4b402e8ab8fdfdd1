//! Tests for blocking pops with delivery tags, their acknowledgement and requeueing, and `INDOUBT`.

use super::*;
use crate::commands::IN_DOUBT_AFTER;
use crate::commands::acl::{Renames, User};
use crate::request::settlements::Settlements;

impl Store {
    fn pop(&mut self, tag: u64, line: &str) -> String {
        let words: Vec<_> = line.split(' ').collect();
        let pop =
            Transaction { delivery_tag: tag, ..self.transaction(ReplyShape::Single, &[&words]) };
        show(&self.run(&pop).reply)
    }

    fn settle(&mut self, acked: &[u64], requeued: &[u64]) -> String {
        let settlements = Settlements { acked: acked.into(), requeued: requeued.into() };
        show(&self.run(&settlements.transaction()).reply)
    }

    fn wait_for_doubt(&mut self) {
        self.now_ms += IN_DOUBT_AFTER.as_millis() as u64;
    }
}

#[test]
fn requeue_undoes_each_kind_of_pop_once() {
    const STATE: &str = "lrange l 0 -1; zrange z 0 -1 withscores; pttl l; pttl z";
    for line in [
        "blpop none l 0",
        "BRPOP l 0",
        "blmpop 0 2 none l LEFT count 2",
        "blmpop 0 1 l right count 9",
        "bzpopmin z 0",
        "bzpopmax z 0",
        "bzmpop 0 1 z max count 9",
    ] {
        let mut store = Store::new();
        store.ask("rpush l a b c; zadd z -inf a 0.1 b 1e300 c; expire l 50; expire z 70");
        let before = store.ask(STATE);
        let untagged = store.clone().ask(line);
        assert_eq!(store.pop(7, line), untagged);
        assert_ne!(store.ask(STATE), before, "{line}");
        assert_eq!(store.settle(&[], &[7, 7]), "1", "{line}");
        assert_eq!(store.items.len(), 2, "nothing else is left");
        assert_eq!(store.settle(&[], &[7]), "0", "{line}");
        assert_eq!(store.ask(STATE), before, "{line}");
    }
}

#[test]
fn pop_arriving_after_its_requeue_takes_nothing() {
    let mut store = Store::new();
    store.ask("rpush l a b");
    assert_eq!(store.settle(&[], &[7]), "0");
    store.wait_for_doubt();
    assert_eq!(store.pop(7, "blpop l 0"), store.pop(6, "blpop none 0"));
    assert_eq!(store.pop(8, "blpop l 0"), "[l, a]");
    store.now_ms += 3_600_000;
    assert_eq!(store.settle(&[8], &[]), "1");
    assert_eq!(store.items.len(), 1, "the tag is forgotten");
}

#[test]
fn first_settlement_wins_and_requeue_restores_list_order() {
    let mut store = Store::new();
    store.ask("rpush l a b c d");
    (1..=3).for_each(|tag| drop(store.pop(tag, "blpop l 0")));
    assert_eq!([store.settle(&[2], &[1, 3]), store.settle(&[1], &[2])], ["3", "0"]);
    store.play("lrange l 0 -1 -> [a, c, d]");
}

#[test]
fn pop_keeps_no_record_if_nothing_can_be_lost() {
    let mut store = Store::new();
    store.ask("rpush l a b; set s x");
    for line in ["blpop none 0", "blpop s 0", "blmove l m left left 0"] {
        store.pop(1, line);
    }
    assert_eq!(store.items.len(), 3);
}

#[test]
fn requeue_does_not_overwrite_newer_data() {
    let mut store = Store::new();
    store.ask("rpush l a; zadd z 1 m; rpush short x; pexpire short 5");
    for (tag, line) in (1..).zip(["blpop l 0", "bzpopmin z 0", "blpop short 0"]) {
        store.pop(tag, line);
    }
    store.ask("set l text; zadd z 2 m");
    store.wait_for_doubt();
    assert_eq!(store.settle(&[], &[1, 2, 3]), "2");
    store.play(
        "get l; zscore z m; exists short; indoubt count -> [text, 2, 0, 1]
         del l; indoubt return l; lrange l 0 -1 -> [1, 1, [a]]",
    );
}

#[test]
fn indoubt_lists_returns_and_drops_pops_within_user_prefix() {
    let mut store = Store::new();
    store.ask("rpush shop/a 1 2; rpush mail 3; zadd shop/z 1.5 m");
    for (tag, line) in (1..).zip(["blpop shop/a 0", "blpop mail 0", "bzpopmin shop/z 0"]) {
        store.pop(tag, line);
    }
    store.play("indoubt count; indoubt return *; indoubt drop * -> [0, 0, 0]");
    store.wait_for_doubt();
    store.pop(4, "blpop shop/a 0");
    store.play(
        "indoubt count; indoubt count shop/* -> [3, 2]
         indoubt list *z -> [[0000000000000003, 0, shop/z, 10000, [m, 1.5]]]
         indoubt list a b -> ERR syntax error",
    );
    store.scope.prefix = "shop/".into();
    store.play("indoubt count; indoubt drop *z; indoubt return * -> [2, 1, 1]");
    store.scope.prefix.clear();
    store.play(
        "lrange shop/a 0 -1; exists shop/z; indoubt count -> [[1], 0, 1]
         select 1; flushdb; indoubt count -> [OK, OK, 1]
         flushall; indoubt count -> [OK, 0]",
    );
    assert!(store.items.is_empty());
}

#[test]
fn indoubt_needs_read_permission_to_list_and_write_permission_to_settle() {
    let mut store = Store::new();
    for (tag, key) in (1..).zip(["own", "shared", "secret"]) {
        store.ask(&format!("rpush {key} a"));
        store.pop(tag, &format!("blpop {key} 0"));
    }
    store.wait_for_doubt();
    let rules = ["+@all", "~own", "%R~shared"].into_iter().map(str::as_bytes);
    store.scope =
        User::new(false).with_rules(rules, false).unwrap().scope(b"u", &Renames::default());
    store.play(
        "indoubt count; indoubt list secret; indoubt return *; indoubt drop * -> [2, [], 1, 0]",
    );
}

#[test]
fn requeue_follows_list_across_swapdb() {
    let mut store = Store::new();
    store.ask("rpush l a b");
    store.pop(7, "blpop l 0");
    store.play("swapdb 3 0 -> OK");
    assert_eq!(store.settle(&[], &[7]), "1");
    store.play("exists l; select 3; lrange l 0 -1 -> [0, OK, [a, b]]");
}
