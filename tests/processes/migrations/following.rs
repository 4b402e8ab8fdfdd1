//! Tests `store migrate --follow` from a Redis Cluster, into shards, and both at once.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::os::folder_lock::holder;
use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::PATIENCE;
use support::following::Following;
use support::process::signal;
use support::stock::{REDIS_8, Stock, VALKEY};
use support::{Stop, eventually};

use super::clusters::{
    Client, KEY_OF_PRIMARY, PASSWORD, Target, library, log_in, redis_cluster, url_of,
};
use super::play;

const COUNTERS: usize = 40;

/// A script that Redis replicates as a transaction.
const COUNT: &str = "redis.call('rpush', KEYS[2], redis.call('incr', KEYS[1]))";

/// Increments all counters in rounds, from before `work` begins until it ends. Returns its result
/// and the number of rounds.
fn with_writer<T>(node: SocketAddr, work: impl FnOnce() -> T) -> (T, usize) {
    let has_ended = AtomicBool::new(false);
    let mut client = Client::new(node);
    let mut round = move || {
        for number in 0..COUNTERS {
            let [counter, log] = ["counter", "log"].map(|name| format!("{name}:{{{number}}}"));
            assert_eq!(client.call(&["EVAL", COUNT, "2", &counter, &log]), "nil");
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    round();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut rounds = 1;
            while !has_ended.load(Ordering::Relaxed) {
                round();
                rounds += 1;
            }
            rounds
        });
        let stop = Stop(&has_ended);
        let result = work();
        drop(stop);
        (result, writer.join().unwrap())
    })
}

/// Checks that each increment of [`with_writer`] has taken effect exactly once.
#[track_caller]
fn assert_counted(target: &Target, rounds: usize) {
    let mut ours = target.client();
    for number in 0..COUNTERS {
        assert_eq!(ours.ask(&format!("GET counter:{{{number}}}")), rounds.to_string());
        assert_eq!(ours.ask(&format!("LLEN log:{{{number}}}")), format!(":{rounds}"));
    }
}

/// Gives each primary a key with a TTL.
fn set_expiring_keys(theirs: &mut Client) {
    for key in KEY_OF_PRIMARY {
        theirs.play(&format!("SET {key} 1 EXAT 4102444800"));
    }
}

fn has_original_ttls(target: &Target) -> [bool; 3] {
    KEY_OF_PRIMARY.map(|key| target.client().ask(&format!("EXPIRETIME {key}")) == ":4102444800")
}

#[track_caller]
fn switch(mut following: Following) {
    following.press_enter();
    following.ends(0, &["Both sides have the same", "Switch now"]);
}

/// Follows the source with these `primaries` under writes, switches, and checks the result.
fn assert_is_followed(primaries: &[SocketAddr], target: &Target) {
    let seed = *primaries.last().unwrap();
    let migrate =
        |options| target.home.store(&format!("migrate --from {} {options}", url_of(seed)));
    let load = |name| {
        for primary in primaries {
            assert_eq!(log_in(*primary).call(&["FUNCTION", "LOAD", &library(name)]), name);
        }
    };
    let mut theirs = Client::new(seed);
    set_expiring_keys(&mut theirs);
    load("early");
    load("deleted");

    // A key on any shard is protected.
    target.client().play("SET a mine");
    migrate("--follow").expect(1).complains("needs it empty");
    migrate("--follow --check").expect(1).says("needs it empty");
    assert_eq!(target.client().ask("GETDEL a"), "mine");
    migrate("--follow --check").expect(0);

    let (following, rounds) = with_writer(seed, || {
        let mut following = target.follow(seed);
        assert_eq!(has_original_ttls(target), [false; 3]);
        load("late");
        primaries.iter().for_each(|it| play(&mut log_in(*it), "FUNCTION DELETE deleted"));
        theirs.play(
            "HSET hash f 1; HPEXPIREAT hash 4102444800000 FIELDS 1 f; HINCRBYFLOAT hash f 1;
             SET gone 1 PX 1; SADD {s}1 x y; SMOVE {s}1 {s}2 x; XADD stream 1 f v",
        );
        following.press_enter();
        following.said.wait_for("still write");
        following
    });
    switch(following);
    assert_counted(target, rounds);
    assert_eq!(has_original_ttls(target), [true; 3]);
    let mut ours = target.client();
    assert_eq!(ours.ask("HPEXPIRETIME hash FIELDS 1 f"), "[:4102444800000]");
    for (name, reply) in [("early", ":7"), ("late", ":7"), ("deleted", "-ERR Function not found")] {
        assert_eq!(target.ask_each(&format!("FCALL {name} 0")), vec![reply; target.shards.len()]);
    }

    // A later copy does not undo what the applications have written since the switch.
    ours.play("SET a mine");
    migrate("").expect(1).complains("would be replaced, such as `a`");
    assert_eq!(ours.ask("GET a"), "mine");
}

#[test]
fn follow_copies_a_valkey_cluster_into_shards() {
    let Some(source) = redis_cluster(VALKEY) else { return };
    assert_is_followed(&source.addresses, &Target::start(2, 1));
}

#[test]
fn follow_copies_a_redis_cluster_into_one_cluster() {
    let Some(source) = redis_cluster("redis-server") else { return };
    assert_is_followed(&source.addresses, &Target::start(1, 1));
}

#[test]
fn follow_divides_the_writes_of_one_server_among_shards() {
    let options = ["--requirepass", PASSWORD, "--repl-diskless-sync-delay", "0"];
    let Some(source) = Stock::start_redis(&options) else { return };
    let target = Target::start(2, 1);
    assert_is_followed(&[source.address], &target);

    target.flush();
    target.ask_each("FUNCTION FLUSH");
    let following = target.follow(source.address);
    let mut theirs = log_in(source.address);
    play(
        &mut theirs,
        "FLUSHALL; MSET a 1 b 2 c 3 d 4; DEL c d; MULTI; INCR a; INCR b; EXEC; RENAME b c",
    );
    target.client().await_reply("GET c", "3");
    target.client().await_reply("GET a", "2");
    assert_eq!(target.ask_each("DBSIZE"), [":1", ":1"]);
    play(&mut theirs, "RENAME a b");
    following
        .ends(1, &["RENAME on `a` and `b`, which belong to different shards", "do not switch"]);
}

#[test]
fn follow_sends_each_whole_database_to_its_shard() {
    let options = ["--requirepass", PASSWORD, "--repl-diskless-sync-delay", "0"];
    let Some(source) = Stock::start_redis(&options) else { return };
    let target = Target::start(2, 1);
    for (db, shard) in [(1, 1), (2, 2), (3, 2)] {
        target.home.store(&format!("shards move --database {db} --to {shard}")).expect(0);
    }
    let mut theirs = log_in(source.address);
    play(&mut theirs, "MSET a 0 b 0; SELECT 1; MSET a 1 b 1; SELECT 2; SET a 2 EX 9000; SET b 2");
    let following = target.follow(source.address);
    play(&mut theirs, "RENAME b c; MOVE c 3; SWAPDB 2 3; SELECT 1; FLUSHDB; RPUSH jobs x");
    switch(following);
    let mut ours = log_in(target.shards[0]);
    ours.expect(&[("SELECT 1", "+OK"), ("KEYS *", "[jobs]"), ("SELECT 2", "+OK")]);
    ours.expect(&[("KEYS *", "[c]"), ("SELECT 3", "+OK"), ("KEYS *", "[a]")]);
    assert!((8000..=9000).contains(&ours.ask("TTL a")[1..].parse::<u64>().unwrap()));
    assert_eq!(target.ask_each("DBSIZE"), [":1", ":1"]);

    target.flush();
    let following = target.follow(source.address);
    play(&mut theirs, "SWAPDB 1 2");
    following.ends(1, &["SWAPDB on the databases 1 and 2", "do not switch"]);
}

#[test]
fn flush_or_new_snapshot_of_one_primary_replaces_only_its_keys() {
    let Some(source) = redis_cluster(REDIS_8) else { return };
    let target = Target::start(2, 1);
    let seed = source.addresses[0];
    let mut theirs = Client::new(seed);
    let mut ours = target.client();
    set_expiring_keys(&mut theirs);
    theirs.play("ARSET {c}cells 0 x; ARSET g 0 x; ARSET {b}cells 0 x; ARSET f 0 x");
    let options = format!("--from {} --skip-unsupported", url_of(seed));
    let mut following = Following::start_in(target.home.cwd(), &options);
    with_writer(seed, || {});

    // The second primary shares both shards with another primary.
    let mut second = source.connect(source.addresses[1]);
    play(&mut second, "FLUSHALL; SET {c}after 1");
    ours.await_reply("GET {c}after", "1");
    assert_eq!(KEY_OF_PRIMARY.map(|key| ours.ask(&format!("GET {key}"))), ["1", "nil", "1"]);

    following.frozen(|| {
        play(&mut second, "CONFIG SET repl-backlog-size 16kb; CLIENT KILL TYPE replica");
        play(&mut second, "DEL {c}after");
        (0..40).for_each(|_| play(&mut second, &format!("SET c {}", "x".repeat(9000))));
    });
    following.press_enter();
    following.ends(0, &["copied again", "Left out: 2 keys", "Switch now"]);
    assert_eq!([ours.ask("EXISTS {c}after"), ours.ask("STRLEN c")], [":0", ":9000"]);
    for number in 0..COUNTERS {
        let get = format!("GET counter:{{{number}}}");
        assert_eq!(ours.ask(&get), theirs.ask(&get));
    }
}

#[test]
fn writes_count_once_through_a_failover_of_a_shard() {
    let Some(source) = redis_cluster(VALKEY) else { return };
    let seed = source.addresses[0];
    let target = Target::start(2, 3);
    let (following, rounds) = with_writer(seed, || {
        let following = target.follow(seed);
        let status = target.home.store(&format!("status --json --lb {}", target.shards[1])).out;
        let status: Value = serde_json::from_str(&status).unwrap();
        let leader = target.home.home().join("shard-2").join(status["leader"].as_str().unwrap());
        signal(holder(&leader).unwrap(), Signal::SIGKILL);
        Client::new(seed).play("SET a later");
        target.client().await_reply("GET a", "later");
        following
    });
    switch(following);
    assert_counted(&target, rounds);
}

#[test]
fn writes_count_once_through_failovers_of_the_source() {
    let Some(mut source) = redis_cluster(VALKEY) else { return };
    let [seed, primary] = [source.addresses[0], source.addresses[1]];
    let replica = source.add_replica(primary);
    let target = Target::start(2, 1);
    let mut ours = target.client();

    // A planned failover loses no write, so the feed continues where it was.
    let (following, rounds) = with_writer(seed, || {
        let following = target.follow(replica);
        play(&mut source.connect(replica), "CLUSTER FAILOVER");
        following.said.wait_for(&format!("failed over. Following {replica}"));
        following.said.wait_for("no write is missing");
        following
    });

    // The new primary crashes after a write that only the follower has received. The source has
    // lost that write, so the copy must lose it too.
    let mut current = source.connect(replica);
    source.await_reply(primary, "INFO replication", "master_link_status:up");
    play(&mut current, "SET {c}kept 1");
    let offset = current.ask("ROLE").split(", ").nth(1).unwrap().to_owned();
    let offset: u64 = offset[1..].parse().unwrap();
    eventually("the replica has all writes", PATIENCE, || {
        let role = source.connect(primary).ask("ROLE");
        let applied = role.trim_end_matches(']').rsplit(':').next().unwrap().parse::<u64>();
        applied.is_ok_and(|applied| applied >= offset).ok_or(role)
    });
    let mut cut_off = source.connect(primary);
    play(&mut cut_off, "CONFIG SET masterauth wrong; CLIENT KILL TYPE master");
    play(&mut current, "SET {c}lost 1");
    ours.await_reply("GET {c}lost", "1");
    source.kill(replica);
    play(&mut cut_off, "CLUSTER FAILOVER TAKEOVER");
    following.said.wait_for(&format!("failed over. Following {primary}"));
    following.said.wait_for("copied again");
    switch(following);
    assert_counted(&target, rounds);
    assert_eq!(ours.ask("MGET {c}kept {c}lost"), "[1, nil]");
}

#[test]
fn resharding_of_the_source_fails_the_migration() {
    let Some(source) = redis_cluster(VALKEY) else { return };
    let target = Target::start(2, 1);
    let [first, second] = [source.addresses[0], source.addresses[1]];
    set_expiring_keys(&mut Client::new(first));
    let slot = model::shards::slot_of(b"b");
    let move_slot = |from: SocketAddr, to: SocketAddr| {
        let [from_id, to_id] = [from, to].map(|node| source.id_of(node));
        let [mut giver, mut taker] = [from, to].map(|node| source.connect(node));
        play(&mut taker, &format!("CLUSTER SETSLOT {slot} IMPORTING {from_id}"));
        play(&mut giver, &format!("CLUSTER SETSLOT {slot} MIGRATING {to_id}"));
        play(&mut giver, &format!("MIGRATE {} {} b 0 60000 AUTH {PASSWORD}", to.ip(), to.port()));
        for node in [&mut taker, &mut giver] {
            play(node, &format!("CLUSTER SETSLOT {slot} NODE {to_id}"));
        }
    };

    // The slot is back before the command can look at the cluster's nodes again.
    let following = target.follow(first);
    following.frozen(|| {
        move_slot(first, second);
        move_slot(second, first);
    });
    following.ends(1, &["the Redis Cluster is moving slots", "do not switch"]);
    assert_eq!(has_original_ttls(&target)[1..], [true; 2]);
}

#[test]
fn slot_that_changes_its_owner_without_any_write_fails_the_migration() {
    let Some(source) = redis_cluster("redis-server") else { return };
    let target = Target::start(1, 1);
    let [first, second] = [source.addresses[0], source.addresses[1]];
    let following = target.follow(first);
    play(&mut source.connect(first), &format!("CLUSTER SETSLOT 0 NODE {}", source.id_of(second)));
    following.ends(1, &[&format!("moving slots to or from {first}"), "do not switch"]);
}

#[test]
fn difference_or_slot_move_at_the_shards_fails_the_migration() {
    let Some(source) = redis_cluster(VALKEY) else { return };
    let mut target = Target::start(2, 1);
    let seed = source.addresses[0];
    set_expiring_keys(&mut Client::new(seed));

    let mut following = target.follow(seed);
    target.client().play("APPEND a x; APPEND b x; SET extra 1");
    following.press_enter();
    let differences = ["`a` in database 0 has a diff", "`b` in database 0 has a diff", "4 keys"];
    following.ends(1, &differences);
    assert_eq!(has_original_ttls(&target), [true; 3]);

    // The key `a` moves to a shard that the command does not know, so only a repair reaches it.
    target.flush();
    let following = target.follow(seed);
    following.frozen(|| target.add_shard());
    following.ends(1, &["slots are moving", "do not switch", "store migrate --repair"]);
    assert!(!has_original_ttls(&target)[2]);
    target.home.store("migrate --repair").expect(0);
    assert_eq!(has_original_ttls(&target), [true; 3]);

    // Each shard now has a part of the slots of several primaries.
    target.flush();
    switch(target.follow(seed));
    assert_eq!(has_original_ttls(&target), [true; 3]);
}
