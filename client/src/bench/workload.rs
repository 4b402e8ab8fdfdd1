//! Generates the requests, without an allocation for each.

use super::keys::Keys;
use super::message::{Form, Kind};
use super::options::{Plan, RedisPlan};
use super::redis;
use super::shape::{Sampler, Shape, ValueKind};

/// How keys are chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Choice {
    /// At random.
    Random,
    /// One after the other.
    Sequential,
    /// The keys that were set, one after the other, to delete them.
    CleanUp,
}

/// Generates the requests of a measurement.
#[derive(Debug)]
pub(crate) struct Workload<'a> {
    choice: Choice,
    sampler: Sampler,
    keys: &'a mut Keys,
    /// The next key, unless keys are random.
    next: u32,
    /// For each kind of value, the requests in the order of [`Kind`].
    forms: Vec<[Form; 3]>,
}

impl<'a> Workload<'a> {
    /// The requests for `plan`.
    pub(crate) fn new(
        plan: &Plan,
        shape: &Shape,
        redis: Option<RedisPlan>,
        keys: &'a mut Keys,
    ) -> Self {
        let choice = if plan.sequential { Choice::Sequential } else { Choice::Random };
        let sampler = Sampler::new(plan, shape);
        let kinds = sampler.value_kinds().iter();
        let forms = kinds.map(|kind| forms(plan, redis, keys.length(), *kind)).collect();
        Workload { choice, sampler, keys, next: 0, forms }
    }

    /// The requests that delete the keys.
    pub(crate) fn clean_up(plan: &Plan, redis: Option<RedisPlan>, keys: &'a mut Keys) -> Self {
        Workload { choice: Choice::CleanUp, ..Self::new(plan, &Shape::default(), redis, keys) }
    }

    /// The keys.
    pub(crate) fn keys(&self) -> &Keys {
        self.keys
    }

    /// Notes that a key is deleted.
    pub(crate) fn note_deleted(&mut self, key: u32) {
        self.keys.note_deleted(key);
    }

    /// Appends the next request to `out`. Returns its kind and the number of its key, or `None` if
    /// there is nothing left to delete.
    pub(crate) fn push_next(&mut self, out: &mut Vec<u8>) -> Option<(Kind, u32)> {
        let key = match self.choice {
            Choice::Random => self.sampler.key(),
            Choice::Sequential => self.next % self.keys.count(),
            Choice::CleanUp => self.keys.next_set(self.next)?,
        };
        self.next = key + 1;
        let (kind, value) = match self.choice {
            Choice::CleanUp => (Kind::Delete, 0),
            _ if self.sampler.is_get() => (Kind::Get, 0),
            _ => (Kind::Set, self.sampler.value_kind()),
        };
        let form = &self.forms[value][kind as usize];
        out.extend_from_slice(&form[0]);
        for part in &form[1..] {
            self.keys.push(key, out);
            out.extend_from_slice(part);
        }
        if kind == Kind::Set {
            self.keys.note_set(key);
        }
        Some((kind, key))
    }
}

/// The requests for one kind of value, in the order of [`Kind`].
fn forms(plan: &Plan, redis: Option<RedisPlan>, key_bytes: usize, kind: ValueKind) -> [Form; 3] {
    // Text that compresses badly, and needs no escapes when printed.
    let value: String = (0..kind.bytes).map(|at| char::from(b'a' + (at * 7 % 26) as u8)).collect();
    if let Some(mut redis) = redis {
        redis.waitaof &= !redis.waits_after_reply(plan);
        return redis::forms(&redis, key_bytes, &value, kind.ttl_s);
    }
    let exptime = kind.ttl_s.unwrap_or(plan.exptime);
    let block = format!(" 0 {exptime} {}\r\n{value}\r\n", value.len());
    [("get ", "\r\n"), ("set ", &block), ("delete ", "\r\n")]
        .map(|(before, behind)| vec![before.into(), behind.into()])
}
