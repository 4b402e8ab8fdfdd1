//! Tests that transactions see earlier proposals, keep their order, and take effect once with their
//! complete reply.

use model::transaction::{Builder, ReplyEncoding, ReplyShape, Transaction};
use state::keystore::{KeystoreLimits, sessions};

use super::*;

/// Builds one transaction for each comma-separated part of `text`. Semicolons separate the commands
/// of an `EXEC`.
pub(super) fn batch(text: &str) -> Vec<Request> {
    let transaction = |text: &str| {
        let mut builder = Builder::default();
        text.split("; ").for_each(|it| builder.then(&it.split(' ').collect::<Vec<_>>()));
        let body =
            builder.body(if text.contains(';') { ReplyShape::Exec } else { ReplyShape::Single }, 0);
        Transaction::new(body, ReplyEncoding::Resp2, DEFAULT_MAX_VALUE_BYTES).unwrap()
    };
    text.split(", ").map(transaction).map(Request::Transaction).collect()
}

impl Cluster {
    pub(super) fn submit(&mut self, id: u64, text: &str) -> Answer {
        self.hand_over(id, batch(text), |_| {})
    }

    pub(super) fn command(&mut self, id: u64, text: &str) -> Answer {
        self.play_requests(id, batch(text))
    }
}

impl Answer {
    /// Like [`Answer::expect`], but with a space in place of each line ending.
    #[track_caller]
    pub(super) fn is(&self, lines: &str) {
        assert_eq!(self.text().map(|text| text.replace("\r\n", " ")), Some(format!("{lines} ")));
    }

    pub(super) fn left(&self) -> usize {
        self.0.lock().unwrap()[0].rest.requests.len()
    }
}

#[test]
fn a_transaction_sees_the_writes_that_are_not_applied_yet() {
    let mut cluster = Cluster::led(3);
    let first = cluster.ask(1, &[&set("n", "10"), "incr n 5\r\n"].concat());
    let second = cluster.submit(1, "incr n, get n, incr n; set other 1");
    let third = cluster.ask(1, "flush_all\r\n");
    let fourth = cluster.submit(1, "incr n; dbsize");
    cluster.run();
    first.expect("STORED\r\n15\r\n");
    second.is(":16 $2 16 *2 :17 +OK");
    third.expect("OK\r\n");
    fourth.is("*2 :1 :1");
    cluster.play(2, "get n other\r\n").expect(&hit("n", "1"));
}

#[test]
fn the_revision_of_a_watch_is_before_the_next_write_of_its_batch() {
    let mut cluster = Cluster::led(3);
    let alone = cluster.command(1, "item.watch k").text().unwrap();
    cluster.command(1, "item.watch k, set k 1").expect(&format!("{alone}+OK\r\n"));
}

#[test]
fn item_made_a_lock_survives_flush_in_same_transaction() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("a.lock", &model::item::lock_value("me", 1)));
    cluster.command(1, "expire a.lock 50; flushdb; exists a.lock").is("*3 :1 +OK :1");
    cluster.command(2, "ttl a.lock").is(":50");
}

#[test]
fn reads_need_no_entry() {
    let mut cluster = Cluster::led(3);
    cluster.command(3, "hset h a 1").is(":1");
    let before = cluster.last_index(1);
    cluster.command(3, "hget h a, exists h; ttl h, scan 0").is("$1 1 *2 :1 :-1 *2 $1 0 *1 $1 h");
    assert_eq!(cluster.last_index(1), before);
}

#[test]
fn a_failover_repeats_all_replies_also_those_of_reads() {
    let mut cluster = Cluster::led(3);
    cluster.command(3, "set n 0").is("+OK");
    cluster.hold(Kind::Reply);
    let answer = cluster.command(3, "get n, incr n; getset n 7, get n, incr n, get n");
    answer.expect_none();
    cluster.isolate(1);
    cluster.release(0);
    cluster.break_link(3, 1);
    cluster.elect(2);
    answer.is("$1 0 *2 :1 $1 1 $1 7 :8 $1 8");
    cluster.command(2, "incr n").is(":9");
}

#[test]
fn transactions_see_that_an_uncommitted_write_was_skipped() {
    let mut cluster = Cluster::led(3);
    for id in 1..=3 {
        let limits = sessions::Limits { sessions: 1, eviction_grace_us: 0, ..Default::default() };
        cluster.driver(id).local.keystore.limit_sessions(limits);
    }
    cluster.play(1, &["session a\r\n", &set("n", "0")].concat()).expect("OK\r\nSTORED\r\n");
    // The forwarder's session evicts the client's session.
    let open = vec![cluster::forward::open_session(0xb)];
    let from =
        crate::requests::ForwardId { from: crate::requests::Forwarder::LoadBalancer(1), number: 1 };
    let now = cluster.now();
    cluster.driver(1).handle_forwarded(
        now,
        from,
        WriteIds::default(),
        frontend::Batch::detached(open),
    );
    let skipped = cluster.ask(1, "incr n 100 @a.1.1\r\n");
    let answer = cluster.submit(1, "incr n, set n 50, incr n");
    cluster.run();
    skipped.expect("SERVER_ERROR session unknown, not executed\r\n");
    answer.is(":1 +OK :51");
    cluster.command(2, "get n").is("$2 51");
}

#[test]
fn memory_limit_refuses_transactions_atomically() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, "set a 1").is("+OK");
    let limit = 2 * cluster.driver(1).local.keystore.memory_bytes();
    cluster
        .driver(1)
        .keystore_mut()
        .set_limits(KeystoreLimits { memory_bytes: Some(limit), ..KeystoreLimits::default() });
    let full = "-OOM command not allowed when used memory > 'maxmemory'.";
    cluster.command(3, "set a 2; set b 2; set c 2, mget a b").is(&format!("{full} *2 $1 1 $-1"));
    cluster.command(3, "set b 2, set c 2").is(&format!("+OK {full}"));
    cluster.command(3, "del a; set c 3").is("*2 :1 +OK");
    // Only the first of these transactions frees the memory of `b`.
    let answer = cluster.command(3, "del b; set d 4, del b; set e 5");
    answer.is(&format!("*2 :1 +OK {full}"));
}

#[test]
fn a_small_change_of_a_large_item_is_a_small_entry() {
    let mut cluster = Cluster::led(1);
    let large = "x".repeat(100_000);
    cluster.command(1, &format!("hset h a {large} n 1 z {large}")).is(":3");
    cluster.command(1, "hincrby h n 99").is(":100");
    let entry = cluster.driver(1).node().newest_command().unwrap().0.len();
    assert!(entry < 300, "{entry} bytes");
    cluster.command(1, "hget h n, hstrlen h a, hstrlen h z").is("$3 100 :100000 :100000");
}

#[test]
fn large_replies_are_sent_in_parts() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, &format!("set k {}", "x".repeat(600_000))).is("+OK");
    // Both commands are forwarded to the leader.
    for command in ["get k; scan 0", "getex k ex 100"] {
        let answer = cluster.command(3, &[command; 40].join(", "));
        assert_eq!((answer.text().unwrap().len() / 600_000, answer.left()), (2, 38), "{command}");
    }
}

#[test]
fn costly_transactions_take_turns_with_other_work() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, "setrange k 999999 x").is(":1000000");
    cluster.slow_transactions();
    let long = "bitpos k 1; bitpos k 1; bitpos k 1; incr n";
    let answers = [(); 20].map(|()| cluster.submit(1, long));
    let other = cluster.play(1, &set("other", "1"));
    other.expect("STORED\r\n");
    let answered = || answers.iter().filter(|answer| answer.text().is_some()).count();
    assert!((1..10).contains(&answered()), "{}", answered());
    cluster.advance_ms(500);
    assert!(answers.iter().all(|answer| answer.text().unwrap().starts_with("*4\r\n")));
}

#[test]
fn long_reads_do_not_starve_writes() {
    let mut cluster = Cluster::led(1);
    let long = format!("exists{}", " k".repeat(60_000));
    cluster.command(1, &long);
    let write = cluster.command(1, "set k v");
    for _ in 0..10 {
        cluster.command(1, &long);
        cluster.advance_ms(10);
    }
    write.is("+OK");
}

#[test]
fn a_read_misses_what_has_expired_in_any_database() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, "select 5; set k v px 100").is("*2 +OK +OK");
    cluster.advance_ms(100);
    cluster.command(3, "select 5; pttl k").is("*2 +OK :0");
    cluster.advance_ms(10);
    cluster.command(3, "select 5; get k").is("*2 +OK $-1");
}
