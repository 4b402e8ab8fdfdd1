//! The scripts that only `EVAL` has stored, in the order of their use. The leader evicts the oldest
//! ones like other [victims](crate::keystore::Victims). Scripts of `SCRIPT LOAD` stay.
//!
//! The order counts entries, not seconds: `EVALSHA` must find a script right after its `EVAL`. It is
//! not replicated, so a new leader begins with the order in which the scripts were stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use model::operation::{CACHED_SCRIPT, SCRIPTS_DB, pack_any_key};

use crate::keystore::items::garbage::Garbage;
use crate::keystore::items::item::Item;
use crate::keystore::{Keystore, Victims};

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
    bytes: u64,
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
    pub(crate) fn stored(&mut self, script: &Item) {
        self.left(script);
        if script.view().flags == CACHED_SCRIPT {
            self.order().insert(script.key().into(), script.index(), script.memory_bytes());
            self.scripts += 1;
            self.bytes += script.memory_bytes();
        }
    }

    /// Notes a script that has left the table.
    #[cold]
    pub(crate) fn left(&mut self, script: &Item) {
        let Some((_, bytes)) = self.order().remove(script.key()) else { return };
        self.scripts -= 1;
        self.bytes -= bytes;
    }

    pub(crate) fn clear(&mut self, garbage: &mut Garbage) {
        let Order { by_sha, by_use } = std::mem::take(&mut *self.order());
        garbage.add(by_sha.into_iter().zip(by_use), 1);
        (self.scripts, self.bytes) = (0, 0);
    }
}

fn is_too_much(scripts: usize, bytes: u64) -> bool {
    scripts > MOST_SCRIPTS || (bytes > MOST_BYTES && scripts > 1)
}

impl Keystore {
    /// Notes that the entry at `index` runs a script.
    pub fn use_script(&self, sha: &[u8], index: u64) {
        let mut order = self.script_cache.order();
        if let Some((sha, bytes)) = order.remove(sha) {
            order.insert(sha, index, bytes);
        }
    }

    /// The memory of the scripts that may be evicted.
    pub fn cached_script_bytes(&self) -> u64 {
        self.script_cache.bytes
    }

    /// Whether [`Keystore::choose_scripts`] is due.
    #[inline]
    pub fn has_too_many_scripts(&self) -> bool {
        let ScriptCache { scripts, bytes, is_evicting, .. } = self.script_cache;
        is_too_much(scripts, bytes) && !is_evicting
    }

    /// Chooses the least recently used scripts beyond the size of the cache.
    pub fn choose_scripts(&mut self) -> Victims {
        let mut victims = Victims { up_to: self.applied(), keys: Vec::new(), bytes: 0 };
        let cache = &mut self.script_cache;
        cache.is_evicting = true;
        let order = cache.order();
        for (chosen, (_, sha)) in order.by_use.iter().take(MOST_AT_A_TIME).enumerate() {
            if !is_too_much(cache.scripts - chosen, cache.bytes - victims.bytes) {
                break;
            }
            victims.bytes += order.by_sha[sha].1;
            pack_any_key(SCRIPTS_DB, sha, &mut victims.keys);
        }
        victims
    }
}
