//! A single watcher, which chooses its next request and processes the reply.

use std::time::Duration;

use bytes::Bytes;
use model::item::EventId;
use model::request::Request;
use model::request::poll::{EventsPoll, EventsReply, TooOld};
use model::request::watch::{ListItems, Page};
use model::transaction::Reply;
use raft::Index;

use super::record::Told;
use crate::history::{Key, key_name};
use crate::queue::Micros;
use crate::rng::Rng;

/// Some are wider than the prefixes that clients delete, some narrower, and one has no keys.
const PREFIXES: [&str; 10] = ["", "", "k", "k0/", "k1/", "k2/", "k1/1", "k2/1", "k0/0.lock", "x"];

const WAITS_MS: [u64; 6] = [0, 0, 20, 100, 300, 1_000];

/// A rare wait that exceeds the deadline of other requests.
const LONG_WAIT_MS: u64 = 6_000;

/// A request of a watcher.
#[derive(Clone, Debug)]
pub(super) enum Question {
    Poll(EventsPoll),
    List(ListItems),
}

impl Question {
    pub(super) fn request(&self) -> Request {
        let transaction = match self {
            Question::Poll(poll) => poll.transaction(),
            Question::List(list) => list.transaction(),
        };
        Request::Transaction(transaction.expect("the prefixes are short"))
    }

    /// `None` if the reply is no answer to it.
    pub(super) fn with(self, reply: &Reply) -> Option<Told> {
        Some(match (self, TooOld::from_reply(reply)) {
            (Question::Poll(poll), Some(too_old)) => Told::TooOld(poll, too_old),
            (Question::Poll(poll), None) => Told::Polled(poll, EventsReply::from_reply(reply)?),
            (Question::List(list), _) => Told::Page(list, Page::from_reply(reply)?),
        })
    }
}

pub(super) struct Watcher {
    pub(super) rng: Rng,
    /// Its mean pause between two requests. A slow watcher falls out of a small history.
    pub(super) think: Micros,
    /// The databases in use.
    databases: [u8; 2],
    db: u8,
    prefixes: Vec<Bytes>,
    /// It has all events up to here. `None` before a watch begins.
    place: Option<EventId>,
    /// Whether that is the oldest place that a server has named.
    pub(super) is_at_edge: bool,
    /// Whether it has caught up after the last fault, and rests.
    pub(super) is_done: bool,
}

impl Watcher {
    pub(super) fn new(mut rng: Rng, think: Micros, other_db: u8) -> Self {
        let think = think * rng.pick(&[1, 3, 12]);
        let (db, prefixes, place, is_at_edge, is_done) = Default::default();
        Watcher { rng, think, databases: [0, other_db], db, prefixes, place, is_at_edge, is_done }
    }

    /// Its next request, when the log has `committed` entries. In a hurry, it does not wait.
    pub(super) fn ask(&mut self, committed: Index, is_in_hurry: bool) -> Question {
        if !is_in_hurry && self.rng.chance(80) {
            self.place = None;
        }
        let after = match self.place {
            Some(place) => place,
            None => match self.begin(committed) {
                Ok(place) => *self.place.insert(place),
                Err(question) => return question,
            },
        };
        let count = *self.rng.pick(&[0, 0, 0, 1, 2, 5]);
        let wait_ms = if self.rng.chance(20) { LONG_WAIT_MS } else { *self.rng.pick(&WAITS_MS) };
        let wait = Duration::from_millis(wait_ms);
        let (count, wait) = if is_in_hurry { (0, Duration::ZERO) } else { (count, wait) };
        Question::Poll(EventsPoll {
            db: self.db,
            prefixes: self.prefixes.clone(),
            after,
            count,
            wait,
        })
    }

    /// Begins a watch of other prefixes. Returns its place, or the request that tells it.
    fn begin(&mut self, committed: Index) -> Result<EventId, Question> {
        let rng = &mut self.rng;
        let db = self.databases[usize::from(rng.chance(250))];
        let count = *rng.pick(&[1, 1, 2, 3]);
        self.prefixes = (0..count).map(|_| Bytes::from(*rng.pick(&PREFIXES))).collect();
        (self.db, self.is_at_edge) = (db, false);
        match rng.below(10) {
            0..3 => {
                self.prefixes.truncate(1);
                let after = rng.chance(200).then(|| key_name(rng.below(6) as Key));
                Err(Question::List(ListItems {
                    db,
                    prefix: self.prefixes[0].clone(),
                    after,
                    ..ListItems::default()
                }))
            }
            3..5 => Err(Question::Poll(EventsPoll { db, ..EventsPoll::default() })),
            5..7 => Ok(EventId::end_of(committed + rng.between(1, 12))),
            7..9 => {
                let revision = committed.saturating_sub(rng.below(20));
                Ok(EventId { revision, number: *rng.pick(&[0, 1, u32::MAX]) })
            }
            _ => Ok(EventId::default()),
        }
    }

    /// Goes on from an answer.
    pub(super) fn learn(&mut self, told: &Told) {
        self.place = match told {
            Told::Polled(_, polled) => Some(polled.through),
            Told::TooOld(_, too_old) => self.rng.chance(700).then_some(too_old.oldest),
            Told::Page(_, page) => Some(EventId::end_of(page.revision)),
        };
        self.is_at_edge = matches!(told, Told::TooOld(..));
    }
}
