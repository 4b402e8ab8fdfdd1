//! Simulates *watchers*, the clients that follow changes. Each request goes to an arbitrary server
//! or load balancer, so a watch constantly resumes on a different node. `oracle/watchers` checks
//! the replies against the log.
//!
//! | file | contents |
//! | --- | --- |
//! | `watcher` | where a watch starts and how it continues |
//! | `histories` | the sizes and limit of the servers' change histories |
//! | `record` | the observations passed to the oracle |
//!
//! After the last fault, every watcher must catch up. Then, during the period in which the leader
//! must not change, a client stores an item that nobody reads, and an additional watcher, the
//! *sentinel*, waits for it to expire.
//!
//! The expiry event must arrive within 100 ms. This is checked in runs with accurate clocks, a
//! latency of at most 1 ms and an average sync time of at most 2.5 ms.

mod histories;
mod record;
mod watcher;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use model::collections::MAX_LEAF_BYTES;
use model::item::{EventId, EventKind, ItemType};
use model::operation::StoreVerb;
use model::request::poll::EventsPoll;
use model::transaction::Reply;

use crate::answers::{failed, take_line};
use crate::clients::{Answer, When};
use crate::ending::Stage;
use crate::event::Event;
use crate::history::{Action, Key, Write};
use crate::plan::Plan;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::transactions::take_packed;
use crate::world::World;
use watcher::{Question, Watcher};

pub(crate) use histories::SEGMENTS;
pub use record::WatchCounts;
pub(crate) use record::{Held, Record, Step, Told};

const MS: Micros = 1_000;

/// The batches of watchers have numbers from here on, and those of other clients below.
const FIRST_BATCH: u64 = 1 << 48;

/// The sentinel's number among the watchers.
const SENTINEL: usize = 9;

/// The key of the item whose expiry it waits for. No other request names it.
const SIGN_OF_LIFE: Key = 127;

/// If no event wakes its poll, the next one still gets that expiry before the run ends.
const SENTINEL_WAIT: Duration = Duration::from_millis(700);

/// Its polls wait, so it needs far fewer than these.
const MOST_SENTINEL_POLLS: u32 = 200;

/// A request without an answer so far.
struct Asked {
    watcher: usize,
    question: Question,
    call: When,
    /// Whether the other clients had stopped.
    is_last: bool,
}

/// All watchers of a run.
pub(crate) struct Watchers {
    all: Vec<Watcher>,
    out: BTreeMap<u64, Asked>,
    next_batch: u64,
    sentinel_rng: Rng,
    sentinel_polls: u32,
    pub(crate) counts: WatchCounts,
}

impl Plan {
    /// Whether this run has watchers. They have their own random streams.
    pub(crate) fn has_watchers(&self) -> bool {
        let permille = if self.has_collections() {
            700
        } else if self.has_transactions() {
            400
        } else {
            220
        };
        self.slow.is_none() && self.work.clients > 0 && Rng::new(self.seed, 70).chance(permille)
    }
}

impl Watchers {
    /// `other_db` is the second database of the clients, or 0.
    pub(crate) fn new(plan: &Plan, other_db: u8) -> Self {
        let mut rng = Rng::new(plan.seed, 72);
        let count = if plan.has_watchers() { rng.between(1, 3) } else { 0 };
        let new =
            |number| Watcher::new(Rng::new(plan.seed, 80 + number), plan.work.think, other_db);
        Watchers {
            all: (0..count).map(new).collect(),
            out: BTreeMap::new(),
            next_batch: FIRST_BATCH,
            sentinel_rng: rng,
            sentinel_polls: 0,
            counts: WatchCounts::default(),
        }
    }

    /// Whether a watcher waits for the answer to this batch.
    pub(crate) fn has_sent(&self, batch: u64) -> bool {
        self.out.contains_key(&batch)
    }

    /// Whether all have caught up after the last fault.
    pub(crate) fn are_done(&self) -> bool {
        self.out.is_empty() && self.all.iter().all(|watcher| watcher.is_done)
    }

    fn rng(&mut self, watcher: usize) -> &mut Rng {
        self.all.get_mut(watcher).map_or(&mut self.sentinel_rng, |watcher| &mut watcher.rng)
    }

    fn count(&mut self, step: &Step) {
        let counts = &mut self.counts;
        match &step.told {
            Told::Polled(poll, polled) => {
                let expiries = polled.events().filter(|event| event.kind == EventKind::Expire);
                let is_at_edge = self.all.get(step.watcher).is_some_and(|it| it.is_at_edge);
                counts.events += polled.events().count() as u64;
                let hashes = polled.events().filter(|event| event.item_type == ItemType::Hash);
                counts.long_hashes +=
                    hashes.filter(|it| it.value.len() > MAX_LEAF_BYTES).count() as u64;
                counts.from_edge += u64::from(is_at_edge && !poll.prefixes.is_empty());
                counts.from_future += u64::from(poll.after.revision > step.call.applied);
                counts.timed_expiries += step.calm_since.map_or(0, |_| expiries.count() as u64);
            }
            Told::TooOld(..) => counts.too_old += 1,
            Told::Page(..) => counts.listings += 1,
        }
    }
}

impl World {
    pub(crate) fn wake_watchers(&mut self) {
        for watcher in 0..self.watchers.all.len() {
            self.watchers.all[watcher].is_done = false;
            self.watcher_thinks(watcher);
        }
    }

    fn watcher_thinks(&mut self, watcher: usize) {
        let Watcher { rng, think, .. } = &mut self.watchers.all[watcher];
        // The end of a run does not wait for a slow watcher.
        let pause = if self.healed { 20 * MS } else { rng.around(*think).clamp(100, 2_000 * MS) };
        self.queue.push(self.now + pause, Event::Watcher(watcher));
    }

    /// Sends the next request of a watcher.
    pub(crate) fn watcher(&mut self, watcher: usize) {
        let committed = self.out.watch.log.len() as u64;
        let question = self.watchers.all[watcher].ask(committed, self.healed);
        // A removed server holds a listing until its deadline, which is half of the time to
        // recover.
        let members: Vec<_> = self.members().filter(|_| self.healed).collect();
        let hosts = if members.is_empty() { (0..self.hosts.len()).collect() } else { members };
        self.send_question(watcher, question, &hosts);
    }

    /// Sends a request to one of these hosts, or to a load balancer.
    fn send_question(&mut self, watcher: usize, question: Question, hosts: &[usize]) {
        let call = self.when();
        let batch = self.watchers.next_batch;
        let rng = self.watchers.rng(watcher);
        match !self.lbs.is_empty() && rng.chance(400) {
            true => {
                let lb = rng.below(self.lbs.len() as u64) as usize;
                self.send_to_lb(lb, batch, vec![question.request()]);
            }
            false => {
                let host = *rng.pick(hosts);
                self.send_batch(host, batch, vec![question.request()]);
            }
        }
        let is_last = self.healed && self.ending.clients_stop(self.now);
        self.watchers.next_batch += 1;
        self.watchers.out.insert(batch, Asked { watcher, question, call, is_last });
    }

    /// Handles the result of a watcher's batch.
    pub(crate) fn watcher_answered(&mut self, batch: u64, answer: &Answer) {
        let Some(Asked { watcher, question, call, is_last }) = self.watchers.out.remove(&batch)
        else {
            return;
        };
        self.requests.remove(&batch);
        let reply = reply_in(answer).unwrap_or_else(|why| {
            self.fail("an answer that cannot be", format!("{question:?} was answered {why:?}"));
            None
        });
        let may_be_off = self.clients.history.watched.limits.0 == 0;
        let is_off = may_be_off && reply.as_ref().is_some_and(says_no_history);
        let told = reply.filter(|_| !is_off).and_then(|reply| {
            question.with(&reply).or_else(|| {
                self.fail("an answer that cannot be", format!("watcher {watcher}: {reply:?}"));
                None
            })
        });
        self.out.watch.trace.note(|| format!("batch {batch} of watcher {watcher}: {told:?}"));
        let is_current = matches!(&told, Some(Told::Polled(poll, polled))
            if polled.is_current && !poll.prefixes.is_empty());
        if let Some(told) = told {
            self.take_step(watcher, call, told);
        }
        match self.watchers.all.get_mut(watcher) {
            Some(watcher) if is_last && (is_current || is_off) => watcher.is_done = true,
            Some(_) => self.watcher_thinks(watcher),
            None => {}
        }
    }

    fn take_step(&mut self, watcher: usize, call: When, told: Told) {
        let steady_since = match self.ending.stage {
            Stage::Steady { since, .. } if watcher == SENTINEL && call.at >= since => Some(since),
            _ => None,
        };
        // Slower networks and disks may need more than the time that is promised.
        let is_quick = self.plan.network.latency <= MS && self.plan.sync <= 2_500;
        let calm_since = steady_since.filter(|_| is_quick);
        let step = Step { watcher, call, ret: self.when(), told, calm_since };
        self.watchers.count(&step);
        if let Some(watcher) = self.watchers.all.get_mut(watcher) {
            watcher.learn(&step.told);
        }
        match (&step.told, steady_since) {
            (Told::Polled(_, polled), Some(_)) => self.sentinel_polls(polled.through),
            (Told::TooOld(_, too_old), Some(_)) => self.sentinel_polls(too_old.oldest),
            _ => {}
        }
        self.clients.history.watched.steps.push(step);
    }

    /// Stores an item for a second, and lets the sentinel wait for its expiry.
    pub(crate) fn post_sentinel(&mut self) {
        let Some(leader) = self.leader().filter(|_| !self.watchers.all.is_empty()) else { return };
        let value = Bytes::from(format!("alive at {}", self.now));
        let write = Write::Store { verb: StoreVerb::Set, value, expected: None, exptime: 1 };
        let actions = vec![(Action::Write { key: SIGN_OF_LIFE, write }, false)];
        let client = self.plan.work.clients + leader;
        let when = self.when();
        let (batch, requests) = self.clients.send(client, when, actions);
        self.send_batch(leader, batch, requests);
        self.watchers.sentinel_polls = 0;
        self.sentinel_polls(EventId::end_of(when.applied));
    }

    fn sentinel_polls(&mut self, after: EventId) {
        self.watchers.sentinel_polls += 1;
        if self.watchers.sentinel_polls > MOST_SENTINEL_POLLS {
            return self.fail("nothing is repeated at full speed", "the polls of a calm cluster");
        }
        let poll = EventsPoll {
            db: 0,
            prefixes: vec![Bytes::new()],
            after,
            count: 0,
            wait: SENTINEL_WAIT,
        };
        self.send_question(SENTINEL, Question::Poll(poll), &Vec::from_iter(self.members()));
    }
}

/// The reply in an answer. `None` if the request was refused, or its connection has failed.
///
/// # Errors
/// The text, if it is neither.
fn reply_in(answer: &Answer) -> Result<Option<Reply>, Bytes> {
    let Answer::Replies(text) = answer else { return Ok(None) };
    if take_line(&mut &text[..]).and_then(failed).is_some() {
        return Ok(None);
    }
    let mut rest = &text[..];
    let reply = take_packed(&mut rest).filter(|_| rest.is_empty());
    reply.map(Some).ok_or_else(|| Bytes::copy_from_slice(text))
}

fn says_no_history(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(b"ERR this cluster keeps no history"))
}
