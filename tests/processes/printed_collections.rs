//! Tests `store log`, `store keystore` and `store verify` on collections created by real commands.

use serde_json::Value;
use support::background::Background;
use support::resp::Redis;

#[test]
fn file_inspection_commands_show_every_collection_type() {
    let home = Background::new();
    home.up(1);
    let mut redis = Redis::open(home.lb).unwrap();
    // Each word is so long that a few of them make a tree.
    let long = "x".repeat(100);
    let words = |word: fn(u32) -> String| String::from_iter((0..100).map(|n| word(n) + &long));
    redis.expect(&[
        ("SELECT 3", "+OK"),
        (&format!("RPUSH old{}", words(|n| format!(" e{n}"))), ":100"),
        (&format!("SADD set{}", words(|n| format!(" m{n}"))), ":100"),
        (&format!("ZADD zset{}", words(|n| format!(" {n} m{n}"))), ":100"),
        (&format!("HSET hash{}", words(|n| format!(" f{n} v"))), ":100"),
        ("XADD stream 1-1 name Ada", "1-1"),
        ("RENAME old list", "+OK"),
        ("LPOP list", &format!("e0{long}")),
        ("RPUSH list last", ":100"),
    ]);
    home.store("backup a.backup").expect(0);
    home.store("down").expect(0);
    let log = home.store("log store-data/srv-1").expect(0).out;
    for line in [
        r#"(db 3) old (edit list new (at end insert "#,
        r#"(db 3) stream (stream (entry 1-1 name "Ada") (last-id 1-1))"#,
        "(db 3) list (edit list from (db 3) old)",
        "(db 3) list (edit list (at 0 remove 1))",
        r#"(db 3) list (edit list (at 99 insert 1 "last"))"#,
    ] {
        assert!(log.contains(line), "{line}");
    }

    home.store("verify store-data").expect(0);
    home.store("verify a.backup").expect(0).says("5 items");
    home.store("restore a.backup --dir restored").expect(0);
    for dir in ["store-data", "restored"] {
        let out = home.store(&format!("keystore {dir}/srv-1 --json")).expect(0).out;
        let items = out.lines().map(|line| line.parse::<Value>().unwrap());
        let counted = items.filter(|item| item["db"] == 3).map(|item| {
            let elements = item["elements"].as_array().or(item["fields"].as_array());
            format!("{} {}", item["type"].as_str().unwrap(), elements.unwrap().len())
        });
        let expected = ["hash 100", "list 100", "set 100", "stream 2", "zset 100"];
        assert_eq!(Vec::from_iter(counted), expected);
    }
}
