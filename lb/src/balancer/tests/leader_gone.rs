//! Tests failover when the followers report that the leader's process has exited.

use super::*;

/// Connects a cluster of `count` servers that is led by server 1.
fn led(world: &mut World, count: u16) -> Vec<Server> {
    let members = voters(count);
    let mut servers = vec![Server::leader(1, 3, &members)];
    servers.extend((2..=count).map(|number| Server::follower(number, 3, &members)));
    for server in &mut servers {
        server.report.leader = Some(ServerId(1));
        server.report.last_index = 10;
        world.connect(server);
    }
    servers
}

fn loses_its_leader(world: &mut World, server: &mut Server) {
    server.report.leader = None;
    server.report.gone_leader = Some((ServerId(1), 3));
    world.report(server);
}

/// Returns the campaign hints sent since the last call, as pairs of server number and term.
fn hints(world: &mut World, servers: &[Server]) -> Vec<(u16, u64)> {
    let mut hints = Vec::new();
    for (number, server) in (1..).zip(servers) {
        for message in world.received(server) {
            if let ToServer::Campaign { term } = message {
                hints.push((number, term));
            }
        }
    }
    hints
}

#[test]
fn majority_report_triggers_a_campaign_by_the_longest_log() {
    let mut world = World::new(2);
    let mut servers = led(&mut world, 3);
    servers[2].report.last_index = 11;
    loses_its_leader(&mut world, &mut servers[1]);
    assert_eq!(world.rotation(), [1, 2, 3], "one of three may err");
    assert_eq!(hints(&mut world, &servers), []);
    loses_its_leader(&mut world, &mut servers[2]);
    assert_eq!(hints(&mut world, &servers), [(3, 3)]);
    assert!(world.rotation().is_empty());
    assert_eq!(world.balancer.routes(), Routes::default());
    assert_eq!(world.closed, [servers[0].link]);
    // The hint is sent only once.
    let alive = [servers[1].clone(), servers[2].clone()];
    world.pass(1000, &[&alive[0], &alive[1]]);
    assert_eq!(hints(&mut world, &servers), []);
}

#[test]
fn smallest_id_campaigns_when_logs_are_equal() {
    let mut world = World::new(2);
    let mut servers = led(&mut world, 5);
    for number in [4, 2, 3] {
        loses_its_leader(&mut world, &mut servers[number]);
    }
    assert_eq!(hints(&mut world, &servers), [(3, 3)]);
}

#[test]
fn leaderless_voters_count_once_one_reports_the_exit() {
    let mut world = World::new(2);
    let mut servers = led(&mut world, 3);
    for server in &mut servers[1..] {
        server.report.leader = None;
        world.report(server);
    }
    assert_eq!(hints(&mut world, &servers), []);
    assert_eq!(world.rotation(), [1, 2, 3]);
    loses_its_leader(&mut world, &mut servers[2]);
    assert_eq!(hints(&mut world, &servers), [(2, 3)]);
}

#[test]
fn only_live_voters_count_toward_the_majority() {
    let mut world = World::new(2);
    let mut members = voters(4);
    members.push(record(5, 5, false));
    let mut servers: Vec<_> = (1..=5)
        .map(|number| {
            let role = [Role::Leader, Role::Follower][usize::from(number > 1)];
            let mut server = Server::member(number, role, 3, &members);
            server.report.leader = Some(ServerId(1));
            world.connect(&mut server);
            server
        })
        .collect();
    // For the dead server, the load balancer has only the reports from its time as leader.
    loses_its_leader(&mut world, &mut servers[1]);
    loses_its_leader(&mut world, &mut servers[4]);
    loses_its_leader(&mut world, &mut servers[2]);
    let gone = servers[3].clone();
    loses_its_leader(&mut world, &mut servers[3]);
    assert_eq!(hints(&mut world, &servers), [(2, 3)], "three of four voters");
    world.break_link(&gone);

    let mut world = World::new(2);
    let mut servers = led(&mut world, 3);
    loses_its_leader(&mut world, &mut servers[1]);
    let silent = servers[1].clone();
    world.break_link(&silent);
    loses_its_leader(&mut world, &mut servers[2]);
    assert_eq!(hints(&mut world, &servers), []);
}

#[test]
fn running_election_gets_no_hint_but_drops_the_dead_leader() {
    let mut world = World::new(2);
    let mut servers = led(&mut world, 3);
    servers[1].report.role = Role::Candidate;
    servers[1].report.term = 4;
    loses_its_leader(&mut world, &mut servers[1]);
    loses_its_leader(&mut world, &mut servers[2]);
    assert_eq!(hints(&mut world, &servers), []);
    assert!(world.rotation().is_empty());
    // The others continue the election.
    for server in &mut servers[1..] {
        server.report.term = 5;
        loses_its_leader(&mut world, server);
    }
    assert_eq!(hints(&mut world, &servers), []);
    servers[1].report = Report {
        role: Role::Leader,
        leader: Some(ServerId(2)),
        gone_leader: None,
        dismissed: Vec::new(),
        ..servers[1].report.clone()
    };
    world.report(&servers[1]);
    assert_eq!(world.rotation(), [2, 3]);
}

#[test]
fn a_failover_is_one_event_with_its_steps() {
    let mut world = World::new(2);
    let mut servers = led(&mut world, 3);
    let before = world.balancer.events().iter().count();
    loses_its_leader(&mut world, &mut servers[1]);
    loses_its_leader(&mut world, &mut servers[2]);
    let last = world.balancer.events().iter().last().unwrap();
    assert_eq!(last.text, "no leader", "it is listed while it is true");
    let next = &mut servers[1];
    for (role, leader) in [(Role::Candidate, None), (Role::Leader, Some(ServerId(2)))] {
        (next.report.role, next.report.term, next.report.leader) = (role, 4, leader);
        world.report(next);
    }
    let events = crate::stats::event_list(&world.balancer, world.now);
    let [event] = &events[before..] else { panic!("{events:#?}") };
    assert_eq!((&*event.text, event.is_failover), ("srv-2 leads in term 4", true));
    let mut steps: Vec<_> = event.steps.iter().map(|step| &step.text).collect();
    steps.sort();
    let expected = [
        "no leader",
        "srv-2 went from candidate to leader",
        "srv-2 went from follower to candidate",
        "the process of srv-1 is gone, srv-2 may take over",
    ];
    assert_eq!(steps, expected);
}

#[test]
fn the_events_say_why_another_server_leads() {
    use cluster::control::{Cause, HandOver, Trouble};
    let event = |elected, handed_over| {
        let mut world = World::new(2);
        let mut servers = led(&mut world, 3);
        let [one, two, ..] = &mut servers[..] else { unreachable!() };
        (one.report.role, one.report.leader) = (Role::Follower, None);
        (two.report.role, two.report.leader) = (Role::Leader, Some(ServerId(2)));
        (one.report.handed_over, two.report.elected) = (handed_over, elected);
        for server in [one, two] {
            server.report.term = 4;
            world.report(server);
        }
        let events = world.balancer.events().iter();
        let leads = events.map(|event| event.text.clone()).find(|text| text.contains("term 4"));
        leads.expect("an event")
    };
    let one = ServerId(1);
    let handed_over = |term, why| event(Some(Cause::HandOver(one)), Some((term, why)));
    let slow = HandOver::Trouble(Trouble::SlowDisk);
    for (event, cause) in [
        (event(None, None), ""),
        (event(Some(Cause::Gone(one)), None), ", because the process of srv-1 has ended"),
        (event(Some(Cause::Silence(312)), None), ", because it had heard no leader for 312 ms"),
        (handed_over(3, slow), ", because srv-1 has handed over: it had slow-disk"),
        (handed_over(3, HandOver::Stop), ", because srv-1 has handed over: it was asked to stop"),
        (
            handed_over(3, HandOver::Operator),
            ", because srv-1 has handed over: an operator requested it",
        ),
        // The recorded handover is from an earlier term, and the reason for this one has not been
        // reported yet.
        (handed_over(2, slow), ", because srv-1 has handed over"),
    ] {
        assert_eq!(event, format!("srv-2 leads in term 4{cause}"));
    }
}

#[test]
fn leader_returns_after_a_false_alarm_and_can_fail_again() {
    let mut world = World::new(2);
    let mut servers = led(&mut world, 3);
    loses_its_leader(&mut world, &mut servers[1]);
    loses_its_leader(&mut world, &mut servers[2]);
    assert_eq!(hints(&mut world, &servers), [(2, 3)]);
    // After a false alarm, the leader registers again and stays the leader.
    let mut one = servers[0].clone();
    world.connect(&mut one);
    for server in &mut servers[1..] {
        server.report.leader = Some(ServerId(1));
        server.report.gone_leader = None;
        world.report(server);
    }
    assert_eq!(world.rotation(), [1, 2, 3]);
    for server in &mut servers[1..] {
        server.report.term = 5;
        server.report.leader = None;
        server.report.gone_leader = Some((ServerId(1), 5));
        world.report(server);
    }
    assert_eq!(hints(&mut world, &servers), [(2, 5)]);
}
