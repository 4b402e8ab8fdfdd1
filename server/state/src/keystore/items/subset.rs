//! An index of the items of a few databases. All databases share the table, so without it, finding
//! one of these items would mean examining many others.

use std::collections::BTreeSet;

use super::databases::DatabaseId;
use super::placement::SUBTABLES;

/// The hashes of all items in some databases, live or not. It is built in steps, and follows the
/// table's changes from the start.
#[derive(Debug)]
pub(crate) struct Subset {
    /// The ids of the databases, in ascending order.
    pub(super) databases: Vec<DatabaseId>,
    pub(super) hashes: BTreeSet<u64>,
    /// The first subtable whose earlier items have not been added yet.
    pub(super) unvisited: usize,
    /// The index is dropped if it grows beyond this size, at which it is not worth its memory.
    pub(super) max_len: usize,
}

impl Subset {
    /// Returns the hashes if the index is complete.
    pub(crate) fn hashes(&self) -> Option<&BTreeSet<u64>> {
        (self.unvisited == SUBTABLES).then_some(&self.hashes)
    }

    pub(super) fn covers(&self, database: DatabaseId) -> bool {
        self.databases.binary_search(&database).is_ok()
    }
}

/// A table's [`Subset`], if it has one. A clone has none, so that freezing stays cheap.
#[derive(Default, Debug)]
pub(super) struct OptionalSubset(pub(super) Option<Box<Subset>>);

impl Clone for OptionalSubset {
    fn clone(&self) -> Self {
        OptionalSubset(None)
    }
}

impl OptionalSubset {
    #[inline]
    pub(super) fn insert(&mut self, database: DatabaseId, hash: u64) {
        if let Some(subset) = &mut self.0
            && subset.covers(database)
            && subset.hashes.insert(hash)
            && subset.hashes.len() > subset.max_len
        {
            self.0 = None;
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, database: DatabaseId, hash: u64) {
        if let Some(subset) = &mut self.0
            && subset.covers(database)
        {
            subset.hashes.remove(&hash);
        }
    }
}
