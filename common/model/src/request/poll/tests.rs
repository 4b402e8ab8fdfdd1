use super::*;
use crate::commands::NO_PERMISSION;
use crate::item::EventKind;
use crate::limits::{MAX_POLL_WAIT, MAX_PREFIX_BYTES, MAX_WATCHED_PREFIXES};
use crate::request::waiter::BlockingCommand;
use crate::request::watch::{ListItems, MALFORMED, Page, transaction};
use crate::transaction::{Reply, ReplyEncoding, Transaction};

fn poll(prefixes: &[&'static str]) -> EventsPoll {
    EventsPoll {
        db: 3,
        prefixes: prefixes.iter().map(|prefix| Bytes::from(*prefix)).collect(),
        after: EventId::end_of(u64::MAX),
        count: 7,
        wait: Duration::from_millis(1500),
    }
}

fn parse(transaction: &Transaction) -> Option<Result<EventsPoll, Reply>> {
    Some(Poll::from_transaction(transaction)?.map(|poll| match poll {
        Poll::Events(poll) => poll,
        other => panic!("{other:?}"),
    }))
}

#[test]
fn polls_round_trip_in_binary_and_command_form() {
    use WaiterStage::{Joins, Leaves, Waits};
    let body = transaction(0, &[b"brpop", b"jobs", b"0"]).unwrap().body().clone();
    let pop = Transaction::new(body, ReplyEncoding::Resp2, 100).unwrap();
    assert_eq!(Poll::from_transaction(&pop), None);
    let pop = BlockingCommand::from_transaction(&pop).unwrap().unwrap();
    let ticket = QueueTicket { term: 2, number: 7 };
    let waiting = |ticket| {
        Poll::Keys(KeysPoll {
            tag: 3,
            ..KeysPoll::waiting(&pop, ticket, Duration::from_micros(4_001))
        })
    };
    let after = EventId { revision: 9, number: 1 };
    let events = Poll::Events(EventsPoll { after, ..poll(&["a/"]) });
    for (poll, text, stage) in [
        (events, "Changes.poll 9-1 7 1500 a/", None),
        (waiting(None), "waiters.poll 5 0 0 brpop jobs 0", Some(Joins)),
        (waiting(Some(ticket)), "waiters.poll 2 7 5 brpop jobs 0", Some(Waits)),
        (Poll::Keys(KeysPoll::leaving(&pop, ticket)), "waiters.poll 2 7 0", Some(Leaves)),
        (Poll::Messages(MessagesPoll { port: "p".into(), after }), "channels.poll p 9-1", None),
        (Poll::Changes(ChangesPoll { after: None }), "changes.keys", None),
        (Poll::Changes(ChangesPoll { after: Some(after) }), "changes.keys 9-1", None),
    ] {
        let sent = poll.transaction().unwrap();
        let words: Vec<_> = sent.parts().commands().flatten().collect();
        assert_eq!(words.join(&b' '), text.as_bytes(), "{text}");
        assert_eq!(poll.waiter_stage(), stage, "{text}");
        let mut encoded = Vec::new();
        poll.encode(&mut encoded);
        assert_eq!(Poll::decode(&encoded.into()).as_ref(), Some(&poll));
        assert_eq!(Poll::from_transaction(&sent), Some(Ok(poll)));
    }
}

#[test]
fn binary_polls_keep_the_fields_that_format_8_reads() {
    let encoded = |poll: Poll| {
        let mut encoded = Vec::new();
        poll.encode(&mut encoded);
        encoded
    };
    let after = EventId { revision: 9, number: 1 };
    let events = EventsPoll { db: 3, after, count: 7, ..EventsPoll::default() };
    assert_eq!(encoded(Poll::Events(events)), [0, 9, 1, 3, 5, 7, 0]);
    let messages = MessagesPoll { port: "p".into(), after };
    assert_eq!(encoded(Poll::Messages(messages)), [2, 9, 1, crate::version::NEWEST as u8, 1, b'p']);
}

#[test]
fn answers_keep_their_reply_format() {
    use Reply::{Array, Boolean, Integer};
    let check = |kind, answer: PollReply, reply: Reply| {
        assert_eq!(PollReply::from_reply(kind, &reply).as_ref(), Some(&answer));
        assert_eq!(answer.into_reply(), reply);
        assert_eq!(PollReply::from_reply(kind, &NO_PERMISSION), None);
    };
    let bulk = |text: &'static str| Reply::Bulk(text.into());
    let through = EventId { revision: 9, number: 1 };
    let events = EventsReply { through, cluster: "c".into(), ..EventsReply::default() };
    let id = bulk("\x09\0\0\0\0\0\0\0\x01\0\0\0");
    let parts = vec![bulk(""), id, Boolean(false), Reply::bulk(vec![0; 12]), bulk("c")];
    check(PollKind::Events, PollReply::Events(events), Array(parts));
    let text = "TOOOLD 9-1 is the oldest id that a watch can resume after: list the items again, or \
                raise the setting history-size";
    check(
        PollKind::Events,
        PollReply::TooOld(TooOld { oldest: through }),
        Reply::static_error(text),
    );

    let ticket = QueueTicket { term: 2, number: 7 };
    let keys =
        KeysReply { ticket, is_ready: true, ids: vec!["5-0".into()], ..KeysReply::default() };
    let parts = [Integer(2), Integer(7), Boolean(true), Boolean(false), Array(vec![bulk("5-0")])];
    let known = PollReply::Keys(KeysReply { knows_pop: true, ..keys.clone() });
    check(PollKind::Keys, known, Array([&parts[..], &[Boolean(true)]].concat()));
    check(PollKind::Keys, PollReply::Keys(keys), Array(parts.into()));
    check(PollKind::Keys, PollReply::Left, Reply::OK);

    let messages = MessagesReply { encoded: Bytes::new(), cluster: "c".into() };
    check(PollKind::Messages, PollReply::Messages(messages), Array(vec![bulk(""), bulk("c")]));
    let text = "TOOOLD the messages after this place are gone";
    check(PollKind::Messages, PollReply::Missed, Reply::static_error(text));
}

#[test]
fn watch_requests_and_answers_round_trip() {
    for poll in [poll(&[]), poll(&["", "a/"])] {
        let transaction = poll.transaction().unwrap();
        assert_eq!(ListItems::from_transaction(&transaction), None);
        assert_eq!(parse(&transaction), Some(Ok(poll)));
    }
    for after in [None, Some(Bytes::new()), Some("a/b".into())] {
        let list = ListItems { db: 2, prefix: "a/".into(), after, skips_values: true };
        assert_eq!(ListItems::from_transaction(&list.transaction().unwrap()), Some(Ok(list)));
    }
    let mut encoded = Vec::new();
    Event::new(EventKind::Delete, 3, b"a/b").encode(&mut encoded);
    let encoded = Bytes::from(encoded);
    let through = EventId { revision: 9, number: 1 };
    let polled = EventsReply { encoded, through, is_current: true, ..EventsReply::default() };
    assert_eq!(
        EventsReply::from_reply(&PollReply::Events(polled.clone()).into_reply()).as_ref(),
        Some(&polled)
    );
    let page = Page { encoded: polled.encoded.clone(), revision: 9, has_more: true };
    assert_eq!(Page::from_reply(&page.clone().into_reply()), Some(page));
    let cut = EventsReply { encoded: polled.encoded.slice(..42), ..polled };
    assert_eq!(EventsReply::from_reply(&PollReply::Events(cut).into_reply()), None);
}

#[test]
fn watch_is_narrowed_to_user_prefix() {
    let seen = |prefix| {
        let mut transaction = poll(&[prefix]).transaction().unwrap();
        transaction.scope.prefix = "app/".into();
        parse(&transaction).unwrap().map(|poll| poll.prefixes)
    };
    assert_eq!(seen(""), Ok(vec!["app/".into()]));
    assert_eq!(seen("ap"), Ok(vec!["app/".into()]));
    assert_eq!(seen("app/x"), Ok(vec!["app/x".into()]));
    assert_eq!(seen("apple"), Err(NO_PERMISSION));
}

#[test]
fn parse_enforces_poll_limits() {
    let of = |words: &[&[u8]]| parse(&transaction(0, words).unwrap()).unwrap();
    assert_eq!(of(&[b"changes.poll", b"0", b"0", b"4000000000"]).unwrap().wait, MAX_POLL_WAIT);
    assert_eq!(of(&[b"changes.poll", b"0", b"-1", b"0"]), Err(MALFORMED));
    assert_eq!(of(&[b"changes.poll", b"$"]), Err(MALFORMED));
    assert!(of(&[b"changes.poll", b"0", b"0", b"0", &[0; MAX_PREFIX_BYTES + 1]]).is_err());
    let many = poll(&[""; MAX_WATCHED_PREFIXES + 1]).transaction().unwrap();
    assert!(parse(&many).unwrap().is_err());
}
