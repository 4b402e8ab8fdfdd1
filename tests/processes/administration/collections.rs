//! Tests the key browser's HTTP endpoints with collections whose pages are limited by more than the
//! element count.

use serde_json::{Value, json};

use super::{Admin, TOKEN, start};
use support::resp::Redis;

fn ask(admin: &Admin<'_>, path: &str, asked: &Value) -> Value {
    let answer = admin.post(path, &asked.to_string());
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.body.parse().unwrap()
}

/// The number of elements on each page.
fn pages(admin: &Admin<'_>, key: &str, name: &str) -> Vec<usize> {
    let first = ask(admin, "/api/item", &json!({ "key": key }));
    let next = |page: &Value| {
        let cursor = page["cursor"].as_str()?;
        Some(ask(admin, "/api/item", &json!({ "key": key, "cursor": cursor })))
    };
    let pages = std::iter::successors(Some(first), next);
    pages.map(|page| page[name].as_array().unwrap().len()).collect()
}

/// In base64, the keys are `h` and `l`, and the pattern is `[hl]`.
#[test]
fn collections_are_listed_and_paged() {
    let (cluster, [lb, _]) = start();
    let admin = Admin { at: lb, token: TOKEN };
    let mut redis = Redis::open(cluster.lb_client()).unwrap();
    // A long value makes it a tree at once, which is quicker to fill.
    redis.expect(&[(&format!("HSET h long {}", "x".repeat(3000)), ":1"), ("SET other 1", "+OK")]);
    for hundred in 0..11 {
        let fields = String::from_iter((0..100).map(|number| format!(" f{hundred}.{number} v")));
        redis.expect(&[(&format!("HSET h{fields}"), ":100")]);
    }
    for length in 1..=6 {
        assert_eq!(redis.call(&["RPUSH", "l", &"x".repeat(500_000)]), format!(":{length}"));
    }

    let mut listed = ask(&admin, "/api/keys", &json!({ "pattern": "W2hsXQ==" }));
    listed["keys"].as_array_mut().unwrap().sort_by_key(|row| row["key"].to_string());
    let rows = json!([
        { "key": "aA==", "type": "hash", "bytes": null, "length": 1101, "ttl_ms": -1 },
        { "key": "bA==", "type": "list", "bytes": null, "length": 6, "ttl_ms": -1 },
    ]);
    assert_eq!(listed, json!({ "keys": rows, "cursor": null }));

    assert_eq!(ask(&admin, "/api/item", &json!({ "key": "aA==" }))["field_count"], 1101);
    assert_eq!(pages(&admin, "aA==", "fields"), [1000, 101]);
    let short = pages(&admin, "bA==", "elements");
    assert!(short.len() > 1 && short.iter().sum::<usize>() == 6, "long elements: {short:?}");
    let beyond = json!({ "key": "bA==", "cursor": format!("list:{}", i64::MAX), "count": 0 });
    let page = ask(&admin, "/api/item", &beyond);
    assert_eq!([&page["is_first"], &page["elements"][0]["bytes"]], [&json!(true), &json!(500_000)]);
    assert_eq!(admin.post("/api/item", r#"{"key": "bA==", "cursor": "list:x"}"#).status, 400);
    let long = json!({ "pattern": "Kioq".repeat(400) });
    assert_eq!(admin.post("/api/keys", &long.to_string()).status, 400);
}
