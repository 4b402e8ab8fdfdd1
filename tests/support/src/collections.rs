//! Creates and compares collections of every type, for tests that copy data. The large collections
//! slightly exceed one page.

use super::resp::Redis;

/// In the year 2100, in milliseconds.
pub const LATER_MS: u64 = 4_102_444_800_250;

/// The number of items that [`fill`] stores.
pub const FILLED: usize = 11;

/// Stores small and large collections in the selected database, of a cluster or of a Redis.
pub fn fill(redis: &mut Redis) {
    let long = "x".repeat(1000);
    let many = |count, each: &dyn Fn(usize) -> String| (0..count).map(each).collect::<String>();
    let mut lines = vec![
        "RPUSH list b a b".to_owned(),
        "SADD set 1 2".to_owned(),
        "ZADD zset 1.5 a -inf b".to_owned(),
        "XGROUP CREATE empty g $ MKSTREAM".to_owned(),
        format!("PEXPIREAT list {LATER_MS}"),
        format!("RPUSH long-list{}", many(600, &|n| format!(" {}{long}", n % 7))),
        format!("SADD long-set{}", many(600, &|n| format!(" {n}{long}"))),
        format!("ZADD long-zset{}", many(600, &|n| format!(" {} {n}{long}", n % 9))),
        format!("HSET long-hash{}", many(1100, &|n| format!(" {n} {long}"))),
        format!("PEXPIREAT long-set {LATER_MS}"),
        "MULTI".to_owned(),
    ];
    for (key, entries) in [("stream", 3), ("long-stream", 600)] {
        lines.extend((1..=entries).map(|n| format!("XADD {key} {n}-1 f {n}{long} f again")));
        lines.extend([
            format!("XGROUP CREATE {key} all 0"),
            format!("XGROUP CREATE {key} none $"),
            format!("XGROUP CREATECONSUMER {key} all idle"),
            format!("XREADGROUP GROUP all {long} STREAMS {key} >"),
            format!("XCLAIM {key} all other 0 3-1 RETRYCOUNT 7"),
            format!("XACK {key} all 1-1"),
            // It stays pending.
            format!("XDEL {key} 2-1"),
            format!("XSETID {key} 900-9"),
        ]);
    }
    lines.push("EXEC".to_owned());
    for line in lines {
        let reply = redis.ask(&line);
        assert!(!reply.starts_with('-'), "{reply}");
    }
    assert_eq!(redis.call(&[&b"RPUSH"[..], b"\xff\n", b"\xfe", b""]), ":2");
}

/// Asserts that both have what [`fill`] stores, as far as Redis's commands show it.
#[track_caller]
pub fn assert_copied(original: &mut Redis, copy: &mut Redis) {
    let mut lines = vec!["DBSIZE".to_owned(), "XINFO GROUPS empty".to_owned()];
    for size in ["", "long-"] {
        lines.extend([
            format!("LRANGE {size}list 0 -1"),
            format!("SORT {size}set ALPHA"),
            format!("ZRANGE {size}zset 0 -1 WITHSCORES"),
            format!("XRANGE {size}stream - +"),
            format!("XPENDING {size}stream all"),
            format!("XINFO GROUPS {size}stream"),
            format!("XADD {size}stream 900-9 f v"),
        ]);
    }
    lines.extend(["HLEN long-hash".to_owned(), "HMGET long-hash 0 1099".to_owned()]);
    for line in lines {
        assert!(original.ask(&line) == copy.ask(&line), "{line}");
    }
    for key in ["list", "long-list", "long-set"] {
        let [wanted, found] = [&mut *original, &mut *copy]
            .map(|redis| redis.ask(&format!("PEXPIRETIME {key}"))[1..].parse::<i64>().unwrap());
        assert!(wanted.abs_diff(found) < 60_000, "{key}: {found}");
    }
    assert_eq!(copy.call(&[&b"LLEN"[..], b"\xff\n"]), ":2");
}

/// Stores five items with values beyond the item size. One string ends exactly with its second part.
pub fn fill_large(redis: &mut Redis) {
    let text = |mebibytes: usize| "0123456".repeat((mebibytes << 20) / 7);
    let later_ms = LATER_MS.to_string();
    for words in [
        &["SET", "large-string", &text(10), "PXAT", &later_ms][..],
        &["SET", "medium-string", &text(2)],
        &["SETBIT", "large-bitmap", "134217727", "1"],
        &["BITOP", "NOT", "large-bitmap", "large-bitmap"],
        &["RPUSH", "large-element", "first", &text(10), "last"],
        &["HSET", "large-field", "f", &text(9)],
    ] {
        let reply = redis.call(words);
        assert!(!reply.starts_with('-'), "{}: {reply}", words[1]);
    }
}

/// Asserts that the selected database has the items of [`fill_large`].
#[track_caller]
pub fn assert_large(redis: &mut Redis) {
    for (line, mebibytes) in [
        ("GET large-string", 10),
        ("GET medium-string", 2),
        ("LINDEX large-element 1", 10),
        ("HGET large-field f", 9),
    ] {
        assert!(redis.ask(line) == "0123456".repeat((mebibytes << 20) / 7), "{line}");
    }
    redis.expect(&[
        ("STRLEN large-bitmap", ":16777216"),
        ("BITPOS large-bitmap 0", ":134217727"),
        ("TTL large-bitmap", ":-1"),
        ("LINDEX large-element 2", "last"),
    ]);
    let expires_ms: u64 = redis.ask("PEXPIRETIME large-string")[1..].parse().unwrap();
    assert!(expires_ms.abs_diff(LATER_MS) < 60_000, "{expires_ms}");
}
