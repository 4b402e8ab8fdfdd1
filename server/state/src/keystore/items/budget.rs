//! The work that one turn of a server may spend on expiry, eviction, freeing and listings.
//!
//! Work counts in *slots*: the time that examining one slot of the table takes. All such work comes
//! in small steps, and a step begins only while its [`Share`] of the budget lasts:
//!
//! ```text
//! choosing victims       |-----|
//! freeing, listings      |-----------------|
//! applying entries       |-----------------------|      so the others cannot starve it
//! ```
//!
//! **Invariant.** No step begins once the budget is spent. [`Work::overdraft`] counts violations.

/// Hashing this many bytes takes about as long as examining an item.
pub(crate) const BYTES_PER_SLOT: usize = 1024;

/// The kinds of work, each with the quarters of the budget within which its steps begin.
#[derive(Clone, Copy, Debug)]
pub enum Share {
    /// Choosing the items to evict.
    Choosing = 1,
    /// Freeing memory, and listings.
    Background = 3,
    /// Expiries and evictions of committed entries.
    Applying = 4,
}

/// The work of one turn, in slots.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Work {
    /// That of all steps.
    pub spent: usize,
    /// That of the steps which began although the budget was spent.
    pub overdraft: usize,
}

#[derive(Clone, Copy)]
pub(crate) struct Budget {
    pub(crate) slots: usize,
    pub(crate) work: Work,
}

impl Default for Budget {
    fn default() -> Self {
        Budget { slots: usize::MAX, work: Work::default() }
    }
}

impl Budget {
    #[inline]
    pub(crate) fn left(&self, share: Share) -> usize {
        (self.slots / 4 * share as usize).saturating_sub(self.work.spent)
    }

    /// Counts a step.
    pub(crate) fn spend(&mut self, slots: usize) {
        if self.left(Share::Applying) == 0 {
            self.work.overdraft += slots;
        }
        self.extend(slots);
    }

    /// Counts more work of a step that has begun.
    pub(crate) fn extend(&mut self, slots: usize) {
        self.work.spent += slots;
    }
}
