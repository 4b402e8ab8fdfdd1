//! Tests for admitting and evicting sessions while the session table is full. The order of use
//! decides, regardless of the wall clocks.

use state::keystore::sessions::{Limits, MAX_SESSIONS};

use super::*;

const OK: &str = "OK\r\n";
const REFUSED: &str = "SERVER_ERROR too many sessions, not executed\r\n";
const AN_HOUR_MS: u64 = 3_600_000;

/// The time for which a used session is protected from eviction, plus one step.
const SPARED_MS: u64 = 11_100;

/// Returns three servers with server 1 as the leader, and a session table that holds `sessions`
/// sessions.
fn with_room_for(sessions: usize) -> Cluster {
    let mut cluster = Cluster::led(3);
    for id in 1..=3 {
        cluster.driver(id).local.keystore.limit_sessions(Limits { sessions, ..Limits::default() });
    }
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    cluster
}

fn open(sessions: impl IntoIterator<Item = u64>) -> String {
    sessions.into_iter().map(|id| format!("session {id:x}\r\n")).collect()
}

fn incr(session: u64, sequence: u64) -> String {
    format!("incr n 1 @{session:x}.{sequence:x}.1\r\n")
}

/// Leaves the replicated clock an hour ahead of all wall clocks.
fn leave_the_clock_ahead(cluster: &mut Cluster) {
    let wall_ms = cluster.now().wall_ms;
    cluster.jump_clocks(wall_ms + AN_HOUR_MS);
    cluster.play(1, &set("hour", "1")).expect("STORED\r\n");
    cluster.jump_clocks(wall_ms);
}

#[test]
fn session_eviction_works_while_replicated_clock_is_ahead() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("n", "0")).expect("STORED\r\n");
    leave_the_clock_ahead(&mut cluster);
    let all: Vec<u64> = (1..=MAX_SESSIONS as u64).collect();
    for some in all.chunks(256) {
        cluster.play(1, &open(some.iter().copied())).expect(&OK.repeat(some.len()));
    }
    cluster.play(1, &open([0xf00d])).expect(REFUSED);
    // Use the session that would be evicted first if eviction went by ID.
    cluster.play(1, &incr(1, 1)).expect("1\r\n");
    cluster.advance_ms(SPARED_MS);
    cluster.play(1, &incr(2, 1)).expect("2\r\n");
    cluster.play(1, &open([0xf00d])).expect(OK);
    cluster.play(1, &incr(3, 1)).expect("SERVER_ERROR session unknown, not executed\r\n");
    cluster.play(1, "incr n 1 @1.1.1!\r\n").expect("1\r\n");
    cluster.play(1, "incr n 1 @2.1.1!\r\n").expect("2\r\n");
}

#[test]
fn pipeline_opens_sessions_up_to_free_and_idle_slots() {
    let mut cluster = with_room_for(4);
    cluster.play(1, &open(1..=3)).expect(&OK.repeat(3));
    cluster.advance_ms(SPARED_MS);
    cluster.play(1, &incr(2, 1)).expect("1\r\n");
    // One slot is free, and sessions 1 and 3 are idle.
    cluster.play(1, &open(11..=15)).expect(&[&OK.repeat(3), REFUSED, REFUSED].concat());
    cluster.play(1, "incr n 1 @2.1.1!\r\n").expect("1\r\n");
    // A session that is already open needs no new slot.
    cluster.play(1, &open([2, 16, 12])).expect(&[OK, REFUSED, OK].concat());
}

#[test]
fn unapplied_opens_count_toward_session_limit() {
    let mut cluster = with_room_for(3);
    cluster.slow_disk(1);
    cluster.slow_disk(2);
    cluster.slow_disk(3);
    let first = cluster.play(1, &open([1, 2]));
    let second = cluster.play(1, &open([3, 4]));
    first.expect_none();
    second.expect_none();
    for _ in 0..20 {
        for id in 1..=3 {
            cluster.play_slowly(id);
        }
    }
    first.expect(&OK.repeat(2));
    second.expect(&[OK, REFUSED].concat());
}

#[test]
fn new_leader_initially_protects_all_sessions() {
    let mut cluster = with_room_for(2);
    cluster.play(1, &open([1, 2])).expect(&OK.repeat(2));
    cluster.advance_ms(60_000);
    cluster.elect(2);
    cluster.play(2, &open([3])).expect(REFUSED);
    cluster.advance_ms(9_000);
    cluster.play(2, &open([3])).expect(REFUSED);
    cluster.advance_ms(2_000);
    cluster.play(2, &open([3])).expect(OK);
    cluster.play(2, &incr(1, 1)).expect("SERVER_ERROR session unknown, not executed\r\n");
    cluster.play(2, &incr(2, 1)).expect("1\r\n");
}

#[test]
fn sessions_survive_pause_and_free_slots_on_expiry() {
    let mut cluster = with_room_for(2);
    cluster.play(1, &open([1, 2])).expect(&OK.repeat(2));
    cluster.play(1, &open([3])).expect(REFUSED);
    let wall_ms = cluster.now().wall_ms;
    cluster.jump_clocks(wall_ms + AN_HOUR_MS);
    cluster.play(1, &open([3])).expect(REFUSED);
    cluster.outlive_sessions(1);
    cluster.play(1, &open([3, 4, 5])).expect(&[&OK.repeat(2), REFUSED].concat());
    assert_eq!(cluster.driver(1).local.keystore.sessions().len(), 2);
}

#[test]
fn stats_report_clock_that_is_far_behind() {
    let mut cluster = with_room_for(2);
    let shows = |cluster: &mut Cluster, text: &str| {
        cluster.advance_ms(100);
        let answer = cluster.play(2, "stats raft\r\n").text().expect("an answer");
        assert!(answer.contains(&format!("STAT clock_behind_ms {text}")), "{answer}");
    };
    shows(&mut cluster, "0\r\n");
    leave_the_clock_ahead(&mut cluster);
    shows(&mut cluster, "3599");
    assert_eq!(cluster.driver(2).local.trouble(), None);
}
