//! Tests that writes which change nothing get no log entry, unless a guarantee requires one.

use cluster::forward::open_session;
use frontend::Batch;
use model::limits::SESSION_TTL;
use model::transaction::Budget;
use state::keystore::sessions::{LONGEST_PAUSE_MS, Limits};

use super::*;
use crate::requests::{ForwardId, Forwarder, Thresholds};

impl Cluster {
    /// Returns three servers, of which server 3 has a session and has used it to set `lock`.
    pub(super) fn with_session() -> Cluster {
        let mut cluster = Cluster::led(3);
        cluster.command(3, "set lock 1").is("+OK");
        cluster
    }

    /// Runs these commands, checks their replies, and returns how many entries they added to the
    /// log of server 1.
    #[track_caller]
    pub(super) fn entries_of(&mut self, id: u64, text: &str, replies: &str) -> u64 {
        let before = self.last_index(1);
        self.command(id, text).is(replies);
        self.last_index(1) - before
    }

    /// Runs commands through server 3, which loses the reply and resends them.
    pub(super) fn repeated(&mut self, text: &str) -> Answer {
        self.hold(Kind::Reply);
        let answer = self.command(3, text);
        self.release(0);
        self.break_link(3, 1);
        answer
    }
}

#[test]
fn writes_without_effect_are_not_logged() {
    let mut cluster = Cluster::with_session();
    for id in [1, 3] {
        let pipeline = "get lock, lpop q, set lock 2 nx, del a; zpopmin z, get lock";
        assert_eq!(cluster.entries_of(id, pipeline, "$1 1 $-1 $-1 *2 :0 *0 $1 1"), 0);
        assert_eq!(cluster.entries_of(id, "set a 1 never", "-ERR syntax error"), 0);
    }
}

#[test]
fn long_or_large_writes_without_effect_are_not_logged() {
    let mut cluster = Cluster::with_session();
    let large = "x".repeat(100_000);
    cluster.command(1, &format!("set large {large}")).is("+OK");
    assert_eq!(cluster.entries_of(3, "set large 1 nx get", &format!("$100000 {large}")), 0);
    let turn = Budget { work_bytes: 1200, ..Budget::TURN };
    cluster.driver(1).set_thresholds(Thresholds { turn, part_bytes: 8 });
    assert_eq!(cluster.entries_of(3, "del a; del b; del c", "*3 :0 :0 :0"), 0);
    cluster.command(3, "incr a").is(":1");
}

#[test]
fn the_reply_waits_for_the_entries_that_it_has_seen() {
    let mut cluster = Cluster::led(1);
    cluster.slow_disk(1);
    let winner = cluster.command(1, "set lock 1 nx");
    let loser = cluster.command(1, "set lock 2 nx");
    loser.expect_none();
    cluster.sync(1);
    winner.is("+OK");
    loser.is("$-1");
}

#[test]
fn deposed_leader_forwards_unlogged_write_to_next_leader() {
    let mut cluster = Cluster::with_session();
    cluster.isolate(1);
    cluster.elect(2);
    cluster.command(2, "del lock").is(":1");
    let answer = cluster.command(1, "set lock 2 nx");
    answer.expect_none();
    cluster.heal();
    cluster.advance_ms(200);
    answer.is("+OK");
}

#[test]
fn retry_gets_reply_of_attempt_that_took_effect() {
    Cluster::with_session().repeated("del lock").is(":1");
}

#[test]
fn a_repeat_does_not_see_the_later_writes_of_its_batch() {
    let mut cluster = Cluster::with_session();
    cluster.repeated("lpop q, lpush q job").is("$-1 :1");
    cluster.command(1, "llen q").is(":1");
}

#[test]
fn delayed_attempt_has_no_effect_after_reply() {
    let mut cluster = Cluster::with_session();
    cluster.hold(Kind::Requests);
    let answer = cluster.command(3, "lpop q");
    let delayed = std::mem::take(&mut cluster.held);
    cluster.release(0);
    cluster.break_link(3, 1);
    answer.is("$-1");
    cluster.command(1, "lpush q job").is(":1");
    cluster.held = delayed;
    cluster.release(1);
    cluster.command(1, "llen q").is(":1");
}

#[test]
fn late_reply_does_not_hide_effect_of_next_attempt() {
    let mut cluster = Cluster::with_session();
    cluster.hold(Kind::Reply);
    let answer = cluster.command(3, "lpop q");
    cluster.command(1, "lpush q job").is(":1");
    cluster.break_link(3, 1);
    assert_eq!(cluster.held.len(), 2);
    cluster.release(1);
    answer.is("$3 job");
}

#[test]
fn unlogged_write_reruns_if_observed_write_is_skipped() {
    let mut cluster = Cluster::led(1);
    let limits = Limits { sessions: 1, eviction_grace_us: 0, ..Limits::default() };
    cluster.driver(1).keystore_mut().limit_sessions(limits);
    cluster.play(1, "session a\r\n").expect("OK\r\n");
    let from = ForwardId { from: Forwarder::LoadBalancer(1), number: 1 };
    let now = cluster.now();
    let open = Batch::detached(vec![open_session(0xb)]);
    cluster.driver(1).handle_forwarded(now, from, WriteIds::default(), open);
    cluster.ask(1, "set lock 0 0 1 @a.1.1\r\n1\r\n");
    cluster.command(1, "set lock 2 nx").is("+OK");
}

#[test]
fn expiry_is_logged_before_a_reply_reveals_it() {
    let mut cluster = Cluster::led(1);
    cluster.driver(1).keystore_mut().set_default_history_limit(0);
    cluster.slow_disk(1);
    cluster.command(1, "set k v px 5");
    cluster.pass_ms(10);
    let answer = cluster.command(1, "del k");
    cluster.sync(1);
    answer.expect_none();
    cluster.sync(1);
    answer.is(":0");
    assert!(cluster.driver(1).keystore().get(b"k").is_none());
}

#[test]
fn a_time_that_a_write_has_read_is_logged() {
    let replies = "*2 :0 *2 $10 1700000000 $1 0";
    assert_eq!(Cluster::led(1).entries_of(1, "del k; time", replies), 1);
}

#[test]
fn a_session_that_only_polls_stays_open() {
    let mut cluster = Cluster::with_session();
    let mut entries = 0;
    for _ in 0..2 * SESSION_TTL.as_millis() as u64 / LONGEST_PAUSE_MS {
        cluster.jump_clocks(cluster.now().wall_ms + LONGEST_PAUSE_MS);
        cluster.command(1, "set other 1").is("+OK");
        entries += cluster.entries_of(3, "lpop q", "$-1");
    }
    assert_eq!(entries, 10, "one a minute");
    cluster.repeated("incr n").is(":1");
}

#[test]
fn a_consumer_that_finds_nothing_is_not_idle_and_is_stored_once_a_minute() {
    const POLL: &str = "xreadgroup group g c streams s >";
    let idle = |ms| format!("*1 *8 $4 name $1 c $7 pending :0 $4 idle :{ms} $8 inactive :-1");
    let mut cluster = Cluster::led(3);
    cluster.command(1, "xgroup create s g 0 mkstream").is("+OK");
    for entries in [1, 0, 0, 1, 0] {
        assert_eq!(cluster.entries_of(1, POLL, "*-1"), entries);
        cluster.pass_ms(7);
        cluster.command(3, "xinfo consumers s g").is(&idle(7));
        cluster.jump_clocks(cluster.now().wall_ms + 20_000);
    }
}

#[test]
fn no_write_relies_on_a_lease() {
    let mut cluster = Cluster::led(3);
    cluster.driver(1).node_mut().set_lease_reads(true);
    assert_eq!(cluster.entries_of(1, "lpop q", "$-1"), 1);
}
