//! Generates benchmark requests without allocating for each one.

use super::message::{Kind, Template};
use super::options::{Plan, RedisPlan};
use super::redis;
use super::shape::{Sampler, Shape, ValueKind};

/// How keys are chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum KeyDistribution {
    /// Keys are sampled at random.
    Random,
    /// Keys are used in ascending order.
    Sequential,
    /// The keys that were set are deleted in ascending order.
    CleanUp,
}

/// Generates the requests of a benchmark run.
#[derive(Debug)]
pub(crate) struct Workload<'a> {
    choice: KeyDistribution,
    sampler: Sampler,
    keys: &'a mut Keys,
    /// The number of the next key. Unused if keys are random.
    next: u32,
    /// The request templates for each kind of value, indexed by [`Kind`].
    templates: Vec<[Template; 3]>,
}

impl<'a> Workload<'a> {
    /// Creates the workload described by `plan`.
    pub(crate) fn new(
        plan: &Plan,
        shape: &Shape,
        redis: Option<RedisPlan>,
        keys: &'a mut Keys,
    ) -> Self {
        let choice =
            if plan.sequential { KeyDistribution::Sequential } else { KeyDistribution::Random };
        let sampler = Sampler::new(plan, shape);
        let kinds = sampler.value_kinds().iter();
        let forms = kinds.map(|kind| templates(plan, redis, keys.length(), *kind)).collect();
        Workload { choice, sampler, keys, next: 0, templates: forms }
    }

    /// Creates a workload that deletes the keys that were set.
    pub(crate) fn clean_up(plan: &Plan, redis: Option<RedisPlan>, keys: &'a mut Keys) -> Self {
        Workload {
            choice: KeyDistribution::CleanUp,
            ..Self::new(plan, &Shape::default(), redis, keys)
        }
    }

    pub(crate) fn keys(&self) -> &Keys {
        self.keys
    }

    /// Records that a key has been deleted.
    pub(crate) fn note_deleted(&mut self, key: u32) {
        self.keys.note_deleted(key);
    }

    /// Appends the next request to `out`. Returns its kind and the number of its key, or `None` if
    /// there is nothing left to delete.
    pub(crate) fn push_next(&mut self, out: &mut Vec<u8>) -> Option<(Kind, u32)> {
        let key = match self.choice {
            KeyDistribution::Random => self.sampler.key(),
            KeyDistribution::Sequential => self.next % self.keys.count(),
            KeyDistribution::CleanUp => self.keys.next_set(self.next)?,
        };
        self.next = key + 1;
        let (kind, value) = match self.choice {
            KeyDistribution::CleanUp => (Kind::Delete, 0),
            _ if self.sampler.is_get() => (Kind::Get, 0),
            _ => (Kind::Set, self.sampler.value_kind()),
        };
        let form = &self.templates[value][kind as usize];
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

/// Builds the request templates for one kind of value, indexed by [`Kind`].
fn templates(
    plan: &Plan,
    redis: Option<RedisPlan>,
    key_bytes: usize,
    kind: ValueKind,
) -> [Template; 3] {
    // The value consists only of letters, so it needs no escaping when printed.
    let value: String = (0..kind.bytes).map(|at| char::from(b'a' + (at * 7 % 26) as u8)).collect();
    if let Some(mut redis) = redis {
        redis.waitaof &= !redis.waits_after_reply(plan);
        return redis::templates(&redis, key_bytes, &value, kind.ttl_s);
    }
    let exptime = kind.ttl_s.unwrap_or(plan.exptime);
    let block = format!(" 0 {exptime} {}\r\n{value}\r\n", value.len());
    [("get ", "\r\n"), ("set ", &block), ("delete ", "\r\n")]
        .map(|(before, after)| vec![before.into(), after.into()])
}

// Benchmark keys look like `bench:1:00000042`, with the seed in the middle. The benchmark records
// which keys it has set so that it can delete them at the end.

/// The number of digits at the end of a key.
const DIGITS: usize = 8;

/// The benchmark's keys, numbered from 0.
#[derive(Debug)]
pub(crate) struct Keys {
    prefix: Vec<u8>,
    count: u32,
    /// A bitmap of the keys that may exist in the store.
    set: Vec<u64>,
}

impl Keys {
    /// Creates `count` keys. Concurrent benchmarks use disjoint keys if their seeds differ.
    pub(crate) fn new(seed: u64, count: u32) -> Self {
        let prefix = format!("bench:{seed}:").into_bytes();
        Keys { prefix, count, set: vec![0; count.div_ceil(u64::BITS) as usize] }
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Appends the key with this number to `out`.
    pub(crate) fn push(&self, number: u32, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.prefix);
        out.extend_from_slice(&digits(number));
    }

    /// Returns the length of each key in bytes.
    pub(crate) fn length(&self) -> usize {
        self.prefix.len() + DIGITS
    }

    /// Returns whether `text` is the key with this number.
    pub(crate) fn matches(&self, number: u32, text: &[u8]) -> bool {
        text.strip_prefix(&*self.prefix).is_some_and(|rest| rest == digits(number))
    }

    /// Records that the key may now exist.
    pub(crate) fn note_set(&mut self, number: u32) {
        self.set[(number / u64::BITS) as usize] |= 1 << (number % u64::BITS);
    }

    /// Records that the key has been deleted.
    pub(crate) fn note_deleted(&mut self, number: u32) {
        self.set[(number / u64::BITS) as usize] &= !(1 << (number % u64::BITS));
    }

    /// Returns the first key at or after `number` that may exist.
    pub(crate) fn next_set(&self, number: u32) -> Option<u32> {
        let mut index = (number / u64::BITS) as usize;
        let mut word = self.set.get(index)? & (u64::MAX << (number % u64::BITS));
        while word == 0 {
            index += 1;
            word = *self.set.get(index)?;
        }
        Some(index as u32 * u64::BITS + word.trailing_zeros())
    }

    /// Returns the number of keys that may exist.
    pub(crate) fn remaining(&self) -> u64 {
        self.set.iter().map(|word| u64::from(word.count_ones())).sum()
    }
}

fn digits(mut number: u32) -> [u8; DIGITS] {
    let mut text = [b'0'; DIGITS];
    for digit in text.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_prefix_followed_by_number() {
        let keys = Keys::new(7, 100);
        let mut out = b"get ".to_vec();
        keys.push(42, &mut out);
        assert_eq!(out, b"get bench:7:00000042");
        assert!(
            keys.matches(42, &out[4..])
                && !keys.matches(43, &out[4..])
                && !keys.matches(42, b"00000042")
        );
    }

    #[test]
    fn set_keys_are_tracked_until_deleted() {
        let mut keys = Keys::new(1, 200);
        for number in [0, 63, 64, 199] {
            keys.note_set(number);
        }
        let mut found = Vec::new();
        let mut from = 0;
        while let Some(number) = keys.next_set(from) {
            found.push(number);
            from = number + 1;
        }
        assert_eq!((found, keys.remaining()), (vec![0, 63, 64, 199], 4));
        keys.note_deleted(63);
        assert_eq!((keys.next_set(1), keys.remaining()), (Some(64), 3));
    }
}
