use base::telemetry::counts::{Counted, Counts};
use cluster::control::Trouble;

use super::*;

#[test]
fn the_leader_comes_first_then_the_others_and_learners_last() {
    let mut world = World::new(2);
    let mut members = voters(6);
    members[0].voter = false;
    let mut servers: Vec<Server> =
        (1..=6).map(|number| Server::follower(number, 3, &members)).collect();
    servers[0].report.role = Role::Learner;
    for server in &mut servers {
        world.connect(server);
    }
    assert!(world.rotation().is_empty(), "no leader, nobody");
    assert_eq!(world.balancer.view().version, 100);

    servers[3].report.role = Role::Leader;
    world.report(&servers[3]);
    assert_eq!(world.rotation(), [4, 2, 3, 5, 6], "five at most");
    world.break_link(&servers[2]);
    assert_eq!(world.rotation(), [4, 2, 5, 6, 1]);
    assert_eq!(world.balancer.view().version, 102);
    world.report(&servers[3]);
    assert_eq!(world.balancer.view().version, 102, "nothing new, no new version");
}

/// Returns the numbers of the servers that `get-servers` lists for one client.
fn told(world: &mut World, policy: Policy) -> Vec<u16> {
    world.balancer.get_servers(policy).iter().map(|server| server.port() - 7000).collect()
}

#[test]
fn round_robin_rotates_the_first_server() {
    let mut world = World::new(2);
    let mut members = voters(7);
    members[6].voter = false;
    assert!(told(&mut world, Policy::RoundRobin).is_empty());
    let mut servers: Vec<Server> =
        (1..=7).map(|number| Server::follower(number, 3, &members)).collect();
    servers[6].report.role = Role::Learner;
    for server in &mut servers {
        world.connect(server);
    }
    assert!(told(&mut world, Policy::RoundRobin).is_empty(), "no leader, nobody");
    servers[2].report.role = Role::Leader;
    world.report(&servers[2]);
    let version = world.balancer.view().version;
    let first: Vec<_> = (0..6).map(|_| told(&mut world, Policy::RoundRobin)[0]).collect();
    assert_eq!(first, [1, 2, 3, 4, 5, 6], "the leader is one of them, who catches up is not");
    assert_eq!(told(&mut world, Policy::RoundRobin), [1, 2, 3, 4, 5], "five at most");
    assert_eq!(told(&mut world, Policy::RoundRobin), [2, 3, 4, 5, 6]);
    assert_eq!(told(&mut world, Policy::Leader), [3, 1, 2, 4, 5]);
    world.break_link(&servers[3]);
    world.break_link(&servers[4]);
    let mut all = told(&mut world, Policy::RoundRobin);
    assert_eq!(all.last(), Some(&7), "who catches up is last");
    all.sort_unstable();
    assert_eq!(all, [1, 2, 3, 6, 7]);
    assert_eq!(world.balancer.view().version, version + 2, "two have left, nothing else");
}

#[test]
fn the_least_loaded_is_named_first() {
    let mut world = World::new(2);
    let mut servers: Vec<Server> =
        (1..=3).map(|number| Server::follower(number, 3, &voters(3))).collect();
    servers[0].report.role = Role::Leader;
    for (server, connections) in servers.iter_mut().zip([5, 2, 9]) {
        server.report.connections = connections;
        world.connect(server);
    }
    assert_eq!(told(&mut world, Policy::LeastLoaded), [2, 1, 3]);
    // Until the next report, clients directed to a server count toward its load.
    let first: Vec<_> = (0..5).map(|_| told(&mut world, Policy::LeastLoaded)[0]).collect();
    assert_eq!(first[..2], [2, 2]);
    let later = [first[2], first[3], first[4]];
    assert!(later.contains(&1) && later.contains(&2), "{first:?}");
    servers[1].report.connections = 1;
    world.report(&servers[1]);
    assert_eq!(told(&mut world, Policy::LeastLoaded)[0], 2);
}

#[test]
fn slow_server_is_avoided_unless_all_are_slow() {
    let mut world = World::new(2);
    let mut servers: Vec<Server> =
        (1..=3).map(|number| Server::follower(number, 3, &voters(3))).collect();
    servers[0].report.role = Role::Leader;
    for server in &mut servers {
        server.report.leader = Some(ServerId(1));
        world.connect(server);
    }
    assert_eq!(world.balancer.routes().servers.len(), 3);
    servers[1].report.was_slow = true;
    world.report(&servers[1]);
    assert_eq!(world.balancer.routes().servers.len(), 2);
    for _ in 0..3 {
        assert_eq!(told(&mut world, Policy::RoundRobin).last(), Some(&2));
    }
    for server in &mut servers {
        server.report.trouble = Some(Trouble::SlowDisk);
        world.report(server);
    }
    assert_eq!(world.balancer.routes().servers.len(), 3);
}

#[test]
fn a_leader_of_an_earlier_term_is_not_the_leader() {
    let mut world = World::new(2);
    let mut old = Server::leader(1, 3, &voters(3));
    let mut new = Server::leader(2, 4, &voters(3));
    world.connect(&mut new);
    world.connect(&mut old);
    assert_eq!(world.rotation(), [2, 1]);
    assert_eq!(world.stat("lb.leader").as_deref(), Some("srv-2"));
    // The new leader is gone. The old one still claims to lead.
    world.break_link(&new);
    assert_eq!(world.rotation(), [1]);
}

#[test]
fn fresh_servers_are_not_in_the_rotation() {
    let mut world = World::new(2);
    world.connect(&mut Server::leader(1, 3, &voters(1)));
    world.connect(&mut Server::fresh(2));
    assert_eq!(world.rotation(), [1]);
}

#[test]
fn stats_report_the_load_balancer_and_every_server() {
    let mut world = World::new(2);
    assert_eq!(world.stat("lb.cluster").as_deref(), Some("-"));
    assert_eq!(world.stat("lb.bootstrapped").as_deref(), Some("0"));

    let mut members = voters(3);
    members[1].voter = false;
    let mut one = Server::leader(1, 3, &members);
    one.report.last_index = 1000;
    one.report.keys = 42;
    one.report.backups = Some(Backups { failed: Some("no room".to_owned()), ..Backups::every(60) });
    let mut two = Server::member(2, Role::Learner, 3, &members);
    two.report.last_index = 900;
    two.report.leader = Some(ServerId(1));
    world.connect(&mut two);
    world.connect(&mut one);
    world.now += Duration::from_millis(90_120);

    let expected = [
        ("lb.name", "lb-1"),
        ("lb.uptime_secs", "90"),
        ("lb.cluster", "000000000000000000000000000000c1"),
        ("lb.leader", "srv-1"),
        ("lb.expect", "2"),
        ("lb.bootstrapped", "1"),
        ("server.srv-1.role", "leader"),
        ("server.srv-1.state", "live"),
        ("server.srv-1.voter", "1"),
        ("server.srv-1.lag", "0"),
        ("server.srv-1.keys", "42"),
        ("server.srv-1.leader", "-"),
        ("server.srv-1.heard_ms", "90120"),
        ("server.srv-2.lag", "100"),
        ("server.srv-2.leader", "1"),
        ("server.srv-2.voter", "0"),
        ("server.srv-2.client", "127.0.0.1:7002"),
        ("server.srv-2.peer", "127.0.0.1:6002"),
        ("server.srv-2.folder", "00000000000000000000000000000002"),
        // This server is known only from the leader's membership.
        ("server.srv-3.state", "silent"),
        ("server.srv-3.id", "3"),
        ("server.srv-3.role", "-"),
    ];
    for (key, value) in expected {
        assert_eq!(world.stat(key).as_deref(), Some(value), "{key}");
    }
    let text = world.stats();
    let mut lines = text.lines();
    assert!(lines.all(|line| line.split(' ').count() == 3 && line.starts_with("STAT ")));

    let events = lines_of(&crate::stats::events(&world.balancer, world.now));
    assert!(events.contains("STAT event.1 90120 "), "{events}");
    assert!(events.contains("srv-1 leads in term 3"), "{events}");
}

#[test]
fn stats_about_the_items_are_those_of_the_leader() {
    let mut world = World::new(2);
    let mut leader = Server::leader(1, 3, &voters(2));
    let mut follower = Server::follower(2, 3, &voters(2));
    leader.report.evicted_idle_s = 40;
    // The follower's report is more recent than the leader's.
    follower.report.applied_index = 9;
    for server in [&mut leader, &mut follower] {
        server.report.counts.add(Counted::Evictions, 2);
        world.connect(server);
    }
    let (counts, items) = crate::stats::total_counts(&world.balancer);
    assert_eq!(counts.of(Counted::Evictions), 4);
    assert_eq!(items.map(|report| report.evicted_idle_s), Some(40));
}

#[test]
fn stats_reset_survives_a_server_restart() {
    let mut world = World::new(2);
    let mut leader = Server::leader(1, 3, &voters(2));
    let mut follower = Server::follower(2, 3, &voters(2));
    let sum = |world: &mut World, leader: &mut Server, more| {
        leader.report.counts.add(Counted::CmdSet, more);
        world.report(leader);
        crate::stats::total_counts(&world.balancer).0.of(Counted::CmdSet)
    };
    follower.report.counts.add(Counted::CmdSet, 10);
    world.connect(&mut leader);
    world.connect(&mut follower);
    assert_eq!(sum(&mut world, &mut leader, 5), 15);
    world.balancer.handle_stats_reset();
    assert_eq!(sum(&mut world, &mut leader, 0), 0);
    assert_eq!(sum(&mut world, &mut leader, 2), 2);
    leader.report.counts = Counts::default();
    assert_eq!(sum(&mut world, &mut leader, 1), 1);
    assert_eq!(sum(&mut world, &mut leader, 20), 21);
}

#[test]
fn stats_tell_voters_learners_and_removed_servers_apart() {
    let mut world = World::new(2);
    let mut members = voters(3);
    members[2].voter = false;
    let mut one = Server::leader(1, 1, &members);
    // This server was absent and does not know that it has been removed.
    let mut four = Server::follower(4, 1, &voters(4));
    let mut fresh = Server::fresh(5);
    for server in [&mut one, &mut four, &mut fresh] {
        world.connect(server);
    }
    let vote = |number: u16| world.stat(&format!("server.srv-{number}.vote")).unwrap();
    let votes: Vec<_> = (1..=5).map(vote).collect();
    assert_eq!(votes, ["voter", "voter", "learner", "removed", "-"]);
}

#[test]
fn auto_discovery_gets_all_voters_of_the_newest_list_whoever_leads() {
    let listed = |world: &World| {
        let list = world.balancer.server_list();
        (list.version, list.servers.iter().map(|at| at.port() - 7000).collect::<Vec<_>>())
    };
    let mut world = World::new(2);
    let mut members = voters(7);
    members[6].voter = false;
    let mut old = Server::leader(2, 3, &members);
    world.connect(&mut old);
    assert_eq!(listed(&world), (101, vec![2]), "no server has reported a list");

    let mut behind = Server::follower(1, 3, &members[..3]);
    let mut ahead = Server::follower(3, 3, &members);
    (behind.report.list_version, ahead.report.list_version) = (1003, 1006);
    world.connect(&mut ahead);
    world.connect(&mut behind);
    assert_eq!(listed(&world), (1006, vec![1, 2, 3, 4, 5, 6]));
    for server in [&old, &ahead] {
        world.break_link(server);
    }
    assert!(world.rotation().is_empty());
    assert_eq!(listed(&world), (1006, vec![1, 2, 3, 4, 5, 6]));
}
