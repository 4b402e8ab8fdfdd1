//! Encodes the items of some slots for another shard, while clients keep changing them.
//!
//! An export scans the live table once, and remembers the keys that change after the scan has
//! passed them. It works in *rounds*. A round sends the current state of each key that changed
//! before the round began, and then continues the scan for a while. The export does not freeze the
//! table, because a snapshot would keep every overwritten item alive.
//!
//! The items are encoded as [records](model::shards::records) for the *target*, the shard that
//! receives the slots. A *subtable* is one of the small hash tables that make
//! up the keystore's table.
//!
//! A large collection keeps its elements in a [`Tree`], whose versions share their unchanged nodes.
//! The export keeps the version that it last sent as the *base*, and afterward sends only the
//! differences from it.
//!
//! **Invariant.** Once the scan and a round are complete and no key has changed since that round
//! began, the records so far describe exactly the current items.

mod trees;

use std::collections::{BTreeMap, BTreeSet};

use collections::Tree;
use model::item::{Db, SCRIPTS_DB};
use model::limits::ITEM_OVERHEAD_BYTES;
use model::shards::Slots;
use model::shards::records::{Content, Head, Record};

use crate::keystore::items::{Garbage, ItemRef, Keyspace, SUBTABLES, subtable_of};
use trees::TreeChange;

/// The number of examined items after which [`Export::fill`] yields. Examining them takes a
/// millisecond or two.
const MAX_EXAMINED: usize = 8 * 1024;

type Key = (Db, Box<[u8]>);

/// Why [`Keystore::continue_export`](crate::keystore::Keystore::continue_export) has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExportStop {
    /// The records must be sent before more are added. Either they fill a message, or a tree is
    /// being sent in pieces, each of which needs a message to itself.
    Full,
    /// The call has done enough work for one turn.
    Yielded,
    /// The round is complete. Its records must be sent before those of the next.
    RoundEnded,
}

/// The state of an export. It is local to the leader.
pub struct Export {
    slots: Slots,
    /// The offset that converts a deadline from this shard's clock to the target's.
    shift_ms: i64,
    /// The size at which a message is full.
    message_bytes: usize,
    /// The next subtable to scan.
    cursor: usize,
    /// The number of items that this round may still scan.
    scan_quota: usize,
    /// The keys that this round has yet to send.
    pending: BTreeSet<Key>,
    /// The keys that have changed since this round began. The next round sends them.
    changed: BTreeSet<Key>,
    /// The approximate memory of `changed`.
    changed_bytes: u64,
    /// The last version of each large tree that was sent to the target. If the tree changes, only
    /// its differences from this version are sent.
    bases: BTreeMap<Key, Tree>,
    /// A change to a tree that is too large for one message, and is being sent in pieces.
    streamed: Option<TreeChange>,
}

impl Export {
    /// Creates an export of `slots` whose first round has not begun. `shift_ms` is the target's
    /// clock offset minus the source's.
    pub fn new(slots: Slots, shift_ms: i64, message_bytes: usize) -> Self {
        let (pending, changed, bases) = Default::default();
        Export {
            slots,
            shift_ms,
            message_bytes,
            cursor: 0,
            scan_quota: 0,
            pending,
            changed,
            changed_bytes: 0,
            bases,
            streamed: None,
        }
    }

    /// Begins a round. The previous one must have ended.
    pub fn begin_round(&mut self) {
        self.pending.append(&mut self.changed);
        self.changed_bytes = 0;
        // Scan enough items to fill a few dozen messages. The quota counts items, not bytes. With
        // short rounds, few changed keys accumulate, and the trees in `bases` share most of their
        // nodes with the current versions.
        self.scan_quota = self.message_bytes / 2;
    }

    /// Returns whether the scan has passed the entire table.
    pub fn has_scanned_all(&self) -> bool {
        self.cursor == SUBTABLES
    }

    /// Returns the approximate memory of the keys that have changed since this round began.
    pub fn changed_bytes(&self) -> u64 {
        self.changed_bytes
    }

    /// Returns whether the export includes the item under `key`. All stored scripts are included,
    /// so that `EVALSHA` keeps working on the target.
    fn covers(&self, db: Db, key: &[u8]) -> bool {
        db == SCRIPTS_DB || self.slots.contains_key(db, key)
    }

    /// Queues a changed key for the next round, unless the scan has yet to reach it.
    pub(super) fn note_change(&mut self, db: Db, hash: u64, key: &[u8]) {
        if subtable_of(hash) < self.cursor && self.covers(db, key) {
            self.mark_changed(db, key);
        }
    }

    fn mark_changed(&mut self, db: Db, key: &[u8]) {
        if self.changed.insert((db, key.into())) {
            self.changed_bytes += ITEM_OVERHEAD_BYTES + key.len() as u64;
        }
    }

    /// Makes the next round send `key` in full. This is needed if the target reports that it does
    /// not have the key's base. The target does not name the database, so this applies to each one.
    pub(crate) fn resend(&mut self, key: &[u8], garbage: &mut Garbage) {
        let hashed = self.covers(0, key).then_some(0);
        for db in Vec::from_iter(self.slots.databases().chain(hashed)) {
            discard(self.bases.remove(&(db, key.into())), garbage);
            self.mark_changed(db, key);
        }
    }

    /// Ends the export, and passes its versions of trees to `garbage`, which frees them gradually.
    pub(crate) fn end(self, garbage: &mut Garbage) {
        self.bases.into_values().for_each(|base| discard(Some(base), garbage));
        discard(self.streamed.map(TreeChange::into_tree), garbage);
    }

    /// Appends records of the current round to `out`.
    pub(crate) fn fill(
        &mut self,
        keyspace: &Keyspace,
        garbage: &mut Garbage,
        out: &mut Vec<u8>,
    ) -> ExportStop {
        let mut examined = 0;
        loop {
            if let Some(change) = self.streamed.as_mut().filter(|_| out.is_empty()) {
                if change.encode_piece(self.message_bytes, out) {
                    discard(self.streamed.take().map(TreeChange::into_tree), garbage);
                }
                return ExportStop::Full;
            } else if self.streamed.is_some() || out.len() >= self.message_bytes {
                return ExportStop::Full;
            } else if examined >= MAX_EXAMINED {
                return ExportStop::Yielded;
            } else if let Some((db, key)) = self.pending.pop_first() {
                // A pending key needs a lookup, so it counts as several scanned items.
                examined += 4;
                self.encode_key(keyspace, (db, &key), garbage, out);
            } else if self.has_scanned_all() || self.scan_quota == 0 {
                return ExportStop::RoundEnded;
            } else {
                let count = self.scan_subtable(keyspace, out);
                self.scan_quota = self.scan_quota.saturating_sub(count);
                examined += count;
            }
        }
    }

    /// Encodes the exported items in the next occupied subtable. Items with a tree are added to
    /// `pending` instead, as are all items once `out` has reached twice `message_bytes`. Returns
    /// the number of items examined, plus 1 for the subtable itself.
    fn scan_subtable(&mut self, keyspace: &Keyspace, out: &mut Vec<u8>) -> usize {
        let (passed, items) = keyspace.table.next_items(self.cursor);
        self.cursor += passed;
        let mut count = 1;
        for item in items {
            count += 1;
            let db = keyspace.table.db_of(item);
            if !self.covers(db, item.key()) || !keyspace.is_alive(item) {
                continue;
            }
            match item.tree().is_none() && out.len() < 2 * self.message_bytes {
                true => self.encode_value(db, item, out),
                false => _ = self.pending.insert((db, item.key().into())),
            }
        }
        count
    }

    /// Encodes the current state of `key`, or its removal. A tree change that is too large for one
    /// message is stored in `streamed` instead.
    fn encode_key(
        &mut self,
        keyspace: &Keyspace,
        (db, key): (Db, &[u8]),
        garbage: &mut Garbage,
        out: &mut Vec<u8>,
    ) {
        let base = self.bases.remove(&(db, key.into()));
        let item = keyspace.table.get_in(db, key).filter(|item| keyspace.is_alive(*item));
        match item.map(|item| (item, item.view().tree)) {
            // The removal of a stored script is not sent, so the target keeps the script.
            None if db == SCRIPTS_DB => {}
            None => Record { db, key, content: Content::Removed }.encode(out),
            Some((item, None)) => self.encode_value(db, item, out),
            // A tree may hold the deadlines of hash fields, which must also be converted to the
            // target's clock.
            Some((item, Some(tree))) => {
                let fields = item.field_deadlines().filter(|_| self.shift_ms != 0);
                let tree = fields.map_or_else(|| tree.clone(), |it| it.shifted(self.shift_ms));
                // Keep a base only for a large tree. A small one is sent in full after each change.
                if tree.totals().bytes >= self.message_bytes / 8 {
                    self.bases.insert((db, key.into()), tree.clone());
                }
                let mut change =
                    TreeChange::new((db, key), self.head_of(item), tree, base.as_ref());
                match change.inserted_bytes() <= self.message_bytes {
                    true => _ = change.encode_piece(usize::MAX, out),
                    false => self.streamed = Some(change),
                }
            }
        }
        discard(base, garbage);
    }

    fn encode_value(&self, db: Db, item: ItemRef<'_>, out: &mut Vec<u8>) {
        let (head, value) = (self.head_of(item), item.view().value);
        let (db, content) = match db {
            SCRIPTS_DB => (0, Content::Script(head, value)),
            // A record has no marks, and a value that a memcached client has invalidated must not
            // become valid again.
            _ if item.view().marks.stale => (db, Content::Removed),
            _ => (db, Content::Value(head, value)),
        };
        Record { db, key: item.key(), content }.encode(out);
    }

    /// Returns the item's metadata, with its deadline converted to the target's clock. A deadline
    /// of 0 means that the item never expires, so a converted deadline is at least 1.
    fn head_of(&self, item: ItemRef<'_>) -> Head {
        let deadline_ms = match item.deadline_ms() {
            0 => 0,
            deadline_ms => deadline_ms.saturating_add_signed(self.shift_ms).max(1),
        };
        Head { item_type: item.item_type(), flags: item.view().flags, deadline_ms }
    }
}

/// Passes a version of a tree to `garbage`. It may hold the last reference to many nodes, and
/// freeing them all at once would delay the event loop.
fn discard(tree: Option<Tree>, garbage: &mut Garbage) {
    tree.into_iter().for_each(|tree| garbage.add_removed_nodes(tree.into_detached_nodes()));
}
