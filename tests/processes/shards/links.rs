//! Tests what shards learn over their links: whether a cluster may serve, and which host relays the
//! messages of a move.

use std::fs;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use model::limits::SHARD_START_TIMEOUT;
use nix::sys::signal::Signal;
use support::background::Background;
use support::cluster::PATIENCE;
use support::network::Network;
use support::process::{command, finish_in_time, signal, store_program};
use support::resp::Redis;
use support::{eventually, places, timeouts};

use super::Deployment;

const VACANT: &str = "-CLUSTERDOWN this cluster serves only as a shard";

/// Stops the cluster in `dir`, and deletes all of its files.
fn lose_disk(deployment: &Deployment, dir: &str) {
    deployment.0.store(&format!("down --dir {dir}")).expect(0);
    fs::remove_dir_all(deployment.0.cwd().join(dir)).unwrap();
}

/// Checks that the cluster in the place of shard 2 serves no key, and lets it replace that shard.
fn replace_vacant_shard(deployment: &Deployment) {
    let mut client = deployment.connect(2);
    for line in ["GET foo", "SET foo 2 NX", "SET bar 2", "BLPOP foo 0", "CLUSTER SLOTS"] {
        let reply = client.ask(line);
        assert!(reply.starts_with(VACANT), "{line}: {reply}");
    }
    assert!(client.call(&["EVAL", "redis.pcall('SET', 'foo', 1)", "0"]).starts_with(VACANT));
    assert!(client.ask("CLUSTER INFO").contains("cluster_state:fail"));
    client.expect(&[("DBSIZE", ":0"), ("CONFIG GET cluster-enabled", "[cluster-enabled, yes]")]);

    let form = deployment.form(&[1, 2]);
    deployment.0.store(&form).expect(1).complains("--replace 2");
    deployment.0.store(&format!("{form} --replace 2")).expect(0);
    deployment.connect(2).expect(&[("SET foo 2 NX", "+OK")]);
    deployment.connect(1).expect(&[("GET foo", &deployment.moved_foo(2))]);
}

#[test]
fn a_cluster_with_cluster_enabled_serves_keys_only_as_a_shard() {
    let deployment = Deployment::start("--cluster-enabled yes");
    let server = SocketAddr::new(deployment.0.lb.ip(), 7001);
    assert!(Redis::open(server).unwrap().ask("SET foo 1").starts_with(VACANT));
    assert_ne!(deployment.0.client("set foo 1").code, 0);
    assert!(deployment.await_finding("shard-down").contains("only as a shard"));
    deployment.add_cluster_with("second", 2, "--cluster-enabled yes");
    deployment.0.store(&deployment.form(&[1, 2])).expect(0);
    deployment.connect(2).expect(&[("SET foo 1", "+OK")]);

    // No other shard is running, so only the option can keep the empty cluster from serving.
    deployment.0.store("stop lb-1").expect(0);
    lose_disk(&deployment, "second");
    deployment.add_cluster_with("second", 2, "--cluster-enabled yes");
    assert!(deployment.connect(2).ask("SET foo 2 NX").starts_with(VACANT));
    deployment.0.store("up --servers 1").expect(0);
    replace_vacant_shard(&deployment);
}

#[test]
fn an_empty_cluster_that_is_greeted_in_place_of_a_shard_serves_no_keys() {
    let deployment = Deployment::start("");
    deployment.add_cluster("second", 2);
    deployment.0.store(&deployment.form(&[1, 2])).expect(0);
    deployment.connect(2).expect(&[("SET foo 1", "+OK")]);
    lose_disk(&deployment, "second");
    deployment.add_cluster("second", 2);
    eventually("the greeting takes effect", PATIENCE, || {
        let reply = deployment.connect(2).ask("GET foo");
        reply.starts_with(VACANT).ok_or(reply)
    });
    deployment.0.store("config --dir second set cluster-enabled no").expect(0);
    deployment.connect(2).expect(&[("GET foo", "nil")]);
    deployment.0.store("config --dir second set cluster-enabled yes").expect(0);
    replace_vacant_shard(&deployment);
}

#[test]
fn up_does_not_serve_a_lost_shard_as_an_empty_cluster() {
    let deployment = Deployment::start("--shards 2");
    deployment.connect(2).expect(&[("SET foo 1", "+OK")]);
    lose_disk(&deployment, "store-data/shard-2");
    deployment.0.store("up --servers 1 --shards 2").expect(1).complains("--replace 2");
    deployment
        .0
        .store("config --dir store-data/shard-2 get cluster-enabled")
        .expect(0)
        .says("true");
    // The empty cluster must not pass for one that has never been sharded.
    eventually("the greeting is recorded", PATIENCE, || {
        let status = deployment.0.store("status --json --dir store-data/shard-2").out;
        status.contains("is_lost_shard").ok_or(status)
    });
    for action in ["remove --above 1", &format!("form {}", deployment.address(2))] {
        let line = format!("shards {action} --dir store-data/shard-2");
        deployment.0.store(&line).expect(1).complains("has lost its data");
    }
    replace_vacant_shard(&deployment);
}

#[test]
fn a_started_shard_serves_without_the_others_only_after_the_timeout() {
    let deployment = Deployment::start("--shards 2");
    deployment.0.store("down").expect(0);
    let began = Instant::now();
    deployment.0.store("up --servers 1 --dir store-data/shard-2").expect(0);
    let server = SocketAddr::new(deployment.0.lb.ip(), 7002);
    thread::scope(|scope| {
        for address in [deployment.address(2), server] {
            scope.spawn(move || {
                eventually("the shard serves", PATIENCE, || {
                    let reply = Redis::open(address).unwrap().ask("SET foo 1");
                    (reply == "+OK").ok_or(reply)
                });
                assert!(began.elapsed() >= SHARD_START_TIMEOUT, "{address} served too early");
            });
        }
    });
}

#[test]
fn up_waits_for_a_load_balancer_that_stalls_while_its_servers_register() {
    let deployment = Deployment(Background::with(places::several(2)));
    let home = &deployment.0;
    let ip = home.lb.ip().to_string();
    let mut up =
        command(store_program(), home.cwd(), &["up", "--servers=1", "--shards=2", "--ip", &ip]);
    thread::scope(|scope| {
        scope.spawn(|| {
            eventually("the second shard's server starts", PATIENCE, || {
                home.home().join("shard-2/srv-1").exists().ok_or(String::new())
            });
            let lb = deployment.lb_pid("store-data/shard-2");
            signal(lb, Signal::SIGSTOP);
            // This is longer than `store addsrv` waits for a load balancer.
            thread::sleep(Duration::from_secs(6));
            signal(lb, Signal::SIGCONT);
        });
        finish_in_time(up.envs(timeouts::of_new_node())).expect(0).says("8192-16383");
    });
}

#[test]
fn another_host_relays_a_move_if_the_master_cannot_reach_the_target() {
    let Some(network) = Network::create_or_skip(3, "a move around a broken path") else { return };
    let deployment = Deployment(Background::with(places::several(2)));
    let home = &deployment.0;
    let [first, second, target] = [0, 1, 2].map(|place| network.places()[place].ip);
    let store_at = |place: usize, line: String| {
        let prefix = &network.places()[place].prefix;
        let args = prefix[1..].iter().map(String::as_str).chain([store_program()]);
        let args = Vec::from_iter(args.chain(line.split(' ')));
        finish_in_time(command(&prefix[0], home.cwd(), &args).envs(timeouts::of_new_node()))
            .expect(0);
    };
    store_at(0, format!("up --servers 1 --ip {first}"));
    store_at(
        1,
        format!("addlb --name lb-2 --cip {second} --sip {second} --cport 5002 --sport 5001"),
    );
    deployment.share_key("second");
    store_at(2, format!("up --dir second --servers 1 --ip {target}"));
    home.store(&format!("shards form {first}:5002 {target}:5002")).expect(0);
    let connect = |ip| Redis::open(SocketAddr::from((ip, 5002))).unwrap();
    connect(first).expect(&[("SET bar 1", "+OK"), ("SET b 1", "+OK")]);

    // Either host may be the master, so each of them loses its path in turn.
    for (host, key) in [(first, "bar"), (second, "b")] {
        network.cut(&[(host, target), (target, host)]);
        home.store(&format!("shards move --key {key} --to 2")).expect(0);
        connect(target).expect(&[(&format!("GET {key}"), "1")]);
    }
}
