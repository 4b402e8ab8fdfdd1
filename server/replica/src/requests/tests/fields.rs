//! Tests that hash fields expire as precisely as items do, and that their memory is freed without
//! any client request.

use cluster::control::Trouble;

use super::*;

const TIMED: &str = "hset h a 1 b 2; hpexpire h 1000 fields 1 a";

impl Cluster {
    /// Stores a hash with one permanent field and `count` fields that expire after a second.
    fn fill_timed(&mut self, key: &str, count: usize) {
        self.command(1, &format!("hset {key} stays 1")).is(":1");
        for first in (0..count).step_by(100) {
            let fields: Vec<_> = (first..first + 100).map(|number| number.to_string()).collect();
            let pairs = fields.join(" 1 ");
            let names = fields.join(" ");
            self.command(1, &format!("hset {key} {pairs} 1; hexpire {key} 1 fields 100 {names}"));
        }
    }

    fn has_field_deadlines(&mut self, id: u64) -> bool {
        self.driver(id).local.keystore.first_field_deadline_ms().is_some()
    }
}

#[test]
fn field_expires_at_exact_millisecond_on_every_server() {
    for server in 1..=3 {
        for (read, before, after) in [
            ("hget h a", "$1 1", "$-1"),
            ("hlen h", ":2", ":1"),
            ("select 0; hexists h a", "*2 +OK :1", "*2 +OK :0"),
        ] {
            let mut cluster = Cluster::led(3);
            cluster.command(1, TIMED).is("*2 :2 *1 :1");
            cluster.advance_ms(1_000);
            cluster.command(server, read).is(before);
            cluster.pass_ms(1);
            cluster.command(server, read).is(after);
            assert!(cluster.has_field_deadlines(server), "it is only hidden");
        }
    }
}

#[test]
fn hash_expires_with_its_last_field() {
    let mut cluster = Cluster::led(3);
    let place = cluster.place();
    cluster.command(1, &format!("{TIMED}; hpexpire h 1010 fields 1 b"));
    cluster.advance_ms(1_010);
    cluster.command(2, "hlen h; ttl h").is("*2 :1 :-1");
    cluster.pass_ms(1);
    cluster.command(3, "exists h; keys *; randomkey").is("*3 :0 *0 $-1");
    cluster.advance_ms(1_000);
    cluster.poll(1, &["h"], place).tells(&["set h", "expire h"]);
    assert!(!cluster.has_field_deadlines(1));
}

#[test]
fn the_leader_removes_expired_fields_in_steps_and_then_rests() {
    let mut cluster = Cluster::led(3);
    cluster.fill_timed("h", 1000);
    cluster.command(1, "copy h other db 7; copy h flushed db 8").is("*2 :1 :1");
    cluster.command(1, "select 8; flushdb").is("*2 +OK +OK");
    let before = cluster.last_index(1);
    let place = cluster.place();
    let poll = cluster.poll(2, &["h"], place);
    cluster.advance_ms(1_100);
    assert_eq!(poll.polled().events().next().map(|event| event.kind.name()), Some("set"));
    let steps = cluster.last_index(1) - before;
    assert!((8..12).contains(&steps), "{steps}");
    for id in 1..=3 {
        assert!(cluster.driver(id).local.keystore.memory_bytes() < 300);
    }
    assert!(!cluster.has_field_deadlines(1));
    cluster.command(3, "hkeys h; select 7; hkeys other").is("*3 *1 $5 stays +OK *1 $5 stays");
}

#[test]
fn next_leader_prunes_fields_without_losing_concurrent_write() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, TIMED);
    cluster.isolate(1);
    cluster.elect(2);
    cluster.slow_disk(2);
    cluster.slow_disk(3);
    let write = cluster.submit(2, "hset h c 3; hpexpire h 1 fields 1 b");
    cluster.advance_ms(100);
    for _ in 0..150 {
        [2, 3].into_iter().for_each(|server| cluster.play_slowly(server));
    }
    write.is("*2 :1 *1 :1");
    assert!(!cluster.has_field_deadlines(3));
    cluster.command(3, "hgetall h").is("*2 $1 c $1 3");
}

#[test]
fn a_field_expires_while_the_disks_are_full() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, TIMED);
    (1..=3).for_each(|server| cluster.slow_disk(server));
    cluster.driver(1).local.obstacles.trouble = Some(Trouble::DiskFull);
    cluster.advance_ms(1_010);
    let read = cluster.command(1, "hkeys h");
    read.expect_none();
    cluster.advance_ms(250);
    read.is("*1 $1 b");
}

#[test]
fn a_read_waits_for_a_stuck_write_that_saves_the_field() {
    let mut cluster = Cluster::led(3);
    cluster.command(1, TIMED);
    (1..=3).for_each(|server| cluster.slow_disk(server));
    cluster.advance_ms(500);
    cluster.command(1, "hpersist h fields 1 a").expect_none();
    cluster.advance_ms(2_000);
    let read = cluster.command(1, "hget h a");
    cluster.advance_ms(500);
    read.expect_none();
    for _ in 0..5 {
        (1..=3).for_each(|server| cluster.play_slowly(server));
    }
    read.is("$1 1");
}

#[test]
fn moved_hash_survives_flush_of_source_database() {
    let mut cluster = Cluster::led(3);
    cluster.fill_timed("h", 200);
    let moves =
        cluster.submit(1, "move h 1; flushdb, select 1; move h 0; flushdb; select 0; hlen h");
    cluster.run();
    moves.is("*2 :1 +OK *5 +OK :1 +OK +OK :201");
    (1..=3).for_each(|id| cluster.command(id, "hlen h; randomkey").is("*2 :201 $1 h"));
}
