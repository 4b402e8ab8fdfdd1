//! Tests that a read which begins after an item's deadline misses, and that an earlier read does
//! not.

use cluster::control::Trouble;

use super::expiry::lives;
use super::{Cluster, Kind, hit, set};

const MISS: &str = "END\r\n";

/// Returns a cluster without a history. With one, the leader would advance the clock at each
/// deadline, usually before a read arrives.
fn without_history() -> Cluster {
    let mut cluster = Cluster::led(3);
    (1..=3).for_each(|id| cluster.driver(id).keystore_mut().set_default_history_limit(0));
    cluster
}

#[test]
fn deadlines_are_exact_at_every_server_whatever_the_millisecond() {
    for (server, late_ms) in (1..=3).flat_map(|server| [10, 130, 490].map(|ms| (server, ms))) {
        for write in [lives("k", 1), [&set("k", "x"), "flush_all 1\r\n"].concat()] {
            let mut cluster = without_history();
            cluster.advance_ms(late_ms);
            cluster.play(1, &write);
            cluster.advance_ms(1_000);
            cluster.play(server, "get k\r\n").expect(&hit("k", "x"));
            cluster.advance_ms(10);
            cluster.play(server, "get k\r\n").expect(MISS);
        }
    }
}

#[test]
fn every_kind_of_read_misses_at_once() {
    for (read, answer) in [
        ("mg k v\r\n", "EN\r\n"),
        ("gets j k\r\n", MISS),
        ("get k\r\nset j 0 0 1\r\n1\r\n", "END\r\nSTORED\r\n"),
        ("add k 0 0 1\r\ny\r\n", "STORED\r\n"),
        ("touch k 10\r\n", "NOT_FOUND\r\n"),
        ("lru_crawler mgdump all\r\n", "EN\r\n"),
    ] {
        let mut cluster = without_history();
        cluster.advance_ms(20);
        cluster.play(1, &lives("k", 1));
        cluster.advance_ms(1_010);
        let asked = cluster.play(2, read);
        cluster.advance_ms(200);
        asked.expect(answer);
    }
}

#[test]
fn only_reads_of_expired_items_cost_an_entry_and_they_share_it() {
    let mut cluster = without_history();
    cluster.advance_ms(20);
    cluster.play(1, &[lives("k", 1), lives("j", 60)].concat());
    cluster.advance_ms(1_010);
    let before = cluster.last_index(1);
    cluster.play(2, "get j\r\n").expect(&hit("j", "x"));
    assert_eq!((cluster.last_index(1), cluster.take_sent(2, Kind::Requests)), (before, 0));
    let reads = [(); 5].map(|()| cluster.ask(1, "get k\r\n"));
    cluster.run();
    reads.iter().for_each(|read| read.expect(MISS));
    assert_eq!(cluster.last_index(1), before + 1);
}

#[test]
fn new_leader_misses_items_that_expired_while_leaderless() {
    let mut cluster = without_history();
    cluster.play(1, &lives("k", 5));
    cluster.isolate(1);
    cluster.hold(Kind::OtherRaft);
    cluster.advance_ms(6_000);
    cluster.held.clear();
    cluster.release(0);
    let reads = [2, 3].map(|server| cluster.ask(server, "get k\r\n"));
    cluster.elect(2);
    cluster.advance_ms(20);
    reads.iter().for_each(|read| read.expect(MISS));
}

/// Returns a cluster whose disks complete no more writes, in which `k` expires in a second and `j`
/// in a minute.
fn stuck() -> Cluster {
    let mut cluster = without_history();
    cluster.play(1, &[lives("k", 1), lives("j", 60)].concat());
    (1..=3).for_each(|server| cluster.slow_disk(server));
    cluster
}

#[test]
fn items_expire_while_the_disks_are_full() {
    let mut cluster = stuck();
    cluster.driver(1).local.obstacles.trouble = Some(Trouble::DiskFull);
    cluster.advance_ms(1_010);
    let first = cluster.play(1, "get k\r\n");
    first.expect_none();
    cluster.advance_ms(250);
    first.expect(MISS);
    for server in 1..=3 {
        cluster.play(server, "get k j\r\n").expect(&hit("j", "x"));
    }
}

#[test]
fn a_miss_without_an_entry_holds_under_the_next_leader_whose_clocks_are_behind() {
    let mut cluster = stuck();
    cluster.advance_ms(3_000);
    cluster.play(1, "get k\r\n").expect(MISS);
    cluster.isolate(1);
    let wall_ms = cluster.now().wall_ms;
    cluster.set_wall_clock(wall_ms - 60_000);
    let mut read = None;
    for _ in 0..300 {
        [2, 3].into_iter().for_each(|server| cluster.play_slowly(server));
        let leader = [2, 3].into_iter().find(|server| cluster.driver(*server).node().is_leader());
        read = read.or_else(|| Some(cluster.play(leader?, "get k\r\n")));
    }
    read.expect("another server leads").expect(MISS);
}

#[test]
fn read_waits_for_stuck_write_that_extends_ttl() {
    let mut cluster = stuck();
    cluster.advance_ms(500);
    cluster.play(1, "touch k 60\r\n").expect_none();
    cluster.advance_ms(2_000);
    let read = cluster.play(1, "get k\r\n");
    cluster.advance_ms(500);
    read.expect_none();
    for _ in 0..5 {
        (1..=3).for_each(|server| cluster.play_slowly(server));
    }
    read.expect(&hit("k", "x"));
}

#[test]
fn follower_without_session_reports_full_disk_of_leader() {
    let mut cluster = Cluster::led(3);
    cluster.driver(1).local.obstacles.trouble = Some(Trouble::DiskFull);
    cluster.play(2, &set("a", "1")).is("SERVER_ERROR disk full, not executed");
    cluster.driver(1).local.obstacles.trouble = None;
    cluster.play(2, &set("a", "1")).is("STORED");
}
