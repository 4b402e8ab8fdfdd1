//! Tests for batches with writes on a follower.

use bytes::Bytes;
use cluster::forward::{ForwardReply, Rejection, WriteIds};
use frontend::Batch;
use model::request::DeferredCount;
use raft::NodeId;

use super::*;
use crate::requests::{ForwardId, Forwarder};

#[test]
fn a_batch_with_a_write_goes_to_the_leader_as_a_whole() {
    let mut cluster = Cluster::led(3);
    let before = cluster.last_index(1);
    let batch = ["version\r\nget k\r\n", &set("k", "v"), "get k\r\nincr k 1 noreply\r\nbogus\r\n"];
    let version = protocol::memcached::VERSION_REPLY;
    cluster
        .play(3, &batch.concat())
        .expect(&[version, "\r\nEND\r\nSTORED\r\n", &hit("k", "v"), "ERROR\r\n"].concat());
    assert_eq!(cluster.last_index(1), before + 3, "one opens the session");
    assert_eq!(cluster.take_sent(3, Kind::Requests), 1);
    assert_eq!(cluster.take_sent(3, Kind::Open), 1);
    assert_eq!(cluster.take_sent(3, Kind::ReadIndex), 0);
}

#[test]
fn a_gat_that_its_connection_has_split_goes_to_the_leader() {
    let mut cluster = Cluster::led(3);
    cluster.play(3, &set("a", "1")).expect("STORED\r\n");
    let split = |batch: &mut Box<Batch>| batch.defer(DeferredCount { requests: 1, keys: 1 });
    let answer = cluster.hand_over(3, requests("gat 100 a b\r\n"), split);
    cluster.run();
    assert!(answer.text().unwrap().starts_with("VALUE a 0 1\r\n1\r\n"));
    assert_eq!(answer.left(), 1);
}

#[test]
fn a_refused_batch_waits_for_the_next_leader_and_is_executed_once() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    cluster.isolate(3);
    cluster.elect(2);
    cluster.heal();
    // Server 3 still believes that server 1 is the leader.
    let answer = cluster.play(3, "incr n 1\r\nget n\r\n");
    assert_eq!(cluster.take_sent(1, Kind::Rejection), 1);
    answer.expect_none();
    assert_eq!(cluster.driver(3).forwarding.parked.len(), 1);
    cluster.advance_ms(100);
    answer.expect(&["1\r\n", &hit("n", "1")].concat());
    cluster.play(3, "get n\r\n").expect(&hit("n", "1"));
}

#[test]
fn a_batch_that_was_forwarded_to_a_server_that_does_not_lead_is_refused() {
    let mut cluster = Cluster::led(3);
    let before = cluster.last_index(1);
    let dropped = Answer::default();
    let origin = Arc::new(dropped.clone());
    let batch = Batch::new(requests(&set("k", "v")), BytesMut::new(), 1, origin);
    let now = cluster.now();
    cluster.driver(3).handle_forwarded(
        now,
        ForwardId { from: Forwarder::Peer(NodeId(2)), number: 7 },
        WriteIds::default(),
        batch,
    );
    cluster.run();
    assert_eq!(cluster.take_sent(3, Kind::Rejection), 1);
    assert_eq!(cluster.take_sent(3, Kind::Requests), 0, "it is not passed on");
    let finished = dropped.0.lock().unwrap();
    assert!(matches!(finished.as_slice(), [finished] if !finished.complete));
    assert_eq!(cluster.last_index(1), before);
}

#[test]
fn batch_is_resent_after_link_to_leader_is_lost() {
    let mut cluster = Cluster::led(3);
    cluster.play(3, &set("n", "0"));
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, "incr n 1\r\nget n\r\n");
    cluster.break_link(3, 2);
    answer.expect_none();
    assert_eq!(cluster.take_sent(3, Kind::Requests), 2);
    cluster.break_link(3, 1);
    assert_eq!(cluster.take_sent(3, Kind::Requests), 1);
    cluster.release(1);
    answer.expect(&["1\r\n", &hit("n", "1")].concat());
}

#[test]
fn unsendable_request_is_parked_until_link_is_up() {
    let mut cluster = Cluster::led(3);
    cluster.set_no_link(3, true);
    let answer = cluster.play(3, &set("k", "v"));
    answer.expect_none();
    assert_eq!(cluster.driver(3).forwarding.parked.len(), 1);
    cluster.set_no_link(3, false);
    cluster.driver(3).handle_link_up(NodeId(1), model::version::NEWEST);
    cluster.run();
    answer.expect("STORED\r\n");
}

#[test]
fn unanswered_forwarded_batch_reports_unknown_outcome_at_deadline() {
    let mut cluster = Cluster::led(3);
    cluster.play(3, &set("j", "v"));
    cluster.slow_disk(2);
    cluster.slow_disk(3);
    let answer = cluster.play_punctual(3, &set("k", "v"));
    cluster.advance_ms(BEFORE_THE_DEADLINE_MS);
    answer.expect_none();
    cluster.advance_ms(20);
    answer.expect(UNKNOWN);
    cluster.sync(2);
    answer.expect(UNKNOWN);
    cluster.play(1, "get k\r\n").expect(&hit("k", "v"));
}

#[test]
fn replies_with_unexpected_number_or_sender_are_ignored() {
    let mut cluster = Cluster::led(3);
    cluster.play(3, &set("j", "v"));
    cluster.isolate(1);
    let answer = cluster.play(3, &set("k", "v"));
    let now = cluster.now();
    // Two batch numbers were already used, for the session and for the first write.
    let number = (cluster.driver(3).local.process.started_ms << 20) + 2;
    let driver = cluster.driver(3);
    for stale in [0, number, number + 2, u64::MAX] {
        driver.handle_forward_reply(
            now,
            NodeId(1),
            stale,
            &ForwardReply::Refused(Rejection::NotLeader),
        );
        driver.handle_forward_reply(now, NodeId(1), stale, &done("STORED\r\n"));
        driver.handle_forward_failed(now, NodeId(1), stale);
    }
    // Send the right number, but from a peer that did not receive the batch.
    driver.handle_forward_reply(now, NodeId(2), number + 1, &done("DELETED\r\n"));
    driver.handle_forward_reply(
        now,
        NodeId(2),
        number + 1,
        &ForwardReply::Refused(Rejection::NotLeader),
    );
    assert!(driver.forwarding.parked.is_empty());
    answer.expect_none();
    driver.handle_forward_reply(now, NodeId(1), number + 1, &done("STORED\r\n"));
    answer.expect("STORED\r\n");
    driver.handle_forward_reply(now, NodeId(1), number + 1, &done("STORED\r\n"));
    answer.expect("STORED\r\n");
}

fn done(replies: &'static str) -> ForwardReply {
    ForwardReply::Done(Bytes::from_static(replies.as_bytes()).into())
}

#[test]
fn a_leader_without_room_for_all_of_a_batch_takes_it_in_parts() {
    let mut cluster = Cluster::with(3, |config| config.max_uncommitted_bytes = 500);
    cluster.elect(1);
    cluster.play(3, &set("n", "0")).expect("STORED\r\n");
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, &"incr n 1\r\n".repeat(30));
    answer.expect_none();
    // The reply is lost, so the whole batch is resent. The leader cannot refuse the end of it,
    // which may have been executed.
    cluster.release(0);
    cluster.break_link(3, 1);
    cluster.take_sent(3, Kind::Requests);
    cluster.advance_ms(100);
    let counted: String = (1..=30).map(|n| format!("{n}\r\n")).collect();
    answer.expect(&counted);
    assert!(cluster.take_sent(3, Kind::Requests) <= 2, "it is not repeated again and again");
}
