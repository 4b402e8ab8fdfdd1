//! Tests for `SWAPDB` on databases that are large enough to be swapped by exchanging their numbers.

use std::collections::BTreeMap;

use model::item::lock_value;
use model::request::poll::TooOld;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// The number of keys that makes a database large.
const FILLING: usize = 101;

/// Returns a cluster in which these databases are large.
fn filled(databases: &[u8]) -> Cluster {
    let mut cluster = Cluster::led(3);
    let pairs = Vec::from_iter((0..FILLING).map(|n| format!("filling{n} 1"))).join(" ");
    for db in databases {
        cluster.command(1, &format!("select {db}; mset {pairs}")).is("*2 +OK +OK");
    }
    cluster
}

impl Cluster {
    fn take_lock(&mut self) {
        let value = lock_value("me", 7);
        self.play(1, &format!("set k.lock 0 9000 {}\r\n{value}\r\n", value.len())).is("STORED");
    }
}

/// A model of three databases: the length of each string, and the number of filler keys.
struct Model([(BTreeMap<u8, usize>, usize); 3]);

impl Model {
    /// Runs a random command on the model of `db`, assuming that database 0 holds a lock. Returns
    /// the command and its expected reply.
    fn step(&mut self, db: usize, random: &mut StdRng) -> (String, String) {
        let key = random.random_range(0..3);
        let other = (db + random.random_range(1..3)) % 3;
        let [(strings, filling), (others, _)] = self.0.get_disjoint_mut([db, other]).unwrap();
        let has_lock = usize::from(db == 0);
        let (command, number) = match random.random_range(0..60) {
            0 => {
                self.0[db] = Default::default();
                return ("flushdb".to_owned(), "+OK".to_owned());
            }
            1..13 => {
                self.0.swap(db, other);
                return (format!("swapdb {db} {other}"), "+OK".to_owned());
            }
            13..16 => {
                let reply = ["*0", "*1 $6 k.lock"][has_lock];
                return ("keys *.lock".to_owned(), reply.to_owned());
            }
            16..20 => ("dbsize".to_owned(), strings.len() + *filling + has_lock),
            20..23 => ("exists k.lock".to_owned(), has_lock),
            23..27 => (format!("del {key}"), strings.remove(&key).iter().len()),
            27..32 => (format!("expire {key} 9000"), strings.get(&key).iter().len()),
            32..40 => {
                let moved = if others.contains_key(&key) { None } else { strings.remove(&key) };
                others.extend(moved.map(|length| (key, length)));
                (format!("move {key} {other}"), moved.iter().len())
            }
            // Strings become trees after a few appends.
            _ => {
                let length = strings.entry(key).or_default();
                let more = random.random_range(1..3000);
                *length += more;
                (format!("append {key} {}", "x".repeat(more)), *length)
            }
        };
        (command, format!(":{number}"))
    }
}

#[test]
fn commands_see_the_swaps_of_their_own_transaction_and_of_unapplied_ones() {
    for seed in 0..20 {
        let mut cluster = filled(&[0, 1, 2]);
        let random = &mut StdRng::seed_from_u64(seed);
        let mut model = Model(std::array::from_fn(|_| (BTreeMap::new(), FILLING)));
        cluster.take_lock();
        let lock = cluster.play(1, "gets k.lock\r\n").text();
        for _ in 0..20 {
            let mut answers = Vec::new();
            for _ in 0..2 {
                // Start with a write, because a read-only transaction may overtake another client's
                // transaction.
                let mut commands = vec!["del none".to_owned()];
                let mut replies = vec![":0".to_owned()];
                for _ in 0..random.random_range(1..6) {
                    let db = random.random_range(0..3);
                    let (command, reply) = model.step(db, random);
                    commands.extend([format!("select {db}"), command]);
                    replies.extend(["+OK".to_owned(), reply]);
                }
                let expected = format!("*{} {}", replies.len(), replies.join(" "));
                answers.push((cluster.submit(1, &commands.join("; ")), expected));
            }
            cluster.advance_ms(50);
            answers.iter().for_each(|(answer, expected)| answer.is(expected));
        }
        assert_eq!(cluster.play(2, "gets k.lock\r\n").text(), lock);
    }
}

#[test]
fn a_swap_neither_replaces_nor_moves_a_lock() {
    let mut cluster = filled(&[1]);
    cluster.take_lock();
    for (text, error) in [
        ("select 1; set k.lock 1; swapdb 0 1", "-STORELIMIT a lock"),
        ("select 2; set k.lock 1; swapdb 0 1; swapdb 0 2", "-STORELIMIT a lock"),
        ("persist k.lock; swapdb 0 1", "-STORELIMIT the transaction changes a lock"),
        ("copy k.lock new.lock; swapdb 0 1", "-STORELIMIT the transaction changes a lock"),
    ] {
        assert!(cluster.command(1, text).text().unwrap().starts_with(error), "{text}");
        cluster.command(1, "dbsize").is(":1");
    }
    cluster.command(1, "copy k.lock new.lock db 1, swapdb 0 1").is(":1 +OK");
    cluster.command(1, "flushdb, dbsize; set k 1").is("+OK *2 :2 +OK");
    cluster.command(2, "exists k.lock new.lock").is(":2");
}

#[test]
fn memcacheds_clients_see_the_database_that_has_the_number_0() {
    let mut cluster = filled(&[1]);
    cluster.command(1, "mset a/old 1 b 1; select 1; mset a/new 2 b 2").is("*3 +OK +OK +OK");
    let list = |cluster: &mut Cluster| {
        let answer = cluster.ask(1, "ml a/\r\n");
        cluster.advance_ms(200);
        ["a/old", "a/new"].map(|key| answer.text().unwrap().contains(key))
    };
    assert_eq!(list(&mut cluster), [true, false]);
    cluster.ask(1, "mx b\r\n");
    cluster.submit(1, "swapdb 0 1");
    cluster.play(1, "incr b 5\r\n").is("7");
    cluster.play(2, "get a/old a/new\r\n").expect(&hit("a/new", "2"));
    assert_eq!(list(&mut cluster), [false, true]);
    cluster.play(1, "flush_all\r\n").is("OK");
    cluster.command(3, "dbsize; select 1; keys *").is("*3 :0 +OK *1 $5 a/old");
}

#[test]
fn only_the_watchers_of_the_two_databases_must_list_again() {
    let mut cluster = filled(&[1]);
    let place = cluster.place();
    let answer = cluster.poll(2, &["k"], place);
    cluster.command(1, "swapdb 1 2; set k 1; select 2; set k2 1 px 500");
    cluster.pass_ms(1);
    answer.tells(&["set k"]);

    let answer = cluster.poll(2, &["k"], answer.polled().through);
    cluster.command(1, "swapdb 0 2").is("+OK");
    cluster.pass_ms(1);
    let TooOld { oldest } = TooOld::from_reply(&answer.reply()).unwrap();
    cluster.advance_ms(700);
    cluster.poll(3, &["k"], oldest).tells(&["expire k2"]);
}
