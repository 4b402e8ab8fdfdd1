//! What the entries that a leader has proposed will do to its keystore.
//!
//! For example, 50 clients send `INCR hits` at once. The leader cannot wait for one entry to be
//! committed before it runs the next command, and it must not change its keystore before. So the
//! lookahead has the items as they will be:
//!
//! ```text
//! keystore, applied 6    hits = 41
//! log                    7: hits = 42    8: hits = 43
//! lookahead, through 8   hits = 43       the next INCR sees this
//! ```
//!
//! **Invariant.** The keystore with its lookahead shows the same items as the keystore will after
//! applying the same entries, or [`Lookahead::guard`] differs from what it will have then (see
//! `effects`). The lookahead reads the entries themselves, with the same rules, and only when a
//! transaction needs it.

use std::collections::BTreeMap;

use model::operation::{
    ALL_DATABASES, Change, ItemView, Marks, NewValue, Operation, Stamp, Target, any_packed_keys,
    packed_keys,
};
use model::transaction::{Edit, Effect, Effects};

use super::effects::{head_of, skips_with};
use crate::command::{Action, Command};
use crate::keystore::Keystore;
use crate::keystore::items::item::{self, Head, ITEM_OVERHEAD_BYTES, Item};
use crate::keystore::sessions::Known;

/// What was applied is dropped when the lookahead has doubled, and grown by this many bytes.
const LEAST_GROWTH: u64 = 16 * 1024;

/// See the top of this file.
#[derive(Default)]
pub struct Lookahead {
    /// The last entry that it includes.
    through: u64,
    clock_ms: u64,
    flush_at_ms: u64,
    pub(crate) cas_counter: u64,
    skips: u64,
    /// For each database, the last change of each key.
    pub(crate) changed: [BTreeMap<Box<[u8]>, Changed>; ALL_DATABASES],
    wipes: Vec<Wipe>,
    /// The entries of writes, by their session and their number.
    ids: BTreeMap<(u64, u64), u64>,
    /// The approximate memory of all these, now and after what was applied was last dropped.
    bytes: u64,
    pruned_bytes: u64,
    scratch: Vec<u8>,
}

pub(crate) struct Changed {
    pub(crate) index: u64,
    /// `None` if it is removed.
    item: Option<Item>,
}

impl Changed {
    fn bytes(&self) -> u64 {
        self.item.as_ref().map_or(ITEM_OVERHEAD_BYTES, Item::memory_bytes)
    }
}

/// A flush, or the delete of a prefix.
struct Wipe {
    index: u64,
    db: u8,
    prefix: Box<[u8]>,
}

impl Lookahead {
    /// The last entry that it includes.
    pub fn through(&self) -> u64 {
        self.through
    }

    /// The guard for effects that are computed from it.
    pub fn guard(&self) -> u64 {
        self.skips
    }

    /// Its approximate memory.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Forgets all entries, because they may be lost, or were not applied as expected.
    pub fn clear(&mut self) {
        if self.through > 0 {
            *self = Lookahead::default();
        }
    }

    /// Prepares for entries after [`Lookahead::through`], and drops what `keystore` has applied. It
    /// does so only now and then, unless it has more than `most_bytes`.
    pub fn follow(&mut self, keystore: &Keystore, most_bytes: u64) {
        let applied = keystore.applied();
        let is_behind = self.through <= applied;
        if is_behind {
            let position = &keystore.position;
            (self.through, self.clock_ms) = (applied, position.alive.clock_ms);
            self.flush_at_ms = position.flush_at_ms;
            (self.cas_counter, self.skips) = (position.cas_counter, position.skips);
        }
        let limit =
            if is_behind { 0 } else { most_bytes.min(2 * self.pruned_bytes + LEAST_GROWTH) };
        if self.bytes > limit {
            self.wipes.retain(|wipe| wipe.index > applied);
            self.ids.retain(|_, index| *index > applied);
            self.bytes = (self.wipes.len() + self.ids.len()) as u64 * ITEM_OVERHEAD_BYTES;
            for changed in self.changed.iter_mut().filter(|changed| !changed.is_empty()) {
                changed.retain(|_, changed| changed.index > applied);
                self.bytes += changed.values().map(Changed::bytes).sum::<u64>();
            }
            self.pruned_bytes = self.bytes;
        }
    }

    /// Includes the next entry, whose command this is, if it has one. It must have format 3 or later,
    /// and must not end a series.
    pub fn push(&mut self, keystore: &Keystore, command: Option<&Command<'_>>) {
        self.through += 1;
        let Some(command) = command else { return };
        if self.is_flush_due(command.clock_ms) {
            self.wipe(0, b"");
        }
        self.clock_ms = self.clock_ms.max(command.clock_ms);
        match &command.action {
            Action::Write(_) | Action::Format0(_) | Action::Effects(_)
                if self.is_skipped(keystore, command) =>
            {
                self.skips = skips_with(self.skips, self.through, command);
            }
            Action::Write(operation) | Action::Format0(operation) => {
                self.remember(command);
                self.execute(
                    keystore,
                    operation,
                    Stamp { clock_ms: self.clock_ms, ..command.stamp() },
                );
            }
            Action::Effects(effects) if effects.guard.is_none_or(|guard| guard == self.skips) => {
                self.remember(command);
                self.take_effects(keystore, effects);
            }
            Action::Evict { up_to, keys } => {
                for (db, key) in any_packed_keys(keys) {
                    if self.current(keystore, db, key).is_some_and(|item| item.index() <= *up_to) {
                        self.set(db, key, None);
                    }
                }
            }
            Action::Effects(_)
            | Action::Part(_)
            | Action::Check { .. }
            | Action::Clock
            | Action::Configure { .. }
            | Action::Verdict { .. } => {}
        }
    }

    /// The item that an entry with the time `clock_ms` would find.
    pub(crate) fn get<'a>(
        &'a self,
        keystore: &'a Keystore,
        (db, key): (u8, &[u8]),
        clock_ms: u64,
    ) -> Option<&'a Item> {
        let item = match self.changed[usize::from(db)].get(key) {
            Some(changed) => changed.item.as_ref()?,
            None => {
                let item = keystore.table.get(keystore.table.hash_in(db, key), key)?;
                keystore.position.alive.keeps(item, &keystore.tombstones).then_some(item)?
            }
        };
        let wipes = |wipe: &Wipe| {
            let is_meant =
                item.index() < wipe.index && wipe.db == db && key.starts_with(&wipe.prefix);
            is_meant && !item.view().is_lock()
        };
        let is_gone = (1..=clock_ms.max(self.clock_ms)).contains(&item.deadline_ms())
            || (db == 0 && self.is_flush_due(clock_ms) && !item.view().is_lock())
            || self.wipes.iter().any(wipes);
        (!is_gone).then_some(item)
    }

    /// Whether the items that the keystore has in this database are flushed by `clock_ms`.
    pub(crate) fn flushes(&self, keystore: &Keystore, db: u8, clock_ms: u64) -> bool {
        let flushes =
            |it: &Wipe| it.index > keystore.applied() && it.db == db && it.prefix.is_empty();
        (db == 0 && self.is_flush_due(clock_ms)) || self.wipes.iter().any(flushes)
    }

    fn current<'a>(&'a self, keystore: &'a Keystore, db: u8, key: &[u8]) -> Option<&'a Item> {
        self.get(keystore, (db, key), self.clock_ms)
    }

    fn is_flush_due(&self, clock_ms: u64) -> bool {
        (1..=clock_ms).contains(&self.flush_at_ms)
    }

    fn is_skipped(&self, keystore: &Keystore, command: &Command<'_>) -> bool {
        command.id.is_some_and(|id| {
            self.ids.contains_key(&(id.session, id.sequence))
                || keystore.sessions.look(id, command.clock_ms, self.clock_ms) != Known::New
        })
    }

    fn remember(&mut self, command: &Command<'_>) {
        if let Some(id) = command.id {
            self.ids.insert((id.session, id.sequence), self.through);
            self.bytes += ITEM_OVERHEAD_BYTES;
        }
    }

    fn wipe(&mut self, db: u8, prefix: &[u8]) {
        self.wipes.push(Wipe { index: self.through, db, prefix: prefix.into() });
        self.bytes += ITEM_OVERHEAD_BYTES;
        if db == 0 && prefix.is_empty() {
            self.flush_at_ms = 0;
        }
    }

    fn execute(&mut self, keystore: &Keystore, operation: &Operation<&[u8]>, stamp: Stamp) {
        match operation.target() {
            Target::Item(key) => self.change_by(keystore, operation, stamp, key),
            Target::Items(keys) => {
                packed_keys(keys).for_each(|key| self.change_by(keystore, operation, stamp, key));
            }
            Target::Prefix(prefix) => self.wipe(0, prefix),
            Target::All(flush) => match flush.later(stamp) {
                Some(at_ms) => self.flush_at_ms = at_ms,
                None => self.wipe(0, b""),
            },
            Target::Session(_) => {}
        }
    }

    fn change_by(
        &mut self,
        keystore: &Keystore,
        operation: &Operation<&[u8]>,
        stamp: Stamp,
        key: &[u8],
    ) {
        let old = self.current(keystore, 0, key).filter(|item| item.is_plain()).cloned();
        let old = old.as_ref().map(Item::view);
        match operation.apply(old, stamp).0 {
            Change::Keep => {}
            Change::Remove => self.set(0, key, None),
            Change::Mark { deadline_ms, marks } => {
                self.mark(keystore, (0, key), deadline_ms, Some(marks));
            }
            Change::Put { flags, deadline_ms, marks, cas, value } => {
                self.cas_counter += 1;
                let cas = cas.unwrap_or(self.cas_counter);
                let head = ItemView { key, flags, cas, deadline_ms, marks, ..ItemView::default() };
                let (old, mut digits) = (old.map_or(&[][..], |old| old.value), itoa::Buffer::new());
                match (value, item::whole(value, &mut digits)) {
                    (NewValue::Appended(_), new) => self.put(head, old, new),
                    (NewValue::Prepended(_), new) => self.put(head, new, old),
                    (NewValue::Whole(_) | NewValue::Number(_), new) => self.put(head, new, b""),
                }
            }
        }
    }

    fn take_effects(&mut self, keystore: &Keystore, effects: &Effects<'_>) {
        effects.flushed().for_each(|db| self.wipe(db, b""));
        let cas_counter = self.cas_counter;
        for Effect { db, key, edit } in effects.iter() {
            match edit {
                Edit::Remove => self.set(db, key, None),
                Edit::Deadline(deadline_ms) => self.mark(keystore, (db, key), deadline_ms, None),
                Edit::Put(put) => {
                    let head = head_of(db, key, &put, cas_counter);
                    self.cas_counter = self.cas_counter.max(head.cas);
                    if (put.front, put.back) == (0, 0) {
                        self.put(head, put.middle, b"");
                    } else {
                        let old =
                            self.current(keystore, db, key).map_or(&[][..], |it| it.view().value);
                        self.put(head, &put.parts(old).concat(), b"");
                    }
                }
            }
        }
    }

    fn mark(
        &mut self,
        keystore: &Keystore,
        (db, key): (u8, &[u8]),
        deadline_ms: u64,
        marks: Option<Marks>,
    ) {
        if let Some(old) = self.current(keystore, db, key).cloned() {
            let old = old.view();
            self.put(
                ItemView { deadline_ms, marks: marks.unwrap_or(old.marks), ..old },
                old.value,
                b"",
            );
        }
    }

    /// Stores an item like `head`, whose value is `first` followed by `second`.
    fn put(&mut self, head: ItemView<'_>, first: &[u8], second: &[u8]) {
        let item = ItemView { value: first, ..head };
        let new = Head { item, index: self.through, now_ms: self.clock_ms };
        let item = Item::build(&mut self.scratch, &new, second);
        self.set(head.db, head.key, Some(item));
    }

    fn set(&mut self, db: u8, key: &[u8], item: Option<Item>) {
        let (all, new) =
            (&mut self.changed[usize::from(db)], Changed { index: self.through, item });
        self.bytes += new.bytes();
        match all.get_mut(key) {
            Some(old) => self.bytes -= std::mem::replace(old, new).bytes(),
            None => drop(all.insert(key.into(), new)),
        }
    }
}
