//! The state as the commands of one transaction see it: the source, with their changes so far.

use bytes::Bytes;
use collections::types::{FieldDeadlines, Set, StringView};
use collections::{Journaled, LEAF_BYTES};

use super::budget::{BYTES_PER_ITEM, Budget};
use super::changes::{Changed, Changes, Encoder, Item, deadline_after};
use super::flushes::OwnedFlushes;
use super::footprint::Footprint;
use super::interpreter::Aborted;
use super::names::check_stream_name;
use super::numbering::Numbering;
use super::reply::{REPLY_TOO_LARGE, Reply};
use super::scan_index::ScanIndex;
use super::scope::Scope;
use super::script_calls::ScriptCalls;
use super::source::{HistorySummary, Learned, Source, Stored};
use crate::limits::{MAX_ELEMENT_BYTES, MAX_STRING_BYTES, Sizes, max_key_bytes};
use crate::operation::{Db, ItemType, ItemView, Stamp};
use crate::settings::{Class, ClusterSettings, KeyspaceEvents};
use crate::version::{COLLECTIONS, HUNKS, INTEGER_SETS, NEWEST};

/// The memory of a change besides its key and its value.
const CHANGE_BYTES: usize = 192;

/// Making one part of a reply takes about as long as copying this many bytes.
const BYTES_PER_PART: usize = 128;

const TOO_MUCH_WORK: Reply = Reply::fixed_error(
    "STORELIMIT the transaction or script reads or writes too much, not executed: split it",
);

/// See the top of this file. Keys are those of the [selected](Draft::select) database.
pub struct Draft<'a> {
    pub(super) source: &'a dyn Source,
    pub(super) numbering: Numbering,
    now: Stamp,
    scope: &'a Scope,
    max_value_bytes: usize,
    budget: Budget,
    db: Db,
    pub(super) changed: Changes,
    /// The memory of `changed`.
    changed_bytes: usize,
    /// `None` until a scan needs it.
    pub(super) scan_index: Option<Box<ScanIndex>>,
    pub(super) flushes: OwnedFlushes,
    /// What it has published and configured, as effects.
    pub(super) messages: Vec<u8>,
    pub(super) changed_settings: Option<Box<ClusterSettings>>,
    pub(super) events: KeyspaceEvents,
    pub(super) tokens: u32,
    work_bytes: usize,
    /// Whether the effects may depend on the source.
    pub(super) has_read: bool,
    /// The keys that were [read](Draft::read), and those of them with an item.
    pub(crate) reads: (u64, u64),
    /// The size of the current command's reply so far.
    pub(crate) reply_bytes: usize,
    /// Whether that reply is for RESP3.
    pub(crate) is_resp3: bool,
    /// Whether no item that it reads counts as used.
    pub(crate) peeks: bool,
    /// Whether a script has called the current command.
    pub(crate) is_in_script: bool,
    /// Whether the transaction gets an entry of the log.
    pub(crate) is_logged: bool,
    /// The newest format of its client's node.
    pub(crate) origin: u32,
    /// Whether it has run a command that the memory limit may refuse.
    pub(crate) needs_room: bool,
    /// Whether that limit has refused an earlier run.
    pub(crate) is_full: bool,
    /// Set if its client tracks the keys that it reads.
    pub(crate) footprint: Option<Box<Footprint>>,
    /// Set if its client's node has a monitor.
    pub(crate) calls: Option<Box<ScriptCalls>>,
    pub(crate) learned: Learned,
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
            numbering: Numbering::default(),
            now: source.now(),
            scope,
            max_value_bytes,
            budget,
            db: 0,
            changed: Changes::new(),
            changed_bytes: 0,
            scan_index: None,
            flushes: OwnedFlushes::default(),
            messages: Vec::new(),
            changed_settings: None,
            events: source.keyspace_events(),
            tokens: 0,
            work_bytes: 0,
            has_read: false,
            reads: (0, 0),
            reply_bytes: 0,
            is_resp3: false,
            peeks: false,
            is_in_script: false,
            is_logged: false,
            origin: NEWEST,
            needs_room: false,
            is_full: false,
            footprint: None,
            calls: None,
            learned: Learned::default(),
        }
    }

    /// The time in Unix milliseconds. It stands still for the whole transaction.
    pub fn now_ms(&self) -> i64 {
        self.now.unix_ms().cast_signed()
    }

    /// See [`Source::passed_ms`].
    pub fn passed_ms(&self) -> u64 {
        self.source.passed_ms()
    }

    /// The deadline, on the replicated clock, of what lives through this millisecond of Unix time.
    pub fn deadline_after(&self, last_ms: i64) -> u64 {
        deadline_after(last_ms, self.now.offset_ms)
    }

    /// The inverse of [`Draft::deadline_after`], for what has not expired. 0 gives `None`.
    #[inline]
    pub fn last_ms_before(&self, deadline_ms: u64) -> Option<i64> {
        let last_ms = self.now.deadline_in_unix_ms(deadline_ms).checked_sub(1)?;
        // A server that reads may be a little ahead of the clock that decides about expiry.
        Some(i64::try_from(last_ms).unwrap_or(i64::MAX).max(self.now_ms()))
    }

    /// The format that its cluster writes.
    pub fn version(&self) -> u32 {
        self.now.version
    }

    /// Whether the reply is for RESP3. Some commands arrange theirs in another way then.
    pub fn is_resp3(&self) -> bool {
        self.is_resp3
    }

    /// What the client may do.
    pub fn scope(&self) -> &'a Scope {
        self.scope
    }

    /// The sizes that its client may use.
    #[inline]
    pub fn sizes(&self) -> Sizes {
        Sizes::of(self.max_value_bytes, self.now.version)
    }

    /// The limits of this run.
    pub fn budget(&self) -> Budget {
        self.budget
    }

    /// The selected database.
    pub fn db(&self) -> Db {
        self.db
    }

    /// The same outside of the internal databases, where all commands begin.
    pub fn client_db(&self) -> u8 {
        u8::try_from(self.db).expect("clients cannot select an internal database")
    }

    /// Selects a database. Returns the one before.
    pub fn select(&mut self, db: Db) -> Db {
        std::mem::replace(&mut self.db, db)
    }

    /// Does some work in another database.
    pub fn within<T>(&mut self, db: Db, work: impl FnOnce(&mut Self) -> T) -> T {
        let selected = self.select(db);
        let result = work(self);
        self.select(selected);
        result
    }

    /// The expiry that the item under `key` had before this transaction, in Unix milliseconds.
    pub fn stored_expiry_ms(&self, key: &[u8]) -> Option<i64> {
        self.last_ms_before(self.stored(self.db, key)?.deadline_ms)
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
            None => self.stored(self.db, key).map(|stored| self.item_of(key, stored)),
        }
    }

    /// The item under `key`, with its cas token.
    pub fn with_token(&mut self, key: &Bytes) -> Option<(Item, u64)> {
        self.has_read = true;
        self.charge(BYTES_PER_ITEM);
        let Some(changed) = self.change_of(self.db, key) else {
            let origin = self.numbering.origin(self.db, key);
            let stored = match self.peeks {
                true => self.source.get(origin, key),
                false => self.source.read(origin, key),
            };
            let stored = stored.filter(|it| self.stays(self.db, key, it))?;
            let cas = stored.cas;
            return Some((self.item_of(key, stored), cas));
        };
        let Changed { item, token } = changed?.clone();
        let cas = match token {
            0 => self.in_source(self.db, key)?.cas,
            _ => self.source.cas_counter() + u64::from(token),
        };
        Some((item, cas))
    }

    /// Stores an item with a new cas token. One that has expired already removes the old one.
    ///
    /// # Errors
    /// As [`Draft::check`] and [`check_stream_name`]. Nothing has changed then.
    pub fn put(&mut self, key: &Bytes, mut item: Item) -> Result<(), Reply> {
        if item.item_type == ItemType::Stream {
            check_stream_name(key)?;
        }
        if item.item_type == ItemType::Set
            && item.tree.is_none()
            && self.version() >= INTEGER_SETS
            && let Some(integers) = Set::as_integers(&item.value)
        {
            item.value = integers;
        }
        let is_one_value = item.item_type == ItemType::String || self.version() < COLLECTIONS;
        self.check(key, if is_one_value { item.value.len() } else { 0 })?;
        self.charge(BYTES_PER_ITEM + item.value.len());
        if self.events.has(Class::New) {
            self.notify_if_new(key);
        }
        self.change_contents(key, item);
        Ok(())
    }

    /// Changes when an item expires. Its cas token stays, unless it has fields with deadlines.
    /// Returns whether there is such an item.
    pub fn set_expiry(&mut self, key: &Bytes, expires_ms: Option<i64>) -> bool {
        let Some(item) = self.get(key) else { return false };
        if item.field_deadlines().is_some() {
            self.charge(LEAF_BYTES);
            self.change_contents(key, Item { expires_ms, ..item });
            return true;
        }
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

    /// Like [`Source::idle_s`]. An item that this transaction has changed was used just now.
    pub fn idle_s(&self, key: &Bytes) -> u64 {
        let origin = self.numbering.origin(self.db, key);
        self.change_of(self.db, key).map_or_else(|| self.source.idle_s(origin, key), |_| 0)
    }

    /// Like [`Source::history`], in the selected database.
    pub fn history(&mut self, prefix: &[u8]) -> HistorySummary {
        self.has_read = true;
        self.charge(self.source.history_bytes());
        match self.within_limits() {
            Ok(()) => self.source.history(self.client_db(), prefix),
            Err(_) => HistorySummary::default(),
        }
    }

    /// Notes a command that a script has called, if a monitor wants to see it.
    #[inline]
    pub(crate) fn note_call(&mut self, words: &[Bytes]) {
        if let Some(calls) = &mut self.calls
            && let Ok(db) = u8::try_from(self.db)
        {
            calls.add(db, words);
        }
    }

    /// Counts work that takes about as long as copying so many bytes.
    pub fn charge(&mut self, bytes: usize) {
        self.work_bytes = self.work_bytes.saturating_add(bytes);
    }

    /// Counts a lookup, or another step of a command's loop.
    ///
    /// # Errors
    /// The transaction has exceeded its limits. The command must end.
    pub fn step(&mut self) -> Result<(), Reply> {
        self.spend(BYTES_PER_ITEM)
    }

    /// Like [`Draft::step`], for work that takes about as long as copying so many bytes.
    ///
    /// # Errors
    /// As [`Draft::step`].
    pub fn spend(&mut self, bytes: usize) -> Result<(), Reply> {
        self.charge(bytes);
        self.within_limits().map_err(|Aborted(error)| error)
    }

    /// A copy of these bytes as a part of the reply. It is counted before it takes memory.
    ///
    /// # Errors
    /// As [`Draft::step`].
    pub fn bulk(&mut self, bytes: &[u8]) -> Result<Reply, Reply> {
        self.reply_bytes += Reply::Nil.bytes() + bytes.len();
        self.spend(BYTES_PER_PART + bytes.len()).map(|()| Reply::bulk(bytes))
    }

    /// Like [`Draft::bulk`], for the text of a floating-point number.
    ///
    /// # Errors
    /// As [`Draft::step`].
    pub fn double(&mut self, text: String) -> Result<Reply, Reply> {
        self.reply_bytes += Reply::Nil.bytes() + text.len();
        self.step().map(|()| Reply::Double(text.into()))
    }

    /// Checks that a reply can have so many parts, before any of them is made.
    ///
    /// # Errors
    /// As [`Draft::step`].
    pub fn expect_parts(&mut self, count: usize) -> Result<(), Reply> {
        let bytes = count.saturating_mul(Reply::Nil.bytes());
        if bytes > self.budget.reply_bytes {
            self.reply_bytes = bytes;
        }
        self.spend(0)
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
        match is_within {
            _ if self.reply_bytes > self.budget.reply_bytes => Err(Aborted(REPLY_TOO_LARGE)),
            true => Ok(()),
            false => Err(Aborted(TOO_MUCH_WORK)),
        }
    }

    /// Ends the draft: appends its changes, as [`Effects`](super::Effects) have them. Returns the
    /// flushes. `has_state`: the source is the very state that they will be applied to.
    pub(crate) fn encode(&mut self, has_state: bool, out: &mut Vec<u8>) -> OwnedFlushes {
        debug_assert!(has_state || !self.has_read, "a command that counts as blind has read");
        let old_value = |db, key: &[u8]| Some(has_state.then(|| self.stored(db, key))??.value);
        let encoder = Encoder {
            flushes: self.flushes.view(),
            offset_ms: self.now.offset_ms,
            most_bytes: self.budget.effects_bytes,
            most_flat_bytes: self.most_flat_bytes(),
            has_hunks: self.version() >= HUNKS,
            old_value,
        };
        let renumbered = self.numbering.0.is_some().then(|| self.encode_swap(out));
        encoder.encode(&self.changed, out);
        if out.is_empty() {
            std::mem::swap(out, &mut self.messages);
        } else if !self.messages.is_empty() {
            out.extend_from_slice(&self.messages);
        }
        renumbered.unwrap_or_else(|| std::mem::take(&mut self.flushes))
    }

    pub(super) fn is_flushed(&self, db: Db) -> bool {
        self.flushes.view().contains(db)
    }

    /// The item of the source, also if a flush has removed it.
    #[inline]
    pub(super) fn in_source(&self, db: Db, key: &[u8]) -> Option<Stored> {
        self.source.get(self.numbering.origin(db, key), key)
    }

    /// The item of the source, unless a flush has removed it.
    pub(super) fn stored(&self, db: Db, key: &[u8]) -> Option<Stored> {
        self.in_source(db, key).filter(|stored| self.stays(db, key, stored))
    }

    fn stays(&self, db: Db, key: &[u8], it: &Stored) -> bool {
        let place = || (self.numbering.origin(db, key), key);
        !self.is_flushed(db) || is_lock(place(), it.item_type, it.string(), it.deadline_ms)
    }

    pub(super) fn change_of(&self, db: Db, key: &Bytes) -> Option<Option<&Changed>> {
        if self.changed.is_empty() {
            return None;
        }
        self.changed.get(|it| it.0 == db && it.1 == key, || (db, key.clone())).map(Option::as_ref)
    }

    #[inline]
    pub(super) fn change_contents(&mut self, key: &Bytes, item: Item) {
        let item = item.keeping_own_deadline(self.now.offset_ms);
        self.tokens += 1;
        self.change(key, Some(Changed { item, token: self.tokens }));
    }

    fn change(&mut self, key: &Bytes, new: Option<Changed>) {
        let now_ms = self.now_ms();
        let new = new.filter(|new| new.item.expires_ms.is_none_or(|at| at >= now_ms));
        let bytes = |it: &Option<Changed>| {
            CHANGE_BYTES + key.len() + it.as_ref().map_or(0, |it| it.item.changed_bytes())
        };
        self.changed_bytes += bytes(&new);
        if let Some(index) = &mut self.scan_index {
            index.insert(self.source, key);
        }
        if let Some(old) = self.changed.insert((self.db, key.clone()), new) {
            self.changed_bytes = self.changed_bytes.saturating_sub(bytes(&old));
        }
    }

    #[inline]
    fn item_of(&self, key: &Bytes, stored: Stored) -> Item {
        let own_ms = stored.field_deadlines().map_or(stored.deadline_ms, FieldDeadlines::item_ms);
        let Stored { item_type, value, tree, flags, .. } = stored;
        let tree = tree.map(|tree| Box::new(Journaled::new(*tree, Some((self.db, key.clone())))));
        Item { item_type, value, tree, flags, expires_ms: self.last_ms_before(own_ms) }
    }
}

/// See [`ItemView::is_lock`].
pub(super) fn is_lock(
    (db, key): (Db, &[u8]),
    item_type: ItemType,
    string: StringView<'_>,
    deadline_ms: u64,
) -> bool {
    let head = ItemView { db, key, item_type, deadline_ms, ..ItemView::default() };
    match string {
        StringView::Flat(value) => ItemView { value, ..head }.is_lock(),
        StringView::Chunked(tree) => ItemView { tree: Some(tree), ..head }.is_lock(),
    }
}

// Checks the lengths of keys, strings and elements.

/// As at Redis, it fails only the command that would make a string so long.
const TOO_LONG_FOR_REDIS: Reply =
    Reply::fixed_error("ERR string exceeds maximum allowed size (proto-max-bulk-len)");

impl Draft<'_> {
    /// The item size.
    pub fn max_value_bytes(&self) -> usize {
        self.sizes().item
    }

    /// The length of the longest string.
    pub fn max_string_bytes(&self) -> usize {
        self.sizes().string
    }

    /// The length of the longest element or message.
    pub fn max_element_bytes(&self) -> usize {
        self.sizes().element
    }

    /// Whether an item with this key and a string of this length can be stored.
    ///
    /// # Errors
    /// The reply that says why not.
    #[inline]
    pub fn check(&self, key: &[u8], value_bytes: usize) -> Result<(), Reply> {
        let max_bytes = max_key_bytes(self.version());
        if key.len() > max_bytes {
            Err(Reply::error(format!("STORELIMIT the key is longer than {max_bytes} bytes")))
        } else if value_bytes > self.max_string_bytes() {
            Err(if value_bytes > MAX_STRING_BYTES {
                TOO_LONG_FOR_REDIS
            } else {
                longer_than(self.max_string_bytes())
            })
        } else {
            Ok(())
        }
    }

    /// Checks words that are to become elements of a collection.
    ///
    /// # Errors
    /// One is too long.
    pub fn check_elements(&self, words: &[impl AsRef<[u8]>]) -> Result<(), Reply> {
        let most = self.max_element_bytes();
        if words.iter().any(|it| it.as_ref().len() > most) {
            Err(longer_than(most))
        } else {
            Ok(())
        }
    }
}

/// The error for a value that exceeds this one of the [`Sizes`](crate::limits::Sizes).
#[cold]
pub fn longer_than(most: usize) -> Reply {
    Reply::error(match most {
        MAX_STRING_BYTES => {
            "STORELIMIT string exceeds maximum allowed size (proto-max-bulk-len)".into()
        }
        MAX_ELEMENT_BYTES => format!(
            "STORELIMIT the element or message is longer than {} MiB: store it as a string, and pass its key",
            most >> 20
        ),
        _ => format!("STORELIMIT string exceeds maximum allowed size (max-item-size, {most})"),
    })
}
