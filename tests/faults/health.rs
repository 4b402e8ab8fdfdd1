//! Tests unhealthy states of real clusters. Each must appear as the same finding in `store status`,
//! `store doctor`, the dashboard, the metrics and `/health/cluster`, and must clear once its advice
//! is followed.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::time::Duration;

use base::os::time::unix_ms;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use serde_json::Value;
use support::cluster::{PATIENCE, TestCluster};
use support::http::{self, get};
use support::memcached::Connection;
use support::namespace::Namespace;
use support::ports::free_port;
use support::{eventually, skipped};

/// A cluster whose load balancer serves HTTP.
struct Watched {
    cluster: TestCluster,
    http: SocketAddr,
}

fn json(text: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|error| format!("{error}: {text}"))
}

fn with_id<'a>(list: &'a Value, id: &str) -> Result<&'a Value, String> {
    let found = list.as_array().into_iter().flatten().find(|it| it["id"] == id);
    found.ok_or_else(|| format!("no {id} in {list}"))
}

fn has(text: &str, part: &str) -> Result<(), String> {
    if text.contains(part) { Ok(()) } else { Err(format!("no `{part}` in {text}")) }
}

impl Watched {
    fn start(servers: usize, options: &str) -> Watched {
        let http = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let cluster = TestCluster::start_nodes(servers, &format!("--http {http}"), options);
        // From then on, it takes changes of its settings.
        eventually("the cluster knows its size", PATIENCE, || {
            has(&cluster.store("status --json").out, &format!("\"wanted_voters\":{servers}"))
        });
        Watched { cluster, http }
    }

    fn restart_lb(&mut self, prefix: &[String], options: &str) {
        self.cluster.stop_lb();
        self.cluster.start_lb_as(prefix, &format!("--http {} {options}", self.http));
        eventually("it reaches the leader", PATIENCE, || {
            has(&self.cluster.store("status --json").out, "\"leader_seen\":true")
        });
    }

    /// What a dashboard gets first.
    fn page(&self) -> Result<Value, String> {
        let mut stream = http::open(self.http).unwrap();
        write!(stream, "GET /api/stream HTTP/1.1\r\nHost: {}\r\n\r\n", self.http).unwrap();
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        let data = lines.find_map(|line| Some(line.strip_prefix("data: ")?.to_owned()));
        json(&data.ok_or("the stream has ended")?)
    }

    /// Waits until everything shows this problem. Returns it.
    fn shows(&self, id: &str, cause: &str) -> Value {
        let found = eventually(id, PATIENCE, || {
            let health = get(self.http, "/health/cluster").unwrap();
            let found = with_id(&json(&health.body)?["findings"], id)?.clone();
            assert_eq!(health.status, 503, "{}", health.body);
            has(found["cause"].as_str().unwrap(), cause)?;
            let series = format!("store_finding{{id=\"{id}\",severity={}}} ", found["severity"]);
            let metrics = get(self.http, "/metrics").unwrap().body;
            let count = metrics.lines().find_map(|line| line.strip_prefix(&series));
            count.filter(|count| *count != "0").ok_or(&*metrics)?;
            with_id(&self.page()?["findings"], id)?;
            let finished = self.cluster.store("status --json");
            let status = json(&finished.out)?;
            has(&finished.code.to_string(), "0")?;
            with_id(&status["findings"], id)?;
            assert_eq!(status["well"], false);
            has(&self.cluster.store("status").out, cause)?;
            let doctor = self.cluster.store("doctor --json");
            let checks = json(&doctor.out)?;
            assert_eq!(with_id(&checks["checks"], id)?["state"], "problem");
            doctor.expect(1);
            Ok(found)
        });
        let alive = get(self.http, "/health").unwrap();
        assert_eq!((alive.status, &*alive.body), (200, "alive\n"), "a restart would not help");
        found
    }

    /// Waits until there is no problem, and the series of this one says so. On a crowded machine,
    /// servers may stay slow.
    fn is_well(&self, id: &str) {
        eventually("the cluster is well", PATIENCE, || {
            let health = get(self.http, "/health/cluster").unwrap();
            let all = json(&health.body)?;
            let findings = all["findings"].as_array().unwrap().iter();
            let problems: Vec<_> = findings.filter(|it| it["severity"] != "hint").collect();
            assert_eq!([health.status == 200, all["well"] == true], [problems.is_empty(); 2]);
            problems.iter().try_for_each(|problem| has(&problem.to_string(), "problem: slow-"))?;
            let metrics = get(self.http, "/metrics").unwrap().body;
            let series = format!("store_finding{{id=\"{id}\",");
            let line = metrics.lines().find(|line| line.starts_with(&series)).expect(&metrics);
            has(line, "} 0")
        });
    }

    /// Types the command in a finding's advice that begins like this.
    fn follows(&self, finding: &Value, begin: &str) {
        let mut parts = finding["advice"].as_str().unwrap().split('`');
        let line = parts.find(|part| part.starts_with(begin)).expect("such advice");
        self.cluster.store(line.strip_prefix("store ").unwrap()).expect(0);
    }
}

#[test]
fn dead_server_is_reported_until_fewer_voters_are_configured() {
    let mut it = Watched::start(3, "");
    it.is_well("fewer-voters");
    let leader = it.cluster.wait_for_leader(PATIENCE);
    it.cluster.kill9(&leader);
    it.cluster.wait_for_leader(PATIENCE);
    // Only now, so that no server is removed that was merely slow.
    it.cluster.store("config set dead-after 2s").expect(0);
    let found = it.shows("fewer-voters", "only 2 of the 3 voters");
    let metrics = get(it.http, "/metrics").unwrap().body;
    for line in ["\nstore_voters 2\n", "\nstore_voters_wanted 3\n"] {
        has(&metrics, line).unwrap();
    }
    it.follows(&found, "store config set voters");
    it.is_well("fewer-voters");
}

#[test]
fn full_store_is_reported_until_memory_is_available() {
    let it = Watched::start(1, "-m 1");
    it.is_well("store-full");
    let fill = || {
        let mut client = Connection::open(it.cluster.lb_client()).unwrap();
        let value = "v".repeat(300_000);
        let mut answers = (0..20).map(|key| client.set(&format!("k{key}"), &value).unwrap());
        assert!(answers.any(|answer| answer.contains("out of memory")));
    };
    fill();
    it.shows("store-full", "the store is full, and refuses writes");
    it.cluster.client("delete k0").expect(0);
    it.is_well("store-full");
    fill();
    let found = it.shows("store-full", "of 1.0 MiB");
    it.follows(&found, "store config set memory-limit");
    it.is_well("store-full");
}

#[test]
fn expired_certificate_is_reported_until_replaced() {
    let mut it = Watched::start(1, "");
    let file = it.cluster.cwd().join("port.pem");
    let write = |year| {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = date_time_ymd(year, 1, 1);
        fs::write(&file, params.self_signed(&key).unwrap().pem() + &key.serialize_pem()).unwrap();
    };
    write(2020);
    it.restart_lb(&[], &format!("--tls-cert {0} --tls-key {0}", file.display()));
    it.shows("certificate-expired", "that lb-1 presents to clients expired");
    // Whichever load balancer answers first, the doctor hears of it.
    let (.., mut other) = it.cluster.another_lb("lb-0");
    eventually("the doctor names it", PATIENCE, || {
        has(&it.cluster.store("doctor").out, "that lb-1 presents to clients expired")
    });
    other.terminate();
    fs::remove_dir_all(it.cluster.home().join("lb-0")).unwrap();
    write(2200);
    eventually("the new one counts", PATIENCE, || {
        let metrics = get(it.http, "/metrics").unwrap().body;
        has(&metrics, "store_finding{id=\"certificate-expired\",severity=\"critical\"} 0")
    });

    // Without the cluster key, the port answers, but wants TLS.
    fs::remove_file(it.cluster.home().join("cluster.key")).unwrap();
    eventually("the doctor says so", PATIENCE, || {
        let said = it.cluster.store("doctor").expect(1).out;
        has(&said, "denies access")?;
        if said.contains("firewall") || said.contains("restart") { Err(said) } else { Ok(()) }
    });
}

#[test]
fn client_certificates_are_reported_before_and_after_expiry() {
    let mut it = Watched::start(1, "");
    let dir = it.cluster.cwd().to_owned();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    fs::write(dir.join("ca.pem"), authority.pem()).unwrap();
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(unix_ms());
    let day = Duration::from_secs(86_400);
    for (name, end) in [("port", now + 99 * day), ("soon", now + day), ("past", now - day)] {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = end;
        let pem = params.signed_by(&key, &authority).unwrap().pem() + &key.serialize_pem();
        fs::write(dir.join(name), pem).unwrap();
    }
    let files = "--tls-cert DIR/port --tls-key DIR/port --tls-client-ca DIR/ca.pem";
    it.restart_lb(&[], &files.replace("DIR", &dir.display().to_string()));
    for (name, when) in [("soon", "expires in "), ("past", "expired 1 d ")] {
        eventually("the client is named", PATIENCE, || {
            it.cluster.client(&format!("--tls-ca ca.pem --tls-identity {name} get a"));
            let said = format!(
                "hint: a client at 127.0.0.1 presented lb-1 with a certificate that {when}"
            );
            has(&it.cluster.store("status").out, &said)
        });
    }
}

#[test]
fn node_without_the_required_certificate_is_reported() {
    let mut it = Watched::start(2, "");
    let file = it.cluster.cwd().join("port.pem");
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    it.restart_lb(&[], &format!("--tls-cert {0} --tls-key {0}", file.display()));
    it.cluster.store("config set require-tls true").expect(0);
    it.shows("node-closed", "srv-1 serves no clients: ");
    it.cluster.store("config").expect(0).says("require-tls");
    it.cluster.store("config set require-tls false").expect(0);
    it.is_well("node-closed");
}

#[test]
fn failing_backups_are_reported() {
    let place = tempfile::tempdir().unwrap();
    let backups = place.path().join("backups");
    let it = Watched::start(1, &format!("--backup-every 1s --backup-to {}", backups.display()));
    eventually("a backup", PATIENCE, || has(&it.cluster.store("status").out, "the last one is"));
    // A backup that begins in between makes the folder again.
    eventually("a file is in the way", PATIENCE, || {
        let _ = fs::remove_dir_all(&backups);
        fs::write(&backups, "").map_err(|error| error.to_string())
    });
    it.shows("backup-old", "the latest attempt failed");
}

/// The load balancer gets files of both versions of cgroups, and a read-only key, as in a pod.
#[test]
fn container_memory_pressure_is_reported_but_its_secret_mode_is_accepted() {
    let mut it = Watched::start(1, "");
    let script = "cd \"$0\" && cp store-data/cluster.key secret && chmod 440 secret && \
        mount --bind secret store-data/cluster.key && \
        mount -o remount,bind,ro store-data/cluster.key && \
        mount -t tmpfs none /sys/fs/cgroup && cd /sys/fs/cgroup && mkdir memory && \
        echo 104857600 | tee memory.max > memory/memory.limit_in_bytes && \
        echo 104857600 | tee memory.current > memory/memory.usage_in_bytes && \
        echo inactive_file 5242880 > memory.stat && \
        echo total_inactive_file 5242880 > memory/memory.stat";
    let pod = match Namespace::hold("-m", script, it.cluster.cwd()) {
        Ok(pod) => pod,
        Err(why) => {
            return skipped("a container", why, "Run this as root, or let users make namespaces");
        }
    };
    it.restart_lb(pod.prefix(), "");
    it.shows("memory-near-limit", "the cgroup of lb-1 uses 95.0 MiB of its 100.0 MiB");

    let doctor = format!(
        "'{}' doctor --dir '{}'",
        support::process::store_program(),
        it.cluster.home().display()
    );
    let said = pod.types(it.cluster.cwd(), &doctor).says("only root and one group can read");
    assert!(!said.out.contains("chmod"), "{said:#?}");
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    fs::set_permissions(it.cluster.cwd().join("secret"), open).unwrap();
    let said = pod.types(it.cluster.cwd(), &doctor).says("defaultMode: 0440");
    assert!(!said.out.contains("chmod"), "{said:#?}");
}
