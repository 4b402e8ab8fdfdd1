//! Tests the metrics and the administration API of a host whose shard does not own the keys.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use support::background::Background;
use support::cluster::PATIENCE;
use support::resp::ask_all;
use support::{eventually, http, places};

use super::Deployment;
use crate::administration::{Admin, TOKEN};

/// Starts one server with the given further options. Returns the HTTP port of the first shard too.
fn start(options: &str) -> (Deployment, Admin<'static>) {
    let home = Background::with(places::several(2));
    fs::write(home.cwd().join("token"), TOKEN).unwrap();
    let ip = home.lb.ip();
    home.store(&format!("up --servers 1 --ip {ip} --http-token-file token {options}")).expect(0);
    (Deployment(home), Admin { at: SocketAddr::new(ip, 5080), token: TOKEN })
}

/// Posts `query` with `key`, and returns the status and the body of the response.
fn post(admin: &Admin<'_>, path: &str, key: &str, mut query: Value) -> (u16, String) {
    query["key"] = STANDARD.encode(key).into();
    let answer = admin.post(path, &query.to_string());
    (answer.status, answer.body)
}

fn ask(admin: &Admin<'_>, path: &str, key: &str, query: Value) -> Value {
    let (status, body) = post(admin, path, key, query);
    assert_eq!(status, 200, "{path} {key}: {body}");
    body.parse().unwrap()
}

/// Reads all pages of `/api/keys`. Returns the type and the length or size of each key.
fn list(admin: &Admin<'_>, db: u8) -> BTreeMap<String, String> {
    let (mut keys, mut cursor) = (BTreeMap::new(), Value::from("0"));
    while !cursor.is_null() {
        let query = json!({ "db": db, "pattern": STANDARD.encode("*"), "cursor": cursor });
        let mut page = ask(admin, "/api/keys", "", query);
        for row in page["keys"].as_array().unwrap() {
            let key = STANDARD.decode(row["key"].as_str().unwrap()).unwrap();
            let length = row.get("length").unwrap_or(&row["bytes"]);
            let facts = format!("{} {length}", row["type"].as_str().unwrap());
            keys.insert(String::from_utf8(key).unwrap(), facts);
        }
        cursor = page["cursor"].take();
    }
    keys
}

/// Creates a key of each type in `db` on the second shard, and lists, opens, changes and deletes
/// them through `admin`. Returns the keys that the database had before.
fn browse(deployment: &Deployment, admin: &Admin<'_>, db: u8) -> BTreeMap<String, String> {
    let before = list(admin, db);
    let mut client = deployment.connect(2);
    let replies = ask_all(
        &mut client,
        &format!(
            "SELECT {db}; SET {{foo}}string v; HSET {{foo}}hash f v; RPUSH {{foo}}list v; \
             SADD {{foo}}set v; ZADD {{foo}}zset 1 v; XADD {{foo}}stream 1-1 f v"
        ),
    );
    assert_eq!(replies, "+OK; +OK; :1; :1; :1; :1; 1-1");
    let types = ["string", "hash", "list", "set", "zset", "stream"];
    let mut expected = before.clone();
    expected.extend(types.map(|name| (format!("{{foo}}{name}"), format!("{name} 1"))));
    assert_eq!(list(admin, db), expected);

    let change = |key: &str, query| post(admin, "/api/change", key, query).0;
    let string = ask(admin, "/api/item", "{foo}string", json!({ "db": db }));
    let edit = json!({ "db": db, "cas": string["cas"], "value": STANDARD.encode("w") });
    assert_eq!(change("{foo}string", edit.clone()), 200);
    assert_eq!(change("{foo}string", edit), 409, "the CAS token is outdated");
    client.expect(&[("GET {foo}string", "w")]);
    for name in types {
        let key = format!("{{foo}}{name}");
        let item = ask(admin, "/api/item", &key, json!({ "db": db }));
        let value = STANDARD.encode(if name == "string" { "w" } else { "v" });
        assert!(item["type"] == name && item.to_string().contains(&value), "{item}");
        assert_eq!(change(&key, json!({ "db": db, "cas": item["cas"] })), 200);
        client.expect(&[(&format!("EXISTS {key}"), ":0")]);
    }
    before
}

/// Waits until the metrics about slots and databases are these.
fn await_placement(admin: &Admin<'_>, expected: &[&str]) {
    eventually("the metrics show the placement", PATIENCE, || {
        let metrics = http::get(admin.at, "/metrics").unwrap().body;
        let names =
            ["store_shard_slots", "store_shard_database", "store_shard_moving", "store_database_"];
        let lines = metrics.lines().filter(|line| names.iter().any(|it| line.starts_with(it)));
        let lines = Vec::from_iter(lines);
        (lines == expected).ok_or_else(|| lines.join("\n"))
    });
}

#[test]
fn the_key_browser_reaches_all_shards_of_a_spread_database() {
    let (deployment, admin) = start("--shards 2");
    // These are more keys than one batch describes, in slots of both shards.
    let keys = Vec::from_iter((0..700).map(|number| format!("key{number:03}")));
    for key in &keys {
        assert_eq!(admin.post("/api/write", &format!("ms {key} 1\r\nv")).body, "HD\r\n");
    }
    assert_eq!(Vec::from_iter(browse(&deployment, &admin, 0).into_keys()), keys);
    let page = admin.post("/api/read", "ml key69").body;
    let listed = page.lines().filter_map(|line| line.strip_prefix("KY "));
    assert_eq!(Vec::from_iter(listed), keys[690..]);
    deployment.connect(2).expect(&[("SET foo 1", "+OK")]);
    assert_eq!(admin.post("/api/read", "mg foo v").body, "VA 1\r\n1\r\n");
    let news: Value = admin.post("/api/watch", "{}").body.parse().unwrap();
    assert!(news["trouble"].as_str().is_some_and(|why| why.contains("spread")), "{news}");
}

#[test]
fn the_http_port_of_a_server_refuses_requests_that_need_another_shard() {
    let (deployment, _) = start("--shards 2");
    let server = Admin { at: SocketAddr::new(deployment.0.lb.ip(), 5081), token: TOKEN };
    deployment.0.store(&format!("addsrv --http {} --http-token-file token", server.at)).expect(0);
    let create = json!({ "value": "dg==" });
    assert_eq!(post(&server, "/api/change", "bar", create.clone()).0, 200);
    let listing = server.post("/api/read", "ml *");
    for (status, why) in [
        post(&server, "/api/change", "foo", create),
        post(&server, "/api/item", "foo", json!({})),
        post(&server, "/api/keys", "", json!({})),
        (listing.status, listing.body),
    ] {
        assert!(status == 421 && why.contains("HTTP port of a load balancer"), "{status} {why}");
    }
    for (path, line) in [("/api/read", "mg foo v"), ("/api/write", "ms foo 1\r\nv")] {
        let reply = server.post(path, line).body;
        assert!(reply.contains("connect to a load balancer, not executed"), "{reply}");
    }
    deployment.connect(2).expect(&[("EXISTS foo", ":0")]);
}

#[test]
fn the_metrics_and_the_key_browser_follow_whole_databases() {
    let (deployment, admin) = start("");
    deployment.connect(1).expect(&[("SET bar 1", "+OK")]);
    deployment.add_cluster("second", 2);
    deployment.0.store(&deployment.form(&[1, 2])).expect(0);
    await_placement(
        &admin,
        &[
            r#"store_shard_slots{shard="1"} 16384"#,
            r#"store_shard_slots{shard="2"} 0"#,
            r#"store_shard_databases{shard="1"} 256"#,
            r#"store_shard_databases{shard="2"} 0"#,
            r#"store_database_spread{database="0"} 0"#,
            r#"store_shard_database_range{shard="1",first="0",last="255"} 1"#,
        ],
    );
    let watch = |place: &Value| -> Value {
        let query = json!({ "db": 3, "place": place }).to_string();
        admin.post("/api/watch", &query).body.parse().unwrap()
    };
    let before_the_move = watch(&Value::Null);
    assert!(before_the_move["place"].is_string(), "{before_the_move}");

    for db in [3, 0] {
        deployment.0.store(&format!("shards move --database {db} --to 2")).expect(0);
        assert_eq!(browse(&deployment, &admin, db).len(), usize::from(db == 0));
    }
    await_placement(
        &admin,
        &[
            r#"store_shard_slots{shard="1"} 0"#,
            r#"store_shard_slots{shard="2"} 16384"#,
            r#"store_shard_databases{shard="1"} 254"#,
            r#"store_shard_databases{shard="2"} 2"#,
            r#"store_database_spread{database="0"} 0"#,
            r#"store_shard_database_range{shard="1",first="1",last="2"} 1"#,
            r#"store_shard_database_range{shard="1",first="4",last="255"} 1"#,
            r#"store_shard_database_range{shard="2",first="0",last="0"} 1"#,
            r#"store_shard_database_range{shard="2",first="3",last="3"} 1"#,
        ],
    );
    // The alerts about shards are based on these findings.
    eventually("no finding about shards or slots", PATIENCE, || {
        let metrics = http::get(admin.at, "/metrics").unwrap().body;
        let is_about_shards = |line: &&str| {
            ["shard", "slot"]
                .iter()
                .any(|id| line.starts_with(&format!("store_finding{{id=\"{id}")))
        };
        let lines = Vec::from_iter(metrics.lines().filter(is_about_shards));
        (!lines.is_empty() && lines.iter().all(|it| it.ends_with(" 0"))).ok_or(lines.join("\n"))
    });

    assert_eq!(watch(&before_the_move["place"]), json!({ "is_stale": true }));
    let after_the_move = watch(&Value::Null);
    assert_eq!(ask_all(&mut deployment.connect(2), "SELECT 3; RPUSH l a b"), "+OK; :2");
    let news = watch(&after_the_move["place"]);
    assert_eq!(news["keys"][0][1]["length"], 2, "{news}");

    deployment.0.store("shards spread --force").expect(0);
    await_placement(
        &admin,
        &[
            r#"store_shard_slots{shard="1"} 8192"#,
            r#"store_shard_slots{shard="2"} 8192"#,
            r#"store_shard_databases{shard="1"} 254"#,
            r#"store_shard_databases{shard="2"} 1"#,
            r#"store_database_spread{database="0"} 1"#,
            r#"store_shard_database_range{shard="1",first="1",last="2"} 1"#,
            r#"store_shard_database_range{shard="1",first="4",last="255"} 1"#,
            r#"store_shard_database_range{shard="2",first="3",last="3"} 1"#,
        ],
    );
}
