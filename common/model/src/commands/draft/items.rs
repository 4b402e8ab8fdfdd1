//! Defines `Draft`, the state that the commands of one transaction see: a read-only `Source`
//! overlaid with the transaction's changes so far.
//!
//! Commands read and write items through the draft, and *charge* their work to its [`Budget`]. When
//! the transaction ends, its changes are encoded as *effects*, which the leader logs and every
//! server applies. An item's *token* is its CAS token, which changes when its value is written.
//!
//! Commands express expiry as the last Unix millisecond of an item's life. Stored items instead
//! have a *deadline*, which is the first millisecond after that on the *replicated clock*. That
//! clock is recorded in the log and never goes back, so it may be ahead of Unix time. A *format* is
//! a [version](crate::version) of the log and wire formats, and a *tree* is a large collection or a
//! chunked string.

use bytes::Bytes;
use collections::types::{FieldDeadlines, Set, StringView};
use collections::{Journaled, MAX_LEAF_BYTES};

use super::budget::{BYTES_PER_ITEM, Budget};
use super::changes::{ChangedItem, Changes, Encoder, Item, deadline_after};
use super::deferred::DeferredTrees;
use super::flushes::OwnedFlushes;
use super::footprint::Footprint;
use super::interpreter::Aborted;
use super::names::check_stream_name;
use super::numbering::Numbering;
use super::packed_reply::ReplyPart;
use super::reply::{REPLY_TOO_LARGE, Reply};
use super::reply_builder::ReplyBuilder;
use super::routing::Routing;
use super::scan_index::ScanIndex;
use super::scope::Scope;
use super::script_calls::ScriptCalls;
use super::source::{HistorySummary, Observed, Source, StoredItem};
use crate::item::{Db, ItemType, ItemView, Stamp};
use crate::limits::{MAX_ELEMENT_BYTES, MAX_LONG_KEY_BYTES, MAX_STRING_BYTES, SizeLimits};
use crate::settings::{Class, ClusterSettings, KeyspaceEvents};

/// The memory overhead of one change, excluding its key and value.
const CHANGE_BYTES: usize = 192;

/// The cost of building one element of a reply, as the number of bytes that could be copied in the
/// same time.
const BYTES_PER_PART: usize = 128;

/// The cost of appending one element to a packed reply, as the number of bytes that could be copied
/// in the same time. The element's size is charged in addition.
const BYTES_PER_PACKED_PART: usize = 32;

const TOO_MUCH_WORK: Reply = Reply::static_error(
    "STORELIMIT the transaction or script reads or writes too much, not executed: split it",
);

/// The state that a transaction's commands see: a read-only `Source` overlaid with the changes so
/// far. Keys refer to the [selected](Draft::select) database.
pub struct Draft<'a> {
    pub(super) source: &'a dyn Source,
    /// Maps database numbers to those of the source, which differ after a `SWAPDB` in this
    /// transaction.
    pub(super) numbering: Numbering,
    now: Stamp,
    scope: &'a Scope,
    max_value_bytes: usize,
    budget: Budget,
    db: Db,
    pub(super) changed: Changes,
    /// The memory used by `changed`.
    changed_bytes: usize,
    /// An index that lets a scan find the keys in `changed`. `None` until a scan needs it.
    pub(super) scan_index: Option<Box<ScanIndex>>,
    /// The databases that this transaction has flushed.
    pub(super) flushes: OwnedFlushes,
    /// The published messages, changed settings and [imported items](Draft::push_effect), encoded
    /// as effects.
    pub(super) messages: Vec<u8>,
    pub(crate) changed_settings: Option<Box<ClusterSettings>>,
    pub(super) events: KeyspaceEvents,
    /// The number of CAS tokens that the transaction has assigned.
    pub(super) tokens: u32,
    work_bytes: usize,
    /// Whether the effects may depend on the source.
    pub(super) has_read: bool,
    /// The number of keys [read](Draft::read), and how many of them existed.
    pub(crate) reads: (u64, u64),
    /// The size of the current command's reply so far.
    pub(crate) reply_bytes: usize,
    /// Whether the current command's reply will be encoded as RESP3.
    pub(crate) is_resp3: bool,
    /// Whether reads leave the items' usage data for eviction untouched. Set for a client that has
    /// enabled `CLIENT NO-TOUCH`.
    pub(crate) peeks: bool,
    /// Whether the current command was called by a script.
    pub(crate) is_in_script: bool,
    /// Whether the transaction is run as a write, so that its changes are encoded for the log. Such
    /// a transaction may use only commands that the cluster's format supports.
    pub(crate) is_logged: bool,
    /// Whether the transaction has run a command that may need more memory, such as `SET`. Only
    /// then does the leader reject its effects for exceeding the memory or disk limit.
    pub(crate) needs_memory: bool,
    /// Whether the memory limit rejected an earlier run of the transaction. The leader then runs it
    /// again with this flag, so that a script gets the `OOM` error from its call and can catch it.
    pub(crate) was_out_of_memory: bool,
    /// Collects the keys that the transaction reads. Set if the client uses `CLIENT TRACKING`.
    pub(crate) footprint: Option<Box<Footprint>>,
    /// Collects the commands that scripts call. Set if the client's node has a `MONITOR` client.
    pub(crate) calls: Option<Box<ScriptCalls>>,
    /// Whether a command has observed the transaction's time or log index. Both depend on where the
    /// transaction is placed in the log.
    pub(crate) learned: Observed,
    /// Checks that the keys belong to this shard. `None` if the cluster is not a shard.
    pub(super) routing: Option<Routing<'a>>,
}

impl<'a> Draft<'a> {
    /// Creates a draft with no changes and with database 0 selected.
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
            needs_memory: false,
            was_out_of_memory: false,
            footprint: None,
            calls: None,
            learned: Observed::default(),
            routing: source.settings().and_then(Routing::of),
        }
    }

    /// Returns the time in Unix milliseconds, which is constant for the entire transaction.
    pub fn now_ms(&self) -> i64 {
        self.now.unix_ms().cast_signed()
    }

    /// Returns the time that decides expiry, in milliseconds on the replicated clock. A deadline up
    /// to and including this time has passed. See [`Source::passed_ms`].
    pub fn passed_ms(&self) -> u64 {
        self.source.passed_ms()
    }

    /// Converts the last Unix millisecond of an item's life to a deadline on the replicated clock.
    pub fn deadline_after(&self, last_ms: i64) -> u64 {
        deadline_after(last_ms, self.now.offset_ms)
    }

    /// The inverse of [`Draft::deadline_after`], for deadlines that have not passed. Returns `None`
    /// for 0, which means no expiry.
    #[inline]
    pub fn last_ms_before(&self, deadline_ms: u64) -> Option<i64> {
        let last_ms = self.now.deadline_in_unix_ms(deadline_ms).checked_sub(1)?;
        // During a read, `now_ms` is this server's estimate of the time, and may be slightly ahead
        // of `passed_ms`, which decides expiry. An item can then be visible although its expiry
        // time is before `now_ms`. Report `now_ms` in that case, rather than a time in the past.
        Some(i64::try_from(last_ms).unwrap_or(i64::MAX).max(self.now_ms()))
    }

    /// Returns the format version that the cluster writes. A transaction that is not logged sees
    /// the format of the last applied entry instead, which may be older.
    pub fn version(&self) -> u32 {
        self.now.version
    }

    /// Returns whether the reply will be encoded as RESP3. Some commands structure their replies
    /// differently for RESP3.
    pub fn is_resp3(&self) -> bool {
        self.is_resp3
    }

    /// Returns the client's permissions.
    pub fn scope(&self) -> &'a Scope {
        self.scope
    }

    /// Returns the size limits that apply to the client.
    #[inline]
    pub fn sizes(&self) -> SizeLimits {
        SizeLimits::new(self.max_value_bytes)
    }

    /// Returns the resource limits of this run.
    pub fn budget(&self) -> Budget {
        self.budget
    }

    /// Returns the selected database.
    pub fn db(&self) -> Db {
        self.db
    }

    /// Returns the selected database as a client's database number. Every command starts with a
    /// client database selected.
    ///
    /// # Panics
    /// Panics if an internal database is selected.
    pub fn client_db(&self) -> u8 {
        u8::try_from(self.db).expect("clients cannot select an internal database")
    }

    /// Selects a database, and returns the previously selected one.
    pub fn select(&mut self, db: Db) -> Db {
        std::mem::replace(&mut self.db, db)
    }

    /// Runs `work` with `db` temporarily selected.
    pub fn within<T>(&mut self, db: Db, work: impl FnOnce(&mut Self) -> T) -> T {
        let selected = self.select(db);
        let result = work(self);
        self.select(selected);
        result
    }

    /// Returns the expiry time that the item at `key` had before this transaction, in Unix
    /// milliseconds.
    pub fn stored_expiry_ms(&self, key: &[u8]) -> Option<i64> {
        self.last_ms_before(self.stored(self.db, key)?.deadline_ms)
    }

    /// Returns the item at `key`.
    pub fn get(&mut self, key: &Bytes) -> Option<Item> {
        self.get_with_token(key).map(|(item, _)| item)
    }

    /// Like [`Draft::get`], but also counts a keyspace hit or miss. Used by commands that return
    /// what they read.
    pub fn read(&mut self, key: &Bytes) -> Option<Item> {
        let item = self.get(key);
        self.reads.0 += 1;
        self.reads.1 += u64::from(item.is_some());
        item
    }

    /// Like [`Draft::get`], but does not mark the item as used for eviction purposes.
    pub fn peek(&mut self, key: &Bytes) -> Option<Item> {
        self.has_read = true;
        self.charge(BYTES_PER_ITEM);
        match self.change_of(self.db, key) {
            Some(changed) => changed.map(|changed| changed.item.clone()),
            None => self.stored(self.db, key).map(|stored| self.item_of(key, stored)),
        }
    }

    /// Like [`Draft::peek`], but only returns whether the item exists, which avoids copying it.
    pub fn contains(&mut self, key: &Bytes) -> bool {
        if self.change_of(self.db, key).is_some() || self.is_flushed(self.db) {
            return self.peek(key).is_some();
        }
        self.has_read = true;
        self.charge(BYTES_PER_ITEM);
        self.source.contains(self.numbering.origin(self.db, key), key)
    }

    /// Returns the item at `key` and its CAS token.
    pub fn get_with_token(&mut self, key: &Bytes) -> Option<(Item, u64)> {
        self.has_read = true;
        self.charge(BYTES_PER_ITEM);
        let Some(changed) = self.change_of(self.db, key) else {
            let origin = self.numbering.origin(self.db, key);
            let stored = match self.peeks {
                true => self.source.get(origin, key),
                false => self.source.read(origin, key),
            };
            let stored = stored.filter(|it| self.survives_flush(self.db, key, it))?;
            let cas = stored.cas;
            return Some((self.item_of(key, stored), cas));
        };
        let ChangedItem { item, token } = changed?.clone();
        // Token 0 means that only the expiry has changed, so the item keeps its stored token. Any
        // other value is an offset from the last token issued before this transaction.
        let cas = match token {
            0 => self.in_source(self.db, key)?.cas,
            _ => self.source.cas_counter() + u64::from(token),
        };
        Some((item, cas))
    }

    /// Stores an item with a new CAS token. Storing an item that has already expired removes the
    /// old item.
    ///
    /// # Errors
    /// Fails without changing anything if [`Draft::check`] or [`check_stream_name`] fails.
    pub fn put(&mut self, key: &Bytes, mut item: Item) -> Result<(), Reply> {
        if item.item_type == ItemType::Stream {
            check_stream_name(key)?;
        }

        // Store a packed set of integers in its dedicated encoding.
        if item.item_type == ItemType::Set
            && item.tree.is_none()
            && let Some(integers) = Set::as_integers(&item.value)
        {
            item.value = integers;
        }
        // The size limit applies to a string as a whole, but not to a collection.
        self.check(key, if item.item_type == ItemType::String { item.value.len() } else { 0 })?;
        self.charge(BYTES_PER_ITEM + item.value.len());
        if self.events.has(Class::New) {
            self.notify_if_new(key);
        }
        self.change_contents(key, item);
        Ok(())
    }

    /// Sets an item's expiry time, and returns whether the item exists. The CAS token is preserved
    /// unless the item is a hash with expiring fields.
    pub fn set_expiry(&mut self, key: &Bytes, expires_ms: Option<i64>) -> bool {
        let Some(item) = self.get(key) else { return false };
        // Such a hash records its own deadline inside its tree, so a leaf must be rewritten.
        if item.field_deadlines().is_some() {
            self.charge(MAX_LEAF_BYTES);
            self.change_contents(key, Item { expires_ms, ..item });
            return true;
        }
        // Charge for the value, because every server stores the item again.
        self.charge(item.value.len());
        let token = self.change_of(self.db, key).flatten().map_or(0, |changed| changed.token);
        self.change(key, Some(ChangedItem { item: Item { expires_ms, ..item }, token }));
        true
    }

    /// Removes an item, and returns whether it existed.
    pub fn remove(&mut self, key: &Bytes) -> bool {
        let Some(item) = self.get(key) else { return false };
        // Every server must remove the item from the digest (checksum) of its data. That is faster
        // than copying the value, so charge only a fraction of the length.
        self.charge(item.value.len() / 8);
        self.change(key, None);
        true
    }

    /// Returns the item's idle time in seconds (see [`Source::idle_s`]), or 0 if this transaction
    /// has changed the item.
    pub fn idle_s(&self, key: &Bytes) -> u64 {
        let origin = self.numbering.origin(self.db, key);
        self.change_of(self.db, key).map_or_else(|| self.source.idle_s(origin, key), |_| 0)
    }

    /// Summarizes the change history of the keys that start with `prefix` in the selected database:
    /// the range that the history covers, the number of matching events, and the first and last of
    /// them. [`Source::history`] examines every event, so the entire history is charged first. If
    /// that exceeds the budget, the summary is empty.
    pub fn history(&mut self, prefix: &[u8]) -> HistorySummary {
        self.has_read = true;
        self.charge(self.source.history_bytes());
        match self.check_limits() {
            Ok(()) => self.source.history(self.client_db(), prefix),
            Err(_) => HistorySummary::default(),
        }
    }

    /// Records a command called by a script, if the client's node has a `MONITOR` client.
    #[inline]
    pub(crate) fn record_script_call(&mut self, args: &[Bytes]) {
        if let Some(calls) = &mut self.calls
            && let Ok(db) = u8::try_from(self.db)
        {
            calls.add(db, args);
        }
    }

    /// Charges the budget for work that takes about as long as copying `bytes` bytes.
    pub fn charge(&mut self, bytes: usize) {
        self.work_bytes = self.work_bytes.saturating_add(bytes);
    }

    /// Charges the budget for a lookup or another iteration of a command's loop.
    ///
    /// # Errors
    /// Fails if the transaction has exceeded its budget. The command must then return.
    pub fn step(&mut self) -> Result<(), Reply> {
        self.spend(BYTES_PER_ITEM)
    }

    /// Like [`Draft::step`], but charges for work that takes about as long as copying `bytes`
    /// bytes.
    ///
    /// # Errors
    /// Fails as [`Draft::step`] does.
    #[inline]
    pub fn spend(&mut self, bytes: usize) -> Result<(), Reply> {
        self.charge(bytes);
        self.check_limits().map_err(|Aborted(error)| error)
    }

    /// Copies `bytes` into a bulk string for the reply, charging the budget before allocating.
    ///
    /// # Errors
    /// Fails as [`Draft::step`] does.
    pub fn bulk(&mut self, bytes: &[u8]) -> Result<Reply, Reply> {
        self.reply_bytes += Reply::Nil.bytes() + bytes.len();
        self.spend(BYTES_PER_PART + bytes.len()).map(|()| Reply::bulk(bytes))
    }

    /// Appends a part to a long reply, charging the budget before allocating.
    ///
    /// # Errors
    /// Fails as [`Draft::step`] does.
    #[inline(always)]
    pub fn append(&mut self, reply: &mut ReplyBuilder, part: ReplyPart<'_>) -> Result<(), Reply> {
        self.reply_bytes += part.bytes();
        self.spend(BYTES_PER_PACKED_PART + part.bytes()).map(|()| reply.push(part))
    }

    /// Returns a builder that holds each of `elements` as a bulk string, and charges the budget for
    /// them.
    ///
    /// # Errors
    /// Fails as [`Draft::step`] does.
    #[inline]
    pub fn bulks<'e>(
        &mut self,
        elements: impl IntoIterator<Item = &'e [u8]>,
    ) -> Result<ReplyBuilder, Reply> {
        let elements = elements.into_iter();
        self.check_reply_elements(elements.size_hint().0)?;
        let mut reply = ReplyBuilder::default();
        for element in elements {
            self.append(&mut reply, ReplyPart::Bulk(element))?;
        }
        Ok(reply)
    }

    /// Like [`Draft::bulk`], but for a formatted floating-point number.
    ///
    /// # Errors
    /// Fails as [`Draft::step`] does.
    pub fn double(&mut self, text: &[u8]) -> Result<Reply, Reply> {
        self.reply_bytes += Reply::Nil.bytes() + text.len();
        self.step().map(|()| Reply::Double(Bytes::copy_from_slice(text)))
    }

    /// Checks that a reply with `count` elements could fit in the budget, before any of them is
    /// built.
    ///
    /// # Errors
    /// Fails as [`Draft::step`] does.
    pub fn check_reply_elements(&mut self, count: usize) -> Result<(), Reply> {
        let bytes = count.saturating_mul(Reply::Nil.bytes());
        if bytes > self.budget.reply_bytes {
            self.reply_bytes = bytes;
        }
        // Charge nothing, but check the limits, which fails if `reply_bytes` was set above.
        self.spend(0)
    }

    /// Returns the total work charged so far. See [`Draft::charge`].
    pub fn work_bytes(&self) -> usize {
        self.work_bytes
    }

    /// Checks that the transaction is within its budget for work and memory. Commands with long
    /// loops must stop when this fails.
    ///
    /// # Errors
    /// Fails if the budget is exceeded.
    #[inline]
    pub fn check_limits(&self) -> Result<(), Aborted> {
        let is_within = self.work_bytes <= self.budget.work_bytes
            && self.changed_bytes <= self.budget.draft_bytes;
        match is_within {
            _ if self.reply_bytes > self.budget.reply_bytes => Err(Aborted(REPLY_TOO_LARGE)),
            true => Ok(()),
            false => Err(Aborted(TOO_MUCH_WORK)),
        }
    }

    /// Finishes the draft by appending its changes to `out` in the format of
    /// [`Effects`](super::Effects), and returns the flushed databases and the deferred trees.
    ///
    /// A new tree larger than the budget's `encoded_tree_bytes` is *deferred*: to save memory,
    /// `out` gets only a placeholder for it. Before the changes are logged, `DeferredTrees::expand`
    /// must be called to replace the placeholders with the trees' contents.
    pub(crate) fn encode(&mut self, out: &mut Vec<u8>) -> (OwnedFlushes, DeferredTrees) {
        // The encoder logs a new value as a diff against the old one. A transaction that has read
        // nothing, such as a plain `SET`, rarely keeps part of that value, so skip the lookup.
        let old_value = |db, key: &[u8]| Some(self.has_read.then(|| self.stored(db, key))??.value);
        let encoder = Encoder {
            flushes: self.flushes.view(),
            offset_ms: self.now.offset_ms,
            max_bytes: self.budget.effects_bytes,
            max_tree_bytes: self.budget.encoded_tree_bytes,
            max_flat_bytes: self.max_unchunked_bytes(),
            old_value,
        };

        // The format requires the swap to come first, and the messages and settings last.
        let renumbered = self.numbering.0.is_some().then(|| self.encode_swap(out));
        let mut deferred = DeferredTrees::default();
        encoder.encode(&self.changed, &mut deferred, out);
        if out.is_empty() && self.messages.len() > out.capacity() {
            std::mem::swap(out, &mut self.messages);
        } else if !self.messages.is_empty() {
            out.extend_from_slice(&self.messages);
        }
        (renumbered.unwrap_or_else(|| std::mem::take(&mut self.flushes)), deferred)
    }

    pub(super) fn is_flushed(&self, db: Db) -> bool {
        self.flushes.view().contains(db)
    }

    /// Returns the item from the source, even if this transaction has flushed it.
    #[inline]
    pub(super) fn in_source(&self, db: Db, key: &[u8]) -> Option<StoredItem> {
        self.source.get(self.numbering.origin(db, key), key)
    }

    /// Returns the item from the source, unless this transaction has flushed it.
    pub(super) fn stored(&self, db: Db, key: &[u8]) -> Option<StoredItem> {
        self.in_source(db, key).filter(|stored| self.survives_flush(db, key, stored))
    }

    fn survives_flush(&self, db: Db, key: &[u8], it: &StoredItem) -> bool {
        let place = || (self.numbering.origin(db, key), key);
        !self.is_flushed(db) || is_lock(place(), it.item_type, it.string(), it.deadline_ms)
    }

    /// Returns this transaction's change to an item: `None` if the item is unchanged, and
    /// `Some(None)` if it was removed.
    pub(super) fn change_of(&self, db: Db, key: &Bytes) -> Option<Option<&ChangedItem>> {
        if self.changed.is_empty() {
            return None;
        }
        self.changed.get(|it| it.0 == db && it.1 == key, || (db, key.clone())).map(Option::as_ref)
    }

    #[inline]
    pub(super) fn change_contents(&mut self, key: &Bytes, item: Item) {
        let item = item.with_own_deadline_recorded(self.now.offset_ms);
        self.tokens += 1;
        self.change(key, Some(ChangedItem { item, token: self.tokens }));
    }

    /// Records a change to `key`. `None`, or an item that has already expired, removes the key.
    fn change(&mut self, key: &Bytes, new: Option<ChangedItem>) {
        let now_ms = self.now_ms();
        let new = new.filter(|new| new.item.expires_ms.is_none_or(|at| at >= now_ms));
        let bytes = |it: &Option<ChangedItem>| {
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
    fn item_of(&self, key: &Bytes, stored: StoredItem) -> Item {
        // A hash with expiring fields is stored with an earlier deadline if all its fields expire
        // before it does. Commands need the hash's own deadline, which is recorded in its tree.
        let own_ms = stored.field_deadlines().map_or(stored.deadline_ms, FieldDeadlines::item_ms);
        let StoredItem { item_type, value, tree, flags, .. } = stored;
        // Journal the edits to a tree, so that only they need to be logged.
        let tree = tree.map(|tree| Box::new(Journaled::new(tree, Some((self.db, key.clone())))));
        Item { item_type, value, tree, flags, expires_ms: self.last_ms_before(own_ms) }
    }
}

/// Returns whether an item is a lock created by `client lock`. Locks survive flushes and stay in
/// database 0 during swaps. See [`ItemView::is_lock`].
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

// Length checks for keys, strings and elements.

/// As in Redis, this error fails only the command that would create the oversized string, not the
/// entire transaction.
const TOO_LONG_FOR_REDIS: Reply =
    Reply::static_error("ERR string exceeds maximum allowed size (proto-max-bulk-len)");

impl Draft<'_> {
    /// Returns the configured maximum item size.
    pub fn max_value_bytes(&self) -> usize {
        self.sizes().item
    }

    /// Returns the maximum length of a string.
    pub fn max_string_bytes(&self) -> usize {
        self.sizes().string
    }

    /// Returns the maximum length of a collection element or a message.
    pub fn max_element_bytes(&self) -> usize {
        self.sizes().element
    }

    /// Checks that `key` and a string of `value_bytes` bytes are within the size limits.
    ///
    /// # Errors
    /// Returns an error reply if the key or the string is too long.
    #[inline]
    pub fn check(&self, key: &[u8], value_bytes: usize) -> Result<(), Reply> {
        if key.len() > MAX_LONG_KEY_BYTES {
            Err(Reply::error(format!(
                "STORELIMIT the key is longer than {MAX_LONG_KEY_BYTES} bytes"
            )))
        } else if value_bytes > self.max_string_bytes() {
            Err(if value_bytes > MAX_STRING_BYTES {
                TOO_LONG_FOR_REDIS
            } else {
                too_long_error(self.max_string_bytes())
            })
        } else {
            Ok(())
        }
    }

    /// Checks the lengths of arguments that will become elements of a collection.
    ///
    /// # Errors
    /// Fails if any argument is too long.
    pub fn check_elements(&self, args: &[impl AsRef<[u8]>]) -> Result<(), Reply> {
        let limit = self.max_element_bytes();
        if args.iter().any(|it| it.as_ref().len() > limit) {
            Err(too_long_error(limit))
        } else {
            Ok(())
        }
    }
}

/// Returns the error for a value longer than `limit`, which is one of the limits in
/// [`SizeLimits`](crate::limits::SizeLimits).
#[cold]
pub fn too_long_error(limit: usize) -> Reply {
    Reply::error(match limit {
        MAX_STRING_BYTES => {
            "STORELIMIT string exceeds maximum allowed size (proto-max-bulk-len)".into()
        }
        MAX_ELEMENT_BYTES => format!(
            "STORELIMIT the element or message is longer than {} MiB: store it as a string, and pass its key",
            limit >> 20
        ),
        _ => format!("STORELIMIT string exceeds maximum allowed size (max-item-size, {limit})"),
    })
}
