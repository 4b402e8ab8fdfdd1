//! Computes the change events that the log should produce. The events are derived from the naive
//! model's items before and after each entry, so they are independent of the production change
//! history.

use std::collections::BTreeMap;

use bytes::Bytes;
use model::collections::types::Chunks;
use model::collections::{Entries, MAX_LEAF_BYTES};
use model::item::Db;
use model::item::{Event, EventId, EventKind, ItemType, SCRIPTS_DB, Stamp};
use model::operation::StoreVerb;
use model::settings::{HISTORY_SIZE, WATCHED};
use raft::Index;
use state::command::decode_settings_change;

use crate::history::{Key, Write, db_of, key_name, prefix_of};
use crate::oracle::Rules;
use crate::oracle::model::Item;
use crate::oracle::stored::pack;

type Items = BTreeMap<Key, Item>;

/// An event that owns its key and its value.
#[derive(Clone, Debug)]
pub(super) struct Change {
    head: Event<'static>,
    /// Unlike that of an event, it may be the database of the scripts.
    db: Db,
    key: Bytes,
    value: Bytes,
    /// The item's deadline on the replicated clock, if the clock has caused this event. Then it
    /// belongs to no transaction.
    pub(super) due_ms: Option<u64>,
    /// Whether a history may have it without its fields, and find those when it is asked.
    may_be_deferred: bool,
    /// The same for a string that a server may just as well hold in one piece.
    may_have_chunks: bool,
}

impl Change {
    /// The `set` of an item, when the replicated clock is `offset_ms` ahead of Unix time.
    pub(super) fn set(id: EventId, key: Key, item: &Item, offset_ms: u64) -> Self {
        let Item { item_type, flags, cas, .. } = *item;
        let deadline_ms = item.deadline_ms.map_or(0, |ms| ms.saturating_sub(offset_ms).max(1));
        let kind = EventKind::Set;
        let db = db_of(key);
        let head = Event {
            id,
            kind,
            db: db as u8,
            item_type,
            flags,
            cas,
            deadline_ms,
            ..Event::default()
        };
        let value = match (item_type, &item.stored) {
            (ItemType::Hash, Some(stored)) => pack(&stored.elements(item_type).unwrap_or_default()),
            (ItemType::String, _) => item.value.clone(),
            _ => Bytes::new(),
        };
        let may_be_deferred = item.is_string() && item.is_tree();
        Change {
            head,
            db,
            key: key_name(key),
            value,
            due_ms: None,
            may_be_deferred,
            may_have_chunks: false,
        }
    }

    /// The most bytes that it takes in a history. A server may take a hash for a byte shorter for
    /// each field.
    pub(super) fn recorded_bytes(&self) -> usize {
        let least_bytes = || self.value.len() - Entries(&self.value).count();
        let is_string = self.head.item_type == ItemType::String;
        match self.may_be_deferred && (is_string || least_bytes() > MAX_LEAF_BYTES) {
            true => Event { value: &[0], ..self.event() }.encoded_bytes(),
            false => self.event().encoded_bytes(),
        }
    }

    pub(super) fn id(&self) -> EventId {
        self.head.id
    }

    pub(super) fn event(&self) -> Event<'_> {
        Event { key: &self.key, value: &self.value, ..self.head }
    }

    /// Whether it may change an item with this prefix.
    pub(super) fn concerns(&self, db: Db, prefix: &[u8]) -> bool {
        let is_wide = matches!(self.head.kind, EventKind::Flush | EventKind::DeletePrefix);
        self.db == db
            && (self.key.starts_with(prefix) || (is_wide && prefix.starts_with(&self.key)))
    }
}

/// The events of the entries so far.
#[derive(Default)]
pub(in crate::oracle) struct Changes {
    all: Vec<Change>,
    next: EventId,
    /// The entries from which on the replicated clock has another offset from Unix time.
    offsets: Vec<(Index, u64)>,
    /// The first entry in a format whose checkpoints have the history.
    kept_from: Option<Index>,
    /// The entry that has recorded the cluster's first watch.
    pub(super) watched_at: Option<Index>,
    /// The first entry that has recorded a watch or changed `history-size`.
    pub(super) requested_at: Option<Index>,
    /// The last entry that has stored each lock again, because it has outlasted other items.
    spared: BTreeMap<Key, Index>,
}

impl Changes {
    /// Begins the entry at `index`. Its time ends some of the `items`.
    pub(in crate::oracle) fn begin(&mut self, index: Index, stamp: Stamp, items: &Items) {
        self.next = EventId { revision: index, number: 0 };
        if stamp.offset_ms != self.offset_at(index) {
            self.offsets.push((index, stamp.offset_ms));
        }
        if Rules::of(stamp.version).has_watches {
            self.kept_from.get_or_insert(index);
        }
        let due = items.iter().filter_map(|(key, item)| {
            let due_ms = item.deadline_ms.filter(|ms| *ms <= stamp.clock_ms)?;
            let stored = item.index.max(self.spared.get(key).copied().unwrap_or(0));
            Some((due_ms, stored, db_of(*key), key_name(*key)))
        });
        let mut due: Vec<_> = due.collect();
        due.sort();
        for (due_ms, _, db, key) in due {
            self.push(Change { due_ms: Some(due_ms), ..removal(EventKind::Expire, db, key) });
        }
    }

    /// The entry has flushed a database, and left the locks among these items.
    pub(in crate::oracle) fn flushed(&mut self, db: Db, items: &Items) {
        self.cleared(removal(EventKind::Flush, db, Bytes::new()), items);
    }

    /// Notes that the entry changes these settings.
    pub(in crate::oracle) fn configured(&mut self, change: &[u8]) {
        let Ok(change) = decode_settings_change(change) else { return };
        let is_watched = change.values.contains_key(WATCHED);
        if is_watched {
            self.watched_at.get_or_insert(self.next.revision);
        }
        if is_watched || change.values.contains_key(HISTORY_SIZE) {
            self.requested_at.get_or_insert(self.next.revision);
        }
    }

    /// The entry has swapped a database, without events.
    pub(in crate::oracle) fn left_out(&mut self) {
        self.next.number += 1;
    }

    fn cleared(&mut self, change: Change, items: &Items) {
        let stays = |(key, item): &(&Key, &Item)| {
            item.is_lock(**key) && change.concerns(db_of(**key), &key_name(**key))
        };
        let mut locks: Vec<_> = items.iter().filter(stays).collect();
        locks.sort_by_key(|(key, _)| key_name(**key));
        self.push(change);
        for (key, item) in locks {
            self.spared.insert(*key, self.next.revision);
            self.push(self.set(*key, item));
        }
    }

    /// The entry is this write of a key that had the item `old`. It has left these `items`.
    pub(in crate::oracle) fn wrote(
        &mut self,
        (key, write): (Key, &Write),
        old: Option<&Item>,
        items: &Items,
    ) {
        match write {
            Write::Flush { later: true } => {}
            Write::Flush { later: false } => self.flushed(0, items),
            Write::DeletePrefix => {
                self.cleared(removal(EventKind::DeletePrefix, 0, prefix_of(key)), items);
            }
            Write::Delete => self.changed(key, old, items.get(&key), EventKind::Delete),
            Write::Store { verb: StoreVerb::Append(_), .. }
            | Write::Invalidate
            | Write::Refresh { .. } => {
                let before = self.all.len();
                self.changed(key, old, items.get(&key), EventKind::Expire);
                // An append turns a long string into chunks, and the others keep those.
                self.all[before..]
                    .iter_mut()
                    .for_each(|it| it.may_have_chunks = it.value.len() >= Chunks::MIN_STRING_BYTES);
            }
            // These remove an item only by a deadline in the past.
            Write::Store { .. } | Write::Touch { .. } | Write::Arithmetic { .. } => {
                self.changed(key, old, items.get(&key), EventKind::Expire);
            }
        }
    }

    /// The entry has changed the item of a key. If that is gone, `gone` says why.
    pub(in crate::oracle) fn changed(
        &mut self,
        key: Key,
        old: Option<&Item>,
        new: Option<&Item>,
        gone: EventKind,
    ) {
        match (old, new) {
            (None, None) => {}
            (Some(_), None) => self.push(removal(gone, db_of(key), key_name(key))),
            (Some(old), Some(new)) if old.cas == new.cas => {
                if old.deadline_ms != new.deadline_ms {
                    let mut change = removal(EventKind::Deadline, db_of(key), key_name(key));
                    change.head.deadline_ms = self.set(key, new).head.deadline_ms;
                    self.push(change);
                }
            }
            (_, Some(new)) => self.push(self.set(key, new)),
        }
    }

    fn set(&self, key: Key, item: &Item) -> Change {
        Change::set(self.next, key, item, self.offset_at(self.next.revision))
    }

    fn push(&mut self, mut change: Change) {
        if change.db != SCRIPTS_DB {
            change.head.id = self.next;
            let is_long_hash =
                change.head.item_type == ItemType::Hash && change.value.len() > MAX_LEAF_BYTES;
            change.may_be_deferred |= is_long_hash;
            self.next.number += 1;
            self.all.push(change);
        }
    }

    /// How far the replicated clock is ahead of Unix time after an entry.
    pub(super) fn offset_at(&self, index: Index) -> u64 {
        self.offsets.iter().rev().find(|(from, _)| *from <= index).map_or(0, |(_, ms)| *ms)
    }

    /// Whether a checkpoint after this entry has the history.
    pub(super) fn is_kept_at(&self, index: Index) -> bool {
        self.kept_from.is_some_and(|from| from <= index)
    }

    /// The event with this id, if a server that has applied so many entries may have lost its
    /// fields. It cannot while the hash is still the same.
    pub(super) fn maybe_lost(&self, id: EventId, applied: Index) -> Option<&Change> {
        let change = &self.all[self.all.binary_search_by_key(&id, Change::id).ok()?];
        let mut later = self.between(id, EventId::end_of(applied)).iter();
        let ends_it = |it: &Change| {
            it.head.kind != EventKind::Deadline && it.concerns(change.db, &change.key)
        };
        ((change.may_be_deferred || change.may_have_chunks) && later.any(ends_it)).then_some(change)
    }

    /// The events after one place, and up to another.
    pub(super) fn between(&self, after: EventId, through: EventId) -> &[Change] {
        let up_to = |place| self.all.partition_point(|change| change.id() <= place);
        &self.all[up_to(after)..up_to(through.max(after))]
    }
}

/// An event without an item.
fn removal(kind: EventKind, db: Db, key: Bytes) -> Change {
    let head = Event::new(kind, db as u8, b"");
    let value = Bytes::new();
    Change { head, db, key, value, due_ms: None, may_be_deferred: false, may_have_chunks: false }
}
