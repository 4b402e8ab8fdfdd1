//! Tests of the health checks, using cluster states built from server reports.

use std::net::SocketAddr;

use base::telemetry::vitals::{ClientCertificate, Vitals};
use model::settings::{Conflict, Shown, Source};

use super::*;
use crate::control::{Backups, LbList, LbState, ListedLb, MemberInfo, MemberRecord, Role, Trouble};
use crate::ids::{ClusterId, FolderId, ServerId};
use crate::status::{Balancer, Vote};

const NOW_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const MIB: u64 = 1 << 20;

const HEALTHY: [&str; 0] = [];

fn address(port: u64) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port as u16))
}

fn member(id: u64) -> MemberRecord {
    let peer = address(6000 + id);
    let client = address(7000 + id);
    let folder = FolderId(id.into());
    let name = format!("srv-{id}");
    let info = MemberInfo { folder, name, peer, client, incarnation: None, standby: false };
    MemberRecord { id: ServerId(id), voter: true, info }
}

/// Builds the report of server `id` in a cluster of `voters` voters, led by server 1.
fn report(id: u64, voters: u64) -> Report {
    let mut report = Report {
        member: Some((ClusterId(9), ServerId(id))),
        role: if id == 1 { Role::Leader } else { Role::Follower },
        leader: Some(ServerId(1)),
        members: (1..=voters).map(member).collect(),
        ..Report::fresh(member(id).info, 1)
    };
    report.settings.wanted_voters = Some(voters as usize);
    report.driver.time_ms = Some(NOW_MS);
    report
}

fn balancer() -> Balancer {
    // These are the fields that a load balancer of release a4e95f79 reports.
    let fields = serde_json::json!({
        "name": "lb-1", "client": address(5002), "peer": address(5001), "pid": 1,
        "uptime_secs": 60, "version": env!("CARGO_PKG_VERSION"), "leader_seen": true,
        "connections": 0, "open_to_all": false, "request_times": report(1, 1).request_times,
        "expect": 3, "config_version": 1, "routed_reads": 0, "routed_writes": 0, "repeats": 0,
        "waiting_sent": 0, "waiting_parked": 0,
    });
    serde_json::from_value(fields).unwrap()
}

/// Builds the status of a cluster of `voters` voters, of which those in `live` have reported to a
/// load balancer. `change` is applied to each report.
fn cluster(voters: u64, live: &[u64], change: impl Fn(u64, &mut Report)) -> Status {
    let changed = |&id: &u64| {
        let mut report = report(id, voters);
        change(id, &mut report);
        report
    };
    let reports: Vec<_> = live.iter().map(changed).collect();
    Status { lb: Some(balancer()), at_ms: NOW_MS, ..Status::of_servers(&reports) }
}

fn three(change: impl Fn(u64, &mut Report)) -> Status {
    cluster(3, &[1, 2, 3], change)
}

/// Builds the status of three voters, applying `change` to the reports of those in `named`.
fn three_with(named: &[u64], change: impl Fn(&mut Report)) -> Status {
    three(|id, report| {
        if named.contains(&id) {
            change(report);
        }
    })
}

/// Returns the id of each finding, followed by its node.
fn ids(status: &Status) -> Vec<String> {
    let id = |it: Finding| format!("{} {}", it.id.name(), it.node.unwrap_or_default());
    findings(status).into_iter().map(|finding| id(finding).trim().to_owned()).collect()
}

#[track_caller]
fn assert_first_finding_mentions(status: &Status, words: &[&str]) {
    let first = findings(status).remove(0);
    let text = format!("{} -> {}", first.cause, first.advice);
    assert!(words.iter().all(|word| text.contains(word)), "{text}");
}

#[test]
fn silent_load_balancer_is_reported_unless_it_produced_the_status() {
    let with = |number: u64, state| {
        let name = format!("lb-{number}");
        let client = address(4992 + 10 * number);
        let lb = ListedLb {
            name,
            client,
            state,
            may_be_master: false,
            is_master: false,
            is_standby: false,
            may_have_moved: false,
            forwards: false,
            unreached_shards: Vec::new(),
            certificate_gap: None,
            announcement: Default::default(),
            peer: None,
        };
        let list = LbList { balancers: vec![lb], ..LbList::default() };
        three(|_, report| report.lb_list = Some(list.clone()))
    };
    assert_eq!(ids(&with(2, LbState::Silent)), ["lb-away lb-2"]);
    assert_first_finding_mentions(
        &with(2, LbState::Silent),
        &["127.0.0.1:5012", "`store removelb lb-2`"],
    );
    assert_eq!(ids(&with(2, LbState::Restarting)), HEALTHY);
    assert_eq!(ids(&with(1, LbState::Silent)), HEALTHY, "it has answered");
}

#[test]
fn a_standby_is_judged_by_its_lag_and_its_option() {
    let with = |live: &[u64], ms, option| {
        cluster(3, live, |id, report| {
            let info = MemberInfo { standby: true, ..member(4).info };
            report.members.push(MemberRecord { voter: false, info, ..member(4) });
            report.info.standby = id == 4 && option;
            report.standbys = vec![(ServerId(4), crate::control::StandbyLag { ms, bytes: 1 })];
        })
    };
    assert_eq!(ids(&with(&[1, 2, 3, 4], 9_999, true)), HEALTHY);
    assert_eq!(ids(&with(&[1, 2, 3, 4], 10_000, true)), ["standby-behind srv-4"]);
    assert_eq!(ids(&with(&[1, 2, 3, 4], 0, false)), ["standby-option-differs srv-4"]);
    assert_eq!(ids(&with(&[1, 2, 3], 0, true)), ["server-away srv-4"]);
    assert_eq!(ids(&with(&[1, 2, 4], 0, true)), ["server-away srv-3", "no-spare-server"]);
}

#[test]
fn missing_voters_and_lack_of_a_spare_are_reported() {
    assert_eq!(ids(&three(|_, _| {})), HEALTHY);
    assert_eq!(ids(&cluster(5, &[1, 2, 3, 4], |_, _| {})), ["server-away srv-5"]);
    let mut two = cluster(3, &[1, 3], |_, _| {});
    assert_eq!(ids(&two), ["server-away srv-2", "no-spare-server"]);
    assert_first_finding_mentions(
        &two,
        &["srv-2 is down: it is silent -> look at", "`store start srv-2`"],
    );
    let away = two.servers.get_mut("srv-2").unwrap();
    (away.peer, away.state) = ("10.0.0.2:6002".parse().unwrap(), State::Stopped);
    assert_first_finding_mentions(
        &two,
        &["it was stopped -> on its host, 10.0.0.2: start it: `store start srv-2`"],
    );
    let last = findings(&cluster(3, &[1], |_, _| {})).pop().unwrap();
    assert!(last.cause.contains("unless the leader reaches 2"), "{last:?}");
    let alone = cluster(1, &[1], |_, _| {});
    assert_eq!(ids(&alone), ["no-spare-server"]);
    assert!(is_healthy(&findings(&alone)) && !is_healthy(&findings(&two)));
}

#[test]
fn missing_cluster_or_leader_is_reported() {
    let none = Status { lb: Some(balancer()), ..Status::of_servers(&[]) };
    assert_eq!(ids(&none), ["no-cluster"]);
    assert_first_finding_mentions(
        &none,
        &["0 of 3 servers have registered", "`store addsrv --join 127.0.0.1:5001`"],
    );
    let mut alone = cluster(1, &[1], |_, report| report.leader = None);
    alone.servers.get_mut("srv-1").unwrap().state = State::Stopped;
    assert_first_finding_mentions(&alone, &["start the only voter", "`store restore`"]);
    let minority = cluster(3, &[3], |_, report| report.leader = None);
    assert_eq!(ids(&minority), ["no-leader", "server-away srv-1", "server-away srv-2"]);
    assert_first_finding_mentions(
        &minority,
        &["1 of 3 voters are live, and a leader needs 2", "start the others"],
    );
    assert_first_finding_mentions(
        &three(|_, report| report.leader = None),
        &["an election takes a moment"],
    );
}

#[test]
fn a_leader_that_commits_nothing_is_a_problem_although_all_are_live() {
    let after = |secs| three_with(&[1], |report| report.driver.commit_stalled_secs = secs);
    assert_eq!(ids(&after(4)), HEALTHY);
    assert_eq!(ids(&after(5)), ["writes-stalled"]);
    assert_first_finding_mentions(
        &after(7),
        &["srv-1 has committed nothing for 7 s", "dropped UDP packets"],
    );
}

#[test]
fn fewer_voters_than_wanted_is_reported() {
    let of = |voters, wanted| {
        let live: Vec<_> = (1..=voters).collect();
        cluster(voters, &live, |_, report| report.settings.wanted_voters = Some(wanted))
    };
    assert_eq!(ids(&of(2, 3)), ["fewer-voters", "no-spare-server"]);
    assert_first_finding_mentions(
        &of(2, 3),
        &["only 2 of the 3 voters", "`store config set voters 2`"],
    );
    assert_eq!(ids(&of(4, 5)), ["fewer-voters"]);
    assert_eq!([ids(&of(4, 4)), ids(&of(5, 4))], [HEALTHY, HEALTHY]);
    // The load balancer lists a removed server for a minute.
    let mut listed = cluster(5, &[1, 2, 3, 4], |_, _| {});
    listed.servers.get_mut("srv-5").unwrap().vote = Some(Vote::Removed);
    assert_eq!(ids(&listed), ["fewer-voters"]);
    listed.servers.get_mut("srv-5").unwrap().vote = Some(Vote::Learner);
    assert_eq!(ids(&listed), ["server-away srv-5", "fewer-voters"]);
}

#[test]
fn two_followers_without_a_link_could_not_replace_the_leader() {
    let with = |named: &[u64]| {
        three_with(named, |it| it.unlinked = vec![ServerId(5 - it.member.unwrap().1.0)])
    };
    assert_eq!(ids(&with(&[2])), HEALTHY, "the other one has just started");
    assert_eq!(ids(&with(&[2, 3])), ["voters-unlinked"]);
    assert_first_finding_mentions(
        &with(&[2, 3]),
        &["srv-2 and srv-3", "127.0.0.1:6002 and 127.0.0.1:6003"],
    );
}

#[test]
fn six_live_voters_in_a_switchover_are_not_healthy() {
    let to = "srv-4 srv-5 srv-6";
    let status = cluster(6, &[1, 2, 3, 4, 5, 6], |_, it| it.settings.switchover = Some(to.into()));
    assert_eq!(ids(&status), ["switchover-unfinished"]);
    assert_first_finding_mentions(&status, &[to]);
}

#[test]
fn unseen_leader_is_reported_only_after_the_failover_period() {
    let unseen = |state, heard_ms, relay: Option<&str>| {
        let mut status = cluster(5, &[1, 2, 3, 4, 5], |_, _| {});
        let lb = status.lb.as_mut().unwrap();
        let leader = status.servers.get_mut("srv-1").unwrap();
        (lb.leader_seen, lb.relay) = (false, relay.map(str::to_owned));
        (leader.state, leader.said.as_mut().unwrap().heard_ms) = (state, heard_ms);
        ids(&status)
    };
    assert_eq!(unseen(State::Live, 100, Some("srv-2")), HEALTHY, "it has just been elected");
    assert_eq!(unseen(State::Stopped, 100, Some("srv-2")), ["server-away srv-1"]);
    assert_eq!(unseen(State::Silent, 2000, Some("srv-2")), ["leader-relayed lb-1"]);
    assert_eq!(unseen(State::Silent, 2000, None), ["leader-unreachable lb-1"]);
}

#[test]
fn full_disks_report_no_spare_server_then_refused_writes() {
    let with = |named: &[u64], trouble| three_with(named, |it| it.trouble = Some(trouble));
    assert_eq!(ids(&with(&[3], Trouble::SlowDisk)), ["server-trouble srv-3"]);
    assert_eq!(ids(&with(&[3], Trouble::DiskFull)), ["server-trouble srv-3", "no-spare-server"]);
    assert_first_finding_mentions(
        &with(&[3], Trouble::DiskFull),
        &["srv-3 has a problem: disk-full -> free up space"],
    );
    for named in [&[1][..], &[2, 3]] {
        assert_eq!(ids(&with(named, Trouble::DiskFull))[0], "writes-refused");
    }
}

#[test]
fn a_server_is_behind_if_it_lacks_what_was_committed_seconds_ago() {
    let with = |earlier, applied| {
        ids(&three(|id, report| {
            let index = if id == 3 { applied } else { 500_000 };
            (report.commit_index, report.applied_index) = (index, index);
            report.driver.earlier_commit_index = earlier;
        }))
    };
    assert_eq!(with(Some(1000), 1000), HEALTHY, "much is written between two reports");
    assert_eq!(with(Some(500_000), 499_999), ["server-behind srv-3"]);
    let learner = cluster(4, &[1, 2, 3, 4], |_, report| {
        (report.members[3].voter, report.settings.wanted_voters) = (false, Some(3));
    });
    assert_eq!(ids(&learner), ["server-joining srv-4"]);
}

#[test]
fn data_without_a_majority_are_critical() {
    assert_eq!(ids(&three_with(&[1], |it| it.driver.data_disagree = true)), ["data-disagree"]);
    assert_eq!(ids(&three_with(&[1, 2, 3], |it| it.driver.pops_in_doubt = 2)), ["pops-in-doubt"]);
    assert_eq!(
        ids(&three_with(&[1], |it| it.driver.foreign_redis_files = true)),
        ["redis-files-not-loaded srv-1"]
    );
    assert_eq!(
        ids(&three_with(&[1, 2, 3], |it| it.driver.unfinished_moves = 8)),
        ["move-unfinished"]
    );
}

#[test]
fn a_store_is_full_if_it_has_no_room_or_has_just_refused_a_write() {
    let with = |used, evicts, refused_ago_secs| {
        three(|id, report| {
            (report.memory_bytes, report.limit_bytes, report.evicts) = (used, 10 * MIB, evicts);
            // Server 2 was the leader when the write was refused.
            report.driver.refused_ago_secs = if id == 2 { refused_ago_secs } else { None };
        })
    };
    assert_eq!(ids(&with(8 * MIB, false, None)), HEALTHY);
    assert_eq!(ids(&with(9 * MIB, false, None)), ["store-nearly-full"]);
    assert_first_finding_mentions(&with(9 * MIB, false, None), &["writes that do not fit"]);
    assert_eq!(ids(&with(10 * MIB - 100, false, None)), ["store-full"]);
    assert_eq!(ids(&with(8 * MIB, false, Some(299))), ["store-full"]);
    assert_eq!(ids(&with(8 * MIB, false, Some(300))), HEALTHY);
    assert_eq!(ids(&with(MIB, false, Some(0))), HEALTHY, "one item was huge");
    assert_eq!(ids(&with(10 * MIB, true, None)), HEALTHY, "it is a cache");
    assert_first_finding_mentions(
        &with(11 * MIB, false, None),
        &["11.0 MiB of 10.0 MiB", "set memory-limit 22`"],
    );
}

#[test]
fn a_disk_without_room_for_a_segment_is_a_problem_before_a_write_fails() {
    let with = |free| three_with(&[2], |report| report.vitals.disk_free_bytes = Some(free * MIB));
    assert_eq!(ids(&with(16)), HEALTHY);
    assert_eq!(ids(&with(15)), ["disk-nearly-full srv-2"]);
}

#[test]
fn process_limits_are_reported_at_ninety_percent() {
    let with = |used| {
        let cgroup_used_bytes = Some(used * MIB);
        let cgroup_limit_bytes = Some(2000 * MIB);
        let vitals = Vitals { cgroup_used_bytes, cgroup_limit_bytes, ..Vitals::default() };
        let mut status = three_with(&[2], |report| report.vitals = vitals);
        status.lb.as_mut().unwrap().vitals = vitals;
        status
    };
    assert_eq!(ids(&with(1799)), HEALTHY);
    assert_eq!(ids(&with(1800)), ["memory-near-limit lb-1", "memory-near-limit srv-2"]);
    assert_first_finding_mentions(&with(1800), &["uses 1.8 GiB of its 2.0 GiB"]);
    let open =
        |count| three_with(&[3], |it| (it.connections, it.vitals.max_connections) = (count, 10));
    assert_eq!(ids(&open(8)), HEALTHY);
    assert_eq!(ids(&open(9)), ["connections-near-limit srv-3"]);
}

#[test]
fn a_certificate_is_a_finding_from_two_weeks_before_its_end() {
    let port = |ms| three_with(&[2], |it| it.vitals.tls_cert_expires_ms = Some(ms));
    assert_eq!(ids(&port(NOW_MS + 14 * DAY_MS)), HEALTHY);
    assert_eq!(ids(&port(NOW_MS + 13 * DAY_MS)), ["certificate-expiring srv-2"]);
    assert_eq!(ids(&port(NOW_MS - 1)), ["certificate-expired srv-2"]);
    assert_first_finding_mentions(
        &port(NOW_MS - DAY_MS),
        &["to clients expired 1 d 0 h ago", "--tls-cert"],
    );
    let host = three_with(&[3], |it| it.vitals.host_cert_expires_ms = Some(NOW_MS + HOUR_MS));
    assert_first_finding_mentions(
        &host,
        &["srv-3 presents to other nodes expires in 1 h 0 m", "cluster.key"],
    );
    let shown = ClientCertificate { from: [10, 0, 0, 7].into(), expires_ms: NOW_MS + HOUR_MS };
    let client = three_with(&[1], |it| it.vitals.expiring_client_cert = Some(shown));
    assert_eq!(ids(&client), ["client-certificate-expiring srv-1"]);
    assert_first_finding_mentions(
        &client,
        &["a client at 10.0.0.7 presented srv-1 with a certificate that expires in 1 h"],
    );
}

#[test]
fn nodes_that_differ_or_are_closed_are_named() {
    let differing = |setting: &str, source: &str| {
        let node = "2".to_owned();
        let cluster = "4".to_owned();
        let conflict = Conflict { setting: setting.to_owned(), node, cluster };
        let shown = Shown { name: setting.into(), value: "4".into(), source: source.into() };
        let status = three_with(&[2], |it| it.settings.conflicts = vec![conflict.clone()]);
        Status { settings: vec![shown], ..status }
    };
    let by_operator = Source::Operator { who: "alice".to_owned(), order: 1 }.in_words();
    assert_eq!(ids(&differing("keep", &by_operator)), ["option-overridden srv-2"]);
    assert_eq!(ids(&differing("auth-file", &by_operator)), ["settings-differ srv-2"]);
    let adopted = differing("keep", &Source::Options.in_words());
    assert_eq!(ids(&adopted), ["settings-differ srv-2"]);
    assert_first_finding_mentions(&adopted, &["keep is 2 there, but 4 in the cluster"]);
    let closed = three_with(&[3], |it| it.closed = Some("no\x1b[2J\ncertificate".to_owned()));
    assert_eq!(ids(&closed), ["node-closed srv-3"]);
    assert_first_finding_mentions(&closed, &["srv-3 serves no clients: no [2J certificate"]);
    let of_release = three(|id, report| {
        (report.settings.wanted_voters, report.limit_bytes) = (None, id / 2 * 2 * MIB);
    });
    assert_first_finding_mentions(
        &of_release,
        &["memory limit: 2 MiB (srv-2, srv-3), none (srv-1)"],
    );
    assert_first_finding_mentions(
        &three_with(&[1, 3], |it| it.open_to_all = true),
        &["can reach srv-1, srv-3 can"],
    );
    let old = three_with(&[2], |it| it.version = "0.0.9".to_owned());
    assert_eq!(ids(&old), ["versions-differ"]);
    assert_first_finding_mentions(&old, &["0.0.9 (srv-2)"]);
}

#[test]
fn wrong_clock_is_distinguished_from_wrong_cluster_time() {
    let behind = |named: &[u64], ms| three_with(named, |it| it.driver.clock_behind_ms = ms);
    assert_eq!(ids(&behind(&[1, 2, 3], 1999)), HEALTHY);
    assert_eq!(ids(&behind(&[3], 2000)), ["clock-off srv-3"]);
    assert_eq!(ids(&behind(&[1, 3], DAY_MS)), ["cluster-time-off"]);
    assert_first_finding_mentions(
        &behind(&[1, 3], DAY_MS),
        &["86400 s ahead", "`store reset-time`"],
    );
    let ahead = three_with(&[1], |it| it.driver.clock_ahead_ms = 60_000);
    assert_first_finding_mentions(&ahead, &["that of srv-1 is 60 s ahead of the cluster's time"]);
    let time = |named: &[u64], ms| three_with(named, |it| it.driver.time_ms = Some(ms));
    assert_first_finding_mentions(
        &time(&[1, 2, 3], NOW_MS + DAY_MS),
        &["that of lb-1 is 86400 s behind"],
    );
    assert_eq!(ids(&time(&[1, 2], NOW_MS - 9000)), HEALTHY, "these reports are old");
}

#[test]
fn old_failing_or_unscheduled_backups_are_reported() {
    let with = |age_ms: Option<u64>, failing: &[u64], uptime_secs| {
        three(|id, report| {
            let last_ms = age_ms.map(|age_ms| NOW_MS - age_ms);
            let failed = failing.contains(&id).then(|| "no room".to_owned());
            report.backups = Some(Backups { last_ms, failed, ..Backups::every(3600) });
            report.uptime_secs = uptime_secs;
        })
    };
    assert_eq!(ids(&with(None, &[], 10)), HEALTHY);
    assert_eq!(ids(&with(None, &[], 7201)), ["backup-old"]);
    assert_eq!(ids(&with(None, &[2], 10)), ["backup-failing"]);
    assert_eq!(ids(&with(Some(2 * HOUR_MS), &[2], 10)), HEALTHY, "another server has written it");
    assert_eq!(ids(&with(Some(HOUR_MS), &[1, 2, 3], 10)), ["backup-failing"]);
    assert_eq!(ids(&with(Some(2 * HOUR_MS + 1), &[], 10)), ["backup-old"]);
    assert_first_finding_mentions(
        &with(Some(DAY_MS), &[2], 10),
        &["is 1 d 0 h old", "attempt failed: no room"],
    );
    let log = |log_ms| {
        let last_ms = Some(NOW_MS - HOUR_MS);
        let backups = Backups { last_ms, log_ms: Some(log_ms), ..Backups::every(3600) };
        ids(&three(|_, report| report.backups = Some(backups.clone())))
    };
    assert_eq!(log(NOW_MS - 300_000), HEALTHY);
    assert_eq!([log(NOW_MS - 301_000), log(0)], [["backup-log-old"]; 2]);
    assert_eq!(ids(&three(|_, report| report.keys = 1)), ["no-backups"]);
    assert_eq!(ids(&three(|_, report| (report.keys, report.evicts) = (1, true))), HEALTHY);
}

#[test]
fn single_server_status_skips_checks_that_need_other_reports() {
    let mut own = report(2, 3);
    own.backups = Some(Backups { last_ms: Some(1), ..Backups::every(60) });
    assert_eq!(ids(&status_of_server(&own)), HEALTHY);
    (own.leader, own.trouble) = (None, Some(Trouble::DiskFull));
    assert_eq!(ids(&status_of_server(&own)), ["no-leader", "server-trouble srv-2"]);
    assert_first_finding_mentions(&status_of_server(&own), &["no leader is known ->"]);
}

#[test]
fn findings_are_unchanged_by_a_json_round_trip() {
    let status = three(|_, report| {
        (report.vitals.tls_cert_expires_ms, report.driver.clock_behind_ms) = (Some(1), 9000);
    });
    let read: Status = serde_json::from_str(&serde_json::to_string(&status).unwrap()).unwrap();
    assert_eq!(findings(&read), findings(&status));
    let json = serde_json::json!(findings(&read)[0]);
    let fields = ["id", "severity", "node"].map(|field| json[field].as_str().unwrap());
    assert_eq!(fields, ["certificate-expired", "critical", "srv-1"]);
}

#[test]
fn the_manual_lists_each_kind_with_its_severity() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/health.md");
    let page = std::fs::read_to_string(page).unwrap();
    for kind in Kind::ALL {
        let row = format!("| `{}` | {} |", kind.name(), kind.severity().name());
        assert!(page.contains(&row), "{row}");
    }
}
