//! Tests that items expire by the replicated clock, identically on every server.

use std::ops::Range;

use super::{Cluster, hit, set};

pub(super) fn lives(key: &str, seconds: i64) -> String {
    format!("set {key} 0 {seconds} 1\r\nx\r\n")
}

#[test]
fn item_expires_on_all_servers_without_writes() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &lives("k", 2)).expect("STORED\r\n");
    cluster.advance_ms(1_900);
    for server in 1..=3 {
        cluster.play(server, "get k\r\n").expect(&hit("k", "x"));
    }
    cluster.advance_ms(1_100);
    for server in 1..=3 {
        assert_eq!(cluster.driver(server).local.keystore.len(), 0, "server {server}");
        cluster.play(server, "get k\r\n").expect("END\r\n");
    }
    assert_eq!(cluster.driver(1).local.keystore.unswept_items(), 0, "its memory is given back");
}

#[test]
fn stats_exclude_deleted_and_flushed_items() {
    let mut cluster = Cluster::led(1);
    cluster.play(1, &[set("a/1", "x"), set("a/2", "x"), set("b", "x")].concat());
    for (request, left) in [("mx a/\r\n", 1), ("flush_all\r\n", 0)] {
        let answer = cluster.play(1, &[request, "stats\r\n"].concat()).text().unwrap();
        assert!(answer.contains(&format!("STAT curr_items {left}\r\n")), "{request}: {answer}");
    }
}

#[test]
fn no_clock_entries_are_logged_while_nothing_expires() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &[lives("k", 600), set("j", "1")].concat()).expect("STORED\r\nSTORED\r\n");
    let before = cluster.last_index(1);
    // Stay below the interval of the integrity checks, which would add entries.
    cluster.advance_ms(5_000);
    assert_eq!(cluster.last_index(1), before);
}

#[test]
fn expired_item_stays_expired_under_leader_with_slow_clock() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &lives("k", 1)).expect("STORED\r\n");
    cluster.advance_ms(2_000);
    cluster.isolate(1);
    let wall_ms = cluster.now().wall_ms;
    cluster.set_wall_clock(wall_ms - 60_000);
    cluster.elect(2);
    cluster.play(2, "get k\r\n").expect("END\r\n");
    cluster
        .play(2, "add k 0 0 1\r\ny\r\nget k\r\n")
        .expect(&["STORED\r\n", &hit("k", "y")].concat());
}

#[test]
fn touch_and_gat_move_the_deadline_and_nothing_else() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &[lives("a", 2), lives("b", 2)].concat()).expect("STORED\r\nSTORED\r\n");
    let item = |key: &str, cas| format!("VALUE {key} 0 1 {cas}\r\nx\r\n");
    let both = [&item("a", 1), &item("b", 2), "END\r\n"].concat();
    // These commands also work through a follower.
    cluster.play(2, "touch a 10\r\ntouch nobody 10\r\n").expect("TOUCHED\r\nNOT_FOUND\r\n");
    cluster.play(3, "gats 10 a nobody b\r\n").expect(&both);
    cluster.advance_ms(5_000);
    cluster.play(1, "gets a b\r\n").expect(&both);
    // As in memcached, `gat` with a negative expiry time returns the items one last time.
    let last = both.replace(" 1 1\r\n", " 1\r\n").replace(" 1 2\r\n", " 1\r\n");
    cluster.play(1, "gat -1 a b\r\nget a b\r\n").expect(&[&last, "END\r\n"].concat());
}

#[test]
fn flush_removes_existing_items_and_keeps_later_ones() {
    let mut cluster = Cluster::led(3);
    let batch = [&set("a", "1"), "flush_all\r\n", &set("b", "2"), "get a b\r\n"].concat();
    let answer = ["STORED\r\nOK\r\nSTORED\r\n", &hit("b", "2")].concat();
    cluster.play(1, &batch).expect(&answer);
    cluster.play(1, "flush_all 2\r\n").expect("OK\r\n");
    cluster.play(1, &set("c", "3")).expect("STORED\r\n");
    cluster.advance_ms(3_000);
    cluster.play(3, "get b c\r\n").expect("END\r\n");
    cluster
        .play(2, &[&set("c", "4"), "get c\r\n"].concat())
        .expect(&["STORED\r\n", &hit("c", "4")].concat());
}

#[test]
fn prefix_delete_is_immediate_and_keeps_later_items() {
    let mut cluster = Cluster::led(3);
    let sets = ["user/1", "user/2", "users"].map(|key| set(key, "1")).concat();
    cluster.play(1, &sets).expect(&"STORED\r\n".repeat(3));
    // Send the batch through a follower.
    let batch =
        ["get user/1\r\nmx user/ k O7\r\n", &set("user/2", "2"), "add user/1 0 0 1\r\n3\r\n"];
    let answer = [&hit("user/1", "1"), "HD kuser/ O7\r\n", "STORED\r\nSTORED\r\n"].concat();
    cluster.play(2, &batch.concat()).expect(&answer);
    cluster.advance_ms(500);
    for server in 1..=3 {
        let items =
            "VALUE user/1 0 1\r\n3\r\nVALUE user/2 0 1\r\n2\r\nVALUE users 0 1\r\n1\r\nEND\r\n";
        cluster.play(server, "get user/1 user/2 users\r\n").expect(items);
        assert!(cluster.driver(server).local.keystore.is_settled(), "server {server}");
        assert_eq!(cluster.driver(server).local.keystore.len(), 3, "server {server}");
    }
}

#[test]
fn sweep_rate_scales_with_write_rate() {
    let mut cluster = Cluster::led(1);
    let sets =
        |keys: Range<usize>| keys.map(|key| set(&format!("k{key}"), "1")).collect::<String>();
    for from in (0..20_000).step_by(500) {
        cluster.play(1, &sets(from..from + 500)).expect(&"STORED\r\n".repeat(500));
    }
    cluster.play(1, "flush_all\r\n").expect("OK\r\n");
    // Skip the first sweep step, which is larger to make up for all those writes.
    cluster.advance_ms(10);
    let mut freed_after = |writes: usize| {
        if writes > 0 {
            cluster.play(1, &set("other", "1").repeat(writes));
        }
        let before = cluster.driver(1).local.keystore.unswept_items();
        cluster.advance_ms(10);
        before - cluster.driver(1).local.keystore.unswept_items()
    };
    let at_rest = freed_after(0);
    let busy = freed_after(100);
    let very_busy = freed_after(500);
    assert!((50..500).contains(&at_rest), "{at_rest}");
    assert!(busy > 2 * at_rest && busy > 100, "{busy} after 100 writes, {at_rest} after none");
    assert!(very_busy < 1_200, "a step is always short: {very_busy}");
    cluster.advance_ms(5_000);
    assert_eq!(cluster.driver(1).local.keystore.unswept_items(), 0);
}
