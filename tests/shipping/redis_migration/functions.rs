//! Tests function libraries with each method of importing data into a cluster and exporting it.

use super::follow::wait_for;
use super::payloads::{ask_with, bulk};
use super::way_back::loaded;
use super::{Original, VALKEY, emptied, migrate, play};
use support::cluster::TestCluster;
use support::following::Following;
use support::resp::Redis;

const NOT_FOUND: &str = "-ERR Function not found";

/// Loads a library with one function. Its comment makes a real server compress it.
fn load(redis: &mut Redis, library: &str, function: &str, result: u8) {
    let code = format!(
        "#!lua name={library}\nredis.register_function('{function}', function() return {result} end){}",
        "-".repeat(200)
    );
    assert_eq!(redis.call(&["FUNCTION", "LOAD", "REPLACE", &code]), library);
}

#[test]
fn copies_payloads_and_files_have_the_libraries() {
    let cluster = TestCluster::start(1);
    for program in ["redis-server", VALKEY] {
        let Some(mut original) = Original::start(program, "") else { return };
        let url = original.url();
        let limited = format!("redis://reader:pw@{}", original.address());
        let theirs = &mut original.redis;
        let mut ours = emptied(&cluster);
        play(&mut ours, "FUNCTION FLUSH");
        load(theirs, "b", "f", 1);
        play(theirs, "SET k v; FCALL f 0; ACL SETUSER reader on >pw ~* +@all -function");
        migrate(&cluster, &format!("{url} --check")).expect(0);
        migrate(&cluster, &limited).expect(1).says("allow the user +function|dump");
        ours.expect(&[("FCALL f 0", NOT_FOUND)]);
        migrate(&cluster, &url).expect(0).says("1 libraries of functions loaded");

        load(theirs, "b", "g", 2);
        migrate(&cluster, &format!("{url} --keep")).expect(0);
        ours.expect(&[("FCALL f 0", ":1")]);
        load(theirs, "a", "f", 3);
        migrate(&cluster, &url).expect(0);
        let both = [("FCALL f 0", ":3"), ("FCALL g 0", ":2")];
        ours.expect(&both);

        let dumps = [&mut ours, &mut *theirs].map(|side| bulk(side, &["FUNCTION", "DUMP"]));
        for (side, dump) in [theirs, &mut ours].into_iter().zip(dumps) {
            load(side, "a", "h", 4);
            load(side, "c", "f", 5);
            assert!(ask_with(side, "FUNCTION RESTORE _", &dump).starts_with("-ERR Library "));
            let refusal = ask_with(side, "FUNCTION RESTORE _ REPLACE", &dump);
            assert_eq!([refusal, side.ask("FCALL h 0")], ["-ERR Function f already exists", ":4"]);
            assert_eq!(ask_with(side, "FUNCTION RESTORE _ FLUSH", &dump), "+OK");
            side.expect(&both);
        }
        cluster.store("backup dump.rdb --force --rdb redis").expect(0);
        loaded(&cluster, program, "REDIS0010").redis.expect(&both);
    }
}

#[test]
fn follow_replicates_every_library_change() {
    let Some(mut original) = Original::start(VALKEY, "--repl-backlog-size 16kb") else { return };
    let cluster = TestCluster::start(1);
    let url = original.url();
    let theirs = &mut original.redis;
    let mut ours = emptied(&cluster);
    load(theirs, "a", "f", 1);
    let dump = bulk(theirs, &["FUNCTION", "DUMP"]);
    let mut following = Following::start(&cluster, &url);
    ours.expect(&[("FCALL f 0", ":1")]);
    play(theirs, "FUNCTION FLUSH");
    load(theirs, "b", "f", 2);
    wait_for(&mut ours, "FCALL f 0", ":2");
    // The backlog overflows, so only a new snapshot tells of this deletion.
    following.frozen(|| {
        play(theirs, "CLIENT KILL TYPE replica; FUNCTION DELETE b");
        for _ in 0..8 {
            assert_eq!(theirs.call(&["SET", "filler", &"x".repeat(50_000)]), "+OK");
        }
    });
    wait_for(&mut ours, "FCALL f 0", NOT_FOUND);
    assert!(theirs.ask("INFO stats").contains("sync_full:2"));
    assert_eq!(ask_with(theirs, "FUNCTION RESTORE _", &dump), "+OK");
    wait_for(&mut ours, "FCALL f 0", ":1");
    following.press_enter();
    following.ends(0, &["Switch now"]);

    migrate(&cluster, &format!("{url} --follow --check")).expect(1).says("FUNCTION FLUSH");
    let mut following = Following::start(&cluster, &format!("{url}/3"));
    play(theirs, "FUNCTION FLUSH");
    load(theirs, "b", "g", 2);
    wait_for(&mut ours, "FCALL g 0", ":2");
    ours.expect(&[("FCALL f 0", ":1")]);
    load(&mut ours, "b", "g", 3);
    following.press_enter();
    following.ends(1, &["the library `#!lua name=b` is not the same"]);
}
