//! Rollback tests for configuration. Part of a cluster is upgraded and given every option, setting
//! and directive that this program knows. The earlier release must then start on what this program
//! has recorded, and keep the values that it understands.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use config::{NodeKind, options};
use model::settings::directives::{self, Directive, Effect};
use model::settings::{self, EvictionPolicy};
use nix::sys::signal::Signal;
use support::background::{Background, own_ip};
use support::certificates::write_certificates;
use support::cluster::{PATIENCE, TestCluster};
use support::eventually;
use support::foreground::Foreground;
use support::ports::free_port;
use support::process::{command, run, store_program};
use support::releases::last_programs;
use support::resp::Redis;

use super::NEW;

/// A value for each option that nodes record. Where an option has several forms, this is the newest
/// one. `{files}` stands for a directory, and `{port}` for a free port.
const OPTIONS: &[(&str, &str)] = &[
    ("heartbeat", "40ms"),
    ("election-timeout", "300ms..600ms"),
    ("election-timeout-limit", "3s"),
    ("reads", "LEASE"),
    ("dead-after", "0"),
    ("standby", "no"),
    ("memory-limit", "67108864b"),
    ("evict", "allkeys-lfu"),
    ("evict-databases", "0,2-3"),
    ("notify-keyspace-events", "KEA"),
    ("history-size", "2m"),
    ("checkpoint-after", "1m"),
    ("keep-log", "yes"),
    ("backup-to", "file://{files}/backups"),
    ("backup-every", "2h"),
    ("keep", "3"),
    ("expect", "3"),
    ("policy", "least-loaded"),
    ("sentinel-port", "{port}"),
    ("also-listen", "-::1"),
    ("plain-port", "-{port}"),
    ("cluster-announce-ip", "127.0.0.1"),
    ("cluster-announce-hostname", "localhost"),
    ("cluster-announce-port", "{port}"),
    ("cluster-announce-tls-port", "{port}"),
    ("cluster-preferred-endpoint-type", "hostname"),
    ("keep-tls-only", "false"),
    ("max-item-size", "2m"),
    ("listen", "localhost"),
    ("http", "http://127.0.0.1:{port}"),
    ("http-private", "yes"),
    ("http-token-file", "{files}/token"),
    ("http-host", "Store.example.com"),
    ("max-connections", "500"),
    ("threads", "2"),
    ("idle-timeout", "1h"),
    ("client-buffers", "auto"),
    ("answer-within", "auto"),
    ("cluster-enabled", "no"),
    ("log-slow", "1s"),
    ("hide-user-data-from-log", "no"),
    ("unix-socket", "{files}/{port}.socket"),
    ("unix-mask", "0o770"),
    ("unix-group", "0"),
    ("unix-plain", "yes"),
    ("unix-only", "no"),
    ("proxy-protocol", "10.0.1.0/24,unix"),
    ("enable-shutdown", "yes"),
    ("directives-file", "{files}/directives"),
    // An empty path clears the recorded one. The test of directives uses real certificates.
    ("auth-file", ""),
    ("tls-cert", ""),
    ("tls-key", ""),
    ("tls-client-ca", ""),
];

/// A value for each setting of the cluster that is not also an option.
const SETTINGS: &[(&str, &str)] = &[
    ("require-tls", "false"),
    ("script-time", "30s"),
    ("public-queues", "jobs:*"),
    ("return-in-doubt", "jobs:"),
    ("sentinel-name", "shop"),
    ("cluster-clients", "true"),
    ("rdb-format", "redis-6"),
    ("voters", "3"),
];

/// Values for the directives that have an effect. The other directives get their defaults.
const DIRECTIVES: &[(&str, &str)] = &[
    ("acl-pubsub-default", "allchannels"),
    ("acllog-max-len", "64"),
    ("aof-load-truncated", "no"),
    ("appendonly", "no"),
    ("client-output-buffer-limit", "normal 8mb 2mb 30"),
    ("client-query-buffer-limit", "4mb"),
    ("cluster-enabled", "no"),
    ("cluster-preferred-endpoint-type", "hostname"),
    ("commandlog-large-reply-max-len", "32"),
    ("commandlog-large-request-max-len", "32"),
    ("commandlog-reply-larger-than", "4096"),
    ("commandlog-request-larger-than", "4096"),
    ("evict-databases", "0,2-3"),
    ("maxclients", "500"),
    ("maxmemory", "64mb"),
    ("maxmemory-clients", "25%"),
    ("maxmemory-policy", "volatile-lfu"),
    ("notify-keyspace-events", "KEA"),
    ("rdbchecksum", "no"),
    ("requirepass", "secret"),
    ("save", "900 1"),
    ("shutdown-on-sigint", "save"),
    ("shutdown-on-sigterm", "save"),
    ("slowlog-log-slower-than", "20000"),
    ("slowlog-max-len", "64"),
    ("stream-idmp-duration", "300"),
    ("stream-idmp-maxsize", "500"),
    ("timeout", "3600"),
];

fn value_in(table: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    table.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
}

/// Every option that a node of this kind records, as flags.
fn all_flags(kind: NodeKind, cluster: &TestCluster) -> String {
    // `TestCluster` passes `--expect` itself.
    let recorded = options::ALL.iter().filter(|it| it.applies_to(kind) && it.name != "expect");
    let flags = recorded.map(|option| {
        let name = option.name;
        let value = value_in(OPTIONS, name).unwrap_or_else(|| panic!("add {name} to OPTIONS"));
        let value = value.replace("{files}", cluster.cwd().to_str().unwrap());
        format!("--{name}={}", value.replace("{port}", &free_port().to_string()))
    });
    Vec::from_iter(flags).join(" ")
}

/// Waits until the node at `address` replies to `CONFIG GET name` with `value`.
fn await_parameter(address: SocketAddr, name: &str, value: &str) {
    eventually(&format!("{name} is {value}"), PATIENCE, || {
        let mut client = Redis::open(address).map_err(|error| error.to_string())?;
        let reply = client.call(&["CONFIG", "GET", name]);
        if reply == format!("[{name}, {value}]") { Ok(()) } else { Err(reply) }
    });
}

/// Rolls back two of three servers and their load balancer, without repeating any option.
#[test]
fn rollback_works_after_any_option_or_setting() {
    const UPGRADED: [&str; 2] = ["srv-2", "srv-3"];
    let Some(programs) = last_programs() else { return };
    let old = programs.prefix();
    let mut cluster = super::start_cluster(&old);
    fs::write(cluster.cwd().join("token"), "a-token-that-is-long-enough").unwrap();
    fs::write(cluster.cwd().join("directives"), "").unwrap();
    cluster.client("set kept 1").expect(0);
    let restart = |cluster: &mut TestCluster, name: &str, program: &[String], flags: &str| {
        cluster.stop(name);
        cluster.start_server_as(program, name, flags);
        cluster.server(name).wait_for("the server votes", |line| {
            support::cluster::progress(line, "voter").then_some(())
        });
    };

    cluster.stop_lb();
    cluster.start_lb_with(&all_flags(NodeKind::LoadBalancer, &cluster));
    for name in UPGRADED {
        let flags = all_flags(NodeKind::Server, &cluster);
        restart(&mut cluster, name, NEW, &flags);
    }
    cluster.wait_for_servers(3);
    for setting in settings::ALL.iter().filter(|it| options::find(it.name).is_none()) {
        let name = setting.name;
        let value = value_in(SETTINGS, name).unwrap_or_else(|| panic!("add {name} to SETTINGS"));
        cluster.store(&format!("config set {name} {value}")).expect(0);
    }

    cluster.stop_lb();
    cluster.start_lb_as(&old, "");
    for name in UPGRADED {
        restart(&mut cluster, name, &old, "");
    }
    cluster.wait_for_servers(3);
    run(&programs.store, cluster.cwd(), &["config"]).expect(0).says("jobs:*");
    await_parameter(cluster.client_address("srv-2"), "maxclients", "500");

    // Each policy survives a restart of this program, and a rollback.
    for policy in EvictionPolicy::ALL {
        restart(&mut cluster, "srv-3", NEW, &format!("--evict {}", policy.redis_name()));
        restart(&mut cluster, "srv-3", NEW, "");
        assert_eq!(recorded_policy(&cluster, "srv-3"), policy);
        restart(&mut cluster, "srv-3", &old, "");
        assert_eq!(recorded_policy(&cluster, "srv-3"), policy);
    }
    cluster.wait_for_servers(3);
    cluster.client("get kept").expect(0).says("kept 1");
}

/// The eviction policy with which this program would start the server.
fn recorded_policy(cluster: &TestCluster, name: &str) -> EvictionPolicy {
    let path = cluster.home().join(name).join("settings.json");
    let settings = host::data_dir::Node::read_settings(&path).unwrap().unwrap();
    settings.options().unwrap().config().unwrap().get(options::EVICT)
}

/// One of three hosts that run `store redis-server`, as in the guide to high availability.
struct Host {
    ip: Ipv4Addr,
    dir: PathBuf,
    process: Option<Foreground>,
}

impl Host {
    /// Starts the host with `program`, after stopping it if it runs. Does not wait until it serves.
    fn restart(&mut self, program: &str, join: &str) {
        self.stop();
        let line = format!("redis-server redis.conf --ip {} --join {join}", self.ip);
        let mut start = command(program, &self.dir, &Vec::from_iter(line.split(' ')));
        self.process = Some(Foreground::start(start.env_remove("STORE_LB")));
    }

    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.stop(Signal::SIGTERM);
        }
    }

    /// Waits until the host serves, and logs in.
    fn connect(&self) -> Redis {
        self.process.as_ref().unwrap().wait_until_ready();
        let mut client = Redis::open((self.ip, 6379).into()).unwrap();
        client.expect(&[("AUTH secret", "+OK")]);
        client
    }
}

/// The value that the test gives a directive by `CONFIG SET`.
fn sample(row: &Directive) -> &'static str {
    match row.effect {
        Effect::Used(_) => value_in(DIRECTIVES, row.name)
            .unwrap_or_else(|| panic!("add {} to DIRECTIVES", row.name)),
        Effect::Ignored(_) | Effect::Refused { .. } => row.default,
    }
}

/// Rolls back two of three hosts, each time with the redis.conf that this program has used.
#[test]
fn rollback_works_after_any_directive() {
    let Some(old) = last_programs() else { return };
    let home = Background::new();
    write_certificates(&home);
    let files = home.cwd().display();
    let base = format!(
        "requirepass secret\ntls-port 6380\ntls-cert-file {files}/cert.pem\n\
         tls-key-file {files}/key.pem\ntls-ca-cert-file {files}/clients.pem\nport 6379\n"
    );
    let mut hosts = ["a", "b", "c"].map(|name| {
        let dir = home.cwd().join(name);
        fs::create_dir_all(dir.join("store-data")).unwrap();
        fs::write(dir.join("store-data/cluster.key"), "ab".repeat(32)).unwrap();
        fs::write(dir.join("redis.conf"), &base).unwrap();
        Host { ip: own_ip(), dir, process: None }
    });
    let join = hosts.each_ref().map(|host| host.ip.to_string()).join(",");
    for host in &mut hosts {
        host.restart(&old.store, &join);
    }
    for host in &hosts {
        host.connect().expect(&[("SET kept 1", "+OK")]);
    }
    let restart_two = |hosts: &mut [Host; 3], program: &str| {
        for host in &mut hosts[1..] {
            host.restart(program, &join);
            host.connect().expect(&[("GET kept", "1")]);
        }
    };

    let mutable = || directives::ALL.iter().filter(|row| row.is_mutable());
    // The user removes the directives that the earlier release does not know.
    let all_used = mutable().filter(|row| row.is_used() && row.name != "evict-databases");
    let all_used = String::from_iter(all_used.map(|row| format!("{} {}\n", row.name, sample(row))));
    for added in [&*all_used, "maxmemory-policy allkeys-lfu\n"] {
        for host in &hosts[1..] {
            fs::write(host.dir.join("redis.conf"), format!("{base}{added}")).unwrap();
        }
        restart_two(&mut hosts, store_program());
        restart_two(&mut hosts, &old.store);
    }

    // The user reverts the file along with the program.
    restart_two(&mut hosts, store_program());
    for host in &hosts[1..] {
        fs::write(host.dir.join("redis.conf"), &base).unwrap();
    }
    restart_two(&mut hosts, &old.store);

    restart_two(&mut hosts, store_program());
    let mut client = hosts[1].connect();
    let sets = mutable().map(|row| vec!["CONFIG", "SET", row.name, sample(row)]);
    for arguments in sets.chain([vec!["CONFIG", "REWRITE"]]) {
        let reply = client.call(&arguments);
        assert!(reply == "+OK" || reply.contains("upgrade"), "{arguments:?}: {reply}");
    }
    restart_two(&mut hosts, &old.store);
    hosts[2].connect().expect(&[("CONFIG GET slowlog-max-len", "[slowlog-max-len, 64]")]);
    for host in &mut hosts {
        host.stop();
    }
}
