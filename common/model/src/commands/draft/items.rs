//! The state as the commands of one transaction see it: the source, with their changes so far.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::budget::{BYTES_PER_ITEM, Budget};
use super::effects::{Edit, Effect, Put};
use super::reply::Reply;
use super::scope::Scope;
use super::source::{Aborted, Facts, HistorySummary, Size, Source, Stored};
use crate::limits::MAX_LONG_KEY_BYTES;
use crate::operation::{ItemType, ItemView, Marks, Stamp};

/// Values from this length on are logged as a change of the old one.
const SPLICED_FROM: usize = 256;

/// The memory of a change besides its key and its value.
const CHANGE_BYTES: usize = 192;

const TOO_MUCH_WORK: Reply = Reply::fixed_error(
    "ERR the transaction or script reads or writes too much, not executed: split it",
);

/// An item, as commands read and write it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Item {
    /// How its value is to be read.
    pub item_type: ItemType,
    /// Its value.
    pub value: Bytes,
    /// The flags of memcached's clients.
    pub flags: u32,
    /// The last millisecond in which it lives, as Unix time. `None`: it does not expire.
    pub expires_ms: Option<i64>,
}

impl Item {
    /// An item without flags that does not expire.
    pub fn new(item_type: ItemType, value: impl Into<Bytes>) -> Item {
        Item { item_type, value: value.into(), flags: 0, expires_ms: None }
    }
}

/// An item that the transaction has changed.
#[derive(Clone)]
struct Changed {
    item: Item,
    /// See [`Put::token`]. 0 if only its deadline has changed.
    token: u32,
}

/// See the top of this file. Keys are those of the [selected](Draft::select) database.
pub struct Draft<'a> {
    source: &'a dyn Source,
    now: Stamp,
    scope: &'a Scope,
    max_value_bytes: usize,
    budget: Budget,
    db: u8,
    /// `None` for a removed item.
    changed: BTreeMap<(u8, Bytes), Option<Changed>>,
    /// The memory of `changed`.
    changed_bytes: usize,
    flushes: u32,
    tokens: u32,
    work_bytes: usize,
    /// Whether the effects may depend on the source.
    has_read: bool,
    /// The keys that were [read](Draft::read), and those of them with an item.
    pub(crate) reads: (u64, u64),
}

impl<'a> Draft<'a> {
    /// A draft without changes, in database 0.
    pub fn new(
        source: &'a dyn Source,
        scope: &'a Scope,
        max_value_bytes: usize,
        budget: Budget,
    ) -> Self {
        Draft {
            source,
            now: source.now(),
            scope,
            max_value_bytes,
            budget,
            db: 0,
            changed: BTreeMap::new(),
            changed_bytes: 0,
            flushes: 0,
            tokens: 0,
            work_bytes: 0,
            has_read: false,
            reads: (0, 0),
        }
    }

    /// The time in Unix milliseconds. It stands still for the whole transaction.
    pub fn now_ms(&self) -> i64 {
        self.now.unix_ms().cast_signed()
    }

    /// The index of the last entry before the transaction.
    pub fn revision(&self) -> u64 {
        self.source.revision()
    }

    /// Facts about this server and its cluster.
    pub fn facts(&self) -> Facts {
        self.source.facts()
    }

    /// What the client may do.
    pub fn scope(&self) -> &'a Scope {
        self.scope
    }

    /// The longest value, in bytes.
    pub fn max_value_bytes(&self) -> usize {
        self.max_value_bytes
    }

    /// The limits of this run.
    pub fn budget(&self) -> Budget {
        self.budget
    }

    /// The selected database.
    pub fn db(&self) -> u8 {
        self.db
    }

    /// Selects a database. Returns the one before.
    pub fn select(&mut self, db: u8) -> u8 {
        std::mem::replace(&mut self.db, db)
    }

    /// The item under `key`.
    pub fn get(&mut self, key: &Bytes) -> Option<Item> {
        self.with_token(key).map(|(item, _)| item)
    }

    /// Like [`Draft::get`], for a command that returns what it reads. It counts as a hit or a miss.
    pub fn read(&mut self, key: &Bytes) -> Option<Item> {
        let item = self.get(key);
        self.reads.0 += 1;
        self.reads.1 += u64::from(item.is_some());
        item
    }

    /// Like [`Draft::get`], but the item does not count as used.
    pub fn peek(&mut self, key: &Bytes) -> Option<Item> {
        self.has_read = true;
        self.charge(BYTES_PER_ITEM);
        match self.change_of(self.db, key) {
            Some(changed) => changed.map(|changed| changed.item.clone()),
            None => self.stored(self.db, key).map(|stored| self.item_of(stored)),
        }
    }

    /// The item under `key`, with its cas token.
    pub fn with_token(&mut self, key: &Bytes) -> Option<(Item, u64)> {
        self.has_read = true;
        self.charge(BYTES_PER_ITEM);
        let Some(changed) = self.change_of(self.db, key) else {
            let stored =
                self.source.read(self.db, key).filter(|it| self.stays(self.db, key, it))?;
            let cas = stored.cas;
            return Some((self.item_of(stored), cas));
        };
        let Changed { item, token } = changed?.clone();
        let cas = match token {
            0 => self.source.get(self.db, key)?.cas,
            _ => self.source.cas_counter() + u64::from(token),
        };
        Some((item, cas))
    }

    /// Whether an item with this key and a value of this length can be stored.
    ///
    /// # Errors
    /// The reply that says why not.
    pub fn check(&self, key: &[u8], value_bytes: usize) -> Result<(), Reply> {
        let most = self.max_value_bytes;
        if key.len() > MAX_LONG_KEY_BYTES {
            Err(Reply::error(format!("ERR the key is longer than {MAX_LONG_KEY_BYTES} bytes")))
        } else if value_bytes > most {
            let text = format!("ERR string exceeds maximum allowed size (max-item-size, {most})");
            Err(Reply::error(text))
        } else {
            Ok(())
        }
    }

    /// Stores an item with a new cas token. One that has expired already removes the old one.
    ///
    /// # Errors
    /// As [`Draft::check`]. Nothing has changed then.
    pub fn put(&mut self, key: &Bytes, item: Item) -> Result<(), Reply> {
        self.check(key, item.value.len())?;
        self.charge(BYTES_PER_ITEM + item.value.len());
        self.tokens += 1;
        self.change(key, Some(Changed { item, token: self.tokens }));
        Ok(())
    }

    /// Changes when an item expires. Its cas token stays. Returns whether there is such an item.
    pub fn set_expiry(&mut self, key: &Bytes, expires_ms: Option<i64>) -> bool {
        let Some(item) = self.get(key) else { return false };
        // Each server stores the item anew.
        self.charge(item.value.len());
        let token = self.change_of(self.db, key).flatten().map_or(0, |changed| changed.token);
        self.change(key, Some(Changed { item: Item { expires_ms, ..item }, token }));
        true
    }

    /// Removes an item. Returns whether there was one.
    pub fn remove(&mut self, key: &Bytes) -> bool {
        let Some(item) = self.get(key) else { return false };
        // Each server takes the item out of its hash of the contents, which is faster than a copy.
        self.charge(item.value.len() / 8);
        self.change(key, None);
        true
    }

    /// Empties a database. In database 0, locks stay.
    pub fn flush(&mut self, db: u8) {
        self.flushes |= 1 << db;
        self.charge((self.changed.len() + self.source.unapplied_keys(db)) * BYTES_PER_ITEM / 8);
        for ((_, key), changed) in self.changed.iter_mut().filter(|((of, _), _)| *of == db) {
            changed.take_if(|Changed { item, .. }| {
                let deadline_ms = item.expires_ms.map_or(0, |_| 1);
                !is_lock((db, key), item.item_type, &item.value, deadline_ms)
            });
            // The flush takes an item that only its new deadline makes a lock, so it is stored anew.
            if let Some(Changed { token: token @ 0, .. }) = changed
                && self.source.get(db, key).is_some_and(|stored| stored.deadline_ms == 0)
            {
                self.tokens += 1;
                *token = self.tokens;
            }
        }
    }

    /// The size of a database. Only its number of items includes the changes so far.
    pub fn size(&mut self, db: u8) -> Size {
        self.has_read = true;
        self.charge((self.changed.len() + self.source.unapplied_keys(db)) * BYTES_PER_ITEM);
        let mut size = if self.is_flushed(db) { Size::default() } else { self.source.size(db) };
        for ((_, key), changed) in self.changed.iter().filter(|((of, _), _)| *of == db) {
            let had = !self.is_flushed(db) && self.source.get(db, key).is_some();
            size.items = (size.items + u64::from(changed.is_some())).saturating_sub(had.into());
        }
        size
    }

    /// Like [`Source::scan`], for the keys that the client may see. The keys that this transaction
    /// has added come with the last part.
    pub fn scan(&mut self, cursor: u64, visit: &mut dyn FnMut(&[u8], ItemType)) -> (u64, usize) {
        self.has_read = true;
        let (db, prefix) = (self.db, &self.scope.prefix);
        let is_untouched = self.changed.is_empty() && self.flushes == 0;
        let (next, mut examined) = self.source.scan(db, cursor, &mut |key, item_type| {
            let now = || match self.change_of(db, &Bytes::copy_from_slice(key)) {
                Some(changed) => changed.map(|changed| changed.item.item_type),
                None => self.stored(db, key).map(|stored| stored.item_type),
            };
            let item_type = if is_untouched { Some(item_type) } else { now() };
            if let Some(item_type) = item_type.filter(|_| key.starts_with(prefix)) {
                visit(key, item_type);
            }
        });
        for ((of, key), changed) in self.changed.iter().take_while(|_| next == 0) {
            examined += 1;
            let is_new = || *of == db && self.source.get(db, key).is_none();
            if let Some(changed) = changed.as_ref().filter(|_| is_new()) {
                visit(key, changed.item.item_type);
            }
        }
        self.charge((1 + examined) * BYTES_PER_ITEM);
        (next, examined)
    }

    /// Like [`Source::history`], in the selected database.
    pub fn history(&mut self, prefix: &[u8]) -> HistorySummary {
        self.has_read = true;
        self.charge(self.source.history_bytes());
        match self.within_limits() {
            Ok(()) => self.source.history(self.db, prefix),
            Err(_) => HistorySummary::default(),
        }
    }

    /// Counts work that takes about as long as copying so many bytes.
    pub fn charge(&mut self, bytes: usize) {
        self.work_bytes = self.work_bytes.saturating_add(bytes);
    }

    /// The work so far: see [`Draft::charge`].
    pub fn work_bytes(&self) -> usize {
        self.work_bytes
    }

    /// Whether the transaction is within its limits of work and memory. A command with a long loop
    /// stops once it is not.
    ///
    /// # Errors
    /// It is not.
    pub fn within_limits(&self) -> Result<(), Aborted> {
        let is_within = self.work_bytes <= self.budget.work_bytes
            && self.changed_bytes <= self.budget.draft_bytes;
        if is_within { Ok(()) } else { Err(Aborted(TOO_MUCH_WORK)) }
    }

    /// Appends the changes, as [`Effects`](super::Effects) have them. Returns the flushes.
    /// `has_state`: the source is the very state that they will be applied to.
    pub(crate) fn encode(&self, has_state: bool, out: &mut Vec<u8>) -> u32 {
        debug_assert!(has_state || !self.has_read, "a command that counts as blind has read");
        for ((db, key), changed) in &self.changed {
            let edit = match changed {
                None => Edit::Remove,
                Some(Changed { item, token: 0 }) => Edit::Deadline(self.deadline_of(item)),
                Some(Changed { item, token }) => {
                    let may_splice = has_state && item.value.len() >= SPLICED_FROM;
                    let old = may_splice.then(|| self.stored(*db, key)).flatten();
                    let (front, back) = old.map_or((0, 0), |old| ends(&old.value, &item.value));
                    let middle = &item.value[front..item.value.len() - back];
                    let (deadline_ms, token) = (self.deadline_of(item), *token);
                    let Item { item_type, flags, .. } = *item;
                    Edit::Put(Put { deadline_ms, item_type, flags, token, front, back, middle })
                }
            };
            Effect { db: *db, key, edit }.encode(out);
        }
        self.flushes
    }

    fn is_flushed(&self, db: u8) -> bool {
        self.flushes & 1 << db != 0
    }

    /// The item of the source, unless a flush has removed it.
    fn stored(&self, db: u8, key: &[u8]) -> Option<Stored> {
        self.source.get(db, key).filter(|stored| self.stays(db, key, stored))
    }

    fn stays(&self, db: u8, key: &[u8], it: &Stored) -> bool {
        !self.is_flushed(db) || is_lock((db, key), it.item_type, &it.value, it.deadline_ms)
    }

    fn change_of(&self, db: u8, key: &Bytes) -> Option<Option<&Changed>> {
        if self.changed.is_empty() {
            return None;
        }
        self.changed.get(&(db, key.clone())).map(Option::as_ref)
    }

    fn change(&mut self, key: &Bytes, new: Option<Changed>) {
        let now_ms = self.now_ms();
        let new = new.filter(|new| new.item.expires_ms.is_none_or(|at| at >= now_ms));
        let bytes = |it: &Option<Changed>| {
            CHANGE_BYTES + key.len() + it.as_ref().map_or(0, |it| it.item.value.len())
        };
        self.changed_bytes += bytes(&new);
        if let Some(old) = self.changed.insert((self.db, key.clone()), new) {
            self.changed_bytes = self.changed_bytes.saturating_sub(bytes(&old));
        }
    }

    /// An item is gone at its deadline, which is the millisecond after its last.
    fn item_of(&self, Stored { item_type, value, flags, deadline_ms, .. }: Stored) -> Item {
        let last_ms = self.now.deadline_in_unix_ms(deadline_ms).checked_sub(1);
        // A server that reads may be a little ahead of the clock that decides about expiry.
        let expires_ms = last_ms.map(|ms| i64::try_from(ms).unwrap_or(i64::MAX).max(self.now_ms()));
        Item { item_type, value, flags, expires_ms }
    }

    fn deadline_of(&self, item: &Item) -> u64 {
        let deadline =
            |last_ms: i64| (last_ms.unsigned_abs() + 1).saturating_add(self.now.offset_ms);
        item.expires_ms.map_or(0, deadline)
    }
}

fn is_lock((db, key): (u8, &[u8]), item_type: ItemType, value: &[u8], deadline_ms: u64) -> bool {
    let marks = Marks::default();
    ItemView { db, key, item_type, flags: 0, cas: 0, deadline_ms, marks, value }.is_lock()
}

/// How many bytes both values have in common at their fronts, and then at their ends.
fn ends(old: &[u8], new: &[u8]) -> (usize, usize) {
    /// Whole pieces are compared much faster than single bytes.
    const PIECE: usize = 64;
    let equal = |(old, new): &(&[u8], &[u8])| old == new;
    let front =
        PIECE * old.chunks_exact(PIECE).zip(new.chunks_exact(PIECE)).take_while(equal).count();
    let (old, new) = (old[front..].rchunks_exact(PIECE), new[front..].rchunks_exact(PIECE));
    (front, PIECE * old.zip(new).take_while(equal).count())
}
