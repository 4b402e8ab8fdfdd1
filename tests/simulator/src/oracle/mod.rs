//! Checks that the replies received by the clients are correct.
//!
//! Two checkers examine the same history. They share only the model of a single key:
//!
//! - [`witness`] takes the order of the replicated log as given and checks everything against it in
//!   O(n log n) time, including multi-key gets and cas tokens.
//! - [`search`] ignores the log and searches, for each key, for any order that explains the
//!   replies. Linearizability is local (Herlihy and Wing 1990, theorem 1), so keys can be checked
//!   independently. The search skips keys that transactions modify. For the accounts among those
//!   keys, [`audits`] checks the sums instead.
//!
//! The witness also checks the replies to watchers against the log (see `watchers`). For queues and
//! channels, see `jobs`.

mod describe;
mod eviction;
mod jobs;
mod model;
mod rules;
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

pub(crate) use eviction::check_protected;
pub(crate) use model::Model;
pub(crate) use rules::Rules;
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
