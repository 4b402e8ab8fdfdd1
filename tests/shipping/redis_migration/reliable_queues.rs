//! Tests that the state of `XADD IDMP` and `XNACK` moves between a cluster and real servers.

use super::payloads::{ask_with, bulk};
use super::way_back::loaded;
use super::{Original, VALKEY, emptied, migrate, play};
use support::cluster::TestCluster;
use support::following::Following;
use support::reliable_queue::ReliableQueue;
use support::stock::REDIS_8;

#[test]
fn payloads_carry_the_state_in_both_directions() {
    let Some(mut original) = Original::start(REDIS_8, "--sanitize-dump-payload yes") else {
        return;
    };
    let theirs = &mut original.redis;
    let cluster = TestCluster::start(1);
    let ours = &mut emptied(&cluster);
    let queue = ReliableQueue::fill(theirs, "jobs");
    assert_eq!(ask_with(ours, "RESTORE jobs 0 _", &bulk(theirs, &["DUMP", "jobs"])), "+OK");
    assert_eq!(ask_with(theirs, "RESTORE jobs 0 _ REPLACE", &bulk(ours, &["DUMP", "jobs"])), "+OK");
    queue.assert_copied(ours);
    queue.assert_copied(theirs);
}

#[test]
fn files_keep_the_state_for_redis_8_and_the_entries_for_older_servers() {
    let Some(_installed) = Original::start(REDIS_8, "") else { return };
    let cluster = TestCluster::start(1);
    let ours = &mut emptied(&cluster);
    let queue = ReliableQueue::fill(ours, "jobs");
    cluster.store("backup dump.rdb --rdb redis").expect(0).complains("from 8.8 on");
    queue.assert_copied(&mut loaded(&cluster, REDIS_8, "REDIS0014").redis);

    cluster.store("backup dump.rdb --force --rdb redis-8.6").expect(0);
    let info = loaded(&cluster, REDIS_8, "REDIS0013").redis.ask("XINFO STREAM jobs FULL");
    assert!(info.contains("iids-tracked, :400") && info.contains("nacked-count, :0"), "{info}");

    // The released entries go to the consumer with an empty name, whether or not that exists.
    for (format, program) in [("redis-7.4", "redis-server"), ("valkey", VALKEY)] {
        cluster.store(&format!("backup dump.rdb --force --rdb {format}")).expect(0);
        let header = if program == VALKEY { "REDIS0011" } else { "REDIS0010" };
        let mut older = loaded(&cluster, program, header);
        assert!(older.redis.ask("XPENDING jobs group").ends_with("[[, 3], [ada, 2]]]"));
        let claimed = older.redis.ask("XAUTOCLAIM jobs group bob 9000000 0");
        assert_eq!(claimed.matches("[n, ").count(), 3, "{claimed}");
        ours.call(&["XGROUP", "CREATECONSUMER", "jobs", "group", ""]);
    }
}

#[test]
fn migration_copies_the_state_from_the_snapshot_and_from_later_writes() {
    let Some(mut original) = Original::start(REDIS_8, "") else { return };
    let url = original.url();
    let theirs = &mut original.redis;
    let cluster = TestCluster::start(1);
    let ours = &mut emptied(&cluster);
    let before = ReliableQueue::fill(theirs, "before");
    let mut following = Following::start(&cluster, &url);
    let after = ReliableQueue::fill(theirs, "after");
    let add = "XADD auto IDMPAUTO p MAXLEN ~ 9 * a 1 b 2";
    let id = theirs.ask(add);
    play(theirs, add);
    following.press_enter();
    following.ends(0, &["Both sides have the same"]);
    before.assert_copied(ours);
    after.assert_copied(ours);
    ours.expect(&[(add, &id), ("XLEN auto", ":1")]);

    // Without `--follow`, Redis reveals the limits and the released entries, but no receipts.
    let ours = &mut emptied(&cluster);
    migrate(&cluster, &url).expect(0);
    let info = ours.ask("XINFO STREAM before FULL");
    assert!(info.contains("idmp-duration, :9000") && info.contains("nacked-count, :3"), "{info}");
}
