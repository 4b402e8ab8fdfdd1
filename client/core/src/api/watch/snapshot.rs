//! Snapshots of the items under a prefix, and the logic that applies events to them.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use tokio::time::Instant;

use super::event::{Event, EventId, EventKind};
use crate::api::transaction::Found;

pub(super) type Items = BTreeMap<Vec<u8>, Found>;

/// The items under a prefix at one revision. Clones share the items.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(super) items: Arc<Items>,
    pub(super) revision: u64,
    pub(super) current_at: Instant,
}

impl Snapshot {
    /// Returns the item stored under `key`, which must include the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Found> {
        self.items.get(key.as_ref())
    }

    /// Returns all items, ordered by key.
    pub fn items(&self) -> &BTreeMap<Vec<u8>, Found> {
        &self.items
    }

    /// Like [`items`](Self::items), but consumes the snapshot. The items are copied only if they
    /// are still shared.
    pub fn into_items(self) -> BTreeMap<Vec<u8>, Found> {
        Arc::unwrap_or_clone(self.items)
    }

    /// Returns the snapshot's revision. The snapshot reflects all log entries up to this one and
    /// none after it.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the time at which the snapshot was last known to be current. It includes every write
    /// that was acknowledged to any client before that time.
    pub fn current_at(&self) -> Instant {
        self.current_at
    }

    pub(super) fn end(&self) -> EventId {
        EventId::end_of(self.revision)
    }
}

/// Applies an event to `items`. It is safe to apply a sequence of events to items that already
/// reflect some of them, because the last event for each key determines the result.
pub(super) fn apply(Event { kind, key, item, expires, .. }: Event, items: &mut Items) {
    match kind {
        EventKind::Set => items.extend(item.map(|item| (key, item))),
        EventKind::Deadline => {
            if let Some(item) = items.get_mut(&key) {
                item.expires = expires;
            }
        }
        EventKind::Delete | EventKind::Expire | EventKind::Evict => drop(items.remove(&key)),
        EventKind::Flush | EventKind::DeletePrefix => {
            // For these events, `key` is a prefix.
            let later = items.range::<[u8], _>((Included(&key[..]), Unbounded)).map(|it| it.0);
            let deleted: Vec<_> = later.take_while(|it| it.starts_with(&key)).cloned().collect();
            for key in deleted {
                items.remove(&key);
            }
        }
    }
}
