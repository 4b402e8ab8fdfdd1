//! Tests for `stats` and `get-servers`.

use super::*;

/// Parses a `stats` reply into names and values.
fn stats(answer: &Answer) -> Vec<(String, String)> {
    let text = answer.text().expect("an answer");
    let lines = text.strip_suffix("END\r\n").expect("END").split_terminator("\r\n");
    lines
        .map(|line| {
            let (name, value) = line.strip_prefix("STAT ")?.split_once(' ')?;
            Some((name.to_owned(), value.to_owned()))
        })
        .map(|line| line.expect("STAT name value"))
        .collect()
}

#[track_caller]
fn expect(stats: &[(String, String)], name: &str, value: &str) {
    let found: Vec<_> = stats.iter().filter(|(have, _)| have == name).collect();
    assert!(matches!(found.as_slice(), [(_, have)] if have == value), "{name}: {found:?}");
}

#[test]
fn get_servers_lists_leader_first_on_every_server() {
    let mut cluster = Cluster::led(3);
    let leader_first = "127.0.0.1:11001\r\n127.0.0.1:11002\r\n127.0.0.1:11003\r\nend\r\n";
    cluster.play(1, "get-servers\r\n").expect(leader_first);
    cluster.play(2, "get-servers\r\n").expect(leader_first);
    cluster.elect(3);
    let leader_first = "127.0.0.1:11003\r\n127.0.0.1:11001\r\n127.0.0.1:11002\r\nend\r\n";
    cluster.play(2, "get-servers\r\n").expect(leader_first);
}

#[test]
fn get_servers_is_empty_without_a_leader() {
    let mut cluster = Cluster::new(3);
    cluster.ask(1, "get-servers\r\n").expect("end\r\n");
}

#[test]
fn clients_with_auto_discovery_get_one_list_whoever_leads() {
    let mut cluster = Cluster::led(3);
    let nodes = [1, 2, 3].map(|id| format!("127.0.0.1|127.0.0.1|1100{id}"));
    let body = format!("2000030000\n{}\n", nodes.join(" "));
    let answer = format!("CONFIG cluster 0 {}\r\n{body}\r\nEND\r\n", body.len());
    cluster.play(1, "config get cluster\r\n").expect(&answer);
    cluster.elect(3);
    cluster.play(2, "config get cluster\r\n").expect(&answer);
}

#[test]
fn general_statistics_count_what_was_done() {
    let mut cluster = Cluster::led(1);
    cluster.play(1, &[&set("a", "1"), &set("b", "2"), "delete b\r\n"].concat());
    cluster.play(1, "get a b c\r\nget a\r\n");
    let stats = stats(&cluster.play(1, "stats\r\n"));
    expect(&stats, "pid", "4711");
    expect(&stats, "cmd_set", "2");
    expect(&stats, "delete_hits", "1");
    expect(&stats, "cmd_get", "4");
    expect(&stats, "get_hits", "2");
    expect(&stats, "get_misses", "2");
    expect(&stats, "curr_items", "1");
    expect(&stats, "raft_role", "leader");
}

#[test]
fn stats_reset_is_local_and_does_not_affect_reports() {
    let mut cluster = Cluster::led(2);
    cluster.play(1, &set("a", "1"));
    cluster.play(1, "get a\r\n");
    cluster.play(2, "get a\r\n");
    cluster.play(1, "stats reset\r\n").expect("RESET\r\n");
    cluster.play(1, "get a\r\n");
    let leader = stats(&cluster.play(1, "stats\r\n"));
    for (name, value) in [("cmd_get", "1"), ("cmd_set", "0"), ("total_items", "0")] {
        expect(&leader, name, value);
    }
    expect(&leader, "curr_items", "1");
    assert_eq!(cluster.driver(1).local.telemetry.counts.writes(), 1, "metrics must not fall");
    expect(&stats(&cluster.play(2, "stats\r\n")), "cmd_get", "1");
}

#[test]
fn misses_of_expired_and_flushed_items_are_counted_apart() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &[&set("old", "1"), "flush_all\r\n"].concat());
    cluster.play(1, "set late 0 -1 1\r\nx\r\n").expect("STORED\r\n");
    cluster.advance_ms(500);
    cluster.play(1, "get late old never\r\nmg late v\r\nme late\r\n");
    // These commands count as writes.
    cluster.play(1, "mg late v T30\r\ngat 30 old\r\n");
    let leader = stats(&cluster.play(1, "stats\r\n"));
    for (name, value) in [
        ("cmd_get", "5"),
        ("get_misses", "5"),
        ("get_expired", "4"),
        ("get_flushed", "2"),
        ("cmd_meta", "1"),
        ("reclaimed", "2"),
        ("expired_unfetched", "2"),
    ] {
        expect(&leader, name, value);
    }
    // All servers have swept the items, but only the leader counts them.
    expect(&stats(&cluster.play(2, "stats\r\n")), "reclaimed", "0");
}

#[test]
fn raft_statistics_tell_roles_apart() {
    let mut cluster = Cluster::new(3);
    let lost = stats(&cluster.ask(2, "stats raft\r\n"));
    expect(&lost, "name", "srv-2");
    expect(&lost, "raft_role", "follower");
    expect(&lost, "raft_leader", "0");
    cluster.elect(1);
    let leader = stats(&cluster.play(1, "stats raft\r\n"));
    expect(&leader, "raft_role", "leader");
    expect(&leader, "raft_leader", "1");
    expect(&leader, "raft_id", "1");
    expect(&leader, "raft_voters", "3");
    let follower = stats(&cluster.play(2, "stats raft\r\n"));
    expect(&follower, "raft_role", "follower");
    expect(&follower, "raft_leader", "1");
    expect(&follower, "raft_term", "1");
}

#[test]
fn stats_report_waiting_batches() {
    let mut cluster = Cluster::new(1);
    let waits = cluster.play(1, &set("k", "v"));
    expect(&stats(&cluster.ask(1, "stats raft\r\n")), "waiting_parked", "1");
    cluster.slow_disk(1);
    let now = cluster.now();
    cluster.driver(1).node_mut().campaign(now.mono_us);
    cluster.run();
    cluster.sync(1);
    expect(&stats(&cluster.ask(1, "stats raft\r\n")), "waiting_parked", "0");
    // The write is proposed once the new leader's first entry is applied.
    cluster.sync(1);
    waits.expect_none();
    expect(&stats(&cluster.ask(1, "stats raft\r\n")), "waiting_proposed", "1");
}

#[test]
fn forms_without_effect_are_answered_empty_and_unknown_ones_refused() {
    let mut cluster = Cluster::new(1);
    let forms = "stats items\r\nstats conns\r\nstats reset\r\nstats bogus\r\n";
    cluster.ask(1, forms).expect("END\r\nEND\r\nRESET\r\nERROR\r\n");
}

#[test]
fn the_flag_l_counts_the_seconds_since_the_last_use() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("k", "1"));
    cluster.advance_ms(3000);
    cluster.play(1, "mg k l u\r\nmg k l\r\nmg k l\r\n").expect("HD l3\r\nHD l3\r\nHD l0\r\n");
}
