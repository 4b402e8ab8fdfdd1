use std::time::Duration;

use super::*;
use crate::limits::{MAX_POLL_WAIT, MAX_WATCHED_PREFIXES};
use crate::operation::{Event, EventKind};

fn poll(prefixes: &[&'static str]) -> Poll {
    Poll {
        is_of_format_3: true,
        db: 3,
        prefixes: prefixes.iter().map(|prefix| Bytes::from(*prefix)).collect(),
        after: EventId::end_of(u64::MAX),
        count: 7,
        wait: Duration::from_millis(1500),
    }
}

#[test]
fn requests_and_answers_survive() {
    for poll in [poll(&[]), poll(&["", "a/"])] {
        let transaction = poll.transaction().unwrap();
        assert_eq!(ListItems::of(&transaction), None);
        assert_eq!(Poll::of(&transaction), Some(Ok(poll)));
    }
    for after in [None, Some(Bytes::new()), Some("a/b".into())] {
        let list = ListItems {
            db: 2,
            prefix: "a/".into(),
            after,
            skips_values: true,
            ..ListItems::default()
        };
        assert_eq!(ListItems::of(&list.transaction().unwrap()), Some(Ok(list)));
    }
    let mut encoded = Vec::new();
    Event::new(EventKind::Delete, 3, b"a/b").encode(&mut encoded);
    let (encoded, through) = (Bytes::from(encoded), EventId { revision: 9, number: 1 });
    let polled = Polled { encoded, through, is_current: true, ..Polled::default() };
    assert_eq!(Polled::of(&polled.clone().into_reply()).as_ref(), Some(&polled));
    let page = Page { encoded: polled.encoded.clone(), revision: 9, has_more: true };
    assert_eq!(Page::of(&page.clone().into_reply()), Some(page));
    assert_eq!(TooOld::of(&TooOld { oldest: through }.reply()), Some(TooOld { oldest: through }));
    let cut = Polled { encoded: polled.encoded.slice(..42), ..polled };
    assert_eq!(Polled::of(&cut.into_reply()), None);
}

#[test]
fn a_user_watches_only_its_own_prefix() {
    let seen = |prefix| {
        let mut transaction = poll(&[prefix]).transaction().unwrap();
        transaction.scope.prefix = "app/".into();
        Poll::of(&transaction).unwrap().map(|poll| poll.prefixes)
    };
    assert_eq!(seen(""), Ok(vec!["app/".into()]));
    assert_eq!(seen("ap"), Ok(vec!["app/".into()]));
    assert_eq!(seen("app/x"), Ok(vec!["app/x".into()]));
    assert_eq!(seen("apple"), Err(NO_PERMISSION));
}

#[test]
fn a_poll_has_limits() {
    let of = |words: &[&[u8]]| Poll::of(&transaction(0, words).unwrap()).unwrap();
    assert_eq!(of(&[b"changes.poll", b"0", b"0", b"4000000000"]).unwrap().wait, MAX_POLL_WAIT);
    assert_eq!(of(&[b"changes.poll", b"0", b"-1", b"0"]), Err(MALFORMED));
    assert_eq!(of(&[b"changes.poll", b"$"]), Err(MALFORMED));
    assert!(of(&[b"changes.poll", b"0", b"0", b"0", &[0; MAX_LONG_KEY_BYTES + 1]]).is_err());
    let many = poll(&[""; MAX_WATCHED_PREFIXES + 1]).transaction().unwrap();
    assert!(Poll::of(&many).unwrap().is_err());
}
