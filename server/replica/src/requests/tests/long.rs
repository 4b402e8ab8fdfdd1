//! Tests that long transactions run on a thread and take effect atomically.

use model::transaction::Budget;

use super::*;
use crate::requests::Thresholds;

const THREE: &str = "incr a; incr b; incr c";

/// Returns three servers on which a transaction with three keys is long, and each change becomes
/// its own part.
fn led() -> Cluster {
    let mut cluster = Cluster::led(3);
    for id in 1..=3 {
        let turn = Budget { work_bytes: 1200, ..Budget::TURN };
        cluster.driver(id).set_thresholds(Thresholds { turn, part_bytes: 8 });
    }
    cluster
}

fn finish(cluster: &mut Cluster, id: u64) {
    assert_eq!(cluster.run_tasks(id), 1);
    cluster.advance_ms(50);
}

#[test]
fn reads_go_on_and_writes_wait_for_longer_than_their_deadline() {
    let mut cluster = led();
    cluster.slow_threads(1);
    let term = cluster.driver(1).local.node.term();
    let long = cluster.command(3, THREE);
    let later = [1, 2].map(|id| cluster.command(id, "incr a"));
    cluster.advance_ms(6000);
    cluster.command(2, "get a").is("$-1");
    later[0].expect_none();
    finish(&mut cluster, 1);
    long.is("*3 :1 :1 :1");
    later[0].is(":2");
    later[1].is(":3");
    assert_eq!(cluster.driver(1).local.node.term(), term);
}

#[test]
fn time_stands_still_for_a_long_write() {
    let mut cluster = led();
    cluster.command(1, "set k v px 100").is("+OK");
    cluster.slow_threads(1);
    let long = cluster.command(1, "persist k; incr b; incr c");
    cluster.advance_ms(1500);
    let read = cluster.command(1, "get k");
    finish(&mut cluster, 1);
    long.is("*3 :1 :1 :1");
    read.is("$1 v");
}

#[test]
fn long_read_is_consistent_and_does_not_block_writes() {
    let mut cluster = led();
    cluster.slow_threads(1);
    let reads = [(); 2].map(|()| cluster.command(1, "mget a b c, get a"));
    cluster.command(1, "set a 1").is("+OK");
    finish(&mut cluster, 1);
    reads[0].is("*3 $-1 $-1 $-1 $1 1");
    finish(&mut cluster, 1);
    reads[1].is("*3 $1 1 $-1 $-1 $1 1");
}

#[test]
fn unfinished_series_is_rerun_by_next_leader() {
    let mut cluster = led();
    cluster.slow_threads(1);
    let pairs: String = (0..20).map(|number| format!(" k{number} v")).collect();
    let long = cluster.command(3, &format!("incr a; mset{pairs}"));
    let before = cluster.last_index(2);
    cluster.cut(2, 1);
    cluster.cut(3, 1);
    finish(&mut cluster, 1);
    assert!(cluster.last_index(2) > before);
    cluster.isolate(1);
    cluster.break_link(3, 1);
    cluster.slow_threads(2);
    cluster.elect(2);
    cluster.command(2, "dbsize").is(":0");
    finish(&mut cluster, 2);
    long.is("*2 :1 +OK");
    cluster.command(3, "dbsize").is(":21");
}

#[test]
fn a_repeated_write_behind_a_stuck_series_waits_as_long_as_its_client() {
    let mut cluster = led();
    cluster.command(3, "incr n").is(":1");
    cluster.slow_disk(2);
    cluster.slow_disk(3);
    let long = cluster.command(1, THREE);
    cluster.advance_ms(100);
    long.expect_none();
    let client = std::sync::Arc::new(());
    let answer = cluster.hand_over(3, transactions::batch("incr n"), |batch| {
        batch.set_outage_wait(&client, frontend::MAX_PAUSE);
    });
    cluster.run();
    cluster.break_link(3, 1);
    cluster.advance_ms(2 * PAST_THE_DEADLINE_MS);
    answer.expect_none();
    for _ in 0..20 {
        cluster.play_slowly(2);
        cluster.advance_ms(100);
    }
    answer.is(":2");
}

#[test]
fn changes_that_exceed_a_part_are_joined_from_their_fragments() {
    let mut cluster = led();
    for id in 1..=3 {
        let turn = Budget { effects_bytes: 1000, ..Budget::TURN };
        cluster.driver(id).set_thresholds(Thresholds { turn, part_bytes: 200 });
    }
    let value: String = (1000..2000).map(|number| number.to_string()).collect();
    let before = cluster.last_index(1);
    let long = cluster.command(3, &format!("incr a; rpush l x {value} y; publish news {value}"));
    cluster.advance_ms(200);
    long.is("*3 :1 :3 :0");
    assert!(cluster.last_index(1) > before + 2 * 4000 / 200);
    for id in 1..=3 {
        cluster.command(id, "lrange l 0 -1").is(&format!("*3 $1 x $4000 {value} $1 y"));
        let ring = cluster.driver(id).local.keystore.ring();
        let encoded = ring.read(ring.oldest(), usize::MAX).unwrap();
        let messages = model::message::Messages(&encoded).map(|it| (it.channel, it.payload));
        assert_eq!(Vec::from_iter(messages), [(&b"news"[..], value.as_bytes())]);
    }
}

#[test]
fn deferred_trees_take_effect_in_order_with_the_other_changes() {
    for part_bytes in [1000, 5000, 15_000] {
        let mut cluster = led();
        for id in 1..=3 {
            let turn = Budget { effects_bytes: 1000, ..Budget::TURN };
            cluster.driver(id).set_thresholds(Thresholds { turn, part_bytes });
        }
        let long = cluster.command(
            3,
            "incr a; setbit x 160000 1; expire x 100; incr b; setrange y 18000 end; copy x z; \
             publish news done",
        );
        cluster.advance_ms(400);
        long.is("*7 :1 :0 :1 :1 :18003 :1 :0");
        for id in 1..=3 {
            let reads = "get a, get b, bitpos x 1, ttl x, strlen z, getrange y 18000 -1";
            cluster.command(id, reads).is("$1 1 $1 1 :160000 :100 :20001 $3 end");
        }
    }
}

#[test]
fn a_repeat_gets_the_reply_of_the_series_without_a_thread() {
    let mut cluster = led();
    cluster.command(3, "set a 5").is("+OK");
    cluster.hold(Kind::Reply);
    let long = cluster.command(3, THREE);
    cluster.advance_ms(100);
    cluster.isolate(1);
    cluster.release(0);
    cluster.break_link(3, 1);
    cluster.slow_threads(2);
    cluster.elect(2);
    long.is("*3 :6 :1 :1");
    cluster.command(2, "incr a").is(":7");
}

#[test]
fn the_large_reply_of_a_script_that_only_reads_stays_out_of_the_log() {
    let mut cluster = Cluster::led(3);
    let script = "eval return(redis.call('get','k')) 0";
    cluster.command(3, &format!("{script}, setrange k 99999 x")).is("$-1 :100000");
    let before = cluster.last_index(1);
    assert!(cluster.command(3, script).text().unwrap().starts_with("$100000\r\n"));
    assert_eq!(cluster.last_index(1), before);
}

#[test]
fn a_script_that_stalls_is_abandoned() {
    let mut cluster = led();
    cluster.slow_threads(1);
    let script = cluster.command(1, "eval return(redis.call('incr','a')) 0");
    let later = cluster.command(1, "incr a");
    cluster.advance_ms(250_100);
    assert!(script.text().unwrap().contains("time limit of 1m, not executed"));
    later.is(":1");
    finish(&mut cluster, 1);
    cluster.command(1, "get a").is("$1 1");
}
