//! Errors of the write-ahead log, with advice for the operator. The log is a directory of numbered
//! files called *segments*.

use std::io;
use std::path::{Path, PathBuf};

use cluster::control::Trouble;

use crate::files::errors::{Reaction, diagnose};

/// Advice for a server that has lost data.
pub const REJOIN_ADVICE: &str = "if the other servers are healthy, move this server's directory away \
     and start it again: it joins as a new server and fetches everything from them";

/// An error from opening, reading or writing the log-file.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The operating system reported an error.
    #[error("{what} {path}: {source}", path = path.display())]
    Io {
        /// A description of the operation that failed, e.g. `cannot write`.
        what: &'static str,
        /// The file or directory being accessed.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The disk is full, or a write is temporarily impossible for another reason (see
    /// `files::errors`). The call had no effect, and can be retried until the condition clears.
    #[error(
        "{path} cannot be written for now: {source}; {advice}, then writes resume",
        path = path.display(), advice = diagnose(source).advice
    )]
    NoRoom {
        /// The file being written, or the log directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Data that was already durable has been corrupted.
    #[error("{file} is damaged at byte {offset}: {what}; {way_out}", file = file.display())]
    Damaged {
        /// The path of the damaged segment.
        file: PathBuf,
        /// The offset of the first bad record.
        offset: u64,
        /// A description of the damage.
        what: String,
        /// Advice on how to recover.
        way_out: &'static str,
    },
    /// A segment is missing, although other segments show that it must exist.
    #[error("{file} is missing: {what}; put it back, or {way_out}", file = file.display())]
    MissingSegment {
        /// The missing segment.
        file: PathBuf,
        /// The evidence that the segment must exist.
        what: String,
        /// Advice on how to recover.
        way_out: &'static str,
    },
    /// A file is not a segment of this log.
    #[error("{file} is not a segment of this log: {what}; move it away", file = file.display())]
    Foreign {
        /// The path of the file.
        file: PathBuf,
        /// The reason why the file cannot belong to this log.
        what: String,
    },
    /// A segment was written by a newer version of this program.
    #[error(
        "{file} has format version {version}, this program reads up to {known}: \
         start the newer program again", file = file.display()
    )]
    NewerVersion {
        /// The path of the segment.
        file: PathBuf,
        /// The format version found in the segment.
        version: u32,
        /// The newest version that this program can read.
        known: u32,
    },
    /// An earlier write or sync failed. It is unknown how much of it reached the disk, so the log
    /// can no longer guarantee durability.
    #[error(
        "an earlier write or sync of the log failed: the server must restart and reload \
             its data from the disk"
    )]
    Poisoned,
    /// The caller skipped an index, or would replace a committed entry.
    #[error("entry {index} does not fit behind entry {last}, with {commit} committed")]
    OutOfOrder {
        /// The entry's index.
        index: u64,
        /// The last index of the log.
        last: u64,
        /// The highest commit index in the log.
        commit: u64,
    },
    /// The requested entries are not in the log, or have already been removed.
    #[error("entries {from}..={to} are not in the log, which holds {first}..={last}")]
    NotHere {
        /// The first requested index.
        from: u64,
        /// The last requested index.
        to: u64,
        /// The first index in the log.
        first: u64,
        /// The last index in the log.
        last: u64,
    },
}

impl LogError {
    /// Creates the error for a failed write or rename of `path`. The result is `NoRoom` if the call
    /// may be retried, and `Io` otherwise.
    pub fn of_call(what: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match diagnose(&source).reaction {
            Reaction::Restart => LogError::Io { what, path, source },
            Reaction::Wait | Reaction::Refuse => LogError::NoRoom { path, source },
        }
    }

    /// Returns whether entries have been lost, because they are corrupt or the disk fails to read
    /// them.
    pub fn is_damage(&self) -> bool {
        match self {
            LogError::Io { source, .. } => diagnose(source).reaction == Reaction::Restart,
            error => matches!(error, LogError::Damaged { .. }),
        }
    }

    /// Returns the condition that `store status` reports for this error.
    pub fn trouble(&self) -> Trouble {
        match self {
            LogError::Io { source, .. } | LogError::NoRoom { source, .. } => {
                diagnose(source).trouble
            }
            _ => Trouble::DiskFails,
        }
    }

    pub(crate) fn damaged(file: &Path, offset: u64, what: impl Into<String>) -> Self {
        LogError::Damaged {
            file: file.to_owned(),
            offset,
            what: what.into(),
            way_out: REJOIN_ADVICE,
        }
    }
}

/// Adds the operation and the path to I/O errors.
pub trait Context<T> {
    /// Converts an error to `LogError::Io`, with `what` describing the failed operation on `path`.
    fn context(self, what: &'static str, path: &Path) -> Result<T, LogError>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, what: &'static str, path: &Path) -> Result<T, LogError> {
        self.map_err(|source| LogError::Io { what, path: path.to_owned(), source })
    }
}
