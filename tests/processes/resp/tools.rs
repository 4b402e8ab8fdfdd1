//! Tests the introspection commands that Redis tools use, on real nodes.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::ports::free_port;
use support::process::Said;
use support::resp::{Redis, ask_all, pipeline};
use support::{Running, eventually, has, http};

const EXPORTER: &str = "prometheus-redis-exporter";

/// A new client that has sent `lines`, and its id.
fn sending(node: SocketAddr, lines: &str) -> (Redis, String) {
    let mut client = Redis::open(node).unwrap();
    let id = client.ask("CLIENT ID").replace(':', "");
    client.send(pipeline(lines)).unwrap();
    (client, id)
}

fn has_lines(text: &str, lines: &[&str]) -> Result<(), String> {
    let missing = lines.iter().find(|wanted| !text.lines().any(|line| line == **wanted));
    missing.map_or(Ok(()), |line| Err(format!("`{line}` is not in: {text}")))
}

#[test]
fn tools_see_the_clients_of_their_node() {
    let mut cluster = TestCluster::start_nodes(1, "--threads 2", "");
    let server = (cluster.client_address("srv-1"), cluster.server("srv-1").pid());
    for (node, pid) in [(cluster.lb_client(), cluster.lb_pid()), server] {
        let mut asker = Redis::open(node).unwrap();
        asker.expect(&[("FLUSHALL", "+OK"), ("SET a 1 EX 1000", "+OK")]);
        let mut waiters: Vec<_> = (0..19).map(|_| sending(node, "BLPOP jobs 0")).collect();
        waiters.push(sending(node, "XREAD BLOCK 0 STREAMS changes:none $"));
        let mut subscriber = sending(node, "SUBSCRIBE a b; PSUBSCRIBE c*").0;
        (0..3).for_each(|_| assert!(subscriber.reply().contains("subscribe")));
        let _idle: Vec<_> = (0..28).map(|_| sending(node, "GET a")).collect();

        let counts = ["connected_clients:50", "blocked_clients:20", "pubsub_clients:1"];
        eventually("all wait", PATIENCE, || has_lines(&asker.ask("INFO"), &counts));
        let info = ask_all(&mut asker, "GET a; MULTI; SET b 1 EX 1000; INFO all; EXEC");
        has_lines(&info, &counts).unwrap();
        has_lines(&info, &["total_blocking_keys:1", "clients_in_timeout_table:0"]).unwrap();
        let own = [format!("process_id:{pid}"), format!("tcp_port:{}", node.port())];
        has_lines(&info, &[&own[0], &own[1], "expired_keys:0"]).unwrap();
        has_lines(&info, &["pubsub_channels:2", "pubsub_patterns:1"]).unwrap();
        assert!(info.contains("cmdstat_blpop:calls=19,"), "{info}");
        let ttl_ms = info.split_once("db0:keys=2,expires=2,avg_ttl=").expect(&info).1;
        let ttl_ms: u64 = ttl_ms.split(',').next().unwrap().parse().unwrap();
        assert!((800_000..=1_001_000).contains(&ttl_ms), "{ttl_ms}");
        let listed = asker.ask("CLIENT LIST TYPE pubsub");
        assert!(listed.contains(" flags=P db=0 sub=2 psub=1 ssub=0 "), "{listed}");
        assert_eq!(asker.ask("CLIENT LIST").matches(" flags=b ").count(), 20);

        redis_cli_shows_statistics(node);
        the_exporter_has_no_complaint(&cluster, node);
        waiters_are_unblocked_and_killed(&mut asker, waiters);
        asker.expect(&[("CLIENT KILL TYPE pubsub", ":1")]);
        assert!(subscriber.is_closed());
    }
    let mut asker = Redis::open(cluster.lb_client()).unwrap();
    cluster.kill9("srv-1");
    has_lines(&asker.ask("INFO"), &["loading:1"]).unwrap();
    has_lines(&asker.ask("INFO clients"), &["blocked_clients:0"]).unwrap();
    assert!(asker.ask("SLOWLOG GET").contains("[INFO]"));
}

fn waiters_are_unblocked_and_killed(asker: &mut Redis, mut waiters: Vec<(Redis, String)>) {
    let error = "-UNBLOCKED client unblocked via CLIENT UNBLOCK";
    for (how, reply) in [("", "nil"), ("TIMEOUT", "nil"), ("ERROR", error)] {
        let (mut waiter, id) = waiters.pop().unwrap();
        let twice = format!("CLIENT UNBLOCK {id} {how}; CLIENT UNBLOCK {id}");
        assert_eq!(ask_all(asker, &twice), ":1; :0");
        assert_eq!([waiter.reply(), waiter.ask("PING")], [reply, "+PONG"]);
    }
    assert!(asker.ask("CLIENT KILL TYPE normal").starts_with(':'));
    asker.expect(&[("RPUSH jobs one", ":1")]);
    assert!(waiters.iter_mut().all(|(waiter, _)| waiter.is_closed()));
    asker.expect(&[("LLEN jobs", ":1")]);
}

fn redis_cli_shows_statistics(node: SocketAddr) {
    if !has(&["redis-cli", "stdbuf"], "redis-cli --stat") {
        return;
    }
    let mut command = Command::new("stdbuf");
    command.args(["-oL", "redis-cli", "--stat", "-u", &format!("redis://{node}")]);
    let mut tool = Running::start(command.stdout(Stdio::piped()));
    let line = Said::by(&mut tool).wait_for("(+");
    let columns: Vec<_> = line.split_whitespace().collect();
    let ["2", _, "51", "20", requests, "(+0)", connections] = columns[..] else { panic!("{line}") };
    assert!([requests, connections].iter().all(|it| it.parse::<u64>().unwrap() > 50), "{line}");
}

fn the_exporter_has_no_complaint(cluster: &TestCluster, node: SocketAddr) {
    if !has(&[EXPORTER], "redis_exporter") {
        return;
    }
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let log = cluster.cwd().join("exporter.log");
    let options = format!(
        "-redis.addr redis://{node} -web.listen-address {address} -check-keys a* \
         -export-client-list -export-client-port -include-config-metrics"
    );
    let mut command = Command::new(EXPORTER);
    command.args(options.split(' ')).stderr(fs::File::create(&log).unwrap());
    let _tool = Running::start(&mut command);
    eventually("it listens", PATIENCE, || http::open(address).map_err(|it| it.to_string()));
    let metrics = http::plain(address, "GET /metrics").unwrap();
    let lines = [
        "redis_up 1",
        r#"redis_exporter_last_scrape_error{err=""} 0"#,
        "redis_blocked_clients 20",
        r#"redis_commands_total{cmd="blpop"} 19"#,
        r#"redis_db_keys{db="db0"} 2"#,
        r#"redis_key_value{db="db0",key="a"} 1"#,
    ];
    has_lines(&metrics, &lines).unwrap();
    assert!(metrics.contains("\nredis_slowlog_length "), "{metrics}");
    assert_eq!(metrics.matches(r#"flags="b""#).count(), 20, "{metrics}");
    let log = fs::read_to_string(log).unwrap();
    assert!(!log.is_empty() && log.lines().all(|line| line.contains("level=info")), "{log}");
}

#[test]
fn statistics_count_errors_and_are_cleared_by_resetstat() {
    let cluster = TestCluster::start(1);
    for node in [cluster.lb_client(), cluster.client_address("srv-1")] {
        let mut client = Redis::open(node).unwrap();
        client.expect(&[("SET a -ERR", "+OK"), ("CONFIG RESETSTAT", "+OK")]);
        ask_all(&mut client, "GET a; GET none");
        has_lines(&client.ask("INFO"), &["keyspace_hits:1", "keyspace_misses:1"]).unwrap();

        ask_all(&mut client, "GET a; INCR a; NOSUCH; LPOP a; BLPOP a 0");
        client.call(&["EVAL", "return {err = 'alice has no credit'}", "0"]);
        client.call(&["EVAL", "return {err = 'OOM for a test'}", "0"]);
        ask_all(&mut client, "MULTI; CONFIG RESETSTAT; DISCARD");
        let errors = [
            "errorstat_ERR:count=2",
            "errorstat_OOM:count=1",
            "errorstat_OTHER:count=1",
            "errorstat_WRONGTYPE:count=2",
            "total_error_replies:6",
        ];
        has_lines(&client.ask("INFO"), &errors).unwrap();

        ask_all(&mut client, "MULTI; CONFIG RESETSTAT; EXEC");
        let info = client.ask("INFO all");
        has_lines(&info, &["keyspace_hits:0", "keyspace_misses:0", "total_error_replies:0"])
            .unwrap();
        assert!(!info.contains("errorstat_") && !info.contains("cmdstat_get:"), "{info}");
    }
}

#[test]
fn listing_and_killing_clients_respects_permissions() {
    let home = Background::new();
    fs::write(home.cwd().join("users"), "admin:pw\ndefault:pw:shop/:rw\nreader:pw::r\n").unwrap();
    let ip = home.lb.ip();
    home.store(&format!("up --servers 1 --ip {ip} --auth-file users --log-slow 1ms")).expect(0);
    let [mut admin, mut reader, mut shop, mut worker] = ["admin", "reader", "default", "default"]
        .map(|name| {
            let mut client = Redis::open(home.lb).unwrap();
            client.expect(&[(&format!("AUTH {name} pw"), "+OK")]);
            client
        });
    assert_eq!(admin.call(&["EVAL", "for i = 1, 3e6 do end", "0", "secret"]), "nil");
    assert!(admin.ask("SLOWLOG GET").contains("secret"));
    assert!(reader.ask("SLOWLOG GET").contains("secret"));
    let unblock = format!("CLIENT UNBLOCK {}", &admin.ask("CLIENT ID")[1..]);
    admin.send(pipeline("BLPOP jobs 0")).unwrap();
    eventually("it waits", PATIENCE, || has_lines(&reader.ask("INFO"), &["blocked_clients:1"]));

    // It connects after the slow steps, as the time for a login is limited.
    let mut stranger = Redis::open(home.lb).unwrap();
    assert!(stranger.ask("CLIENT LIST").starts_with("-NOAUTH"));
    assert!(reader.ask("CLIENT LIST").contains(" user=admin "));
    assert!(reader.ask("SLOWLOG RESET").starts_with("-NOPERM"));
    for user in [&mut reader, &mut shop] {
        assert!(user.ask("CONFIG RESETSTAT").starts_with("-NOPERM"));
    }
    has_lines(&reader.ask("INFO errorstats"), &["errorstat_NOPERM:count=3"]).unwrap();
    reader.expect(&[(&unblock, ":0"), ("CLIENT KILL TYPE normal", ":0")]);
    assert_eq!(shop.ask("CLIENT LIST").lines().count(), 2);
    shop.expect(&[("SLOWLOG GET", "[]"), (&unblock, ":0"), ("CLIENT KILL TYPE normal", ":1")]);
    assert!(worker.is_closed());
    stranger.expect(&[("AUTH admin pw", "+OK"), ("CLIENT KILL USER reader", ":1")]);
    assert!(reader.is_closed());
}

#[test]
fn reads_before_a_write_count_as_reads() {
    let cluster = TestCluster::start(1);
    let server = cluster.client_address("srv-1");
    let counts = || {
        let stats = support::memcached::Connection::open(server).unwrap().stats().unwrap();
        ["cmd_get", "cmd_set"].map(|name| stats[name].parse::<u64>().unwrap())
    };
    // The second write changes nothing, so its batch gets no entry.
    for (write, reply) in [("SET b 1", "+OK"), ("DEL none", ":0")] {
        let mut client = Redis::open(cluster.lb_client()).unwrap();
        let [reads, writes] = counts();
        client.send(pipeline(&format!("GET a; GET a; GET a; {write}"))).unwrap();
        assert_eq!([(); 4].map(|()| client.reply()), ["nil", "nil", "nil", reply]);
        assert_eq!(counts(), [reads + 3, writes + 1], "{write}");
    }
}

#[test]
fn redis_cli_makes_its_help_from_command_docs() {
    if !has(&["redis-cli"], "the help of redis-cli") {
        return;
    }
    let cluster = TestCluster::start(1);
    let url = format!("redis://{}", cluster.lb_client());
    let help =
        |name| support::process::run("redis-cli", cluster.cwd(), &["-u", &url, "help", name]);
    help("zadd").says("key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]");
    help("sort").says("[LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC]");
    help("zunion").says("[WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX|COUNT]");
    help("@list").says("INDOUBT COUNT").says("Counts the pops in doubt.");
    let entry = "[get, [summary, Reads a string., group, string, arguments, \
                 [[name, key, type, key, display_text, key, key_spec_index, :0]]]]";
    Redis::open(cluster.lb_client()).unwrap().expect(&[("COMMAND DOCS none GET item.echo", entry)]);
}

fn figure(client: &mut Redis, name: &str) -> u64 {
    let info = client.ask("INFO");
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.expect(name).parse().unwrap()
}

#[test]
fn info_and_memory_reflect_activity() {
    let cluster = TestCluster::start(1);
    let mut client = Redis::open(cluster.lb_client()).unwrap();
    let mut asker = Redis::open(cluster.lb_client()).unwrap();
    let mut shows = |lines: &[&str]| {
        eventually("INFO shows it", PATIENCE, || has_lines(&asker.ask("INFO"), lines));
    };
    ask_all(&mut client, "FLUSHALL; SET a 123; SET b 4; SAVE");
    shows(&["rdb_changes_since_last_save:0", "used_memory_dataset:6"]);
    let stats = client.ask("MEMORY STATS");
    assert!(stats.contains("keys.count, :2,") && stats.contains("dataset.bytes, :6,"), "{stats}");
    // One pass may also have begun by itself.
    for _ in 0..2 {
        let before = figure(&mut client, "active_defrag_hits");
        client.expect(&[("MEMORY PURGE", "+OK")]);
        eventually("both items are moved", PATIENCE, || {
            let hits = figure(&mut client, "active_defrag_hits");
            if hits >= before + 2 { Ok(()) } else { Err(hits.to_string()) }
        });
    }
    ask_all(&mut client, "INCR a; GET a; INCR b; DEL none");
    shows(&["rdb_changes_since_last_save:2"]);

    ask_all(&mut client, "HSET h a 1 b 2 c 3; HPEXPIRE h 50 FIELDS 2 a b; EVAL return 0");
    ask_all(&mut client, "XGROUP CREATE s g $ MKSTREAM; WATCH a b");
    shows(&["expired_subkeys:2", "watching_clients:1", "total_watched_keys:2"]);
    for name in ["rdb_saves", "aof_base_size", "used_memory_lua"] {
        assert!(figure(&mut client, name) > 0, "{name}");
    }
    ask_all(&mut client, "HSET h d 4; HEXPIRE h 900 FIELDS 1 c; COPY h h DB 2; HDEL h c");
    shows(&[
        "db0:keys=4,expires=0,avg_ttl=0,subexpiry=0",
        "db2:keys=1,expires=0,avg_ttl=0,subexpiry=1",
    ]);
    let lines = ["BLPOP x y 900", "BRPOPLPUSH x z 0", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"];
    let waiters = lines.map(|line| sending(cluster.lb_client(), line));
    shows(&[
        "total_blocking_keys:3",
        "total_blocking_keys_on_nokey:1",
        "clients_in_timeout_table:1",
    ]);
    drop(waiters);
    shows(&["total_blocking_keys:0", "clients_in_timeout_table:0"]);

    ask_all(&mut client, "CONFIG RESETSTAT; GET a; LLEN a; PING; LLEN a; BLPOP a 1; TTL; SELECT x");
    let stats = client.ask("INFO commandstats");
    for (name, rejected, failed) in
        [("get", 0, 0), ("llen", 0, 2), ("blpop", 0, 1), ("ttl", 1, 0), ("select", 0, 1)]
    {
        let line = stats.lines().find(|line| line.starts_with(&format!("cmdstat_{name}:")));
        let end = format!(",rejected_calls={rejected},failed_calls={failed}");
        assert!(line.is_some_and(|line| line.ends_with(&end)), "{name}: {stats}");
    }
}
