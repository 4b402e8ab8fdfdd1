//! Tests how far back a watch can resume after restarts and snapshots, and with a small history.

use std::fs;

use super::{all_nodes, entries, figure, info_id, present, told, trio, wait_for_figure};
use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::resp::{Redis, ask_all};
use support::{eventually, wait_for_log};

const READ_ALL: &str = "XREAD STREAMS changes:r/ 0";

#[test]
fn a_watch_resumes_as_long_as_the_history_reaches_back() {
    let mut cluster = trio("--checkpoint-after 64k --history-size 256m");
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    ask_all(&mut client, "SET r/a 1; SET r/short 2 PX 100; DEL r/a");
    eventually("the item expires", PATIENCE, || {
        let reply = client.ask(READ_ALL);
        reply.contains("expire, key, r/short").ok_or(reply)
    });
    a_new_server_gets_the_history(&mut cluster, &mut client);
    restarts_keep_it(&mut cluster, &mut client);
    a_small_history_has_bookmarks(&cluster, &mut client);
    no_history_is_an_error(&cluster, &mut client);
}

#[test]
fn a_restored_or_recovered_cluster_refuses_the_ids_of_lost_writes() {
    let home = Background::new();
    let up = format!("up --servers 1 --ip {}", home.lb.ip());
    home.store(&up).expect(0);
    let mut client = Redis::open(home.lb).unwrap();
    client.expect(&[("SET r/kept 1", "+OK")]);
    home.store("backup a.backup").expect(0);
    (0..50).for_each(|_| client.expect(&[("SET r/lost 1", "+OK")]));
    let mut saved = present(&mut client);
    home.store("down").expect(0);

    for wrong in ["0", "1000000000001", "many"] {
        home.store(&format!("restore a.backup --bump-revision {wrong}")).expect(2);
    }
    for line in [
        "restore a.backup --bump-revision 1000000000000",
        "restore a.backup",
        "restore a.backup",
        "recover store-data/srv-1 --i-understand-data-may-be-lost",
    ] {
        if line.starts_with("restore") {
            fs::remove_dir_all(home.home()).unwrap();
        }
        home.store(line).expect(0);
        home.store(&up).expect(0);
        let mut client = Redis::open(home.lb).unwrap();
        let restored = present(&mut client);
        client.expect(&[("SET r/new 1", "+OK"), ("GET r/kept", "1")]);
        let reply = client.ask(&format!("XREAD STREAMS changes:r/ {saved}"));
        assert!(reply.starts_with("-TOOOLD "), "{line}: {reply}");
        let reply = client.ask(&format!("XREAD STREAMS changes:r/ {restored}"));
        assert_eq!(told(&reply), "set r/new 1");
        saved = present(&mut client);
        home.store(&format!("backup {saved}.backup")).expect(0);
        home.store("down").expect(0);
    }
}

#[track_caller]
fn all_agree(cluster: &TestCluster, reply: &str) {
    for node in all_nodes(cluster) {
        assert_eq!(Redis::open(node).unwrap().ask(READ_ALL), reply, "at {node}");
    }
}

fn a_new_server_gets_the_history(cluster: &mut TestCluster, client: &mut Redis) {
    let reply = client.ask(READ_ALL);
    let value = "x".repeat(32 * 1024);
    let revision = present(client).revision;
    eventually("all servers have compacted their logs", PATIENCE, || {
        assert_eq!(client.call(&["SET", "filler", &value]), "+OK");
        let mut is_compacted = |name: &str| {
            let log = cluster.server(name).log_text();
            let rest = log.rsplit_once("log_from=").map_or("", |(_, rest)| rest);
            let digits = rest.split(|c: char| !c.is_ascii_digit()).next().unwrap();
            digits.parse().is_ok_and(|first: u64| first > revision)
        };
        let late = ["srv-1", "srv-2", "srv-3"].into_iter().find(|name| !is_compacted(name));
        late.map_or(Ok(()), |name| Err(format!("{name} has not")))
    });
    cluster.start_server("srv-4");
    cluster.wait_for_servers(4);
    wait_for_log(&cluster.home().join("srv-4"), &["continuing with the snapshot"]);
    all_agree(cluster, &reply);
    wait_for_figure(cluster.client_address("srv-4"), "history_limit_bytes", |it| it == 256 << 20);
}

/// Some of the events are in checkpoints by now, and the last ones in the logs.
fn restarts_keep_it(cluster: &mut TestCluster, client: &mut Redis) {
    for end in [TestCluster::kill9, TestCluster::stop] {
        assert!(client.ask("INCR r/count").starts_with(':'));
        let reply = client.ask(READ_ALL);
        let names = cluster.running();
        names.iter().for_each(|name| end(cluster, name));
        names.iter().for_each(|name| cluster.start_server(name));
        cluster.wait_for_servers(4);
        all_agree(cluster, &reply);
    }
    assert!(told(&client.ask(READ_ALL)).ends_with("set r/count 1; set r/count 2"));
}

fn a_small_history_has_bookmarks(cluster: &TestCluster, client: &mut Redis) {
    cluster.store("config set history-size 64").expect(2).complains("write 64m");
    cluster.store("config set history-size 16k").expect(0).says("history-size: 16k");
    client.expect(&[("SET filler 0", "+OK")]);
    let start = present(client);
    let value = "x".repeat(1000);
    let mut place = start;
    for _ in 0..40 {
        assert_eq!(client.call(&["SET", "filler", &value]), "+OK");
        let reply = client.ask(&format!("XREAD BLOCK 1 STREAMS changes:quiet {place}"));
        for (id, fields) in entries(&reply) {
            assert!(id > place && fields == "bookmark quiet", "{id} {fields}");
            place = id;
        }
    }
    for node in all_nodes(cluster) {
        let mut client = Redis::open(node).unwrap();
        let reply = client.ask(&format!("XREAD BLOCK 0 STREAMS changes:quiet {start}"));
        let oldest = info_id(&mut client, "max-deleted-entry-id");
        assert!(reply.starts_with(&format!("-TOOOLD {oldest} ")), "{reply}");
        assert!(start < oldest && oldest <= place, "{start} {oldest} {place}");
        let rest = entries(&client.ask(&format!("XREAD STREAMS changes:filler {oldest}")));
        assert!((8..=16).contains(&rest.len()), "{} events", rest.len());
        if node != cluster.lb_client() {
            assert_eq!(figure(node, "history_oldest_revision"), oldest.revision);
            assert!(figure(node, "history_bytes") <= 18 * 1024);
        }
    }
}

fn no_history_is_an_error(cluster: &TestCluster, client: &mut Redis) {
    let before = present(client);
    let mut waiting = Redis::open(cluster.lb_client()).unwrap();
    waiting.send(format!("XREAD BLOCK 0 STREAMS changes:r/ {before}\r\n")).unwrap();
    cluster.store("config set history-size 0").expect(0);
    client.expect(&[("SET r/lost 1", "+OK")]);
    for reply in [client.ask("XREAD STREAMS changes: $"), waiting.reply()] {
        assert!(reply.starts_with("-ERR this cluster keeps no history"), "{reply}");
    }
    cluster.store("config set history-size 1m").expect(0);
    assert!(client.ask(&format!("XREAD STREAMS changes:r/ {before}")).starts_with("-TOOOLD"));
    let read = format!("XREAD STREAMS changes:r/ {}", present(client));
    client.expect(&[("SET r/found 1", "+OK")]);
    assert_eq!(told(&client.ask(&read)), "set r/found 1");
}
