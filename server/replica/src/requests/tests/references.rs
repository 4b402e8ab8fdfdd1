//! Tests that a reply containing the old value of a changed key is logged as a reference instead of
//! a copy.

use cluster::forward::WriteIds;
use state::keystore::sessions::Sessions;

use super::transactions::batch;
use super::*;

/// Runs these commands, and returns their replies and the total size of their entries.
fn run(cluster: &mut Cluster, id: u64, text: &str) -> (String, usize) {
    let before = cluster.last_index(1);
    let replies = cluster.command(id, text).text().unwrap();
    (replies, cluster.driver(1).local.node.commands_after(before).map(|it| it.0.len()).sum())
}

#[test]
fn the_old_string_stays_out_of_the_log_in_each_of_its_forms() {
    let mut cluster = Cluster::led(3);
    for (id, length) in [(1, 600), (3, 600), (1, 100_000), (3, 100_000)] {
        let value = "0123456789".repeat(length / 10);
        let bulk = format!("${length}\r\n{value}\r\n");
        for making in ["get none", "expire k 999", "setrange k 1 1"] {
            for (text, expected) in [
                ("getdel k", bulk.clone()),
                ("getset k new", bulk.clone()),
                ("getex k ex 9, set k new get", bulk.repeat(2)),
                ("exists k; get k; del k", format!("*3\r\n:1\r\n{bulk}:1\r\n")),
                ("get k; setrange k 0 x", format!("*2\r\n{bulk}:{length}\r\n")),
            ] {
                run(&mut cluster, id, &format!("set k {value}, {making}"));
                let (replies, logged) = run(&mut cluster, id, text);
                assert!(replies == expected && logged < 500, "{making}, {text}: {logged}");
            }
        }
    }
}

#[test]
fn a_reply_has_the_string_that_its_command_has_seen() {
    let mut cluster = Cluster::led(3);
    let [a, b] = ["a", "b"].map(|letter| letter.repeat(600));
    for (text, expected) in [
        (format!("getset k {b}, getset k {a}, getdel k"), format!("$600 {a} $600 {b} $600 {a}")),
        (format!("set k {b}; getdel k"), format!("*2 +OK $600 {b}")),
        ("get k; getdel k".to_owned(), format!("*2 $600 {a} $600 {a}")),
        ("get k; flushdb; set k 1".to_owned(), format!("*3 $600 {a} +OK +OK")),
    ] {
        cluster.command(2, &format!("set k {a}")).is("+OK");
        cluster.command(2, &text).is(&expected);
    }
}

#[test]
fn a_repeat_gets_the_deleted_string_also_after_a_checkpoint() {
    let mut cluster = Cluster::led(3);
    let value = "v".repeat(600);
    cluster.command(1, &format!("set k {value}")).is("+OK");
    cluster.play(1, "session a\r\n").expect("OK\r\n");
    for is_retry in [false, true] {
        let ids = WriteIds { session: 0xa, first_sequence: 1, done_below: 1, is_retry };
        let answer = cluster.hand_over(1, batch("getdel k"), |batch| batch.ids = ids);
        cluster.advance_ms(200);
        answer.is(&format!("$600 {value}"));
    }
    let mut saved = Vec::new();
    cluster.driver(2).keystore().sessions().encode(&mut saved);
    assert_eq!(Sessions::decode(&saved).as_ref(), Some(cluster.driver(1).keystore().sessions()));
}

#[test]
fn gets_between_writes_are_proposed_at_once_without_their_strings() {
    let mut cluster = Cluster::led(3);
    for (id, length) in [(1, 600), (3, 600), (1, 40_000), (3, 70_000)] {
        let [a, b] = ["a", "b"].map(|letter| letter.repeat(length));
        run(&mut cluster, id, &format!("set a {a}, set b {b}"));
        let text = "get a, expire b 99, get b, expire a 99, ".repeat(3) + "del a b";
        let (replies, logged) = run(&mut cluster, id, &text);
        let expected = format!("${length}\r\n{a}\r\n:1\r\n${length}\r\n{b}\r\n:1\r\n").repeat(3);
        assert!(replies == expected + ":2\r\n" && logged < 1000, "{length}: {logged}");
    }
}

#[test]
fn changes_at_both_ends_log_little_around_encoding_thresholds() {
    let mut cluster = Cluster::led(1);
    for size in [30, 128, 129, 500, 512, 513] {
        let value = "v".repeat(56);
        for (making, change) in [
            (format!("hset k f# {value}"), format!("hset k f1 a f{size} b")),
            (format!("rpush k #{value}"), "lset k 0 a; lset k -1 b".to_owned()),
            (format!("zadd k # #{value}"), format!("zadd k 999 1{value}")),
            (format!("sadd k #{value}"), format!("srem k 1{value} {size}{value}")),
            ("sadd k #000000".to_owned(), "sadd k 1 999000000".to_owned()),
        ] {
            let (command, element) = making.split_once(" k").unwrap();
            let all: String = (1..=size).map(|it| element.replace('#', &it.to_string())).collect();
            cluster.command(1, &format!("del k, {command} k{all}"));
            cluster.advance_ms(200);
            let logged = run(&mut cluster, 1, &change).1;
            // A set that outgrows its encoding is logged again in full.
            let grows = change.starts_with("sadd") && size == 512;
            assert!(logged < 700 || grows, "{size}, {change}: {logged}");
        }
    }
}

#[test]
fn reference_encoding_is_stable() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, "setrange k 999 x").is(":1000");
    let before = cluster.last_index(1);
    cluster.command(1, "getdel k");
    let entry = cluster.driver(1).local.node.commands_after(before).last().unwrap().0.clone();
    assert!(entry.ends_with(b"\x08\xff\x03\0\0\0\x06\xe8\x07\0\0\x01k"), "{entry:?}");
}
