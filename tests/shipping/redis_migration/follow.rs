//! Tests `store migrate --follow` against real servers.

use std::io::{Read, Write, copy};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use nix::sys::signal::Signal;

use super::payloads::{ask_with, bulk};
use super::{Original, VALKEY, assert_has, describe, emptied, fill, migrate, play, redis_server};
use support::cluster::{PATIENCE, TestCluster};
use support::following::Following;
use support::process::signal;
use support::resp::Redis;
use support::stock::REDIS_8;
use support::{collections, eventually};

#[track_caller]
pub(super) fn wait_for(redis: &mut Redis, line: &str, wanted: &str) {
    eventually(line, PATIENCE, || match redis.ask(line) {
        reply if reply == wanted => Ok(()),
        reply => Err(reply),
    });
}

fn knows(redis: &mut Redis, name: &str) -> bool {
    redis.call(&["COMMAND", "INFO", name]) != "[nil]"
}

/// Commands that a server rewrites for its replicas, by a command that it needs for them.
const WRITES: [(&str, &str); 11] = [
    (
        "set",
        "SET a 1 EX 900; SETEX b 900 1; SET a 2 XX KEEPTTL GET; INCRBYFLOAT a 0.1; GETEX b PERSIST;
         EXPIRE set 900; RENAME set renamed; SPOP large-set 7; BLMOVE list moved LEFT RIGHT 0;
         ZPOPMIN large-zset; XADD stream MAXLEN ~ 20 LIMIT 500 * limit 1; XTRIM wide-stream MINID ~ 9;
         XREADGROUP GROUP all eve COUNT 2 STREAMS stream >; GEOADD places 13.4 52.5 a; MOVE b 2;
         COPY a a DB 2; PUBLISH news x; SET gone 1 PX 1; SELECT 2; PFADD counted a; PFCOUNT counted;
         SELECT 0",
    ),
    ("hexpire", "HPEXPIREAT hash 4000000000250 NX FIELDS 2 0 12; HINCRBY hash 12 1"),
    (
        "hsetex",
        "HSETEX hash FNX PXAT 4000000000250 FIELDS 2 x 1 y 2; HSETEX hash KEEPTTL FIELDS 2 x 5 z 6;
         HINCRBYFLOAT hash y 0.5; HGETDEL hash FIELDS 1 13; HGETEX hash PERSIST FIELDS 1 0",
    ),
    ("msetex", "MSETEX 2 m 1 n 2 NX EX 900; SET m 3 IFEQ 1"),
    ("delex", "SET m 4 IFNE 1 EX 900; DELEX n IFEQ 2; SET o 1 IFDNE 0000000000000000; DELEX o"),
    (
        "xackdel",
        "XADD q 1 a b; XADD q 2 a b; XADD q 3 a b; XADD q 4 a b; XADD q 5 a b; XGROUP CREATE q g 0;
         XREADGROUP GROUP g c STREAMS q >; XACKDEL q g ACKED IDS 1 2; XDELEX q DELREF IDS 1 3;
         XACK q g 4; XTRIM q ACKED MAXLEN ~ 0 LIMIT 500; XADD q DELREF MAXLEN 2 6 a b",
    ),
    (
        "lmovem",
        "RPUSH l a b c d e f g h; LMOVEM l k LEFT LEFT COUNT 3 BULK; LMOVEM l k RIGHT LEFT EXACTLY 2 OBO;
         EXPIRE l 900; BLMOVEM l l RIGHT RIGHT 0 COUNT 9 OBO; HIMPORT PREPARE f b a; HIMPORT SET t f 1 2",
    ),
    (
        "zmove",
        "ZADD y 0.1 a 2 b 3 c 4 d 5 e inf f; ZMOVE y z MAX; BZMOVE y z MIN 0 COUNT 2; ZADD y 7 a;
         ZMOVE y z BYSCORE (3 9 COUNT 1; ZMOVEMEMBER y z NX MEMBERS 2 a c;
         SADDEX u MNX MEMBERS 2 a b",
    ),
    ("phset", "SET p 1; COPY p p DB 2; SET p 2 EX 900; MOVE p 2 REPLACE; SET r 1 IFNE 2; INCREX r"),
    ("blmovem", "RPUSH j a b c; LMOVEM j i RIGHT RIGHT COUNT 2 BULK; LMOVEM j i LEFT RIGHT"),
    ("swapdb", "SWAPDB 0 1; SET swapped 1; SWAPDB 5 6"),
];

#[test]
fn renamed_commands_are_followed() {
    let Some(mut original) = Original::start(&redis_server(), "--rename-command SET put") else {
        return;
    };
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    let from = format!("{} --rename-command SET put", original.url());
    let _following = Following::start(&cluster, &from);
    play(&mut original.redis, "put a 1");
    wait_for(&mut ours, "GET a", "1");
}

#[test]
fn unsupported_keys_end_the_following_unless_they_are_skipped() {
    let Some(mut original) = Original::start(REDIS_8, "") else { return };
    let cluster = TestCluster::start(1);
    let url = original.url();
    let theirs = &mut original.redis;
    emptied(&cluster);
    let following = Following::start(&cluster, &url);
    play(theirs, "ARSET early 0 a; SET plain 1");
    following.ends(1, &["`early` in database 0: the Redis has run ARSET", "--skip-unsupported"]);
    emptied(&cluster);
    migrate(&cluster, &format!("{url} --follow")).expect(1).says("1 of type array");

    let mut ours = emptied(&cluster);
    let mut following = Following::start(&cluster, &format!("{url} --skip-unsupported"));
    play(
        theirs,
        "ARSET late 0 a; SET old 1; RENAME early old; ARSET again 0 a; SET again 2; ARSET gone 0 a;
         ARDEL gone 0; EXPIRE late 900; COPY late late DB 1; SET last 3",
    );
    wait_for(&mut ours, "MGET plain old again last", "[1, nil, 2, 3]");
    following.press_enter();
    following.ends(0, &["Left out: the key `old` in database 0: this store lacks the type array"]);
}

#[test]
fn the_snapshot_and_all_later_writes_arrive() {
    let cluster = TestCluster::start(1);
    for (program, is_diskless) in [(&*redis_server(), "no"), (VALKEY, "yes"), (REDIS_8, "yes")] {
        let options = format!("--repl-diskless-sync {is_diskless}");
        let Some(mut original) = Original::start(program, &options) else { return };
        let url = original.url();
        let theirs = &mut original.redis;
        let mut ours = emptied(&cluster);
        let fields_expire = knows(theirs, "hexpire");
        fill(theirs, fields_expire);
        play(theirs, "SELECT 5");
        collections::fill(theirs);
        let mut following = Following::start(&cluster, &url);
        play(theirs, "SELECT 1");
        fill(theirs, fields_expire);
        play(theirs, "SELECT 0");
        for (needed, lines) in WRITES {
            if knows(theirs, needed) {
                play(theirs, lines);
            }
        }
        let payload = bulk(theirs, &["DUMP", "hash"]);
        assert_eq!(ask_with(theirs, "RESTORE restored 900000 _", &payload), "+OK");
        following.press_enter();
        following.ends(0, &["Both sides have the same", "Switch now"]);
        for select in ["SELECT 0", "SELECT 1"] {
            play(theirs, select);
            play(&mut ours, select);
            assert_has(&mut ours, &describe(theirs));
        }
    }
}

#[test]
fn writes_count_once_through_failovers_and_broken_links() {
    let options = "--repl-backlog-size 64mb --repl-diskless-sync yes";
    let Some(mut original) = Original::start(&redis_server(), options) else { return };
    let mut cluster = TestCluster::start(3);
    let leader = cluster.wait_for_leader(PATIENCE);
    let mut ours = emptied(&cluster);
    let mut writer = Redis::open(original.address()).unwrap();
    let (stop, stopped) = mpsc::channel::<()>();
    let writing = std::thread::spawn(move || {
        play(&mut writer, "SELECT 3");
        while stopped.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
            play(&mut writer, "MULTI; INCR a; RPUSH list x; INCR b; EXEC");
        }
        writer
    });
    let mut following = Following::start(&cluster, &(original.url() + "/3"));
    play(&mut original.redis, "SET elsewhere 1");
    play(&mut ours, "SELECT 3");
    let mut seen = 0;
    let mut wait_for_more = || {
        seen = eventually("more writes arrive", PATIENCE, || {
            let reply = ours.ask("MGET a b");
            let both =
                reply.strip_prefix('[').and_then(|it| it.trim_end_matches(']').split_once(", "));
            let (a, b) = both.ok_or(&reply)?;
            assert_eq!(a, b, "a part of a MULTI is visible");
            a.parse::<u64>().ok().filter(|count| *count > seen + 20).ok_or(reply)
        });
    };
    wait_for_more();
    cluster.kill9(&leader);
    for _ in 0..3 {
        play(&mut original.redis, "CLIENT KILL TYPE replica");
        following.said.wait_for("no write is missing");
        wait_for_more();
    }
    following.press_enter();
    following.said.wait_for("still write");
    drop(stop);
    let mut writer = writing.join().unwrap();
    signal(following.child.id(), Signal::SIGUSR1);
    following.ends(0, &["the same 3 items"]);
    assert_has(&mut ours, &describe(&mut writer));
    ours.expect(&[("SELECT 0", "+OK"), ("EXISTS elsewhere", ":0")]);
}

/// A relay that breaks each resumed link after a few hundred bytes, at another place each time.
fn brittle_relay(to: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let relay = move |mut near: TcpStream, most: usize| {
        let mut far = TcpStream::connect(to)?;
        let mut requests = near.try_clone()?;
        let mut onward = far.try_clone()?;
        std::thread::spawn(move || copy(&mut requests, &mut onward));
        let mut buffer = [0; 64];
        let mut left = usize::MAX;
        while let count @ 1.. = far.read(&mut buffer[..left.min(64)])? {
            near.write_all(&buffer[..count])?;
            left = if buffer.starts_with(b"+CONTINUE") { most } else { left - count };
            if left == 0 {
                break;
            }
        }
        near.shutdown(Shutdown::Write)
    };
    std::thread::spawn(move || {
        for (near, most) in listener.incoming().flatten().zip((200..).step_by(7)) {
            std::thread::spawn(move || relay(near, most));
        }
    });
    address
}

#[test]
fn a_link_may_break_within_a_transaction() {
    let Some(mut original) = Original::start(&redis_server(), "") else { return };
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    let url = format!("redis://{}", brittle_relay(original.address()));
    let mut following = Following::start(&cluster, &url);
    play(&mut original.redis, "CLIENT KILL TYPE replica");
    for _ in 0..25 {
        play(&mut original.redis, "MULTI; INCR a; SELECT 1; INCR a; SELECT 0; INCR b; EXEC");
    }
    (0..10).for_each(|_| drop(following.said.wait_for("no write is missing")));
    following.press_enter();
    following.ends(0, &["the same 3 items"]);
    ours.expect(&[("MGET a b", "[25, 25]"), ("SELECT 1", "+OK"), ("GET a", "25")]);
}

#[test]
fn late_ttl_renewal_applies_and_a_lost_backlog_restarts_the_copy() {
    let Some(mut original) = Original::start(&redis_server(), "--repl-backlog-size 16kb") else {
        return;
    };
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    let mut following = Following::start(&cluster, &(original.url() + " --compare-for 1m"));
    let theirs = &mut original.redis;
    following.frozen(|| {
        play(theirs, "MULTI; SET lock mine PX 300; SET clock 1 PX 400; PEXPIRE lock 900000; EXEC");
        wait_for(theirs, "EXISTS clock", ":0");
        play(theirs, "SET old 1");
    });
    wait_for(&mut ours, "MGET lock clock old", "[mine, nil, 1]");
    following.frozen(|| {
        play(theirs, "CLIENT KILL TYPE replica; DEL old");
        (0..40).for_each(|_| play(theirs, &format!("SET filler {}", "x".repeat(9000))));
    });
    following.press_enter();
    following.ends(0, &["copied again", "the same 2 items"]);
    assert_has(&mut ours, &describe(theirs));
}

#[test]
fn inexact_copy_fails_and_resumes_expiry() {
    let Some(mut original) = Original::start(&redis_server(), "--databases 257") else { return };
    let cluster = TestCluster::start_with(1, "-I 1500k");
    let url = original.url();
    play(&mut original.redis, "SET a 1 EX 900; RPUSH b 1 2; SET c 1; SET d 1");
    let fails = |texts: &[&str], cause: &mut dyn FnMut(&mut Following, &mut Redis)| {
        let mut ours = emptied(&cluster);
        let mut following = Following::start(&cluster, &url);
        cause(&mut following, &mut ours);
        following.ends(1, &[texts, &["do not switch"]].concat());
        assert!((1..=900).contains(&ours.ask("TTL a")[1..].parse::<i64>().unwrap()));
    };
    let differences =
        ["`b` in database 0 has a different value", "is missing", "TTL", "7 has 1 keys"];
    fails(&differences, &mut |following, ours| {
        play(ours, "LMOVE b b LEFT RIGHT; MOVE c 7; EXPIRE d 900");
        following.press_enter();
    });
    for end in [Signal::SIGINT, Signal::SIGHUP] {
        fails(&["stopped", end.as_str()], &mut |following, _| signal(following.child.id(), end));
    }
    fails(&["SWAPDB"], &mut |_, _| play(&mut original.redis, "SWAPDB 1 256"));
    fails(&["SETRANGE `c` in database 0", "max-item-size"], &mut |_, _| {
        play(&mut original.redis, "SETRANGE c 2000000 x");
    });
}

#[test]
fn stalled_migration_is_reported_and_cannot_resume_after_repair() {
    let Some(mut original) = Original::start("redis-server", "") else { return };
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    play(&mut original.redis, "SET lock 1 EX 900; HSET hash f v; HEXPIRE hash 900 FIELDS 1 f");
    let store = |line| cluster.store(&format!("{line} --lb {}", cluster.lb_client()));
    let wait_for_finding = |is_wanted| {
        eventually("the finding comes or goes", PATIENCE, || {
            let status = store("status --json").out;
            if status.contains("move-unfinished") == is_wanted { Ok(()) } else { Err(status) }
        });
    };
    let mut are_held = || {
        ["TTL lock", "HTTL hash FIELDS 1 f"]
            .map(|line| ours.ask(line).trim_matches(['[', ':', ']']).parse::<u64>().unwrap() > 900)
    };
    let following = Following::start(&cluster, &original.url());
    store("migrate --repair").expect(1).complains("still runs");
    assert_eq!(are_held(), [true; 2]);
    wait_for_finding(false);
    following.frozen(|| {
        wait_for_finding(true);
        store("migrate --repair").expect(0);
        assert_eq!(are_held(), [false; 2]);
        wait_for_finding(false);
        play(&mut original.redis, "DEL lock");
    });
    following.ends(1, &["has taken database 0"]);
    assert_eq!(are_held(), [false; 2]);
    migrate(&cluster, &original.url()).expect(1).says("1 keys of an earlier copy, such as `lock`");
}

#[test]
fn field_expirations_do_not_count_as_writes() {
    const FILL: &str = "for n = 1, 2000 do
        redis.call('hset', 'hash', n, string.rep('v', 400))
        redis.call('hpexpire', 'hash', 3 * n, 'fields', 1, n)
    end";
    let Some(mut original) = Original::start("redis-server", "--hz 500") else { return };
    let cluster = TestCluster::start(1);
    let mut ours = emptied(&cluster);
    play(&mut original.redis, "HSET hash lasting v");
    assert_eq!(original.redis.call(&["EVAL", FILL, "0"]), "nil");
    let mut following = Following::start(&cluster, &original.url());
    following.press_enter();
    following.ends(0, &["the same 1 items"]);
    ours.expect(&[("HMGET hash 1 lasting", "[nil, v]")]);
    migrate(&cluster, &original.url()).expect(0);
}

#[test]
fn values_beyond_the_item_size_are_copied_by_every_method() {
    let Some(mut original) = Original::start(&redis_server(), "") else { return };
    let cluster = TestCluster::start(1);
    collections::fill_large(&mut original.redis);
    play(&mut original.redis, "SAVE");
    for from in [original.url(), original.folder.path().join("dump.rdb").display().to_string()] {
        let mut ours = emptied(&cluster);
        migrate(&cluster, &format!("{from} --check")).expect(0).says("5 items");
        migrate(&cluster, &from).expect(0).says("5 items stored");
        collections::assert_large(&mut ours);
    }
    let mut ours = emptied(&cluster);
    let mut following = Following::start(&cluster, &original.url());
    play(&mut original.redis, "SELECT 1");
    collections::fill_large(&mut original.redis);
    following.press_enter();
    following.ends(0, &["the same 10 items"]);
    for select in ["SELECT 0", "SELECT 1"] {
        play(&mut ours, select);
        collections::assert_large(&mut ours);
    }
}
