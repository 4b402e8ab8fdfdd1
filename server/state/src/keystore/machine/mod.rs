//! [`Keystore`] itself, which joins the parts. This file creates, saves and restores it.

pub(super) mod apply;
mod maintenance;
mod queries;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::checkpoint::{Frozen, Program, Restorer, Sections};
use super::dataset::digest::Digest;
use super::dataset::eviction::Eviction;
use super::dataset::series::Series;
use super::dataset::{Dataset, KeystoreLimits};
use super::indexes::Indexes;
use super::items::{KeyHasher, Keyspace, Position, Sums, Table};
use super::program::ProgramState;
use super::sessions::{ReferringReply, Sessions};

pub use apply::Applied;
pub use queries::AsWritten;

/// The replicated state machine.
pub struct Keystore {
    pub(super) data: Dataset,
    sessions: Sessions,
    series: Series,
    eviction: Eviction,
    program: ProgramState,
    /// The last entry whose write was skipped since this server has started.
    last_skipped: u64,
    /// The last applied reply with a reference. Its write may have no session.
    last_referring: Option<Arc<ReferringReply>>,
    /// Whether only the [first half](Keystore::begin) of the last entry is applied.
    pub(super) is_begun: bool,
    /// The number of random numbers that commands have drawn.
    pub(super) draws: AtomicU64,
}

/// No transaction draws more random numbers.
const DRAWS_PER_FORK: u64 = 1 << 32;

impl Keystore {
    /// Takes the settings of a cluster that this one replaces, before it becomes a first checkpoint.
    pub fn inherit(&mut self, settings: Arc<model::settings::ClusterSettings>) {
        self.data.settings = settings;
    }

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

    /// The keystore of a checkpoint, without limits.
    pub fn restored(hasher: KeyHasher, at: Position, items: Vec<Restorer>, rest: Sections) -> Self {
        let Sections { sessions, settings, databases, history, ring, parts, program } = rest;
        let mut data = Restorer::finish(hasher, at, items);
        data.feeds.history = history.unwrap_or(data.feeds.history);
        data.feeds.ring = ring.unwrap_or(data.feeds.ring);
        data.keyspace.table.databases = databases.clone();
        data.settings = settings;
        data.feeds.history.note_version(data.keyspace.position.version);
        data.apply_settings();
        data.feeds.history.restore_swaps(&databases);
        let mut keystore = Keystore::with(data, KeystoreLimits::default());
        keystore.series.parts = parts.into();
        Keystore { sessions, program: ProgramState::Saved(program), ..keystore }
    }

    fn empty(hasher: KeyHasher, limits: KeystoreLimits) -> Self {
        let keyspace = Keyspace::new(Table::new(hasher), Position::default(), Sums::default());
        Keystore::with(Dataset::new(keyspace, Indexes::default()), limits)
    }

    fn with(mut data: Dataset, limits: KeystoreLimits) -> Self {
        data.indexes.removals.fit(limits.memory_bytes);
        let mut eviction = Eviction::default();
        eviction.limits = limits;
        let (sessions, series, program, last_skipped, last_referring, is_begun, draws) =
            Default::default();
        Keystore {
            data,
            sessions,
            series,
            eviction,
            program,
            last_skipped,
            last_referring,
            is_begun,
            draws,
        }
    }

    /// A copy with all that a transaction reads, for another thread. Like [`Keystore::freeze`], it takes
    /// the same short time for any number of items.
    pub fn fork(&self) -> Keystore {
        assert!(!self.is_half_applied(), "half a transaction is never read");
        let draws = self.draws.fetch_add(DRAWS_PER_FORK, Ordering::Relaxed).into();
        Keystore { draws, ..Keystore::with(self.data.fork(), self.limits()) }
    }

    /// Takes a snapshot of the store, while writes continue. It costs a reference for each part of
    /// the table, not for each item.
    pub fn freeze(&self) -> Frozen {
        assert!(!self.is_half_applied(), "half a transaction is never frozen");
        let sections = Sections {
            sessions: self.sessions.clone(),
            settings: Arc::clone(self.settings()),
            databases: self.data.keyspace.table.databases.clone(),
            history: Some(self.history().after_gaps()),
            ring: Some(self.ring().clone()),
            parts: self.series.parts.iter().cloned().collect(),
            program: self.program.save(),
        };
        Frozen::new(&self.data, sections)
    }

    /// Replaces the sessions, for tests.
    #[cfg(any(test, feature = "simulation"))]
    pub fn restore_sessions(&mut self, sessions: Sessions) {
        self.sessions = sessions;
    }

    /// Takes a program's state from a checkpoint.
    pub fn restore_program(&mut self, state: Bytes) {
        self.program = ProgramState::Saved(state);
    }

    /// Lets `program` go on from the state in this keystore. Before the first entry, that is the
    /// program's own.
    ///
    /// # Errors
    /// The program cannot take the state, for this reason.
    pub fn run(&mut self, mut program: Box<dyn Program>) -> Result<(), String> {
        if self.applied() > 0 {
            program.restore(&self.program.save())?;
        }
        self.program = ProgramState::Runs(program);
        // It has no watchers.
        self.limit_history(0);
        Ok(())
    }

    /// Lets the program of `old` go on from the state in this keystore, if there is one.
    ///
    /// # Errors
    /// As [`Keystore::run`].
    pub fn succeed(&mut self, old: &mut Keystore) -> Result<(), String> {
        self.data.feeds.history.starts_small = old.history().starts_small;
        self.limit_history(old.history().own_limit_bytes);
        self.data.budget = old.data.budget;
        match std::mem::take(&mut old.program) {
            ProgramState::Runs(program) => self.run(program),
            ProgramState::Saved(_) => Ok(()),
        }
    }

    /// After how many entries a program wants a checkpoint. `None`: there is no program.
    pub fn checkpoint_after(&self) -> Option<u64> {
        let ProgramState::Runs(program) = &self.program else { return None };
        Some(program.checkpoint_after())
    }

    /// The current digest. The keystore must be [settled](Keystore::is_settled).
    pub fn digest(&self) -> u64 {
        self.current_digest().number()
    }

    /// Requests the current digest. [`Keystore::take_digest`] returns it once it is complete. If an
    /// earlier one is still incomplete, that one continues instead.
    pub fn begin_digest(&mut self) {
        if self.data.sweeper.digest.is_none() {
            self.data.sweeper.digest = Some(self.current_digest());
        }
    }

    /// The index and the value of the requested digest, once it is complete.
    pub fn take_digest(&mut self) -> Option<(u64, u64)> {
        let swept = self.data.sweeper.swept;
        let digest = self.data.sweeper.digest.take_if(|digest| !digest.waits(swept))?;
        Some((digest.position.applied, digest.number()))
    }

    fn current_digest(&self) -> Digest {
        Digest::new(&self.data.keyspace, &self.sessions, self.settings(), self.data.sweeper.swept)
    }

    /// Reduces the limits of the table of sessions, for tests. All replicas need the same limits.
    #[cfg(any(test, feature = "simulation"))]
    pub fn limit_sessions(&mut self, limits: super::sessions::Limits) {
        self.sessions.limits = limits;
    }

    /// Simulates a memory error: flips a bit of the item under `key`. Returns false if there is no
    /// such item.
    #[cfg(any(test, feature = "simulation"))]
    pub fn rot(&mut self, key: &[u8]) -> bool {
        let hash = self.hash(key);
        let Dataset { keyspace: Keyspace { table, .. }, indexes, sweeper, .. } = &mut self.data;
        let Some((place, old)) = table.find(hash, |item| item.key() == key) else { return false };
        // Clients do not see this bit. It moves the deadline, if there is one, by millions of years.
        let item =
            model::operation::ItemView { deadline_ms: old.deadline_ms() ^ 1 << 62, ..old.view() };
        indexes.deadlines.change(hash, old.deadline_ms(), item.deadline_ms);
        let head = super::items::Head { item, database: old.database(), index: old.index() };
        let mut scratch = super::items::Scratch::default();
        let rotten = scratch.write(&head, b"", old.usage.get());
        table.put((hash, Some(place)), rotten, &mut sweeper.garbage);
        true
    }

    /// Reduces the number of steps that have sums, for tests.
    #[cfg(any(test, feature = "simulation"))]
    pub fn limit_steps(&mut self, steps: usize) {
        self.data.keyspace.sums.most_steps = steps;
    }
}

impl std::fmt::Debug for Keystore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keystore").field("position", &self.position()).finish_non_exhaustive()
    }
}
