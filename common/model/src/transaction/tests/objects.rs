//! Tests for commands that work on items of any type, covering trees and users with a prefix.

use std::collections::BTreeSet;

use super::*;

/// Returns a store with two large hashes, `a` and `b`.
fn with_trees() -> Store {
    let mut store = Store::new();
    for (key, fields) in [("a", 700), ("b", 800)] {
        let pairs = (0..fields).flat_map(|n| [n.to_string(), key.to_owned()]);
        store.reply(&["hset", key].map(String::from).into_iter().chain(pairs).collect::<Vec<_>>());
    }
    store
}

/// Runs a `MULTI`, and returns the number of holds in its effects and the encoded length of its
/// changes.
fn logged(store: &mut Store, line: &str) -> (usize, usize) {
    let commands: Vec<Vec<_>> = line.split("; ").map(|it| it.split(' ').collect()).collect();
    let commands: Vec<_> = commands.iter().map(Vec::as_slice).collect();
    let done = store.run(&store.transaction(ReplyShape::Exec, &commands));
    let effects = done.effects(None, &[]);
    (effects.iter().filter(|it| it.edit == Edit::Hold).count(), effects.changes.len())
}

#[test]
fn moving_a_tree_logs_a_hold_instead_of_its_contents() {
    for (line, holds, check) in [
        ("rename a c", 1, "exists a; hlen c -> [0, 700]"),
        ("rename a b", 1, "exists a; hlen b -> [0, 700]"),
        ("copy a c; hdel c 1; hset a x y", 1, "hlen a; hlen c -> [701, 699]"),
        ("copy a c; copy a d", 2, "hlen a; hlen c; hlen d -> [700, 700, 700]"),
        ("move a 3", 1, "exists a; select 3; hlen a -> [0, OK, 700]"),
        ("rename a c; rename b a; rename c b", 2, "hlen a; hlen b; exists c -> [800, 700, 0]"),
        ("rename a c; rename c a", 0, "hlen a; exists c -> [700, 0]"),
        ("select 1; flushdb; select 0; move a 1", 1, "select 1; hlen a -> [OK, 700]"),
        ("move a 1; flushdb", 1, "dbsize; select 1; hlen a -> [0, OK, 700]"),
        ("move a 1; flushdb; select 1; move a 0", 1, "dbsize; hlen a -> [1, 700]"),
        ("swapdb 0 1", 2, "dbsize; select 1; hlen a; hlen b -> [0, OK, 700, 800]"),
        ("swapdb 0 1; swapdb 1 0", 2, "hlen a; hlen b; select 1; dbsize -> [700, 800, OK, 0]"),
        ("move a 1; rename b a; swapdb 0 1", 2, "hlen a; select 1; hlen a -> [700, OK, 800]"),
        ("rename a c; flushdb", 0, "dbsize -> 0"),
    ] {
        let mut store = with_trees();
        let (held, bytes) = logged(&mut store, line);
        assert!(held == holds && bytes < 100, "{line}: {held} holds, {bytes} bytes");
        store.play(check);
    }
}

#[test]
fn move_keeps_the_expiry_and_replaces_nothing() {
    Store::new().play(
        "set a 1 px 70; move a 1; set a 2; move a 1; get a -> [OK, 1, OK, 0, 2]
         select 1; get a; pttl a -> [OK, 1, 70]",
    );
}

#[test]
fn randomkey_picks_among_the_keys_of_the_user() {
    let mut store = Store::new();
    store.play("randomkey; set new 1; randomkey; del new; randomkey -> [nil, OK, new, 1, nil]");
    (0..1200).for_each(|n| _ = store.ask(&format!("set other:{n} 1")));
    store.play("mset own:1 1 own:2 1 own:3 1 -> OK");
    store.scope.prefix = "own:".into();
    let picked: BTreeSet<_> = (0..30).map(|_| store.ask("randomkey")).collect();
    assert_eq!(Vec::from_iter(picked), ["own:1", "own:2", "own:3"]);
    store.play("del own:1 own:2 own:3; randomkey -> [3, nil]");
}

#[test]
fn object_and_memory_report_item_representation() {
    with_trees().play(
        "hset small f v; object encoding small; object encoding a -> [1, listpack, hashtable]
         set s 12; object encoding s; append s x; object encoding s -> [OK, int, 3, embstr]
         object refcount s; object idletime s; object freq none -> [1, 0, nil]
         memory usage s samples 0; memory usage none -> [32, nil]
         memory usage a -> 8627",
    );
}

#[test]
fn a_swap_of_large_databases_logs_none_of_their_items() {
    let mut store = with_trees();
    store.reply(&["set", "c", &"x".repeat(1 << 20)]);
    let item = store.get(0, b"c").unwrap();
    store.items.extend((0..1280).map(|n| ((1, n.to_string().into_bytes()), item.clone())));
    let done = store.run(&store.transaction(ReplyShape::Single, &[&["swapdb", "0", "1"]]));
    let swap = b"\x07\x11\0\x10\x01\0\x02\x03\x04\x05\x06\x07\x08\t\n\x0b\x0c\r\x0e\x0f";
    assert_eq!(done.effects(None, &[]).changes, swap);
    store.play("dbsize; select 1; hlen a -> [1280, OK, 700]");
}
