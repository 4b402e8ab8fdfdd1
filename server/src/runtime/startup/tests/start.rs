//! Opens a directory in the same way as a starting server.

use std::path::Path;
use std::time::Duration;

use raft::{Body, Entry, HardState, Index, Position, SnapshotMeta, Term};
use state::command::{Command, Payload};
use state::keystore::{Keystore, KeystoreLimits};
use storage::identity::{Identity, ServerDir, ServerDirError};
use storage::log_file::{LogFile, LogOptions};

use crate::config::ServerConfig;
use crate::runtime::startup::{self, ReadOutcome};

/// The result of a start.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The server is not in a cluster yet, so its other files are irrelevant.
    Fresh,
    /// The server started as a member of its cluster.
    Member(Box<Started>),
    /// The server must not rejoin under its id, for this reason.
    Amnesia(String),
    /// The start failed with this error message.
    Refused(String),
}

/// A server that has started.
#[derive(Debug)]
pub(super) struct Started {
    pub(super) identity: Identity,
    pub(super) log: LogFile,
    /// Index and term of the keystore; 0 if the checkpoint was lost.
    pub(super) checkpoint: (Index, Term),
    /// The keystore from the checkpoint, plus any entries that were applied while reading the log.
    pub(super) keystore: Keystore,
    pub(super) hard_state: HardState,
    pub(super) entries: Vec<Entry<Payload>>,
    pub(super) commit: Index,
    pub(super) floor: Option<Position>,
    folder: ServerDir,
}

impl Started {
    /// Returns the end of the log.
    pub(super) fn last(&self) -> Position {
        let (index, term) = self.checkpoint;
        let behind = Position { index, term };
        self.entries
            .last()
            .map_or(behind, |entry| Position { index: entry.index, term: entry.term })
    }

    /// Returns the directory and the log, with which a process would continue.
    pub(super) fn run(self) -> (ServerDir, LogFile) {
        (self.folder, self.log)
    }
}

/// Opens `dir`, keeping all entries after the checkpoint in memory.
pub(super) fn start(dir: &Path, options: LogOptions) -> Outcome {
    start_with(dir, options, u64::MAX)
}

/// Opens `dir`, keeping only the newest `newest_bytes` of committed entries in memory.
pub(super) fn start_with(dir: &Path, options: LogOptions, newest_bytes: u64) -> Outcome {
    open(dir, (options, newest_bytes)).unwrap_or_else(Outcome::Refused)
}

fn open(dir: &Path, options: (LogOptions, u64)) -> Result<Outcome, String> {
    let folder = match ServerDir::open(dir) {
        Err(error @ ServerDirError::Damaged { .. }) => {
            return Ok(Outcome::Amnesia(error.to_string()));
        }
        opened => opened.map_err(|error| error.to_string())?,
    };
    let older = startup::check_identity_outdated(&folder, &dir.join("log-file"));
    if let Some(why) = older.map_err(|error| error.to_string())? {
        return Ok(Outcome::Amnesia(why));
    }
    let Some(identity) = folder.identity().filter(|identity| identity.cluster.is_some()) else {
        return Ok(Outcome::Fresh);
    };
    let identity = identity.clone();
    let id = identity.server.ok_or("no server id")?;
    let read = startup::read(&config(dir), id, identity.log, options, &|_| {});
    let start = match read.map_err(|error| format!("{error:#}"))? {
        ReadOutcome::Start(start) => *start,
        ReadOutcome::Amnesia(why) => return Ok(Outcome::Amnesia(why)),
    };
    let SnapshotMeta { index, term, .. } = start.restored.snapshot;
    Ok(Outcome::Member(Box::new(Started {
        identity,
        log: start.log,
        checkpoint: (index, term),
        keystore: start.keystore,
        hard_state: start.restored.hard_state,
        entries: start.restored.entries,
        commit: start.restored.commit,
        floor: start.restored.floor,
        folder,
    })))
}

/// Returns a configuration for `dir`, of which the tests only use the paths.
pub(super) fn config(dir: &Path) -> ServerConfig {
    ServerConfig {
        dead_after: Duration::ZERO,
        checkpoint_after_bytes: 1 << 20,
        ..ServerConfig::new("srv-1", dir, dir.join("cluster.key"))
    }
}

/// Returns a keystore that has applied `entries`, which start at index 1.
pub(super) fn replay<'a>(entries: impl Iterator<Item = &'a Entry<Payload>>) -> Keystore {
    let mut keystore = Keystore::new(KeystoreLimits::default());
    for entry in entries {
        match &entry.body {
            Body::Command(payload) => {
                keystore.apply(entry.index, &Command::decode(&payload.0).unwrap());
            }
            _ => keystore.advance(entry.index),
        }
    }
    keystore
}

/// Returns whether both keystores have the same position, and the same items for the keys of
/// [`super::workload`].
pub(super) fn same(one: &Keystore, other: &Keystore) -> bool {
    let keys = (0..super::workload::KEYS).map(super::workload::key);
    one.freeze().position() == other.freeze().position()
        && keys.into_iter().all(|key| one.get(key.as_bytes()) == other.get(key.as_bytes()))
}
