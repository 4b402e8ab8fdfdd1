//! A client that swaps two databases and increments a counter in each: before a swap, after it, and
//! in the same `MULTI`.
//!
//! The client first fills one of the databases, because small databases keep their numbers in a
//! swap and would not exercise the renumbering.

use model::item::Db;

use super::Context;
use super::client::{Sending, words};
use super::finish::Phase;
use crate::history::{Key, key_name};
use crate::rng::Rng;
use crate::transactions::Value;

/// No other client uses these databases.
pub(crate) const SWAPPED: [Db; 2] = [10, 11];

/// The key that counts in each of them.
pub(crate) const COUNTER: Key = 1;

#[derive(Default)]
pub(super) struct Swapper {
    has_filled: bool,
}

impl Swapper {
    pub(super) fn next(&self, rng: &mut Rng, context: &Context<'_>) -> Option<Sending> {
        if context.phase != Phase::Working {
            return None;
        }
        let name = |key| key_name(key).escape_ascii().to_string();
        let [one, other] = SWAPPED;
        if !self.has_filled {
            let pairs = Vec::from_iter((100..=200).map(|key| name(key) + " 0")).join(" ");
            let lines = [format!("SELECT {one}"), format!("MSETNX {pairs}")];
            return Some(Sending::Commands(lines.map(|line| words(&line)).into()));
        }
        let select = &*format!("SELECT {}", rng.pick(&SWAPPED));
        let swap = &*format!("SWAPDB {one} {other}");
        let count = &*format!("INCR {}", name(COUNTER));
        let lines = match rng.below(4) {
            0 => vec![select, count, swap, count],
            1 => vec![select, "MULTI", count, swap, count, "EXEC"],
            _ => vec![select, count],
        };
        Some(Sending::Commands(lines.into_iter().map(words).collect()))
    }

    /// Takes the last reply to its request.
    pub(super) fn learn(&mut self, reply: &Value) {
        self.has_filled |= matches!(reply, Value::Integer(_));
    }
}
