//! Tests for batches that a load balancer sends to a server that is not the leader.

use bytes::Bytes;
use cluster::control::Trouble;
use cluster::forward::{ForwardFrame, ForwardReply, decode_forward};
use frontend::Batch;
use raft::NodeId;
use state::keystore::sessions::Sessions;

use super::*;
use crate::requests::{ForwardId, Forwarder, Rejection};

const SESSION: u64 = 77;

fn named(first_sequence: u64, is_retry: bool) -> WriteIds {
    WriteIds { session: SESSION, first_sequence, done_below: 1, is_retry }
}

/// Sends `text` to server `id` as a load balancer would.
fn send(cluster: &mut Cluster, id: u64, number: u64, ids: WriteIds, text: &str) -> Answer {
    let answer = Answer::default();
    let origin = Arc::new(answer.clone());
    let batch = Batch::new(requests(text), BytesMut::new(), text.len(), origin);
    let from = ForwardId { from: Forwarder::LoadBalancer(5), number };
    let now = cluster.now();
    cluster.driver(id).handle_forwarded(now, from, ids, batch);
    cluster.run();
    answer
}

/// Opens the load balancer's session through server `id`.
fn open(cluster: &mut Cluster, id: u64, number: u64) -> Answer {
    send(cluster, id, number, WriteIds::default(), &format!("session {SESSION:x}\r\n"))
}

/// Returns three servers with server 1 as the leader, and a session that was opened through
/// server 3.
fn opened() -> Cluster {
    let mut cluster = Cluster::led(3);
    open(&mut cluster, 3, 1).expect("OK\r\n");
    assert_eq!(cluster.take_sent(3, Kind::Open), 1);
    cluster
}

fn told(cluster: &mut Cluster) -> Vec<(u64, Rejection)> {
    std::mem::take(&mut cluster.told)
}

#[test]
fn relayed_batch_keeps_its_ids_and_takes_effect_once() {
    let mut cluster = opened();
    let before = cluster.last_index(1);
    send(&mut cluster, 3, 2, named(4, false), "get n\r\nincr n 1\r\n")
        .expect("END\r\nNOT_FOUND\r\n");
    send(&mut cluster, 3, 3, named(6, false), &set("n", "0")).expect("STORED\r\n");
    assert_eq!(cluster.last_index(1), before + 2, "and no session of the server's own");
    for id in [3, 2, 1] {
        send(&mut cluster, id, 4, named(7, id != 3), "incr n 1\r\n").expect("1\r\n");
    }
    cluster.hold(Kind::Requests);
    let ids = WriteIds { done_below: 7, ..named(8, true) };
    let answer = send(&mut cluster, 2, 5, ids, "incr n 1\r\n");
    let frame: Bytes = cluster.held[0].bytes.clone();
    let Ok(ForwardFrame::Requests { ids: sent, .. }) = decode_forward(&frame) else { panic!() };
    assert_eq!(sent, ids);
    cluster.release(1);
    answer.expect("2\r\n");
    assert_eq!(told(&mut cluster), []);
}

#[test]
fn leader_rejection_is_relayed_unchanged() {
    let mut cluster = Cluster::led(3);
    send(&mut cluster, 3, 1, named(1, false), "incr n 1\r\n");
    assert_eq!(told(&mut cluster), [(1, Rejection::SessionUnknown)]);
    open(&mut cluster, 3, 2).expect("OK\r\n");

    // Server 3 still believes that server 1 is the leader.
    cluster.isolate(3);
    cluster.elect(2);
    cluster.heal();
    cluster.take_sent(3, Kind::Requests);
    send(&mut cluster, 3, 3, named(1, false), "incr n 1\r\n");
    open(&mut cluster, 3, 4);
    assert_eq!(told(&mut cluster), [(3, Rejection::NotLeader), (4, Rejection::NotLeader)]);
    assert_eq!(cluster.take_sent(3, Kind::Requests), 1);
    assert_eq!(cluster.take_sent(1, Kind::Requests), 0, "it is not sent on");
    assert!(cluster.driver(3).forwarding.parked.is_empty());
}

/// A regression test for simulator seed 404135.
#[test]
fn a_session_that_ends_within_a_batch_gives_the_rest_back() {
    for (to, writes_after) in [(1, 1), (1, 3), (3, 1), (3, 3)] {
        let mut cluster = Cluster::with(3, |config| config.max_uncommitted_bytes = 2_000);
        cluster.elect(1);
        open(&mut cluster, 3, 1).expect("OK\r\n");
        cluster.slow_disk(2);
        cluster.slow_disk(3);
        // The leader can accept only the first write immediately.
        let text = set("k", &"x".repeat(3_000)) + "get n\r\n" + &set("n", "1").repeat(writes_after);
        let answer = send(&mut cluster, to, 2, named(1, false), &text);
        while cluster.driver(1).local.keystore.get(b"k").is_none() {
            cluster.play_slowly(2);
        }
        cluster.driver(1).local.keystore.restore_sessions(Sessions::default());
        for _ in 0..20 {
            cluster.play_slowly(2);
            cluster.play_slowly(3);
        }
        answer.expect("STORED\r\nEND\r\n");
        assert_eq!(answer.0.lock().unwrap()[0].left().requests, writes_after);
        assert_eq!(told(&mut cluster), []);
        assert!(cluster.driver(1).local.keystore.get(b"n").is_none());
        assert_eq!(cluster.driver(1).writes.proposals.len(), 0);
    }
}

#[test]
fn relayed_batch_is_rejected_instead_of_parked() {
    let mut cluster = opened();
    cluster.set_no_link(3, true);
    send(&mut cluster, 3, 2, named(1, false), "incr n 1\r\n");
    assert_eq!(told(&mut cluster), [(2, Rejection::NotLeader)]);
    cluster.set_no_link(3, false);
    cluster.isolate(3);
    cluster.advance_ms(2_000);
    send(&mut cluster, 3, 3, named(1, false), "incr n 1\r\n");
    open(&mut cluster, 3, 4);
    assert_eq!(told(&mut cluster), [(3, Rejection::NotLeader), (4, Rejection::NotLeader)]);
    assert!(cluster.driver(3).forwarding.parked.is_empty());
    assert_eq!(cluster.take_sent(3, Kind::Requests), 0);
}

#[test]
fn unanswered_relayed_batch_is_reported_lost_and_not_resent() {
    let mut cluster = opened();
    send(&mut cluster, 3, 2, named(1, false), &set("n", "0")).expect("STORED\r\n");
    cluster.take_sent(3, Kind::Requests);
    cluster.hold(Kind::Reply);
    send(&mut cluster, 3, 3, named(2, false), "incr n 1\r\n");
    open(&mut cluster, 3, 4);
    cluster.break_link(3, 1);
    assert_eq!(told(&mut cluster), [(3, Rejection::Lost), (4, Rejection::Lost)]);
    send(&mut cluster, 3, 5, named(2, true), "incr n 1\r\n");
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    assert_eq!(told(&mut cluster), [(5, Rejection::Lost)], "at its deadline");
    assert_eq!(cluster.take_sent(3, Kind::Requests), 2);
    assert_eq!(cluster.take_sent(3, Kind::Open), 1);
    cluster.release(1);
    send(&mut cluster, 3, 6, named(2, true), "incr n 1\r\n").expect("1\r\n");
}

#[test]
fn batch_in_flight_to_old_leader_is_reported_lost() {
    let mut cluster = opened();
    cluster.hold(Kind::Reply);
    send(&mut cluster, 3, 2, named(1, false), &set("n", "0"));
    cluster.elect(2);
    assert_eq!(told(&mut cluster), [(2, Rejection::Lost)]);
    cluster.release(1);
    send(&mut cluster, 3, 3, named(1, true), &set("n", "0")).expect("STORED\r\n");
}

#[test]
fn deposed_leader_reports_lost_batches_and_relays_new_ones() {
    let mut cluster = opened();
    send(&mut cluster, 1, 2, named(1, false), &set("n", "0")).expect("STORED\r\n");
    cluster.cut(1, 2);
    cluster.cut(1, 3);
    send(&mut cluster, 1, 3, named(2, false), "incr n 1\r\n");
    cluster.elect(2);
    assert_eq!(
        told(&mut cluster),
        [(3, Rejection::Lost)],
        "before anything takes its entry's place"
    );
    cluster.heal();
    send(&mut cluster, 1, 4, named(2, true), "incr n 1\r\n").expect("1\r\n");
}

#[test]
fn reads_of_a_server_whose_disk_is_full_are_relayed_for_load_balancers_only() {
    let mut cluster = opened();
    cluster.driver(3).local.obstacles.trouble = Some(Trouble::DiskFull);
    send(&mut cluster, 3, 2, WriteIds::default(), "get n\r\n").expect("END\r\n");
    assert_eq!(cluster.take_sent(3, Kind::Requests), 1);
    let batch = Batch::new(requests("get n\r\n"), BytesMut::new(), 1, Arc::new(Answer::default()));
    let from = ForwardId { from: Forwarder::Peer(NodeId(2)), number: 7 };
    let now = cluster.now();
    cluster.driver(3).handle_forwarded(now, from, WriteIds::default(), batch);
    cluster.run();
    assert_eq!(cluster.take_sent(3, Kind::Requests), 0);
    assert_eq!(cluster.take_sent(3, Kind::Rejection), 1);

    cluster.hold(Kind::Reply);
    send(&mut cluster, 3, 3, WriteIds::default(), "get n\r\n");
    cluster.break_link(3, 1);
    assert_eq!(told(&mut cluster), [(3, Rejection::Lost)]);
}

#[test]
fn restarting_server_rejects_pending_forwarded_batches() {
    let mut cluster = opened();
    send(&mut cluster, 3, 2, named(1, false), &set("n", "0")).expect("STORED\r\n");
    cluster.hold(Kind::Reply);
    send(&mut cluster, 3, 3, named(2, false), "incr n 1\r\n");
    let now = cluster.now();
    let left = cluster.driver(3).abandon_forwarded(now);
    assert_eq!(left.iter().map(|left| left.why).collect::<Vec<_>>(), [Rejection::Lost]);

    cluster.isolate(1);
    send(&mut cluster, 1, 4, named(3, false), "incr n 1\r\n");
    send(&mut cluster, 1, 5, WriteIds::default(), "get n\r\n");
    let left = cluster.driver(1).abandon_forwarded(now);
    let left: Vec<_> = left.iter().map(|left| (left.id.number, left.why)).collect();
    assert_eq!(left, [(4, Rejection::Lost), (5, Rejection::NotLeader)]);
}

#[test]
fn lost_rejection_from_leader_is_relayed_as_lost() {
    let mut cluster = opened();
    cluster.hold(Kind::Requests);
    send(&mut cluster, 3, 2, named(1, false), "incr n 1\r\n");
    let Ok(ForwardFrame::Requests { number, .. }) = decode_forward(&cluster.held[0].bytes) else {
        panic!()
    };
    let now = cluster.now();
    cluster.driver(3).handle_forward_reply(
        now,
        NodeId(1),
        number,
        &ForwardReply::Refused(Rejection::Lost),
    );
    cluster.run();
    assert_eq!(told(&mut cluster), [(2, Rejection::Lost)]);
    assert!(cluster.driver(3).forwarding.parked.is_empty());
}
