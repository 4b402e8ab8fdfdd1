//! Tests that items expire at their deadline to the millisecond, including after a restart or
//! restore, with full disks, and with a wrong clock. `store reset-time` corrects a cluster whose
//! time is ahead.
//!
//! No test depends on speed, because each read is judged by its start and end times.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use base::os::time::unix_ms;
use support::background::Background;
use support::cluster::{PATIENCE, TestCluster};
use support::memcached::Connection;
use support::ports::free_port;
use support::process::{run, store_program};
use support::trio::Trio;
use support::{eventually, preload};

const SERVERS: [&str; 3] = ["srv-1", "srv-2", "srv-3"];
const DAY_S: i64 = 86_400;
const SECOND: Duration = Duration::from_secs(1);

/// An item may be seen this long after its deadline.
const EXACT: Duration = Duration::from_millis(10);

/// Where a clock is wrong, the time comes from other servers, and a busy machine delays it.
const ROUGHLY: Duration = Duration::from_millis(400);

/// The wall clock of one process.
struct Clock {
    file: File,
    /// The words before `store` that give it this clock.
    prefix: Vec<String>,
}

impl Clock {
    fn new(folder: &Path, name: &str) -> Clock {
        let path = folder.join(format!("{name}.clock"));
        fs::write(&path, [0; 8]).unwrap();
        let library = format!("LD_PRELOAD={}", preload::library("clock").display());
        let prefix = vec!["env".to_owned(), library, format!("CLOCK_AHEAD={}", path.display())];
        Clock { file: File::options().write(true).open(path).unwrap(), prefix }
    }

    fn set_ahead(&self, seconds: i64) {
        self.file.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    }
}

/// A cluster whose servers each have a clock of their own.
fn with_clocks(servers: &[&str]) -> (TestCluster, Vec<Clock>) {
    let mut cluster = TestCluster::empty(servers.len());
    cluster.start_lb();
    let clocks: Vec<_> = servers.iter().map(|name| Clock::new(cluster.cwd(), name)).collect();
    for (name, clock) in servers.iter().zip(&clocks) {
        let ports = format!("--cport {} --sport {}", free_port(), free_port());
        cluster.start_server_as(&clock.prefix, name, &ports);
    }
    cluster.wait_for_servers(servers.len());
    wait_for_format_2(&cluster);
    (cluster, clocks)
}

/// A new leader writes format 1 until it has met all others.
fn wait_for_format_2(cluster: &TestCluster) {
    eventually("format 2", PATIENCE, || {
        let stats = cluster.connect(&cluster.leader()?).stats().map_err(|it| it.to_string())?;
        (stats["format_version"] == model::version::NEWEST.to_string())
            .ok_or_else(|| format!("{stats:?}"))
    });
}

fn store(at: SocketAddr, key: &str, exptime: u64) {
    let request = format!("set {key} 0 {exptime} 1\r\nx\r\n");
    assert_eq!(Connection::open(at).unwrap().ask(request).unwrap(), "STORED");
}

/// The first answer to a `get`. Without a leader, there is none.
fn is_there(at: SocketAddr, key: &str) -> bool {
    let get = || Connection::open(at)?.get(key);
    eventually("an answer", PATIENCE, || get().map_err(|it| it.to_string())).is_some()
}

/// Reads `key` everywhere until it is gone. Its deadline is between these two moments.
fn expect_end(readers: &[SocketAddr], key: &str, earliest: Instant, latest: Instant) {
    let mut is_gone = false;
    while Instant::now() < latest + 5 * EXACT || !is_gone {
        for reader in readers {
            let began = Instant::now();
            match is_there(*reader, key) {
                true if is_gone => panic!("{key} came back at {reader}"),
                true => assert!(began < latest, "{key} is {:?} late", began - latest),
                false => {
                    let early = earliest.saturating_duration_since(Instant::now());
                    assert!(early.is_zero(), "{key} is {early:?} early");
                    is_gone = true;
                }
            }
        }
        std::thread::sleep(Duration::from_millis(3));
    }
}

/// Shows that a TTL of one second runs, and that a Unix time means what it says.
fn expect_time_to_be_right(at: SocketAddr) {
    let sent = Instant::now();
    store(at, "brief", 1);
    expect_end(&[at], "brief", sent + SECOND - ROUGHLY, Instant::now() + SECOND + ROUGHLY);
    let now = Instant::now();
    let now_ms = unix_ms();
    let at_s = now_ms / 1000 + 2;
    store(at, "dated", at_s);
    let deadline = now + Duration::from_millis(at_s * 1000 - now_ms);
    expect_end(&[at], "dated", deadline - ROUGHLY, deadline.max(Instant::now()) + ROUGHLY);
}

#[test]
fn expiry_and_delayed_flush_are_accurate_to_the_millisecond() {
    let cluster = TestCluster::start(3);
    wait_for_format_2(&cluster);
    let lb = cluster.lb_client();
    let readers: Vec<_> = SERVERS.iter().map(|it| cluster.client_address(it)).chain([lb]).collect();
    for round in 0..3 {
        let key = format!("k{round}");
        let sent = Instant::now();
        store(lb, &key, u64::from(round < 2));
        if round == 2 {
            assert_eq!(Connection::open(lb).unwrap().ask("flush_all 1\r\n").unwrap(), "OK");
        }
        expect_end(&readers, &key, sent + SECOND, Instant::now() + SECOND + EXACT);
    }
}

#[test]
fn a_leader_whose_clock_is_a_day_ahead_does_no_harm() {
    let (cluster, clocks) = with_clocks(&SERVERS);
    let lb = cluster.lb_client();
    let leader = cluster.wait_for_leader(PATIENCE);
    let clock = &clocks[SERVERS.iter().position(|name| *name == leader).unwrap()];
    store(lb, "hour", 3600);
    clock.set_ahead(DAY_S);
    store(lb, "meanwhile", 3600);
    eventually("the doctor names the machine", PATIENCE, || {
        let said = cluster.store("doctor").out;
        assert!(!said.contains("reset-time"), "{said}");
        said.contains(&format!("that of {leader} is 86")).ok_or(said)
    });
    clock.set_ahead(0);
    expect_time_to_be_right(lb);
    assert!(is_there(lb, "hour") && is_there(lb, "meanwhile"));
}

#[test]
fn a_cluster_that_is_ahead_keeps_its_ttls_running_and_is_reset() {
    let (mut cluster, clocks) = with_clocks(&SERVERS[..1]);
    let lb = cluster.lb_client();
    clocks[0].set_ahead(DAY_S);
    store(lb, "hour", 3600);
    clocks[0].set_ahead(0);
    cluster.stop("srv-1");
    cluster.start_server("srv-1");
    cluster.wait_for_servers(1);
    let sent = Instant::now();
    store(lb, "brief", 1);
    expect_end(&[lb], "brief", sent + SECOND - EXACT, Instant::now() + SECOND + EXACT);
    let mut redis = support::resp::Redis::open(lb).unwrap();
    let deadline_s = unix_ms() / 1000 + 1800;
    redis.expect(&[(&format!("SET dated v EXAT {deadline_s}"), "+OK"), ("GET dated", "v")]);
    let left_s: u64 = redis.ask("TTL dated")[1..].parse().unwrap();
    assert!((1790..=1800).contains(&left_s), "{left_s}");
    let said = cluster.store("doctor");
    assert!(said.out.contains("`store reset-time"), "{said:?}");

    for _ in ["once", "again"] {
        cluster.store("reset-time").expect(0).says("has the time of its servers' clocks");
    }
    support::wait_for_log(&cluster.home().join("srv-1"), &["time is set back"]);
    // A stop writes a checkpoint, and the start reads it.
    cluster.stop("srv-1");
    let printed = cluster.store("keystore --json store-data/srv-1").out;
    let hour = printed.lines().find(|line| line.contains("hour")).expect(&printed);
    let hour: serde_json::Value = serde_json::from_str(hour).unwrap();
    let left_s = (hour["deadline_ms"].as_u64().unwrap() - unix_ms()) / 1000;
    assert!((3400..=3600).contains(&left_s), "{left_s}");
    cluster.start_server("srv-1");
    cluster.wait_for_servers(1);
    expect_time_to_be_right(lb);
    assert!(is_there(lb, "hour") && !cluster.store("doctor").out.contains("reset-time"));
}

#[test]
fn reset_time_works_without_a_load_balancer() {
    let trio = Trio::start();
    let home = trio.folder(0).parent().unwrap().to_owned();
    run(store_program(), &home, &["reset-time", "--dir", "."]).expect(0).says("has the time");
    trio.stop();
}

#[test]
fn expired_items_are_gone_immediately_after_a_restart_or_restore() {
    let mut cluster = TestCluster::start(3);
    let keys = ["a", "b", "c", "d"];
    keys.iter().for_each(|key| store(cluster.lb_client(), key, 2));
    let expired = Instant::now() + 2 * SECOND + ROUGHLY + ROUGHLY;
    store(cluster.lb_client(), "kept", 3600);
    cluster.store("backup items.backup").expect(0);
    SERVERS.iter().for_each(|name| cluster.kill9(name));
    std::thread::sleep(expired.saturating_duration_since(Instant::now()));

    SERVERS.iter().for_each(|name| cluster.start_server(name));
    let nodes = SERVERS.iter().map(|name| cluster.client_address(name));
    std::thread::scope(|scope| {
        for (node, key) in nodes.chain([cluster.lb_client()]).zip(keys) {
            scope.spawn(move || assert!(!is_there(node, key) && is_there(node, "kept"), "{key}"));
        }
    });
    let backup = fs::read(cluster.cwd().join("items.backup")).unwrap();
    drop(cluster);

    let home = Background::new();
    fs::write(home.cwd().join("items.backup"), backup).unwrap();
    home.store("restore items.backup").expect(0);
    home.up(1);
    assert!(!is_there(home.lb, "a") && is_there(home.lb, "kept"));
}

#[test]
fn items_expire_while_the_disks_are_full() {
    let Some(mut trio) = Trio::start_on_small_disk(256) else { return };
    let addresses = trio.addresses();
    store(addresses[0], "kept", 3600);
    // Filling takes a time that no test knows, so there is an item for each second.
    let seconds = 1..=PATIENCE.as_secs() * 4;
    let sent = Instant::now();
    seconds.clone().for_each(|ttl| store(addresses[0], &format!("k{ttl}"), ttl));
    let stored = Instant::now();
    let mut server = Connection::open(addresses[0]).unwrap();
    let value = "a".repeat(100_000);
    let mut answers = (0..10_000).map(|_| server.set("filler", &value).unwrap());
    trio.disk()
        .keep_full(|| answers.find(|answer| answer.contains("disk")))
        .expect("the disk gets full");

    let ttl = sent.elapsed().as_secs() + 2;
    assert!(seconds.contains(&ttl), "the disk took {ttl} s to get full");
    let key = format!("k{ttl}");
    let ttl = Duration::from_secs(ttl);
    expect_end(&addresses, &key, sent + ttl, stored + ttl + ROUGHLY + ROUGHLY);
    assert!(is_there(addresses[1], "kept"));
    trio.disk().free();
    trio.wait_for_service();
    assert!(!is_there(addresses[2], &key));
    // No item may expire between the stops of two servers, whose keystores are compared.
    for ttl in seconds {
        let answer = server.ask(format!("touch k{ttl} 0\r\n")).unwrap();
        assert!(matches!(&answer[..], "TOUCHED" | "NOT_FOUND"), "{answer}");
    }
    trio.wait_until_level();
    trio.stop();
}
