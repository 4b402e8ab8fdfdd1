//! Backup files, which hold the entire keystore as of one log index. A backup is a checkpoint (a
//! *keystore-file*) with a header that describes its origin.
//!
//! [`write_to`] writes a backup of a frozen keystore, [`read()`] loads a backup, and [`read_meta`]
//! reads only its header.
//!
//! # Format, version 1
//!
//! Integers are little-endian.
//!
//! ```text
//! file      header, then a complete keystore-file (see keystore_file)
//! header    0   8  "STOREBAK"
//!           8   4  version (1)
//!           12  4  length of the text
//!           16  .  text: a description of the backup, as JSON
//!           .   4  CRC32C of everything before
//! text      {"cluster", "server", "id", "index", "term", "clock_ms",
//!           "items", "hidden_items", "memory_bytes", "taken_ms", "program"}
//! ```
//!
//! The embedded keystore-file has a checksum for each block and a footer with a digest of all
//! blocks, so a truncated or modified backup is never loaded. It also contains the membership of
//! the original cluster, which a restore replaces.

use std::io::{self, BufReader, Read, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use cluster::ids::{ClusterId, ServerId};
use model::settings::ClusterSettings;
use serde::{Deserialize, Serialize};
use state::keystore::{FrozenKeystore, Keystore};

use crate::files::{File, write_direct};
use crate::keystore_file::{
    self, CHECKPOINT_BYTES_PER_SECOND, CheckpointMeta, KeystoreFileError, WriteError,
};

const MAGIC: &[u8; 8] = b"STOREBAK";
const VERSION: u32 = 1;

/// The size of the fixed part of the header: the magic, the version and the length of the JSON
/// text.
const FIXED_HEADER_BYTES: usize = 16;

/// The maximum accepted size of the header's JSON text.
const MAX_TEXT_BYTES: usize = 64 * 1024;

/// The advice that ends the error message for a damaged backup.
const RECOVERY_ADVICE: &str = "use another copy of it, or take a new backup";

/// Describes where and when a backup was taken. Stored as JSON in the backup's header.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupMeta {
    /// The id of the cluster that was backed up, if known.
    pub cluster: Option<ClusterId>,
    /// The name of the server that the backup was taken from, e.g. `srv-2`.
    pub server: String,
    /// The id of the server that the backup was taken from, if known.
    pub id: Option<ServerId>,
    /// The index of the last log entry included in the backup.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// The cluster's clock as of the entry at `index`, in Unix milliseconds.
    pub clock_ms: u64,
    /// The number of items, including hidden ones. Show [`BackupMeta::visible_items`] to users
    /// instead.
    pub items: u64,
    /// The number of hidden items, which hold scripts, subscriptions and unacknowledged pops.
    /// The headers of old backups lack this field.
    #[serde(default)]
    pub hidden_items: u64,
    /// The memory used by the items, in bytes.
    pub memory_bytes: u64,
    /// The time at which the backup was taken, in Unix milliseconds.
    pub taken_ms: u64,
    /// The version of the program that wrote the backup.
    pub program: String,
}

impl BackupMeta {
    /// Describes a backup of `frozen` at the position `meta`, taken at `taken_ms`.
    ///
    /// The keystore must be settled. Otherwise its counts include items that are logically deleted
    /// and are not written to the file.
    pub fn new(frozen: &FrozenKeystore, meta: &CheckpointMeta, taken_ms: u64) -> Self {
        debug_assert!(frozen.has_exact_sums(), "the keystore's totals include deleted items");
        let position = frozen.position();
        BackupMeta {
            cluster: None,
            server: String::new(),
            id: None,
            index: meta.index,
            term: meta.term,
            clock_ms: position.stamp().unix_ms(),
            items: position.sum.items,
            hidden_items: frozen.hidden_items(),
            memory_bytes: position.sum.memory_bytes,
            taken_ms,
            program: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }

    /// Returns the number of items that clients can see.
    pub fn visible_items(&self) -> u64 {
        self.items.saturating_sub(self.hidden_items)
    }

    /// Estimates the size of the file, for use in a progress bar.
    pub fn expected_bytes(&self) -> u64 {
        self.memory_bytes.saturating_sub(self.items * 48) + 4096
    }
}

/// A backup that has been loaded into memory.
#[derive(Debug)]
pub struct Backup {
    /// Where and when the backup was taken.
    pub about: BackupMeta,
    /// The restored keystore.
    pub keystore: Keystore,
    /// The log position of the backup and the membership of the original cluster.
    pub meta: CheckpointMeta,
}

/// Writes a backup of `frozen` to `out`, and returns `out`.
///
/// # Errors
/// [`WriteError`].
pub fn write_to<W: Write>(
    out: W,
    frozen: &FrozenKeystore,
    meta: &CheckpointMeta,
    about: &BackupMeta,
) -> Result<W, WriteError> {
    write_and_release(out, frozen.clone(), meta, about)
}

/// Writes a backup like [`write_to`], and releases each part of `frozen` once it is written.
///
/// # Errors
/// [`WriteError`].
pub fn write_and_release<W: Write>(
    mut out: W,
    frozen: FrozenKeystore,
    meta: &CheckpointMeta,
    about: &BackupMeta,
) -> Result<W, WriteError> {
    out.write_all(&encode_header(about)?)?;
    keystore_file::stream(out, frozen.without_history(), meta, &mut |_| Ok(())).map(|(out, _)| out)
}

/// Writes a backup to the empty `file`, throttled like a checkpoint so that the server can keep
/// serving clients. The caller must sync the file.
pub fn write_throttled(
    file: &File,
    frozen: FrozenKeystore,
    meta: &CheckpointMeta,
    about: &BackupMeta,
) -> Result<(), WriteError> {
    let head = encode_header(about)?;
    write_direct(file, |out| {
        out.write_all(&head)?;
        let mut pace = keystore_file::rate_limiter(CHECKPOINT_BYTES_PER_SECOND);
        keystore_file::write_paced_to(out, frozen.without_history(), meta, &mut pace).map(drop)
    })
}

/// Encodes the header of a backup.
fn encode_header(about: &BackupMeta) -> io::Result<Vec<u8>> {
    let text = serde_json::to_vec(about)?;
    let mut head = Vec::with_capacity(FIXED_HEADER_BYTES + text.len() + 4);
    head.put_slice(MAGIC);
    head.put_u32_le(VERSION);
    head.put_u32_le(text.len() as u32);
    head.put_slice(&text);
    head.put_u32_le(crc32c::crc32c(&head));
    Ok(head)
}

/// Loads and verifies the backup at `path`.
///
/// # Errors
/// Returns a [`KeystoreFileError`] if the file is unreadable or damaged. A damaged backup is never
/// loaded partially.
pub fn read(path: &Path) -> Result<Backup, KeystoreFileError> {
    BackupReader::open(path)?.read(path)
}

/// Reads only the header of the backup at `path`.
///
/// # Errors
/// Fails like [`read`].
pub fn read_meta(path: &Path) -> Result<BackupMeta, KeystoreFileError> {
    BackupReader::open(path).map(|opened| opened.about)
}

/// A backup whose header has been read and verified.
pub struct BackupReader<R> {
    /// Where and when the backup was taken.
    pub about: BackupMeta,
    /// A reader positioned at the start of the embedded keystore-file.
    pub rest: BufReader<R>,
    /// The size of the header, which is also the offset of the embedded keystore-file.
    pub header_bytes: u64,
    /// The size of the entire file, in bytes.
    pub size: u64,
}

impl BackupReader<File> {
    /// Opens the backup at `path` and reads its header.
    pub fn open(path: &Path) -> Result<Self, KeystoreFileError> {
        let io = |source| KeystoreFileError::Io { file: path.to_owned(), source };
        let file = File::open(path).map_err(io)?;
        let size = file.len().map_err(io)?;
        Self::new(path, file, size)
    }
}

impl<R: Read> BackupReader<R> {
    /// Reads the header of a backup of `size` bytes from `file`. `path` is used only in error
    /// messages.
    pub fn new(path: &Path, file: R, size: u64) -> Result<Self, KeystoreFileError> {
        let io = |source| KeystoreFileError::Io { file: path.to_owned(), source };
        let truncated = |offset| {
            let file = path.to_owned();
            KeystoreFileError::Truncated { file, offset, advice: RECOVERY_ADVICE }
        };
        let mut file = BufReader::with_capacity(256 * 1024, file);
        let mut read_more = |bytes: &mut Vec<u8>, count: usize| {
            let begin = bytes.len();
            bytes.resize(begin + count, 0);
            file.read_exact(&mut bytes[begin..]).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => truncated(size),
                _ => io(error),
            })
        };

        // Check the magic before the length, so that a short file of another type is not reported
        // as a truncated backup.
        let mut head = Vec::new();
        read_more(&mut head, FIXED_HEADER_BYTES.min(size as usize))?;
        if !head.starts_with(MAGIC) {
            let what = "is not a backup: `store backup` did not write it";
            return Err(KeystoreFileError::Foreign { file: path.to_owned(), what });
        }
        if head.len() < FIXED_HEADER_BYTES {
            return Err(truncated(size));
        }
        let version = (&head[8..]).get_u32_le();
        let length = (&head[12..]).get_u32_le() as usize;
        if length > MAX_TEXT_BYTES {
            return Err(damaged(path, 0, "its header has an invalid length"));
        }

        // Verify the checksum before the version, so that a corrupt version field is reported as
        // damage.
        read_more(&mut head, length + 4)?;
        let (covered, mut crc) = head.split_at(FIXED_HEADER_BYTES + length);
        if crc.get_u32_le() != crc32c::crc32c(covered) {
            return Err(damaged(path, 0, "the checksum of its header does not match"));
        }
        if version != VERSION {
            let file = path.to_owned();
            return Err(KeystoreFileError::NewerVersion { file, version, known: VERSION });
        }
        let about = serde_json::from_slice(&head[FIXED_HEADER_BYTES..FIXED_HEADER_BYTES + length])
            .map_err(|_| damaged(path, 0, "its header cannot be decoded"))?;
        Ok(BackupReader { about, rest: file, header_bytes: head.len() as u64, size })
    }

    /// Loads and verifies the embedded keystore-file. `path` is used only in error messages.
    pub fn read(self, path: &Path) -> Result<Backup, KeystoreFileError> {
        let BackupReader { about, rest, header_bytes, size } = self;
        let read = keystore_file::read_from(path, rest, size - header_bytes);
        let (keystore, meta) = read.map_err(|error| to_backup_error(error, header_bytes))?;
        // The header's item count includes hidden items, such as scripts and subscriptions.
        let items = keystore.position().sum.items;
        if (about.index, about.term, about.items) != (meta.index, meta.term, items) {
            return Err(damaged(path, 0, "its header does not match its contents"));
        }
        let about = BackupMeta { hidden_items: items - keystore.len(), ..about };
        Ok(Backup { about, keystore, meta })
    }

    /// Reads only the cluster's settings, like [`keystore_file::read_settings`].
    pub fn read_settings(self, path: &Path) -> Result<Arc<ClusterSettings>, KeystoreFileError> {
        let read = keystore_file::read_settings(path, self.rest, self.size - self.header_bytes);
        read.map_err(|error| to_backup_error(error, self.header_bytes))
    }

    /// Visits the backup's items a few groups at a time, like [`keystore_file::read_in_parts`].
    pub fn read_in_parts(
        self,
        path: &Path,
        visit: &mut dyn FnMut(&Keystore),
    ) -> Result<(), KeystoreFileError> {
        let read =
            keystore_file::read_in_parts(path, self.rest, self.size - self.header_bytes, visit);
        read.map(drop).map_err(|error| to_backup_error(error, self.header_bytes))
    }
}

/// Converts an error of the embedded keystore-file, which starts at byte `by`, into an error of the
/// backup by adjusting its offset and advice.
pub fn to_backup_error(mut error: KeystoreFileError, by: u64) -> KeystoreFileError {
    match &mut error {
        KeystoreFileError::Damaged { offset, advice, .. }
        | KeystoreFileError::Truncated { offset, advice, .. } => {
            *offset += by;
            *advice = RECOVERY_ADVICE;
        }
        KeystoreFileError::Foreign { file, .. } => {
            let what = "no keystore-file begins here";
            return damaged(file, by, what);
        }
        KeystoreFileError::Io { .. } | KeystoreFileError::NewerVersion { .. } => {}
    }
    error
}

fn damaged(file: &Path, offset: u64, what: &'static str) -> KeystoreFileError {
    KeystoreFileError::Damaged { file: file.to_owned(), offset, what, advice: RECOVERY_ADVICE }
}
