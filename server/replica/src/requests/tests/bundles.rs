//! Tests for bundles: the transactions of a batch share an entry, but behave as if each had its
//! own.

use super::transactions::batch;
use super::*;

#[test]
fn a_pipeline_is_one_entry_and_each_value_has_its_token() {
    let mut cluster = Cluster::with_session();
    let pipeline = "lpop q, set a 1, incr a, get a, lpush a x, set b 1";
    let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    assert_eq!(cluster.entries_of(3, pipeline, &format!("$-1 +OK :2 $1 2 {wrong} +OK")), 1);
    cluster.play(2, "gets a b\r\n").is("VALUE a 0 1 3 2 VALUE b 0 1 4 1 END");
}

#[test]
fn long_pipeline_is_split_into_several_bundles() {
    let set = format!("set k {}", "x".repeat(1000));
    let entries = Cluster::led(3).entries_of(1, &[&*set; 40].join(", "), &["+OK"; 40].join(" "));
    assert_eq!(entries, 3);
}

#[test]
fn a_flush_and_a_watch_have_their_own_indexes() {
    let mut cluster = Cluster::led(3);
    assert_eq!(
        cluster.entries_of(1, "incr a, incr a, flushdb, incr b, incr b", ":1 :2 +OK :1 :2"),
        3
    );
    cluster.command(2, "mget a b").is("*2 $-1 $1 2");
    for (first, reply) in [("incr c", 1), ("del none", 0)] {
        let replies = format!(":{reply} *2 :{} :1 +OK", cluster.last_index(1) + 1);
        assert_eq!(cluster.entries_of(1, &format!("{first}, item.watch b, set b 1"), &replies), 3);
    }
}

#[test]
fn retry_with_different_bundling_takes_effect_once() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, "session a\r\n").expect("OK\r\n");
    let mut send = |first_sequence, text| {
        let ids = WriteIds { session: 0xa, first_sequence, done_below: 1, is_retry: true };
        let answer = cluster.hand_over(1, batch(text), |batch| batch.ids = ids);
        cluster.run();
        answer
    };
    send(1, "incr n, incr n").is(":1 :2");
    send(1, "incr n, incr n, incr n, incr n").is(":1 :2 :3 :4");
    send(5, "set a 1, set b 1").is("+OK +OK");
    send(9, "del a").is(":1");
    send(5, "set a 1, set b 1, set c 1").is("+OK +OK +OK");
    cluster.command(2, "mget n a c").is("*3 $1 4 $-1 $1 1");
}

#[test]
fn a_bundle_that_the_core_refuses_is_not_executed() {
    let mut cluster = Cluster::with(3, |config| config.max_uncommitted_bytes = 1);
    cluster.elect(1);
    let answers = [(); 2].map(|()| cluster.submit(1, "incr n, incr n"));
    cluster.advance_ms(100);
    answers[0].is(":1 :2");
    answers[1].is(":3 :4");
}
