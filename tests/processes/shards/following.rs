//! Tests the state of a connection that must follow the data across shards: subscriptions, cached
//! keys, watches and `WATCH`. Also tests what a connection reports about the deployment.

use std::net::SocketAddr;

use support::cluster::PATIENCE;
use support::eventually;
use support::resp::{Redis, ask_all, await_count, executes, pipeline, subscriber};

use super::Deployment;

const FLUSH: &str = ">[invalidate, nil]";

/// Grows a cluster with data into two shards, so that `cluster-clients` is off and database 0 is
/// whole. Shard 2 has database 3, and shard 1 has all others. `options` are those of the two
/// clusters.
fn grown_with(options: [&str; 2]) -> Deployment {
    let deployment = Deployment::start(options[0]);
    deployment.connect(1).expect(&[("SET old 1", "+OK")]);
    deployment.add_cluster_with("second", 2, options[1]);
    deployment.0.store(&deployment.form(&[1, 2])).expect(0);
    move_to(&deployment, 3, 2);
    deployment
}

fn grown() -> Deployment {
    grown_with(["", ""])
}

fn move_to(deployment: &Deployment, db: u8, shard: u16) {
    deployment.0.store(&format!("shards move --database {db} --to {shard}")).expect(0);
}

/// Connects to the host of `shard`, and selects `db`.
fn client_in(deployment: &Deployment, shard: u16, db: u8) -> Redis {
    let mut client = deployment.connect(shard);
    client.expect(&[(&format!("SELECT {db}"), "+OK")]);
    client
}

fn tracking(mut client: Redis, options: &str) -> Redis {
    client.ask("HELLO 3");
    client.expect(&[(&format!("CLIENT TRACKING ON {options}"), "+OK")]);
    client
}

/// Sends `line`, and returns the invalidations that precede its `reply`.
fn invalidations_before(client: &mut Redis, line: &str, reply: &str) -> Vec<String> {
    client.send(pipeline(line)).unwrap();
    let pushes = std::iter::repeat_with(|| client.reply()).take_while(|it| it != reply);
    pushes.inspect(|it| assert!(it.starts_with(">[invalidate"), "{it}")).collect()
}

/// Repeats the read `line` until no flush follows it, so that the client has its `reply` cached.
fn cache(client: &mut Redis, line: &str, reply: &str) {
    eventually("the reply stays cached", PATIENCE, || {
        invalidations_before(client, line, reply);
        let later = invalidations_before(client, "PING", "+PONG");
        later.is_empty().ok_or(later.join(" "))
    });
}

/// Returns the position of the newest change in the client's database.
fn present(client: &mut Redis) -> String {
    let info = client.ask("XINFO STREAM changes:");
    let id = info.split(", ").skip_while(|it| *it != "last-generated-id").nth(1);
    id.unwrap_or_else(|| panic!("{info}")).to_owned()
}

fn read_after(client: &mut Redis, position: &str) -> String {
    client.ask(&format!("XREAD STREAMS changes: {position}"))
}

#[test]
fn without_cluster_clients_each_host_looks_like_a_single_redis() {
    let deployment = grown();
    deployment.0.store("addlb --name lb-2 --cport 5022 --sport 5021 --http off").expect(0);
    for host in 1..=3 {
        let mut client = deployment.connect(host);
        assert!(client.ask("CLUSTER SLOTS").contains("cluster support disabled"));
        assert!(client.ask("HELLO 2").contains("mode, standalone, role, master"));
        let role = client.ask("ROLE");
        assert!(role.starts_with("[master, ") && role.ends_with("[]]"), "{role}");
        assert!(client.ask("INFO cluster").contains("cluster_enabled:0"));
        for db in [0, 3] {
            let lines = format!("MULTI; SELECT {db}; SET foo 1; SET bar 1; EXEC");
            let replies = "+OK; +QUEUED; +QUEUED; +QUEUED; [+OK, +OK, +OK]";
            assert_eq!(ask_all(&mut client, &lines), replies);
        }
    }
}

#[test]
fn cluster_clients_see_only_hash_slots_while_other_databases_are_forwarded() {
    let deployment = Deployment::start("--shards 2");
    move_to(&deployment, 3, 2);
    let mut client = deployment.connect(1);
    let nodes = client.ask("CLUSTER NODES");
    let slots = nodes.lines().map(|line| line.split_once("connected ").unwrap().1);
    assert_eq!(Vec::from_iter(slots), ["0-8191", "8192-16383"]);
    let queued = ask_all(&mut client, "MULTI; SET foo 1; DISCARD");
    assert_eq!(queued, format!("+OK; {}; +OK", deployment.moved_foo(2)));
    let queued = ask_all(&mut client, "MULTI; SELECT 3; SET foo 1; EXEC");
    assert_eq!(queued, "+OK; +QUEUED; +QUEUED; [+OK, +OK]");

    let mut reader = tracking(client, "");
    cache(&mut reader, "GET foo", "1");
    client_in(&deployment, 2, 3).expect(&[("SET foo 2", "+OK")]);
    assert_eq!(reader.reply(), ">[invalidate, [foo]]");

    // The notifications of database 0 stay on their shard.
    let mut writer = deployment.connect(2);
    writer.expect(&[("CONFIG SET notify-keyspace-events E$", "+OK")]);
    let mut listener = deployment.connect(1);
    listener.ask("PSUBSCRIBE __keyevent@*");
    ask_all(&mut writer, "SET foo 1; SELECT 3; SET other 1");
    assert_eq!(listener.reply(), "[pmessage, __keyevent@*, __keyevent@3__:set, other]");
}

#[test]
fn subscribers_get_the_messages_and_notifications_of_all_shards() {
    let deployment = grown();
    deployment.connect(1).expect(&[("CONFIG SET notify-keyspace-events E$", "+OK")]);
    let mut listeners = [1, 2].map(|shard| {
        let mut listener = deployment.connect(shard);
        listener.expect(&[("SSUBSCRIBE foo bar", "[ssubscribe, foo, :1]")]);
        assert_eq!(listener.reply(), "[ssubscribe, bar, :2]");
        ask_all(&mut listener, "SUBSCRIBE news; PSUBSCRIBE __keyevent@*");
        listener
    });
    let mut check = || {
        for (shard, db) in [(1, 0), (1, 3), (2, 0), (2, 3)] {
            let mut client = client_in(&deployment, shard, db);
            let set = format!("[pmessage, __keyevent@*, __keyevent@{db}__:set, foo]");
            for (line, reply, message) in [
                ("PUBLISH news 1", ":2", "[message, news, 1]"),
                ("SPUBLISH foo 2", ":2", "[smessage, foo, 2]"),
                ("SPUBLISH bar 3", ":2", "[smessage, bar, 3]"),
                ("SET foo 4", "+OK", &set),
            ] {
                client.expect(&[(line, reply)]);
                listeners.iter_mut().for_each(|it| assert_eq!(it.reply(), message, "{shard} {db}"));
            }
            await_count(&mut client, "news", 2);
            client.expect(&[("PUBSUB SHARDNUMSUB foo", "[foo, :2]")]);
        }
    };
    check();
    move_to(&deployment, 3, 1);
    deployment.0.store("shards spread --force").expect(0);
    check();
}

#[test]
fn a_publish_does_not_overtake_a_subscription_at_a_host_of_another_shard() {
    let deployment = grown();
    let [mut listener, mut publisher] = [(); 2].map(|()| client_in(&deployment, 1, 3));
    for number in 0..20 {
        let channel = format!("result-{number}");
        listener.send(pipeline(&format!("SUBSCRIBE {channel}"))).unwrap();
        publisher.expect(&[(&format!("PUBLISH {channel} done"), ":1")]);
        assert_eq!(listener.reply(), format!("[subscribe, {channel}, :1]"));
        assert_eq!(listener.reply(), format!("[message, {channel}, done]"));
        listener.ask("UNSUBSCRIBE");
    }

    // A confirmed subscription also counts for a publisher at the owner's host.
    let mut listener = subscriber(deployment.address(1), "late");
    client_in(&deployment, 2, 3).expect(&[("PUBLISH late done", ":1")]);
    assert_eq!(listener.reply(), "[message, late, done]");
}

#[test]
fn caches_are_invalidated_through_any_host_and_across_a_move() {
    let deployment = grown();
    let mut writer = client_in(&deployment, 2, 3);
    let mut readers = [(1, ""), (1, "BCAST PREFIX k"), (2, ""), (2, "BCAST PREFIX k")]
        .map(|(shard, options)| tracking(client_in(&deployment, shard, 3), options));
    for owner in [1, 2] {
        writer.expect(&[("SET k old", "+OK")]);
        readers.iter_mut().for_each(|reader| cache(reader, "GET k", "old"));
        writer.expect(&[("SET k new", "+OK")]);
        for reader in &mut readers {
            assert_eq!(invalidations_before(reader, "PING", "+PONG"), [">[invalidate, [k]]"]);
            cache(reader, "GET k", "new");
        }
        move_to(&deployment, 3, owner);
        readers.iter_mut().for_each(|reader| assert_eq!(reader.reply(), FLUSH));
    }
}

#[test]
fn a_split_read_is_tracked_on_each_shard() {
    let deployment = grown();
    deployment.0.store("shards spread --force").expect(0);
    let mut writer = deployment.connect(1);
    writer.expect(&[("MSET foo 1 bar 2", "+OK")]);
    let mut reader = tracking(deployment.connect(2), "");
    cache(&mut reader, "MGET foo bar", "[1, 2]");
    for key in ["bar", "foo"] {
        writer.expect(&[(&format!("DEL {key}"), ":1")]);
        assert_eq!(reader.reply(), format!(">[invalidate, [{key}]]"));
    }
}

#[test]
fn a_watch_works_through_any_host_and_never_resumes_across_a_move() {
    let deployment = grown();
    let mut client = client_in(&deployment, 1, 3);
    let mut bystander = client_in(&deployment, 2, 0);
    let start = present(&mut bystander);
    bystander.expect(&[("SET before 1", "+OK")]);

    let mut positions = Vec::new();
    // The writes put each owner's revisions ahead of the next one's.
    for (next_owner, writes) in [(1, 200), (2, 400)] {
        let position = present(&mut client);
        (0..writes).for_each(|_| client.expect(&[("SET k 1", "+OK")]));
        assert!(read_after(&mut client, &position).contains("[event, set, key, k, value, 1]"));
        positions.extend([position, present(&mut client)]);
        let mut watchers = [1, 2].map(|shard| client_in(&deployment, shard, 3));
        let wait = pipeline(&format!("XREAD BLOCK 0 STREAMS changes: {}", present(&mut client)));
        watchers.iter_mut().for_each(|watcher| watcher.send(&wait).unwrap());

        move_to(&deployment, 3, next_owner);
        client.expect(&[("SET k 2", "+OK")]);
        let resumed = positions.iter().map(|position| read_after(&mut client, position));
        for reply in watchers.iter_mut().map(Redis::reply).chain(resumed) {
            assert!(reply.starts_with("-TOOOLD"), "{reply}");
        }
    }
    bystander.expect(&[("SET after 1", "+OK")]);
    let events = read_after(&mut bystander, &start);
    assert!(events.contains("key, before") && events.contains("key, after"), "{events}");

    // The start of the database's history survives a restart.
    let position = present(&mut client);
    client.expect(&[("SET k 3", "+OK")]);
    deployment.0.store("restart srv-1 --force --dir second").expect(0);
    assert!(read_after(&mut client, &position).contains("key, k, value, 3"));
    assert!(read_after(&mut client, &positions[3]).starts_with("-TOOOLD"));
}

#[test]
fn a_watch_is_refused_on_a_spread_database_and_at_a_server_of_another_shard() {
    let deployment = grown();
    let mut server = Redis::open(SocketAddr::new(deployment.0.lb.ip(), 7001)).unwrap();
    let reply = ask_all(&mut server, "SELECT 3; XREAD STREAMS changes: $");
    assert!(reply.contains("connect to a load balancer"), "{reply}");

    let mut client = deployment.connect(2);
    let mut watcher = deployment.connect(2);
    let wait = format!("XREAD BLOCK 0 STREAMS changes: {}", present(&mut client));
    watcher.send(pipeline(&wait)).unwrap();
    deployment.0.store("shards spread --force").expect(0);
    // Between two of its polls, the watcher would get the refusal instead.
    let reply = watcher.reply();
    assert!(reply.starts_with("-TOOOLD") || reply.contains("is spread"), "{reply}");
    for line in
        [&wait, "XREAD STREAMS changes: $", "XREAD STREAMS changes: list", "XINFO STREAM changes:"]
    {
        let reply = client.ask(line);
        assert!(reply.starts_with("-ERR database 0 is spread"), "{line}: {reply}");
    }
}

#[test]
fn exec_fails_if_a_watched_key_has_changed_or_moved() {
    let deployment = grown();
    let [mut client, mut other] = [1, 2].map(|shard| client_in(&deployment, shard, 3));
    client.expect(&[("SET k 1", "+OK"), ("WATCH k", "+OK")]);
    assert!(executes(&mut client));
    client.expect(&[("WATCH k", "+OK")]);
    other.expect(&[("SET k 2", "+OK")]);
    assert!(!executes(&mut client));

    // In the second case, the key is created and deleted while another shard has the database.
    for owners in [&[1][..], &[2, 1]] {
        client.expect(&[("WATCH missing", "+OK")]);
        for (step, owner) in owners.iter().enumerate() {
            move_to(&deployment, 3, *owner);
            if step == 0 {
                other.expect(&[("SET missing 1", "+OK"), ("DEL missing", ":1")]);
            }
        }
        assert!(!executes(&mut client), "{owners:?}");
    }
    client.expect(&[("WATCH k", "+OK")]);
    assert!(executes(&mut client));
}

#[test]
fn sentinel_clients_reach_all_databases_through_the_hosts_of_one_shard() {
    let deployment = grown_with(["", "--sentinel-port 26379"]);
    let (home, ip) = (&deployment.0, deployment.0.lb.ip());
    let ports = "--cport 5022 --sport 5021 --sentinel-port 26380 --http off";
    home.store(&format!("addlb --dir second --name lb-2 {ports}")).expect(0);
    let await_master = |port: u16| {
        eventually("the sentinel names the master", PATIENCE, || {
            let mut sentinel = Redis::open(SocketAddr::new(ip, 26380)).unwrap();
            let master = sentinel.ask("SENTINEL get-master-addr-by-name mymaster");
            (master == format!("[{ip}, {port}]")).ok_or(master)
        });
        let mut master = Redis::open(SocketAddr::new(ip, port)).unwrap();
        assert!(master.ask("ROLE").starts_with("[master, "));
        assert_eq!(ask_all(&mut master, "GET old; SELECT 3; SET k 1"), "1; +OK; +OK");
    };
    await_master(5012);
    assert!(deployment.connect(3).ask("ROLE").starts_with(&format!("[slave, {ip}, :5012")));
    home.store("stop lb-1 --dir second").expect(0);
    await_master(5022);
}
