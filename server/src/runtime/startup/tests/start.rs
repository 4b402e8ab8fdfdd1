//! Opens a folder as a server does when it starts.

use std::path::Path;
use std::time::Duration;

use raft::{Body, Entry, HardState, Index, Position, SnapshotMeta, Term};
use state::command::{Command, Payload};
use state::keystore::{Keystore, KeystoreLimits};
use storage::identity::{Folder, FolderError, Identity};
use storage::log_file::{LogFile, LogOptions};

use crate::config::ServerConfig;
use crate::runtime::startup::{self, Read};

/// The result of a start.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The server is in no cluster yet. The files in the folder do not matter.
    Fresh,
    /// A member of its cluster.
    Member(Box<Started>),
    /// The server must not return under its id, for this reason.
    Amnesia(String),
    /// The message of an error.
    Refused(String),
}

/// A server that has started.
#[derive(Debug)]
pub(super) struct Started {
    pub(super) identity: Identity,
    pub(super) log: LogFile,
    /// Index and term of the keystore; 0 if the checkpoint was lost.
    pub(super) checkpoint: (Index, Term),
    /// The keystore from the checkpoint, with the entries that did not stay in memory.
    pub(super) keystore: Keystore,
    pub(super) hard_state: HardState,
    pub(super) entries: Vec<Entry<Payload>>,
    pub(super) commit: Index,
    pub(super) floor: Option<Position>,
    folder: Folder,
}

impl Started {
    /// The end of the log.
    pub(super) fn last(&self) -> Position {
        let (index, term) = self.checkpoint;
        let behind = Position { index, term };
        self.entries
            .last()
            .map_or(behind, |entry| Position { index: entry.index, term: entry.term })
    }

    /// The parts with which the process continues.
    pub(super) fn run(self) -> (Folder, LogFile) {
        (self.folder, self.log)
    }
}

/// Opens the folder `dir`. All entries after the checkpoint stay in memory.
pub(super) fn start(dir: &Path, options: LogOptions) -> Outcome {
    start_with(dir, options, u64::MAX)
}

/// Opens the folder `dir`. Of the committed entries, only the newest ones stay in memory.
pub(super) fn start_with(dir: &Path, options: LogOptions, newest_bytes: u64) -> Outcome {
    open(dir, (options, newest_bytes)).unwrap_or_else(Outcome::Refused)
}

fn open(dir: &Path, options: (LogOptions, u64)) -> Result<Outcome, String> {
    let folder = match Folder::open(dir) {
        Err(error @ FolderError::Damaged { .. }) => return Ok(Outcome::Amnesia(error.to_string())),
        opened => opened.map_err(|error| error.to_string())?,
    };
    let older = startup::older_than_its_log(&folder, &dir.join("log-file"));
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
        Read::Start(start) => *start,
        Read::Amnesia(why) => return Ok(Outcome::Amnesia(why)),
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

/// A configuration, of which only the paths matter.
pub(super) fn config(dir: &Path) -> ServerConfig {
    ServerConfig {
        dead_after: Duration::ZERO,
        checkpoint_after_bytes: 1 << 20,
        ..ServerConfig::new("srv-1", dir, dir.join("cluster.key"))
    }
}

/// A keystore that has applied the entries, from index 1 on.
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

/// Whether both have the same items and the same position. The keys are those of
/// [`super::workload`].
pub(super) fn same(one: &Keystore, other: &Keystore) -> bool {
    let keys = (0..super::workload::KEYS).map(super::workload::key);
    one.freeze().position() == other.freeze().position()
        && keys.into_iter().all(|key| one.get(key.as_bytes()) == other.get(key.as_bytes()))
}
