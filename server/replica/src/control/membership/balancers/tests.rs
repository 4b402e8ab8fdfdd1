//! The leader's rules, on virtual time.

use std::time::Duration;

use cluster::control::LbState::{self, Draining, Live, Restarting, Stopped};
use cluster::control::ListedLb;

use super::list::ListKeeper;

fn lb(number: u8, state: LbState) -> ListedLb {
    let client = ([10, 0, 0, number], 5002).into();
    ListedLb { name: format!("lb-{number}"), client, state, may_be_master: true, is_master: false }
}

#[derive(Default)]
struct Server {
    keeper: ListKeeper,
    now: Duration,
    leads: Option<u64>,
}

impl Server {
    /// A leader that has heard lb-2, and then all three.
    fn leader() -> Server {
        let mut server = Server { leads: Some(1), ..Server::default() };
        server.hears(2_000, &[lb(2, Live), lb(1, Live), lb(3, Live)]);
        server
    }

    /// For so many milliseconds, only these report. Returns the list, with a star at the master.
    fn hears(&mut self, ms: u64, reports: &[ListedLb]) -> String {
        for _ in 0..ms / 250 {
            self.now += Duration::from_millis(250);
            for own in reports {
                self.keeper.handle_report(self.now, self.leads, own);
            }
            self.keeper.handle_tick(self.now, self.leads);
        }
        let show = |lb: &ListedLb| {
            format!("{}{} {:?}", if lb.is_master { "*" } else { "" }, lb.name, lb.state)
        };
        self.keeper.list.balancers.iter().map(show).collect::<Vec<_>>().join(", ")
    }
}

#[test]
fn a_master_stays_until_it_is_silent_and_does_not_come_back() {
    let mut leader = Server::leader();
    let others = [lb(1, Live), lb(3, Live)];
    assert_eq!(leader.hears(2_750, &others), "lb-1 Live, *lb-2 Live, lb-3 Live");
    assert_eq!(leader.hears(250, &others), "*lb-1 Live, lb-2 Silent, lb-3 Live");
    let all = [lb(2, Live), lb(1, Live), lb(3, Live)];
    assert_eq!(leader.hears(9_000, &all), "*lb-1 Live, lb-2 Live, lb-3 Live");
    assert_eq!((leader.keeper.list.epoch, leader.keeper.list.version), (2, (1, 5)));
}

#[test]
fn a_master_that_stops_is_replaced_only_after_its_drain_and_is_not_missed() {
    for last in [Stopped, Draining] {
        let mut leader = Server::leader();
        let draining = [lb(1, Live), lb(2, Draining), lb(3, Live)];
        assert_eq!(leader.hears(5_000, &draining), "lb-1 Live, *lb-2 Draining, lb-3 Live");
        let listed = leader.hears(250, &[lb(2, last)]);
        assert_eq!(listed.contains("*lb-1"), last == Stopped, "{listed}");
        assert_eq!(leader.hears(3_000, &[lb(1, Live), lb(3, Live)]), "*lb-1 Live, lb-3 Live");
        assert_eq!(leader.hears(250, &[lb(2, Draining)]), "*lb-1 Live, lb-3 Live", "a late report");
    }
}

#[test]
fn a_master_outlives_its_restart_unless_that_fails() {
    let mut leader = Server::leader();
    let others = [lb(1, Live), lb(3, Live)];
    leader.hears(250, &[lb(2, Restarting)]);
    assert_eq!(leader.hears(9_000, &others), "lb-1 Live, *lb-2 Restarting, lb-3 Live");
    assert_eq!(leader.hears(250, &[lb(2, Live)]), "lb-1 Live, *lb-2 Live, lb-3 Live");
    leader.hears(250, &[lb(2, Restarting)]);
    assert_eq!(leader.hears(10_000, &others), "*lb-1 Live, lb-2 Silent, lb-3 Live");
}

#[test]
fn a_master_outlives_an_election_and_a_stall_of_the_leader() {
    let mut next = Server::default();
    next.keeper.list.merge(&Server::leader().keeper.list);
    let all = [lb(1, Live), lb(2, Live), lb(3, Live)];
    next.hears(250, &all);
    next.hears(9_000, &all[..1]);
    next.leads = Some(2);
    assert_eq!(next.hears(1_500, &all[..1]), "lb-1 Live, *lb-2 Live, lb-3 Live");
    next.hears(250, &all);
    next.now += Duration::from_secs(9);
    assert_eq!(next.hears(2_000, &all[..1]), "lb-1 Live, *lb-2 Live, lb-3 Live");
    assert_eq!(next.keeper.list.epoch, 1);
}

#[test]
fn a_master_that_was_seen_to_end_is_replaced_after_a_short_silence() {
    let mut leader = Server::leader();
    for listed in ["lb-1 Live, *lb-2 Live, lb-3 Live", "*lb-1 Live, lb-2 Silent, lb-3 Live"] {
        leader.hears(250, &[]);
        leader.keeper.handle_gone(leader.now, 1, lb(2, Live).client);
        assert_eq!(leader.hears(0, &[]), listed);
    }
}

#[test]
fn only_a_sentinel_is_named() {
    let mut leader = Server::leader();
    let plain = |number| ListedLb { may_be_master: false, ..lb(number, Live) };
    assert_eq!(leader.hears(250, &[plain(1), plain(2)]), "lb-1 Live, lb-2 Live, *lb-3 Live");
    assert_eq!(leader.hears(250, &[plain(3)]), "lb-1 Live, lb-2 Live, lb-3 Live");
}

#[test]
fn a_silent_one_is_missed_until_it_is_removed_or_has_moved() {
    let mut leader = Server::leader();
    let moved = ListedLb { client: ([10, 0, 0, 9], 5002).into(), ..lb(3, Live) };
    let live = [lb(2, Live), moved];
    assert_eq!(leader.hears(60_000, &live), "lb-1 Silent, *lb-2 Live, lb-3 Live");
    assert!(!leader.keeper.remove(1, "lb-2") && leader.keeper.remove(1, "lb-1"));
    // A namesake on another host is no successor.
    let namesakes = [live[0].clone(), live[1].clone(), lb(3, Live)];
    leader.hears(1_000, &namesakes);
    assert_eq!(leader.hears(3_000, &namesakes[1..]), "lb-2 Silent, *lb-3 Live, lb-3 Live");
    assert_eq!(leader.hears(3_000, &namesakes[2..]), "lb-2 Silent, *lb-3 Live, lb-3 Silent");
}

#[test]
fn the_list_is_bounded() {
    let mut leader = Server::leader();
    let many: Vec<_> = (1..=200).map(|number| lb(number, Live)).collect();
    leader.hears(250, &many);
    assert!(leader.hears(4_000, &many[199..]).contains("*lb-200 Live"));
    assert_eq!((leader.keeper.list.balancers.len(), leader.keeper.list.epoch), (64, 2));
}
