//! Tests for batches with writes on the leader.

use super::*;

#[test]
fn writes_of_a_batch_become_consecutive_entries_answered_in_order() {
    let mut cluster = Cluster::led(1);
    let before = cluster.last_index(1);
    let batch = [&set("a", "1"), "delete nobody\r\n", "incr a 4\r\n", "decr a 2\r\n"].concat();
    cluster.play(1, &batch).expect("STORED\r\nNOT_FOUND\r\n5\r\n3\r\n");
    assert_eq!(cluster.last_index(1), before + 4);
}

#[test]
fn batches_of_one_turn_keep_their_own_replies() {
    let mut cluster = Cluster::led(3);
    let first = cluster.ask(1, &[&set("n", "1"), "incr n 1\r\n"].concat());
    let second = cluster.ask(1, "incr n 1\r\nget n\r\n");
    cluster.run();
    first.expect("STORED\r\n2\r\n");
    second.expect(&["3\r\n", &hit("n", "3")].concat());
}

#[test]
fn a_write_is_not_answered_before_a_majority_has_it() {
    let mut cluster = Cluster::led(3);
    cluster.slow_disk(2);
    cluster.slow_disk(3);
    let answer = cluster.play(1, &set("k", "v"));
    answer.expect_none();
    cluster.sync(3);
    answer.expect("STORED\r\n");
}

#[test]
fn reads_between_writes_see_exactly_the_writes_before_them() {
    let mut cluster = Cluster::led(1);
    let batch = ["get k\r\n", &set("k", "1"), "get k\r\n", &set("k", "2"), "get k\r\n"].concat();
    let replies = ["END\r\n", "STORED\r\n", &hit("k", "1"), "STORED\r\n", &hit("k", "2")].concat();
    cluster.play(1, &batch).expect(&replies);
}

#[test]
fn noreply_writes_produce_no_output() {
    let mut cluster = Cluster::led(1);
    let quiet = "set k 0 0 1 noreply\r\n1\r\nincr k 1 noreply\r\ndelete nobody noreply\r\n";
    cluster.play(1, quiet).expect("");
    cluster.play(1, &[quiet, "get k\r\n"].concat()).expect(&hit("k", "2"));
}

#[test]
fn requests_without_entries_are_answered_in_order() {
    let mut cluster = Cluster::led(1);
    let before = cluster.last_index(1);
    let batch = [
        "version\r\n",
        &set("k", "v"),
        "bogus\r\nverbosity 1\r\n",
        "delete k\r\n",
        "stats reset\r\n",
    ];
    let version = protocol::memcached::VERSION_REPLY;
    cluster
        .play(1, &batch.concat())
        .expect(&format!("{version}\r\nSTORED\r\nERROR\r\nOK\r\nDELETED\r\nRESET\r\n"));
    assert_eq!(cluster.last_index(1), before + 2);
}

#[test]
fn partially_proposed_batch_is_executed_completely() {
    let mut cluster = Cluster::with(1, |config| config.max_uncommitted_bytes = 150);
    cluster.elect(1);
    let large = "x".repeat(60);
    let batch =
        [&set("a", &large), &set("b", &large), &set("c", &large), "get a b c\r\n", &set("d", "1")];
    let value = |key: &str| format!("VALUE {key} 0 60\r\n{large}\r\n");
    let values = [value("a"), value("b"), value("c")].concat();
    let replies = ["STORED\r\n".repeat(3), values, "END\r\nSTORED\r\n".to_owned()].concat();
    cluster.play(1, &batch.concat()).expect(&replies);
}

#[test]
fn a_batch_waits_until_the_core_has_room_for_it() {
    let mut cluster = Cluster::with(1, |config| config.max_uncommitted_bytes = 10);
    cluster.elect(1);
    cluster.slow_disk(1);
    let first = cluster.play(1, &set("a", "1"));
    let second = cluster.play(1, &[&set("b", "1"), "get a\r\n"].concat());
    second.expect_none();
    for _ in 0..5 {
        cluster.play_slowly(1);
    }
    first.expect("STORED\r\n");
    second.expect(&["STORED\r\n", &hit("a", "1")].concat());
    // A batch waits for the core only until its deadline.
    cluster.play(1, &set("a", "2")).expect_none();
    let late = cluster.play_punctual(1, &[&set("b", "2"), "get a\r\n"].concat());
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    late.expect(&[BUSY, BUSY].concat());
}

#[test]
fn stamps_do_not_follow_a_clock_that_goes_back() {
    let mut cluster = Cluster::led(1);
    cluster.play(1, &set("k", "1")).expect("STORED\r\n");
    let stamp = cluster.driver(1).keystore().clock_ms();
    assert_eq!(stamp, cluster.now().wall_ms);
    cluster.set_wall_clock(stamp - 1_000_000);
    cluster.play(1, &set("k", "2")).expect("STORED\r\n");
    assert_eq!(cluster.driver(1).keystore().clock_ms(), stamp);
}

#[test]
fn a_leader_answers_half_of_its_clients_before_it_reads_again() {
    let mut cluster = Cluster::led(1);
    let answers: Vec<_> = (0..40).map(|_| cluster.ask(1, &set("k", "v"))).collect();
    let now = cluster.now();
    let mut actions = crate::requests::Actions::default();
    let driver = cluster.driver(1);
    driver.poll_actions(now, &mut actions, |_, _| {});
    driver.handle_synced(now, actions.persist.take().unwrap().mark);
    driver.poll_actions(now, &mut actions, |_, _| {});
    for answered in [20, 36, 40] {
        assert!(driver.local.has_more_to_apply());
        driver.apply(now);
        answers[..answered].iter().for_each(|answer| answer.expect("STORED\r\n"));
        answers[answered..].iter().for_each(Answer::expect_none);
    }
    assert!(!driver.local.has_more_to_apply());
}
