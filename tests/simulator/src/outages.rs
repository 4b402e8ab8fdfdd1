//! Tests how long clients are unable to write after the leader fails, with default settings and no
//! other fault. `benches/pauses` measures the same outages with real processes.

use crate::faults::FaultSet;
use crate::history::Outcome;
use crate::network::{Cut, lb_node};
use crate::plan::Plan;
use crate::process::Input;
use crate::queue::Micros;
use crate::world::World;

const MS: Micros = 1_000;

/// By this time, the cluster serves.
const ONSET: Micros = 4_000 * MS;

/// Each fault lasts longer than any outage may.
const LENGTH: Micros = 3_000 * MS;

/// The shortest default election timeout. A shorter outage has not waited for it.
const ELECTION_TIMEOUT: Micros = 200 * MS;

/// Where clients connect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Route {
    LoadBalancer,
    Servers,
}

const BOTH: &[Route] = &[Route::LoadBalancer, Route::Servers];

/// Inflicts a fault on the leader, which is given by its host.
type Inflict = fn(&mut World, usize);

fn plan(seed: u64, servers: usize, route: Route) -> Plan {
    let mut plan = Plan::draw(seed, Some(servers));
    plan.calm_down();
    plan.lbs = usize::from(route == Route::LoadBalancer);
    plan.routed_permille = 1_000;
    plan.link_room = 1_000;
    plan.sessions.spare = None;
    plan.work.read_permille = 0;
    plan.work.think = 20 * MS;
    plan
}

/// The longest time in which no write began that was then acknowledged.
fn outage(plan: Plan, inflict: Inflict) -> Micros {
    let mut world = World::new(plan, FaultSet::NONE, None, false);
    while world.now < ONSET && world.step() {}
    let leader = world.leader().expect("a server leads");
    inflict(&mut world, leader);
    while world.now < ONSET + LENGTH && world.step() {}
    assert_eq!(world.out.watch.violation, None);
    let ops = world.clients.history.ops.iter().filter(|op| op.at > ONSET);
    let acknowledged = ops.filter(|op| matches!(op.outcome, Outcome::Replied(_))).map(|op| op.at);
    let times: Vec<_> = [ONSET].into_iter().chain(acknowledged).chain([world.now]).collect();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().expect("there are two times")
}

#[track_caller]
fn assert_outages_below(limit: Micros, routes: &[Route], inflict: Inflict) {
    for &route in routes {
        for servers in [3, 5] {
            // Only plain writes are counted, so clients must not spend their time on transactions.
            let mut plans = (1..).map(|seed| plan(seed, servers, route));
            let plan = plans.find(|plan| !plan.has_transactions()).expect("seeds do not end");
            let outage = outage(plan, inflict);
            println!("{servers} servers, {route:?}: {} ms", outage / MS);
            assert!(outage < limit, "the limit is {} ms", limit / MS);
        }
    }
}

#[test]
fn a_killed_leader_is_replaced_before_any_timeout() {
    assert_outages_below(ELECTION_TIMEOUT, BOTH, |world, leader| {
        let id = world.hosts[leader].disk.id.expect("a leader has an id");
        world.crash(leader, LENGTH);
        // Its machine goes on, so the kernel closes its connections.
        (0..world.hosts.len()).for_each(|host| world.close_watch(host, id));
    });
}

#[test]
fn a_leader_that_stops_is_replaced_before_any_timeout() {
    assert_outages_below(ELECTION_TIMEOUT, BOTH, |world, leader| world.ask_to_stop(leader, LENGTH));
}

#[test]
fn a_transfer_ends_before_any_timeout() {
    assert_outages_below(ELECTION_TIMEOUT, BOTH, |world, leader| {
        world.give(leader, Input::Transfer);
    });
}

#[test]
fn frozen_leader_interrupts_writes_for_under_a_second() {
    assert_outages_below(1_000 * MS, &[Route::LoadBalancer], |world, leader| {
        world.pause(leader, LENGTH);
    });
}

#[test]
fn partitioned_leader_interrupts_writes_for_under_700_ms() {
    assert_outages_below(700 * MS, BOTH, |world, leader| {
        let others: Vec<_> = (0..world.hosts.len()).filter(|host| *host != leader).collect();
        world.cut(Cut::between(&[leader], &others, true), LENGTH);
    });
}

#[test]
fn load_balancer_cut_off_from_the_leader_relays_within_1500_ms() {
    assert_outages_below(1_500 * MS, &[Route::LoadBalancer], |world, leader| {
        world.cut(Cut::between(&[lb_node(0)], &[leader], true), LENGTH);
    });
}
