//! Tests administration over HTTP, directly and behind a TLS proxy: which operations the token
//! permits, and the rejection of wrong tokens, cross-site requests and weak tokens.

mod collections;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use rcgen::{CertificateParams, KeyPair};
use support::cluster::{PATIENCE, TestCluster};
use support::http::{self, Answer};
use support::memcached::Connection;
use support::ports::free_port;
use support::process::Said;
use support::{Running, eventually, has, wait_for_log};

pub(crate) const TOKEN: &str = "0123456789abcdef";

/// A node's HTTP port, and the token that is sent there.
pub(crate) struct Admin<'a> {
    pub(crate) at: SocketAddr,
    pub(crate) token: &'a str,
}

impl Admin<'_> {
    pub(crate) fn post(&self, path: &str, line: &str) -> Answer {
        self.post_with(path, line, "")
    }

    /// Posts a line with further headers.
    fn post_with(&self, path: &str, line: &str, headers: &str) -> Answer {
        let at = self.at;
        let token = self.token;
        let length = line.len();
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {at}\r\nAuthorization: Bearer {token}\r\n\
             Content-Length: {length}\r\n{headers}\r\n{line}"
        );
        http::send(at, request.as_bytes()).unwrap()
    }
}

/// A cluster of three servers. The load balancer and srv-1 serve HTTP to administrators.
fn start() -> (TestCluster, [SocketAddr; 2]) {
    let mut cluster = TestCluster::empty(3);
    let file = cluster.cwd().join("token");
    fs::write(&file, format!("{TOKEN}\n")).unwrap();
    let https = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
    let [lb, server] = https.map(|at| format!("--http {at} --http-token-file {}", file.display()));
    cluster.start_lb_with(&lb);
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    cluster.start_server_with("srv-1", &format!("{ports} {server}"));
    cluster.start_server("srv-2");
    cluster.start_server("srv-3");
    cluster.wait_for_servers(3);
    (cluster, https)
}

fn log_of(cluster: &TestCluster, node: &str) -> String {
    fs::read_to_string(cluster.home().join(node).join("server.log")).unwrap()
}

/// In base64, the key is `*` and the value is `v`.
fn other_databases_can_be_browsed(admin: &Admin<'_>) {
    let ask = |path, body: &str| admin.post(path, body).body.parse::<serde_json::Value>().unwrap();
    let create = r#"{"db": 3, "key": "Kg==", "value": "dg=="}"#;
    assert_eq!(admin.post("/api/change", create).status, 200);
    assert_eq!(admin.post("/api/change", create).status, 409);
    let row = serde_json::json!({ "key": "Kg==", "type": "string", "bytes": 1, "ttl_ms": -1 });
    let page = |keys| serde_json::json!({ "keys": keys, "cursor": null });
    assert_eq!(ask("/api/keys", r#"{"db": 3, "key": "Kg=="}"#), page(vec![row]));
    assert_eq!(ask("/api/keys", r#"{"db": 3, "key": "Pw=="}"#), page(vec![]), "`?` is no pattern");
    assert_eq!(ask("/api/keys", "{}"), page(vec![]), "`ml` lists the others");
    let item = ask("/api/item", r#"{"db": 3, "key": "Kg=="}"#);
    assert_eq!(item["value"], "dg==");
    let delete = format!(r#"{{"db": 3, "key": "Kg==", "cas": {}}}"#, item["cas"]);
    assert_eq!(admin.post("/api/change", &delete).status, 200);
    assert!(ask("/api/item", r#"{"db": 3, "key": "Kg=="}"#).is_null());
    assert_eq!(admin.post("/api/change", create).status, 200);
    assert_eq!(admin.post("/api/change", &delete).status, 409, "the CAS token is outdated");
    let forced = r#"{"db": 3, "key": "Kg==", "force": true}"#;
    assert_eq!(admin.post("/api/change", forced).status, 200);
    assert!(ask("/api/item", r#"{"db": 3, "key": "Kg=="}"#).is_null());
    for invalid in ["", r#"{"db": 256}"#, r#"{"key": "?"}"#, r#"{"valu": "dg=="}"#] {
        assert_eq!(admin.post("/api/change", invalid).status, 400, "{invalid}");
    }
}

/// In base64, the prefix is `w`, and the key is `w1`.
fn changes_can_be_followed(admin: &Admin<'_>) {
    let step = |place: serde_json::Value| {
        let asked = serde_json::json!({ "prefix": "dw==", "item": "dzE=", "place": place });
        admin.post("/api/watch", &asked.to_string()).body.parse::<serde_json::Value>().unwrap()
    };
    let mut place = step(serde_json::Value::Null)["place"].take();
    let row = serde_json::json!({ "type": "string", "bytes": 4, "ttl_ms": -1 });
    for (line, row) in [("ms w1 4\r\nblue", row), ("md w1", serde_json::Value::Null)] {
        assert_eq!(admin.post("/api/write", line).status, 200);
        let mut news = step(place);
        assert_eq!(news["keys"], serde_json::json!([["dzE=", row]]), "{news}");
        assert_eq!(news["item_changed"], true);
        place = news["place"].take();
    }
    assert_eq!(step("0@other-cluster".into())["is_stale"], true);
    for invalid in ["", r#"{"db": 256}"#, r#"{"prefix": "?"}"#, r#"{"place": "1-0"}"#] {
        assert_eq!(admin.post("/api/watch", invalid).status, 400, "{invalid}");
    }
}

#[test]
fn admin_api_reads_items_and_runs_cluster_operations() {
    let (cluster, [lb, server]) = start();
    for key in ["user/1", "user/2", "zebra"] {
        cluster.client(&format!("set {key} blue")).expect(0);
    }
    for at in [lb, server] {
        let admin = Admin { at, token: TOKEN };
        let keys = admin.post("/api/read", "ml user/ s N1");
        assert_eq!((keys.status, &*keys.body), (200, "KY user/1 s4\r\nEN CdXNlci8x\r\n"));
        assert_eq!(admin.post("/api/read", "mg zebra v").body, "VA 4\r\nblue\r\n");
        assert_eq!(admin.post("/api/read", "md zebra").status, 400);
        assert_eq!(admin.post("/api/write", "ms zebra 5 c\r\ngreen").status, 200);
        assert_eq!(admin.post("/api/read", "mg zebra v").body, "VA 5\r\ngreen\r\n");
        assert_eq!(admin.post("/api/write", "set zebra 0 0 4\r\nblue").body, "STORED\r\n");
        assert_eq!(admin.post("/api/write", "flush_all").status, 400);
        other_databases_can_be_browsed(&admin);
        changes_can_be_followed(&admin);
    }
    assert_eq!(Admin { at: server, token: TOKEN }.post("/api/transfer", "").status, 404);

    let admin = Admin { at: lb, token: TOKEN };
    let leader = cluster.wait_for_leader(PATIENCE);
    let [next, other]: [&str; 2] = match &*leader {
        "srv-1" => ["srv-2", "srv-3"],
        "srv-2" => ["srv-1", "srv-3"],
        _ => ["srv-1", "srv-2"],
    };
    // A busy machine may take longer than an order waits.
    eventually("leadership is handed over", PATIENCE, || {
        let answer = admin.post("/api/transfer", next);
        if answer.status == 200 { Ok(()) } else { Err(answer.body) }
    });
    assert_eq!(cluster.wait_for_leader(PATIENCE), next);
    assert_eq!(admin.post("/api/remove", "srv-9").status, 409, "there is no such server");
    admin.post("/api/remove", other);
    let mut left = [&*leader, next];
    left.sort_unstable();
    cluster.wait_for_voters(&left);
    for act in [format!("transfer {next}"), format!("removesrv {other}")] {
        let line = format!("INFO audit: {act} who=\"http\" from=127.0.0.1:");
        wait_for_log(&cluster.home().join("lb-1"), &[&line]);
    }
    wait_for_log(&cluster.home().join("lb-1"), &["audit: set a key in database 3"]);
    assert!(!log_of(&cluster, "lb-1").contains("zebra"), "the log contains a key");
}

#[test]
fn a_backup_is_written_on_request() {
    let mut cluster = TestCluster::empty(1);
    let [token, folder] = ["token", "backups"].map(|name| cluster.cwd().join(name));
    fs::write(&token, TOKEN).unwrap();
    let at = SocketAddr::from(([127, 0, 0, 1], free_port()));
    cluster.start_lb_with(&format!("--http {at} --http-token-file {}", token.display()));
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    cluster.start_server_with("srv-1", &ports);
    cluster.wait_for_servers(1);
    let admin = Admin { at, token: TOKEN };
    let refused = admin.post("/api/backup", "");
    assert!(refused.status == 409 && refused.body.contains("--backup-to"), "{refused:?}");

    cluster.stop("srv-1");
    let schedule = format!("--backup-to {} --backup-every 9h", folder.display());
    cluster.start_server_with("srv-1", &format!("{ports} {schedule}"));
    let complete = || {
        let found = fs::read_dir(&folder).into_iter().flatten().map(|entry| entry.unwrap().path());
        found.filter(|path| path.extension().is_some_and(|extension| extension == "backup")).count()
    };
    eventually("the first backup, which is due at once", PATIENCE, || match complete() {
        1 => Ok(()),
        _ => Err("there is none".to_owned()),
    });
    // A backup replaces one of the same second.
    eventually("another one", PATIENCE, || match admin.post("/api/backup", "").body {
        _ if complete() > 1 => Ok(()),
        answer => Err(answer),
    });
}

#[test]
fn admin_api_rejects_requests_without_the_token() {
    let (cluster, [lb, _]) = start();
    let right = Admin { at: lb, token: TOKEN };
    let paths = [
        "/api/login",
        "/api/session",
        "/api/logout",
        "/api/longest",
        "/api/traffic",
        "/api/read",
        "/api/write",
        "/api/keys",
        "/api/item",
        "/api/change",
        "/api/watch",
        "/api/transfer",
        "/api/remove",
        "/api/backup",
        "/api/log",
    ];
    assert_eq!(Admin { at: lb, token: "first" }.post(paths[0], "").status, 401);
    // All at once, as each wrong token is answered after half a second.
    std::thread::scope(|scope| {
        for path in paths {
            scope.spawn(move || {
                for token in ["", "0123456789abcdeg", "0123456789abcdef0"] {
                    assert_eq!(
                        Admin { at: lb, token }.post(path, "srv-1").status,
                        401,
                        "{path} {token}"
                    );
                }
            });
        }
    });
    for path in paths {
        // A form of another site, a page whose name points here, and a link.
        for headers in ["Origin: http://evil.example\r\n", "Origin: null\r\n"] {
            assert_eq!(right.post_with(path, "srv-1", headers).status, 403, "{path} {headers}");
        }
        let evil = format!(
            "POST {path} HTTP/1.1\r\nHost: evil.example\r\nAuthorization: Bearer {TOKEN}\r\n\
             Content-Length: 0\r\n\r\n"
        );
        assert_eq!(http::send(lb, evil.as_bytes()).unwrap().status, 403, "{path}");
        assert_eq!(http::get(lb, path).unwrap().status, 401, "{path}");
        let ask = format!("OPTIONS {path} HTTP/1.1\r\nHost: {lb}\r\nOrigin: http://{lb}\r\n\r\n");
        let allowed = http::send(lb, ask.as_bytes()).unwrap();
        assert!(!allowed.head.contains("access-control"), "{allowed:?}");
    }
    let long = right.post("/api/read", &"x".repeat(5000));
    assert_eq!(long.status, 413);

    // A new token counts at once, and the old one no longer.
    let new = "a new token of letters".replace(' ', "-");
    fs::write(cluster.cwd().join("token"), &new).unwrap();
    assert_eq!(right.post("/api/read", "mg a").status, 401);
    assert_eq!(Admin { at: lb, token: &new }.post("/api/read", "mg a").status, 200);
    fs::remove_file(cluster.cwd().join("token")).unwrap();
    assert_eq!(Admin { at: lb, token: &new }.post("/api/read", "mg a").status, 503);

    let wrong = "INFO audit: wrong token, 1 since the last line who=\"http\"";
    wait_for_log(&cluster.home().join("lb-1"), &[wrong]);
    let log = log_of(&cluster, "lb-1");
    assert!(!log.contains(TOKEN) && !log.contains(&new), "{log}");
}

#[test]
fn admin_api_changes_the_log_level() {
    let (cluster, nodes) = start();
    for (at, node) in nodes.into_iter().zip(["lb-1", "srv-1"]) {
        let admin = Admin { at, token: TOKEN };
        assert_eq!(admin.post("/api/log", "loud").status, 400);
        assert!(!log_of(&cluster, node).contains("DEBUG"));
        assert_eq!(admin.post("/api/log", "debug").status, 200);
        // Each of these connections breaks off, which is logged.
        eventually("lines of the new level", PATIENCE, || {
            http::send(at, b"nonsense\r\n\r\n").unwrap();
            let log = log_of(&cluster, node);
            if log.contains("DEBUG") { Ok(()) } else { Err(log) }
        });
        assert_eq!(admin.post("/api/log", "error").status, 200);
        // Acts are always logged.
        wait_for_log(&cluster.home().join(node), &["INFO audit: log error who=\"http\""]);
    }
}

#[test]
fn verbosity_changes_the_log_level_unless_the_user_is_restricted() {
    let mut cluster = TestCluster::empty(1);
    fs::write(cluster.cwd().join("users"), "admin:secret\nteam:secret:team/\n").unwrap();
    cluster.start_lb_with(&format!("--auth-file {}", cluster.cwd().join("users").display()));
    let [mut admin, mut team] = ["admin secret", "team secret"].map(|login| {
        let mut client = Connection::open(cluster.lb_client()).unwrap();
        assert_eq!(client.set("login", login).unwrap(), "STORED");
        client
    });
    assert_eq!(team.ask("verbosity 2\r\n").unwrap(), "OK");
    assert_eq!(admin.ask("verbosity 1\r\n").unwrap(), "OK");
    // The load balancer logs each link at this level.
    let ports = format!("--cport {} --sport {}", free_port(), free_port());
    cluster.start_server_with("srv-1", &ports);
    for line in ["audit: verbosity 1 who=\"client\"", "DEBUG"] {
        wait_for_log(&cluster.home().join("lb-1"), &[line]);
    }
    assert_eq!(admin.ask("verbosity 0\r\n").unwrap(), "OK");
    wait_for_log(&cluster.home().join("lb-1"), &["audit: verbosity 0"]);
    cluster.stop("srv-1");
    cluster.start_server("srv-1");
    cluster.stop_lb();
    let log = log_of(&cluster, "lb-1");
    let (_, later) = log.split_once("audit: verbosity 0").unwrap();
    assert!(!log.contains("verbosity 2") && !later.contains("DEBUG"), "{log}");
}

#[test]
fn node_refuses_to_start_with_a_weak_token() {
    let cluster = TestCluster::empty(1);
    fs::write(cluster.cwd().join("token"), "secret").unwrap();
    let refused = cluster.store("addlb --cport 0 --sport 0 --http-token-file token");
    assert!(refused.code != 0 && refused.err.contains("openssl rand"), "{refused:?}");
}

/// The name of the site in the manual's example.
const SITE: &str = "store.example.com";

/// The proxy of the manual's example.
struct Proxy {
    _nginx: Running,
    port: u16,
}

impl Proxy {
    /// Starts it in front of an HTTP port.
    fn start(dir: &Path, http: SocketAddr) -> Proxy {
        let port = free_port();
        let key = KeyPair::generate().unwrap();
        let cert =
            CertificateParams::new(vec![SITE.to_owned()]).unwrap().self_signed(&key).unwrap();
        fs::write(dir.join("store.pem"), cert.pem()).unwrap();
        fs::write(dir.join("store.key"), key.serialize_pem()).unwrap();
        let manual = fs::read_to_string("docs/reference/monitoring.md").unwrap();
        let example = manual.split("```nginx\n").nth(1).unwrap().split("```").next().unwrap();
        let example = example
            .replace("listen 443", &format!("listen 127.0.0.1:{port}"))
            .replace("127.0.0.1:5080", &http.to_string())
            .replace("/etc/ssl", &dir.display().to_string());
        let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let folders = folders.map(|of| format!("{of}_temp_path {of};")).concat();
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}\n\
             http {{ access_log off; {folders}\n{example} }}"
        );
        fs::write(dir.join("nginx.conf"), config).unwrap();
        let mut nginx = Command::new("nginx");
        nginx.arg("-p").arg(dir).args(["-c", "nginx.conf", "-e", "error.log"]);
        Proxy { _nginx: Running::start(&mut nginx), port }
    }

    /// A request by the site's name.
    fn curl(&self, path: &str, options: &[&str]) -> Command {
        let port = self.port;
        let mut curl = Command::new("curl");
        curl.args([
            "-sSkN",
            "-w",
            "%{http_code}",
            "--resolve",
            &format!("{SITE}:{port}:127.0.0.1"),
        ]);
        curl.args(options).arg(format!("https://{SITE}:{port}{path}"));
        curl
    }

    /// The answer, with the status at its end.
    fn ask(&self, path: &str, options: &[&str]) -> String {
        let output = self.curl(path, options).output().unwrap();
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

#[test]
fn dashboard_works_behind_a_tls_proxy() {
    if !has(&["nginx", "curl"], "the dashboard behind a proxy") {
        return;
    }
    let mut cluster = TestCluster::empty(1);
    let token = cluster.cwd().join("token");
    fs::write(&token, TOKEN).unwrap();
    let http = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let options = format!("--http {http} --http-token-file {}", token.display());
    cluster.start_lb_with(&format!("{options} --http-host {SITE}"));
    cluster.start_server("srv-1");
    cluster.wait_for_servers(1);
    let proxy = Proxy::start(cluster.cwd(), http);
    eventually("the page comes", PATIENCE, || match proxy.ask("/", &[]) {
        page if page.contains("<title>store</title>") && page.ends_with("200") => Ok(()),
        other => Err(other),
    });

    let mut stream = proxy.curl("/api/stream", &[]).stdout(Stdio::piped()).spawn().unwrap();
    let events = Said::by(&mut stream);
    for _ in 0..2 {
        events.wait_for("data: ");
    }
    stream.kill().unwrap();
    stream.wait().unwrap();

    let token = format!("Authorization: Bearer {TOKEN}");
    let read = |site: &str| {
        let origin = format!("Origin: https://{site}");
        proxy.ask("/api/read", &["-H", &token, "-H", &origin, "-d", "mg color"])
    };
    assert_eq!(read(&format!("{SITE}:{}", proxy.port)), "EN\r\n200");
    assert!(read("evil.example").ends_with("403"));
    let refused = http::get_with(http, "/", &["Host: other.example.com"]).unwrap();
    assert!(refused.status == 403 && refused.body.contains("--http-host"), "{refused:?}");
}
