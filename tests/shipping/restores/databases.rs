//! Tests that backups and restores preserve data that only Redis clients can see, and that the
//! tools display it.

use serde_json::{Value, json};

use support::background::Background;
use support::resp::Redis;

const SCRIPT: &str = "return redis.call('hget', KEYS[1], 'name')";

/// In the year 2100.
const EXPIRES_MS: &str = "4102444800000";

/// The lines that a command prints, without those about the key of `store up`.
fn lines(home: &Background, command: &str) -> Vec<String> {
    let out = home.store(command).expect(0).out;
    out.lines().filter(|line| !line.contains("store-up")).map(str::to_owned).collect()
}

fn objects(home: &Background, command: &str) -> Vec<Value> {
    let lines = lines(home, &format!("{command} --json"));
    lines.iter().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn restores_keep_databases_hashes_odd_keys_and_scripts() {
    let home = Background::new();
    home.up(1);
    let mut client = Redis::open(home.lb).unwrap();
    let long = "k".repeat(65536);
    let sha = client.call(&["SCRIPT", "LOAD", SCRIPT]);
    let library =
        format!("#!lua name=l\nredis.register_function('f', function(KEYS) {SCRIPT} end)");
    assert_eq!(client.call(&["FUNCTION", "LOAD", &library]), "l");
    assert_eq!(client.call(&["SET", "", "empty"]), "+OK");
    assert_eq!(client.call(&[&b"SET"[..], b"a\r\n\x1b\xff", b"odd"]), "+OK");
    client.expect(&[
        (&format!("SET {long} long"), "+OK"),
        ("SELECT 3", "+OK"),
        ("HSET user name Ada", ":1"),
        (&format!("PEXPIREAT user {EXPIRES_MS}"), ":1"),
    ]);
    home.store("backup a.backup").expect(0);
    let eval = "redis.call('hset', 'user', 'age', 36) redis.call('set', 'later', 1)";
    assert_eq!(client.call(&["EVAL", eval, "0"]), "nil");
    client.expect(&[("FLUSHALL", "+OK"), ("SCRIPT FLUSH", "+OK"), ("FUNCTION FLUSH", "+OK")]);
    home.store("down").expect(0);

    let log = objects(&home, "log store-data/srv-1");
    let sets_later = |change: &Value| change["key"] == "later";
    let is_eval = |entry: &&Value| entry["changes"].as_array().unwrap().iter().any(sets_later);
    let index = &log.iter().find(is_eval).unwrap()["index"];
    let text = lines(&home, &format!("log store-data/srv-1 --from {index} --to {index}"));
    let hash = r#"(db 3) user (hash name "Ada" age "36")"#;
    assert_eq!(text[..2], [format!("{index} (db 3) later 1"), format!("{index} {hash}")]);

    home.store("verify a.backup").expect(0).says("4 items");
    home.store("restore a.backup --dir early").expect(0);
    let expected = [
        r#""" empty"#,
        r#""a\r\n\x1b\xff" odd"#,
        &format!("{long} long"),
        r#"(db 3) user (hash name "Ada")"#,
        &format!("(script) {sha} {SCRIPT}"),
    ];
    assert_eq!(lines(&home, "keystore early/srv-1"), expected);
    let user = &objects(&home, "keystore early/srv-1 --from user --to user")[0];
    let fields = json!([{ "name": "name", "value": "Ada" }]);
    assert_eq!([&user["db"], &user["type"], &user["fields"]], [&json!(3), &json!("hash"), &fields]);

    // To the moment before the flush: from the backup and the log, and from the log alone.
    for (file, dir) in [("a.backup", "late"), ("", "replayed")] {
        let line = format!("restore {file} --dir {dir} --log store-data/srv-1 --until {index}");
        home.store(&line).expect(0);
        home.store(&format!("verify {dir}")).expect(0);
    }
    let late = lines(&home, "keystore late/srv-1");
    assert_eq!(late[..5], [expected[0], expected[1], expected[2], "(db 3) later 1", hash]);
    assert_eq!(lines(&home, "keystore replayed/srv-1"), late);

    std::fs::rename(home.home(), home.cwd().join("old")).unwrap();
    home.store(&format!("restore a.backup --log old/srv-1 --until {index}")).expect(0);
    home.up(1);
    let mut client = Redis::open(home.lb).unwrap();
    assert_eq!(client.call(&["GET", ""]), "empty");
    client.expect(&[
        (&format!("GET {long}"), "long"),
        ("EXISTS user", ":0"),
        ("SELECT 3", "+OK"),
        ("HGETALL user", "[name, Ada, age, 36]"),
        ("PEXPIRETIME user", &format!(":{EXPIRES_MS}")),
        (&format!("EVALSHA {sha} 1 user"), "Ada"),
        ("FCALL f 1 user", "Ada"),
    ]);
}
