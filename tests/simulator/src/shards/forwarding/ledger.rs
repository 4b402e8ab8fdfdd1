//! Records what the clients have sent and received, and compares that with the final states.
//!
//! Most requests use *logs*, which are strings to which each write appends a number of its own. The
//! final value of a log shows which writes took effect, how often, and in which order. Every read
//! must return a prefix of that value, so its length shows the read's place in the order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use model::item::Db;
use raft::Time;
use state::keystore::Keystore;

use crate::oracle::Violation;
use crate::shards::invariants::stored_jobs;

const ONCE: &str = "a forwarded write takes effect exactly once";
const REFUSED: &str = "a refused write has no effect";
const ORDER: &str = "the requests of a connection take effect in order across moves";
const LINEARIZABLE: &str = "each forwarded key is linearizable";
const JOBS: &str = "forwarding neither loses nor duplicates a job";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Key {
    pub(super) db: Db,
    pub(super) name: String,
}

impl Key {
    /// Returns the first value of this log, which sets it apart from all other logs.
    pub(super) fn heading(&self) -> String {
        format!("{}/{}:", self.db, self.name)
    }
}

/// The position of an [`Access`] in the ledger. A write appends this number.
pub(super) type AccessId = usize;

/// One request's read or write of one log.
#[derive(Debug)]
struct Access {
    id: AccessId,
    key: Key,
    is_write: bool,
    /// The connection that has sent the request, unless it was sent again on another one.
    connection: Option<u64>,
    began: Time,
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Unknown,
    Refused,
    /// The request has succeeded. `length` is that of the log afterward, if the reply shows it.
    Done {
        at: Time,
        length: Option<usize>,
    },
}

#[derive(Default)]
struct Counter {
    /// The number of increments that were sent and not refused.
    limit: i64,
    replies: BTreeSet<i64>,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// All accesses, in the order in which they were sent.
    accesses: Vec<Access>,
    /// The longest value that has been read from each log.
    longest: BTreeMap<Key, Bytes>,
    counters: BTreeMap<Key, Counter>,
    /// The queue of each job, and the outcome of its push.
    jobs: Vec<(Key, Outcome)>,
    delivered: BTreeSet<usize>,
    last_number: u64,
}

impl Ledger {
    /// Returns a number that no earlier call has returned, and that is not 0.
    pub(super) fn unique_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(super) fn begin(
        &mut self,
        key: Key,
        is_write: bool,
        connection: u64,
        now: Time,
    ) -> AccessId {
        let (id, connection, outcome) = (self.accesses.len(), Some(connection), Outcome::Unknown);
        self.accesses.push(Access { id, key, is_write, connection, began: now, outcome });
        id
    }

    pub(super) fn db_of(&self, id: AccessId) -> Db {
        self.accesses[id].key.db
    }

    /// Notes that a write is sent again. It may then follow writes that were sent after it.
    pub(super) fn note_retry(&mut self, id: AccessId) {
        self.accesses[id].connection = None;
    }

    pub(super) fn refuse(&mut self, id: AccessId) {
        self.accesses[id].outcome = Outcome::Refused;
    }

    pub(super) fn acknowledge(&mut self, id: AccessId, length: Option<usize>, now: Time) {
        self.accesses[id].outcome = Outcome::Done { at: now, length };
    }

    pub(super) fn note_read(
        &mut self,
        id: AccessId,
        value: &Bytes,
        now: Time,
    ) -> Result<(), Violation> {
        self.acknowledge(id, Some(value.len()), now);
        let key = &self.accesses[id].key;
        let longest = self.longest.entry(key.clone()).or_insert_with(|| key.heading().into());
        if value.starts_with(longest) {
            *longest = value.clone();
        } else if !longest.starts_with(value) || value.len() < key.heading().len() {
            let what = format!("{key:?} was both {longest:?} and {value:?}");
            return Err(Violation::new(LINEARIZABLE, what));
        }
        Ok(())
    }

    pub(super) fn begin_increment(&mut self, key: &Key) {
        self.counters.entry(key.clone()).or_default().limit += 1;
    }

    pub(super) fn refuse_increment(&mut self, key: &Key) {
        self.counters.entry(key.clone()).or_default().limit -= 1;
    }

    pub(super) fn note_increment(&mut self, key: &Key, reply: i64) -> Result<(), Violation> {
        let counter = self.counters.entry(key.clone()).or_default();
        (reply <= counter.limit && counter.replies.insert(reply)).ok_or_else(|| {
            let what = format!("{key:?} became {reply}, after {} increments", counter.limit);
            Violation::new(ONCE, what)
        })
    }

    /// Adds a job for `queue`, and returns its number.
    pub(super) fn begin_push(&mut self, queue: Key) -> usize {
        self.jobs.push((queue, Outcome::Unknown));
        self.jobs.len() - 1
    }

    pub(super) fn refuse_push(&mut self, job: usize) {
        self.jobs[job].1 = Outcome::Refused;
    }

    pub(super) fn acknowledge_push(&mut self, job: usize, now: Time) {
        self.jobs[job].1 = Outcome::Done { at: now, length: None };
    }

    pub(super) fn note_pop(&mut self, queue: &Key, job: usize) -> Result<(), Violation> {
        let is_pushed =
            |(key, outcome): &(Key, Outcome)| key == queue && *outcome != Outcome::Refused;
        (self.jobs.get(job).is_some_and(is_pushed) && self.delivered.insert(job)).ok_or_else(|| {
            Violation::new(JOBS, format!("{queue:?} has delivered job {job} wrongly"))
        })
    }

    /// Checks the final states. `holder` returns the state of the shard that holds a key.
    pub(super) fn check<'a>(&self, holder: impl Fn(&Key) -> &'a Keystore) -> Result<(), Violation> {
        let value_of = |key: &Key| {
            let item = holder(key).get_in(key.db, key.name.as_bytes());
            let bytes = item.map_or_default(|item| item.string().full_slice());
            String::from_utf8_lossy(&bytes).into_owned()
        };
        for key in BTreeSet::from_iter(self.accesses.iter().map(|it| &it.key)) {
            self.check_log(key, &value_of(key))?;
        }
        for (key, Counter { limit, replies }) in &self.counters {
            let (value, highest) = (value_of(key), replies.last().copied().unwrap_or(0));
            if !value.parse().is_ok_and(|count| (highest..=*limit).contains(&count)) {
                let what = format!("{key:?} is {value:?}, and not within {highest}..={limit}");
                return Err(Violation::new(ONCE, what));
            }
        }
        for queue in BTreeSet::from_iter(self.jobs.iter().map(|(queue, _)| queue)) {
            self.check_queue(queue, &stored_jobs(holder(queue), queue.db, &queue.name))?;
        }
        Ok(())
    }

    fn check_log(&self, key: &Key, value: &str) -> Result<(), Violation> {
        let was_read = self.longest.get(key).is_none_or(|it| value.as_bytes().starts_with(it));
        let Some(numbers) = value.strip_prefix(&key.heading()).filter(|_| was_read) else {
            let what = format!("{key:?} ends as {value:?}, after {:?}", self.longest.get(key));
            return Err(Violation::new(LINEARIZABLE, what));
        };

        // The length of the log after each write that has taken effect.
        let (mut lengths, mut length) = (BTreeMap::new(), key.heading().len());
        for number in numbers.split_terminator(',') {
            length += number.len() + 1;
            let write = number.parse().ok().and_then(|id: AccessId| self.accesses.get(id));
            let Some(write) = write.filter(|it| it.is_write && it.key == *key) else {
                return Err(Violation::new(
                    ONCE,
                    format!("{key:?} has the foreign write {number}"),
                ));
            };
            if lengths.insert(write.id, length).is_some() {
                return Err(Violation::new(ONCE, format!("{write:?} has taken effect twice")));
            }
        }

        let mut ranked = Vec::new();
        for access in self.accesses.iter().filter(|it| it.key == *key) {
            let rank = access.rank(lengths.get(&access.id).copied())?;
            ranked.extend(rank.map(|rank| (access, rank)));
        }
        for (position, (earlier, rank)) in ranked.iter().enumerate() {
            let Outcome::Done { at, .. } = earlier.outcome else { continue };
            for (later, _) in ranked[position..].iter().filter(|(_, other)| other < rank) {
                let what = || format!("{later:?} has taken effect before {earlier:?}");
                if earlier.connection.is_some() && earlier.connection == later.connection {
                    return Err(Violation::new(ORDER, what()));
                } else if at <= later.began {
                    return Err(Violation::new(LINEARIZABLE, what()));
                }
            }
        }
        Ok(())
    }

    /// Checks the jobs of `queue`, given those that its shard has `stored`. A delivered job may still
    /// be stored as an unacknowledged pop.
    fn check_queue(&self, queue: &Key, stored: &[usize]) -> Result<(), Violation> {
        for (job, (_, outcome)) in self.jobs.iter().enumerate().filter(|(_, it)| it.0 == *queue) {
            let copies = stored.iter().filter(|it| **it == job).count();
            let is_correct = match outcome {
                Outcome::Refused => copies == 0,
                Outcome::Unknown => copies <= 1,
                Outcome::Done { .. } => {
                    copies == 1 || (copies == 0 && self.delivered.contains(&job))
                }
            };
            if !is_correct {
                let what = format!("job {job} of {queue:?} is {outcome:?}, with {copies} copies");
                return Err(Violation::new(JOBS, what));
            }
        }
        Ok(())
    }
}

impl Access {
    /// Returns a number that orders the accesses of a log, or `None` if this one had no effect.
    /// `appended` is the length of the log after this write, if it has taken effect. A read comes
    /// after the write that has produced the length which it has seen.
    fn rank(&self, appended: Option<usize>) -> Result<Option<usize>, Violation> {
        let fail = |rule, what| Err(Violation::new(rule, format!("{self:?} {what}")));
        match (self.outcome, appended) {
            (Outcome::Done { length, .. }, _) if !self.is_write => Ok(length.map(|it| 2 * it + 1)),
            (Outcome::Done { .. }, None) => fail(ONCE, "is lost"),
            (Outcome::Refused, Some(_)) => fail(REFUSED, "has taken effect"),
            (Outcome::Done { length: Some(replied), .. }, Some(actual)) if replied != actual => {
                fail(LINEARIZABLE, "has got the reply to another write")
            }
            (_, appended) => Ok(appended.map(|it| 2 * it)),
        }
    }
}
