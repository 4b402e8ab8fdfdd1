//! The settings of a cluster that is a [shard](crate::shards).
//!
//! A shard's [`Layout`] records the shards of its deployment and the slots that each one owns. It
//! is stored as a setting, so it is replicated like any other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use collections::types::Hash;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::vacancy::VACANT_LAYOUT;
use super::{
    ALL, AUTH_FILE, BACKUP_TO, BY_CLIENT, CLUSTER_CLIENTS, CLUSTER_ENABLED, ClusterSettings,
    EVICT_DATABASES, MAX_ITEM_SIZE, PasswordHash, SENTINEL_NAME, VOTERS, default_of,
};
use crate::item::Db;
use crate::shards::{Layout, ShardId, Stage};

/// The hidden setting that holds the cluster's [`Layout`].
pub const SHARD_LAYOUT: &str = "shard-layout";

/// The settings that [`ClusterSettings::fingerprints`] skips. They are expected to differ between
/// shards, or have a fingerprint of their own kind.
const NOT_COMPARED: [&str; 6] =
    [AUTH_FILE, BACKUP_TO, CLUSTER_CLIENTS, CLUSTER_ENABLED, SENTINEL_NAME, VOTERS];

/// Returns where a shard keeps its scheduled backups, if the deployment keeps them at `place`. The
/// first shard uses `place` itself, and each other shard a subdirectory such as `shard-2`. An empty
/// `place` disables the backups of all shards.
pub fn backup_place_of_shard(place: &str, shard: ShardId) -> String {
    match place.is_empty() || shard == 1 {
        true => place.to_owned(),
        false => format!("{}/shard-{shard}", place.trim_end_matches('/')),
    }
}

/// A cache of the parsed layout, of whether the cluster serves only as a shard, and of whether it
/// serves cluster clients. Every command consults it.
#[derive(Clone, Default, Debug)]
pub(super) struct ParsedLayout(OnceLock<Option<Arc<Layout>>>, OnceLock<bool>, OnceLock<bool>);

impl ParsedLayout {
    pub(super) fn clear(&mut self) {
        *self = ParsedLayout::default();
    }
}

/// The cache is derived from the settings' entries, so it is ignored when [`ClusterSettings`] are
/// compared.
impl PartialEq for ParsedLayout {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ParsedLayout {}

impl ClusterSettings {
    /// Returns the cluster's layout in any stage. This includes [`Stage::Proposed`], in which a
    /// setup has begun but the cluster still serves all keys. To route commands, use
    /// [`ClusterSettings::shard_layout`] instead.
    #[inline]
    pub fn recorded_layout(&self) -> Option<&Arc<Layout>> {
        self.layout.0.get_or_init(|| self.get(SHARD_LAYOUT).map(Arc::new)).as_ref()
    }

    /// Returns the layout that commands must obey, or `None` if the cluster serves all keys. For a
    /// [vacant](ClusterSettings::is_vacant) cluster, and only for that, this is a placeholder in the
    /// stage `Proposed`, which holds no slot.
    #[inline]
    pub fn shard_layout(&self) -> Option<&Layout> {
        match self.recorded_layout() {
            Some(layout) if layout.stage != Stage::Proposed => Some(layout),
            _ => self.layout.1.get_or_init(|| self.serves_only_as_shard()).then(|| &*VACANT_LAYOUT),
        }
    }

    /// Returns whether an item under `key` would be [foreign](Layout::may_have_foreign_items): left
    /// by a move or a restore in a slot that this shard does not hold, and so hidden from clients.
    #[inline]
    pub fn is_foreign(&self, db: Db, key: &[u8]) -> bool {
        let layout = self.shard_layout().filter(|it| it.may_have_foreign_items());
        layout.is_some_and(|layout| !layout.holds_key(db, key))
    }

    /// Returns whether the nodes present themselves to clients as a Redis Cluster. Redis clients
    /// are then redirected to the owners of their keys in database 0, instead of being forwarded.
    #[inline]
    pub fn serves_cluster_clients(&self) -> bool {
        *self.layout.2.get_or_init(|| {
            self.shard_layout().is_some_and(|layout| !layout.forwards())
                || self.get(CLUSTER_CLIENTS).unwrap_or_else(|| self.expects_cluster_clients())
        })
    }

    /// Returns the default of [`CLUSTER_CLIENTS`], which is on for shards that began as such.
    pub(super) fn expects_cluster_clients(&self) -> bool {
        self.shard_layout().is_some_and(|layout| !layout.is_grown)
    }

    /// Replaces the layout with the one for a restored or recovered [copy](Layout::for_copy) of
    /// this cluster, so that the copy cannot serve the same slots as the original. Removes the
    /// layout if the cluster had not finished becoming a shard.
    pub(super) fn suspend_shard(&mut self) {
        let copy = self.recorded_layout().and_then(|layout| layout.for_copy());
        self.layout.clear();
        if let Some((mut entry, copy)) = self.entries.remove(SHARD_LAYOUT).zip(copy) {
            entry.value = copy.to_string();
            self.entries.insert(SHARD_LAYOUT.to_owned(), entry);
        }
    }

    /// Returns a hash of each setting that all shards should agree on, so that shards can detect
    /// differences. Settings that have their default values are omitted.
    ///
    /// The entry `users` covers the users' names and permissions. Salted passwords are left to
    /// [`ClusterSettings::optional_fingerprints`], because each cluster has salts of its own.
    pub fn fingerprints(&self) -> BTreeMap<String, u64> {
        let compared = ALL.iter().filter(|it| !NOT_COMPARED.contains(&it.name));
        let changed = compared.filter(|it| self.value_or_default(it.name) != default_of(it.name));
        let settings = changed.map(|it| (it.name, self.value_or_default(it.name)));
        // Include the parameters from `CONFIG SET` that have no setting of their own.
        let parameters = (self.entries.iter())
            .filter_map(|(name, entry)| Some((name.strip_prefix(BY_CLIENT)?, &*entry.value)));
        let hashed = |(name, value): (&str, &str)| (name.to_owned(), xxh3_64(value.as_bytes()));
        let mut all = BTreeMap::from_iter(settings.chain(parameters).map(hashed));
        if self.shard_layout().is_some() && !self.serves_cluster_clients() {
            all.insert(CLUSTER_CLIENTS.to_owned(), 0);
        }

        // A stored ACL user consists of the revision at which it was created, a tab, and its rules.
        // Skip the revision and any salted password, which differ between shards.
        let with_rules = self.acl_users(self.redis_conf()).map(|(name, stored)| {
            let is_salted = |rule: &str| {
                rule.strip_prefix('#').is_some_and(|it| it.parse::<PasswordHash>().is_ok())
            };
            let rules = stored.split('\t').skip(1).filter(|rule| !is_salted(rule));
            Vec::from_iter([name].into_iter().chain(rules)).join("\t")
        });
        // Add the users without ACL rules, who have only a key prefix and a write permission. The
        // hashes are summed, so that the order of the users does not matter.
        let plain = self.users().map(|it| format!("{:?}", (it.name, it.prefix, it.writes)));
        // A user with two passwords is listed twice.
        let users = BTreeSet::from_iter(with_rules.chain(plain));
        let users = users.iter().map(|user| xxh3_64(user.as_bytes()));
        all.extend(users.reduce(u64::wrapping_add).map(|sum| ("users".to_owned(), sum)));
        all
    }

    /// Returns a hash of each property that must be equal on two shards before slots can move
    /// between them: the users, `max-item-size`, `evict-databases` and the function `libraries`. If
    /// these differed, a command that worked before the move could fail after it, or a protected key
    /// could be evicted.
    pub fn move_requirements(&self, libraries: &Hash) -> BTreeMap<String, u64> {
        let mut all = self.fingerprints();
        all.retain(|name, _| ["users", MAX_ITEM_SIZE, EVICT_DATABASES].contains(&name.as_str()));
        let hashes = libraries.fields().map(|(name, code)| xxh3_64_with_seed(code, xxh3_64(name)));
        all.extend(hashes.reduce(u64::wrapping_add).map(|sum| ("functions".to_owned(), sum)));
        all
    }
}
