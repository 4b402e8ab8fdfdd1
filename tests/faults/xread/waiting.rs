//! Tests what wakes up `XREAD BLOCK`, and which resources a waiting client uses.

use std::net::SocketAddr;

use super::{entries, figure, present, told, trio, wait_for_figure};
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::memcached::Connection;
use support::process::resident_kib;
use support::resp::{Redis, ask_all};

fn blocked(node: SocketAddr, streams: &str) -> Redis {
    let mut client = Redis::open(node).unwrap();
    client.send(format!("XREAD BLOCK 0 STREAMS {streams}\r\n")).unwrap();
    client
}

#[test]
fn blocked_reads_use_few_resources_and_survive_a_failover() {
    let mut cluster = trio("");
    let leader = cluster.wait_for_leader(PATIENCE);
    let follower = cluster.running().into_iter().find(|name| *name != leader).unwrap();
    let node = cluster.client_address(&follower);
    a_follower_serves_its_own_watchers(node, cluster.lb_client());
    one_that_leaves_frees_its_connection(node);
    one_that_never_reads_takes_no_memory(&mut cluster, &follower);
    a_killed_leader_is_not_noticed(&mut cluster, node);
    a_load_balancer_neither_counts_polls_nor_waits_for_them(&mut cluster);
}

fn a_follower_serves_its_own_watchers(node: SocketAddr, lb: SocketAddr) {
    let mut writer = Redis::open(lb).unwrap();
    writer.expect(&[("SET w/b old", "+OK")]);
    let mut client = blocked(node, "changes:w/a changes:w/b $ $");
    client.send("PING\r\n").unwrap();
    // The poll that asks for `$` is answered in the turn in which it is counted.
    wait_for_figure(node, "watch_polls", |polls| polls == 1);
    wait_for_figure(node, "waiting_reads", |batches| batches == 0);
    ask_all(&mut writer, "SET w/other 1; SET w/b new");
    assert_eq!([told(&client.reply()), client.reply()], ["set w/b new", "+PONG"]);
    assert_eq!(figure(node, "watch_polls"), 0);
    assert_eq!(figure(node, "history_newest_revision"), present(&mut writer).revision);
    assert!(figure(node, "history_bytes") > 0);
}

fn one_that_leaves_frees_its_connection(node: SocketAddr) {
    let clients = Vec::from_iter((0..20).map(|_| blocked(node, "changes:never $")));
    wait_for_figure(node, "watch_polls", |polls| polls == 20);
    let open = figure(node, "curr_connections");
    drop(clients);
    wait_for_figure(node, "curr_connections", |now| now <= open - 20);
}

/// The client asks for 300 MB, of which the server may hold a few replies.
fn one_that_never_reads_takes_no_memory(cluster: &mut TestCluster, name: &str) {
    let node = cluster.client_address(name);
    let pid = cluster.server(name).pid();
    let [mut client, mut deaf] = [(); 2].map(|()| Redis::open(node).unwrap());
    let read = format!("XREAD BLOCK 0 STREAMS changes:large {}\r\n", present(&mut client));
    assert_eq!(client.call(&["SET", "large", &"x".repeat(500_000)]), "+OK");
    let before = resident_kib(pid);
    let written = figure(node, "bytes_written");
    deaf.send(read.repeat(600)).unwrap();
    wait_for_figure(node, "bytes_written", |now| now > written + 100_000);
    // Each of these takes as many turns of the server as one of those.
    for _ in 0..200 {
        client.expect(&[("XREAD STREAMS changes:never $", "nil")]);
    }
    let grown_kib = resident_kib(pid).saturating_sub(before);
    assert!(grown_kib < 50_000, "{grown_kib} KiB");
}

fn a_killed_leader_is_not_noticed(cluster: &mut TestCluster, follower: SocketAddr) {
    let lb = cluster.lb_client();
    let leader = cluster.wait_for_leader(PATIENCE);
    let start = present(&mut Redis::open(lb).unwrap());
    let survivor = Some(follower).filter(|it| *it != cluster.client_address(&leader)).unwrap_or(lb);
    let clients = [lb, survivor].map(|node| blocked(node, &format!("changes:f/ {start}")));
    wait_for_figure(cluster.client_address(&leader), "watch_polls", |polls| polls > 0);
    cluster.kill9(&leader);
    cluster.wait_for_leader(PATIENCE);
    let mut writer = Redis::open(lb).unwrap();
    writer.expect(&[("SET f/a 1", "+OK")]);
    let event = (present(&mut writer), "set f/a 1".to_owned());
    for mut client in clients {
        assert_eq!(entries(&client.reply()), std::slice::from_ref(&event));
    }
}

/// Polls last 20 s.
fn a_load_balancer_neither_counts_polls_nor_waits_for_them(cluster: &mut TestCluster) {
    let lb = cluster.lb_client();
    let leader = cluster.wait_for_leader(PATIENCE);
    let mut client = blocked(lb, "changes:quiet $");
    wait_for_figure(cluster.client_address(&leader), "watch_polls", |polls| polls > 0);
    eventually("no batch waits", PATIENCE, || {
        let stats =
            Connection::open(lb).unwrap().ask_until("stats connections\r\n", "END").unwrap();
        stats.contains(&"STAT waiting_sent 0".to_owned()).ok_or(stats.join("\n"))
    });
    let began = std::time::Instant::now();
    cluster.stop_lb();
    assert!(client.is_closed() && began.elapsed() < model::limits::MAX_POLL_WAIT / 2);
}
