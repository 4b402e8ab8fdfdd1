//! Tests for members that an operator has removed.

use cluster::control::{Order, OrderOutcome};

use super::*;

fn removal(server: &str) -> Order {
    Order::Remove { server: server.to_owned(), force: false, only_look: false }
}

/// Admits server 2 and then removes it by an operator's order. `recorded` is the incarnation known
/// to the membership, and `heard` the one known to the load balancer.
fn dismissed(
    recorded: Option<Incarnation>,
    heard: Option<Incarnation>,
) -> (Driver, Members, MemberInfo) {
    let (mut driver, mut actions) = leader();
    let members = Members::new(DEAD_AFTER);
    let info =
        MemberInfo { folder: FolderId(2), incarnation: recorded, ..driver.process().info.clone() };
    let _ = members.admit(&mut driver, NOW, &info, &[]);
    settle(&mut driver, &mut actions);
    let incarnations: Vec<_> =
        heard.into_iter().map(|incarnation| (info.folder, incarnation)).collect();
    let outcome = members.operate(&mut driver, NOW, &removal("2"), &incarnations);
    assert!(matches!(outcome, OrderOutcome::Removes { .. }), "{outcome:?}");
    settle(&mut driver, &mut actions);
    let again = members.operate(&mut driver, NOW, &removal("#2"), &incarnations);
    assert!(matches!(again, OrderOutcome::Unknown(_)), "{again:?}");
    (driver, members, info)
}

#[test]
fn dismissed_server_is_readmitted_only_after_restart() {
    let cases = [
        // Each case has the incarnation known to the membership, the one known to the load
        // balancer, the one that asks to join, and whether it is admitted.
        (incarnation(3), None, incarnation(3), false),
        (incarnation(3), None, incarnation(2), false),
        (incarnation(3), None, incarnation(4), true),
        (incarnation(3), incarnation(5), incarnation(5), false),
        (incarnation(3), incarnation(5), incarnation(6), true),
        (incarnation(3), incarnation(2), incarnation(3), false),
        (None, incarnation(3), incarnation(3), false),
        (None, incarnation(3), incarnation(4), true),
        (None, None, incarnation(1), true),
    ];
    for (recorded, heard, asks, admitted) in cases {
        let (mut driver, members, info) = dismissed(recorded, heard);
        let info = MemberInfo { incarnation: asks, ..info };
        let far = Now { mono_us: NOW.mono_us + 3_600_000_000, ..NOW };
        match members.admit(&mut driver, far, &info, &[]) {
            None => assert!(admitted, "{recorded:?} {heard:?} {asks:?}"),
            Some(Err(why)) => {
                assert!(!admitted && why.contains("an operator has removed it"), "{why} {asks:?}");
            }
            Some(Ok(id)) => panic!("still a member as {id}"),
        }
    }
}

#[test]
fn dismissed_server_is_reported_and_does_not_block_others() {
    let (mut driver, members, info) = dismissed(incarnation(3), None);
    let report = driver.report(0);
    let [record] = &report.dismissed[..] else { panic!("{:?}", report.dismissed) };
    assert_eq!((record.id, &record.info), (ServerId(2), &info));
    let other = MemberInfo { folder: FolderId(9), incarnation: incarnation(1), ..info };
    assert_eq!(members.admit(&mut driver, NOW, &other, &[]), None);
}

/// A load balancer may be connected only to followers.
#[test]
fn followers_report_dismissed_servers() {
    let own = MemberInfo { folder: FolderId(1), ..info(1) };
    let mut membership = raft::Membership::from_voters([(NodeId(1), encode_raft_info(&own))]);
    membership.dismissed.insert(NodeId(2), encode_raft_info(&info(2)));
    let driver = driver_of(own, membership);
    assert!(!driver.node().is_leader());
    let report = driver.report(0);
    let record = MemberRecord { id: ServerId(2), voter: false, info: info(2) };
    assert_eq!(report.dismissed, [record]);
}

/// The reply to the removal was lost, so the command retries.
#[test]
fn repeated_removal_succeeds_unless_given_as_explicit_id() {
    let (mut driver, members, info) = dismissed(incarnation(3), None);
    let removed = OrderOutcome::Removes { id: ServerId(2), folder: info.folder, name: info.name };
    // Both the leader and the removed server are named srv-1, and the name resolves to the leader.
    let own = members.operate(&mut driver, NOW, &removal("srv-1"), &[]);
    assert!(matches!(own, OrderOutcome::Refused(_)), "{own:?}");
    assert_eq!(members.operate(&mut driver, NOW, &removal("2"), &[]), removed);
    let gone = members.operate(&mut driver, NOW, &removal("#2"), &[]);
    assert!(matches!(gone, OrderOutcome::Unknown(_)), "{gone:?}");
    let stranger = members.operate(&mut driver, NOW, &removal("srv-9"), &[]);
    assert!(matches!(stranger, OrderOutcome::Unknown(_)), "{stranger:?}");
}

/// The server rejoins between two removal orders, with the same name and a new ID.
#[test]
fn preview_resolves_member_and_removal_by_id_spares_successor() {
    let (mut driver, mut actions) = leader();
    let members = Members::new(DEAD_AFTER);
    let before = MemberInfo { incarnation: incarnation(3), ..info(2) };
    let look =
        |server: &str| Order::Remove { server: server.to_owned(), force: false, only_look: true };
    let means = |id| OrderOutcome::Removes {
        id: ServerId(id),
        folder: before.folder,
        name: before.name.clone(),
    };
    let _ = members.admit(&mut driver, NOW, &before, &[]);
    settle(&mut driver, &mut actions);
    for _ in 0..2 {
        assert_eq!(members.operate(&mut driver, NOW, &look("srv-2"), &[]), means(2));
        settle(&mut driver, &mut actions);
        assert_eq!(driver.roster().effective().len(), 2, "nothing was changed");
    }
    assert_eq!(members.operate(&mut driver, NOW, &removal("#2"), &[]), means(2));
    settle(&mut driver, &mut actions);
    assert_eq!(members.operate(&mut driver, NOW, &look("srv-2"), &[]), means(2));
    assert_eq!(members.operate(&mut driver, NOW, &look("#2"), &[]), means(2));
    assert_eq!(
        members.admit(
            &mut driver,
            NOW,
            &MemberInfo { incarnation: incarnation(4), ..before.clone() },
            &[]
        ),
        None
    );
    settle(&mut driver, &mut actions);
    let again = members.operate(&mut driver, NOW, &removal("#2"), &[]);
    assert!(matches!(again, OrderOutcome::Unknown(_)), "{again:?}");
    assert_eq!(driver.roster().effective().len(), 2, "the one that came since stays");
    assert_eq!(members.operate(&mut driver, NOW, &look("srv-2"), &[]), means(3));
}
