//! The rules of the reference model that depend on the format of an entry.
//!
//! Released formats never change, so their numbers are repeated here instead of being taken from
//! the product, whose own table is what the simulator tests. Only rules that can affect the entries
//! of a simulated old log are listed (see `old_log.rs`).

use model::version::KEY_HISTORY;

/// The rules for the entries of one format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// Whether locks survive flushes and prefix deletes.
    pub(crate) locks_survive_flush: bool,
    /// Whether items expire to the millisecond. Otherwise, deadlines are rounded up to the next
    /// half second.
    pub(crate) exact_deadlines: bool,
    /// Whether a skipped write changes the guard that later transactions must have.
    pub(crate) guards_count_skips: bool,
    /// Whether clients can watch, so that checkpoints hold the history.
    pub(crate) has_watches: bool,
    /// Whether the history holds values even if nobody has asked for them.
    pub(crate) always_keeps_values: bool,
}

impl Rules {
    pub(crate) fn of(format: u32) -> Self {
        Rules {
            locks_survive_flush: format >= 2,
            exact_deadlines: format >= 2,
            guards_count_skips: format >= 3,
            has_watches: format >= 3,
            always_keeps_values: (3..KEY_HISTORY).contains(&format),
        }
    }
}
