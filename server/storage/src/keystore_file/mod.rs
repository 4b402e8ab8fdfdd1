//! The keystore-file, which is a checkpoint of the keystore as of one log index.
//!
//! [`write_paced`] writes a [`FrozenKeystore`] to a temporary file, syncs it, renames it and syncs
//! the directory. The path therefore always refers to a complete checkpoint, either the old or the
//! new one. [`read()`] loads the checkpoint.
//!
//! # Format
//!
//! Integers are little-endian. `NAME.tmp` is an unfinished checkpoint and is ignored. Old
//! formats lack some fields and kinds of blocks: see `crate::legacy`.
//!
//! ```text
//! file      header block* (kinds: one 1, any number of others, one 3 at the end)
//! header    0   8  "STOREKEY"
//!           8   4  version: the highest format version of any applied entry
//!           12  4  CRC32C of bytes 0..12
//! block     0   4  CRC32C of bytes 4.. of the block, started from its number
//!                  (0, 1, ...), so that reordered blocks are detected
//!           4   4  kind
//!           8   4  length of the body
//!           12  .  body
//! kind 1    position: index:u64 term:u64 cas counter:u64 clock_ms:u64 flush_at_ms:u64
//!           items:u64 seed:u64 id:u64 offset_ms:u64 skips:u64 writes:u64, then the
//!           membership as of that index, as in a log-file
//! kind 2    items of one group: group:u32, then for each item length:u32 and that many
//!           bytes of the item, as described in `keystore/items/header.rs`.
//!           The packed entries of an item's tree follow it in pieces of the same
//!           form, over any number of blocks, until they add up to the tree's totals
//! kind 4    sessions, when there are any; once, directly after the position:
//!           the table of `keystore/sessions/`, as described there
//! kind 5    the state of a program that embeds the server, in pieces; otherwise absent
//! kind 6    the cluster's settings as JSON, when there are any
//! kind 7    a piece of the history: the oldest position after which it
//!           has all events as revision:u64 number:u32, then events as described in
//!           `common/model/src/item/event.rs`; none in a backup
//! kind 8    the effects of one part of an unfinished series: see
//!           `keystore/dataset/series.rs`
//! kind 9    earlier versions of hashes, after the history: see
//!           `keystore/feeds/history/versions.rs`
//! kind 10   a piece of the ring: a position as in kind 7, then messages
//!           as in `common/model/src/message.rs`; none in a backup
//! kind 11   the ids of the databases, after any swap: see
//!           `keystore/items/databases.rs`
//! kind 3    footer: blocks before it:u64 items:u64 contents:u64 digest:u64;
//!           the file ends after it
//! ```
//!
//! - **`id`** is chosen at random for each checkpoint.
//! - **Groups.** A key's group is bits 47 to 56 of its XXH3-64 hash with `seed`, XORed with the id
//!   of its database. Each group's blocks can be read independently, so several threads can load a
//!   file. The items within a group are unordered.
//! - **`contents`** is the wrapping sum of the items' hashes. An item's hash is the XXH3-64 of the
//!   bytes after its deadline, hashed again with the deadline as the seed. The keystore maintains
//!   the sum as it applies entries, and the writer recomputes it from the items. A mismatch
//!   indicates memory corruption, and no checkpoint is written.
//! - **`digest`** covers all preceding blocks. It starts at 0, and each block replaces it with the
//!   XXH3-64 of the block's first 12 bytes, seeded with the previous digest.

mod blocks;
mod check;
mod members;
mod read;
#[cfg(test)]
mod tests;
mod usages;
mod write;

use std::io;
use std::path::{Path, PathBuf};

use crate::files::errors::{Reaction, diagnose};
use crate::log_file::REJOIN_ADVICE;

pub use check::{CheckReport, TransferEstimator, examine, read_meta, verified_prefix, verify};
pub use members::{MEMBERS, write_members};
pub use raft::SnapshotMeta as CheckpointMeta;
pub use read::{load, read, read_from, read_in_parts, read_settings};
pub use usages::{USAGES, restore_usages, save_usages};
pub(crate) use write::stream;
pub use write::{
    CHECKPOINT_BYTES_PER_SECOND, CheckpointStats, Progress, WriteError, rate_limiter, write,
    write_initial, write_paced, write_paced_to, write_to,
};

#[cfg(doc)]
use state::keystore::FrozenKeystore;

const MAGIC: &[u8; 8] = b"STOREKEY";
/// The newest format version that this program can read and write.
const VERSION: u32 = model::version::NEWEST;
const HEADER_BYTES: usize = 16;
const BLOCK_HEADER_BYTES: usize = 12;

const POSITION: u32 = 1;
const ITEMS: u32 = 2;
const FOOTER: u32 = 3;
const SESSIONS: u32 = 4;
const PROGRAM: u32 = 5;
const SETTINGS: u32 = 6;
const HISTORY: u32 = 7;
const PART: u32 = 8;
const VERSIONS: u32 = 9;
const MESSAGES: u32 = 10;
const DATABASES: u32 = 11;

/// Extends the digest `before` with the header of one more block.
fn extend_digest(header: &[u8], before: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(header, before)
}

/// An error from reading a checkpoint or a backup.
#[derive(Debug, thiserror::Error)]
pub enum KeystoreFileError {
    /// The operating system returned an error.
    #[error("cannot read {file}: {source}", file = file.display())]
    Io {
        /// The path of the file being read.
        file: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is damaged.
    #[error("{file} is damaged at byte {offset}: {what}; {advice}", file = file.display())]
    Damaged {
        /// The path of the damaged file.
        file: PathBuf,
        /// The offset of the damaged block.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
        /// Advice for the operator.
        advice: &'static str,
    },
    /// The end of the file is missing.
    #[error("{file} ends at byte {offset}, before its footer; {advice}", file = file.display())]
    Truncated {
        /// The path of the truncated file.
        file: PathBuf,
        /// The length of the file.
        offset: u64,
        /// Advice for the operator.
        advice: &'static str,
    },
    /// The file is not of the expected type.
    #[error("{file} {what}", file = file.display())]
    Foreign {
        /// The path of the file.
        file: PathBuf,
        /// The rest of the error message, which says what the file was expected to be.
        what: &'static str,
    },
    /// The file was written by a newer program.
    #[error(
        "{file} has format version {version}, this program reads up to {known}: \
         start the newer program again", file = file.display()
    )]
    NewerVersion {
        /// The path of the file.
        file: PathBuf,
        /// The version of the file.
        version: u32,
        /// The newest version that this program can read.
        known: u32,
    },
}

impl KeystoreFileError {
    fn io(file: &Path, source: io::Error) -> Self {
        KeystoreFileError::Io { file: file.to_owned(), source }
    }

    fn damaged(file: &Path, offset: u64, what: &'static str) -> Self {
        KeystoreFileError::Damaged { file: file.to_owned(), offset, what, advice: REJOIN_ADVICE }
    }

    /// Returns whether the error is a disk failure, as opposed to a temporary condition or a
    /// configuration problem.
    fn is_unreadable(&self) -> bool {
        matches!(self, KeystoreFileError::Io { source, .. } if diagnose(source).reaction == Reaction::Restart)
    }

    /// Returns whether the error is temporary, in which case the file may be intact.
    pub fn is_temporary(&self) -> bool {
        matches!(self, KeystoreFileError::Io { source, .. } if diagnose(source).reaction == Reaction::Wait)
    }
}

/// Returns the temporary path under which a checkpoint is written.
fn temp_path(path: &Path) -> PathBuf {
    base::os::files::with_suffix(path, ".tmp")
}
