//! A server that answers the requests of watches with what a test gives it.

mod mirror;
mod stream;

use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use model::operation::{Event as Raw, EventId as RawId, EventKind as Kind};
use model::request::poll::{Answer, EventsAnswer, EventsPoll, Poll, TooOld};
use model::request::watch::{ListItems, Page};
use model::transaction::{ReplyForm, Transaction};

use super::*;
use crate::routing::router::Options;
use crate::tests::{Act, Fake, met, packed};

/// The newest revision, for a poll without prefixes.
pub(crate) const NOW: u64 = 10;

pub(crate) struct Script {
    pub(crate) fake: Fake,
    answers: Sender<Act>,
    shared: Arc<Mutex<Shared>>,
}

struct Shared {
    asked: Vec<String>,
    cluster: &'static str,
}

impl Script {
    /// When its answers are used up, it says that there is no news.
    pub(crate) fn new(first: impl IntoIterator<Item = Act>) -> Self {
        let (answers, next) = channel();
        let shared = Arc::new(Mutex::new(Shared { asked: Vec::new(), cluster: "a" }));
        let theirs = shared.clone();
        let fake = Fake::start(move |line, body| {
            assert_eq!(line.split(' ').count(), 2, "a watch has no ids: {line}");
            let request = Transaction::new(body.to_vec().into(), ReplyForm::Packed, 0).unwrap();
            let cluster = theirs.lock().unwrap().cluster.into();
            let quiet = EventsAnswer { is_current: true, cluster, ..EventsAnswer::default() };
            let (asked, through) = match (Poll::of(&request), ListItems::of(&request)) {
                (Some(Ok(Poll::Events(poll))), _) if poll.prefixes.is_empty() => {
                    return packed(
                        &Answer::Events(EventsAnswer { through: RawId::end_of(NOW), ..quiet })
                            .into_reply(),
                    );
                }
                (Some(Ok(Poll::Events(EventsPoll { after, wait, .. }))), _) => {
                    let verb = if wait.is_zero() { "poll" } else { "wait" };
                    (format!("{verb} {}", EventId(after)), after)
                }
                (_, Some(Ok(ListItems { after, .. }))) => {
                    (format!("list {}", after.unwrap_or_default().escape_ascii()), id("0"))
                }
                _ => return met([]),
            };
            let is_list = asked.starts_with("list");
            let patience = Duration::from_millis(if is_list { 30_000 } else { 5 });
            let Ok(answer) = next.recv_timeout(patience) else {
                return packed(&Answer::Events(EventsAnswer { through, ..quiet }).into_reply());
            };
            theirs.lock().unwrap().asked.push(asked);
            answer
        });
        let script = Script { fake, answers, shared };
        script.answer(first);
        script
    }

    fn answer(&self, acts: impl IntoIterator<Item = Act>) {
        acts.into_iter().for_each(|act| self.answers.send(act).unwrap());
    }

    /// The requests that have got one of the given answers.
    pub(crate) fn asked(&self) -> Vec<String> {
        self.shared.lock().unwrap().asked.clone()
    }

    fn restore(&self) {
        self.shared.lock().unwrap().cluster = "b";
    }

    fn cluster(&self) -> Cluster {
        Cluster::with_servers(vec![self.fake.address], patient())
    }
}

fn patient() -> Options {
    let time = Duration::from_secs(30);
    Options { deadline: time, attempt_timeout: time, connect_timeout: time, ..Options::default() }
}

fn id(text: &str) -> RawId {
    RawId::parse(text.as_bytes()).unwrap()
}

pub(crate) fn event(place: &str, kind: Kind, key: &'static [u8]) -> Raw<'static> {
    Raw { id: id(place), ..Raw::new(kind, 0, key) }
}

pub(crate) fn set(place: &str, key: &'static str, value: &'static str) -> Raw<'static> {
    Raw { value: value.as_bytes(), ..event(place, Kind::Set, key.as_bytes()) }
}

fn encoded(events: &[Raw<'_>]) -> bytes::Bytes {
    let mut bytes = Vec::new();
    events.iter().for_each(|event| event.encode(&mut bytes));
    bytes.into()
}

/// An answer that reaches the end of the history.
pub(crate) fn answer(events: &[Raw<'_>], through: &str) -> EventsAnswer {
    let (encoded, through, cluster) = (encoded(events), id(through), "a".into());
    EventsAnswer { encoded, through, is_current: true, cluster, ..EventsAnswer::default() }
}

pub(crate) fn polled(events: &[Raw<'_>], through: &str) -> Act {
    packed(&Answer::Events(answer(events, through)).into_reply())
}

/// An answer that does not reach the end of the history.
fn part(events: &[Raw<'_>], through: &str) -> Act {
    packed(
        &Answer::Events(EventsAnswer { is_current: false, ..answer(events, through) }).into_reply(),
    )
}

pub(crate) fn page(items: &[(&'static str, &'static str)], revision: u64, has_more: bool) -> Act {
    let items: Vec<_> = items.iter().map(|(key, value)| set("0", key, value)).collect();
    packed(&Page { encoded: encoded(&items), revision, has_more }.into_reply())
}

pub(crate) fn too_old(oldest: &str) -> Act {
    packed(&Answer::TooOld(TooOld { oldest: id(oldest) }).into_reply())
}

fn shown(snapshot: &Snapshot) -> String {
    let items = snapshot.items().iter().map(|(key, item)| {
        format!(" {}={}", key.escape_ascii(), item.value().unwrap().escape_ascii())
    });
    format!("{}:{}", snapshot.revision(), items.collect::<String>())
}
