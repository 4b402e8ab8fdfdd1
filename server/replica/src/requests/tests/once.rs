//! Tests that writes sent through a follower take effect exactly once, whatever happens to the
//! leader, the links or the sessions.

use cluster::forward::Session;
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use raft::NodeId;
use state::keystore::{KeystoreLimits, item_bytes};

use super::*;

const INCR: &str = "incr n 1\r\n";

/// Returns three servers with server 1 as the leader, a session open for server 3, and `n` set
/// to 0.
pub(super) fn counting() -> Cluster {
    let mut cluster = Cluster::led(3);
    cluster.play(3, &set("n", "0")).expect("STORED\r\n");
    cluster.take_sent(3, Kind::Open);
    cluster.take_sent(3, Kind::Requests);
    cluster
}

/// Cuts off the leader, drops its held replies to server 3, and elects server 2.
pub(super) fn fail_over(cluster: &mut Cluster) {
    cluster.isolate(1);
    cluster.release(0);
    cluster.break_link(3, 1);
    cluster.elect(2);
}

fn expect_count(cluster: &mut Cluster, count: u64) {
    cluster.advance_ms(100);
    cluster.play(2, "get n\r\n").expect(&hit("n", &count.to_string()));
}

#[test]
fn write_applies_once_if_leader_dies_between_commit_and_reply() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, &["incr n 1 noreply\r\n", INCR].concat());
    assert_eq!(cluster.driver(1).local.keystore.get(b"n").unwrap().value, b"2");
    answer.expect_none();
    fail_over(&mut cluster);
    answer.expect("2\r\n");
    expect_count(&mut cluster, 2);
}

#[test]
fn retried_reads_do_not_see_later_writes_of_their_batch() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let batch = ["get n\r\nversion\r\n", INCR, "get n\r\n", INCR, "get n\r\n"].concat();
    let answer = cluster.play(3, &batch);
    fail_over(&mut cluster);
    let version = [protocol::memcached::VERSION_REPLY, "\r\n"].concat();
    answer.expect(
        &[&hit("n", "0"), &version, "1\r\n", &hit("n", "1"), "2\r\n", &hit("n", "2")].concat(),
    );

    let answer = cluster.play(3, "get n\r\nincr n 1\r\n");
    answer.expect(&[&hit("n", "2"), "3\r\n"].concat());
}

#[test]
fn a_write_is_not_left_for_later_because_a_value_has_grown() {
    let mut cluster = counting();
    cluster.play(1, &set("k", "small")).expect("STORED\r\n");
    cluster.hold(Kind::Reply);
    // With the large value, this many replies do not fit into one frame between servers.
    const GETS: usize = 20;
    let answer = cluster.play(3, &["get k\r\n".repeat(GETS), INCR.to_owned()].concat());
    let large = "x".repeat(DEFAULT_MAX_VALUE_BYTES);
    cluster.play(1, &set("k", &large)).expect("STORED\r\n");
    fail_over(&mut cluster);
    // If the write were split off, it would get new IDs and be applied twice.
    answer.expect(&[&*hit("k", "small").repeat(GETS), "1\r\n"].concat());
    expect_count(&mut cluster, 1);
}

#[test]
fn write_applies_once_if_leader_dies_before_commit() {
    let mut cluster = counting();
    cluster.cut(1, 2);
    cluster.cut(1, 3);
    let answer = cluster.play(3, INCR);
    answer.expect_none();
    cluster.elect(2);
    answer.expect("1\r\n");
    cluster.heal();
    cluster.advance_ms(200);
    expect_count(&mut cluster, 1);
    let last = cluster.last_index(2);
    assert_eq!(cluster.last_index(1), last, "the entry of the deposed leader is gone");
}

#[test]
fn write_applies_once_if_next_leader_has_unapplied_entry() {
    let mut cluster = counting();
    cluster.cut(2, 1);
    cluster.cut(3, 1);
    cluster.set_no_link(3, false);
    // Restore the links, because the request itself must arrive.
    cluster.heal();
    cluster.slow_disk(2);
    cluster.slow_disk(3);
    let answer = cluster.play(3, INCR);
    cluster.sync(2);
    answer.expect("1\r\n");
    cluster.sync(3);
    // This time the followers do not learn that the entry is committed.
    cluster.hold(Kind::OtherRaft);
    let answer = cluster.play(3, INCR);
    cluster.isolate(1);
    cluster.release(1);
    cluster.sync(2);
    let now = cluster.now();
    cluster.driver(2).node_mut().campaign(now.mono_us);
    cluster.run();
    for _ in 0..20 {
        cluster.play_slowly(2);
        cluster.play_slowly(3);
    }
    answer.expect("2\r\n");
    cluster.play(2, "get n\r\n").expect(&hit("n", "2"));
}

#[test]
fn write_applies_once_if_forwarder_becomes_leader() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let executed = cluster.play(3, INCR);
    cluster.isolate(1);
    let lost = cluster.play(3, INCR);
    cluster.elect(3);
    cluster.release(0);
    executed.expect("1\r\n");
    lost.expect("2\r\n");
    expect_count(&mut cluster, 2);
    assert!(cluster.driver(3).forwarding.sent.is_empty());
}

#[test]
fn write_applies_once_if_leadership_moves_to_forwarder_and_back() {
    let mut cluster = counting();
    // The first write is executed by server 1 and then retried on server 3 itself. A later write is
    // proposed by server 3, lost there, and forwarded to server 1.
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, INCR);
    cluster.isolate(1);
    cluster.elect(3);
    answer.expect("1\r\n");
    let second = cluster.play(3, INCR);
    second.expect("2\r\n");
    cluster.heal();
    cluster.advance_ms(100);
    cluster.release(0);
    cluster.cut(3, 1);
    cluster.cut(3, 2);
    let third = cluster.play(3, INCR);
    third.expect_none();
    cluster.elect(1);
    cluster.heal();
    cluster.advance_ms(300);
    third.expect("3\r\n");
    expect_count(&mut cluster, 3);
}

#[test]
fn write_applies_once_if_deposed_leader_is_reelected() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let answers = [cluster.play(3, INCR), cluster.play(3, INCR)];
    fail_over(&mut cluster);
    cluster.heal();
    cluster.advance_ms(100);
    cluster.hold(Kind::Reply);
    let last = cluster.play(3, INCR);
    cluster.release(0);
    cluster.break_link(3, 2);
    cluster.elect(1);
    cluster.advance_ms(100);
    for (answer, count) in answers.iter().chain([&last]).zip(1..) {
        answer.expect(&format!("{count}\r\n"));
    }
    expect_count(&mut cluster, 3);
}

#[test]
fn write_applies_once_if_isolated_leader_returns() {
    let mut cluster = counting();
    cluster.cut(1, 2);
    cluster.cut(2, 1);
    cluster.cut(1, 3);
    let answer = cluster.play(3, INCR);
    cluster.isolate(1);
    cluster.elect(2);
    answer.expect("1\r\n");
    let next = cluster.play(3, INCR);
    next.expect("2\r\n");
    cluster.heal();
    cluster.advance_ms(500);
    expect_count(&mut cluster, 2);
}

#[test]
fn a_session_that_ended_in_between_leaves_the_outcome_unknown() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, INCR);
    cluster.outlive_sessions(1);
    fail_over(&mut cluster);
    answer.expect(UNKNOWN);
    cluster.play(3, INCR).expect("2\r\n");
    expect_count(&mut cluster, 2);
}

#[test]
fn first_attempt_on_expired_session_opens_new_session() {
    let mut cluster = counting();
    cluster.outlive_sessions(1);
    cluster
        .play(3, "get n\r\nincr n 1\r\nget n\r\n")
        .expect(&[&hit("n", "0"), "1\r\n", &hit("n", "1")].concat());
    assert_eq!(cluster.take_sent(3, Kind::Open), 1);
    assert_eq!(cluster.take_sent(3, Kind::Requests), 2);
    expect_count(&mut cluster, 1);
}

#[test]
fn session_open_is_retried_if_request_is_lost() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0"));
    cluster.hold(Kind::Open);
    let answer = cluster.play(3, INCR);
    cluster.advance_ms(300);
    cluster.release(0);
    answer.expect_none();
    cluster.advance_ms(300);
    answer.expect("1\r\n");
}

#[test]
fn session_open_is_retried_if_reply_is_lost() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0"));
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, INCR);
    cluster.break_link(3, 1);
    cluster.advance_ms(50);
    cluster.release(1);
    answer.expect("1\r\n");
    assert_eq!(cluster.take_sent(3, Kind::Open), 2);
}

#[test]
fn duplicate_and_late_opens_do_not_revive_sessions() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0"));
    cluster.hold(Kind::Open);
    let answer = cluster.play(3, INCR);
    // Each request to open the session arrives twice, before the writes.
    cluster.release(2);
    answer.expect("1\r\n");
    assert_eq!(cluster.driver(1).local.keystore.sessions().len(), 1);
    cluster.outlive_sessions(1);

    cluster.hold(Kind::Open);
    let answer = cluster.play(3, INCR);
    let stale = cluster.held.clone();
    cluster.advance_ms(200);
    cluster.release(0);
    cluster.advance_ms(400);
    answer.expect("2\r\n");
    cluster.hold(Kind::Reply);
    let executed = cluster.play(3, INCR);
    cluster.outlive_sessions(1);
    cluster.isolate(1);
    cluster.held = stale;
    cluster.heal();
    cluster.release(1);
    cluster.hold(Kind::Reply);
    cluster.break_link(3, 1);
    cluster.release(1);
    executed.expect(UNKNOWN);
    expect_count(&mut cluster, 3);
}

#[test]
fn a_server_that_starts_again_has_another_session() {
    let mut cluster = counting();
    cluster.play(3, INCR).expect("1\r\n");
    cluster.driver(3).forwarding.session = Session::new(33);
    cluster.play(3, INCR).expect("2\r\n");
    assert_eq!(cluster.driver(1).local.keystore.sessions().len(), 2);
}

#[test]
fn unanswered_forwarded_writes_are_bounded() {
    let mut cluster = counting();
    cluster.isolate(1);
    cluster.isolate(2);
    let batch = INCR.repeat(256);
    let waiting: Vec<_> = (0..256).map(|_| cluster.ask(3, &batch)).collect();
    let one_too_many = cluster.play(3, INCR);
    one_too_many.expect_none();
    waiting.iter().for_each(|answer| answer.expect_none());
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    waiting.iter().for_each(|answer| answer.expect(&UNKNOWN.repeat(256)));
    one_too_many.expect(NO_LEADER);
    cluster.heal();
    cluster.elect(2);
    cluster.play(3, "incr n 1\r\n").text().expect("all of them are answered");
}

#[test]
fn session_replies_are_dropped_once_delivered() {
    let mut cluster = counting();
    for count in 1..100 {
        cluster.play(3, INCR).expect(&format!("{count}\r\n"));
    }
    // Let one write end with a timeout instead of a reply.
    cluster.isolate(1);
    cluster.isolate(2);
    let late = cluster.play(3, INCR);
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    late.expect(UNKNOWN);
    cluster.heal();
    cluster.elect(2);
    cluster.advance_ms(100);
    cluster.play(3, INCR).expect("100\r\n");
    for id in 1..=3 {
        assert_eq!(cluster.driver(id).local.keystore.sessions().replies(), 1, "server {id}");
    }
}

#[test]
fn executed_write_is_not_refused_for_lack_of_memory() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, &set("k", "0123456789"));
    let used = cluster.driver(1).local.keystore.memory_bytes();
    for id in 1..=3 {
        let limits = KeystoreLimits { memory_bytes: Some(used), ..KeystoreLimits::default() };
        cluster.driver(id).local.keystore.set_limits(limits);
    }
    cluster.play(1, &set("j", "1")).expect("SERVER_ERROR out of memory storing object\r\n");
    let limits = KeystoreLimits { memory_bytes: Some(used / 2), ..KeystoreLimits::default() };
    cluster.driver(1).local.keystore.set_limits(limits);
    cluster.break_link(3, 1);
    cluster.release(1);
    answer.expect("STORED\r\n");
    assert!(used > 2 * item_bytes(0, false));
    cluster.play(3, &set("i", "1")).expect("SERVER_ERROR out of memory storing object\r\n");
}

#[test]
fn a_write_that_was_executed_is_not_refused_by_a_busy_leader() {
    let mut cluster = Cluster::with(3, |config| config.max_uncommitted_bytes = 2_000);
    cluster.elect(1);
    cluster.play(3, &set("n", "0"));
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, INCR);
    // Fill the leader's uncommitted log before the same request is resent.
    cluster.slow_disk(2);
    cluster.slow_disk(3);
    let full = cluster.play(1, &set("k", &"x".repeat(3_000)));
    let other = cluster.play(1, INCR);
    other.expect_none();
    cluster.break_link(3, 1);
    cluster.release(0);
    answer.expect_none();
    for _ in 0..20 {
        cluster.play_slowly(2);
        cluster.play_slowly(3);
    }
    full.expect("STORED\r\n");
    answer.expect("1\r\n");
    other.expect("2\r\n");
}

#[test]
fn a_link_that_comes_back_is_used_for_the_same_write() {
    let mut cluster = counting();
    cluster.hold(Kind::Requests);
    let answer = cluster.play(3, INCR);
    cluster.set_no_link(3, true);
    cluster.break_link(3, 1);
    cluster.advance_ms(100);
    answer.expect_none();
    cluster.release(0);
    cluster.set_no_link(3, false);
    cluster.driver(3).handle_link_up(NodeId(1), model::version::NEWEST);
    cluster.run();
    answer.expect("1\r\n");
    expect_count(&mut cluster, 1);
}
