//! Tests that writes with client-assigned IDs take effect once, whichever server they are sent to,
//! and that the client is told exactly what is known about their outcome.

use state::keystore::sessions::MAX_SESSIONS;

use super::*;

const SESSION_UNKNOWN: &str = "SERVER_ERROR session unknown, not executed\r\n";
const SESSION_OVER: &str = "SERVER_ERROR session unknown, outcome unknown\r\n";

/// Returns three servers with server 1 as the leader, session 5 open, and `n` set to 0.
fn counting() -> Cluster {
    let mut cluster = Cluster::led(3);
    cluster.play(1, "session 5\r\nset n 0 0 1\r\n0\r\n").expect("OK\r\nSTORED\r\n");
    cluster
}

fn incr(sequence: u64) -> String {
    format!("incr n 1 @5.{sequence}.{sequence}\r\n")
}

fn incr_again(sequence: u64) -> String {
    format!("incr n 1 @5.{sequence}.{sequence}!\r\n")
}

fn expect_count(cluster: &mut Cluster, count: u64) {
    cluster.advance_ms(100);
    cluster.play(2, "get n\r\n").expect(&hit("n", &count.to_string()));
}

#[test]
fn a_write_is_sent_to_every_server_and_takes_effect_once() {
    let mut cluster = counting();
    cluster.play(1, &incr(1)).expect("1\r\n");
    for server in [1, 2, 3, 1] {
        cluster.play(server, &incr_again(1)).expect("1\r\n");
        cluster.play(server, &incr(1)).expect("1\r\n");
    }
    cluster.play(3, &incr(2)).expect("2\r\n");
    cluster.play(1, &incr_again(2)).expect("2\r\n");
    expect_count(&mut cluster, 2);
    for server in [2, 3] {
        assert_eq!(cluster.take_sent(server, Kind::Open), 0, "the client's session is enough");
    }
    assert_eq!(cluster.driver(1).local.keystore.sessions().len(), 1);
}

#[test]
fn retried_pipeline_gets_same_replies() {
    let mut cluster = counting();
    let run = "set a 0 0 1 @5.1.1\r\nx\r\nincr n 2 @5.2.1\r\ndelete a @5.3.1\r\n";
    let again = run.replace(".1\r\n", ".1!\r\n");
    cluster.play(3, run).expect("STORED\r\n2\r\nDELETED\r\n");
    cluster.play(1, &again).expect("STORED\r\n2\r\nDELETED\r\n");
    cluster.play(2, &again).expect("STORED\r\n2\r\nDELETED\r\n");
    cluster.play(1, "incr n 1 @5.3.1!\r\n").expect("DELETED\r\n");
    expect_count(&mut cluster, 2);
}

#[test]
fn retry_takes_effect_once_if_leader_dies_after_commit() {
    let mut cluster = counting();
    cluster.play(1, &incr(1)).expect("1\r\n");
    cluster.isolate(1);
    cluster.elect(2);
    cluster.play(2, &incr_again(1)).expect("1\r\n");
    cluster.play(3, &incr_again(1)).expect("1\r\n");
    expect_count(&mut cluster, 1);
}

#[test]
fn retry_takes_effect_once_if_leader_is_deposed_before_commit() {
    let mut cluster = counting();
    cluster.cut(1, 2);
    cluster.cut(1, 3);
    let first = cluster.play(1, &incr(1));
    cluster.elect(2);
    cluster.play(3, &incr_again(1)).expect("1\r\n");
    first.expect_none();
    // The first attempt is forwarded with the same IDs, and gets the same reply.
    cluster.heal();
    cluster.break_link(1, 2);
    first.expect("1\r\n");
    expect_count(&mut cluster, 1);
}

#[test]
fn retry_takes_effect_once_if_next_leader_has_the_entry() {
    let mut cluster = counting();
    // The entry reaches the followers, but their acknowledgements are lost.
    cluster.cut(2, 1);
    cluster.cut(3, 1);
    let first = cluster.play(1, &incr(1));
    first.expect_none();
    cluster.isolate(1);
    cluster.elect(3);
    cluster.play(3, &incr_again(1)).expect("1\r\n");
    expect_count(&mut cluster, 1);
    cluster.heal();
    cluster.advance_ms(300);
    first.expect("1\r\n");
}

#[test]
fn unknown_session_error_distinguishes_first_attempt_from_retry() {
    let mut cluster = counting();
    for server in [1, 3] {
        cluster.play(server, "incr n 1 @6.1.1\r\n").expect(SESSION_UNKNOWN);
        cluster.play(server, "incr n 1 @6.1.1!\r\n").expect(SESSION_OVER);
        let run = "incr n 1 @6.1.1\r\nset a 0 0 1 @6.2.1\r\nx\r\n";
        cluster.play(server, run).expect(&SESSION_UNKNOWN.repeat(2));
    }
    assert_eq!(cluster.take_sent(3, Kind::Open), 0, "nobody else's session will do");
    cluster.play(1, &incr(1)).expect("1\r\n");
    cluster.outlive_sessions(1);
    for server in [1, 2] {
        cluster.play(server, &incr_again(1)).expect(SESSION_OVER);
        cluster.play(server, &incr(2)).expect(SESSION_UNKNOWN);
    }
    expect_count(&mut cluster, 1);
}

#[test]
fn only_first_attempt_is_reported_as_not_executed() {
    let mut cluster = counting();
    cluster.isolate(1);
    cluster.isolate(2);
    cluster.isolate(3);
    cluster.advance_ms(3_000);
    let first = cluster.play(3, &incr(1));
    let again = cluster.play(3, &incr_again(1));
    cluster.advance_ms(PAST_THE_DEADLINE_MS);
    first.expect(NO_LEADER);
    again.expect(UNKNOWN);
    let now = cluster.now();
    cluster.driver(3).handle_stop(now);
    cluster.play(3, &incr(1)).expect(SHUTTING_DOWN);
    cluster.play(3, &incr_again(1)).expect(UNKNOWN);
}

#[test]
fn follower_resends_client_named_write_to_next_leader() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, &incr(1));
    cluster.isolate(1);
    cluster.release(0);
    cluster.break_link(3, 1);
    cluster.elect(2);
    answer.expect("1\r\n");
    expect_count(&mut cluster, 1);

    // This time the session expires between the two attempts.
    cluster.heal();
    cluster.advance_ms(100);
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, &incr(2));
    cluster.outlive_sessions(2);
    cluster.release(0);
    cluster.break_link(3, 2);
    cluster.advance_ms(50);
    answer.expect(SESSION_OVER);
    expect_count(&mut cluster, 2);
}

#[test]
fn a_session_is_opened_once_through_any_server() {
    let mut cluster = counting();
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, "session 7\r\n");
    // Deliver the reply that opens the follower's own session, which makes the request take effect
    // once.
    cluster.release(1);
    answer.expect("OK\r\n");
    cluster.hold(Kind::Reply);
    let answer = cluster.play(3, "session 8\r\n");
    cluster.play(1, "incr n 1 @8.1.1\r\n").expect("1\r\n");
    assert_eq!(cluster.driver(1).local.keystore.sessions().len(), 4);
    // The sessions expire, and the follower then resends the unanswered request.
    cluster.outlive_sessions(1);
    cluster.release(0);
    cluster.break_link(3, 1);
    cluster.advance_ms(50);
    answer.expect(UNKNOWN);
    cluster.play(1, "incr n 1 @8.1.1!\r\n").expect(SESSION_OVER);
    expect_count(&mut cluster, 1);
}

#[test]
fn flood_of_new_sessions_evicts_no_active_session() {
    let mut cluster = counting();
    cluster.play(1, &incr(1)).expect("1\r\n");
    let opens: Vec<String> =
        (0..MAX_SESSIONS as u64 - 1).map(|id| format!("session {:x}\r\n", 100 + id)).collect();
    for batch in opens.chunks(256) {
        cluster.play(1, &batch.concat()).expect(&"OK\r\n".repeat(batch.len()));
    }
    cluster.advance_ms(2_000);
    cluster.play(1, &incr(2)).expect("2\r\n");
    let refusal = "SERVER_ERROR too many sessions, not executed\r\n";
    cluster.play(1, "session f00d\r\n").expect(refusal);
    // A forwarding server's session has priority, and evicts a less recently used session.
    let batch = ["session f00d\r\n", &set("k", "v")].concat();
    cluster.play(3, &batch).expect(&[refusal, "STORED\r\n"].concat());
    cluster.play(1, &incr_again(2)).expect("2\r\n");
    // Sessions become idle with time even if nothing is written.
    cluster.advance_ms(9_000);
    cluster.play(1, "session f00d\r\n").expect("OK\r\n");
    cluster.play(1, &incr(3)).expect("3\r\n");
}
