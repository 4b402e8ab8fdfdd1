//! Generates the requests, without an allocation for each.

use super::keys::Keys;
use super::message::{Form, Kind};
use super::options::{Operation, Plan, RedisPlan};
use super::redis;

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
    operation: Operation,
    choice: Choice,
    /// A random number below this means a get.
    get_below: u64,
    keys: &'a mut Keys,
    /// The next key, unless keys are random.
    next: u32,
    state: u64,
    /// The requests, in the order of [`Kind`].
    forms: [Form; 3],
}

impl<'a> Workload<'a> {
    /// The requests for `plan`.
    pub(crate) fn new(plan: &Plan, redis: Option<RedisPlan>, keys: &'a mut Keys) -> Self {
        let choice = if plan.sequential { Choice::Sequential } else { Choice::Random };
        Self::of(choice, plan, redis, keys)
    }

    /// The requests that delete the keys.
    pub(crate) fn clean_up(plan: &Plan, redis: Option<RedisPlan>, keys: &'a mut Keys) -> Self {
        Self::of(Choice::CleanUp, plan, redis, keys)
    }

    fn of(choice: Choice, plan: &Plan, redis: Option<RedisPlan>, keys: &'a mut Keys) -> Self {
        // Text that compresses badly, and needs no escapes when printed.
        let value: String =
            (0..plan.value_size).map(|at| char::from(b'a' + (at * 7 % 26) as u8)).collect();
        let forms = match redis {
            Some(redis) => redis::forms(&redis, keys.length(), &value),
            None => {
                let block = format!(" 0 {} {}\r\n{value}\r\n", plan.exptime, value.len());
                [("get ", "\r\n"), ("set ", &block), ("delete ", "\r\n")]
                    .map(|(before, behind)| vec![before.into(), behind.into()])
            }
        };
        Workload {
            operation: plan.op,
            choice,
            get_below: (plan.ratio * u64::MAX as f64) as u64,
            keys,
            next: 0,
            state: plan.seed,
            forms,
        }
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
            // The high half of the product avoids a division. The bias is below 2^-32.
            Choice::Random => {
                ((u128::from(self.random()) * u128::from(self.keys.count())) >> 64) as u32
            }
            Choice::Sequential => self.next % self.keys.count(),
            Choice::CleanUp => self.keys.next_set(self.next)?,
        };
        self.next = key + 1;
        let kind = match (self.choice, self.operation) {
            (Choice::CleanUp, _) => Kind::Delete,
            (_, Operation::Set) => Kind::Set,
            (_, Operation::Get) => Kind::Get,
            (_, Operation::Mix) if self.random() < self.get_below => Kind::Get,
            (_, Operation::Mix) => Kind::Set,
        };
        let form = &self.forms[kind as usize];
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

    /// SplitMix64.
    fn random(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}
