//! Tests that reads before a write keep their replies across a failover, and that large replies
//! stay out of the log.

use super::once::{counting, fail_over};
use super::*;

impl Cluster {
    /// Resends the unanswered rest of a batch until all of it is answered, as a connection does.
    /// Returns all replies.
    fn complete(&mut self, id: u64, mut answer: Answer) -> String {
        let mut replies = String::new();
        loop {
            self.advance_ms(50);
            replies += &answer.text().expect("an answer");
            let rest = std::mem::take(&mut answer.0.lock().unwrap()[0].rest.requests);
            if rest.is_empty() {
                return replies;
            }
            answer = self.play_requests(id, rest);
        }
    }
}

fn bulk(value: &str) -> String {
    format!("${}\r\n{value}\r\n", value.len())
}

#[test]
fn retried_read_does_not_see_later_writes() {
    let mut cluster = counting();
    cluster.play(1, "set a 7 0 3\r\nold\r\n");
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, &["get a b\r\nmg a v f\r\n", &set("b", "1")].concat());
    cluster
        .play(1, &["get b\r\n", &set("a", "new")].concat())
        .expect(&(hit("b", "1") + "STORED\r\n"));
    fail_over(&mut cluster);
    answer.expect("VALUE a 7 3\r\nold\r\nEND\r\nVA 3 f7\r\nold\r\nSTORED\r\n");
}

#[test]
fn read_between_a_barrier_and_a_write_survives_failover() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let answer = cluster.command(3, "flushdb, get n, incr n");
    cluster.command(1, "set n 7").is("+OK");
    fail_over(&mut cluster);
    answer.is("+OK $-1 :1");
}

#[test]
fn a_leader_without_the_items_refuses_the_read() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, "get n\r\nincr n 1\r\n");
    cluster.advance_ms(100);
    cluster.driver(2).reads.recalled = Default::default();
    fail_over(&mut cluster);
    answer.expect(&[NO_LEADER, "1\r\n"].concat());
}

#[test]
fn large_replies_stay_out_of_the_log() {
    let large = "x".repeat(100_000);
    for id in [1, 3] {
        let mut cluster = counting();
        cluster.command(1, &format!("set k {large}")).is("+OK");
        let before = cluster.last_index(1);
        let gets = "getrange k 0 -1, ".repeat(15);
        let answer = cluster.command(id, &format!("{gets}incr n, {gets}del k, get k"));
        let replies = (bulk(&large).repeat(15) + ":1\r\n").repeat(2) + "$-1\r\n";
        assert!(cluster.complete(id, answer) == replies);
        let entries = cluster.driver(1).node().commands_after(before);
        let logged: usize = entries.map(|entry| entry.0.len()).sum();
        assert!((1..1000).contains(&logged), "{logged} bytes");
    }
}

#[test]
fn large_read_between_writes_survives_failover() {
    let mut cluster = counting();
    let large = "x".repeat(100_000);
    cluster.command(1, &format!("set k {large}")).is("+OK");
    cluster.hold(Kind::Reply);
    let answer = cluster.command(3, "incr n, get k, del k, incr n");
    fail_over(&mut cluster);
    assert!(cluster.complete(3, answer) == format!(":1\r\n{}:1\r\n:2\r\n", bulk(&large)));
}

#[test]
fn a_write_keeps_its_id_although_the_read_before_it_has_become_large() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let answer = cluster.command(3, "get k, incr n");
    cluster.command(1, "setrange k 99999 x").is(":100000");
    fail_over(&mut cluster);
    answer.is("$-1 :1");
}

#[test]
fn a_read_between_writes_may_need_more_than_a_turn() {
    let mut cluster = counting();
    let large = "x".repeat(1_000_000);
    cluster.command(1, &format!("set k {large}")).is("+OK");
    let answer = cluster.command(3, "incr n, mget k k k k k, del k");
    assert!(cluster.complete(3, answer) == format!(":1\r\n*5\r\n{}:1\r\n", bulk(&large).repeat(5)));
}
