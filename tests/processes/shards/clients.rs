//! Tests what Redis Cluster clients are told: addresses, the health and epochs of shards, and the
//! keys of slots.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use support::background::Background;
use support::certificates::{with_tls, write_certificates};
use support::cluster::PATIENCE;
use support::resp::{Redis, ask_all, pipeline, subscriber};
use support::{eventually, places};

use super::{CROSS_SLOT, Deployment};

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";

/// Waits until the reply to `line` contains all `parts`.
fn await_parts(client: &mut Redis, line: &str, parts: &[&str]) {
    eventually(&format!("{line} has {parts:?}"), PATIENCE, || {
        let reply = client.ask(line);
        parts.iter().all(|part| reply.contains(part)).ok_or(reply)
    });
}

/// Checks that each way of asking shard 1 for the key `foo` is redirected to `owner`.
fn assert_redirected(client: &mut Redis, owner: &str) {
    let moved = format!("-MOVED 12182 {owner}");
    await_parts(client, "GET foo", &[&moved]);
    for line in ["SET foo 1", "BLPOP foo 0", "WATCH foo", "SSUBSCRIBE foo", "SPUBLISH foo 1"] {
        assert_eq!(client.ask(line), moved, "{line}");
    }
    let replies = ask_all(client, "GET foo; ECHO a; GET foo; MULTI; GET foo; EXEC");
    assert_eq!(replies, format!("{moved}; a; {moved}; +OK; {moved}; {ABORTED}"));
}

/// Returns the line of `CLUSTER NODES` for the node at `address`, without its id and its epoch.
fn node_line(client: &mut Redis, address: SocketAddr) -> String {
    let nodes = client.ask("CLUSTER NODES");
    let line = nodes.lines().find(|line| line.contains(&format!(" {address}@"))).expect(&nodes);
    let fields = Vec::from_iter(line.split(' '));
    [&fields[2..3], &fields[7..]].concat().join(" ")
}

fn own_epoch(client: &mut Redis) -> u64 {
    let info = client.ask("CLUSTER INFO");
    info.lines().find_map(|it| it.strip_prefix("cluster_my_epoch:")?.parse().ok()).expect(&info)
}

/// Runs one step of `CLUSTERSCAN` at the shard that owns the cursor. Returns the next cursor and
/// adds the keys to `found`.
fn scan_step(at: &Deployment, cursor: &str, options: &str, found: &mut BTreeSet<String>) -> String {
    let reply = eventually("a shard accepts the cursor", PATIENCE, || {
        let line = format!("CLUSTERSCAN {cursor} {options}");
        let mut replies = (1..=2).map(|shard| at.connect(shard).ask(line.trim_end()));
        replies.find(|reply| !reply.starts_with("-MOVED")).ok_or(line.clone())
    });
    assert!(reply.starts_with('['), "{reply}");
    let mut parts = reply.split(['[', ']', ',', ' ']).filter(|it| !it.is_empty()).map(String::from);
    let next = parts.next().unwrap();
    found.extend(parts);
    next
}

/// Continues a `CLUSTERSCAN` from `cursor` to its end.
fn scan(at: &Deployment, cursor: &str, options: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut cursor = scan_step(at, cursor, options, &mut found);
    while cursor != "0" {
        cursor = scan_step(at, &cursor, options, &mut found);
    }
    found
}

#[test]
fn clients_are_told_the_port_that_fits_their_connection() {
    let home = Background::with(places::several(2));
    write_certificates(&home);
    let ip = home.lb.ip();
    let tls = "--tls-cert cert.pem --tls-key key.pem --plain-port 5003";
    home.store(&format!("up --shards 2 --servers 1 --ip {ip} {tls}")).expect(0);
    let plain = Redis::open(SocketAddr::new(ip, 5003)).unwrap();
    let secure = with_tls(&home, SocketAddr::new(ip, 5002));
    for (mut client, own, other) in [(plain, 5003, 5013), (secure, 5002, 5012)] {
        assert_redirected(&mut client, &format!("{ip}:{other}"));
        for port in [own, other] {
            await_parts(&mut client, "CLUSTER SLOTS", &[&format!("[{ip}, :{port}, ")]);
            await_parts(&mut client, "CLUSTER NODES", &[&format!(" {ip}:{port}@0 ")]);
        }
        let ports = ["port, :5003, tls-port, :5002", "port, :5013, tls-port, :5012"];
        await_parts(&mut client, "CLUSTER SHARDS", &ports);
    }
}

#[test]
fn announced_addresses_replace_those_of_the_hosts() {
    let deployment = Deployment::start(
        "--shards 2 --cluster-announce-ip 127.9.9.9 --cluster-announce-port 7100 \
         --cluster-announce-hostname store.test",
    );
    let home = &deployment.0;
    home.store("addlb --cluster-announce-hostname a,b").expect(2).complains("a DNS name");
    let mut client = deployment.connect(1);
    assert_redirected(&mut client, "127.9.9.9:7110");
    await_parts(&mut client, "CLUSTER NODES", &[" 127.9.9.9:7100@0,store.test myself,master "]);
    await_parts(&mut client, "CLUSTER SLOTS", &["[127.9.9.9, :7110, ", "[hostname, store.test]"]);
    client.expect(&[("CONFIG GET cluster-announce-port", "[cluster-announce-port, 7100]")]);
    assert!(client.ask("CONFIG SET cluster-announce-port 7200").contains("immutable"));

    // A server has no links to other shards, so it depends on the layout in the log.
    let mut at_server = Redis::open(SocketAddr::new(home.lb.ip(), 7001)).unwrap();
    assert_redirected(&mut at_server, "127.9.9.9:7110");

    client.expect(&[("CONFIG SET cluster-preferred-endpoint-type hostname", "+OK")]);
    assert_redirected(&mut client, "store.test:7110");
    await_parts(&mut client, "CLUSTER SLOTS", &["[store.test, :7110, ", "[ip, 127.9.9.9]"]);
    let names = "port, :7110, ip, 127.9.9.9, endpoint, store.test, hostname, store.test";
    await_parts(&mut client, "CLUSTER SHARDS", &[names]);

    // A command that is already blocked when its slot moves gets the announced address too.
    client.send(pipeline("BLPOP bar 0")).unwrap();
    await_parts(&mut deployment.connect(1), "INFO clients", &["blocked_clients:1"]);
    home.store("shards move --key bar --to 2").expect(0);
    assert_eq!(client.reply(), "-MOVED 5061 store.test:7110");

    client.expect(&[("CONFIG SET cluster-preferred-endpoint-type unknown-endpoint", "+OK")]);
    assert_redirected(&mut client, ":7110");
    await_parts(&mut client, "CLUSTER SLOTS", &["[nil, :7110, "]);
}

#[test]
fn a_shard_that_serves_nothing_is_reported_as_failed() {
    let deployment = Deployment::start("--shards 2");
    let home = &deployment.0;
    let mut client = deployment.connect(1);
    let failed = ["state:ok", "slots_ok:8192", "slots_fail:8192", "voting_nodes_fail:1"];
    home.store("stop srv-1 --dir store-data/shard-2").expect(0);
    await_parts(&mut client, "CLUSTER INFO", &failed);
    await_parts(&mut deployment.connect(2), "CLUSTER INFO", &["cluster_state:fail"]);

    home.store("down --dir store-data/shard-2").expect(0);
    await_parts(&mut client, "CLUSTER NODES", &["disconnected"]);
    let lines = [1, 2].map(|shard| node_line(&mut client, deployment.address(shard)));
    assert_eq!(lines, ["myself,master connected 0-8191", "master,fail disconnected 8192-16383"]);
    await_parts(&mut client, "CLUSTER INFO", &failed);
    await_parts(&mut client, "CLUSTER SHARDS", &["health, online", "health, fail"]);
    deployment.await_finding("shard-down");
    let status: serde_json::Value = serde_json::from_str(&home.store("status --json").out).unwrap();
    let mut findings = status["findings"].as_array().unwrap().iter();
    assert_eq!(findings.find(|it| it["id"] == "shard-down").unwrap()["severity"], "critical");

    home.store("up --servers 1").expect(0);
    await_parts(&mut client, "CLUSTER INFO", &["slots_ok:16384", "slots_fail:0"]);
    assert_eq!(node_line(&mut client, deployment.address(2)), "master connected 8192-16383");
}

#[test]
fn a_misrouted_command_in_multi_is_refused_at_once() {
    let deployment = Deployment::start("--shards 2");
    let moved = deployment.moved_foo(2);
    let mut client = deployment.connect(1);
    for (lines, replies) in [
        ("MULTI; SET bar 1; SET foo 1; EXEC", format!("+OK; +QUEUED; {moved}; {ABORTED}")),
        ("MULTI; MSET bar 1 b 1; EXEC", format!("+OK; {CROSS_SLOT}; {ABORTED}")),
        ("MULTI; SET bar 1; SET b 1; EXEC", format!("+OK; +QUEUED; +QUEUED; {CROSS_SLOT}")),
        ("ASKING; GET foo", format!("+OK; {moved}")),
        ("MULTI; ASKING; DBSIZE; EXEC", "+OK; +QUEUED; +QUEUED; [+OK, :0]".to_owned()),
    ] {
        assert_eq!(ask_all(&mut client, lines), replies, "{lines}");
    }

    // `EXEC` checks again, because the slot may have moved since the command was queued.
    assert_eq!(ask_all(&mut client, "MULTI; SET bar 1"), "+OK; +QUEUED");
    deployment.0.store("shards move --key bar --to 2").expect(0);
    assert_eq!(client.ask("EXEC"), format!("-MOVED 5061 {}", deployment.address(2)));
}

#[test]
fn only_the_master_of_a_shard_reports_expired_keys() {
    const EXPIRED: &str = "__keyevent@0__:expired";
    let deployment = Deployment::start("--shards 2 --notify-keyspace-events Ex$");
    deployment.0.store("addlb --name lb-2 --cport 5022 --sport 5021 --http off").expect(0);
    let [master, replica] = [1, 3].map(|host| deployment.address(host));
    let role = format!("[slave, {}, :{}, ", master.ip(), master.port());
    await_parts(&mut deployment.connect(3), "ROLE", &[&role]);
    let [mut at_master, mut at_replica] = [master, replica].map(|host| {
        let mut client = subscriber(host, EXPIRED);
        client.ask("SUBSCRIBE __keyevent@0__:set");
        client
    });
    let [set, expired] =
        ["set", "expired"].map(|event| format!("[message, __keyevent@0__:{event}, bar]"));
    deployment.connect(1).expect(&[("SET bar 1 PX 20", "+OK")]);
    assert_eq!([at_master.reply(), at_master.reply()], [&*set, &*expired]);
    deployment.connect(1).expect(&[("SET bar 1", "+OK")]);
    assert_eq!([at_replica.reply(), at_replica.reply()], [&*set, &*set]);

    deployment.0.store("stop lb-1").expect(0);
    await_parts(&mut deployment.connect(3), "ROLE", &["[master, "]);
    deployment.connect(3).expect(&[("PEXPIRE bar 20", ":1")]);
    assert_eq!(at_replica.reply(), expired);
}

#[test]
fn scans_by_slot_find_all_keys_and_notice_moves() {
    let deployment = Deployment::start("--shards 2");
    let mut clients = [1, 2].map(|shard| deployment.connect(shard));
    let keys_of = |tag: &str| BTreeSet::from_iter((1..=300).map(|i| format!("{{{tag}}}{i}")));
    for (shard, tag) in [(0, "bar"), (0, "b"), (1, "foo")] {
        let script = "for i = 1, 300 do redis.call('SET', KEYS[1] .. i, i) end";
        assert_eq!(clients[shard].call(&["EVAL", script, "1", &format!("{{{tag}}}")]), "nil");
    }
    let all = BTreeSet::from_iter(["bar", "b", "foo"].into_iter().flat_map(keys_of));
    assert_eq!(scan(&deployment, "0", "COUNT 100"), all);
    assert_eq!(scan(&deployment, "0", "SLOT 5061 COUNT 100"), keys_of("bar"));
    assert_eq!(scan(&deployment, "0", "MATCH {foo}* COUNT 100"), keys_of("foo"));
    assert_eq!(scan(&deployment, "0", "TYPE list"), BTreeSet::new());
    clients[0].expect(&[
        ("CLUSTER COUNTKEYSINSLOT 5061", ":300"),
        ("CLUSTER COUNTKEYSINSLOT 12182", ":0"),
        ("CLUSTER GETKEYSINSLOT 5061 0", "[]"),
    ]);
    for (count, listed) in [(7, 7), (1000, 300)] {
        let reply = clients[0].ask(&format!("CLUSTER GETKEYSINSLOT 5061 {count}"));
        assert_eq!([reply.matches("{bar}").count(), reply.matches('{').count()], [listed; 2]);
    }

    // The cursor is routed like a key, but a user needs no permission for it.
    let mut limited = deployment.connect(2);
    limited.expect(&[("ACL SETUSER app on >pw ~app:* +@read", "+OK"), ("AUTH app pw", "+OK")]);
    assert!(limited.ask("CLUSTERSCAN 0").starts_with("[0-{"));
    clients[1].expect(&[("ACL DELUSER app", ":1")]);

    // Begin to scan shard 1 without the slot of `bar`, and return the slot in the middle of that.
    let mut epochs = vec![own_epoch(&mut clients[1])];
    deployment.0.store("shards move --key bar --to 2").expect(0);
    let mut found = BTreeSet::new();
    let mut cursor = "0".to_owned();
    while found.len() < 150 {
        cursor = scan_step(&deployment, &cursor, "COUNT 10", &mut found);
    }
    epochs.push(eventually("the epoch rises", PATIENCE, || {
        Some(own_epoch(&mut clients[1])).filter(|it| *it > epochs[0]).ok_or(String::new())
    }));
    let before = own_epoch(&mut clients[0]);
    deployment.0.store("shards move --key bar --to 1").expect(0);
    found.extend(scan(&deployment, &cursor, "COUNT 100"));
    assert_eq!(found, all);
    await_parts(&mut clients[0], "CLUSTER NODES", &["connected 0-8191", "connected 8192-16383"]);
    assert!(own_epoch(&mut clients[0]) > before.max(epochs[1]));
    assert_eq!(own_epoch(&mut clients[1]), epochs[1], "giving slots away keeps the epoch");
}
