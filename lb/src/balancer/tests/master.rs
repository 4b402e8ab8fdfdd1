//! Tests which master a sentinel announces, and what its load balancer reports to the servers.

use cluster::control::{LbList, LbState, ListedLb, SentinelInfo};

use super::*;

fn at(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Builds a list with version `changes` whose master has the given port and state. The load
/// balancer under test has port 1.
fn list(changes: u64, port: u16, state: LbState) -> Option<LbList> {
    let name = format!("lb-{port}");
    let client = at(port);
    let master = ListedLb {
        name,
        client,
        state,
        may_be_master: true,
        is_master: true,
        is_standby: false,
        may_have_moved: false,
        forwards: false,
        unreached_shards: Vec::new(),
        certificate_gap: None,
        announcement: Default::default(),
        peer: None,
    };
    Some(LbList { version: (1, changes), epoch: changes, balancers: vec![master] })
}

/// Creates a sentinel, with a leader and a follower that report `list` to it.
fn start(list: &Option<LbList>) -> (World, [Server; 2]) {
    let mut world = World::new(3);
    world.balancer.handle_state(LbState::Live, true);
    world.now = Duration::from_millis(1);
    let mut servers = [Server::leader(1, 1, &voters(3)), Server::follower(2, 1, &voters(3))];
    for server in &mut servers {
        server.report.leader = Some(ServerId(1));
        server.report.lb_list.clone_from(list);
        world.connect(server);
    }
    (world, servers)
}

/// Advances time by `ms` while only `servers` report, and returns the master that the sentinel then
/// announces.
fn hear(world: &mut World, ms: u64, servers: &[Server]) -> Master {
    for _ in 0..ms / 250 {
        world.now += Duration::from_millis(250);
        for server in servers {
            world.report(server);
        }
        world.handle(Input::Tick);
    }
    world.balancer.master()
}

#[test]
fn a_sentinel_names_the_master_of_the_newest_list_unless_that_drains() {
    let (mut world, mut servers) = start(&list(1, 2, LbState::Live));
    assert_eq!(world.balancer.master(), Master::At(at(2)));
    for (list, master) in [
        (list(2, 2, LbState::Restarting), Master::At(at(2))),
        (list(3, 2, LbState::Draining), Master::Undecided),
        (list(4, 3, LbState::Live), Master::At(at(3))),
        (list(1, 2, LbState::Live), Master::At(at(3))),
    ] {
        servers[1].report.lb_list = list;
        assert_eq!(hear(&mut world, 3_500, &servers), master);
    }
    servers[0].report.lb_list = Some(LbList { version: (2, 5), ..LbList::default() });
    assert_eq!(hear(&mut world, 4_500, &servers), Master::Undecided);
    assert_eq!(hear(&mut world, 500, &servers), Master::At(at(1)), "nobody waits for ever");
}

#[test]
fn clients_wait_for_a_successor_after_the_master_exits() {
    let (mut world, mut servers) = start(&list(1, 2, LbState::Live));
    world.handle(Input::MasterWatched { client: at(2), is_gone: true });
    assert_eq!(hear(&mut world, 250, &servers), Master::Undecided);
    let last = world.sent.last().map(|(_, message)| message);
    assert!(matches!(last, Some(ToServer::LbReport { report }) if report.gone == Some(at(2))));
    servers[0].report.lb_list = list(2, 3, LbState::Live);
    assert_eq!(hear(&mut world, 250, &servers), Master::At(at(3)));
}

#[test]
fn cluster_clients_get_the_next_master_without_waiting() {
    let mut all = list(1, 2, LbState::Live).unwrap();
    for (port, state) in [(3, LbState::Silent), (4, LbState::Live), (1, LbState::Live)] {
        let other = list(1, port, state).unwrap().balancers.remove(0);
        all.balancers.push(ListedLb { is_master: false, ..other });
    }
    let (mut world, _) = start(&Some(all));
    let shard = world.balancer.shard();
    assert_eq!((shard.master, shard.replicas), (at(2), [at(1), at(4)].into()));
    world.handle(Input::MasterWatched { client: at(2), is_gone: true });
    let shard = world.balancer.shard();
    assert_eq!((shard.master, shard.replicas, shard.is_down), (at(4), [at(1)].into(), false));
    hear(&mut world, 3_000, &[]);
    assert!(world.balancer.shard().is_down);
}

#[test]
fn isolated_sentinel_stops_announcing_a_master() {
    let (mut world, servers) = start(&list(1, 1, LbState::Live));
    assert_eq!(hear(&mut world, 2_750, &[]), Master::At(at(1)));
    assert_eq!(hear(&mut world, 250, &[]), Master::Unknown);
    world.sent.clear();
    assert_eq!(hear(&mut world, 5_000, &servers[1..]), Master::At(at(1)));
    let relayed = world.sent.iter().filter(|(link, message)| {
        *link == servers[1].link
            && matches!(message, ToServer::LbReport { report } if report.needs_relay)
    });
    assert_eq!(relayed.count(), 20, "a follower passes its reports on");
}

#[test]
fn sentinel_keeps_its_master_only_in_a_shared_outage() {
    let both = |changes, own_state| {
        let mut both = list(changes, 1, own_state)?;
        let other = list(changes, 2, LbState::Live)?.balancers.pop()?;
        both.balancers.push(ListedLb { is_master: false, ..other });
        Some(both)
    };
    let (mut world, [_, mut left]) = start(&both(1, LbState::Live));
    left.report.leader = None;
    for (list, is_linked, master) in [
        (both(1, LbState::Live), true, Master::At(at(1))),
        (both(1, LbState::Live), false, Master::Unknown),
        (both(2, LbState::Silent), true, Master::Unknown),
    ] {
        left.report.lb_list = list;
        let other = SentinelInfo { client: at(2), sentinel: at(3) };
        left.report.sentinels = Vec::from_iter(is_linked.then_some(other));
        assert_eq!(hear(&mut world, 10_000, std::slice::from_ref(&left)), master);
    }
}

#[test]
fn loopback_sentinel_in_a_multi_host_cluster_names_itself() {
    let (mut world, mut servers) = start(&list(1, 2, LbState::Live));
    for server in &mut servers {
        server.report.members[2].info.peer = ([10, 0, 0, 3], 6003).into();
    }
    assert_eq!(hear(&mut world, 500, &servers), Master::At(at(1)));
    let last = world.sent.last().map(|(_, message)| message);
    assert!(matches!(last, Some(ToServer::LbReport { report }) if !report.own.may_be_master));
}
