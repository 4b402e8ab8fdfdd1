use std::net::SocketAddr;

use cluster::ids::FolderId;

use super::*;

const CLUSTER: ClusterId = ClusterId(7);

fn address(id: u64) -> SocketAddr {
    ([10, 0, 0, id as u8], 6001).into()
}

/// A process of server `id`, on the folder with the same number.
fn process(id: u64, incarnations: &[(u64, u64)], disk: Option<(u64, u64)>) -> Party {
    let incarnation = |&(count, nonce)| Incarnation { count, nonce };
    Party::Member {
        cluster: CLUSTER,
        id: ServerId(id),
        folder: FolderId(id.into()),
        peer: address(id),
        incarnations: incarnations.iter().map(incarnation).collect(),
        disk: disk.map(|(term, index)| Reached { term, log_term: term, index }),
    }
}

fn record(id: u64, incarnation: Option<(u64, u64)>) -> MemberRecord {
    let info = MemberInfo {
        folder: FolderId(id.into()),
        name: format!("srv-{id}"),
        peer: address(id),
        client: address(id),
        incarnation: incarnation.map(|(count, nonce)| Incarnation { count, nonce }),
    };
    MemberRecord { id: ServerId(id), voter: true, info }
}

/// The gate of server 1. Ids from 5 on are not used yet.
fn gate(members: &[MemberRecord]) -> Gate {
    let mut gate = Gate::new(CLUSTER, NodeId(1));
    gate.set_members(members, 5);
    gate
}

fn text(result: Result<NodeId, TurnedAway>) -> String {
    match result {
        Ok(id) => format!("is {id}"),
        Err(TurnedAway::Now(why)) => format!("now: {why}"),
        Err(TurnedAway::ForGood(why)) => format!("for good: {why}"),
    }
}

/// This server's newest entry gives the id 2 to another folder. A later leader has replaced that entry,
/// and is server 2 itself.
#[test]
fn an_id_belongs_to_a_folder_once_that_is_committed() {
    let members = [record(1, None), record(2, Some((1, 1)))];
    let mut gate = gate(&members);
    let mut leader = process(2, &[(7, 7)], None);
    if let Party::Member { folder, .. } = &mut leader {
        *folder = FolderId(9);
    }
    assert_eq!(text(gate.check(&leader, None, None)), "is n2");
    gate.set_noted(&members);
    assert!(text(gate.check(&leader, None, None)).contains("belongs to the folder"));
}

#[test]
fn members_and_unknown_newer_ones_enter_and_nobody_else() {
    let members = [record(1, None), record(2, None)];
    let mut gate = gate(&members);
    gate.set_noted(&members);
    let check = |caller: &Party| text(gate.check(caller, None, None));
    assert_eq!(check(&process(2, &[], None)), "is n2");
    assert_eq!(check(&process(5, &[], None)), "is n5", "it may be the leader");
    assert_eq!(check(&process(4, &[], None)), "now: server 4 is no member any more");
    assert_eq!(check(&process(1, &[], None)), "now: this server has the id 1 itself");
    let mut other = process(2, &[], None);
    if let Party::Member { folder, .. } = &mut other {
        *folder = FolderId(9);
    }
    assert!(check(&other).contains("id 2 belongs to the folder"), "{}", check(&other));
    if let Party::Member { cluster, .. } = &mut other {
        *cluster = ClusterId(8);
    }
    assert!(check(&other).contains("belongs to cluster"), "{}", check(&other));
    for stranger in [
        Party::Fresh { folder: FolderId(2) },
        Party::Operator { name: "a@b".into() },
        Party::LoadBalancer { name: "lb-1".into(), client: address(9), process: 9, sentinel: None },
    ] {
        assert!(matches!(gate.check(&stranger, None, None), Err(TurnedAway::Now(_))));
    }
}

#[test]
fn a_copy_is_refused_and_for_good_once_the_other_one_is_committed() {
    let mut gate = gate(&[record(2, Some((4, 1)))]);
    let caller = process(2, &[(4, 1), (5, 1)], None);
    assert_eq!(gate.check(&caller, None, None), Ok(NodeId(2)));
    gate.enters(NodeId(2), &caller);
    assert_eq!(gate.incarnation_of(NodeId(2)), Some(Incarnation { count: 5, nonce: 1 }));

    let another = [record(2, Some((5, 2)))];
    let closed = gate.set_members(&another, 5);
    let [(NodeId(2), TurnedAway::Now(why))] = &closed[..] else { panic!("{closed:?}") };
    assert!(why.contains("not committed yet") && why.contains("a copy of the folder"), "{why}");
    assert!(matches!(gate.check(&caller, None, None), Err(TurnedAway::Now(_))));

    gate.set_noted(&another);
    let closed = gate.set_members(&another, 5);
    assert!(matches!(closed[..], [(NodeId(2), TurnedAway::ForGood(_))]), "{closed:?}");
    assert!(matches!(gate.check(&caller, None, None), Err(TurnedAway::ForGood(_))));
    // Its successor enters, and then the link stays.
    let next = process(2, &[(4, 1), (5, 2), (6, 2)], None);
    assert_eq!(gate.check(&next, None, None), Ok(NodeId(2)));
    gate.enters(NodeId(2), &next);
    assert_eq!(gate.set_members(&another, 5), []);
}

/// Its disk was reset to a moment of its newest incarnation, or copied then.
#[test]
fn a_process_that_starts_with_less_than_it_has_acknowledged_is_refused_for_good() {
    let mut gate = gate(&[record(2, Some((5, 1)))]);
    let acknowledged = Some(Reached { term: 7, log_term: 7, index: 90 });
    let first = process(2, &[(5, 1)], Some((6, 40)));
    assert_eq!(gate.check(&first, acknowledged, None), Ok(NodeId(2)), "no other was heard");
    gate.enters(NodeId(2), &first);
    assert_eq!(gate.check(&first, acknowledged, None), Ok(NodeId(2)), "it has grown since");
    let starts = |disk| gate.check(&process(2, &[(5, 1), (6, 1)], disk), acknowledged, None);
    for disk in [(7, 89), (6, 95)] {
        let said = text(starts(Some(disk)));
        assert!(said.starts_with("for good") && said.contains("an older state"), "{said}");
    }
    // It has all of it; a later leader has changed it; it is known to have lost something.
    for disk in [Some((7, 90)), Some((8, 10)), None] {
        assert_eq!(starts(disk), Ok(NodeId(2)), "{disk:?}");
    }
}

#[test]
fn a_second_process_waits_for_the_end_of_the_first() {
    let mut gate = gate(&[record(2, None)]);
    let (first, second) = (process(2, &[(5, 1)], None), process(2, &[(5, 1), (6, 2)], None));
    gate.enters(NodeId(2), &first);
    let elsewhere = || Some(address(3).to_string());
    assert_eq!(
        text(gate.check(&second, None, elsewhere())),
        "now: server 2 is alive at 10.0.0.3:6001"
    );
    assert_eq!(gate.check(&first, None, elsewhere()), Ok(NodeId(2)), "it has moved");
    assert_eq!(gate.check(&second, None, None), Ok(NodeId(2)));
}
