//! Tests sharded deployments on one machine. With two shards, the key `bar` belongs to the first
//! and `foo` to the second.

mod admission;
mod backups;
mod clients;
mod commands;
mod dashboard;
mod databases;
mod following;
mod forwarding;
mod links;
mod merging;
mod moves;
mod spreading;
mod tools;
mod users;

use std::collections::HashSet;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use client::transaction::{Op, Transaction};
use serde_json::Value;
use support::background::Background;
use support::cluster::PATIENCE;
use support::resp::{Redis, ask_all, await_count, subscriber};
use support::{eventually, http, places};

const CROSS_SLOT: &str = "-CROSSSLOT Keys in request don't hash to the same slot";

struct Deployment(Background);

impl Deployment {
    /// Starts one server with the given further options.
    fn start(options: &str) -> Deployment {
        let home = Background::with(places::several(2));
        home.store(&format!("up --servers 1 --ip {} {options}", home.lb.ip())).expect(0);
        Deployment(home)
    }

    /// Starts a separate cluster in `dir`, with the same key and the ports of shard `number`.
    fn add_cluster(&self, dir: &str, number: u16) {
        self.add_cluster_with(dir, number, "");
    }

    fn add_cluster_with(&self, dir: &str, number: u16, options: &str) {
        self.share_key(dir);
        let address = self.address(number);
        let ports = format!("--cport {} --sport {}", address.port(), address.port() - 1);
        let line = format!("up --dir {dir} --servers 1 --ip {} {ports} --http off", address.ip());
        self.0.store(&format!("{line} {options}")).expect(0);
    }

    fn share_key(&self, dir: &str) {
        let dir = self.0.cwd().join(dir);
        fs::create_dir_all(&dir).unwrap();
        fs::copy(self.0.home().join("cluster.key"), dir.join("cluster.key")).unwrap();
    }

    fn address(&self, shard: u16) -> SocketAddr {
        SocketAddr::new(self.0.lb.ip(), 5002 + 10 * (shard - 1))
    }

    fn connect(&self, shard: u16) -> Redis {
        Redis::open(self.address(shard)).unwrap()
    }

    /// Returns the process id of the first load balancer in the data directory `dir`.
    fn lb_pid(&self, dir: &str) -> u32 {
        let data_dir = host::data_dir::DataDir::at(&self.0.cwd().join(dir)).unwrap();
        data_dir.load_balancers().unwrap()[0].0.running_pid().unwrap()
    }

    fn moved_foo(&self, shard: u16) -> String {
        format!("-MOVED 12182 {}", self.address(shard))
    }

    fn form(&self, shards: &[u16]) -> String {
        let hosts = Vec::from_iter(shards.iter().map(|shard| self.address(*shard).to_string()));
        format!("shards form {}", hosts.join(" "))
    }

    /// Sets (`take`) or removes (`end`) the mark of a `store migrate --follow` on the first cluster.
    fn mark_migration(&self, verb: &str) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let options = client::Options { deadline: PATIENCE, ..client::Options::default() };
        let cluster = client::Cluster::new(vec![self.address(1)], options);
        let mark = Transaction::new().then([Op::command(["move.hold", verb, "1", "0"])]);
        runtime.block_on(cluster.transact(&mark)).unwrap();
    }

    /// Waits until the first shard reports the finding `id`, and returns its cause.
    fn await_finding(&self, id: &str) -> String {
        eventually(id, PATIENCE, || {
            let status = self.0.store("status --json").out;
            let parsed: Value = serde_json::from_str(&status).unwrap_or_default();
            let mut findings = parsed["findings"].as_array().into_iter().flatten();
            findings.find(|it| it["id"] == id).map(|it| it["cause"].to_string()).ok_or(status)
        })
    }

    fn await_reply(&self, shard: u16, line: &str, expected: &str) {
        eventually(line, PATIENCE, || {
            let mut client = Redis::open(self.address(shard)).map_err(|it| it.to_string())?;
            Some(client.ask(line)).filter(|reply| reply != expected).map_or(Ok(()), Err)
        });
    }
}

#[test]
fn an_absent_shard_is_dialed_with_backoff_and_linked_when_it_returns() {
    let deployment = Deployment::start("--shards 2");
    let home = &deployment.0;
    home.store("down --dir store-data/shard-2").expect(0);

    // Listen in place of its load balancer, until several handshakes in a row are far apart.
    let socket = UdpSocket::bind((home.lb.ip(), deployment.address(2).port() - 1)).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let began = Instant::now();
    let mut last_handshake = began;
    let mut connection_ids = HashSet::new();
    let mut long_gaps = 0;
    while long_gaps < 3 {
        assert!(began.elapsed() < PATIENCE, "{} handshakes without backoff", connection_ids.len());
        let mut packet = [0; 2048];
        socket.recv(&mut packet).unwrap();
        // A QUIC handshake packet has flags, a version, and the length of the connection ID.
        let is_handshake = packet[0] & 0x80 != 0;
        if is_handshake && connection_ids.insert(packet[6..][..packet[5].into()].to_vec()) {
            let is_long = last_handshake.elapsed() > Duration::from_millis(700);
            long_gaps = if is_long { long_gaps + 1 } else { 0 };
            last_handshake = Instant::now();
        }
    }
    drop(socket);

    // This command succeeds only once each shard sees the other.
    home.store(&format!("up --servers 1 --ip {} --shards 2", home.lb.ip())).expect(0);
}

#[test]
fn misrouted_requests_have_no_effect_at_load_balancers_or_servers() {
    let deployment = Deployment::start("--shards 2");
    let moved = deployment.moved_foo(2);
    let server = SocketAddr::new(deployment.0.lb.ip(), 7001);
    for mut client in [deployment.connect(1), Redis::open(server).unwrap()] {
        for line in
            ["SET foo 1", "GET foo", "BLPOP foo 0", "XREAD BLOCK 0 STREAMS foo $", "WATCH foo"]
        {
            assert_eq!(client.ask(line), moved, "{line}");
        }
        client.expect(&[("MSET bar 1 foo 1", CROSS_SLOT), ("MSET bar 1 b 1", CROSS_SLOT)]);
        assert!(ask_all(&mut client, "MULTI; SET bar 1; SET b 1; EXEC").ends_with(CROSS_SLOT));
        assert!(ask_all(&mut client, "MULTI; SET bar 1; SET foo 1; EXEC").contains(&moved));
        let script = "redis.call('SET', KEYS[1], 1) redis.pcall('SET', 'foo', 1)";
        assert_eq!(client.call(&["EVAL", script, "1", "bar"]), CROSS_SLOT);
        assert_eq!(client.call(&["EVAL", "redis.pcall('SET', 'foo', 1)", "0"]), moved);
    }
    fs::write(deployment.0.cwd().join("items"), r#"{"key":"foo","value":"1"}"#).unwrap();
    for line in ["load items --shard 1", "set foo 1 --shard 1"] {
        deployment.0.client(line).expect(1).complains("MOVED");
    }
    for shard in [1, 2] {
        deployment.connect(shard).expect(&[("DBSIZE", ":0")]);
    }
}

#[test]
fn commands_within_a_slot_work_and_survive_a_restart() {
    let deployment = Deployment::start("--shards 2 --requirepass secret");
    let log_in = || {
        let mut client = deployment.connect(2);
        assert!(client.ask("GET foo").starts_with("-NOAUTH"));
        client.expect(&[("AUTH secret", "+OK")]);
        client
    };
    let [mut client, mut worker] = [log_in(), log_in()];
    worker.send(support::resp::pipeline("BLMOVE {foo}:new {foo}:taken LEFT LEFT 0")).unwrap();
    let replies = ask_all(&mut client, "WATCH foo; MULTI; INCR foo; LPUSH {foo}:new job; EXEC");
    assert_eq!(replies, "+OK; +OK; +QUEUED; +QUEUED; [:1, :1]");
    assert_eq!(worker.reply(), "job");
    let script = "return redis.call('INCR', KEYS[1] .. ARGV[1])";
    assert_eq!(client.call(&["EVAL", script, "1", "{foo}", ":undeclared"]), ":1");

    deployment.0.store("down").expect(0);
    assert!(Redis::open(deployment.address(2)).is_err());
    deployment.0.store("up --shards 1").expect(1).complains("has 2 shards");
    // This also adds servers, which must not take the ports of the second shard's stopped server.
    deployment.0.store("up").expect(0).says("8192-16383");
    log_in().expect(&[("GET foo", "1"), ("LLEN {foo}:taken", ":1")]);
}

#[test]
fn publish_reaches_all_shards_and_each_host_counts_its_own_subscribers() {
    let deployment = Deployment::start("--shards 2");
    let mut subscribers = [1, 2].map(|shard| subscriber(deployment.address(shard), "news"));
    for shard in [1, 2] {
        let mut publisher = deployment.connect(shard);
        await_count(&mut publisher, "news", 1);
        publisher.ask(&format!("PUBLISH news {shard}"));
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.reply(), format!("[message, news, {shard}]"));
        }
    }
    let moved = deployment.moved_foo(2);
    deployment.connect(1).expect(&[("SPUBLISH foo 1", &moved), ("SSUBSCRIBE foo", &moved)]);
}

#[test]
fn the_other_shards_serve_while_one_is_down() {
    let deployment = Deployment::start("--shards 2");
    let mut early = subscriber(deployment.address(1), "news");
    deployment.0.store("down --dir store-data/shard-2").expect(0);
    assert!(deployment.await_finding("shard-down").contains("shard 2"));
    let dashboard = SocketAddr::new(deployment.0.lb.ip(), 5080);
    // The dashboard's port caches the status briefly, so its metrics can lag behind the finding.
    eventually("the metrics show the shard as down", PATIENCE, || {
        let metrics = http::get(dashboard, "/metrics").unwrap().body;
        let lines = ["store_shard_serving{shard=\"1\"} 1", "store_shard_serving{shard=\"2\"} 0"];
        lines.iter().all(|line| metrics.contains(line)).ok_or(metrics)
    });
    let mut client = deployment.connect(1);
    client.expect(&[("SET bar 1", "+OK"), ("GET foo", &deployment.moved_foo(2))]);
    assert!(client.ask("CLUSTER SLOTS").contains("[:8192, :16383"));
    let mut late = subscriber(deployment.address(1), "news");
    deployment.0.store("backup partial").expect(3).complains("shard 2 has no backup");
    assert!(deployment.0.cwd().join("partial/shard-1.backup").exists());

    deployment.0.store("up --servers 1").expect(0);
    deployment.connect(2).ask("PUBLISH news back");
    assert_eq!(early.reply(), "[message, news, back]");
    client.ask("PUBLISH news own");
    assert!((0..2).any(|_| late.reply() == "[message, news, own]"));
}

#[test]
fn status_reports_shards_with_different_users_or_settings() {
    let deployment = Deployment::start("--shards 2");
    deployment.connect(2).expect(&[("CONFIG SET maxmemory 100mb", "+OK")]);
    deployment.connect(2).expect(&[("ACL SETUSER app on >secret ~* +@read", "+OK")]);
    eventually("both differences", PATIENCE, || {
        let cause = deployment.await_finding("shards-differ");
        (cause.contains("memory") && cause.contains("users")).ok_or(cause)
    });
}

#[test]
fn each_shard_reports_the_problems_of_the_others() {
    let deployment = Deployment::start("--shards 2");
    deployment.0.store("config set voters 3 --dir store-data/shard-2").expect(0);
    assert!(deployment.await_finding("shard-trouble").contains("shard 2 reports: fewer-voters"));
    deployment.0.store("stop srv-1 --dir store-data/shard-2").expect(0);
    assert!(deployment.await_finding("shard-down").contains("shard 2 has no leader"));
    deployment.connect(1).expect(&[("SET bar 1", "+OK")]);
}

#[test]
fn an_existing_cluster_becomes_the_first_shard_with_all_its_databases() {
    let deployment = Deployment::start("");
    deployment.add_cluster("second", 2);
    let mut client = deployment.connect(1);
    ask_all(&mut client, "SET foo 1; SELECT 3; SET other 1");
    deployment.mark_migration("take");
    deployment.0.store(&deployment.form(&[1, 2])).expect(1).complains("store migrate --repair");
    deployment.mark_migration("end");
    deployment.0.store(&deployment.form(&[2, 1])).expect(1).complains("list this cluster first");
    deployment.connect(2).expect(&[("GET foo", "nil")]);

    deployment.0.store(&deployment.form(&[1, 2])).expect(0);
    client.expect(&[("INCR other", ":2")]);
    for shard in [1, 2] {
        deployment.connect(shard).expect(&[("GET foo", "1"), ("DBSIZE", ":1")]);
    }
    deployment.0.store(&deployment.form(&[1])).expect(1).complains("is not in the list");
}

#[test]
fn a_setup_that_is_killed_at_any_step_completes_when_it_is_repeated() {
    let deployment = Deployment::start("");
    deployment.add_cluster("second", 2);
    let line = deployment.form(&[1, 2]);
    let finished = (1..).find_map(|step| deployment.0.killed_at(step, &line));
    finished.unwrap().expect(0).says("0-8191").says("8192-16383");
    deployment.0.store(&deployment.form(&[2, 1])).expect(0).says("0-8191");
    deployment.connect(1).expect(&[("SET bar 1", "+OK"), ("GET foo", &deployment.moved_foo(2))]);
}

#[test]
fn a_restored_shard_serves_only_once_it_has_replaced_the_original() {
    let deployment = Deployment::start("--shards 2");
    deployment.connect(2).expect(&[("SET foo 1", "+OK")]);
    deployment.0.store("backup all").expect(0);
    deployment.share_key("copy");
    let ip = deployment.0.lb.ip();
    let restore = format!("restore all/shard-2.backup --dir copy --cip {ip} --sip {ip}");
    deployment.0.store(&restore).expect(0);
    deployment.add_cluster("copy", 3);
    assert!(deployment.connect(3).ask("GET foo").starts_with("-CLUSTERDOWN"));

    let form = deployment.form(&[1, 3]);
    deployment.0.store(&form).expect(1).complains("--readmit");
    deployment.0.store(&format!("{form} --readmit")).expect(1).complains("still serving");
    deployment.0.store("down --dir store-data/shard-2").expect(0);
    deployment.0.store(&format!("{form} --readmit")).expect(0);
    deployment.connect(3).expect(&[("GET foo", "1")]);
    deployment.await_reply(1, "GET foo", &deployment.moved_foo(3));

    // The original acknowledges no write at any of its ports when it starts again.
    thread::scope(|scope| {
        let ports = [deployment.address(2), SocketAddr::new(ip, 7002)];
        let writers = ports.map(|at| scope.spawn(move || write_until_down(at)));
        deployment.0.store("up --servers 1 --dir store-data/shard-2").expect(0);
        for writer in writers {
            assert_eq!(writer.join().unwrap(), 0, "acknowledged writes");
        }
    });
}

/// Writes to the node at `address` from the moment at which it listens until it replies with
/// `CLUSTERDOWN`. Returns the number of writes that it has acknowledged.
fn write_until_down(address: SocketAddr) -> usize {
    let mut acknowledged = 0;
    eventually("the node replies with CLUSTERDOWN", PATIENCE, || {
        let mut client = Redis::open(address).map_err(|it| it.to_string())?;
        let reply = client.ask("SET foo lost");
        acknowledged += usize::from(reply == "+OK");
        reply.starts_with("-CLUSTERDOWN").ok_or(reply)
    });
    acknowledged
}

#[test]
fn a_whole_deployment_is_restored_on_one_machine() {
    let deployment = Deployment::start("--shards 2");
    let home = &deployment.0;
    deployment.connect(1).expect(&[("SET bar 1", "+OK")]);
    deployment.connect(2).expect(&[("SET foo 2", "+OK")]);
    home.store("backup all").expect(0);
    home.store("down").expect(0);
    fs::remove_dir_all(home.home()).unwrap();

    let ip = home.lb.ip();
    for (shard, dir) in [(1, "store-data"), (2, "store-data/shard-2")] {
        let line = format!("restore all/shard-{shard}.backup --dir {dir} --cip {ip} --sip {ip}");
        home.store(&line).expect(0);
    }
    home.store(&format!("up --servers 1 --ip {ip}")).expect(1).complains("--readmit");
    home.store("shards form --readmit").expect(0);
    deployment.connect(1).expect(&[("GET bar", "1"), ("GET foo", &deployment.moved_foo(2))]);
    deployment.connect(2).expect(&[("GET foo", "2")]);
}

#[test]
fn cluster_clients_setting_makes_pubsub_count_only_local_subscribers() {
    let deployment = Deployment::start("");
    let ports = "--cport 5012 --sport 5011 --http off";
    deployment.0.store(&format!("addlb --name lb-2 {ports}")).expect(0);
    let _subscribers = [1, 1, 2].map(|host| subscriber(deployment.address(host), "news"));
    await_count(&mut deployment.connect(2), "news", 3);
    deployment.0.store("config set cluster-clients true").expect(0);
    await_count(&mut deployment.connect(1), "news", 2);
    await_count(&mut deployment.connect(2), "news", 1);
}

#[test]
fn a_backup_without_a_load_balancer_does_not_pass_one_shard_off_as_all() {
    let deployment = Deployment::start("");
    deployment.add_cluster("second", 2);
    let home = &deployment.0;
    home.store(&deployment.form(&[1, 2])).expect(0);
    home.store("stop lb-1").expect(0);
    home.store("backup all").expect(3).complains("back up this shard alone with --from");
    assert!(!home.cwd().join("all").exists());
    home.store("down --dir second").expect(0);
}
