//! Checks the answers to the clients.
//!
//! Two checkers examine the same history. They share only the model of one key:
//!
//! - [`witness`] takes the order of the replicated log as given, and compares everything with it,
//!   including gets of several keys and cas tokens, in O(n log n).
//! - [`search`] does not use the log. For each key, it searches for any order that explains the
//!   answers. Linearizability is local (Herlihy and Wing 1990, theorem 1), so each key can be
//!   checked alone. It leaves out the keys that transactions change. For their accounts, [`audits`]
//!   checks the sums.
//!
//! The witness also has the answers to watchers compared with the log: see `watchers`. For queues
//! and channels, see `jobs`.

mod describe;
mod eviction;
mod jobs;
mod model;
pub(crate) mod search;
mod sessions;
mod stored;
mod swaps;
#[cfg(test)]
mod tests;
mod transactions;
mod versions;
mod watchers;
pub(crate) mod witness;

pub(crate) use model::Model;
pub use transactions::Counts;
pub(crate) use transactions::audits;

use std::fmt;

/// A rule was broken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The rule, in words that are the same for every occurrence.
    pub rule: &'static str,
    /// The details.
    pub detail: String,
}

impl Violation {
    pub(crate) fn new(rule: &'static str, detail: impl Into<String>) -> Self {
        Violation { rule, detail: detail.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.detail)
    }
}
