//! Tests that a poll at any server waits for an event under its prefix and misses none.

use std::time::Duration;

use model::item::EventId;
use model::request::poll::{EventsPoll, EventsReply, TooOld};
use model::transaction::Reply;
use model::version::KEY_HISTORY;
use protocol::memcached::parse_transaction_reply;
use state::keystore::HistoryPolicy;

use super::expiry::lives;
use super::*;

const WAIT_MS: u64 = 5000;

impl Cluster {
    pub(super) fn poll(&mut self, id: u64, prefixes: &[&'static str], after: EventId) -> Answer {
        let prefixes = prefixes.iter().map(|prefix| (*prefix).into()).collect();
        let poll = EventsPoll {
            prefixes,
            after,
            wait: Duration::from_millis(WAIT_MS),
            ..EventsPoll::default()
        };
        self.play_requests(id, vec![Request::Transaction(poll.transaction().unwrap())])
    }

    pub(super) fn place(&mut self) -> EventId {
        self.poll(1, &[], EventId::default()).polled().through
    }
}

impl Answer {
    #[track_caller]
    pub(super) fn reply(&self) -> Reply {
        let out = self.0.lock().unwrap().first().expect("it is answered").out.clone();
        parse_transaction_reply(out).unwrap()
    }

    #[track_caller]
    pub(super) fn polled(&self) -> EventsReply {
        EventsReply::from_reply(&self.reply()).unwrap()
    }

    #[track_caller]
    pub(super) fn tells(&self, expected: &[&str]) {
        let polled = self.polled();
        let told =
            polled.events().map(|it| format!("{} {}", it.kind.name(), it.key.escape_ascii()));
        assert_eq!(told.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn event_wakes_matching_polls_on_all_servers() {
    let mut cluster = Cluster::led(3);
    let place = cluster.place();
    for id in 1..=3 {
        let [all, near, exact, longer, other, two] =
            [&[""][..], &["a/"], &["a/b"], &["a/bc"], &["a/a"], &["z", "a"]].map(|prefixes| {
                cluster.poll(id, prefixes, EventId::end_of(place.revision + 2 * id - 2))
            });
        all.expect_none();
        cluster.play(1, &set("a/b", "1"));
        cluster.pass_ms(1);
        [all, near, exact, two].iter().for_each(|answer| answer.tells(&["set a/b"]));
        [&longer, &other].iter().for_each(|answer| answer.expect_none());
        cluster.play(1, "mx a/\r\n");
        cluster.pass_ms(1);
        [longer, other].iter().for_each(|answer| answer.tells(&["delete-prefix a/"]));
        assert_eq!(cluster.driver(id).polls.watches.len(), 0);
    }
}

#[test]
fn a_poll_that_has_long_waited_at_a_follower_needs_no_heartbeat() {
    let mut cluster = Cluster::led(3);
    let place = cluster.place();
    let answer = cluster.poll(2, &["k"], place);
    cluster.advance_ms(1000);
    cluster.play(1, &set("k", "1"));
    answer.tells(&["set k"]);
}

#[test]
fn a_poll_without_events_ends_with_a_bookmark_of_the_present() {
    let mut cluster = Cluster::led(3);
    let place = cluster.place();
    let answer = cluster.poll(2, &["quiet/"], place);
    cluster.play(1, &set("other", "1"));
    cluster.advance_ms(WAIT_MS - 100);
    answer.expect_none();
    cluster.advance_ms(200);
    answer.tells(&[]);
    assert!(answer.polled().is_current && answer.polled().through > place);
}

#[test]
fn expiry_produces_timely_event_without_reads() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &lives("k", 1));
    let place = cluster.place();
    let answers = [1, 2, 3].map(|id| cluster.poll(id, &["k"], place));
    cluster.advance_ms(990);
    answers.iter().for_each(Answer::expect_none);
    cluster.pass_ms(12);
    for answer in &answers {
        answer.tells(&["expire k"]);
        assert_eq!(answer.polled().encoded, answers[0].polled().encoded);
    }
}

#[test]
fn quiet_watch_gets_new_cursor_before_old_one_expires() {
    let mut cluster = Cluster::led(3);
    (1..=3).for_each(|id| cluster.driver(id).keystore_mut().set_default_history_limit(4096));
    let first = cluster.place();
    let mut place = first;
    let mut answer = cluster.poll(1, &["quiet/"], first);
    for _ in 0..200 {
        cluster.play(1, &set("other", "1"));
        assert!(cluster.driver(2).local.keystore.history().oldest() <= place);
        if !answer.0.lock().unwrap().is_empty() {
            answer.tells(&[]);
            place = answer.polled().through;
            answer = cluster.poll(1, &["quiet/"], place);
        }
    }
    let oldest = cluster.driver(1).local.keystore.history().oldest();
    assert_eq!(
        TooOld::from_reply(&cluster.poll(1, &["quiet/"], first).reply()),
        Some(TooOld { oldest })
    );
    cluster.poll(1, &["other"], oldest).polled();
}

#[test]
fn a_server_that_loses_its_leader_keeps_no_poll() {
    let mut cluster = Cluster::led(3);
    let place = cluster.place();
    let answers = [1, 3].map(|id| cluster.poll(id, &[""], place));
    cluster.isolate(1);
    cluster.elect(2);
    cluster.advance_ms(2000);
    answers.iter().for_each(|answer| answer.tells(&[]));
    let refused = cluster.poll(1, &[""], place);
    cluster.advance_ms(WAIT_MS + PAST_THE_DEADLINE_MS);
    refused.expect(NO_LEADER);
}

#[test]
fn a_server_that_stops_gives_its_polls_back() {
    let mut cluster = Cluster::led(3);
    let place = cluster.place();
    let answer = cluster.poll(2, &[""], place);
    let now = cluster.now();
    cluster.driver(2).handle_stop(now);
    answer.expect(SHUTTING_DOWN);
}

#[test]
fn first_watch_turns_on_the_history_of_values_on_all_servers() {
    for asked in [1, 3] {
        let mut cluster = Cluster::led(3);
        let policy = HistoryPolicy { has_explicit_size: false, records_watches_since: KEY_HISTORY };
        (1..=3).for_each(|id| cluster.driver(id).keystore_mut().set_history_policy(policy));
        cluster.play(1, &set("k", "1"));
        cluster.advance_ms(200);
        let histories = |cluster: &mut Cluster| {
            [1, 2, 3].map(|id| {
                let history = cluster.driver(id).keystore().history();
                (history.has_values(), history.limit_bytes())
            })
        };
        assert_eq!(histories(&mut cluster), [(false, 1 << 20); 3]);
        let poll = cluster.poll(asked, &[], EventId::default());
        cluster.advance_ms(200);
        poll.polled();
        assert_eq!(histories(&mut cluster), [(true, 32 << 20); 3]);
    }
}

#[test]
fn poll_fails_if_history_is_disabled() {
    let mut cluster = Cluster::led(1);
    cluster.driver(1).keystore_mut().set_default_history_limit(0);
    let Reply::Error(text) = cluster.poll(1, &[""], EventId::default()).reply() else { panic!() };
    assert!(text.ends_with(b"raise the setting history-size"));
}

#[test]
fn many_quiet_watches_get_bookmarks_in_time() {
    let mut cluster = Cluster::led(1);
    cluster.driver(1).keystore_mut().set_default_history_limit(16 * 1024);
    let first = cluster.place();
    let mut crowd: Vec<_> = (0..500).map(|_| cluster.poll(1, &["quiet/"], first)).collect();
    let mut bookmarks = 0;
    for _ in 0..1000 {
        cluster.play(1, &set("other", "1"));
        for answer in crowd.iter_mut().filter(|it| !it.0.lock().unwrap().is_empty()) {
            answer.tells(&[]);
            *answer = cluster.poll(1, &["quiet/"], answer.polled().through);
            bookmarks += 1;
        }
    }
    assert!((1000..=2000).contains(&bookmarks), "{bookmarks}");
}
