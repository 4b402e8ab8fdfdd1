//! Tests three-host clusters behind a real Envoy, with the configuration that we ship. Requires
//! `tests/clients/install envoy python node`.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;
use support::background::{Background, own_ip};
use support::certificates::{certificates, over_tls};
use support::cluster::PATIENCE;
use support::foreground::Foreground;
use support::places::undisturbed;
use support::process::{command, finish, signal, store_program};
use support::resp::Redis;
use support::{Stop, eventually, has, resp, root};

use super::commands::{self, Connect, Rig};

const ENVOY: &str = "./target/envoy/bin/envoy";
const CLUSTERS: [&str; 3] = ["a", "b", "c"];
const RESP3_PORT: u16 = 6379;
const RESP2_PORT: u16 = 6378;

struct Host {
    ip: Ipv4Addr,
    process: Foreground,
}

/// The clusters `a`, `b` and `c`, with a password and TLS.
struct Setup {
    // Processes end before their directory goes.
    hosts: Vec<Vec<Host>>,
    home: Background,
}

impl Setup {
    fn start() -> Option<Setup> {
        Setup::start_with(start_cluster)
    }

    /// Each cluster is a single host without a disk, for tests that make many round trips.
    fn start_small() -> Option<Setup> {
        Setup::start_with(|home, _| vec![start_single_host(home)])
    }

    fn start_with(start_cluster: fn(&Background, &str) -> Vec<Host>) -> Option<Setup> {
        if !has(&[ENVOY], "clusters behind Envoy") {
            return None;
        }
        let home = Background::with(undisturbed());
        let files = ["ca.crt", "tls.crt", "tls.key"];
        for (name, text) in files.into_iter().zip(certificates("store".to_owned())) {
            fs::write(home.cwd().join(name), text).unwrap();
        }
        fs::write(home.cwd().join("login"), "default:for-hosts\n").unwrap();
        let hosts = Vec::from_iter(CLUSTERS.map(|name| start_cluster(&home, name)));
        Some(Setup { hosts, home })
    }

    /// Writes the shipped configuration for the first `count` clusters as `envoy.yaml`.
    fn configure(&self, count: usize) {
        self.configure_from(&shipped(), count);
    }

    fn configure_from(&self, template: &str, count: usize) {
        let mut text = template.replace("/tls/", &format!("{}/", self.home.cwd().display()));
        text = text.replace("0.0.0.0", &self.home.lb.ip().to_string());
        for (name, hosts) in CLUSTERS.iter().zip(&self.hosts) {
            for (number, host) in hosts.iter().cycle().take(3).enumerate() {
                let shipped = format!("store-{name}-{number}.store-{name}-headless");
                text = text.replace(&shipped, &host.ip.to_string());
            }
        }
        let is_unused = |line: &&str| {
            let ends_with = |name| line.ends_with(&format!("_name: {name}}}}}}}"));
            let has_key = |name| line.contains(&format!("hash_key: {name}-"));
            CLUSTERS[count..].iter().any(|name| ends_with(name) || has_key(name))
        };
        let lines = Vec::from_iter(text.lines().filter(|line| !is_unused(line)));
        fs::write(self.home.cwd().join("envoy.yaml"), lines.join("\n")).unwrap();
    }

    fn start_proxy(&self) -> Foreground {
        let arguments = ["-c", "envoy.yaml", "--concurrency", "2", "--disable-hot-restart"];
        let program = root().join(ENVOY);
        let mut envoy = command(program.to_str().unwrap(), self.home.cwd(), &arguments);
        envoy.envs([("PROXY_PASSWORD", "for-clients"), ("STORE_PASSWORD", "for-hosts")]);
        let proxy = Foreground::start(&mut envoy);
        proxy.says("starting workers");
        eventually("Envoy listens", PATIENCE, || {
            TcpStream::connect((self.home.lb.ip(), RESP2_PORT)).map_err(|error| error.to_string())
        });
        eventually("all clusters pass their health checks", PATIENCE, || {
            let reply = self.through_proxy().ask("SCRIPT EXISTS x");
            (reply == "[:0]").then_some(()).ok_or(reply)
        });
        proxy
    }

    fn log_in(&self, socket: TcpStream, password: &str) -> Redis {
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.set_nodelay(true).unwrap();
        let mut client = over_tls(socket, &self.home.cwd().join("ca.crt"), "store");
        assert_eq!(client.call(&["AUTH", password]), "+OK");
        client
    }

    fn through_proxy(&self) -> Redis {
        self.log_in(TcpStream::connect((self.home.lb.ip(), RESP2_PORT)).unwrap(), "for-clients")
    }

    fn through_resp3_proxy(&self) -> Redis {
        let socket = TcpStream::connect((self.home.lb.ip(), RESP3_PORT)).unwrap();
        with_resp3(self.log_in(socket, "for-clients"))
    }

    fn run_python(&self, program: &str) {
        let python = root().join("target/clients/python/bin/python").display().to_string();
        self.run_client(&python, &["-c", &[PYTHON_PREAMBLE, program].concat()]);
    }

    fn run_node(&self, program: &str) {
        let program = format!("{NODE_PREAMBLE} {program} process.exit(0); }})();");
        self.run_client("node", &["-e", &program]);
    }

    /// The client gets the address of the RESP3 port as its arguments.
    fn run_client(&self, interpreter: &str, arguments: &[&str]) {
        let mut client = command(interpreter, self.home.cwd(), arguments);
        client.args([self.home.lb.ip().to_string(), RESP3_PORT.to_string()]);
        finish(client.env("NODE_PATH", root().join("target/clients/node_modules"))).expect(0);
    }

    fn at_host(&self, host: &Host) -> Redis {
        self.log_in(TcpStream::connect((host.ip, 6379)).unwrap(), "for-hosts")
    }

    fn sizes(&self) -> Vec<usize> {
        let size = |hosts: &Vec<Host>| self.at_host(&hosts[0]).ask("DBSIZE")[1..].parse().unwrap();
        self.hosts.iter().map(size).collect()
    }

    fn rebalance(&self, options: &str) -> Value {
        let access = "--login login --tls-ca ca.crt --tls-name store";
        let done = self.home.store(&format!("rebalance envoy.yaml --json {access} {options}"));
        serde_json::from_str(&done.expect(0).out).unwrap()
    }
}

fn start_cluster(home: &Background, name: &str) -> Vec<Host> {
    let ips = [own_ip(), own_ip(), own_ip()];
    let join = ips.map(|ip| ip.to_string()).join(",");
    let hosts = ips.map(|ip| {
        let dir = home.cwd().join(ip.to_string());
        fs::create_dir_all(dir.join("store-data")).unwrap();
        fs::write(dir.join("store-data/cluster.key"), name.repeat(64)).unwrap();
        let line = format!(
            "redis-server --ip {ip} --bind {ip} --join {join} --requirepass for-hosts \
             --tls-cert ../tls.crt --tls-key ../tls.key"
        );
        let mut store = command(store_program(), &dir, &Vec::from_iter(line.split(' ')));
        Host { ip, process: Foreground::start(&mut store) }
    });
    hosts.iter().for_each(|host| host.process.wait_until_ready());
    hosts.into()
}

fn start_single_host(home: &Background) -> Host {
    let ip = own_ip();
    let line = format!(
        "redis-server --memory-only --bind {ip} --requirepass for-hosts \
         --tls-cert tls.crt --tls-key tls.key"
    );
    let mut store = command(store_program(), home.cwd(), &Vec::from_iter(line.split(' ')));
    let process = Foreground::start(&mut store);
    process.wait_until_ready();
    Host { ip, process }
}

fn shipped() -> String {
    fs::read_to_string(root().join("packaging/envoy/envoy.yaml")).unwrap()
}

fn with_resp3(mut client: Redis) -> Redis {
    assert!(client.ask("HELLO 3").starts_with('%'));
    client
}

/// The shipped configuration after the edit that the manual describes for users of hash tags.
fn allowing_several_keys() -> String {
    let shipped = shipped();
    let (before, rest) = shipped.split_once("# BEGIN several keys").unwrap();
    let (_, after) = rest.split_once("# END several keys").unwrap();
    [before, after].concat()
}

/// Keys of all forms: with hash tags and parts of them, non-ASCII and binary.
fn key(number: usize) -> Vec<u8> {
    let forms = ["#", "{#}:cart", "{}#", "{#", "}#{a#}{b}", "größe-#-鍵"];
    match forms.get(number % (forms.len() + 1)) {
        Some(form) => form.replace('#', &number.to_string()).into_bytes(),
        None => [&number.to_le_bytes()[..], b"\xff \r\n\x80"].concat(),
    }
}

/// Sends one command for each number, in pipelines, and checks the replies.
fn for_each_key(
    client: &mut Redis,
    numbers: Range<usize>,
    exchange: impl Fn(usize) -> (Vec<Vec<u8>>, String),
) {
    for first in numbers.clone().step_by(500) {
        let pipeline = Vec::from_iter((first..numbers.end.min(first + 500)).map(&exchange));
        let bytes = Vec::from_iter(pipeline.iter().flat_map(|(words, _)| resp::command(words)));
        client.send(bytes).unwrap();
        for (words, reply) in pipeline {
            assert_eq!(client.reply(), reply, "{}", words[1].escape_ascii());
        }
    }
}

#[test]
fn two_clusters_grow_to_three_without_a_loss() {
    const KEYS: usize = 100_000;
    let Some(setup) = Setup::start() else { return };
    setup.configure(2);
    let proxy = setup.start_proxy();
    for_each_key(&mut setup.through_proxy(), 0..KEYS, |number| {
        (vec![b"SET".to_vec(), key(number), number.to_string().into()], "+OK".to_owned())
    });
    let forecast = setup.rebalance("--dry-run");
    assert_eq!((&forecast["items"], &forecast["moved"]), (&KEYS.into(), &0.into()));
    drop(proxy);

    let before = setup.sizes();
    setup.configure(3);
    let done = setup.rebalance("");
    let after = setup.sizes();
    assert_eq!((before[2], after.iter().sum()), (0, KEYS));
    let moved = done["moved"].as_u64().unwrap() as usize;
    assert!((after[2]..after[2] + KEYS / 100).contains(&moved), "{done}");
    assert!((KEYS / 4..KEYS * 2 / 5).contains(&after[2]), "{after:?}");

    let _proxy = setup.start_proxy();
    for_each_key(&mut setup.through_proxy(), 0..KEYS, |number| {
        (vec![b"GET".to_vec(), key(number)], number.to_string())
    });
}

/// A write that fails was under way at the killed host, so it may or may not have taken effect.
#[test]
fn killed_host_fails_only_writes_in_flight() {
    const COUNTERS: usize = 24;
    let Some(mut setup) = Setup::start() else { return };
    setup.configure(3);
    let _proxy = setup.start_proxy();
    let mut clients = [setup.through_proxy(), setup.through_proxy(), setup.through_proxy()];
    let stop = AtomicBool::new(false);
    let rounds = AtomicU64::new(0);
    let errors = AtomicU64::new(0);
    let count = || {
        // The range that each counter may have.
        let mut possible = [(0, 0); COUNTERS];
        while !stop.load(Ordering::Relaxed) {
            for (number, (least, most)) in possible.iter_mut().enumerate() {
                let reply = clients[number % 3].ask(&format!("INCR counter-{number}"));
                *most += 1;
                let Some(value) = reply.strip_prefix(':').map(|it| it.parse().unwrap()) else {
                    assert_eq!(reply, "-upstream failure");
                    errors.fetch_add(1, Ordering::Relaxed);
                    continue;
                };
                assert!((*least + 1..=*most).contains(&value), "{value}, after {least}");
                *least = value;
            }
            rounds.fetch_add(1, Ordering::Relaxed);
        }
    };
    thread::scope(|scope| {
        let _stop = Stop(&stop);
        let counting = scope.spawn(count);
        let wait_for_load = || {
            let wanted = rounds.load(Ordering::Relaxed) + 20;
            eventually("the clients count", PATIENCE, || {
                assert!(!counting.is_finished(), "a client has failed");
                let done = rounds.load(Ordering::Relaxed);
                if done >= wanted { Ok(()) } else { Err(format!("{done} of {wanted} rounds")) }
            });
        };
        // Each cluster loses another one of its hosts, so Envoy must know all three.
        for (number, hosts) in setup.hosts.iter_mut().enumerate() {
            wait_for_load();
            hosts[number].process.process.kill9();
        }
        wait_for_load();
    });
    assert!(errors.into_inner() <= 3, "one write at a time was under way");
}

#[test]
fn every_resp2_command_matches_a_direct_connection_or_is_refused_without_effect() {
    play_every_command(Setup::through_proxy, |direct| direct);
}

#[test]
fn every_resp3_command_matches_a_direct_connection_or_is_refused_without_effect() {
    play_every_command(Setup::through_resp3_proxy, with_resp3);
}

fn play_every_command(through_proxy: fn(&Setup) -> Redis, choose_protocol: fn(Redis) -> Redis) {
    let Some(setup) = Setup::start_small() else { return };
    let reference = start_single_host(&setup.home);
    let admin =
        |index: usize| setup.at_host(setup.hosts.get(index).map_or(&reference, |it| &it[0]));
    let connect: [Connect<'_>; 2] = [&|| through_proxy(&setup), &|| choose_protocol(admin(3))];

    setup.configure(3);
    let proxy = setup.start_proxy();
    let mut verdicts = commands::play_all(&mut Rig::new(&admin, connect));
    drop(proxy);

    setup.configure_from(&allowing_several_keys(), 3);
    let _proxy = setup.start_proxy();
    commands::play_with_hash_tags(&mut Rig::new(&admin, connect), &mut verdicts);
    commands::assert_listed("Envoy", &commands::rows(&verdicts));
}

/// Envoy's internal steps reply in order, so a command that waits for a cluster delays all clients.
#[test]
fn commands_for_a_frozen_cluster_fail_fast_once_it_is_unhealthy() {
    let Some(setup) = Setup::start_small() else { return };
    setup.configure(3);
    let _proxy = setup.start_proxy();
    let mut client = setup.through_proxy();
    for number in 0..40 {
        assert_eq!(client.ask(&format!("SET key-{number} x")), "+OK");
    }
    let [healthy, frozen] = [0, 1].map(|it| setup.at_host(&setup.hosts[it][0]).ask("RANDOMKEY"));
    let pid = setup.hosts[1][0].process.process.id();
    signal(pid, Signal::SIGSTOP);
    let pipeline = format!("GET {frozen}; GET {healthy}");
    eventually("Envoy stops waiting for the frozen cluster", PATIENCE, || {
        let started = Instant::now();
        let replies = resp::ask_all(&mut client, &pipeline);
        // An attempt to connect to the frozen host would take a second.
        let is_prompt = started.elapsed() < Duration::from_millis(500);
        (is_prompt && replies == "-upstream failure; x").then_some(()).ok_or(replies)
    });
    signal(pid, Signal::SIGCONT);
    eventually("the cluster serves again", PATIENCE, || {
        let replies = resp::ask_all(&mut client, &pipeline);
        (replies == "x; x").then_some(()).ok_or(replies)
    });
}

const PYTHON_PREAMBLE: &str = r#"
import socket, sys, pytest, redis
lookup = socket.getaddrinfo
socket.getaddrinfo = lambda _, *rest: lookup(sys.argv[1], *rest)
client = redis.Redis("store", int(sys.argv[2]), password="for-clients", ssl=True, ssl_ca_certs="ca.crt")
"#;

const NODE_PREAMBLE: &str = r#"
const assert = require("assert"), Redis = require("ioredis"), { createClient } = require("redis");
const [host, port] = [process.argv[1], Number(process.argv[2])], password = "for-clients";
const tls = { ca: require("fs").readFileSync("ca.crt"), servername: "store" };
(async () => {
  const nodeRedis = await createClient({ password, socket: { host, port, tls: true, ...tls } }).connect();
  const ioredis = new Redis({ host, port, password, tls });
"#;

const REDIS_PY_DEFAULTS: &str = r#"
assert client.mset({"a": 1, "b": 2, "c": 3}) and client.mget("a", "b", "c") == [b"1", b"2", b"3"]
assert client.hset("user", "name", "Ada") == 1 and client.hgetall("user") == {b"name": b"Ada"}
assert client.pipeline(transaction=False).incr("x").incr("y").execute() == [1, 1]
names = {b"key-%d" % number for number in range(100)}
assert client.mset(dict.fromkeys(names, 1)) and set(client.keys("key-*")) == names
assert client.flushall() and client.exists(*names) == 0
"#;

const REDIS_PY_LOCKS: &str = r#"
for name in [f"lock-{number}" for number in range(20)]:
    with client.lock(name, timeout=10):
        assert not client.lock(name).acquire(blocking=False)
    assert not client.exists(name)
"#;

const NODE_DEFAULTS: &str = r#"
await nodeRedis.hSet("cart", "apples", "3");
assert.deepEqual(await ioredis.hgetall("cart"), { apples: "3" });
assert.equal(await ioredis.incr("visits"), 1);
assert.equal(await nodeRedis.get("visits"), "1");
"#;

#[test]
fn stock_clients_work_with_their_defaults() {
    let Some(setup) = Setup::start_small() else { return };
    setup.configure(3);
    let proxy = setup.start_proxy();
    setup.run_python(REDIS_PY_DEFAULTS);
    setup.run_node(NODE_DEFAULTS);
    drop(proxy);

    setup.configure_from(&allowing_several_keys(), 3);
    let _proxy = setup.start_proxy();
    setup.run_python(REDIS_PY_LOCKS);
}

const REDIS_PY_TRANSACTIONS: &str = r#"
for count in [30, 1000]:
    pipeline = client.pipeline()
    for number in range(count):
        pipeline.set(f"untagged:{number}", "x" * 100)
    with pytest.raises(redis.ResponseError, match="no upstream host|Fault Injected"):
        pipeline.execute()
    assert client.keys("untagged:*") == []

client.mset({"{bank}from": 100, "{bank}to": 0})
credit = "return redis.call('incrby', KEYS[1], 30)"
with pytest.raises(redis.ResponseError):
    client.pipeline().decrby("{bank}from", 30).eval(credit, 1, "{bank}to").execute()
with pytest.raises(redis.ResponseError):
    client.pipeline().exists("{bank}to").decrby("{bank}from", 30).execute()
assert client.mget("{bank}from", "{bank}to") == [b"100", b"0"]
"#;

const NODE_TRANSACTIONS: &str = r#"
for (const [name, client] of Object.entries({ ioredis, nodeRedis })) {
  for (let number = 0; number < 30; number++) {
    const key = `order:${name}:${number}`;
    const [transaction, write] = await Promise.allSettled([
      client.multi().incr("visits").exec(),
      client.set(key, "paid"),
    ]);
    assert.equal(transaction.status, "rejected", name);
    assert.equal(await client.get(key), write.status === "fulfilled" ? "paid" : null, key);
  }
  const concurrent = Array.from({ length: 30 }, () => client.multi().incr("visits").incr("visits").exec());
  for (const { status } of await Promise.allSettled(concurrent)) assert.equal(status, "rejected", name);
  assert.equal(await client.get("visits"), null, name);
}
await assert.rejects(ioredis.multi().eval("return redis.call('incr', KEYS[1])", 1, "visits").exec());
assert.equal(await ioredis.get("visits"), null);
"#;

#[test]
fn transactions_of_stock_clients_fail_without_effect() {
    let Some(setup) = Setup::start_small() else { return };
    for template in [shipped(), allowing_several_keys()] {
        setup.configure_from(&template, 3);
        let _proxy = setup.start_proxy();
        setup.run_python(REDIS_PY_TRANSACTIONS);
        setup.run_node(NODE_TRANSACTIONS);
        // A person at redis-cli waits for each reply.
        setup.through_proxy().expect(&[
            ("MULTI", "+OK"),
            ("INCR visits", "-no upstream host"),
            ("EXEC", "-Fault Injected: Error"),
            ("GET visits", "nil"),
            ("FLUSHALL", "+OK"),
        ]);
    }
}
