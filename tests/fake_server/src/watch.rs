//! A fake server that replies to watch requests with responses queued by the test.

use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use model::item::{Event as Raw, EventId as RawId, EventKind as Kind};
use model::request::poll::{EventsPoll, EventsReply, Poll, PollReply, TooOld};
use model::request::watch::{ListItems, Page};
use model::transaction::{ReplyEncoding, Transaction};

use crate::{Act, Fake, met, packed};

/// The newest revision, for a poll without prefixes.
pub const NOW: u64 = 10;

pub struct Script {
    pub fake: Fake,
    answers: Sender<Act>,
    shared: Arc<Mutex<Shared>>,
}

struct Shared {
    asked: Vec<String>,
    cluster: &'static str,
}

impl Script {
    /// When its answers are used up, it says that there is no news.
    pub fn new(first: impl IntoIterator<Item = Act>) -> Self {
        let (answers, next) = channel();
        let shared = Arc::new(Mutex::new(Shared { asked: Vec::new(), cluster: "a" }));
        let theirs = shared.clone();
        let fake = Fake::start(move |line, body| {
            assert_eq!(line.split(' ').count(), 2, "a watch has no ids: {line}");
            let request = Transaction::new(body.to_vec().into(), ReplyEncoding::Packed, 0).unwrap();
            let cluster = theirs.lock().unwrap().cluster.into();
            let quiet = EventsReply { is_current: true, cluster, ..EventsReply::default() };
            let (asked, through) =
                match (Poll::from_transaction(&request), ListItems::from_transaction(&request)) {
                    (Some(Ok(Poll::Events(poll))), _) if poll.prefixes.is_empty() => {
                        return packed(
                            &PollReply::Events(EventsReply {
                                through: RawId::end_of(NOW),
                                ..quiet
                            })
                            .into_reply(),
                        );
                    }
                    (Some(Ok(Poll::Events(EventsPoll { after, wait, .. }))), _) => {
                        let verb = if wait.is_zero() { "poll" } else { "wait" };
                        let is_end = after == RawId::end_of(after.revision);
                        let place =
                            if is_end { after.revision.to_string() } else { after.to_string() };
                        (format!("{verb} {place}"), after)
                    }
                    (_, Some(Ok(ListItems { after, .. }))) => {
                        (format!("list {}", after.unwrap_or_default().escape_ascii()), id("0"))
                    }
                    _ => return met([]),
                };
            let is_list = asked.starts_with("list");
            let patience = Duration::from_millis(if is_list { 30_000 } else { 5 });
            let Ok(answer) = next.recv_timeout(patience) else {
                return packed(&PollReply::Events(EventsReply { through, ..quiet }).into_reply());
            };
            theirs.lock().unwrap().asked.push(asked);
            answer
        });
        let script = Script { fake, answers, shared };
        script.answer(first);
        script
    }

    /// Queues further answers.
    pub fn answer(&self, acts: impl IntoIterator<Item = Act>) {
        acts.into_iter().for_each(|act| self.answers.send(act).unwrap());
    }

    /// The requests that have got one of the given answers.
    pub fn asked(&self) -> Vec<String> {
        self.shared.lock().unwrap().asked.clone()
    }

    /// Makes the server answer as another cluster, as it does after a restore.
    pub fn restore(&self) {
        self.shared.lock().unwrap().cluster = "b";
    }
}

/// Parses an event id.
pub fn id(text: &str) -> RawId {
    RawId::parse(text.as_bytes()).unwrap()
}

pub fn event(place: &str, kind: Kind, key: &'static [u8]) -> Raw<'static> {
    Raw { id: id(place), ..Raw::new(kind, 0, key) }
}

pub fn set(place: &str, key: &'static str, value: &'static str) -> Raw<'static> {
    Raw { value: value.as_bytes(), ..event(place, Kind::Set, key.as_bytes()) }
}

fn encoded(events: &[Raw<'_>]) -> bytes::Bytes {
    let mut bytes = Vec::new();
    events.iter().for_each(|event| event.encode(&mut bytes));
    bytes.into()
}

/// An answer that reaches the end of the history.
pub fn answer(events: &[Raw<'_>], through: &str) -> EventsReply {
    let encoded = encoded(events);
    let through = id(through);
    let cluster = "a".into();
    EventsReply { encoded, through, is_current: true, cluster, ..EventsReply::default() }
}

pub fn polled(events: &[Raw<'_>], through: &str) -> Act {
    packed(&PollReply::Events(answer(events, through)).into_reply())
}

/// An answer that does not reach the end of the history.
pub fn part(events: &[Raw<'_>], through: &str) -> Act {
    packed(
        &PollReply::Events(EventsReply { is_current: false, ..answer(events, through) })
            .into_reply(),
    )
}

pub fn page(items: &[(&'static str, &'static str)], revision: u64, has_more: bool) -> Act {
    let items: Vec<_> = items.iter().map(|(key, value)| set("0", key, value)).collect();
    packed(&Page { encoded: encoded(&items), revision, has_more }.into_reply())
}

pub fn too_old(oldest: &str) -> Act {
    packed(&PollReply::TooOld(TooOld { oldest: id(oldest) }).into_reply())
}
