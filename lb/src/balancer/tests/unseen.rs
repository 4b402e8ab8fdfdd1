//! Tests the case in which the link to the leader is lost but other servers still follow it.

use cluster::control::{Order, OrderOutcome, Trouble};

use super::*;

/// Sets up a cluster that is led by server 1, in which only the other servers report.
fn unseen(world: &mut World, count: u16) -> Vec<Server> {
    let members = voters(count);
    let mut servers = vec![Server::leader(1, 3, &members)];
    servers.extend((2..=count).map(|number| Server::follower(number, 3, &members)));
    for server in &mut servers {
        server.report.leader = Some(ServerId(1));
        world.connect(server);
    }
    let leader = servers.remove(0);
    world.break_link(&leader);
    servers
}

fn links(servers: &[&Server]) -> Vec<LinkId> {
    servers.iter().map(|server| server.link).collect()
}

pub(super) fn operator(world: &mut World, wanted: &Order) -> LinkId {
    world.links += 1;
    let link = LinkId(world.links);
    let from = Party::Operator { name: "removesrv".to_owned() };
    let hello = Hello::new(from);
    world.handle(Input::Opened { link, remote: info(9).peer, hello });
    let message = Box::new(ToLb::Operate(wanted.clone()));
    world.handle(Input::Message { link, message });
    link
}

pub(super) fn outcome(world: &mut World, operator: LinkId) -> Option<OrderOutcome> {
    let at = world.sent.iter().position(|(link, _)| *link == operator)?;
    match world.sent.remove(at).1 {
        ToServer::Operated(outcome) => Some(outcome),
        other => panic!("{other:?}"),
    }
}

#[test]
fn unreachable_leader_is_relayed_to_and_listed_first() {
    let mut world = World::new(2);
    let mut servers = unseen(&mut world, 3);
    servers[1].report.commit_index = 9;
    world.report(&servers[1]);
    let routes = world.balancer.routes();
    assert_eq!((routes.leader, routes.servers), (None, links(&[&servers[0], &servers[1]])));
    assert_eq!(world.rotation(), [1, 2, 3], "clients may reach it");
    assert_eq!(world.stat("lb.leader").unwrap(), "srv-1");
    assert_eq!(world.stat("lb.leader_seen").unwrap(), "0");
    assert_eq!(world.stat("lb.relay").unwrap(), "srv-3", "the one that is furthest along");
    let is_said = |event: &crate::cluster::events::Event| event.text.contains("cannot reach it");
    world.pass(1_900, &[&servers[0], &servers[1]]);
    assert!(!world.balancer.events().iter().any(is_said), "it may be a failover");
    world.pass(100, &[&servers[0], &servers[1]]);
    let last = world.balancer.events().iter().last().unwrap();
    assert_eq!(last.severity, Severity::Warning);
    assert!(
        last.text.contains("srv-1 leads in term 3, but this load balancer cannot reach it"),
        "{}",
        last.text
    );

    // A single remaining follower is not a majority, but can still relay.
    world.break_link(&servers[0]);
    assert_eq!(world.balancer.routes().servers, links(&[&servers[1]]));
    assert_eq!(world.rotation(), [3]);

    let mut leader = Server::leader(1, 3, &voters(3));
    leader.report.leader = Some(ServerId(1));
    world.connect(&mut leader);
    let routes = world.balancer.routes();
    assert_eq!(routes.leader, Some(leader.link));
    assert_eq!(world.stat("lb.leader_seen").unwrap(), "1");
    assert_eq!(world.stat("lb.relay").unwrap(), "-");
}

#[test]
fn nothing_is_relayed_to_a_leader_reported_as_exited() {
    let mut world = World::new(2);
    let mut servers = unseen(&mut world, 5);
    servers[0].report.leader = None;
    servers[0].report.gone_leader = Some((ServerId(1), 3));
    world.report(&servers[0]);
    assert_eq!(world.balancer.routes(), Routes::default());
    assert!(world.rotation().is_empty());
    // The report turns out to be a false alarm.
    servers[0].report.leader = Some(ServerId(1));
    servers[0].report.gone_leader = None;
    world.report(&servers[0]);
    assert_eq!(world.balancer.routes().servers.len(), 4);
}

#[test]
fn leader_of_the_newest_term_wins() {
    let members = voters(3);
    let mut world = World::new(2);
    let mut old = Server::leader(1, 3, &members);
    old.report.leader = Some(ServerId(1));
    world.connect(&mut old);
    assert_eq!(world.balancer.routes().leader, Some(old.link));
    // The old leader does not know that it has been replaced, and the new leader is unreachable.
    let mut follower = Server::follower(2, 4, &members);
    follower.report.leader = Some(ServerId(3));
    world.connect(&mut follower);
    let routes = world.balancer.routes();
    assert_eq!((routes.leader, routes.servers), (None, links(&[&follower])));
}

#[test]
fn orders_are_relayed_through_a_follower() {
    let mut world = World::new(2);
    let servers = unseen(&mut world, 3);
    let wanted = Order::Transfer { to: None };
    let asks = operator(&mut world, &wanted);
    let number = world
        .received(&servers[0])
        .into_iter()
        .find_map(|message| match message {
            ToServer::Operate { number, .. } => Some(number),
            _ => None,
        })
        .expect("the order");
    assert_eq!(outcome(&mut world, asks), None);
    let done = OrderOutcome::HandsOver("srv-2".to_owned());
    let answer = ToLb::Operated { number, outcome: done.clone() };
    world.message(&servers[1], answer.clone());
    assert_eq!(outcome(&mut world, asks), None, "only who was asked has a say");
    world.message(&servers[0], answer);
    assert_eq!(outcome(&mut world, asks), Some(done));

    // The reply is lost between the servers.
    let asks = operator(&mut world, &wanted);
    world.pass(3_100, &[&servers[0], &servers[1]]);
    assert!(matches!(outcome(&mut world, asks), Some(OrderOutcome::Pending(_))));

    // The admission of a fresh server is relayed too.
    let mut fresh = Server::fresh(4);
    world.connect(&mut fresh);
    let asked = world.received(&servers[0]);
    assert!(asked.iter().any(|message| matches!(message, ToServer::Admit { .. })), "{asked:?}");
}

#[test]
fn transfer_to_a_server_that_cannot_lead_is_refused() {
    let mut world = World::new(2);
    let mut servers = unseen(&mut world, 3);
    servers[1].report.trouble = Some(Trouble::DiskFull);
    world.report(&servers[1]);
    for name in ["srv-3", "#3", "3"] {
        let asks = operator(&mut world, &Order::Transfer { to: Some(name.to_owned()) });
        let why = "srv-3 cannot lead now: disk-full".to_owned();
        assert_eq!(outcome(&mut world, asks), Some(OrderOutcome::Refused(why)), "{name}");
    }
    let asks = operator(&mut world, &Order::Transfer { to: Some("srv-2".to_owned()) });
    assert_eq!(outcome(&mut world, asks), None, "the leader decides");
}

#[test]
fn leader_that_stepped_down_is_not_routed_to() {
    let mut world = World::new(2);
    let members = voters(3);
    let mut servers = vec![Server::leader(1, 3, &members)];
    servers.extend((2..=3).map(|number| Server::follower(number, 3, &members)));
    for server in &mut servers {
        server.report.leader = Some(ServerId(1));
        world.connect(server);
    }
    // The leader has stepped down, and the others do not know it yet.
    servers[0].report =
        Report { term: 4, leader: None, role: Role::Follower, ..servers[0].report.clone() };
    world.report(&servers[0]);
    assert_eq!(world.balancer.routes(), Routes::default());
}
