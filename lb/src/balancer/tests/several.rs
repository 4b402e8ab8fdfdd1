//! Tests several load balancers that share the same servers.

use cluster::control::{Order, OrderOutcome};

use super::unseen::{operator, outcome};
use super::*;

/// Makes the server's report say that it has learned of the cluster from the `other` load balancer.
fn hear(server: &mut Server, other: &World) {
    server.report.heard_of = other.balancer.cluster();
}

#[test]
fn only_the_designated_load_balancer_forms_a_cluster() {
    let mut first = World::new(2);
    let mut second = World::new(2);
    let mut servers = [Server::fresh(1), Server::fresh(2)];
    for server in &mut servers {
        let mut elsewhere = server.clone();
        elsewhere.report.may_found = false;
        second.connect(&mut elsewhere);
        second.pass(1100, &[&elsewhere]);
        let waiting_for = second.waiting_for(&elsewhere).unwrap();
        assert!(waiting_for.contains("only the load balancer with the smallest"), "{waiting_for}");
        first.connect(server);
    }
    second.pass(3000, &[]);
    assert_eq!(second.balancer.cluster(), None);
    first.pass(1500, &[&servers[0], &servers[1]]);
    assert_eq!(first.balancer.cluster(), Some(CLUSTER));

    // The report of a member is enough for the second load balancer.
    let mut one = Server::leader(1, 1, &voters(2));
    second.connect(&mut one);
    assert_eq!(second.disk.cluster, Some(CLUSTER));
    assert_eq!(second.rotation(), [1]);
}

#[test]
fn no_cluster_is_formed_before_all_load_balancers_reply() {
    let mut first = World::new(2);
    let mut servers = [Server::fresh(1), Server::fresh(2)];
    let silent = "127.0.0.1:5009".parse().unwrap();
    for server in &mut servers {
        server.report.unheard = vec![silent];
        first.connect(server);
    }
    first.pass(3000, &[&servers[0], &servers[1]]);
    assert_eq!(first.balancer.cluster(), None);
    let waiting_for = first.waiting_for(&servers[0]).unwrap();
    assert!(waiting_for.contains("load balancer 127.0.0.1:5009 to answer"), "{waiting_for}");
    servers[0].report.unheard.clear();
    first.pass(1000, &[&servers[0], &servers[1]]);
    assert_eq!(first.balancer.cluster(), None, "one server has not heard it yet");
    servers[1].report.unheard.clear();
    first.pass(1000, &[&servers[0], &servers[1]]);
    assert_eq!(first.balancer.cluster(), Some(CLUSTER));
}

/// The load balancer has lost its saved state, and the members have not connected to it yet.
#[test]
fn new_load_balancer_delays_reporting_that_it_has_no_cluster() {
    let mut started = World::new(1);
    let mut fresh = Server::fresh(5);
    fresh.report.may_found = false;
    started.connect(&mut fresh);
    started.pass(900, &[&fresh]);
    assert!(started.received(&fresh).is_empty());
    let mut one = Server::leader(1, 1, &voters(1));
    started.connect(&mut one);
    let cluster = started.received(&fresh).into_iter().find_map(|told| match told {
        ToServer::Registered { cluster, .. } => Some(cluster),
        _ => None,
    });
    assert_eq!(cluster, Some(Some(CLUSTER)));

    // No member has connected in time. A load balancer that may form a cluster replies immediately,
    // because it does the bootstrap wait itself.
    let mut alone = World::new(1);
    alone.connect(&mut fresh);
    alone.pass(1100, &[&fresh]);
    assert!(alone.waiting_for(&fresh).is_some());
    let mut founder = World::new(2);
    fresh.report.may_found = true;
    founder.connect(&mut fresh);
    assert!(founder.waiting_for(&fresh).is_some(), "whoever starts it sees progress at once");
}

#[test]
fn no_cluster_is_formed_if_another_load_balancer_knows_one() {
    let mut knows = World::new(1);
    let mut one = Server::leader(1, 1, &voters(1));
    knows.connect(&mut one);
    // The only member does not know the load balancer that lost its state, so that load balancer
    // has no leader to ask. The fresh server waits and is told why.
    let mut forgot = World::new(1);
    let mut fresh = Server::fresh(5);
    hear(&mut fresh, &knows);
    forgot.connect(&mut fresh);
    forgot.pass(5000, &[&fresh]);
    assert_eq!(forgot.balancer.cluster(), None);
    let waiting_for = forgot.waiting_for(&fresh).unwrap();
    assert!(waiting_for.contains(&CLUSTER.to_string()), "{waiting_for}");
    assert!(waiting_for.contains("another load balancer"), "{waiting_for}");
    // As soon as a member reports, the server is admitted.
    forgot.connect(&mut one);
    forgot.pass(500, &[&one, &fresh]);
    assert!(
        forgot.received(&one).iter().any(|told| matches!(told, ToServer::Admit { .. })),
        "the leader is asked"
    );
}

#[test]
fn load_balancers_of_two_clusters_do_not_share_a_server() {
    let mut world = World::new(1);
    let mut one = Server::leader(1, 1, &voters(1));
    world.connect(&mut one);
    let mut fresh = Server::fresh(5);
    fresh.report.heard_of = Some(OTHER_CLUSTER);
    world.connect(&mut fresh);
    let why = world.refusal(&fresh).unwrap();
    assert!(why.contains("load balancers of one cluster only"), "{why}");
}

#[test]
fn two_load_balancers_assign_a_server_the_same_id() {
    let mut first = World::new(1);
    let mut second = World::new(1);
    let mut leader = Server::leader(1, 1, &voters(1));
    let mut late = Server::fresh(2);
    for world in [&mut first, &mut second] {
        let mut leader = leader.clone();
        let mut late = late.clone();
        world.connect(&mut leader);
        world.connect(&mut late);
        let admit = ToServer::Admit { info: late.report.info.clone(), incarnations: Vec::new() };
        assert!(world.received(&leader).contains(&admit));
    }
    // The assigned id does not depend on which load balancer asks, because admission is idempotent
    // for each directory.
    leader.report.members.push(record(2, 2, false));
    let mut adoptions = Vec::new();
    for world in [&mut first, &mut second] {
        let mut leader = leader.clone();
        let mut late = late.clone();
        world.connect(&mut leader);
        world.connect(&mut late);
        adoptions.push(world.adoption(&late).unwrap());
    }
    assert_eq!(adoptions[0], adoptions[1]);
    late.adopt(&adoptions[0]);
    first.connect(&mut late);
    assert_eq!(first.adoption(&late), None, "it has its place");
}

#[test]
fn a_fresh_server_that_nobody_can_reach_is_refused() {
    let mut world = World::new(1);
    let mut one = Server::leader(1, 1, &voters(1));
    world.connect(&mut one);
    let mut hidden = Server::fresh(2);
    world.open(&mut hidden);
    hidden.report.info.peer = "127.0.0.9:6002".parse().unwrap();
    world.unreachable.push(hidden.report.info.peer);
    world.report(&hidden);
    assert_eq!(world.refusal(&hidden), None, "one probe proves nothing");
    world.pass(500, &[&one, &hidden]);
    let why = world.refusal(&hidden).unwrap();
    assert!(why.contains("127.0.0.9:6002") && why.contains("--sip"), "{why}");
    assert!(world.received(&one).iter().all(|told| !matches!(told, ToServer::Admit { .. })));

    // The server reconnects with a reachable address.
    hidden.report.info.peer = "127.0.0.1:6999".parse().unwrap();
    world.connect(&mut hidden);
    world.pass(2000, &[&one, &hidden]);
    assert!(world.received(&one).iter().any(|told| matches!(told, ToServer::Admit { .. })));
}

#[test]
fn a_fresh_server_that_reports_from_its_address_survives_failed_probes() {
    let mut world = World::new(1);
    let mut one = Server::fresh(1);
    world.unreachable.push(one.report.info.peer);
    world.connect(&mut one);
    assert!(world.waiting_for(&one).unwrap().contains("to reach it: nobody answered"));
    world.pass(10_000, &[&one]);
    assert_eq!(world.received(&one), []);
    world.unreachable.clear();
    world.pass(500, &[&one]);
    assert!(world.adoption(&one).is_some());
}

#[test]
fn introduction_reaches_current_and_future_servers() {
    let mut world = World::new(2);
    let members = voters(2);
    let mut here = Server::leader(1, 1, &members);
    let mut later = Server::follower(2, 1, &members);
    world.connect(&mut here);
    let lb = "10.0.0.2:5001".parse().unwrap();
    let asks = operator(&mut world, &Order::Introduce { lb });
    assert_eq!(outcome(&mut world, asks), Some(OrderOutcome::Done("srv-1".to_owned())));
    assert!(world.received(&here).contains(&ToServer::RegisterWith { lb }));
    world.connect(&mut later);
    assert!(world.received(&later).contains(&ToServer::RegisterWith { lb }));
    let mut restarted = world.restart(2);
    restarted.connect(&mut later);
    assert!(restarted.received(&later).contains(&ToServer::RegisterWith { lb }));
}
