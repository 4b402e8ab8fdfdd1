//! Tests for reads under a mandate, for which a load balancer confirms the leader, and for its
//! confirmation requests.

use cluster::forward::Mandate;
use frontend::Batch;
use raft::{Change, NodeId};

use super::*;
use crate::requests::{ForwardId, Forwarder, Rejection};

const FROM: ForwardId = ForwardId { from: Forwarder::LoadBalancer(5), number: 1 };

fn mandate_at(cluster: &mut Cluster, id: u64) -> Mandate {
    let driver = cluster.driver(id);
    Mandate {
        term: driver.node().term(),
        voters: Mandate::voter_digest(&driver.roster().effective()),
    }
}

fn read(cluster: &mut Cluster, id: u64, mandate: Mandate, text: &str) -> Answer {
    let answer = Answer::default();
    let batch = Batch::new(requests(text), BytesMut::new(), text.len(), Arc::new(answer.clone()));
    let now = cluster.now();
    cluster.driver(id).handle_mandated(now, FROM, WriteIds::default(), mandate, batch);
    cluster.run();
    answer
}

fn refuses(cluster: &mut Cluster, id: u64, mandate: Mandate) -> bool {
    read(cluster, id, mandate, "mg k v\r\n");
    std::mem::take(&mut cluster.told) == [(FROM.number, Rejection::NotLeader)]
}

fn confirms(cluster: &mut Cluster, id: u64, mandate: Mandate) -> bool {
    let now = cluster.now();
    cluster.driver(id).handle_mandate_check(now, FROM, mandate);
    cluster.run();
    cluster.take_confirmations(id) == 1
}

#[test]
fn the_leader_answers_without_a_round_and_ahead_of_reads_that_need_one() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("k", "v")).expect("STORED\r\n");
    let mandate = mandate_at(&mut cluster, 1);
    cluster.isolate(1);
    cluster.play(1, &set("k", "uncommitted")).expect_none();
    let usual = cluster.play(1, "get k\r\n");
    read(&mut cluster, 1, mandate, "get k\r\n").expect(&hit("k", "v"));
    usual.expect_none();
}

#[test]
fn another_term_or_other_voters_are_neither_served_nor_confirmed() {
    let mut cluster = Cluster::led(3);
    let own = mandate_at(&mut cluster, 1);
    assert!(!refuses(&mut cluster, 1, own) && refuses(&mut cluster, 2, own));
    assert!(confirms(&mut cluster, 1, own) && confirms(&mut cluster, 2, own));
    for other in [Mandate { term: own.term + 1, ..own }, Mandate { voters: 0, ..own }] {
        assert!(refuses(&mut cluster, 1, other) && !confirms(&mut cluster, 2, other));
    }
}

#[test]
fn nobody_confirms_a_deposed_leader() {
    let mut cluster = Cluster::led(3);
    let old = mandate_at(&mut cluster, 1);
    cluster.isolate(1);
    cluster.elect(2);
    assert!(cluster.driver(1).node().is_leader());
    assert_eq!([1, 2, 3].map(|id| confirms(&mut cluster, id, old)), [false; 3]);
}

#[test]
fn a_leader_that_has_stepped_down_does_not_confirm_as_a_follower() {
    let mut cluster = Cluster::led(3);
    let old = mandate_at(&mut cluster, 1);
    cluster.isolate(1);
    cluster.advance_ms(5_000);
    assert!(!cluster.driver(1).node().is_leader());
    assert_eq!(mandate_at(&mut cluster, 1), old);
    assert!(!confirms(&mut cluster, 1, old));
}

#[test]
fn there_is_no_mandate_while_the_membership_changes() {
    let mut cluster = Cluster::led(3);
    let old = mandate_at(&mut cluster, 1);
    assert!(!refuses(&mut cluster, 1, old));
    cluster.hold(Kind::OtherRaft);
    let now = cluster.now();
    cluster.driver(1).node_mut().change(now.mono_us, Change::Remove(NodeId(3))).unwrap();
    let new = mandate_at(&mut cluster, 1);
    assert!(refuses(&mut cluster, 1, old) && refuses(&mut cluster, 1, new));
    cluster.release(1);
    cluster.advance_ms(100);
    assert!(refuses(&mut cluster, 1, old) && !refuses(&mut cluster, 1, new));
    assert!(confirms(&mut cluster, 2, new) && !confirms(&mut cluster, 3, new));
}

#[test]
fn a_stale_item_is_not_claimed_under_a_mandate() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &(set("k", "v") + "md k I\r\n")).expect("STORED\r\nHD\r\n");
    let mandate = mandate_at(&mut cluster, 1);
    let before = cluster.last_index(1);
    assert!(refuses(&mut cluster, 1, mandate));
    assert_eq!(cluster.last_index(1), before);
}
