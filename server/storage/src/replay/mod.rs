//! Reads a server's state from its files: the checkpoint, with the committed entries after it
//! applied.
//!
//! This takes no lock and changes no file, so the server may be running.

pub mod streaming;

use std::path::Path;
use std::time::{Duration, Instant};

use raft::{Body, Entry, Index};
use state::command::{Command, CommandError, Payload};
use state::keystore::{Keystore, KeystoreLimits};

use crate::keystore_file::{self, CheckpointMeta, KeystoreFileError};
use crate::log_file::{LogError, LogReader, look};

/// Bytes of the log per read.
const READ_BYTES: usize = 1024 * 1024;

/// The time that a running server gets to write entries that are committed already.
const WRITTEN: Duration = Duration::from_secs(1);

/// The pause between two looks at its log.
const AGAIN: Duration = Duration::from_millis(2);

/// The reason why the files give no state.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// An error of the log-file.
    #[error(transparent)]
    Log(#[from] LogError),
    /// An error of the keystore-file.
    #[error(transparent)]
    Keystore(#[from] KeystoreFileError),
    /// An entry does not contain a command.
    #[error("entry {index}: {source}")]
    Command {
        /// The entry's index.
        index: Index,
        /// The error in it.
        source: CommandError,
    },
}

/// A state, to which entries can be applied.
#[derive(Debug)]
pub struct State {
    /// The items, sessions and counters.
    pub keystore: Keystore,
    /// Index and term of the last applied entry, and the membership at that point.
    pub meta: CheckpointMeta,
}

impl State {
    /// The state before the first entry.
    pub fn empty() -> State {
        let keystore = Keystore::new(KeystoreLimits::default());
        State { keystore, meta: CheckpointMeta::default() }
    }

    /// The state at the last committed entry, according to the files. The caller may know a higher
    /// commit index, `committed`.
    ///
    /// # Errors
    /// [`OfflineError`]: a file is damaged or missing.
    pub fn of_files(
        keystore_file: &Path,
        log_file: &Path,
        committed: Index,
    ) -> Result<State, OfflineError> {
        // A running server may free a segment that is being read, once it has a newer checkpoint.
        // Real damage is still there at the second attempt.
        match Self::read_files(keystore_file, log_file, committed) {
            Err(OfflineError::Log(_)) => Self::read_files(keystore_file, log_file, committed),
            result => result,
        }
    }

    fn read_files(
        keystore_file: &Path,
        log_file: &Path,
        committed: Index,
    ) -> Result<State, OfflineError> {
        // The log comes first: a checkpoint that is written meanwhile is only newer.
        let (reader, commit) = look_up_to(log_file, committed)?;
        let mut state = match keystore_file::load(keystore_file)? {
            Some((keystore, meta)) => State { keystore, meta },
            None => State::empty(),
        };
        let from = state.meta.index + 1;
        each(&reader, from, commit, |entry| state.apply(entry))?;
        state.keystore.settle();
        Ok(state)
    }

    /// Applies the next entry.
    ///
    /// # Errors
    /// [`OfflineError::Command`] when it contains no command.
    pub fn apply(&mut self, entry: &Entry<Payload>) -> Result<(), OfflineError> {
        match &entry.body {
            Body::Command(payload) => {
                self.keystore.apply(entry.index, &command(entry.index, payload)?);
            }
            Body::Noop => self.keystore.advance(entry.index),
            Body::Membership(membership) => {
                self.keystore.advance(entry.index);
                self.meta.membership = membership.clone();
            }
        }
        (self.meta.index, self.meta.term) = (entry.index, entry.term);
        Ok(())
    }

    /// Goes on as if so many entries without a command had been applied, at least one.
    pub fn skip(&mut self, entries: u64) {
        self.meta.index += entries;
        self.meta.term = self.meta.term.max(1);
        self.keystore.advance(self.meta.index);
    }
}

/// Opens a log and returns its last committed entry. The caller knows that entries up to `known`
/// are committed, whatever the log says. A leader may commit them before its own disk has them, so
/// this waits for them for a moment.
///
/// # Errors
/// As [`look`].
pub fn look_up_to(log_file: &Path, known: Index) -> Result<(LogReader, Index), LogError> {
    let until = Instant::now() + WRITTEN;
    loop {
        let (reader, commit) = look(log_file)?;
        let (_, last) = reader.range();
        if last >= known || Instant::now() >= until {
            return Ok((reader, commit.max(known.min(last))));
        }
        std::thread::sleep(AGAIN);
    }
}

/// Calls `visit` for the entries `from..=to`.
///
/// # Errors
/// When they cannot be read, or `visit` fails.
pub fn each<E: From<LogError>>(
    reader: &LogReader,
    from: Index,
    to: Index,
    mut visit: impl FnMut(&Entry<Payload>) -> Result<(), E>,
) -> Result<(), E> {
    let mut next = from;
    while next <= to {
        let entries = reader.read(next, to, READ_BYTES)?;
        for entry in &entries {
            visit(entry)?;
        }
        next += entries.len() as u64;
    }
    Ok(())
}

/// The command in the entry at `index`.
///
/// # Errors
/// [`OfflineError::Command`] when it contains no command.
pub fn command(index: Index, payload: &Payload) -> Result<Command<'_>, OfflineError> {
    Command::decode(&payload.0).map_err(|source| OfflineError::Command { index, source })
}
