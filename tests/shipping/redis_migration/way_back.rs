//! Tests that real servers can load the RDB files that a cluster writes.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

use super::payloads::{ask_with, bulk};
use super::{Original, VALKEY, assert_has, describe, emptied, fill, play};
use support::cluster::{PATIENCE, TestCluster};
use support::process::{Finished, command, run};
use support::resp::{Redis, ask_all};
use support::{collections, eventually, has};

fn has_tools() -> bool {
    has(&["redis-cli", "redis-check-rdb", "redis-server", VALKEY], "the way back")
}

fn redis_cli(cluster: &TestCluster, node: SocketAddr) -> Finished {
    let line = format!("-h {} -p {} --rdb dump.rdb", node.ip(), node.port());
    run("redis-cli", cluster.cwd(), &Vec::from_iter(line.split_whitespace()))
}

/// A server that has loaded `dump.rdb`, which must have this header.
pub(super) fn loaded(cluster: &TestCluster, program: &str, header: &str) -> Original {
    let file = fs::read(cluster.cwd().join("dump.rdb")).unwrap();
    assert_eq!(String::from_utf8_lossy(&file[..9]), header);
    let options = format!("--sanitize-dump-payload yes --dir {}", cluster.cwd().display());
    let mut original = Original::start(program, &options).unwrap();
    eventually("the file is loaded", PATIENCE, || match original.redis.ask("DBSIZE") {
        reply if reply.starts_with(':') => Ok(()),
        reply => Err(reply),
    });
    original
}

#[test]
fn redis_and_valkey_load_all_types_from_each_source() {
    if !has_tools() {
        return;
    }
    let mut cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    let lines = "PEXPIRETIME list; PEXPIRETIME brief; HPEXPIRETIME brief FIELDS 1 f; \
                 XINFO GROUPS stream; XREVRANGE wide-stream + -";
    let wanted = [0, 15].map(|db| {
        play(&mut ours, &format!("SELECT {db}; SET only {db}; HSET brief f v gone v"));
        play(&mut ours, "HEXPIRE brief 9000 FIELDS 1 f; HPEXPIRE brief 1 FIELDS 1 gone");
        fill(&mut ours, true);
        play(&mut ours, "XGROUP CREATECONSUMER stream none idle");
        (db, describe(&mut ours), ask_all(&mut ours, lines))
    });
    let check = |cluster: &TestCluster, program, header| {
        let mut original = loaded(cluster, program, header);
        for (db, keys, replies) in &wanted {
            play(&mut original.redis, &format!("SELECT {db}"));
            assert_has(&mut original.redis, keys);
            assert!(ask_all(&mut original.redis, lines) == *replies, "{program}");
            assert!(original.redis.ask("XINFO CONSUMERS stream none").contains("inactive, :-1"));
        }
    };
    redis_cli(&cluster, cluster.lb_client()).expect(0);
    check(&cluster, "redis-server", "REDIS0012");
    cluster.store("config set rdb-format redis-7.0").expect(0);
    redis_cli(&cluster, cluster.lb_client()).expect(1).complains("has fields that expire");
    cluster.store("config set rdb-format valkey").expect(0);
    redis_cli(&cluster, cluster.client_address("srv-1")).expect(0);
    check(&cluster, VALKEY, "VALKEY080");
    cluster.store("backup dump.rdb --force --rdb redis").expect(0).complains("but not Valkey");
    check(&cluster, "redis-server", "REDIS0012");

    let keys: u64 = ours.ask("DBSIZE")[1..].parse().unwrap();
    cluster.store("backup a.backup").expect(0);
    cluster.stop("srv-1");
    for from in ["a.backup".into(), cluster.home().join("srv-1")] {
        let line = format!("backup dump.rdb --force --rdb valkey --from {}", from.display());
        cluster.store(&line).expect(0).complains(&format!("of {} items", 2 * keys));
        check(&cluster, VALKEY, "VALKEY080");
    }
    let backup = fs::read(cluster.cwd().join("a.backup")).unwrap();
    fs::write(cluster.cwd().join("a.backup"), &backup[..backup.len() - 1]).unwrap();
    cluster.store("backup no.rdb --rdb redis --from a.backup").expect(1).complains("a.backup");
    assert!(!cluster.cwd().join("no.rdb").exists());
}

#[test]
fn rdb_uses_the_oldest_version_that_can_hold_its_data() {
    if !has_tools() {
        return;
    }
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    for (lines, header) in [
        ("PING", "REDIS0009"),
        ("SET a 1 EX 9000; HSET b f v; ZADD c 1 m", "REDIS0009"),
        ("XADD s 1 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g ada STREAMS s >", "REDIS0009"),
        ("XADD s 2 f v; XDEL s 2", "REDIS0010"),
        ("XGROUP CREATECONSUMER s g bob", "REDIS0011"),
    ] {
        play(&mut ours, lines);
        redis_cli(&cluster, cluster.lb_client()).expect(0);
        for program in ["redis-server", VALKEY] {
            assert_eq!(loaded(&cluster, program, header).redis.ask("DBSIZE"), ours.ask("DBSIZE"));
        }
    }
    cluster.store("backup dump.rdb --force --rdb redis-7.0").expect(0).complains("from 7.0 on");
    run("redis-check-rdb", cluster.cwd(), &["dump.rdb"]).expect(0).says("4 keys read");
    assert_has(&mut loaded(&cluster, VALKEY, "REDIS0010").redis, &describe(&mut ours));

    collections::fill(&mut emptied(&cluster));
    redis_cli(&cluster, cluster.lb_client()).expect(0);
    collections::assert_copied(&mut ours, &mut loaded(&cluster, "redis-server", "REDIS0011").redis);
}

#[test]
fn a_file_of_functions_has_no_keys() {
    if !has_tools() {
        return;
    }
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    let code = "#!lua name=own\nredis.register_function('seven', function() return 7 end)";
    assert_eq!(ours.call(&["FUNCTION", "LOAD", code]), "own");
    ours.expect(&[
        ("SET a 1", "+OK"),
        ("REPLCONF rdb-filter-only keys", "-ERR Unsupported rdb-filter-only option: keys"),
    ]);
    let url = format!("redis://{}", cluster.lb_client());
    run("redis-cli", cluster.cwd(), &["-u", &url, "--functions-rdb", "dump.rdb"]).expect(0);
    let mut original = loaded(&cluster, "redis-server", "REDIS0010");
    original.redis.expect(&[("DBSIZE", ":0"), ("FCALL seven 0", ":7")]);
}

#[test]
fn rdb_requires_full_permissions_and_replicas_are_refused() {
    if !has_tools() {
        return;
    }
    let users = tempfile::NamedTempFile::new().unwrap();
    fs::write(&users, "admin:pw\nshop:pw:shop/:rw\nreader:pw::r\n").unwrap();
    let options = format!("--auth-file {}", users.path().display());
    let home = support::background::Background::new();
    home.store(&format!("up --servers 1 --ip {} {options}", home.lb.ip())).expect(0);
    for port in [home.lb.port(), 7001] {
        let fetch = |login: &str| {
            let line = format!("-h {} -p {port} --rdb dump.rdb {login}", home.lb.ip());
            run("redis-cli", home.cwd(), &Vec::from_iter(line.split_whitespace()))
        };
        fetch("").expect(1).complains("-NOAUTH");
        fetch("--user shop --pass pw").expect(1).complains("-NOPERM");
        fetch("--user reader --pass pw").expect(1).complains("-NOPERM");
        fetch("--user admin --pass pw").expect(0);
    }
    let mut client = Redis::open(home.lb).unwrap();
    assert!(ask_all(&mut client, "AUTH admin pw; MULTI; SYNC; EXEC").contains("-EXECABORT"));
    let replies = ask_all(&mut client, "REPLCONF listening-port 6379; SYNC");
    assert_eq!(replies.matches("feeds no replicas").count(), 2, "{replies}");
}

#[test]
fn rdb_is_a_complete_point_in_time_snapshot_or_the_client_fails() {
    if !has_tools() {
        return;
    }
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let mut ours = emptied(&cluster);
    // More than all buffers on the way hold.
    for key in 0..48 {
        play(&mut ours, &format!("SETRANGE {key} 999999 x"));
    }
    cluster.store("backup a.backup").expect(0);
    cluster.store("backup dump.rdb --rdb redis --from a.backup").expect(0);
    loaded(&cluster, VALKEY, "REDIS0009").redis.expect(&[("DBSIZE", ":48")]);

    let follower = cluster.running().into_iter().find(|name| *name != leader).unwrap();
    // Without `REPLCONF`, the length comes first.
    let mut socket = BufReader::new(TcpStream::connect(cluster.client_address(&follower)).unwrap());
    socket.get_ref().set_read_timeout(Some(PATIENCE)).unwrap();
    socket.get_ref().write_all(b"SET last 1\r\nSYNC\r\n").unwrap();
    let head = (&mut socket).lines().map(Result::unwrap).find(|line| line.starts_with('$'));
    let url = format!("redis://{}", cluster.lb_client());
    let mut doomed = command("redis-cli", cluster.cwd(), &["-u", &url, "--rdb", "-"]);
    let mut doomed = doomed.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    doomed.stdout.as_mut().unwrap().read_exact(&mut [0; 9]).unwrap();

    play(&mut ours, "FLUSHALL; SET later 1");
    cluster.kill9(&leader);
    let mut file = Vec::new();
    socket.read_to_end(&mut file).unwrap();
    assert_eq!(head, Some(format!("${}", file.len())));
    fs::write(cluster.cwd().join("dump.rdb"), file).unwrap();
    let mut valkey = loaded(&cluster, VALKEY, "REDIS0009");
    valkey.redis.expect(&[("DBSIZE", ":49"), ("MGET last later", "[1, nil]")]);
    redis_cli(&cluster, cluster.lb_client()).expect(0);
    loaded(&cluster, VALKEY, "REDIS0009").redis.expect(&[("KEYS *", "[later]")]);

    for name in cluster.running() {
        cluster.kill9(&name);
    }
    assert_eq!(doomed.wait_with_output().unwrap().status.code(), Some(1));
}

#[test]
fn large_values_survive_payloads_log_shipping_backup_and_rdb() {
    let Some(mut valkey) = Original::start(VALKEY, "") else { return };
    let place = tempfile::tempdir().unwrap();
    let place = place.path().display();
    let mut cluster = TestCluster::start_nodes(1, "", &format!("--keep-log --backup-to {place}"));
    let mut ours = emptied(&cluster);
    let large = "0123456789a".repeat(900_000);
    let cases = [
        ("a", "SET a _", "GET a"),
        ("b", "RPUSH b x _ y", "LRANGE b 0 -1"),
        ("c", "XADD c 1 f _", "XRANGE c - +"),
    ];
    let wanted = cases.map(|(key, write, read)| {
        let theirs = &mut valkey.redis;
        ask_with(theirs, write, large.as_bytes());
        let wanted = theirs.ask(read);
        let restore = format!("RESTORE {key} 0 _ REPLACE");
        assert_eq!(ask_with(&mut ours, &restore, &bulk(theirs, &["DUMP", key])), "+OK");
        assert_eq!(ask_with(theirs, &restore, &bulk(&mut ours, &["DUMP", key])), "+OK");
        assert!(wanted.len() >= large.len() && theirs.ask(read) == wanted, "{read}");
        (read, wanted)
    });
    cluster.stop("srv-1");
    // Without backups, all must come from the log.
    let files = fs::read_dir(place.to_string()).unwrap().map(|file| file.unwrap().path());
    for backup in files.filter(|path| path.extension() == Some("backup".as_ref())) {
        fs::remove_file(backup).unwrap();
    }
    cluster.store(&format!("restore --from {place} --dir new")).expect(0);
    cluster.store("backup a.backup --from new/srv-1").expect(0);
    cluster.store("backup dump.rdb --rdb valkey --from a.backup").expect(0);
    let mut valkey = loaded(&cluster, VALKEY, "REDIS0009");
    for (read, wanted) in wanted {
        assert!(valkey.redis.ask(read) == wanted, "{read}");
    }
}
