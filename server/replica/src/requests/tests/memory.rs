//! Tests for a server's memory limit.

use base::telemetry::counts::Counted;
use model::settings::EvictionPolicy;
use state::keystore::{KeystoreLimits, item_bytes};

use super::*;

const FULL: &str = "SERVER_ERROR out of memory storing object\r\n";

/// Returns a single leader with enough memory for `items` items that have a one-byte key and a
/// ten-byte value.
fn with_room_for(items: u64) -> Cluster {
    let mut cluster = Cluster::led(1);
    limit(&mut cluster, 1, Some(items * item_bytes(11, false)));
    cluster
}

fn limit(cluster: &mut Cluster, id: u64, memory_bytes: Option<u64>) {
    cluster
        .driver(id)
        .keystore_mut()
        .set_limits(KeystoreLimits { memory_bytes, ..KeystoreLimits::default() });
}

fn ten(key: &str) -> String {
    set(key, "0123456789")
}

#[test]
fn a_store_beyond_the_limit_is_refused_and_not_proposed() {
    let mut cluster = with_room_for(2);
    cluster.play(1, &[ten("a"), ten("b")].concat()).expect("STORED\r\nSTORED\r\n");
    let before = cluster.last_index(1);
    cluster.play(1, &ten("c")).expect(FULL);
    cluster.play(1, "set c 0 0 1 noreply\r\nx\r\nget c\r\n").expect("END\r\n");
    assert_eq!(cluster.last_index(1), before);
    assert_eq!(cluster.driver(1).local.telemetry.counts.of(Counted::StoreNoMemory), 2);
}

#[test]
fn writes_without_growth_succeed_while_memory_is_full() {
    let mut cluster = with_room_for(2);
    cluster.play(1, &[ten("a"), ten("b")].concat());
    let batch = [
        &set("a", "987654321"),
        "get a\r\n",
        "incr a 1\r\n",
        &ten("c"),
        "append b 0 0 2\r\nxy\r\n",
    ];
    let replies = ["STORED\r\n", &hit("a", "987654321"), "987654322\r\n", FULL, FULL];
    cluster.play(1, &batch.concat()).expect(&replies.concat());
    cluster.play(1, "delete a\r\n").expect("DELETED\r\n");
    cluster.play(1, &ten("c")).expect("STORED\r\n");
}

#[test]
fn prefix_delete_frees_memory_immediately() {
    let mut cluster = with_room_for(2);
    cluster.play(1, &[ten("a"), ten("b")].concat()).expect("STORED\r\nSTORED\r\n");
    cluster.play(1, "mx a\r\n").expect("HD\r\n");
    cluster.play(1, &[ten("c"), ten("d")].concat()).expect(&["STORED\r\n", FULL].concat());
}

#[test]
fn unapplied_writes_count_toward_memory_limit() {
    let mut cluster = with_room_for(3);
    cluster.slow_disk(1);
    let answer = cluster.play(1, &ten("a"));
    let same = cluster.play(1, &[ten("b"), ten("c"), ten("d")].concat());
    cluster.play(1, &ten("e")).expect(FULL);
    cluster.sync(1);
    cluster.sync(1);
    answer.expect("STORED\r\n");
    same.expect(&["STORED\r\nSTORED\r\n", FULL].concat());
}

#[test]
fn memory_reserved_by_lost_batch_is_released() {
    let mut cluster = Cluster::led(3);
    limit(&mut cluster, 1, Some(item_bytes(11, false)));
    cluster.isolate(1);
    let lost = cluster.play(1, &ten("a"));
    cluster.play(1, &ten("b")).expect(FULL);
    cluster.elect(2);
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    lost.expect(UNKNOWN);
    cluster.heal();
    cluster.advance_ms(200);
    cluster.elect(1);
    cluster.play(1, &ten("b")).expect("STORED\r\n");
}

#[test]
fn a_follower_stores_whatever_the_leader_has_room_for() {
    let mut cluster = Cluster::led(3);
    limit(&mut cluster, 2, Some(1));
    cluster.play(2, &ten("a")).expect("STORED\r\n");
    cluster.play(2, "get a\r\n").expect(&hit("a", "0123456789"));
    limit(&mut cluster, 1, Some(1));
    cluster.play(3, &ten("b")).expect(FULL);
}

/// Returns a cluster whose leader, server 1, evicts once it holds more than `items` items like
/// those of [`ten`].
fn evicting(servers: u64, items: u64) -> Cluster {
    let mut cluster = Cluster::led(servers);
    let memory_bytes = Some(items * item_bytes(11, false));
    cluster.driver(1).keystore_mut().set_limits(KeystoreLimits {
        memory_bytes,
        policy: EvictionPolicy::Lru,
        ..Default::default()
    });
    cluster
}

#[test]
fn victim_that_the_same_pipeline_stores_again_is_not_evicted() {
    for (write, reply) in [("persist v", ":1"), ("set v 9876543210", "+OK")] {
        let mut cluster = Cluster::led(1);
        let memory_bytes = Some(item_bytes(11, true) + item_bytes(11, false));
        let limits = KeystoreLimits {
            memory_bytes,
            policy: EvictionPolicy::VolatileLru,
            ..Default::default()
        };
        cluster.driver(1).keystore_mut().set_limits(limits);
        cluster.command(1, "set v 0123456789 ex 100").is("+OK");
        let answer = cluster.command(1, &format!("set a 0123456789, set b 0123456789, {write}"));
        answer.is(&format!("+OK +OK {reply}"));
        cluster.advance_ms(200);
        cluster.command(1, "ttl v").is(":-1");
    }
}

#[test]
fn database_is_protected_from_the_entry_of_the_setting_on() {
    let mut cluster = evicting(3, 3);
    cluster.play(1, &["a", "b", "c"].map(ten).concat()).expect(&"STORED\r\n".repeat(3));
    let answer = cluster.command(1, "config set evict-databases 1, select 1; set d 0123456789");
    cluster.advance_ms(200);
    assert!(answer.text().unwrap().contains("-OOM"), "{:?}", answer.text());
    cluster.command(1, "dbsize").is(":3");
}

#[test]
fn least_recently_used_item_is_evicted_on_all_servers() {
    let mut cluster = evicting(3, 3);
    for key in ["a", "b", "c"] {
        cluster.play(1, &ten(key)).expect("STORED\r\n");
        cluster.advance_ms(1000);
    }
    cluster.play(1, "get a\r\n").expect(&hit("a", "0123456789"));
    cluster.play(1, &ten("d")).expect("STORED\r\n");
    cluster.advance_ms(200);
    let left = ["a", "c", "d"].map(|key| hit(key, "0123456789")).concat();
    for server in 1..=3 {
        let gets = "get a\r\nget c\r\nget d\r\nget b\r\n";
        cluster.play(server, gets).expect(&[&left, "END\r\n"].concat());
    }
    let stats = cluster.play(1, "stats\r\n").text().unwrap();
    assert!(stats.contains("STAT evictions 1\r\nSTAT reclaimed"), "{stats}");
    assert!(stats.contains("STAT evicted_unfetched 1\r\n"), "{stats}");
    let stats = cluster.play(2, "stats\r\n").text().unwrap();
    assert!(stats.contains("STAT evictions 0\r\n"), "only the leader counts: {stats}");
}

#[test]
fn eviction_spares_the_item_being_written() {
    let mut cluster = evicting(1, 2);
    cluster.play(1, &[ten("a"), ten("b")].concat()).expect("STORED\r\nSTORED\r\n");
    cluster.advance_ms(1000);
    // `a` is the oldest, but this command changes it.
    cluster.play(1, "append a 0 0 1\r\nx\r\n").expect("STORED\r\n");
    cluster.play(1, "get a\r\nget b\r\n").expect(&[&hit("a", "0123456789x"), "END\r\n"].concat());
}

#[test]
fn evicted_memory_is_not_counted_twice() {
    let mut cluster = evicting(1, 4);
    cluster.play(1, &["a", "b", "c", "d"].map(ten).concat());
    cluster.slow_disk(1);
    let stored = ["e", "f", "g"].map(|key| cluster.play(1, &ten(key)));
    (0..8).for_each(|_| cluster.play_slowly(1));
    stored.iter().for_each(|answer| answer.expect("STORED\r\n"));
    assert_eq!(cluster.driver(1).local.keystore.len(), 4);
}

#[test]
fn store_is_refused_if_eviction_cannot_make_space() {
    let mut cluster = evicting(1, 2);
    cluster.play(1, &[ten("a"), ten("b")].concat());
    cluster.play(1, &set("c", &"x".repeat(400))).expect(FULL);
    cluster.play(1, "get a\r\n").expect(&hit("a", "0123456789"));
    // Locks are never evicted, however old they are.
    let mut cluster = evicting(1, 2);
    cluster.play(1, "add a.lock 0 3600 20\r\nme #0123456789abcdef\r\n").expect("STORED\r\n");
    cluster.advance_ms(60_000);
    cluster.play(1, &ten("c")).expect(FULL);
    // An ordinary key that merely has the same suffix can be evicted.
    cluster.play(1, &set("a.lock", "# yarn lockfile v1  ")).expect("STORED\r\n");
    cluster.play(1, &ten("c")).expect("STORED\r\n");
}

#[test]
fn refusal_is_sent_before_later_retryable_write_runs() {
    let mut cluster = with_room_for(1);
    cluster.play(1, &["session 5\r\n", &ten("a")].concat()).expect("OK\r\nSTORED\r\n");
    let answer = cluster.play(1, "set b 0 0 1 @5.1.1\r\nx\r\ndelete a @5.2.1\r\n");
    answer.expect(FULL);
    assert_eq!(answer.0.lock().unwrap()[0].left().requests, 1);
    cluster.play(1, "get a\r\n").expect(&hit("a", "0123456789"));
    // The client has received none of these replies, and resends both writes.
    cluster.play(1, "delete a @5.2.1\r\n").expect("DELETED\r\n");
    let repeated = cluster.play(1, "set b 0 0 1 @5.1.1!\r\nx\r\ndelete a @5.2.1!\r\n");
    repeated.expect(&[FULL, "DELETED\r\n"].concat());
}
