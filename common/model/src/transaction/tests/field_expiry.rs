//! Tests for hash fields that expire as time advances.

use collections::Collection;
use collections::types::{CollectionType, Hash};

use super::*;
use crate::transaction::{Condition, Predicate};

fn stored<'s>(store: &'s Store, key: &str) -> &'s StoredItem {
    &store.items[&(0, key.as_bytes().to_vec())]
}

#[test]
fn an_expired_field_is_hidden_from_all_commands() {
    let mut store = Store::new();
    store.play("hset h a 1 b 2 c 3 d 4 e 5; hpexpire h 10 fields 4 a b c d -> [5, [1, 1, 1, 1]]");
    store.now_ms += 10;
    store.play("hlen h; hpttl h fields 2 a e -> [5, [0, -1]]");
    store.now_ms += 1;
    store.play(
        "hlen h; hget h a; hexists h a; hstrlen h a; hmget h a e -> [1, nil, 0, 0, [nil, 5]]
         hgetall h; hkeys h; hvals h; hscan h 0 -> [[e=5], [e], [5], [0, [e, 5]]]
         hrandfield h; hrandfield h -2; hrandfield h 5 -> [e, [e, e], [e]]
         httl h fields 1 a; hpersist h fields 1 a; hdel h a -> [[-2], [-2], 0]
         hincrby h a 7; hsetnx h b 8; hset h c 9 -> [7, 1, 1]
         httl h fields 4 a b c d -> [-1, -1, -1, -2]
         hdel h a b c e; exists h -> [4, 0]",
    );
}

#[test]
fn a_hash_expires_with_its_last_field_and_keeps_its_own_expiry() {
    let mut store = Store::new();
    store.play(
        "hset h a 1 b 2; hpexpire h 10 fields 1 a; hpexpire h 20 fields 1 b -> [2, [1], [1]]",
    );
    assert_eq!(stored(&store, "h").deadline_ms, NOW_MS + 21);
    store.play(
        "pttl h; persist h; pexpire h 50 nx -> [-1, 0, 1]
         pttl h; copy h saved; hpersist saved fields 1 b; copy h short -> [50, 1, [1], 1]
         pexpire short 5 -> 1",
    );
    let deadlines = ["h", "saved", "short"].map(|key| stored(&store, key).deadline_ms - NOW_MS);
    assert_eq!(deadlines, [21, 51, 6]);
    store.now_ms += 21;
    store.play("exists h; type h; keys *; hset h a 1; pttl h -> [0, none, [saved], 1, -1]");
}

#[test]
fn watch_notices_a_field_that_has_expired() {
    let mut store = Store::new();
    store.play("hset h a 1 b 2; hpexpire h 10 fields 1 a -> [2, [1]]");
    let watch =
        Condition { db: 0, key: b"h", test: Predicate::Unchanged { since: 77, existed: true } };
    assert!(watch.holds(&store));
    store.now_ms += 11;
    assert!(!watch.holds(&store));
}

#[test]
fn prune_removes_expired_fields_within_turn_budget() {
    let mut store = Store::new();
    let fields = || (0..2000).map(|n| n.to_string());
    let begin = |line: &str| line.split(' ').map(String::from).collect::<Vec<_>>();
    store.reply(
        &[begin("hset h stays 1"), fields().flat_map(|it| [it.clone(), it]).collect()].concat(),
    );
    store.reply(&[begin("hpexpire h 10 fields 2000"), fields().collect()].concat());
    store.now_ms += 11;
    let hlen = store.run(&store.transaction(ReplyShape::Single, &[&["hlen", "h"]]));
    assert!(hlen.reply == Reply::Integer(1) && hlen.work_bytes < 16 * 1024);
    let hkeys = store.transaction(ReplyShape::Single, &[&["hkeys", "h"]]);
    assert!(hkeys.run(&store, &mut Lines, Budget::TURN).is_unfinished);
    let prune = store.transaction(ReplyShape::Single, &[&["hash.prune", "h"]]);
    let mut steps = 0;
    while stored(&store, "h").field_deadlines().is_some() {
        assert!(store.run(&prune).work_bytes <= Budget::TURN.work_bytes);
        steps += 1;
    }
    assert_eq!((steps, stored(&store, "h").tree.as_ref().unwrap().len()), (8, 1));
}

#[test]
fn field_expiry_matches_reference_model() {
    let mut store = Store::new();
    // The reference model holds each field's value and the last millisecond during which the field
    // exists.
    let mut twin: BTreeMap<String, (u64, Option<u64>)> = BTreeMap::new();
    for _ in 0..4000 {
        store.now_ms += store.random() % 3;
        let now_ms = store.now_ms;
        twin.retain(|_, (_, last_ms)| last_ms.is_none_or(|last_ms| last_ms >= now_ms));
        let field = (store.random() % 6).to_string();
        let number = 1 + store.random() % 30;
        let line = match store.random() % 9 {
            0 => {
                twin.insert(field.clone(), (number, None));
                format!("hset h {field} {number}")
            }
            1 | 2 => {
                twin.entry(field.clone()).or_default().0 += number;
                format!("hincrby h {field} {number}")
            }
            3 => {
                twin.remove(&field);
                format!("hdel h {field}")
            }
            4 => {
                twin.entry(field.clone()).and_modify(|(_, last_ms)| *last_ms = None);
                format!("hpersist h fields 1 {field}")
            }
            5 => "hash.prune h".to_owned(),
            _ => {
                twin.entry(field.clone()).and_modify(|it| it.1 = Some(now_ms + number));
                format!("hpexpire h {number} fields 1 {field}")
            }
        };
        store.ask(&line);
        let found = twin.get(&field);
        let value = found.map_or("nil".to_owned(), |(value, _)| value.to_string());
        let last_ms = found.map_or(-2, |(_, last_ms)| last_ms.map_or(-1, u64::cast_signed));
        let len = twin.len();
        let exists = u8::from(!twin.is_empty());
        store.play(&format!(
            "hlen h; exists h; hget h {field}; hpexpiretime h fields 1 {field} -> \
             [{len}, {exists}, {value}, [{last_ms}]]"
        ));
    }
}

#[test]
fn packed_hash_omits_field_deadlines() {
    let mut store = Store::new();
    store.play("hset h field value; hexpire h 10 fields 1 field -> [1, [1]]");
    let hash = Hash::of(Collection::from_item(b"", stored(&store, "h").tree.as_ref()));
    assert_eq!(hash.to_packed(), b"\x05field\x05value");
    assert!((11..=12).contains(&hash.packed_bytes()));
}

#[test]
fn hsetex_and_hgetex_treat_expired_fields_as_missing() {
    let mut store = Store::new();
    store.play(
        "hsetex h px 10 fields 3 a 1 b 2 c 3; hsetex h fields 1 d 4 px 50 fnx -> [1, 1]
         hgetex h fields 1 c px 20; hpttl h fields 3 a c d -> [[3], [10, 20, 50]]",
    );
    store.now_ms += 11;
    store.play(
        "hgetex h persist fields 2 a c; hgetdel h fields 1 a -> [[nil, 3], [nil]]
         hsetex h fxx fields 2 c 5 a 5; hsetex h keepttl fields 2 b 6 d 6 -> [0, 1]
         hpttl h fields 4 a b c d; hmget h b c d -> [[-2, -1, -1, 39], [6, 3, 6]]
         hgetdel h fields 3 b c d; exists h -> [[6, 3, 6], 0]",
    );
}
