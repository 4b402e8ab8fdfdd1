//! Answers the polls of watches from the event history. See `model::request::watch` for the design.
//!
//! A poll names key prefixes and a *cursor*, the position in the history after which it wants
//! events. Once its read index is applied, it is *ready*, and the history is searched for it. If
//! there is no matching event yet, the poll is *waiting* until one of these things happens:
//!
//! - An event matches one of its prefixes, or a gap in the history may hide such an event.
//! - Its deadline passes.
//! - Its cursor is *at risk*, that is, about to fall out of the history.
//! - The leader changes, or this server becomes able or unable to serve reads.
//! - Its database leaves this shard or is spread, which adds a gap to the history.
//!
//! **Invariant.** No event up to [`Watches::seen`] matches a waiting poll. A woken poll can
//! therefore resume from there, and waiting has no per-poll cost.
//!
//! A poll is answered before its cursor falls out of the history, even if there is no event. If
//! this server fails, the forwarder sends the same poll to another server, which must still have
//! that cursor.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use model::item::{Event, EventId};
use model::limits::MAX_POLLS;
use model::request::poll::{EventsPoll, EventsReply, PollReply, TooOld};
use model::response::Refusal;
use model::transaction::Reply;
use raft::{NodeId, Time};
use state::keystore::{Excerpt, Keystore, common_prefix};

use super::table::{Parked, Table};
use crate::requests::job::{Job, Jobs};
use crate::requests::local::{LocalState, Node, Now};
use crate::requests::placement::refusal_of_database;

/// The work budget of one turn, expressed as the bytes that could be copied in that time. It
/// amounts to a fraction of a millisecond, so that watchers delay no write for longer.
const TURN_BUDGET_BYTES: usize = 512 * 1024;

/// The costs of sending a reply and of examining an event, expressed as bytes copied.
const REPLY_COST_BYTES: usize = 4 * 1024;
const EVENT_COST_BYTES: usize = 32;

/// The maximum number of new events that one turn matches against the waiting polls.
const MAX_EVENTS_PER_TURN: usize = 32 * 1024;

/// The maximum number of polls without events that one turn answers.
const DUE_PER_TURN: usize = 32;

const NO_HISTORY: Reply = Reply::static_error(
    "ERR this cluster keeps no history for watches: raise the setting history-size",
);

/// The reason why a shard does not serve the watches of a database.
pub(super) enum Obstacle {
    /// A watch would silently miss the changes on all other shards.
    Spread,
    Refused(Refusal),
}

/// Returns why this cluster does not serve the watches of `db`, if it does not.
#[inline]
pub(super) fn obstacle(keystore: &Keystore, db: u8) -> Option<Obstacle> {
    let layout = keystore.settings().shard_layout()?;
    if keystore.settings().is_vacant() {
        return Some(Obstacle::Refused(Refusal::Sharded));
    }
    let refused = refusal_of_database(layout, db.into()).map(Obstacle::Refused);
    refused.or_else(|| (!layout.is_whole(db.into())).then_some(Obstacle::Spread))
}

/// The watch polls at this server.
#[derive(Default)]
pub(crate) struct Watches {
    waiting: Waiting,
    /// The last event that was matched against the waiting polls. See the module's invariant.
    seen: EventId,
    /// Whether there are unmatched events after `seen`.
    is_behind: bool,
    /// The position up to which gaps in the history were matched against the waiting polls.
    gaps_seen: EventId,
    /// The current leader, and whether this server can serve reads promptly. If either changes,
    /// this server may stop receiving new events, so all waiting polls are answered.
    source: (Option<NodeId>, bool),
    /// The earliest time at which a follower requests another read index. See
    /// [`Watches::needs_read`].
    next_read: Time,
}

impl Watches {
    /// Returns the number of polls, parked or ready.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.waiting.table.len()
    }

    /// Returns when [`Watches::serve`] next has work to do.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Time {
        match self.waiting.table.next_deadline() {
            _ if self.waiting.table.has_ready() => 0,
            Some(_) if self.is_behind => 0,
            next => next.map_or(Time::MAX, |(at, _)| at),
        }
    }

    pub(crate) fn add(&mut self, job: Box<Job>, request: EventsPoll, deadline: Time) {
        let Some(mut job) = self.waiting.table.admit(job, MAX_POLLS) else { return };
        let bytes = job.batch.bytes.max(job.poll().map_or(0, |it| it.bytes()));
        job.batch.bytes = bytes;

        // A poll without prefixes cannot match any event, so it is answered without waiting.
        let deadline = if request.prefixes.is_empty() { 0 } else { deadline };
        let poll = Watch { cursor: request.after, request };
        self.waiting.table.push_ready(Parked { job, poll, deadline, bytes });
    }

    pub(super) fn into_jobs(self) -> Jobs {
        self.waiting.table.into_jobs()
    }

    /// Answers as many polls as the turn's budget allows.
    pub(crate) fn serve(&mut self, now: Now, local: &LocalState) {
        let keystore = &local.keystore;
        self.is_behind = self.match_new_events(keystore);
        if !self.is_behind {
            self.seen = keystore.history_end();
        }
        // If the source of events has changed, answer all polls, so that their successors are
        // routed to a server that receives new events.
        let source = (local.node.leader(), local.can_read());
        if std::mem::replace(&mut self.source, source) != source {
            self.wake_all();
        }
        let cluster = LazyCell::new(|| local.process.cluster.to_string().into());
        let mut work = 0;
        while work < TURN_BUDGET_BYTES
            && let Some(watch) = self.waiting.table.pop_ready()
        {
            work += self.answer_or_park(now, watch, keystore, &cluster);
        }
        // Answer only one due poll per turn while busy. Each reply makes its sender poll again
        // immediately, which lengthens the queue of ready polls. A longer queue means more work,
        // because a ready poll must examine all events that arrive while it is queued.
        let is_busy = self.waiting.table.has_ready() || self.is_behind;
        let at_risk = keystore.history().at_risk_before();
        for _ in 0..if is_busy { 1 } else { DUE_PER_TURN } {
            let Some(mut due) = self.waiting.take_due(now.mono_us, at_risk) else { break };
            due.poll.cursor = due.poll.cursor.max(self.seen);
            self.answer_or_park(now, due, keystore, &cluster);
        }
    }

    /// Returns whether a follower with parked polls should request a read index now. The follower
    /// does not need the index itself, only a side effect of the request. For one heartbeat
    /// interval afterward, the leader tells it immediately when entries commit, so its watchers
    /// receive their events sooner.
    pub(crate) fn needs_read(&mut self, now: Now, node: &Node) -> bool {
        let follows = node.leader().is_some() && !node.is_leader();
        let waits = self.waiting.table.has_parked() && node.last_index() > node.commit();
        let is_due = follows && waits && now.mono_us >= self.next_read;
        if is_due {
            self.next_read = now.mono_us + node.config().heartbeat_us / 2;
        }
        is_due
    }

    fn wake(&mut self, mut watch: Parked<Watch>) {
        watch.poll.cursor = watch.poll.cursor.max(self.seen);
        self.waiting.table.push_ready(watch);
    }

    /// Wakes all polls, to be answered even without an event.
    fn wake_all(&mut self) {
        for watch in self.waiting.take_if(|_| true) {
            self.wake(Parked { deadline: 0, ..watch });
        }
    }

    /// Wakes the polls that match new events. Returns whether some events remain to be matched.
    fn match_new_events(&mut self, keystore: &Keystore) -> bool {
        let history = keystore.history();
        for gap in history.gaps_after(std::mem::replace(&mut self.gaps_seen, history.newest())) {
            for watch in self.waiting.take_if(|poll| gap.may_match(poll)) {
                self.wake(watch);
            }
        }

        // If unmatched events have already left the history, any poll may have missed one.
        let Ok(mut events) = history.events_after(self.seen) else {
            self.wake_all();
            return false;
        };
        for _ in 0..MAX_EVENTS_PER_TURN {
            let next = if self.waiting.table.has_parked() { events.next() } else { None };
            let Some(event) = next else { return false };
            while let Some(watch) = self.waiting.take_matching_event(event) {
                self.wake(watch);
            }
            self.seen = event.id;
        }
        true
    }

    /// Reads the history for a poll, and either answers or parks it. Returns the work done, in
    /// bytes.
    fn answer_or_park(
        &mut self,
        now: Now,
        mut watch: Parked<Watch>,
        keystore: &Keystore,
        cluster: &Bytes,
    ) -> usize {
        let Watch { request, cursor } = &mut watch.poll;
        // The layout may have changed since the poll arrived.
        if let Some(obstacle) = obstacle(keystore, request.db) {
            let too_old = PollReply::TooOld(TooOld { oldest: *cursor });
            match obstacle {
                // The load balancer asks the new owner, which knows where a watch can resume.
                Obstacle::Refused(_) if watch.job.batch.layout_version != 0 => {
                    watch.job.finish_in_part();
                }
                Obstacle::Refused(_) | Obstacle::Spread => {
                    watch.job.finish_with(&too_old.into_reply());
                }
            }
            return REPLY_COST_BYTES;
        }
        let from = if request.prefixes.is_empty() { keystore.history_end() } else { *cursor };
        let (reply, work) = match keystore.excerpt(request, from) {
            _ if keystore.history().limit_bytes() == 0 => (NO_HISTORY, 0),
            Err(too_old) => (PollReply::TooOld(too_old).into_reply(), 0),
            Ok(Excerpt { encoded, through, is_last: is_current, examined }) => {
                let at_risk_before = keystore.history().at_risk_before();
                let work = examined * EVENT_COST_BYTES + 2 * encoded.len();
                let is_safe = request.after >= at_risk_before;
                if encoded.is_empty() && is_current && is_safe && now.mono_us < watch.deadline {
                    *cursor = through;
                    self.waiting.insert(watch);
                    return work + REPLY_COST_BYTES / 4;
                }
                let encoded = encoded.into();
                let cluster = cluster.clone();
                let is_shard = keystore.settings().shard_layout().is_some();
                let events =
                    EventsReply { encoded, through, is_current, at_risk_before, cluster, is_shard };
                (PollReply::Events(events).into_reply(), work)
            }
        };
        watch.job.finish_with(&reply);
        work + REPLY_COST_BYTES
    }
}

// The waiting polls, indexed by prefix, by deadline and by their client's cursor.
//
// Matching an event costs one search, regardless of how many polls are waiting.

/// Maps each watched prefix in one database to the numbers of its polls.
type Prefixes = BTreeMap<Bytes, BTreeSet<u64>>;

/// A poll with its progress.
struct Watch {
    request: EventsPoll,
    /// All matching events up to this position have been delivered.
    cursor: EventId,
}

#[derive(Default)]
struct Waiting {
    table: Table<u64, Watch>,
    last_number: u64,
    by_prefix: BTreeMap<u8, Prefixes>,
    by_start: BTreeSet<(EventId, u64)>,
}

impl Waiting {
    fn insert(&mut self, watch: Parked<Watch>) {
        self.last_number += 1;
        let number = self.last_number;
        for prefix in &watch.poll.request.prefixes {
            let prefixes = self.by_prefix.entry(watch.poll.request.db).or_default();
            prefixes.entry(prefix.clone()).or_default().insert(number);
        }
        self.by_start.insert((watch.poll.request.after, number));
        self.table.park(number, watch);
    }

    fn remove(&mut self, number: u64) -> Option<Parked<Watch>> {
        let watch = self.table.remove(number)?;
        let prefixes = self.by_prefix.entry(watch.poll.request.db).or_default();
        for prefix in &watch.poll.request.prefixes {
            if prefixes.get_mut(prefix).is_some_and(|all| all.remove(&number) && all.is_empty()) {
                prefixes.remove(prefix);
            }
        }
        self.by_start.remove(&(watch.poll.request.after, number));
        Some(watch)
    }

    /// Removes and returns a poll whose deadline has passed, or whose client's cursor is before
    /// `limit`.
    fn take_due(&mut self, now: Time, limit: EventId) -> Option<Parked<Watch>> {
        let by_time = self.table.next_deadline().filter(|(at, _)| *at <= now).map(|it| it.1);
        let by_start = || self.by_start.first().filter(|(after, _)| *after < limit).map(|it| it.1);
        self.remove(by_time.or_else(by_start)?)
    }

    /// Removes and returns the matching polls, oldest first.
    fn take_if(&mut self, matches: impl Fn(&EventsPoll) -> bool) -> Vec<Parked<Watch>> {
        let numbers = self.table.select(|it| matches(&it.poll.request));
        numbers.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// Removes and returns one poll with a prefix that matches the event.
    #[inline]
    fn take_matching_event(&mut self, event: Event<'_>) -> Option<Parked<Watch>> {
        let prefixes = self.by_prefix.get(&event.db)?;

        // An event about a whole prefix also matches the watches of longer prefixes within it.
        let within = || {
            let next = prefixes.range::<[u8], _>((Included(event.key), Unbounded)).next();
            next.filter(|(prefix, _)| prefix.starts_with(event.key)).map(|(_, numbers)| numbers)
        };
        let numbers = longest_prefix_polls(prefixes, event.key);
        let numbers = numbers.or_else(|| event.kind.is_of_prefix().then(within)?)?;
        self.remove(*numbers.first()?)
    }
}

/// Returns the polls for the longest watched prefix of `key`.
///
/// Each step finds the greatest watched prefix that sorts at or before `key`. If `key` starts with
/// it, that is the result. Otherwise, any watched prefix of `key` must also be a prefix of the one
/// found. The search therefore continues with the common prefix of the two.
///
/// For example, suppose that `a` and `abc` are watched, and the key is `abd`. The first step finds
/// `abc`, which does not match. The search continues with `ab`, and finds `a`.
#[inline]
fn longest_prefix_polls<'a>(prefixes: &'a Prefixes, mut key: &[u8]) -> Option<&'a BTreeSet<u64>> {
    loop {
        let (prefix, numbers) =
            prefixes.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        match common_prefix(prefix, key).len() {
            common if common == prefix.len() => return Some(numbers),
            common => key = &key[..common],
        }
    }
}
