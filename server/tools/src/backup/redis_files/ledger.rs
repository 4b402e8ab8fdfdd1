//! The *ledger*, which records which of Redis's files the store has loaded or written, and how the
//! store last stopped. A file that the store has neither loaded nor written is called *foreign*.
//!
//! A file is identified by its fingerprint, a hash of its length and both of its ends. The
//! fingerprint is recorded durably before the file is renamed into place.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use base::os::files::FileSystem as _;
use cluster::ids::ClusterId;
use model::commands::draft::Features;
use serde::{Deserialize, Serialize};
use state::keystore::FrozenKeystore;
use storage::files::{self, Disk};

use super::predecessor::Predecessor;
use super::{Layout, SavePoint, Source};
use crate::backup::rdb::Origin;

/// The ledger's file in the data directory.
const FILE_NAME: &str = "redis-files.json";

/// The save points of a Redis without the directive `save`.
const DEFAULT_SAVE_POINTS: &str = "3600 1 300 100 60 10000";

/// The store's durable record of Redis's files, and of its own last clean stop.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    #[serde(skip)]
    pub(super) data_dir: PathBuf,
    /// The layout at the last start. If its `dir` is the data directory or the data directory's
    /// parent, it is stored as `.` or `..`.
    pub layout: Layout,
    /// Whether the last start had one server, and no other host.
    pub is_single: bool,
    /// Set if the store began with Redis's files.
    pub(super) predecessor: Option<Predecessor>,
    /// The fingerprints of the files that the store last loaded.
    pub(super) loaded: Vec<u64>,
    /// The fingerprints of the files that the store has written, as long as they are in place.
    pub(super) written: Vec<u64>,
    /// The fingerprints of foreign files that do not prevent a start: the store has already run
    /// beside them, or an operator has chosen other data. `None` until a start has decided that.
    pub(super) tolerated: Option<Vec<u64>>,
    /// The server that last wrote one of Redis's files.
    pub(super) writer: Option<String>,
    /// Whether a client has ever had an AOF written by `BGREWRITEAOF`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) was_aof_requested: bool,
    /// Whether the store has stopped cleanly, and no server has started since. A server that starts
    /// on a full disk cannot clear this flag, so check it with [`Ledger::check_final`].
    pub is_final: bool,
    /// The state at the last clean shutdown, if it was recorded.
    pub(super) stop: Option<CleanStop>,
    /// The server whose directory is being replaced by a complete new one.
    pub replacing: Option<String>,
}

/// The state at the last clean shutdown. That shutdown saved all data, unless Redis's directives
/// ask for no file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct CleanStop {
    pub(super) progress: Progress,
    /// The fingerprints of Redis's files at the shutdown, keyed by their paths within `dir`. There
    /// is an entry for each path at which Redis would look for data, with `None` if no file was
    /// there.
    pub(super) files: BTreeMap<PathBuf, Option<u64>>,
}

/// A position in a cluster's history, with counters that show whether the data have changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Progress {
    pub(super) cluster: ClusterId,
    pub(super) index: u64,
    /// The number of client writes. Loading a function does not count here; it raises only `cas`.
    pub(super) writes: u64,
    /// The keystore's CAS counter, which is 0 until the first change of any kind.
    pub(super) cas: u64,
}

impl Progress {
    /// Returns the progress of `state`.
    pub fn of(cluster: ClusterId, state: &FrozenKeystore) -> Self {
        let at = state.position();
        Progress { cluster, index: at.applied, writes: at.writes, cas: at.cas_counter }
    }

    /// Returns whether both positions are in the same cluster, with no change of data between them.
    pub(super) fn has_same_data(self, other: Progress) -> bool {
        Progress { index: other.index, ..self } == other
    }
}

impl Ledger {
    /// Reads the ledger of a data directory. Returns `None` if the store has never replaced a
    /// Redis.
    ///
    /// # Errors
    /// Fails if the ledger cannot be read.
    pub fn read(data_dir: &Path) -> anyhow::Result<Option<Ledger>> {
        let path = data_dir.join(FILE_NAME);
        let text = match files::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let damaged = || format!("{} is damaged: remove it", path.display());
        let mut ledger: Ledger = serde_json::from_slice(&text).with_context(damaged)?;
        ledger.data_dir = data_dir.to_owned();
        // Old ledgers do not record the state at the shutdown. Without it, a changed file cannot be
        // recognized as a restore, so treat that shutdown like a crash.
        ledger.is_final &= ledger.stop.is_some();
        let dir = data_dir.join(&ledger.layout.dir);
        ledger.layout.dir = dir.canonicalize().unwrap_or(dir);
        Ok(Some(ledger))
    }

    /// Reads or creates the ledger for a start with this layout.
    ///
    /// # Errors
    /// The ledger cannot be read, or a single host cannot record a changed layout.
    pub fn open(
        data_dir: &Path,
        mut layout: Layout,
        is_single: bool,
        has_store: bool,
    ) -> anyhow::Result<Ledger> {
        layout.dir = layout.dir.canonicalize().unwrap_or(layout.dir);
        let previous = Ledger::read(data_dir)?.unwrap_or_default();
        let mut ledger =
            Ledger { data_dir: data_dir.to_owned(), layout, is_single, ..previous.clone() };

        // If the store already has data and has never used Redis's files, it has been running
        // beside them, so they must not prevent a start.
        if ledger.tolerated.is_none() {
            let was_served = has_store && !ledger.is_in_use();
            ledger.tolerated = Some(if was_served { ledger.fingerprints() } else { Vec::new() });
        }

        // The record of the last shutdown describes the files in another directory.
        if ledger.layout.dir != previous.layout.dir {
            ledger.is_final = false;
            ledger.stop = None;
        }
        if ledger != previous
            && let Err(error) = ledger.persist()
        {
            // Saves read the layout from the ledger on disk. If that layout is outdated, a save
            // would report success without writing the file that Redis now loads, so refuse to
            // start. In all other cases, only warn, because a full disk must not keep nodes from
            // starting.
            if is_single && !ledger.layout.names_same_files(&previous.layout) {
                bail!(
                    "{error:#}. That file records where Redis's files are saved: make space on the \
                     disk, and start again"
                );
            }
            tracing::warn!("{error:#}");
        }
        Ok(ledger)
    }

    /// Writes the ledger durably.
    ///
    /// # Errors
    /// The ledger cannot be written.
    pub fn persist(&self) -> anyhow::Result<()> {
        // Store `dir` as a relative path if possible, so that it stays valid if the volume is
        // moved.
        let mut stored = self.clone();
        let is_redis_dir =
            |it: &&str| self.data_dir.join(it).canonicalize().is_ok_and(|it| it == self.layout.dir);
        if let Some(relative) = [".", ".."].into_iter().find(is_redis_dir) {
            stored.layout.dir = relative.into();
        }
        let path = self.data_dir.join(FILE_NAME);
        Disk::replace(&path, &serde_json::to_vec_pretty(&stored)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Returns the server's cluster and the index of its last log entry at the last clean shutdown.
    pub fn stopped_at(&self) -> Option<Origin> {
        let progress = self.stop.as_ref()?.progress;
        Some(Origin { cluster: progress.cluster, index: progress.index })
    }

    /// Clears `is_final` if a server has run since the last clean stop. `log_end` is the server's
    /// cluster and the index of its last log entry.
    pub fn check_final(&mut self, log_end: Origin) {
        let is_unchanged = |it: Origin| it.cluster == log_end.cluster && it.index >= log_end.index;
        self.is_final = self.is_final && self.stopped_at().is_none_or(is_unchanged);
    }

    /// Returns whether the store wrote `source` at a clean shutdown, and no server has started
    /// since.
    pub fn is_final_file(&self, source: &Source) -> bool {
        let is_written = source.fingerprint().is_some_and(|it| self.written.contains(&it));
        // A shutdown may write only the snapshot or only the AOF, so the other file can be from an
        // earlier save. Check that this file was written at the index of the shutdown.
        let is_last = source
            .origin()
            .zip(self.stop.as_ref())
            .is_none_or(|(it, stop)| it.index == stop.progress.index);
        self.is_final && is_written && is_last
    }

    /// Returns whether the store has ever loaded or written Redis's files, which indicates that
    /// someone relies on them.
    pub fn is_in_use(&self) -> bool {
        self.predecessor.is_some() || self.writer.is_some()
    }

    /// Returns whether a server has ever written one of Redis's files, or shut down cleanly.
    pub fn has_saved(&self) -> bool {
        self.writer.is_some() || self.stop.is_some()
    }

    /// Returns the save points that trigger automatic snapshots. `by_client` is the value of `save`
    /// if a client has set it, which overrides the configuration.
    pub fn save_points(&self, by_client: Option<&str>) -> Vec<SavePoint> {
        let default = if self.is_single || self.is_in_use() { DEFAULT_SAVE_POINTS } else { "" };
        let given = by_client.map(SavePoint::parse_list).or_else(|| self.layout.save.clone());
        given.unwrap_or_else(|| SavePoint::parse_list(default))
    }

    /// Returns the fingerprints of Redis's files that currently exist and may contain data.
    pub(super) fn fingerprints(&self) -> Vec<u64> {
        self.layout.existing_sources().iter().filter_map(Source::fingerprint).collect()
    }

    /// Returns whether the store has loaded or written this file.
    pub fn knows(&self, source: &Source) -> bool {
        source
            .fingerprint()
            .is_some_and(|it| self.loaded.contains(&it) || self.written.contains(&it))
    }

    /// Returns whether `BGREWRITEAOF` has left an AOF, and nothing but the store has replaced it.
    pub fn has_requested_aof(&self) -> bool {
        let fingerprint = self.layout.aof().and_then(|it| it.fingerprint());
        self.was_aof_requested && fingerprint.is_some_and(|it| self.written.contains(&it))
    }

    /// Returns the files that `cluster` has neither written nor loaded.
    pub fn foreign_sources(&self, cluster: Option<ClusterId>) -> Vec<Source> {
        let is_own = |it: &Source| it.origin().is_some_and(|it| Some(it.cluster) == cluster);
        Vec::from_iter(
            self.layout.existing_sources().into_iter().filter(|it| !self.knows(it) && !is_own(it)),
        )
    }

    /// Records that the store continues with the data of `source`. A snapshot beside a loaded AOF
    /// has older data, so it counts as loaded, too.
    ///
    /// # Errors
    /// The ledger cannot be written.
    pub fn record_load(&mut self, source: &Source) -> anyhow::Result<()> {
        self.predecessor = Some(Predecessor::of(source, &self.layout, self.predecessor.as_ref())?);
        self.loaded = Vec::from_iter(source.fingerprint());
        match self.layout.startup_source() {
            Some(own) if own == *source => {
                self.loaded.extend(Source::Snapshot(self.layout.snapshot()).fingerprint());
            }
            other => self.tolerated = Some(Vec::from_iter(other.and_then(|it| it.fingerprint()))),
        }
        self.is_final = false;
        self.stop = None;
        self.persist()
    }

    /// Forgets which files the store has written. The next save then treats the existing file as
    /// unknown, and keeps a copy of it before replacing it.
    pub fn forget_written_files(&mut self) {
        self.written.clear();
    }

    /// Records that the store continues with data that come from none of Redis's files. The files
    /// that exist now will not prevent a start.
    ///
    /// # Errors
    /// The ledger cannot be written.
    pub fn note_restore(&mut self) -> anyhow::Result<()> {
        self.loaded.clear();
        self.tolerated = Some(self.fingerprints());
        self.is_final = false;
        self.stop = None;
        self.persist()
    }

    /// Returns why the Redis that this store replaced could not load data with these features, or
    /// `None` if it could.
    pub fn predecessor_incompatibility(&self, features: Features) -> Option<String> {
        self.predecessor.as_ref()?.incompatibility(features, &self.layout)
    }
}
