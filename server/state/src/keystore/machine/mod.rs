//! The [`Keystore`] type, which combines all other parts. This file creates, freezes and restores
//! it.

mod ahead;
pub(super) mod apply;
mod maintenance;
mod moves;
pub(super) mod prefetch;
mod queries;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::checkpoint::{FrozenKeystore, Program, Restorer, Sections};
use super::dataset::digest::Digest;
use super::dataset::eviction::Eviction;
use super::dataset::series::Series;
use super::dataset::undo::UndoMismatch;
use super::dataset::{Dataset, KeystoreLimits};
use super::indexes::Indexes;
use super::items::{KeyHasher, Keyspace, Position, Sums, Table};
use super::program::ProgramState;
use super::sessions::{ReferringReply, SessionUndo, Sessions};

pub use ahead::AppliedTotals;
pub use apply::Applied;
pub use queries::PostWriteView;

/// The replicated state machine.
pub struct Keystore {
    pub(super) data: Dataset,
    sessions: Sessions,
    session_undo: SessionUndo,
    undo_mismatch: Option<UndoMismatch>,
    series: Series,
    eviction: Eviction,
    program: ProgramState,
    /// See [`Keystore::has_skipped`].
    has_skipped: bool,
    /// See [`Keystore::last_stored_items`].
    last_stored_items: u64,
    /// The most recent reply that refers to an item instead of containing its value. The session
    /// table cannot be relied on for this, because the write may have no session.
    last_referring: Option<Arc<ReferringReply>>,
    /// Whether only the [first half](Keystore::begin) of the last entry has been applied.
    pub(super) is_begun: bool,
    /// The number of random numbers that commands have drawn.
    pub(super) random_draws: AtomicU64,
}

/// The number of random draws reserved for each fork. No transaction draws more than this.
const DRAWS_PER_FORK: u64 = 1 << 32;

impl Keystore {
    /// Adopts the settings of the cluster that this one replaces. Call this before the keystore is
    /// written as the new cluster's first checkpoint.
    pub fn inherit_settings(&mut self, settings: Arc<model::settings::ClusterSettings>) {
        self.data.settings = settings;
    }

    /// Creates an empty keystore to which no entry has been applied.
    pub fn new(limits: KeystoreLimits) -> Self {
        Keystore::empty(KeyHasher::random(), limits)
    }

    /// Like [`Keystore::new`], but with a fixed hash seed, so that repeated runs produce identical
    /// checkpoints.
    #[cfg(any(test, feature = "simulation"))]
    pub fn seeded(limits: KeystoreLimits, seed: u64) -> Self {
        Keystore::empty(KeyHasher::with_seed(seed), limits)
    }

    /// Assembles a keystore from the parts of a checkpoint. The result has no limits.
    pub fn restored(hasher: KeyHasher, at: Position, items: Vec<Restorer>, rest: Sections) -> Self {
        let Sections { sessions, settings, databases, history, ring, parts, program } = rest;
        let mut data = Restorer::finish(hasher, at, items);
        data.feeds.history = history.unwrap_or(data.feeds.history);
        data.feeds.ring = ring.unwrap_or(data.feeds.ring);
        data.keyspace.table.databases = databases.clone();
        data.settings = settings;
        data.apply_settings();
        data.feeds.history.restore_swaps(&databases);
        let mut keystore = Keystore::from_dataset(data, KeystoreLimits::default());
        keystore.series.parts = parts.into();
        Keystore { sessions, program: ProgramState::Saved(program), ..keystore }
    }

    fn empty(hasher: KeyHasher, limits: KeystoreLimits) -> Self {
        let keyspace = Keyspace::new(Table::new(hasher), Position::default(), Sums::default());
        Keystore::from_dataset(Dataset::new(keyspace, Indexes::default()), limits)
    }

    fn from_dataset(mut data: Dataset, limits: KeystoreLimits) -> Self {
        data.indexes.removals.scale_to_memory_limit(limits.memory_bytes);
        let mut eviction = Eviction::default();
        eviction.limits = limits;
        let (sessions, series, program, has_skipped, last_referring, is_begun, random_draws) =
            Default::default();
        Keystore {
            data,
            sessions,
            session_undo: SessionUndo::default(),
            undo_mismatch: None,
            series,
            eviction,
            program,
            has_skipped,
            last_stored_items: 0,
            last_referring,
            is_begun,
            random_draws,
        }
    }

    /// Returns a copy with everything that a transaction can read, for use on another thread. Like
    /// [`Keystore::freeze`], this takes the same short time for any number of items.
    pub fn fork(&self) -> Keystore {
        assert!(!self.is_half_applied(), "cannot fork while a transaction is half applied");
        let random_draws = self.random_draws.fetch_add(DRAWS_PER_FORK, Ordering::Relaxed).into();
        Keystore { random_draws, ..Keystore::from_dataset(self.data.fork(), self.limits()) }
    }

    /// Takes a snapshot that later writes do not affect. This costs one reference per partition of
    /// the table, not per item.
    ///
    /// # Panics
    /// Panics if the keystore is [ahead](Keystore::is_ahead) or half applied.
    pub fn freeze(&self) -> FrozenKeystore {
        assert!(!self.is_ahead(), "cannot freeze the changes of uncommitted entries");
        assert!(!self.is_half_applied(), "cannot freeze while a transaction is half applied");
        let sections = Sections {
            sessions: self.sessions.clone(),
            settings: Arc::clone(self.settings()),
            databases: self.data.keyspace.table.databases.clone(),
            history: Some(self.history().for_checkpoint()),
            ring: Some(self.ring().clone()),
            parts: self.series.parts.iter().cloned().collect(),
            program: self.program.save(),
        };
        FrozenKeystore::new(&self.data, sections)
    }

    /// Raises the format as an entry with this version would, for tests.
    #[cfg(any(test, feature = "simulation"))]
    pub fn raise_format(&mut self, version: u32) {
        self.data.apply_stamp(model::item::Stamp { version, ..self.stamp() });
    }

    /// Replaces the sessions, for tests.
    #[cfg(any(test, feature = "simulation"))]
    pub fn restore_sessions(&mut self, sessions: Sessions) {
        self.sessions = sessions;
    }

    /// Sets the saved state of an embedding program, as read from a checkpoint.
    pub fn restore_program(&mut self, state: Bytes) {
        self.program = ProgramState::Saved(state);
    }

    /// Attaches `program` and restores it from the state saved in this keystore. If no entry has
    /// been applied yet, the program keeps its own initial state.
    ///
    /// # Errors
    /// Returns the program's reason for rejecting the saved state.
    pub fn attach_program(&mut self, mut program: Box<dyn Program>) -> Result<(), String> {
        if self.applied() > 0 {
            program.restore(&self.program.save())?;
        }
        self.program = ProgramState::Running(program);
        // An embedding program has no watchers, so it needs no history.
        self.set_default_history_limit(0);
        Ok(())
    }

    /// Prepares this keystore to replace `old`. It takes over the history limits and the work
    /// budget. If `old` runs an embedding program, that program moves to this keystore and is
    /// restored from the state saved here.
    ///
    /// # Errors
    /// Fails like [`Keystore::attach_program`].
    pub fn take_over_from(&mut self, old: &mut Keystore) -> Result<(), String> {
        if let Some(policy) = old.history().policy() {
            self.set_history_policy(policy);
        }
        self.set_default_history_limit(old.history().local_limit_bytes);
        self.data.budget = old.data.budget;
        self.data.changes = old.applied_totals().changes;
        match std::mem::take(&mut old.program) {
            ProgramState::Running(program) => self.attach_program(program),
            ProgramState::Saved(_) => Ok(()),
        }
    }

    /// Returns the number of entries after which the embedding program wants a checkpoint, or
    /// `None` if there is no program.
    pub fn checkpoint_after(&self) -> Option<u64> {
        let ProgramState::Running(program) = &self.program else { return None };
        Some(program.checkpoint_after())
    }

    /// Returns the current digest. The keystore must be [settled](Keystore::is_settled).
    pub fn digest(&self) -> u64 {
        self.current_digest().value()
    }

    /// Starts computing the current digest, which [`Keystore::take_digest`] returns once it is
    /// complete. Does nothing if an earlier digest is still pending.
    pub fn begin_digest(&mut self) {
        if self.data.sweeper.digest.is_none() {
            self.data.sweeper.digest = Some(self.current_digest());
        }
    }

    /// Returns the index and value of the requested digest, once it is complete.
    pub fn take_digest(&mut self) -> Option<(u64, u64)> {
        let swept = self.data.sweeper.swept_subtables;
        let digest = self.data.sweeper.digest.take_if(|digest| !digest.is_pending(swept))?;
        Some((digest.position.applied, digest.value()))
    }

    fn current_digest(&self) -> Digest {
        Digest::new(
            &self.data.keyspace,
            &self.sessions,
            self.settings(),
            self.data.sweeper.swept_subtables,
        )
    }

    /// Lowers the limits of the session table, for tests. All replicas must use the same limits.
    #[cfg(any(test, feature = "simulation"))]
    pub fn limit_sessions(&mut self, limits: super::sessions::Limits) {
        self.sessions.limits = limits;
    }

    /// Simulates memory corruption by flipping a bit in the item under `key`. Returns `false` if
    /// there is no such item.
    #[cfg(any(test, feature = "simulation"))]
    pub fn corrupt_item(&mut self, key: &[u8]) -> bool {
        let hash = self.hash(key);
        let Dataset { keyspace: Keyspace { table, .. }, indexes, sweeper, .. } = &mut self.data;
        let Some((place, old)) = table.find(hash, |item| item.key() == key) else { return false };
        // Flip a bit that clients do not notice: it moves the deadline, if there is one, by
        // millions of years.
        let item = model::item::ItemView { deadline_ms: old.deadline_ms() ^ 1 << 62, ..old.view() };
        indexes.deadlines.change(hash, old.deadline_ms(), item.deadline_ms);
        let head = super::items::ItemFields { item, database: old.database(), index: old.index() };
        let mut scratch = super::items::Scratch::default();
        let rotten = scratch.write(&head, b"", old.usage.get());
        table.put((hash, Some(place)), rotten, &mut sweeper.garbage);
        true
    }

    /// Lowers the number of expiry steps that have sums, for tests.
    #[cfg(any(test, feature = "simulation"))]
    pub fn limit_steps(&mut self, steps: usize) {
        self.data.keyspace.sums.max_steps = steps;
    }
}

impl std::fmt::Debug for Keystore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keystore").field("position", &self.position()).finish_non_exhaustive()
    }
}
