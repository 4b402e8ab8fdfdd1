//! The keystore: the replicated state machine, in memory.
//!
//! The result of [`Keystore::apply`] depends only on the state and the entry. It does not depend on
//! the local clock, on limits of this process, or on the order of a hash table. So all replicas
//! stay equal.
//!
//! - **Items** are one allocation each (see `item`).
//! - **The table** is copy-on-write in small parts (see `table`). [`Keystore::freeze`] takes
//!   references to the parts, and thereby a snapshot of everything. A later write copies little
//!   more than the item that it changes.
//! - **Large collections** are copy-on-write trees beside their items (see [`collections`]).
//! - **Hashing** has a random seed, so that clients cannot choose keys that collide.
//! - **The contents hash** is a sum of the hashes of all items, which every change updates. With
//!   it, replicas compare their data at any entry ([`Keystore::digest`]), and a checkpoint shows
//!   whether the items are still those that were applied.
//! - **cas tokens** come from one counter, which starts at 1. Each successful change takes the next
//!   number.
//! - **Expiry, flushes and deletes of a prefix** take the same short time for any number of items
//!   (see `expiry` and `tombstones`). Only locks outlast the last two (see `locks`).
//! - **Each change is an event** in the [`History`], which watches read.
//! - **Messages** of channels go into the [`Ring`].
//! - **Work for many items** comes in steps, within one budget per turn (see `budget`).
//!
//! The rules for writes are in [`model::operation`]. A transaction runs at the leader, on a [`View`]
//! with its [`Lookahead`], and only its effects are applied here (see `effects`).
//!
//! `apply` ignores the memory limit. The leader asks
//! [`Keystore::has_room`] before it proposes a write.

mod checkpoint;
mod dataset;
mod feeds;
mod indexes;
mod items;
mod machine;
mod read;
pub mod sessions;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use model::operation::{CHANNELS_DB, EventId, OpenSession, Operation, Outcome, SCRIPTS_DB, Stamp};
use model::settings::{ClusterSettings, KeyspaceEvents};
use model::transaction::Size;

use crate::command::{Action, Command};
use dataset::digest::Digest;
use dataset::eviction::Eviction;
use dataset::expiry::{Expiry, Hidden};
use dataset::lookup::found;
use dataset::rules::Changing;
use feeds::history::Prepared;
use indexes::deadlines::Deadlines;
use indexes::fields::ExpiringFields;
use indexes::locks::Locks;
use indexes::longest::Longest;
use indexes::miss_reasons::MissReasons;
use indexes::removals::Removals;
use indexes::script_cache::ScriptCache;
use items::budget::Budget;
use items::garbage::Garbage;
use items::item::Item;
use items::table::Table;
use items::tombstones::Tombstones;
use sessions::{Known, Sessions};

pub use checkpoint::frozen::{Frozen, Kept};
pub use checkpoint::loading::Restorer;
pub use checkpoint::program::Program;
pub use checkpoint::settings::encode as encode_settings;
pub use dataset::eviction::{Evicted, Victims};
pub use dataset::expiry::{Alive, Reclaimed};
pub use dataset::format0;
pub use dataset::limits::KeystoreLimits;
pub use dataset::lookup::AsWritten;
pub use feeds::history::{Excerpt, Gap, History};
pub use feeds::ring::Ring;
pub use items::budget::{Share, Work};
pub use items::hash::KeyHasher;
pub use items::index::{common_prefix, index_key};
pub use items::sums::Sum;
pub use items::table::GROUPS;
pub use model::limits::ITEM_OVERHEAD_BYTES;
pub use model::operation::ItemView;
pub use model::response::PREFETCH_KEYS;
pub use read::listing::{ItemListing, Listing, Page};
pub use read::lookahead::Lookahead;
pub use read::view::View;

/// The result of [`Keystore::apply`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// The command was applied, now or earlier, with this outcome.
    Done(Outcome),
    /// The command was one of the cluster's own. No client waits for it.
    Noted,
    /// The command has evicted these items. No client waits for it.
    Evicted(Evicted),
    /// The command was not applied, because its session is unknown or has expired. A session with
    /// the same id may have applied it long ago.
    NoSession,
    /// The command was not applied. Whether it was applied earlier is no longer known.
    Forgotten,
    /// The effects of a transaction were not applied, because the leader has run it on another state
    /// than this one. It may be run again.
    Outdated,
    /// The entry ends a series. [`Keystore::apply_more`] must follow until it has another result.
    Unfinished,
}

/// The replicated state besides the items and the sessions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// Index of the last entry applied.
    pub applied: u64,
    /// The last cas token.
    pub cas_counter: u64,
    /// The replicated clock and the last flush.
    pub alive: Alive,
    /// The replicated clock minus Unix time.
    pub offset_ms: u64,
    /// The newest format of any entry so far.
    pub version: u32,
    /// The time of a later flush on the replicated clock; 0 for none.
    pub flush_at_ms: u64,
    /// A hash of the entries of format 3 whose writes were skipped: see `effects`.
    pub skips: u64,
    /// The sums of the live items.
    pub sum: Sum,
}

/// The keystore.
pub struct Keystore {
    table: Table,
    position: Position,
    expiry: Expiry,
    deadlines: Deadlines,
    expiring_fields: ExpiringFields,
    history: History,
    ring: Ring,
    /// The expiries of the next entry, if they take several turns.
    prepared: Option<Box<Prepared>>,
    budget: Budget,
    garbage: Garbage,
    script_cache: ScriptCache,
    /// Shared with frozen keystores.
    tombstones: Arc<Tombstones>,
    locks: Locks,
    longest: Longest,
    miss_reasons: MissReasons,
    removals: Removals,
    /// The last entry whose write was skipped since this server has started.
    last_skipped: u64,
    /// A requested digest that is not complete yet.
    digest: Option<Digest>,
    series: dataset::series::Series,
    sessions: Sessions,
    settings: Arc<ClusterSettings>,
    /// What `settings` say. Each write asks for it.
    keyspace_events: KeyspaceEvents,
    limits: KeystoreLimits,
    eviction: Eviction,
    scratch: Vec<u8>,
    /// The cluster's time as this server has estimated it last.
    seen_ms: u64,
    /// Whether there may be stale items.
    may_be_stale: bool,
    /// Whether only the [first half](Keystore::begin) of the last entry is applied.
    is_begun: bool,
    /// See [`Keystore::replaced_bytes`].
    kept: Arc<AtomicU64>,
    /// The number of random numbers that commands have drawn.
    draws: AtomicU64,
    program: checkpoint::program::Part,
}

impl Keystore {
    /// An empty keystore, before the first entry.
    pub fn new(limits: KeystoreLimits) -> Self {
        Keystore::empty(KeyHasher::random(), limits)
    }

    /// As [`Keystore::new`], with a given hash seed. The checkpoints of repeated runs are then
    /// identical.
    #[cfg(any(test, feature = "simulation"))]
    pub fn seeded(limits: KeystoreLimits, seed: u64) -> Self {
        Keystore::empty(KeyHasher::with_seed(seed), limits)
    }

    fn empty(hasher: KeyHasher, limits: KeystoreLimits) -> Self {
        let table = Table::new(hasher);
        Keystore::with(table, Position::default(), Expiry::default(), limits)
    }

    fn with(table: Table, position: Position, expiry: Expiry, limits: KeystoreLimits) -> Self {
        let (sessions, scratch, kept) = (Sessions::default(), Vec::new(), Arc::default());
        let (tombstones, seen_ms, may_be_stale) = (Arc::default(), 0, false);
        Keystore {
            table,
            position,
            expiry,
            deadlines: Deadlines::default(),
            expiring_fields: ExpiringFields::default(),
            history: History::after(EventId::end_of(position.applied)),
            ring: Ring::after(EventId::end_of(position.applied)),
            prepared: None,
            budget: Budget::default(),
            garbage: Garbage::default(),
            script_cache: ScriptCache::default(),
            tombstones,
            locks: Locks::default(),
            longest: Longest::default(),
            miss_reasons: MissReasons::default(),
            removals: Removals::default(),
            last_skipped: 0,
            digest: None,
            series: dataset::series::Series::default(),
            sessions,
            settings: Arc::default(),
            keyspace_events: KeyspaceEvents::default(),
            limits,
            eviction: Eviction::default(),
            scratch,
            seen_ms,
            may_be_stale,
            is_begun: false,
            kept,
            draws: AtomicU64::new(0),
            program: checkpoint::program::Part::default(),
        }
    }

    /// Applies the command of the entry at `index`. A command that was applied before is not
    /// applied again, and has the same outcome.
    pub fn apply(&mut self, index: u64, command: &Command<'_>) -> Applied {
        self.begin(index, command);
        let mut applied = self.apply_begun(command, self.hash_of(command));
        while applied == Applied::Unfinished {
            applied = self.apply_more();
        }
        applied
    }

    /// The first half of [`Keystore::apply`]: time moves on to that of the entry.
    #[inline]
    pub fn begin(&mut self, index: u64, command: &Command<'_>) {
        self.advance(index);
        self.take_stamp(command.stamp());
        self.series.interrupt(command);
        self.is_begun = true;
    }

    /// The second half of [`Keystore::apply`]. `hash` is [`Keystore::hash_of`] the command.
    pub fn apply_begun(&mut self, command: &Command<'_>, hash: u64) -> Applied {
        self.is_begun = false;
        let index = self.position.applied;
        let clock_ms = self.clock_ms();
        let operation = match &command.action {
            Action::Write(operation) | Action::Format0(operation) => operation,
            Action::Effects(effects) => return self.apply_effects(command, effects, hash),
            Action::Part(part) => return self.take_part(command, part),
            Action::Evict { up_to, keys } => return Applied::Evicted(self.evict(*up_to, keys)),
            Action::Configure { change } => {
                self.configure(change);
                return Applied::Noted;
            }
            Action::Check { .. } | Action::Clock | Action::Verdict { .. } => return Applied::Noted,
        };
        if let Some(skipped) = self.skip(command) {
            return skipped;
        }
        if let (Some(id), Operation::OpenSession(_)) = (command.id, operation) {
            // This must come first, or a new session might replace this one.
            self.sessions.touch(id.session, clock_ms, index);
        }
        let applied = match command.action {
            Action::Format0(_) => self.execute_format0(command.stamp(), operation, hash),
            _ => self.execute(command.stamp(), operation, hash),
        };
        if let (Some(id), Applied::Done(outcome)) = (command.id, applied) {
            self.sessions.record(id, outcome, clock_ms, index);
        }
        applied
    }

    /// The result of a write that is a repeat, or has no session. `None` if it is to be executed.
    #[inline]
    fn skip(&mut self, command: &Command<'_>) -> Option<Applied> {
        let skipped = match self.sessions.look(command.id?, command.clock_ms, self.clock_ms()) {
            Known::New => return None,
            Known::Applied(outcome) => Applied::Done(outcome),
            Known::NoSession => Applied::NoSession,
            Known::Forgotten => Applied::Forgotten,
        };
        self.position.skips =
            machine::apply::skips_with(self.position.skips, self.applied(), command);
        self.last_skipped = self.applied();
        Some(skipped)
    }

    /// Whether the command would be applied for the first time now.
    pub fn is_new(&self, command: &Command<'_>) -> bool {
        command.id.is_none_or(|id| self.look_up(id, command.stamp()) == Known::New)
    }

    /// Executes an operation. `own` is the entry's stamp, and `hash` that of its only key.
    #[inline]
    fn execute(&mut self, own: Stamp, operation: &Operation<&[u8]>, hash: u64) -> Applied {
        let clock_ms = self.clock_ms();
        let stamp = Stamp { clock_ms, ..own };
        let applied = self.position.applied;
        if let Operation::OpenSession(OpenSession { session }) = *operation
            && !self.sessions.open(session, own.clock_ms, clock_ms, applied)
        {
            return Applied::NoSession;
        }
        let outcome = match self.keyspace_events.is_on() {
            true => self.operate_and_notify(operation, stamp, hash),
            false => self.operate(operation, stamp, hash),
        };
        self.program.executed(applied, operation);
        Applied::Done(outcome)
    }

    /// Skips an entry without a command, such as a no-op or a membership.
    #[inline]
    pub fn advance(&mut self, index: u64) {
        assert!(index > self.position.applied, "entries are applied once, in order");
        self.position.applied = index;
        self.history.begin(index);
        self.position.alive.hidden = Hidden::default();
    }

    /// The item under `key`, if memcached's clients can see it.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<ItemView<'_>> {
        self.get_in(0, key).filter(ItemView::is_plain)
    }

    /// The item of any type under `key` in a database, if it is alive.
    #[inline]
    pub fn get_in(&self, db: u8, key: &[u8]) -> Option<ItemView<'_>> {
        self.find(self.table.hash_in(db, key), key)
    }

    #[inline]
    fn find(&self, hash: u64, key: &[u8]) -> Option<ItemView<'_>> {
        self.find_item(hash, key).map(Item::view)
    }

    #[inline]
    fn find_item(&self, hash: u64, key: &[u8]) -> Option<&Item> {
        let item = self.table.get(hash, key)?;
        self.position.alive.shows(item, &self.tombstones).then_some(item)
    }

    /// Number of the clients' items. Expired ones count for up to half a second more, and those
    /// with a deleted prefix until they are swept: see [`Keystore::is_settled`].
    pub fn len(&self) -> u64 {
        self.position
            .sum
            .items
            .wrapping_sub(self.size(SCRIPTS_DB).items + self.size(CHANNELS_DB).items)
    }

    /// The size of a database. Items count as in [`Keystore::len`].
    pub fn size(&self, db: u8) -> Size {
        self.expiry.sums.size(db)
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The memory of all items: keys, values and [`ITEM_OVERHEAD_BYTES`] each. It is equal on all
    /// replicas that are [settled](Keystore::is_settled).
    pub fn memory_bytes(&self) -> u64 {
        self.position.sum.memory_bytes
    }

    /// Bytes of items that were replaced or removed while a frozen keystore or a reply shared them.
    pub fn replaced_bytes(&self) -> u64 {
        self.kept.load(Ordering::Relaxed)
    }

    /// Index of the last entry applied.
    pub fn applied(&self) -> u64 {
        self.position.applied
    }

    /// The last cas token; 0 if there was none.
    pub fn cas_counter(&self) -> u64 {
        self.position.cas_counter
    }

    /// Whether there may be a stale item.
    pub fn may_be_stale(&self) -> bool {
        self.may_be_stale
    }

    /// The sessions of forwarded writes.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Reduces the limits of the table of sessions, for tests. All replicas need the same limits.
    #[cfg(any(test, feature = "simulation"))]
    pub fn limit_sessions(&mut self, limits: sessions::Limits) {
        self.sessions.set_limits(limits);
    }

    /// Restores the sessions of a checkpoint.
    pub fn restore_sessions(&mut self, sessions: Sessions) {
        self.sessions = sessions;
    }

    /// Takes a snapshot of the store, while writes continue. It costs a reference for each part of
    /// the table, not for each item.
    pub fn freeze(&self) -> Frozen {
        Frozen::of(self)
    }

    /// Simulates a memory error: flips a bit of the item under `key`. Returns false if there is no
    /// such item.
    #[cfg(any(test, feature = "simulation"))]
    pub fn rot(&mut self, key: &[u8]) -> bool {
        let hash = self.table.hash(key);
        let hasher = self.table.hasher();
        let Some(item) = self.table.shard_mut(hash).get_mut(hash, key, hasher) else {
            return false;
        };
        let old_ms = std::mem::replace(item, item.rotten()).deadline_ms();
        self.deadlines.change(hash, old_ms, item.deadline_ms());
        true
    }

    /// The index, the clock and the counters that a checkpoint records.
    pub fn position(&self) -> Position {
        self.position
    }
}

impl std::fmt::Debug for Keystore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keystore").field("position", &self.position).finish_non_exhaustive()
    }
}
