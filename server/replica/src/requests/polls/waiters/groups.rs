//! Waiters that want the same of the same keys form a *group*, which stands in the queue of each key
//! in their place. So a thousand workers on the same 400 queues take 400 places, and one of them comes
//! and goes without changing any queue.
//!
//! **Invariant.** A group's rank is at most the ticket of its first waiter. It is raised only when the
//! group is first in a queue that has an element.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use model::commands::Want;
use model::request::poll::QueueTicket;
use raft::Time;

/// About the memory of a group's place in one queue.
const PLACE_BYTES: usize = 128;

/// What the waiters of a group wait for.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Wanted {
    pub(super) db: u8,
    /// Sorted, as many workers shuffle their queues. The pop still goes by its own order.
    pub(super) wants: Vec<(Bytes, Want)>,
}

impl Wanted {
    pub(super) fn new(db: u8, mut wants: Vec<(Bytes, Want)>) -> Self {
        wants.sort_unstable();
        wants.dedup();
        Wanted { db, wants }
    }

    fn bytes(&self) -> usize {
        self.wants.iter().map(|(key, _)| key.len() + PLACE_BYTES).sum()
    }
}

pub(super) type GroupId = u64;

pub(super) struct Group {
    pub(super) wanted: Arc<Wanted>,
    pub(super) waiting: BTreeSet<QueueTicket>,
    /// Its place in all its queues. `None` until it stands there.
    pub(super) rank: Option<QueueTicket>,
    /// A waiter that joins from this time on has its keys examined.
    pub(super) examine_from: Time,
}

#[derive(Default)]
pub(super) struct Groups {
    ids: BTreeMap<Arc<Wanted>, GroupId>,
    all: BTreeMap<GroupId, Group>,
    last_id: GroupId,
    bytes: usize,
}

impl Groups {
    /// About the memory of all groups with their places.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// What a waiter for these keys would add to that.
    pub(super) fn bytes_for(&self, wanted: &Wanted) -> usize {
        if self.ids.contains_key(wanted) { 0 } else { wanted.bytes() }
    }

    /// Finds or founds a group.
    pub(super) fn id_for(&mut self, wanted: Wanted) -> GroupId {
        if let Some(id) = self.ids.get(&wanted) {
            return *id;
        }
        self.last_id += 1;
        self.bytes += wanted.bytes();
        let wanted = Arc::new(wanted);
        self.ids.insert(Arc::clone(&wanted), self.last_id);
        let group = Group { wanted, waiting: BTreeSet::new(), rank: None, examine_from: 0 };
        self.all.insert(self.last_id, group);
        self.last_id
    }

    pub(super) fn get(&mut self, id: GroupId) -> &mut Group {
        self.all.get_mut(&id).expect("a group lasts as long as its waiters")
    }

    pub(super) fn remove(&mut self, id: GroupId) {
        if let Some(Group { wanted, .. }) = self.all.remove(&id) {
            self.bytes -= wanted.bytes();
            self.ids.remove(&wanted);
        }
    }
}
