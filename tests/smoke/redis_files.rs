//! Tests `store redis-server` with Redis's RDB and AOF files. For tests against real Redis servers,
//! see `tests/shipping/redis_migration/swap.rs`.

use std::fs;
use std::net::SocketAddr;

use nix::sys::signal::Signal::SIGTERM;
use support::background::Background;
use support::cluster::PATIENCE;
use support::eventually;
use support::foreground::Foreground;
use support::resp::{Redis, pipeline};

/// `bob` is 30.
const SNAPSHOT: &[u8] = b"REDIS0009\xfe\0\0\x03bob\x0230\xff\0\0\0\0\0\0\0\0";

const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

fn line(home: &Background, flags: &str) -> String {
    format!("redis-server --bind {} --protected-mode no {flags}", home.lb.ip()).trim().to_owned()
}

fn start(home: &Background, flags: &str) -> (Foreground, Redis) {
    let up = support::foreground::start(home, &line(home, flags), &[]);
    (up, Redis::open(SocketAddr::new(home.lb.ip(), 6379)).unwrap())
}

fn write(home: &Background, name: &str, bytes: impl AsRef<[u8]>) {
    let path = home.cwd().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

fn has(home: &Background, name: &str, text: &str) -> bool {
    fs::read(home.cwd().join(name)).is_ok_and(|it| String::from_utf8_lossy(&it).contains(text))
}

#[test]
fn rdb_is_loaded_at_startup_and_written_on_save_and_shutdown() {
    let home = Background::new();
    write(&home, "d/my.rdb", SNAPSHOT);
    let flags = "--dir d --dbfilename my.rdb";
    let (mut up, mut client) = start(&home, flags);
    assert!(has(&home, "d/my.rdb.loaded-1", "bob") && has(&home, "d/my.rdb", "bob"));
    let dir = home.cwd().join("d").canonicalize().unwrap();
    client.expect(&[
        ("GET bob", "30"),
        ("CONFIG GET dir", &format!("[dir, {}]", dir.display())),
        ("CONFIG GET dbfilename", "[dbfilename, my.rdb]"),
        ("SET first 1", "+OK"),
        ("SAVE", "+OK"),
    ]);
    assert!(has(&home, "d/my.rdb", "first"));
    client.expect(&[("SET second 1", "+OK"), ("BGSAVE", "+Background saving started")]);
    eventually("it is saved", PATIENCE, || {
        client.ask("INFO").find("rdb_bgsave_in_progress:0").ok_or_else(String::new)
    });
    assert!(has(&home, "d/my.rdb", "second"));
    let backup = fs::read(dir.join("my.rdb")).unwrap();
    client.expect(&[("SET third 1", "+OK")]);
    up.stop(SIGTERM);
    assert!(has(&home, "d/my.rdb", "third"));

    let (up, mut client) = start(&home, flags);
    client.expect(&[("SET fourth 1", "+OK")]);
    assert!(has(&home, "d/my.rdb", "third"));
    drop(up);
    home.store("down --dir d").expect(0);
    home.store("verify d").expect(0).says("d/store-data/srv-1");
    home.store("log d").expect(2).complains("store log d/store-data/srv-1");
    assert!(has(&home, "d/my.rdb", "fourth"));

    write(&home, "d/my.rdb", backup);
    let (up, mut client) = start(&home, &format!("{flags} --save 1 1"));
    client.expect(&[("MGET second third", "[1, nil]"), ("SET fifth 1", "+OK")]);
    eventually("a save point", PATIENCE, || {
        has(&home, "d/my.rdb", "fifth").ok_or_else(String::new)
    });
    home.store("restore d/my.rdb --dir d").expect(1).complains("add --replace");
    home.store("restore d/my.rdb --replace --dir d").expect(1).complains("is in use");
    drop(up);

    write(&home, "d/my.rdb", [SNAPSHOT, b"another"].concat());
    home.store("down --dir d").expect(0).complains("stays as it is");
    home.store(&line(&home, flags)).expect(1).complains("was written by a Redis, or restored");
    home.store("restore d/my.rdb --replace --dir d").expect(0).complains("replaced-2");
    start(&home, flags).1.expect(&[("MGET bob fifth", "[30, nil]")]);
}

#[test]
fn aof_is_loaded_completely_or_not_at_all() {
    let home = Background::new();
    write(&home, "dump.rdb", "this one is not read");
    write(
        &home,
        MANIFEST,
        "file gone seq 1 type h\r\nfile \"a base\" seq 2 type b\r\nfile one seq 1 type i\nfile two seq 2 type i\n",
    );
    write(&home, "appendonlydir/a base", SNAPSHOT);
    // These commands ran before their keys expired.
    let one = pipeline(
        "SET kept 1 PXAT 5; PERSIST kept; SET over 1 PXAT 5; INCR over; SELECT 255; SADD s a",
    );
    write(&home, "appendonlydir/one", [b"#TS:1\r\n", &one[..]].concat());
    let refused = |why: &str| {
        home.store(&line(&home, "--appendonly yes --aof-load-truncated no"))
            .expect(1)
            .complains(why);
        assert!(has(&home, MANIFEST, "") && !home.home().join("srv-1").exists());
    };
    refused("cannot read");
    for (two, why) in [
        (b"*1\r\n?4\r\nPING\r\n".to_vec(), "it is damaged"),
        (pipeline("JSON.SET doc . 1"), "JSON.SET"),
        (pipeline("INCR bob; MULTI; INCR bob"), "ends within a command or a transaction"),
    ] {
        write(&home, "appendonlydir/two", two);
        refused(why);
    }
    for _ in ["Redis's", "its own"] {
        let (mut up, mut client) = start(&home, "--appendonly yes");
        client.expect(&[
            ("MGET bob kept over", "[31, 1, nil]"),
            ("SELECT 255", "+OK"),
            ("SCARD s", ":1"),
        ]);
        up.stop(SIGTERM);
        fs::remove_dir_all(home.home()).unwrap();
    }
}

#[test]
fn redis_files_next_to_a_store_are_reported_kept_and_migrated() {
    let home = Background::new();
    start(&home, "").1.expect(&[("SET ann 1", "+OK")]);
    // Format 5 has none.
    fs::remove_file(home.home().join("redis-files.json")).unwrap();
    write(&home, "dump.rdb", SNAPSHOT);
    write(&home, "appendonly.aof", [SNAPSHOT, &pipeline("INCR bob")].concat());
    let (mut up, mut client) = start(&home, "");
    up.says("dump.rdb is not loaded");
    client.expect(&[("SAVE", "+OK"), ("GET bob", "nil")]);
    eventually("it is a finding", PATIENCE, || {
        home.store("status --json").out.find("redis-files-not-loaded").ok_or_else(String::new)
    });
    home.store("migrate --from appendonly.aof").expect(0);
    client.expect(&[("GET bob", "31")]);
    home.store("backup a.backup").expect(0);
    up.stop(SIGTERM);
    assert_eq!(fs::read(home.cwd().join("dump.rdb.foreign")).unwrap(), SNAPSHOT);

    home.store("restore a.backup --dir d").expect(0);
    let (_up, mut client) = start(&home, "--dir d");
    client.expect(&[("GET bob", "31")]);
    home.store("down --dir d").expect(0).says("Everything is stopped");
}
