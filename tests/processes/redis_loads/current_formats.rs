//! Tests the files, payloads and logged commands of Redis 8.12 and Valkey 9.2. The files come from
//! `tests/rdb/make`.

use std::fs;

use model::rdb::crc64;
use nix::sys::signal::Signal::SIGTERM;
use support::background::Background;
use support::resp::{Redis, pipeline};

use super::{KEY, start};

fn file(name: &str) -> Vec<u8> {
    fs::read(format!("{}/tests/rdb/{name}.rdb", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// Calls `check` after the swap has loaded the file, and again after `store migrate` has copied it.
/// `check` also receives what the command has printed.
fn load_both_ways(name: &str, bytes: &[u8], flag: &str, check: impl Fn(&mut Redis, &str)) {
    let home = Background::new();
    let copy = format!("copy.{name}");
    fs::write(home.cwd().join(name), bytes).unwrap();
    fs::write(home.cwd().join(&copy), bytes).unwrap();
    let appends = if name.ends_with(".aof") { "yes" } else { "no" };
    if !flag.is_empty() {
        let line = format!("redis-server --appendonly {appends} --bind {}", home.lb.ip());
        home.store(&line).expect(1).complains("add --skip-unsupported");
    }
    let (mut up, mut client) = start(&home, &format!("--appendonly {appends} {flag}"));
    check(&mut client, &up.output());
    client.expect(&[("FLUSHALL", "+OK")]);
    let copied = home.store(&format!("migrate --from {copy} {flag}")).expect(0);
    check(&mut client, &format!("{}{}", copied.out, copied.err));
    if !flag.is_empty() {
        home.store(&format!("migrate --from {copy} --keep")).expect(1);
    }
    up.stop(SIGTERM);
}

#[test]
fn plain_and_compressed_files_of_the_newest_servers_load() {
    let describe =
        |client: &mut Redis| client.call(&["EVAL", include_str!("../../rdb/describe.lua"), "0"]);
    for name in ["redis-8.12", "valkey-9.2", "valkey-9.2-lz4", "valkey-9.2-zstd"] {
        load_both_ways("dump.rdb", &file(name), "", |client, _| {
            client.expect(&[("SELECT 3", "+OK")]);
            let loaded = describe(client);
            client.expect(&[("SELECT 4", "+OK")]);
            let fill = include_str!("../../rdb/fill.lua");
            assert_eq!(client.call(&["EVAL", fill, "0", "fields"]), "nil");
            assert_eq!(loaded, describe(client), "{name}");
        });
    }
}

#[test]
fn damaged_compressed_files_are_refused() {
    let home = Background::new();
    for name in ["valkey-9.2-lz4", "valkey-9.2-zstd"] {
        let sound = file(name);
        let mut wrong_checksum = sound.clone();
        *wrong_checksum.last_mut().unwrap() ^= 1;
        for bytes in [&wrong_checksum[..], &sound[..sound.len() / 2]] {
            fs::write(home.cwd().join("dump.rdb"), bytes).unwrap();
            let line = format!("redis-server --bind {}", home.lb.ip());
            home.store(&line).expect(1).complains("Nothing was loaded");
        }
    }
}

#[test]
fn hash_templates_and_native_bitmaps_load_as_hashes_and_strings() {
    let long = "long".repeat(20);
    load_both_ways("dump.rdb", &file("redis-8.12-encodings"), "", |client, _| {
        client.expect(&[
            ("SELECT 3", "+OK"),
            ("HMGET packed name born", "[ada, 1815]"),
            ("HMGET rows name born", &format!("[{long}, 1906]")),
            (&format!("HMGET long-names {long} b"), "[1, 2]"),
            ("SMISMEMBER persisted a 7 0", "[:1, :1, :0]"),
            ("STRLEN bits", ":25001"),
            ("BITCOUNT bits", ":10776"),
            ("BITFIELD_RO bits GET u16 0 GET u8 65534 GET u8 131072", "[:32832, :71, :146]"),
            ("BITPOS bits 0 65539 -1 BIT", ":70002"),
            ("STRLEN runs", ":44"),
            ("BITOP XOR difference runs text", ":44"),
            ("BITCOUNT difference", ":0"),
        ]);
    });
}

#[test]
fn unsupported_keys_fail_a_load_unless_they_are_skipped() {
    load_both_ways("dump.rdb", &file("redis-8.12-extras"), "--skip-unsupported", |client, said| {
        client.expect(&[("SELECT 3", "+OK"), ("DBSIZE", ":2"), ("MGET plain blessed", "[1, 2]")]);
        assert!(said.contains("2 keys, such as `large` in database 3"), "{said}");
        assert!(said.contains("set with expiring members"), "{said}");
        assert!(said.contains("the NO-EVICT flag of 1 key"), "{said}");
    });
    load_both_ways("dump.rdb", &file("valkey-9.2-extras"), "--skip-unsupported", |client, said| {
        client.expect(&[("SELECT 3", "+OK"), ("KEYS *", "[plain]")]);
        assert!(
            said.contains("`tree` in database 3: this store lacks the type pathhash"),
            "{said}"
        );
    });
}

#[test]
fn future_version_and_inline_commands_load() {
    let inline = |line| [&[242][..], &pipeline(line)].concat();
    let bytes = [
        &b"VALKEY099\xfe\x02"[..],
        KEY,
        &inline("INCR bob"),
        &inline("SET new 1 PXAT 4102444800250"),
        b"\0\x03eve\x017\xff\0\0\0\0\0\0\0\0",
    ];
    load_both_ways("dump.rdb", &bytes.concat(), "", |client, _| {
        client.expect(&[("SELECT 2", "+OK"), ("MGET bob new eve", "[31, 1, 7]")]);
        let expires_s: u64 = client.ask("EXPIRETIME new")[1..].parse().unwrap();
        assert!(expires_s.abs_diff(4_102_444_800) < 10, "{expires_s}");
    });
}

#[test]
fn newer_commands_in_an_aof_are_translated() {
    let aof = pipeline(
        "RPUSH l a b c d e f g h; LMOVEM l k LEFT LEFT COUNT 3 BULK; \
         LMOVEM l k RIGHT LEFT EXACTLY 2 OBO; PEXPIREAT l 4102444800250; \
         LMOVEM l l RIGHT RIGHT EXACTLY 3 OBO; \
         ZADD y 1 a 2 b 3 c 4 d 5 e 6 f; ZMOVE y y MIN; ZMOVEMEMBER y y MEMBERS 1 e; \
         ZMOVE y z MAX; ZMOVE y z MIN COUNT 2; ZADD y 7 a; \
         ZMOVE y z BYSCORE (3 9 COUNT 1; ZMOVEMEMBER y z NX MEMBERS 2 a c; \
         BITCONVERT b; SETBIT b 1 1; BITROAROP OR c b b; BITCONVERT empty; \
         SADDEX s MNX MEMBERS 1 m; SPERSIST s MEMBERS 1 m; BLESS CLEAR s NO-EVICT; \
         SADDEX gone PXAT 4102444800250 MEMBERS 1 m; DEL gone; \
         SELECT 1; SET moved 2; SELECT 0; SET moved 1; SELECT 1; MOVE moved 0 REPLACE",
    );
    load_both_ways("appendonly.aof", &aof, "", |client, _| {
        client.expect(&[
            ("LRANGE k 0 -1", "[g, h, a, b, c]"),
            ("LRANGE l 0 -1", "[f, e, d]"),
            ("PERSIST l", ":1"),
            ("ZRANGE y 0 -1", "[e, a]"),
            ("ZRANGE z 0 -1", "[a, b, c, d, f]"),
            ("MGET c moved", "[@, 2]"),
            ("EXISTS empty", ":1"),
            ("SMEMBERS s", "[m]"),
        ]);
    });
}

#[test]
fn keys_derived_from_skipped_keys_are_skipped() {
    let aof = pipeline(
        "SADD s a b; SADD plain c; SPEXPIREAT s 4102444800250 MEMBERS 1 a; SADD s d; \
         SADD union x; SUNIONSTORE union s plain; SMOVE s plain b; COPY s copy; \
         JSON.SET doc $ 1; SET renamed 1; RENAME doc renamed; SET doc 2; \
         PHSET tree a FIELDS 1 f 1; SET tree 3; ARSET array 0 a; SUNIONSTORE array plain; \
         SET index 4; FT.CREATE index SCHEMA f TEXT",
    );
    load_both_ways("appendonly.aof", &aof, "--skip-unsupported", |client, said| {
        client.expect(&[
            ("EXISTS s union copy renamed", ":0"),
            ("SORT plain ALPHA", "[b, c]"),
            ("SCARD array", ":2"),
            ("MGET doc tree index", "[2, 3, 4]"),
        ]);
        for line in [
            "2 keys, such as `copy` in database 0: the Redis has run SPEXPIREAT",
            "`union` in database 0: the Redis has derived it",
            "`renamed` in database 0: the Redis has run JSON.SET",
            "the Redis has run FT.CREATE",
        ] {
            assert!(said.contains(line), "{line}: {said}");
        }
    });
}

#[test]
fn restore_accepts_any_version_and_names_unsupported_types() {
    let home = Background::new();
    let (_up, mut client) = start(&home, "--memory-only");
    let mut restore = |key: &str, body: &[u8], version: u8| {
        let checked = [body, &[version, 0]].concat();
        let payload = [&checked[..], &crc64(0, &checked).to_le_bytes()].concat();
        client.call(&[b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"])
    };
    for version in [17, 18, 79, 81, 200] {
        assert_eq!(restore("string", b"\0\x05hello", version), "+OK");
    }
    // Hashes with a template: packed names and values, and then separate ones.
    let packed = b"\x1d\0\x0a\x0a\0\0\0\x01\0\x81f\x02\xff\x0b\x0b\0\0\0\x02\0\x09\x01\x07\x01\xff";
    assert_eq!(restore("packed", packed, 17), "+OK");
    assert_eq!(restore("rows", b"\x1f\x01\x02\x01f\x01g\x011\x012", 17), "+OK");
    let expiring = b"\x23\xfa\xd8\xc3\x2c\xbb\x03\0\0\x01\x01\x01a";
    assert!(restore("k", expiring, 17).ends_with("lacks the type set with expiring members"));
    assert!(restore("k", b"\x17\0", 81).ends_with("lacks the type pathhash"));
    // An unknown type, a missing template, and a bitmap of an exabyte.
    assert_eq!(restore("k", b"\x63\0", 18), "-ERR Bad data format");
    assert_eq!(restore("k", b"\x20\0\x011", 17), "-ERR Bad data format");
    let huge = b"\x21\x81\x0f\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\0";
    assert!(restore("k", huge, 17).contains("exceeds maximum allowed size"));

    // Redis replicates `HIMPORT` with payloads whose checksum is 0.
    let unchecked = b"\0\x01v\x11\0\0\0\0\0\0\0\0\0";
    assert_eq!(client.call(&[&b"RESTORE"[..], b"unchecked", b"0", unchecked]), "+OK");
    client.expect(&[
        ("MGET string unchecked k", "[hello, v, nil]"),
        ("HGETALL packed", "[f, 7]"),
        ("HMGET rows f g", "[1, 2]"),
    ]);
}

#[test]
fn directives_of_the_stock_configuration_files_are_accepted() {
    let home = Background::new();
    let lines = "backupdirname \"backupdir\"\nbackup-sealed-ttl 0\noff-cpu-tracking yes\n\
                 hash-min-template-entries 0\nrepl-compression no\nrepl-throttling-enabled no\n";
    fs::write(home.cwd().join("redis.conf"), lines).unwrap();
    let _host = support::foreground::start(&home, "redis-server redis.conf --bind IP", &[]);
    Redis::open((home.lb.ip(), 6379).into()).unwrap().expect(&[("SET a 1", "+OK")]);
}
