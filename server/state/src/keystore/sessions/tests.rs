use super::*;

const NOW: u64 = 10_000_000;

fn id(sequence: u64, done_below: u64) -> RequestId {
    RequestId { session: 7, sequence, done_below }
}

fn open() -> Sessions {
    let mut sessions = Sessions::default();
    assert!(sessions.open(7, NOW, NOW, 1));
    sessions
}

#[test]
fn recorded_write_returns_its_outcome_on_retry() {
    let mut sessions = open();
    assert_eq!(sessions.lookup(id(1, 1), NOW, NOW), WriteStatus::New);
    sessions.record(id(1, 1), Outcome::Number(42), NOW, 2);
    assert_eq!(sessions.lookup(id(1, 1), NOW, NOW), WriteStatus::Applied(Outcome::Number(42)));
    assert_eq!(sessions.lookup(id(2, 1), NOW, NOW), WriteStatus::New);
}

#[test]
fn write_in_an_unknown_session_is_rejected() {
    let other = RequestId { session: 8, ..id(1, 1) };
    assert_eq!(open().lookup(other, NOW, NOW), WriteStatus::NoSession);
}

#[test]
fn session_expires_unless_it_is_used() {
    let mut sessions = open();
    let later = NOW + SESSION_TTL_MS;
    assert_eq!(sessions.lookup(id(1, 1), later, later), WriteStatus::New);
    sessions.record(id(1, 1), Outcome::Stored, later, 2);
    let even_later = later + SESSION_TTL_MS;
    assert_eq!(
        sessions.lookup(id(1, 1), even_later, even_later),
        WriteStatus::Applied(Outcome::Stored)
    );
    let dead = even_later + 1;
    assert_eq!(sessions.lookup(id(1, 1), dead, dead), WriteStatus::NoSession);
    assert_eq!(sessions.lookup(id(2, 1), dead, dead), WriteStatus::NoSession);
}

#[test]
fn stale_entry_cannot_reopen_an_expired_session() {
    let mut sessions = open();
    let dead = NOW + SESSION_TTL_MS + 1;
    assert!(!sessions.open(7, NOW, dead, 1), "the delayed duplicate of the entry that opened it");
    assert!(sessions.open(7, dead, dead, 1), "an entry of today");
    assert_eq!(sessions.lookup(id(1, 1), NOW, dead), WriteStatus::NoSession, "a write of long ago");
}

#[test]
fn opening_again_keeps_the_replies() {
    let mut sessions = open();
    sessions.record(id(1, 1), Outcome::Stored, NOW, 2);
    assert!(sessions.open(7, NOW, NOW, 1));
    assert_eq!(sessions.lookup(id(1, 1), NOW, NOW), WriteStatus::Applied(Outcome::Stored));
}

#[test]
fn acknowledged_outcomes_are_dropped_but_not_reapplied() {
    let mut sessions = open();
    for sequence in 1..=5 {
        sessions.record(id(sequence, 1), Outcome::Stored, NOW, 2);
    }
    sessions.record(id(6, 4), Outcome::Stored, NOW, 2);
    assert_eq!(sessions.replies(), 3);
    assert_eq!(sessions.lookup(id(3, 4), NOW, NOW), WriteStatus::Forgotten);
    assert_eq!(sessions.lookup(id(4, 4), NOW, NOW), WriteStatus::Applied(Outcome::Stored));
    // The sender claims to already have the outcome of the very write that it is sending.
    sessions.record(id(7, 100), Outcome::Deleted, NOW, 2);
    assert_eq!(sessions.lookup(id(7, 100), NOW, NOW), WriteStatus::Applied(Outcome::Deleted));
}

#[test]
fn sequence_numbers_may_arrive_out_of_order() {
    let mut sessions = open();
    for sequence in [5, 2, 9, 3] {
        assert_eq!(sessions.lookup(id(sequence, 1), NOW, NOW), WriteStatus::New);
        sessions.record(id(sequence, 1), Outcome::Number(sequence), NOW, 2);
    }
    for sequence in [2, 3, 5, 9] {
        let known = WriteStatus::Applied(Outcome::Number(sequence));
        assert_eq!(sessions.lookup(id(sequence, 1), NOW, NOW), known);
    }
    assert_eq!(sessions.lookup(id(4, 1), NOW, NOW), WriteStatus::New);
}

#[test]
fn the_table_is_bounded() {
    let mut sessions = Sessions::default();
    for session in 1..=MAX_SESSIONS as u64 + 1 {
        assert!(sessions.open(session, NOW, NOW, session));
    }
    assert_eq!(sessions.len(), MAX_SESSIONS);
    let at = |session| RequestId { session, ..id(1, 1) };
    assert_eq!(sessions.lookup(at(1), NOW, NOW), WriteStatus::NoSession, "the oldest made room");
    assert_eq!(sessions.lookup(at(2), NOW, NOW), WriteStatus::New);

    let mut sessions = open();
    for sequence in 1..=MAX_REPLIES as u64 + 10 {
        sessions.record(id(sequence, 1), Outcome::Stored, NOW, 1 + sequence);
    }
    assert_eq!(sessions.replies(), MAX_REPLIES);
    assert_eq!(sessions.lookup(id(10, 1), NOW, NOW), WriteStatus::Forgotten);
    assert_eq!(sessions.lookup(id(11, 1), NOW, NOW), WriteStatus::Applied(Outcome::Stored));
}

/// Creates a table with the given limits on sessions and outcomes.
fn table(sessions: usize, replies: usize) -> Sessions {
    Sessions { limits: Limits { sessions, replies, ..Limits::default() }, ..Sessions::default() }
}

/// Returns the ids of the sessions in the table.
fn ids(sessions: &Sessions) -> Vec<u64> {
    sessions.table.keys().copied().collect()
}

#[test]
fn lru_session_is_evicted_while_the_clock_stands_still() {
    let mut sessions = table(3, 100);
    for (index, session) in [(1, 2), (2, 1), (3, 3)] {
        assert!(sessions.open(session, NOW, NOW, index));
    }
    let write = RequestId { session: 2, ..id(1, 1) };
    sessions.record(write, Outcome::Stored, NOW, 4);
    assert!(sessions.open(9, NOW, NOW, 5));
    assert_eq!(ids(&sessions), [2, 3, 9], "1 was used before them");
    // Reopening a session counts as a use.
    assert!(sessions.open(3, NOW, NOW, 6));
    assert!(sessions.open(1, NOW, NOW, 7));
    assert_eq!(ids(&sessions), [1, 3, 9]);
}

#[test]
fn session_eviction_follows_log_order_not_time() {
    let mut sessions = table(2, 100);
    let jumped = NOW + SESSION_TTL_MS - 1;
    // Session 2 has the later time of use, because a use within the same second does not update the
    // time of session 1.
    assert!(sessions.open(1, NOW, NOW, 1));
    assert!(sessions.open(2, NOW + 999, NOW + 999, 2));
    let write = RequestId { session: 1, ..id(1, 1) };
    sessions.record(write, Outcome::Stored, NOW + 999, 3);
    assert!(sessions.open(3, jumped, jumped, 4));
    assert_eq!(ids(&sessions), [1, 3]);
}

#[test]
fn room_counts_free_and_unprotected_sessions() {
    let mut sessions = table(4, 100);
    for session in 1..=3 {
        assert!(sessions.open(session, NOW, NOW, 10 * session));
    }
    let behind = |index: u64| move |last: u64| last > index;
    for (index, count) in [(9, 1), (10, 2), (29, 3), (30, 4)] {
        assert_eq!(sessions.available_slots(NOW, behind(index)), count, "behind {index}");
    }
    let late = NOW + SESSION_TTL_MS + 1;
    assert_eq!(sessions.available_slots(late, behind(9)), 4, "those that have expired");
    assert_eq!(sessions.free_slots(), 1);
}

#[test]
fn replies_of_all_sessions_are_bounded_together() {
    let mut sessions = Sessions::default();
    let full = MAX_ALL_REPLIES / MAX_REPLIES;
    let mut index = 0;
    for session in (1..=full as u64 + 1).rev() {
        index += 1;
        assert!(sessions.open(session, NOW, NOW, index));
        for sequence in 1..=MAX_REPLIES as u64 {
            let id = RequestId { session, sequence, done_below: 1 };
            index += 1;
            sessions.record(id, Outcome::Stored, NOW, index);
        }
        assert!(sessions.replies() <= MAX_ALL_REPLIES);
    }
    assert_eq!(sessions.len(), full, "the oldest made room");
    let oldest = RequestId { session: full as u64 + 1, sequence: 1, done_below: 1 };
    assert_eq!(sessions.lookup(oldest, NOW, NOW), WriteStatus::NoSession);
}

#[test]
fn using_a_shared_session_does_not_copy_it() {
    let mut sessions = open();
    let frozen = sessions.clone();
    assert!(sessions.open(7, NOW, NOW, 2));
    assert!(Arc::ptr_eq(&sessions.table[&7].session, &frozen.table[&7].session));
    assert_eq!((sessions.table[&7].used_index, frozen.table[&7].used_index), (2, 1));
}

#[test]
fn clone_does_not_see_later_writes() {
    let mut sessions = open();
    sessions.record(id(1, 1), Outcome::Stored, NOW, 2);
    let frozen = sessions.clone();
    sessions.record(id(2, 1), Outcome::Stored, NOW, 2);
    assert_eq!(frozen.lookup(id(2, 1), NOW, NOW), WriteStatus::New);
    assert_eq!(frozen.replies(), 1);
}

#[test]
fn table_round_trips_and_rejects_wrong_lengths() {
    let mut sessions = open();
    assert!(sessions.open(9, NOW, NOW, 1));
    for (sequence, reply) in (1..).zip([Outcome::Stored, Outcome::Number(u64::MAX)]) {
        sessions.record(id(sequence, 2), reply, NOW, 2);
    }
    let mut bytes = Vec::new();
    sessions.encode(&mut bytes);
    assert_eq!(Sessions::decode(&bytes), Some(sessions));
    for length in 0..bytes.len() {
        assert_eq!(Sessions::decode(&bytes[..length]), None, "cut to {length}");
    }
    bytes.push(0);
    assert_eq!(Sessions::decode(&bytes), None, "a byte too many");
}
