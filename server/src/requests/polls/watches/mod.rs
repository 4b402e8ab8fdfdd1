//! Answers the polls of watches from the history. `model::request::watch` has the idea.
//!
//! ```text
//! confirmed like a read --> ready --> reads the history --> answered
//!                             ^              | no event so far
//!                             |              v
//!                             +--------- waiting
//!          an event of its prefix; its time is up; its place is at risk; another leader
//! ```
//!
//! **Invariant.** No event up to [`Watches::seen`] concerns a poll that waits. So a poll goes on from
//! there, and waiting costs nothing for each poll.
//!
//! A poll is answered before its place is too old, even without an event. If this server fails, the
//! forwarder sends the same poll to another one, which must still have that place.

mod waiting;

use std::collections::VecDeque;

use bytes::Bytes;
use common::cluster::forward::Ended;
use common::port::Batch;
use model::limits::{MAX_POLLS, MAX_POLLS_BYTES};
use model::operation::EventId;
use model::request::Request;
use model::request::poll::{Answer, EventsAnswer, EventsPoll, Poll};
use model::response::refusal::Refusal;
use model::transaction::Reply;
use raft::{NodeId, Time};
use state::keystore::{Excerpt, Keystore};

use crate::requests::job::{Job, Jobs};
use crate::requests::{Driver, Now};
use waiting::Waiting;

/// The work of one turn, as bytes that could be copied in that time. It is a fraction of a
/// millisecond, so that watchers delay no write for longer.
const TURN_BYTES: usize = 512 * 1024;

/// An answer, and examining an event, take about as long as copying so many bytes.
const ANSWER_BYTES: usize = 4 * 1024;
const EXAMINED_BYTES: usize = 32;

/// Most new events that one turn compares with the waiting polls.
const SEEN_PER_TURN: usize = 32 * 1024;

/// Most polls without events that one turn answers.
const DUE_PER_TURN: usize = 32;

const NO_HISTORY: Reply = Reply::fixed_error(
    "ERR this cluster keeps no history for watches: raise the setting history-size",
);

/// A poll with its progress.
struct Watch {
    job: Box<Job>,
    poll: EventsPoll,
    /// No event up to this place is left to deliver.
    place: EventId,
    /// It waits no longer than until then.
    until: Time,
}

/// The polls at this server.
#[derive(Default)]
pub(crate) struct Watches {
    ready: VecDeque<Watch>,
    waiting: Waiting,
    /// The size of all of them.
    bytes: usize,
    /// See the top of this file.
    seen: EventId,
    /// Whether there are events after that place.
    is_behind: bool,
    /// No gap of the history up to this place concerns a poll that waits.
    gaps_seen: EventId,
    /// The leader that the waiting polls rely on, and whether this server could follow it.
    source: (Option<NodeId>, bool),
    /// Until then, a follower need not read again: see [`Driver::keep_up`].
    next_read: Time,
}

impl Watches {
    /// The number of polls.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.ready.len() + self.waiting.len()
    }

    /// When there is something to do, apart from new events.
    #[inline]
    pub(crate) fn next(&self) -> Option<Time> {
        let next_time = || self.waiting.next_time().map(|at| if self.is_behind { 0 } else { at });
        if self.ready.is_empty() { next_time() } else { Some(0) }
    }

    /// Takes a batch of confirmed reads if it is a poll.
    #[inline]
    pub(crate) fn take(&mut self, now: Now, mut job: Box<Job>) -> Option<Box<Job>> {
        let [Request::Transaction(transaction)] = &job.batch.requests[..] else { return Some(job) };
        match Poll::of(transaction) {
            None | Some(Ok(Poll::Keys(_) | Poll::Messages(_))) => return Some(job),
            Some(Err(error)) => job.finish_with(&error),
            Some(Ok(_)) if self.len() >= MAX_POLLS || self.bytes > MAX_POLLS_BYTES => {
                job.give_up(Refusal::Busy);
            }
            Some(Ok(Poll::Events(poll))) => {
                job.batch.bytes = job.batch.bytes.max(transaction.body().len());
                self.bytes += job.batch.bytes;
                let wait_us = if poll.prefixes.is_empty() { 0 } else { poll.wait.as_micros() };
                let (place, until) = (poll.after, now.mono_us + wait_us as Time);
                self.ready.push_back(Watch { job, poll, place, until });
            }
        }
        None
    }

    /// Takes out all batches, unanswered.
    pub(crate) fn take_all(&mut self) -> Jobs {
        let Watches { ready, mut waiting, .. } = std::mem::take(self);
        let all = ready.into_iter().chain(std::iter::from_fn(|| waiting.take_any()));
        all.map(|watch| watch.job).collect()
    }

    /// Makes a poll ready for which no event up to `place` is left.
    fn wake(&mut self, watch: Watch, place: EventId) {
        self.ready.push_back(Watch { place: watch.place.max(place), ..watch });
    }

    /// Has all polls answered that wait.
    fn wake_all(&mut self) {
        while let Some(watch) = self.waiting.take_any() {
            self.wake(Watch { until: 0, ..watch }, self.seen);
        }
    }

    /// Wakes the polls that the new events concern. Returns whether some events are left for later.
    fn see(&mut self, keystore: &Keystore) -> bool {
        let history = keystore.history();
        for gap in history.gaps_after(std::mem::replace(&mut self.gaps_seen, history.newest())) {
            for watch in self.waiting.take_in(gap) {
                self.wake(watch, self.seen);
            }
        }
        let Ok(mut events) = history.events_after(self.seen) else {
            self.wake_all();
            return false;
        };
        for _ in 0..SEEN_PER_TURN {
            let Some(event) = (self.waiting.len() > 0).then(|| events.next()).flatten() else {
                return false;
            };
            while let Some(watch) = self.waiting.take_concerned(event) {
                self.wake(watch, self.seen);
            }
            self.seen = event.id;
        }
        true
    }

    /// Answers a poll that is ready, or lets it wait. Returns the work in bytes.
    fn go_on(&mut self, now: Now, watch: Watch, keystore: &Keystore, cluster: &Bytes) -> usize {
        let Watch { poll, place, until, .. } = &watch;
        let (history, end) = (keystore.history(), keystore.history_end());
        let place = if poll.prefixes.is_empty() { end } else { *place };
        let (reply, work) = match keystore.excerpt(poll, place) {
            _ if history.limit_bytes() == 0 => (NO_HISTORY, 0),
            Err(too_old) => (Answer::TooOld(too_old).into_reply(), 0),
            Ok(Excerpt { encoded, through, is_last, examined }) => {
                let at_risk_before = history.at_risk_before();
                let work = examined * EXAMINED_BYTES + 2 * encoded.len();
                let is_safe = poll.after >= at_risk_before;
                if encoded.is_empty() && is_last && is_safe && now.mono_us < *until {
                    self.waiting.insert(Watch { place: through, ..watch });
                    return work + ANSWER_BYTES / 4;
                }
                let (encoded, is_current, cluster) = (encoded.into(), is_last, cluster.clone());
                (
                    Answer::Events(EventsAnswer {
                        encoded,
                        through,
                        is_current,
                        at_risk_before,
                        cluster,
                    })
                    .into_reply(),
                    work,
                )
            }
        };
        self.bytes -= watch.job.batch.bytes;
        watch.job.finish_with(&reply);
        work + ANSWER_BYTES
    }
}

impl Driver {
    /// Answers polls, as many as one turn has time for.
    #[inline]
    pub(crate) fn serve_watches(&mut self, now: Now) {
        if self.watches.len() > 0 {
            self.serve_polls(now);
        }
    }

    fn serve_polls(&mut self, now: Now) {
        let source = (self.node.leader(), self.can_read());
        let Driver { watches, keystore, telemetry, .. } = self;
        watches.is_behind = watches.see(keystore);
        if !watches.is_behind {
            watches.seen = keystore.history_end();
        }
        // Their next polls find the way to a server that has the news.
        if std::mem::replace(&mut watches.source, source) != source {
            watches.wake_all();
        }
        let at_risk_before = keystore.history().at_risk_before();
        let (mut work, mut cluster) = (0, None);
        let mut go_on = |watches: &mut Watches, watch| {
            let cluster =
                cluster.get_or_insert_with(|| telemetry.process.cluster.to_string().into());
            watches.go_on(now, watch, keystore, cluster)
        };
        while work < TURN_BYTES
            && let Some(watch) = watches.ready.pop_front()
        {
            work += go_on(watches, watch);
        }
        // A poll examines all events of the time for which it was ready, and one that is due returns
        // at once. So these must not make a queue longer.
        for _ in 0..if watches.ready.is_empty() && !watches.is_behind { DUE_PER_TURN } else { 1 } {
            let Some(watch) = watches.waiting.take_due(now.mono_us, at_risk_before) else { break };
            let place = watch.place.max(watches.seen);
            go_on(watches, Watch { place, ..watch });
        }
        self.keep_up(now);
    }

    /// Lets a follower with waiting polls learn at once when its last entries are committed. The
    /// leader tells it so for a heartbeat after each read.
    fn keep_up(&mut self, now: Now) {
        let follows = self.node.leader().is_some() && !self.node.is_leader();
        let waits = self.watches.waiting.len() > 0 && self.node.last_index() > self.node.commit();
        if follows && waits && now.mono_us >= self.watches.next_read {
            self.watches.next_read = now.mono_us + self.node.config().heartbeat_us / 2;
            self.handle_client(now, Batch::unheard(Vec::new()));
            self.reads.ask(now, &mut self.node);
        }
    }

    /// Gives all polls back to their senders, which ask again.
    pub(crate) fn give_back_watches(&mut self, now: Now) {
        for job in self.watches.take_all() {
            self.ended(now, job, Ended::NotExecuted);
        }
    }
}
