//! Tests that the alerts in `docs/monitoring/alerts.yml` fire with the scrape configuration from
//! `docs/monitoring-and-alerts.md`, and only for the affected cluster.
//!
//! `promtool` evaluates each alert with its real durations, on a load balancer's actual series with
//! a few values changed. A real Prometheus with shortened durations monitors two clusters that lose
//! nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use support::cluster::PATIENCE;
use support::places::beside_another;
use support::ports::free_port;
use support::process::{Process, client_program, command, finish, run, store_program};
use support::{Running, eventually, has, http};
use tempfile::TempDir;

use super::daemon;

const RULES: &str = "docs/monitoring/alerts.yml";

/// For each problem: the alerts that fire within 15 minutes, and the series that change. A series is
/// named by a part of its text, and its values are in promtool's notation, one a minute.
const PROBLEMS: &[(&str, &[(&str, &str)])] = &[
    ("", &[]),
    ("NotServing NodeNotReady", &[("store_ready", "0x15")]),
    ("NotServing NodeDown", &[("store_", "_x15"), ("up{", "0x15")]),
    ("ServerAway NoSpareServer", &[(r#"_live{server="srv-2""#, "0x15")]),
    (
        "StandbyAway NoSpareServer",
        &[
            (r#"_live{server="srv-2""#, "0x15"),
            (r#"_voter{server="srv-2""#, "0x15"),
            (r#"_standby{server="srv-2""#, "1x15"),
        ],
    ),
    ("ServerTrouble", &[(r#"_trouble{server="srv-2""#, "1x15")]),
    ("ServerBehind", &[(r#"_lag_entries{server="srv-2""#, "200000x15")]),
    ("LeaderChanges", &[("_term{", "1+1x15")]),
    ("BackupOld", &[("store_backup_last_success", "0x15"), ("store_backup_interval", "60x15")]),
    ("BackupLogOld", &[("store_backup_log_timestamp", "0x15")]),
    ("ConnectionsNearLimit", &[("store_connections{", "95x15"), ("_connections_max", "100x15")]),
    ("WrongPasswords", &[("store_logins_failed_total", "0+60x15")]),
    ("SlowRequests", &[(r#"_bucket{le="0.5""#, "0+60x15"), (r#"_bucket{le="+Inf""#, "0+60x15")]),
    ("SlowRequests", &[("_slow_requests_total", "0+2x15"), ("_server_requests_total", "0+99x15")]),
    ("SlowDisk", &[("_log_sync_seconds{", "0.08x15"), ("_log_syncs_total", "0+60x15")]),
    ("QueueNotDrained", &[(r#"key="jobs""#, "0+60x15")]),
    // A slow worker, and jobs that are only kept.
    ("", &[(r#"key="jobs""#, "0+60x7 0+60x7"), (r#"key="bull:mail:failed""#, "0+60x15")]),
    // The average of an idle disk is that of its last writes.
    ("", &[("_log_sync_seconds{", "0.08x15")]),
];

/// The findings that have an alert of their own.
const FINDINGS: &[(&str, &str)] = &[
    ("WritesRefused", "writes-refused"),
    ("WritesStalled", "writes-stalled"),
    ("Full", "store-full"),
    ("NearlyFull", "store-nearly-full"),
    ("PopsInDoubt", "pops-in-doubt"),
    ("RedisFilesNotLoaded", "redis-files-not-loaded"),
    ("MoveUnfinished", "move-unfinished"),
    ("DataDisagree", "data-disagree"),
    ("RivalStopped", "rival-stopped"),
    ("TooFewVoters", "fewer-voters"),
    ("VotersUnlinked", "voters-unlinked"),
    ("SwitchoverUnfinished", "switchover-unfinished"),
    ("LeaderRelayed", "leader-relayed"),
    ("SettingsDiffer", "settings-differ"),
    ("ClusterTimeOff", "cluster-time-off"),
    ("BackupFailing", "backup-failing"),
    ("CertificateExpired", "certificate-expired"),
    ("CertificateExpiring", "certificate-expiring"),
    ("CertificateLacksAddress", "certificate-lacks-address"),
    ("StandbyBehind", "standby-behind"),
    ("LbAway", "lb-away"),
    ("ReplicaRefused", "replica-refused"),
    ("PlainPortOpen", "plain-port-open"),
    ("NodeClosed", "node-closed"),
    ("MemoryNearLimit", "memory-near-limit"),
    ("DiskNearlyFull", "disk-nearly-full"),
    ("ConnectionsNearLimit", "connections-near-limit"),
    ("ClockOff", "clock-off"),
    ("ShardInactive", "shard-inactive"),
    ("SlotsMissing", "slots-missing"),
    ("SlotMoveFailed", "slot-move-failed"),
    ("ShardDown", "shard-down"),
    ("ShardTrouble", "shard-trouble"),
    ("ShardsDiffer", "shards-differ"),
];

/// A load balancer and three servers. Unlike a `TestCluster`, a test may have two.
struct Cluster {
    nodes: BTreeMap<String, Process>,
    http: SocketAddr,
    client: String,
    home: PathBuf,
}

impl Cluster {
    fn start(home: &Path, server_options: &str) -> Cluster {
        let http = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let lb = free_port();
        let start = |name: String, line: String, port: u16| {
            let dir = home.display();
            let line = format!("{line} --foreground --dir {dir} --name {name} --cport {port}");
            let args: Vec<_> = line.split(' ').map(str::to_owned).collect();
            let log = home.with_extension(format!("{name}.log"));
            (name.clone(), Process::start(&name, &args, &log))
        };
        let line = format!("addlb --expect 3 --sport {lb} --http {http}");
        let port = free_port();
        let nodes = [start("lb-1".to_owned(), line, port)].into();
        let mut cluster =
            Cluster { nodes, http, client: format!("127.0.0.1:{port}"), home: home.to_owned() };
        cluster.scrape("store_info");
        cluster.nodes.extend((1..=3).map(|number| {
            let port = free_port();
            let line = format!("addsrv --join 127.0.0.1:{lb} --sport {port} {server_options}");
            start(format!("srv-{number}"), line, free_port())
        }));
        cluster
    }

    /// The load balancer's metrics, once they contain `wanted`.
    fn scrape(&self, wanted: &str) -> String {
        eventually(wanted, PATIENCE, || {
            let text = http::get(self.http, "/metrics").map_err(|error| error.to_string())?.body;
            if text.contains(wanted) { Ok(text) } else { Err(text) }
        })
    }

    /// Waits until the cluster has three voters, and wants as many.
    fn wait_for_voters(&self) {
        eventually("three voters", PATIENCE, || {
            let said = run(store_program(), &self.home, &["status", "--json", "--dir", "."]);
            let status: Value = serde_json::from_str(&said.out).map_err(|_| said.err)?;
            if status["wanted_voters"] == 3 { Ok(()) } else { Err(said.out) }
        });
        self.scrape("store_voters_live 3");
    }

    fn add_public_queues(&self, keys: [&str; 2]) {
        let public = ["config", "set", "public-queues", "*", "--dir", "."];
        run(store_program(), &self.home, &public).expect(0);
        for key in keys {
            let push = ["--lb", &self.client, "--timeout=60s", "rpush", key, "job"];
            run(client_program(), &self.home, &push).expect(0);
            self.scrape(&format!("key=\"{key}\""));
        }
    }

    fn kill9(&mut self, name: &str) {
        self.nodes.remove(name).unwrap().kill9();
    }
}

/// Series with their values. The labels of each lack their closing brace.
type Series = BTreeMap<String, String>;

/// The series of a scrape that the rules use, and `up`. Their values stay for 15 minutes.
fn series(scrape: &str, rules: &str) -> Series {
    let lines = scrape.lines().filter(|line| !line.starts_with('#')).chain(["up 1"]);
    let all = lines.map(|line| {
        let (series, value) = line.rsplit_once(' ').unwrap();
        let open = series.strip_suffix('}').map_or(format!("{series}{{"), |it| format!("{it},"));
        (open, format!("{value}x15"))
    });
    all.filter(|(series, _)| rules.contains(series.split('{').next().unwrap())).collect()
}

/// Gives new values to the series that contain `part`.
fn change(series: &mut Series, part: &str, new: &str) {
    let mut found = series.iter_mut().filter(|(series, _)| series.contains(part)).peekable();
    assert!(found.peek().is_some(), "a load balancer has no series with {part}");
    found.for_each(|(_, values)| new.clone_into(values));
}

/// Takes out what a busy machine does to a new cluster: slow servers, a backup that is yet to come.
fn well(mut series: Series) -> Series {
    series.retain(|series, _| !series.starts_with("store_node_finding"));
    for (part, values) in [
        ("store_finding", "0x15"),
        ("_trouble{", "0x15"),
        ("_undrained_seconds", "0x15"),
        ("store_ready", "1x15"),
        ("_live{", "1x15"),
        ("_voter{", "1x15"),
        ("_timestamp_seconds", "0+60x15"),
    ] {
        change(&mut series, part, values);
    }
    series
}

/// Each problem with its alerts. `of_node` is the series of the finding `server-away`.
fn problems(well: &Series, of_node: &str) -> Vec<(&'static str, Series)> {
    let mut all = Vec::new();
    for (alerts, changes) in PROBLEMS {
        let mut series = well.clone();
        changes.iter().for_each(|(part, values)| change(&mut series, part, values));
        all.push((*alerts, series));
    }
    for (alert, id) in FINDINGS {
        let mut series = well.clone();
        change(&mut series, &format!("store_finding{{id=\"{id}\""), "1x15");
        series.insert(of_node.replace("server-away", id), "1x15".to_owned());
        all.push((*alert, series));
    }
    let mut mixed = well.clone();
    let id = well.keys().find(|series| series.starts_with("store_cluster_info")).unwrap();
    mixed.insert(id.replace("id=\"", "id=\"0"), "1x15".to_owned());
    all.push(("ClustersMixed", mixed));
    all
}

#[test]
fn each_alert_fires_only_for_the_affected_cluster() {
    if !has(&["promtool"], "the alerts, played by promtool") {
        return;
    }
    let _place = beside_another();
    let temp = TempDir::new().unwrap();
    let dir = temp.path();
    let rules = fs::read_to_string(RULES).unwrap();
    let options = format!("--dead-after 10m --keep-log --backup-to {}/backups", dir.display());
    let mut cluster = Cluster::start(&dir.join("one"), &options);
    cluster.wait_for_voters();
    cluster.add_public_queues(["jobs", "bull:mail:failed"]);
    let scrape = cluster.scrape("store_backup_log_timestamp_seconds");
    let findings = scrape.lines().filter_map(|line| line.strip_prefix("store_finding{id="));
    for finding in findings.filter(|finding| !finding.contains("hint")) {
        let id = finding.split(',').next().unwrap();
        assert!(rules.contains(id), "the finding {id} has no alert");
    }
    cluster.kill9("srv-2");
    let away = r#"store_node_finding{id="server-away""#;
    let of_node = series(&cluster.scrape(away), &rules).into_keys().find(|it| it.contains(away));
    drop(cluster);

    // All problems at once, each in a cluster of its own.
    let mut input = Vec::new();
    let mut expected = Vec::new();
    let mut fired = BTreeSet::new();
    let problems = problems(&well(series(&scrape, &rules)), &of_node.unwrap());
    for (number, (alerts, series)) in problems.into_iter().enumerate() {
        let labels = format!(r#"job="store",cluster="{number} {alerts}""#);
        input.extend(series.iter().map(|(series, values)| {
            let series = format!(r#"{series}{labels},instance="lb-{number}:5080"}}"#);
            json!({"series": series, "values": values})
        }));
        for alert in alerts.split_whitespace() {
            let labels = format!(r#"{{alertname="Store{alert}",{labels}}}"#);
            expected.push(json!({"labels": labels, "value": 1}));
            fired.insert(alert);
        }
    }
    let all = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: Store"));
    assert_eq!(all.collect::<BTreeSet<_>>(), fired, "each alert is played");
    let firing = r#"group by (alertname, job, cluster) (ALERTS{alertstate="firing"})"#;
    let test = |input, expected| {
        let check = json!({"expr": firing, "eval_time": "15m", "exp_samples": expected});
        json!({"interval": "1m", "input_series": input, "promql_expr_test": [check]})
    };
    let sample = |labels: &str| json!({"labels": labels, "value": 1});
    let tests = [
        test(json!(input), json!(expected)),
        test(json!([]), json!([sample(r#"{alertname="StoreNotServing"}"#)])),
        // A node in a job of another name, beside a target that is none of ours. Both go down.
        test(
            json!([
                {"series": r#"up{job="cache",instance="a"}"#, "values": "1 0x14"},
                {"series": r#"store_ready{job="cache",instance="a"}"#, "values": "1 stale"},
                {"series": r#"up{job="storefront",instance="b"}"#, "values": "1 0x14"},
            ]),
            json!([
                sample(r#"{alertname="StoreNotServing",job="cache"}"#),
                sample(r#"{alertname="StoreNodeDown",job="cache"}"#),
            ]),
        ),
    ];
    let file = json!({"rule_files": [fs::canonicalize(RULES).unwrap()], "tests": tests});
    fs::write(dir.join("tests.yml"), file.to_string()).unwrap();
    finish(&mut command("promtool", dir, &["test", "rules", "tests.yml"])).expect(0);
}

/// Starts a Prometheus with the manual's configuration, and these load balancers as its targets.
fn prometheus(dir: &Path, address: SocketAddr, targets: [SocketAddr; 2]) -> Running {
    let manual = fs::read_to_string("docs/monitoring-and-alerts.md").unwrap();
    let config = manual.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
    let config = config.replace("192.168.1.10:5080", &targets[0].to_string());
    let config = config.replace("192.168.2.10:5080", &targets[1].to_string());
    assert!(!config.contains("192.168."), "{config}");
    let often = "global: {scrape_interval: 2s, evaluation_interval: 1s}";
    fs::write(dir.join("prometheus.yml"), format!("{often}\n{config}")).unwrap();
    let rules = fs::read_to_string(RULES).unwrap();
    let shortened = rules.lines().map(|line| match line.split_once(" for: ") {
        Some((indent, _)) if indent.trim().is_empty() => format!("{indent} for: 1s\n"),
        _ => format!("{line}\n"),
    });
    fs::write(dir.join("alerts.yml"), shortened.collect::<String>()).unwrap();
    let files = "--config.file prometheus.yml --storage.tsdb.path series";
    daemon(dir, "prometheus", &format!("{files} --web.listen-address {address}"))
}

#[test]
fn prometheus_identifies_which_of_two_clusters_lost_nodes() {
    if !has(&["prometheus"], "the alerts in a real Prometheus") {
        return;
    }
    let _place = beside_another();
    let temp = TempDir::new().unwrap();
    let mut sessions = Cluster::start(&temp.path().join("sessions"), "--dead-after 10m");
    let mut locks = Cluster::start(&temp.path().join("locks"), "--dead-after 3s");
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let _prometheus = prometheus(temp.path(), address, [sessions.http, locks.http]);
    // On a busy machine, those about speed may fire, too.
    let judged = ["NotServing", "NodeDown", "ServerAway", "TooFewVoters", "NoSpareServer"];
    let wait_for = |expected: &[&str]| {
        eventually("these alerts fire", PATIENCE, || {
            // As HTTP/1.0, so that the answer comes in one piece.
            let answer = http::plain(address, "GET /api/v1/alerts");
            let answer = answer.map_err(|error| error.to_string())?;
            let body = answer.split_once("\r\n\r\n").unwrap_or_default().1;
            let alerts: Value = serde_json::from_str(body).map_err(|_| answer.clone())?;
            let alerts = alerts["data"]["alerts"].as_array().ok_or(body)?.iter();
            let firing = alerts.filter(|alert| alert["state"] == "firing").filter_map(|alert| {
                let label = |name: &str| alert["labels"][name].as_str().unwrap_or("-");
                let name = label("alertname").strip_prefix("Store")?;
                judged.contains(&name).then(|| format!("{} {name}", label("cluster")))
            });
            let firing: BTreeSet<_> = firing.collect();
            let expected = expected.iter().map(|alert| (*alert).to_owned()).collect();
            if firing == expected { Ok(()) } else { Err(format!("{firing:?}")) }
        });
    };
    sessions.wait_for_voters();
    locks.wait_for_voters();

    sessions.kill9("srv-1");
    let away = ["sessions ServerAway", "sessions NoSpareServer"];
    wait_for(&away);
    // This one is removed, and is no longer away.
    locks.kill9("srv-1");
    let removed = ["locks TooFewVoters", "locks NoSpareServer"];
    wait_for(&[away, removed].concat());
    sessions.kill9("srv-2");
    wait_for(&[&away[..], &removed, &["sessions NotServing"]].concat());
    locks.kill9("lb-1");
    wait_for(&[&away[..], &["sessions NotServing", "locks NotServing", "locks NodeDown"]].concat());
}
