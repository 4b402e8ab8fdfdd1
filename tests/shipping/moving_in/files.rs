//! `store migrate --from dump.rdb`. `tests/rdb/make` has written the files.

use std::fs;

use super::{Original, assert_has, describe, emptied, fill, migrate, play};
use support::cluster::TestCluster;
use support::collections;
use support::process::Finished;

fn snapshot(name: &str) -> Vec<u8> {
    fs::read(format!("{}/tests/rdb/{name}.rdb", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn load(cluster: &TestCluster, bytes: &[u8], options: &str) -> Finished {
    fs::write(cluster.cwd().join("dump.rdb"), bytes).unwrap();
    migrate(cluster, &format!("dump.rdb {options}"))
}

#[test]
fn the_files_of_each_version_have_what_their_commands_make() {
    let cluster = TestCluster::start(1);
    for name in ["redis-6.2", "redis-7.0", "redis-7.4", "redis-8.8", "valkey-9.1"] {
        let mut ours = emptied(&cluster);
        fill(&mut ours, name >= "redis-7.4");
        let wanted = describe(&mut ours);
        load(&cluster, &snapshot(name), "").expect(0).says(" items stored.");
        play(&mut ours, "SELECT 3");
        assert_has(&mut ours, &wanted);
    }
    load(&cluster, &snapshot("redis-7.4"), "--keep").expect(0).says("0 items stored, ");

    let Some(mut original) = Original::start("redis-server", "--rdbchecksum no") else { return };
    collections::fill(&mut original.redis);
    play(&mut original.redis, "CONFIG SET maxmemory-policy allkeys-lru; SAVE");
    let mut ours = emptied(&cluster);
    load(&cluster, &fs::read(original.folder.path().join("dump.rdb")).unwrap(), "").expect(0);
    collections::assert_copied(&mut original.redis, &mut ours);
}

#[test]
fn nothing_of_a_damaged_file_is_stored_and_what_is_left_is_named() {
    let cluster = TestCluster::start_with(1, "-I 8k");
    let mut ours = emptied(&cluster);
    let sound = snapshot("redis-7.4");
    let mut flipped = sound.clone();
    flipped[12] ^= 1;
    for (bytes, why) in [
        (&flipped[..], "its checksum is wrong"),
        (&sound[..sound.len() / 2], "it ends too early (at byte "),
        (&[&sound[..], b"*1\r\n"].concat(), "append-only"),
        (b"REDIS0042", "version 42"),
        (b"", "not a Redis or Valkey RDB file"),
    ] {
        load(&cluster, bytes, "").expect(1).complains(why).complains("nothing was copied");
    }
    migrate(&cluster, "missing.rdb").expect(2).complains("cannot read missing.rdb");
    migrate(&cluster, "/dev/zero").expect(2).complains("not a regular file");
    load(&cluster, &sound, "--follow").expect(2);
    load(&cluster, &sound, "--check").expect(1).says("Problem: 1 of type list: larger than");
    ours.expect(&[("SELECT 3", "+OK"), ("DBSIZE", ":0")]);

    load(&cluster, &snapshot("extras"), "")
        .expect(1)
        .says("1 items stored")
        .says("1 of type vectorset: the store lacks this type; for example `vectors` in database 3")
        .says("1 of type array")
        .says("Left out of the snapshot: the idempotent producers of 1 stream")
        .says("1 libraries of functions loaded");
    ours.expect(&[("FCALL one 0", ":1")]);
    assert!(ours.ask("XPENDING stream group").ends_with("[[, 1], [ada, 1]]]"));
    load(&cluster, &sound, "").expect(1).complains("2 items were not copied");
    ours.expect(&[("EXISTS list wide-stream", ":0"), ("SCARD large-set", ":140")]);
}
