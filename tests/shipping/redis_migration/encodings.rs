//! Tests old and unusual encodings in RDB files.

use std::fs;

use model::rdb::{Element, Error, Snapshot};

use super::payloads::{ask_with, bulk, sealed};
use super::{Original, VALKEY, emptied, migrate, play};
use support::cluster::TestCluster;

/// A file without a checksum. It has this body of a payload under the key `s`.
fn file_of(body: &[u8]) -> Vec<u8> {
    [b"REDIS0011", &body[..1], b"\x01s", &body[1..], b"\xff", &[0; 8]].concat()
}

#[test]
fn redis_6_stream_gets_valkey_counts_regardless_of_claimed_length() {
    let Some(mut valkey) = Original::start(VALKEY, "") else { return };
    let theirs = &mut valkey.redis;
    let cluster = TestCluster::start(1);
    play(theirs, "XADD s 2-0 f v; XADD s 3-0 f v; XADD s 4-0 f v");
    let payload = bulk(theirs, &["DUMP", "s"]);
    // Without the code, nine small numbers, the version and the checksum.
    let nodes = &payload[1..payload.len() - 19];
    let groups = [1, 2, 3, 4, 9].map(|ms| [1, b'0' + ms, ms, 0, 0, 0]);
    let body = |length| [&[15], nodes, &[length, 4, 0, 5], groups.as_flattened()].concat();
    assert_eq!(ask_with(theirs, "RESTORE s 0 _ REPLACE", &sealed(&body(3))), "+OK");
    play(theirs, "XADD s 5-0 f v");
    let wanted = theirs.ask("XINFO GROUPS s");
    assert!(wanted.contains("entries-read, :3, lag, :1"), "{wanted}");
    for length in [2, 3, 4] {
        let mut ours = emptied(&cluster);
        fs::write(cluster.cwd().join("dump.rdb"), file_of(&body(length))).unwrap();
        migrate(&cluster, "dump.rdb").expect(0);
        ours.expect(&[("XLEN s", ":3"), ("XADD s 5-0 f v", "5-0"), ("XINFO GROUPS s", &wanted)]);
    }
}

#[test]
fn validation_pass_detects_all_damage_that_would_abort_a_copy() {
    let Some(mut original) = Original::start("redis-server", "") else { return };
    let theirs = &mut original.redis;
    let long = "abc".repeat(20);
    play(
        theirs,
        &format!("CONFIG SET stream-node-max-entries 1; SET a {long}; ZADD b 1.5 x 2.5 y"),
    );
    play(theirs, "XADD c 1 f v; XADD c 2 f v; XGROUP CREATE c g 0; HSET d f v g w; RPUSH e x y");
    let read = |file: &[u8], limit| {
        let mut snapshot = Snapshot::open(file)?;
        while snapshot.section()?.is_some() {
            snapshot.value(limit, &mut |_: Element<'_>| Ok(()))?;
        }
        Ok::<_, Error>(())
    };
    for key in ["a", "b", "c", "d", "e"] {
        let payload = bulk(theirs, &["DUMP", key]);
        let sound = file_of(&payload[..payload.len() - 10]);
        read(&sound, 0).unwrap();
        for bit in 0..8 * sound.len() {
            let mut file = sound.clone();
            file[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read(&file, 0).is_ok(), read(&file, 1 << 20).is_ok(), "{key}, bit {bit}");
        }
    }
}
