//! The scripts that only `EVAL` has stored, in the order of their use. The leader evicts the oldest
//! ones like other [victims](crate::keystore::Victims). Scripts of `SCRIPT LOAD` stay.
//!
//! The order counts entries, not seconds: `EVALSHA` must find a script right after its `EVAL`. It is
//! not replicated, so a new leader begins with the order in which the scripts were stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use model::operation::{CACHED_SCRIPT, SCRIPTS_DB, pack_any_key};

use crate::keystore::items::{Garbage, ItemRef};

/// The size of the cache. Valkey keeps as many scripts. The newest one stays, however large it is.
const MOST_SCRIPTS: usize = 500;
const MOST_BYTES: u64 = 8 * 1024 * 1024;

/// Most scripts that one entry evicts.
const MOST_AT_A_TIME: usize = 1024;

#[derive(Default)]
pub(crate) struct ScriptCache {
    /// A transaction only reads the keystore, but changes this order.
    order: Mutex<Order>,
    scripts: usize,
    pub(crate) bytes: u64,
    /// Whether an eviction is proposed and not yet applied.
    pub(crate) is_evicting: bool,
}

#[derive(Default)]
struct Order {
    /// The entry of the last use, and the memory.
    by_sha: BTreeMap<Arc<[u8]>, (u64, u64)>,
    by_use: BTreeSet<(u64, Arc<[u8]>)>,
}

impl Order {
    fn insert(&mut self, sha: Arc<[u8]>, used: u64, bytes: u64) {
        self.by_use.insert((used, Arc::clone(&sha)));
        self.by_sha.insert(sha, (used, bytes));
    }

    fn remove(&mut self, sha: &[u8]) -> Option<(Arc<[u8]>, u64)> {
        let (sha, (used, bytes)) = self.by_sha.remove_entry(sha)?;
        self.by_use.take(&(used, sha)).map(|(_, sha)| (sha, bytes))
    }
}

impl ScriptCache {
    fn order(&self) -> MutexGuard<'_, Order> {
        self.order.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a script that was put into the table.
    #[cold]
    pub(crate) fn stored(&mut self, script: ItemRef<'_>) {
        self.removed(script);
        if script.view().flags == CACHED_SCRIPT {
            self.order().insert(script.key().into(), script.index(), script.memory_bytes());
            self.scripts += 1;
            self.bytes += script.memory_bytes();
        }
    }

    /// Notes a script that has left the table.
    #[cold]
    pub(crate) fn removed(&mut self, script: ItemRef<'_>) {
        let Some((_, bytes)) = self.order().remove(script.key()) else { return };
        self.scripts -= 1;
        self.bytes -= bytes;
    }

    pub(crate) fn clear(&mut self, garbage: &mut Garbage) {
        let Order { by_sha, by_use } = std::mem::take(&mut *self.order());
        garbage.add(by_sha.into_iter().zip(by_use), 1);
        (self.scripts, self.bytes) = (0, 0);
    }

    pub(crate) fn merge(&mut self, other: &ScriptCache) {
        self.order().by_sha.append(&mut other.order().by_sha);
        self.order().by_use.append(&mut other.order().by_use);
        self.scripts += other.scripts;
        self.bytes += other.bytes;
    }

    /// Notes that the entry at `index` runs a script.
    pub(crate) fn touch(&self, sha: &[u8], index: u64) {
        let mut order = self.order();
        if let Some((sha, bytes)) = order.remove(sha) {
            order.insert(sha, index, bytes);
        }
    }

    #[inline]
    pub(crate) fn needs_eviction(&self) -> bool {
        is_too_much(self.scripts, self.bytes) && !self.is_evicting
    }

    /// Packs the keys of the scripts to evict into `keys`, and returns their memory.
    pub(crate) fn choose_victims(&mut self, keys: &mut Vec<u8>) -> u64 {
        let mut bytes = 0;
        self.is_evicting = true;
        let order = self.order();
        for (chosen, (_, sha)) in order.by_use.iter().take(MOST_AT_A_TIME).enumerate() {
            if !is_too_much(self.scripts - chosen, self.bytes - bytes) {
                break;
            }
            bytes += order.by_sha[sha].1;
            pack_any_key(SCRIPTS_DB, sha, keys);
        }
        bytes
    }
}

fn is_too_much(scripts: usize, bytes: u64) -> bool {
    scripts > MOST_SCRIPTS || (bytes > MOST_BYTES && scripts > 1)
}
