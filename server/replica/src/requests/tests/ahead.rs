//! Tests that nothing which depends on an uncommitted entry leaves the leader, and that other reads
//! do not wait for it.

use model::commands::draft::DumpStatus;

use super::transactions::batch;
use super::*;

/// Returns a single server with some items, whose next sync waits for `Cluster::sync`.
fn with_slow_disk() -> Cluster {
    let mut cluster = Cluster::led(1);
    cluster.command(1, "mset a 1 b 2 c 3").is("+OK");
    cluster.slow_disk(1);
    cluster
}

#[test]
fn read_waits_only_for_the_write_of_its_own_key() {
    let mut cluster = with_slow_disk();
    let writes = cluster.command(1, "incr a, del b");
    assert!(cluster.driver(1).keystore().is_ahead());
    cluster.command(1, "get c, exists nobody, strlen c").is("$1 3 :0 :1");
    cluster.play(1, "get c\r\n").expect(&hit("c", "3"));

    let mut reads =
        ["get a", "get b", "mget c a", "dbsize"].map(|it| cluster.command(1, it)).to_vec();
    reads.push(cluster.play(1, "get a\r\n"));
    reads.iter().chain([&writes]).for_each(Answer::expect_none);
    cluster.sync(1);
    writes.is(":2 :1");
    for (read, reply) in
        reads.iter().zip(["$1 2", "$-1", "*2 $1 3 $1 2", ":2", "VALUE a 0 1 2 END"])
    {
        read.is(reply);
    }
}

#[test]
fn reads_get_the_committed_state_while_commits_stall() {
    let mut cluster = with_slow_disk();
    let first = cluster.command(1, "incr a");
    let read = cluster.command(1, "get a");
    cluster.pass_ms(19);
    read.expect_none();
    cluster.pass_ms(2);
    read.is("$1 1");

    // The leader now stays at the committed state, so further reads do not wait.
    let second = cluster.command(1, "incr a");
    cluster.command(1, "get a").is("$1 1");
    cluster.sync(1);
    first.is(":2");
    cluster.sync(1);
    second.is(":3");
}

#[test]
fn checkpoint_has_no_uncommitted_write_and_the_write_takes_effect_once() {
    let mut cluster = with_slow_disk();
    let first = cluster.command(1, "incr a");
    let frozen = cluster.driver(1).freeze();
    assert_eq!(frozen.items().find(|item| item.key == b"a").unwrap().value, b"1");
    let second = cluster.command(1, "incr a");
    cluster.sync(1);
    cluster.sync(1);
    first.is(":2");
    second.is(":3");
    assert_eq!(cluster.driver(1).changes(), 3);
}

#[test]
fn write_that_a_save_lacks_counts_toward_the_next_save_point() {
    let mut cluster = with_slow_disk();
    let saves = cluster.driver(1).local.telemetry.saves.clone();
    *saves.dump() = Some(DumpStatus::default());
    let write = cluster.command(1, "incr a");
    saves.request_save();
    let saved = cluster.driver(1).take_dump_state().unwrap();
    cluster.sync(1);
    write.is(":2");
    assert_eq!(cluster.driver(1).local.telemetry.counts.writes(), saved.writes + 1);
}

#[test]
fn deposed_leader_undoes_its_writes_and_withdraws_their_replies() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, "set n 1").is("+OK");
    cluster.isolate(1);
    let lost = cluster.command(1, "incr n, get n, rpush l x");
    assert!(cluster.driver(1).keystore().is_ahead());
    cluster.elect(2);
    cluster.command(2, "set n 10").is("+OK");
    cluster.heal();
    cluster.advance_ms(300);

    lost.is(":11 $2 11 :1");
    let digests = [1, 2, 3].map(|id| cluster.driver(id).keystore().digest());
    assert_eq!(digests, [digests[1]; 3]);
}

#[test]
fn batch_that_times_out_carries_no_reply_of_an_uncommitted_entry() {
    let mut cluster = with_slow_disk();
    let write = cluster.hand_over(1, batch("incr a, incr b"), |batch| batch.waits_for_disk = false);
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    let replies = write.text().unwrap();
    assert!(replies.lines().all(|line| line.starts_with('-')), "{replies}");
    assert_eq!(replies.lines().count(), 2);
}

#[test]
fn message_and_event_are_published_with_the_commit() {
    let mut cluster = with_slow_disk();
    let newest = |cluster: &mut Cluster| {
        let keystore = cluster.driver(1).keystore();
        [keystore.history().newest().revision, keystore.ring().newest().revision]
    };
    let before = newest(&mut cluster);
    cluster.command(1, "incr a; publish news hello");
    assert_eq!(newest(&mut cluster), before);
    cluster.sync(1);
    assert_eq!(newest(&mut cluster), [cluster.last_index(1); 2]);
}

#[test]
fn writes_after_a_barrier_wait_for_its_commit() {
    let mut cluster = with_slow_disk();
    let before = cluster.last_index(1);
    let flush = cluster.command(1, "flushdb, incr a");
    let other = cluster.command(1, "incr b");
    assert_eq!(cluster.last_index(1), before + 1);
    cluster.command(1, "get a").is("$1 1");
    (0..2).for_each(|_| cluster.sync(1));
    flush.is("+OK :1");
    other.is(":1");
}
