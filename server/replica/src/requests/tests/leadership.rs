//! Tests for batches whose leader is deposed while they wait for their entries.

use std::time::Duration;

use cluster::control::{Cause, HandOver};
use cluster::ids::ServerId;
use raft::NodeId;

use super::*;
use crate::requests::local::cluster::RoleLog;

/// Isolates server 1 from the others, and proposes these batches on it.
fn propose_alone(cluster: &mut Cluster, batches: &[&str]) -> Vec<Answer> {
    cluster.isolate(1);
    let answers: Vec<_> = batches.iter().map(|batch| cluster.play(1, batch)).collect();
    answers.iter().for_each(Answer::expect_none);
    answers
}

#[test]
fn overwritten_entry_is_rerouted_and_executed_once() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    let answers = propose_alone(&mut cluster, &["incr n 1\r\nget n\r\n", "incr n 1\r\n"]);
    cluster.elect(2);
    cluster.play(2, "incr n 10\r\n").expect("10\r\n");
    cluster.heal();
    cluster.advance_ms(200);
    answers[0].expect(&["11\r\n", &hit("n", "11")].concat());
    answers[1].expect("12\r\n");
    cluster.play(1, "get n\r\n").expect(&hit("n", "12"));
}

#[test]
fn an_entry_that_a_new_leader_commits_is_answered_by_the_old_one() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    let answer = cluster.ask(1, "incr n 1\r\n");
    cluster.turn(1);
    cluster.isolate(1);
    cluster.run();
    answer.expect_none();
    cluster.elect(2);
    cluster.heal();
    cluster.advance_ms(100);
    answer.expect("1\r\n");
    cluster.play(1, "get n\r\n").expect(&hit("n", "1"));
}

#[test]
fn the_rest_of_a_batch_whose_first_entries_survived_is_forwarded_and_appended() {
    // Limit each append to one entry, so that the second entry is not sent yet.
    let mut cluster = Cluster::with(3, |config| config.max_append_bytes = 1);
    cluster.elect(1);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    let answer = cluster.ask(1, "incr n 1\r\nget n\r\nincr n 1\r\nget n\r\n");
    cluster.turn(1);
    cluster.isolate(1);
    cluster.run();
    cluster.elect(2);
    cluster.heal();
    assert_eq!(cluster.take_sent(1, Kind::Requests), 0);
    cluster.advance_ms(200);
    answer.expect(&["1\r\n", &hit("n", "1"), "2\r\n", &hit("n", "2")].concat());
    assert_eq!(cluster.take_sent(1, Kind::Requests), 1, "the second entry was lost");
    cluster.play(3, "get n\r\n").expect(&hit("n", "2"));
}

#[test]
fn a_leader_that_was_deposed_and_elected_again_keeps_its_batches_apart() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    let incr = "incr n 1\r\n";
    let answers = propose_alone(&mut cluster, &[incr; 6]);
    cluster.elect(2);
    let lost_from = cluster.last_index(2);
    assert!(cluster.last_index(1) > lost_from);
    // Server 1 accepts the first entry of server 2, but is reelected before applying it. It then
    // proposes at indexes below those from its first term.
    cluster.slow_disk(1);
    cluster.heal();
    while cluster.last_index(1) > lost_from {
        cluster.play_slowly(1);
    }
    assert_eq!(cluster.driver(1).writes.proposals.len(), 6, "nothing is decided yet");
    let now = cluster.now();
    cluster.driver(1).node_mut().campaign(now.mono_us);
    while !cluster.driver(1).node().is_leader() {
        cluster.play_slowly(1);
    }
    let again = cluster.play(1, incr);
    for _ in 0..20 {
        cluster.play_slowly(1);
    }
    let answers = answers.iter().chain([&again]);
    let mut replies: Vec<_> = answers.map(|a| a.text().expect("an answer")).collect();
    replies.sort();
    assert_eq!(replies, ["1", "2", "3", "4", "5", "6", "7"].map(|n| format!("{n}\r\n")));
    cluster.play(2, "get n\r\n").expect(&hit("n", "7"));
}

#[test]
fn overwritten_forwarded_batch_is_rejected_and_rerouted_by_sender() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    let answer = cluster.ask(3, "incr n 1\r\n");
    cluster.turn(3);
    // The forwarded requests still arrive, but nothing leaves server 1 afterward.
    cluster.isolate(1);
    cluster.run();
    assert_eq!(cluster.last_index(1), cluster.last_index(2) + 1);
    cluster.elect(2);
    cluster.heal();
    cluster.advance_ms(100);
    assert_eq!(cluster.take_sent(1, Kind::Rejection), 1);
    answer.expect("1\r\n");
    cluster.play(2, "get n\r\n").expect(&hit("n", "1"));
}

#[test]
fn undecided_write_reports_unknown_outcome_at_deadline() {
    let mut cluster = Cluster::led(1);
    cluster.slow_disk(1);
    let batch = ["get k\r\n", &set("k", "v"), "get k\r\nversion\r\n"].concat();
    let answer = cluster.play_punctual(1, &batch);
    cluster.advance_ms(BEFORE_THE_DEADLINE_MS);
    answer.expect_none();
    cluster.advance_ms(20);
    let version = protocol::memcached::VERSION_REPLY;
    let replies = [NO_LEADER, UNKNOWN, NO_LEADER, version, "\r\n"].concat();
    answer.expect(&replies);
    cluster.sync(1);
    answer.expect(&replies);
    cluster.play(1, "get k\r\n").expect(&hit("k", "v"));
    assert_eq!(cluster.driver(1).writes.proposals.len(), 0);
}

#[test]
fn entry_overwritten_after_deadline_is_not_retried() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    let answers = propose_alone(&mut cluster, &["incr n 1\r\n"]);
    cluster.elect(2);
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    answers[0].expect(UNKNOWN);
    cluster.heal();
    cluster.advance_ms(200);
    cluster.play(1, "get n\r\n").expect(&hit("n", "0"));
    assert_eq!(cluster.driver(1).writes.proposals.len(), 0);
}

#[test]
fn a_write_without_leader_waits_for_one() {
    let mut cluster = Cluster::new(3);
    let here = cluster.play(1, &set("a", "1"));
    let there = cluster.play(2, &set("b", "2"));
    here.expect_none();
    cluster.elect(1);
    here.expect("STORED\r\n");
    there.expect("STORED\r\n");
}

#[test]
fn a_write_that_finds_no_leader_in_time_is_certainly_not_executed() {
    let mut cluster = Cluster::new(3);
    for id in [1, 2, 3] {
        cluster.isolate(id);
    }
    let answer = cluster.play(1, &[&set("k", "v"), "get k\r\nquit\r\n"].concat());
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    answer.expect(&[NO_LEADER, NO_LEADER].concat());
}

#[test]
fn queueing_time_counts_toward_deadline() {
    let mut cluster = Cluster::new(3);
    for id in [1, 2, 3] {
        cluster.isolate(id);
    }
    let waited = REQUEST_DEADLINE - Duration::from_millis(500);
    let answers = [set("k", "v").as_str(), "get k\r\n"].map(|text| {
        let overdue = cluster.ask_after(1, REQUEST_DEADLINE, text);
        let late = cluster.ask_after(1, waited, text);
        cluster.run();
        overdue.expect(NO_LEADER);
        late
    });
    cluster.advance_ms(490);
    answers.iter().for_each(Answer::expect_none);
    cluster.advance_ms(20);
    answers.iter().for_each(|answer| answer.expect(NO_LEADER));
}

#[test]
fn overdue_batch_is_still_executed_if_there_is_a_leader() {
    let mut cluster = Cluster::led(3);
    let late = Duration::from_secs(60);
    let answers = [1, 2].map(|id| cluster.ask_after(id, late, &set("k", "v")));
    cluster.run();
    answers.iter().for_each(|answer| answer.expect("STORED\r\n"));
    let read = cluster.ask_after(2, late, "get k\r\n");
    cluster.run();
    read.expect(&hit("k", "v"));
    // An overdue batch gets only a short grace period, not the full time limit.
    cluster.isolate(1);
    let answer = cluster.ask_after(1, late, &set("k", "v"));
    cluster.run();
    cluster.advance_ms(510);
    answer.expect(UNKNOWN);
}

#[test]
fn writes_wait_while_leadership_is_handed_over() {
    let mut cluster = Cluster::led(3);
    let now = cluster.now();
    let to = Some(NodeId(3));
    cluster.driver(1).local.transfer(now, to, HandOver::Operator).expect("a candidate");
    let answer = cluster.ask(1, &set("k", "v"));
    answer.expect_none();
    cluster.run();
    answer.expect("STORED\r\n");
    assert!(cluster.driver(3).node().is_leader());
}

#[test]
fn a_new_leader_knows_why_it_was_elected() {
    let mut cluster = Cluster::led(3);
    let elected = |cluster: &mut Cluster, id| cluster.driver(id).report(0).elected;
    assert_eq!(elected(&mut cluster, 1), None, "nobody has led before");
    let now = cluster.now();
    let term = cluster.driver(1).node().term();
    cluster.driver(1).local.transfer(now, Some(NodeId(2)), HandOver::Operator).unwrap();
    cluster.run();
    assert_eq!(elected(&mut cluster, 2), Some(Cause::HandOver(ServerId(1))));
    assert_eq!(cluster.driver(1).report(0).handed_over, Some((term, HandOver::Operator)));

    cluster.isolate(2);
    for id in [1, 3] {
        assert!(cluster.driver(id).node_mut().leader_gone(now.mono_us, NodeId(2), term + 1));
    }
    cluster.advance_ms(100);
    assert_eq!(elected(&mut cluster, 1), Some(Cause::Gone(ServerId(2))));

    cluster.heal();
    cluster.advance_ms(500);
    cluster.isolate(1);
    cluster.advance_ms(5_000);
    let silence = [2, 3].into_iter().find_map(|id| elected(&mut cluster, id));
    assert!(matches!(silence, Some(Cause::Silence(200..=5_000))), "{silence:?}");
    assert_eq!(elected(&mut cluster, 1), None, "it does not lead any more");
}

#[test]
fn new_leader_never_stamps_earlier_than_unapplied_entries() {
    let mut cluster = Cluster::led(3);
    let late = cluster.now().wall_ms + 3_600_000;
    let early = cluster.now().wall_ms;
    cluster.set_wall_clock(late);
    // The followers' clocks support the later time, but they are not told that it became the
    // cluster time.
    cluster.advance_ms(200);
    cluster.hold(super::Kind::Time);
    cluster.ask(1, &set("k", "1"));
    cluster.turn(1);
    cluster.isolate(1);
    cluster.run();
    cluster.set_wall_clock(early);
    cluster.held.clear();
    cluster.release(0);
    // Server 2 is elected with the vote of server 3, whose slow disk has not stored the new
    // entries.
    cluster.slow_disk(3);
    let now = cluster.now();
    cluster.driver(2).node_mut().campaign(now.mono_us);
    cluster.run();
    cluster.sync(3);
    assert!(cluster.driver(2).node().is_leader());
    assert!(cluster.driver(2).keystore().clock_ms() < late, "nothing of it is applied");
    let last = cluster.last_index(2);
    let now = cluster.now();
    assert!(cluster.driver(2).local.propose_internal(now, state::command::Action::Clock));
    assert_eq!(cluster.last_index(2), last + 1);
    assert!(cluster.driver(2).local.newest_stamp().clock_ms >= late);
}

#[test]
fn leaderless_role_changes_are_logged_at_limited_rate() {
    let mut log = RoleLog::default();
    let mut now = Cluster::new(1).now();
    let leader = raft::RoleKind::Leader;
    let candidate = raft::RoleKind::Candidate;
    assert!(log.note(now, leader, 3, Some(raft::NodeId(1))));
    let mut lines = 0;
    for _ in 0..1_000 {
        now.mono_us += 300_000;
        lines += u64::from(log.note(now, candidate, 3, None));
    }
    assert_eq!(lines, 5, "in five minutes");
    assert!(log.note(now, leader, 4, Some(raft::NodeId(1))));
    assert!(log.note(now, candidate, 4, None), "this is news again");
}
