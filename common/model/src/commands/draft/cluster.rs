//! Gives a transaction access to server facts, random numbers and cluster settings.
//!
//! Commands call these methods on the [`Draft`], the transaction's view of the state. Most of them
//! forward to the draft's *source*, the read-only state beneath the transaction's changes.

use std::sync::LazyLock;

use super::effects::{Edit, Effect};
use super::items::Draft;
use super::source::{QueueMeasurement, ServerInfo};
use crate::item::{CHANNELS_DB, Db};
use crate::settings::{ClusterSettings, Entry, NOTIFY_KEYSPACE_EVENTS};

impl<'a> Draft<'a> {
    /// Returns a random number. Replicas need not agree on it, because they apply the logged
    /// effects instead of running the command again.
    pub fn random(&self) -> u64 {
        self.source.random()
    }

    /// Returns the index of the last log entry before the transaction.
    pub fn revision(&self) -> u64 {
        self.learned.revision.set(true);
        self.source.revision()
    }

    /// Returns the last CAS token issued before the transaction.
    pub fn last_token(&self) -> u64 {
        self.source.cas_counter()
    }

    /// Returns facts about this server and its cluster.
    pub fn facts(&self) -> ServerInfo {
        self.source.facts()
    }

    /// See [`Source::hashes_with_deadlines`](super::Source::hashes_with_deadlines).
    pub fn hashes_with_deadlines(&self, db: Db) -> u64 {
        self.source.hashes_with_deadlines(db)
    }

    /// See [`Source::longest_queues`](super::Source::longest_queues).
    pub fn longest(&self) -> &'a [QueueMeasurement] {
        self.source.longest_queues()
    }

    /// See [`Source::random_cursor`](super::Source::random_cursor).
    pub fn random_cursor(&self) -> u64 {
        self.source.random_cursor()
    }

    /// Returns the cluster settings, including changes made by this transaction.
    pub fn settings(&self) -> &ClusterSettings {
        static NONE: LazyLock<ClusterSettings> = LazyLock::new(ClusterSettings::default);
        self.changed_settings.as_deref().or_else(|| self.source.settings()).unwrap_or(&NONE)
    }

    /// Returns the cluster's entry for the setting `name`, if there is one.
    pub fn setting(&self, name: &str) -> Option<&Entry> {
        self.settings().entry(name)
    }

    /// Returns whether the store presents itself to clients as a Redis Cluster.
    pub fn is_cluster_enabled(&self) -> bool {
        self.settings().serves_cluster_clients()
    }

    /// Changes a setting, provided that the transaction takes effect.
    pub fn configure(&mut self, name: &str, value: &str) {
        let key = name.as_bytes();
        let value = value.as_bytes();
        Effect { db: CHANNELS_DB, key, edit: Edit::Configure(value) }.encode(&mut self.messages);
        let index = self.revision() + 1;
        let before = || Box::new(self.source.settings().cloned().unwrap_or_default());
        let changed = self.changed_settings.get_or_insert_with(before);
        changed.set_by_client(index, key, value);
        if name == NOTIFY_KEYSPACE_EVENTS {
            self.events = changed.keyspace_events();
        }
    }
}
