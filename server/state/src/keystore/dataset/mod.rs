//! The items, with everything that must change when they do. It knows nothing of sessions.

pub(super) mod digest;
pub(super) mod eviction;
mod expiry;
pub mod format0;
pub(super) mod lookup;
pub(super) mod rules;
pub(super) mod series;
mod swap;
pub(super) mod sweeper;
mod write;

use std::sync::Arc;

use model::settings::ClusterSettings;

use crate::command::change_of;
use crate::keystore::feeds::Feeds;
use crate::keystore::indexes::Indexes;
use crate::keystore::items::{Budget, Keyspace};
use sweeper::Sweeper;

pub use digest::encode_settings;
pub use eviction::{Evicted, KeystoreLimits, Victims};
pub use sweeper::Reclaimed;

pub(crate) struct Dataset {
    pub(crate) keyspace: Keyspace,
    pub(crate) indexes: Indexes,
    pub(crate) feeds: Feeds,
    pub(crate) sweeper: Sweeper,
    pub(crate) budget: Budget,
    /// They are replicated, but never decide what an entry does to the items.
    pub(crate) settings: Arc<ClusterSettings>,
    scratch: Vec<u8>,
}

impl Dataset {
    pub(crate) fn new(keyspace: Keyspace, indexes: Indexes) -> Self {
        Dataset {
            feeds: Feeds::after(keyspace.position.applied),
            keyspace,
            indexes,
            sweeper: Sweeper::default(),
            budget: Budget::default(),
            settings: Arc::default(),
            scratch: Vec::new(),
        }
    }

    /// A copy with all that a transaction reads. It shares the items.
    pub(crate) fn fork(&self) -> Self {
        let Keyspace { table, position, tombstones, sums, .. } = &self.keyspace;
        let keyspace = Keyspace::new(table.clone(), *position, sums.sizes_only());
        let mut fork = Dataset::new(keyspace, Indexes::default());
        fork.keyspace.tombstones = Arc::clone(tombstones);
        fork.indexes.locks = self.indexes.locks.clone();
        fork.indexes.removals = self.indexes.removals.clone();
        fork.indexes.sightings = self.indexes.sightings.clone();
        fork.feeds.history = self.feeds.history.clone();
        fork.feeds.keyspace_events = self.feeds.keyspace_events;
        fork.settings = Arc::clone(&self.settings);
        fork
    }

    /// Applies the change in the current entry, which was checked when it was decoded.
    pub(crate) fn configure(&mut self, change: &[u8]) {
        if let Ok(change) = change_of(change) {
            Arc::make_mut(&mut self.settings).apply(self.keyspace.position.applied, change);
            self.apply_settings();
        }
    }

    /// Updates what is derived from the settings.
    pub(crate) fn apply_settings(&mut self) {
        self.feeds.keyspace_events = self.settings.keyspace_events();
        self.feeds.prepared = None;
        let garbage = &mut self.sweeper.garbage;
        self.feeds.history.configure(&self.settings, &self.keyspace.position, garbage);
    }
}
