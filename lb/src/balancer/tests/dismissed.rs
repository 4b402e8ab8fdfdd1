//! Tests that a server that an operator has removed is stopped, and stays removed until it is
//! restarted.

use cluster::control::{Order, OrderOutcome};

use super::*;

const INCARNATION: Incarnation = Incarnation { count: 3, nonce: 7 };
const NEXT: Incarnation = Incarnation { count: 4, nonce: 9 };

/// Returns the leader (server 1) and server 3, which was removed while it ran as `INCARNATION` and
/// now runs as `incarnation`.
fn after_the_removal(incarnation: Incarnation) -> (Server, Server) {
    let members = voters(2);
    let mut leader = Server::leader(1, 3, &members);
    let mut removed = record(3, 3, false);
    removed.info.incarnation = Some(INCARNATION);
    leader.report.dismissed.push(removed);
    let mut third = Server::follower(3, 3, &voters(3));
    third.report.info.incarnation = Some(incarnation);
    (leader, third)
}

fn admissions(world: &mut World, leader: &Server, folder: FolderId) -> usize {
    let received = world.received(leader).into_iter();
    received
        .filter(|told| matches!(told, ToServer::Admit { info, .. } if info.folder == folder))
        .count()
}

#[test]
fn every_load_balancer_stops_a_removed_server() {
    let (leader, third) = after_the_removal(INCARNATION);
    // Neither of these load balancers relayed the removal order to the leader.
    for _ in 0..2 {
        let mut world = World::new(2);
        let mut leader = leader.clone();
        let mut third = third.clone();
        world.connect(&mut leader);
        world.connect(&mut third);
        let told = world.received(&third).pop();
        let Some(ToServer::Refused { why, cluster, dismissed: true }) = told else {
            panic!("it is to stop, and to know that its incarnation was noted: {told:?}");
        };
        assert_eq!(cluster, Some(CLUSTER));
        assert!(why.contains("an operator has removed srv-3"), "{why}");
        assert!(why.contains("store addsrv --name srv-3"), "{why}");
        world.pass(5_000, &[&leader]);
        assert_eq!(admissions(&mut world, &leader, third.report.info.folder), 0);
    }
}

/// The load balancer cannot reach the leader, but the followers also report the removal.
#[test]
fn removed_server_is_stopped_while_the_leader_is_unreachable() {
    let (leader, mut third) = after_the_removal(INCARNATION);
    let mut second = Server::follower(2, 3, &leader.report.members);
    second.report.leader = Some(ServerId(1));
    // The removed server does not know of its removal yet.
    second.report.commit_index = third.report.commit_index + 1;
    second.report.dismissed = leader.report.dismissed;
    let mut world = World::new(2);
    world.connect(&mut second);
    world.connect(&mut third);
    assert!(world.refusal(&third).is_some());
    assert_eq!(admissions(&mut world, &second, third.report.info.folder), 0);
}

#[test]
fn removed_server_is_refused_on_every_reconnect() {
    let (mut leader, mut third) = after_the_removal(INCARNATION);
    let mut world = World::new(2);
    world.connect(&mut leader);
    for _ in 0..3 {
        world.connect(&mut third);
        assert!(world.refusal(&third).is_some());
        world.pass(70_000, &[&leader]);
    }
    assert_eq!(admissions(&mut world, &leader, third.report.info.folder), 0);
}

#[test]
fn server_removed_while_silent_is_stopped_on_return() {
    let mut world = World::new(2);
    let (mut after, mut third) = after_the_removal(INCARNATION);
    let mut leader = Server::leader(1, 3, &voters(3));
    world.connect(&mut leader);
    world.connect(&mut third);
    world.pass(2_000, &[&leader]);
    assert_eq!(world.refusal(&third), None, "it is a member");
    after.link = leader.link;
    world.report(&after);
    world.pass(120_000, &[&after]);
    assert_eq!(world.refusal(&third), None, "it is not heard");
    world.connect(&mut third);
    assert!(world.refusal(&third).is_some());
}

#[test]
fn restarted_removed_server_is_readmitted() {
    let (mut leader, mut third) = after_the_removal(NEXT);
    let mut world = World::new(2);
    world.connect(&mut leader);
    world.connect(&mut third);
    assert_eq!(world.refusal(&third), None);
    assert_eq!(admissions(&mut world, &leader, third.report.info.folder), 1);
}

/// The server was removed before it knew that it was a member.
#[test]
fn a_fresh_server_that_was_removed_stops_too() {
    for (incarnation, stops) in [(INCARNATION, true), (NEXT, false)] {
        let (mut leader, _) = after_the_removal(incarnation);
        let mut fresh = Server::fresh(3);
        fresh.report.info.incarnation = Some(incarnation);
        let mut world = World::new(2);
        world.connect(&mut leader);
        world.connect(&mut fresh);
        world.pass(1_500, &[&leader, &fresh]);
        assert_eq!(world.refusal(&fresh).is_some(), stops);
        assert_eq!(admissions(&mut world, &leader, fresh.report.info.folder) == 0, stops);
    }
}

/// Orders the removal of server 3, and has the leader reply with `says`.
fn ask(
    world: &mut World,
    leader: &Server,
    says: OrderOutcome,
) -> (Vec<(FolderId, Incarnation)>, OrderOutcome) {
    ask_for("#3", world, leader, says)
}

fn ask_for(
    server: &str,
    world: &mut World,
    leader: &Server,
    says: OrderOutcome,
) -> (Vec<(FolderId, Incarnation)>, OrderOutcome) {
    let from = Party::Operator { name: "orders".to_owned() };
    let hello = Hello::new(from);
    world.links += 1;
    let link = LinkId(world.links);
    world.handle(Input::Opened { link, remote: "127.0.0.1:1".parse().unwrap(), hello });
    let wanted = Order::Remove { server: server.to_owned(), force: false, only_look: false };
    world.handle(Input::Message { link, message: Box::new(ToLb::Operate(wanted)) });
    let order = world.received(leader).into_iter().find_map(|told| match told {
        ToServer::Operate { number, incarnations, .. } => Some((number, incarnations)),
        _ => None,
    });
    let (number, incarnations) = order.expect("the leader is asked");
    world.message(leader, ToLb::Operated { number, outcome: says });
    let (_, answer) = world.sent.pop().expect("the operator is answered");
    let ToServer::Operated(outcome) = answer else { panic!("{answer:?}") };
    (incarnations, outcome)
}

/// The order includes the servers' incarnations, because the membership may not have the newest
/// ones.
#[test]
fn removal_outcome_reports_whether_the_process_still_runs() {
    let (mut after, mut third) = after_the_removal(INCARNATION);
    let mut world = World::new(2);
    let mut leader = Server::leader(1, 3, &voters(3));
    world.connect(&mut leader);
    world.connect(&mut third);
    let removes = OrderOutcome::Pending("being committed".to_owned());
    let (incarnations, outcome) = ask(&mut world, &leader, removes.clone());
    assert_eq!((incarnations, outcome), (vec![(third.report.info.folder, INCARNATION)], removes));

    let unknown = || OrderOutcome::Unknown("no member is called #3".to_owned());
    after.link = leader.link;
    leader = after;
    world.report(&leader);
    assert!(world.refusal(&third).is_some());
    for server in ["#3", "3", "srv-3"] {
        let (_, outcome) = ask_for(server, &mut world, &leader, unknown());
        assert!(matches!(outcome, OrderOutcome::Stops(_)), "{server}: {outcome:?}");
    }
    let (_, outcome) = ask_for("srv-4", &mut world, &leader, unknown());
    assert_eq!(outcome, unknown());
    world.message(&third, ToLb::Goodbye);
    world.break_link(&third);
    assert_eq!(ask(&mut world, &leader, unknown()).1, unknown());
}
