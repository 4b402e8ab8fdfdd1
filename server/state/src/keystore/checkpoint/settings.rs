//! The cluster's settings, as a part of the replicated state. What an entry does to the items
//! never depends on them.

use std::sync::Arc;

use model::settings::ClusterSettings;
use xxhash_rust::xxh3::xxh3_64;

use crate::command::change_of;
use crate::keystore::Keystore;

impl Keystore {
    /// The settings as of the last applied entry.
    pub fn settings(&self) -> &Arc<ClusterSettings> {
        &self.settings
    }

    /// Takes the settings of a checkpoint.
    pub fn restore_settings(&mut self, settings: ClusterSettings) {
        self.settings = Arc::new(settings);
        self.obey_settings();
    }

    /// Applies the change in the current entry, which was checked when it was decoded.
    pub(crate) fn configure(&mut self, change: &[u8]) {
        if let Ok(change) = change_of(change) {
            Arc::make_mut(&mut self.settings).apply(self.position.applied, change);
            self.obey_settings();
        }
    }

    /// Updates what is derived from the settings.
    pub(crate) fn obey_settings(&mut self) {
        self.keyspace_events = self.settings.keyspace_events();
        self.configure_history();
    }

    /// Their part of the digest; 0 without settings, as in format 1.
    pub(crate) fn settings_digest(&self) -> u64 {
        encode(&self.settings).map_or(0, |json| xxh3_64(&json))
    }
}

/// The settings as a checkpoint has them. `None` if there are none.
pub fn encode(settings: &ClusterSettings) -> Option<Vec<u8>> {
    (settings.version() > 0).then(|| serde_json::to_vec(settings).expect("they are plain data"))
}
