//! Backups: the whole keystore as of one index, in one file.
//!
//! [`write_to`] writes one from a frozen keystore, [`read()`] loads one, and [`about`] reads only its
//! head.
//!
//! # Format, version 1
//!
//! Integers are little-endian.
//!
//! ```text
//! file      header, then a whole keystore-file (see keystore_file)
//! header    0   8  "STOREBAK"
//!           8   4  version (1)
//!           12  4  length of the text
//!           16  .  text: what the backup is of, as JSON
//!           .   4  CRC32C of everything before
//! text      {"cluster", "server", "id", "index", "term", "clock_ms",
//!           "items", "hidden_items", "memory_bytes", "taken_ms", "program"}
//! ```
//! The keystore-file has a checksum for each block, and a footer with a digest of the whole. So a
//! backup that was cut or changed is never loaded. It contains the membership of its cluster, which
//! a restore replaces.

use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use bytes::{Buf, BufMut};
use cluster::ids::{ClusterId, ServerId};
use serde::{Deserialize, Serialize};
use state::keystore::{Frozen, Keystore};

use crate::files::{File, write_directly};
use crate::keystore_file::{
    self, CHECKPOINT_BYTES_PER_SECOND, CheckpointMeta, KeystoreFileError, WriteError,
};

const MAGIC: &[u8; 8] = b"STOREBAK";
const VERSION: u32 = 1;

/// Magic, version, length of the text.
const HEAD_BYTES: usize = 16;

/// Longest accepted text.
const MAX_TEXT_BYTES: usize = 64 * 1024;

const WAY_OUT: &str = "use another copy of it, or take a new backup";

/// The origin of a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupMeta {
    /// The cluster.
    pub cluster: Option<ClusterId>,
    /// The server that it was taken from, e.g. `srv-2`.
    pub server: String,
    /// That server's id.
    pub id: Option<ServerId>,
    /// Index of the last entry that it contains.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// The cluster's time at that entry, unix milliseconds.
    pub clock_ms: u64,
    /// All items in it. People are told [`BackupMeta::visible_items`].
    pub items: u64,
    /// Those that hold scripts, subscriptions and unacknowledged pops. Heads before format 5 lack it.
    #[serde(default)]
    pub hidden_items: u64,
    /// The memory of the items in bytes.
    pub memory_bytes: u64,
    /// When it was taken, unix milliseconds.
    pub taken_ms: u64,
    /// Version of the program that wrote it.
    pub program: String,
}

impl BackupMeta {
    /// Describes `frozen` as of `meta`, taken at `taken_ms`. The keystore must be settled, because
    /// the file has only visible items.
    pub fn new(frozen: &Frozen, meta: &CheckpointMeta, taken_ms: u64) -> Self {
        debug_assert!(frozen.is_settled(), "items are counted that are gone");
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

    /// The number of the clients' items.
    pub fn visible_items(&self) -> u64 {
        self.items.saturating_sub(self.hidden_items)
    }

    /// The approximate length of the file, for a progress bar.
    pub fn expected_bytes(&self) -> u64 {
        self.memory_bytes.saturating_sub(self.items * 48) + 4096
    }
}

/// A backup, in memory.
#[derive(Debug)]
pub struct Backup {
    /// Its origin.
    pub about: BackupMeta,
    /// The restored keystore.
    pub keystore: Keystore,
    /// The position, and the membership of the original cluster.
    pub meta: CheckpointMeta,
}

/// Writes a backup of `frozen` to `out`, and returns `out`.
///
/// # Errors
/// [`WriteError`].
pub fn write_to<W: Write>(
    mut out: W,
    frozen: &Frozen,
    meta: &CheckpointMeta,
    about: &BackupMeta,
) -> Result<W, WriteError> {
    out.write_all(&head(about)?)?;
    keystore_file::write_to(out, &frozen.clone().without_history(), meta).map(|(out, _)| out)
}

/// Writes a backup to the empty `file` at the pace of a checkpoint, beside the work for clients.
/// The caller makes it durable.
pub fn write_beside_log(
    file: &File,
    frozen: Frozen,
    meta: &CheckpointMeta,
    about: &BackupMeta,
) -> Result<(), WriteError> {
    let head = head(about)?;
    write_directly(file, |out| {
        out.write_all(&head)?;
        let mut pace = keystore_file::at_rate(CHECKPOINT_BYTES_PER_SECOND);
        keystore_file::write_beside_log(out, frozen.without_history(), meta, &mut pace).map(drop)
    })
}

fn head(about: &BackupMeta) -> io::Result<Vec<u8>> {
    let text = serde_json::to_vec(about)?;
    let mut head = Vec::with_capacity(HEAD_BYTES + text.len() + 4);
    head.put_slice(MAGIC);
    head.put_u32_le(VERSION);
    head.put_u32_le(text.len() as u32);
    head.put_slice(&text);
    head.put_u32_le(crc32c::crc32c(&head));
    Ok(head)
}

/// Reads and checks the whole backup at `path`.
///
/// # Errors
/// [`KeystoreFileError`]. Nothing of a damaged backup is returned.
pub fn read(path: &Path) -> Result<Backup, KeystoreFileError> {
    Opened::open(path)?.read(path)
}

/// The origin of the backup at `path`. Does not read its contents.
///
/// # Errors
/// As [`read`].
pub fn about(path: &Path) -> Result<BackupMeta, KeystoreFileError> {
    Opened::open(path).map(|opened| opened.about)
}

/// A backup whose head was read.
pub struct Opened<R> {
    /// Its origin.
    pub about: BackupMeta,
    /// The keystore-file in it.
    pub rest: BufReader<R>,
    /// The offset of the keystore-file.
    pub head_bytes: u64,
    /// The size of the whole file.
    pub size: u64,
}

impl Opened<File> {
    /// Reads the head of the backup at `path`.
    pub fn open(path: &Path) -> Result<Self, KeystoreFileError> {
        let io = |source| KeystoreFileError::Io { file: path.to_owned(), source };
        let file = File::open(path).map_err(io)?;
        let size = file.len().map_err(io)?;
        Self::new(path, file, size)
    }
}

impl<R: Read> Opened<R> {
    /// Opens a backup of `size` bytes. `path` is only for error messages, here and below.
    pub fn new(path: &Path, file: R, size: u64) -> Result<Self, KeystoreFileError> {
        let io = |source| KeystoreFileError::Io { file: path.to_owned(), source };
        let truncated = |offset| {
            let file = path.to_owned();
            KeystoreFileError::Truncated { file, offset, way_out: WAY_OUT }
        };
        let mut file = BufReader::with_capacity(256 * 1024, file);
        let mut take = |bytes: &mut Vec<u8>, count: usize| {
            let begin = bytes.len();
            bytes.resize(begin + count, 0);
            file.read_exact(&mut bytes[begin..]).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => truncated(size),
                _ => io(error),
            })
        };
        let mut head = Vec::new();
        take(&mut head, HEAD_BYTES.min(size as usize))?;
        if !head.starts_with(MAGIC) {
            let what = "is not a backup: `store backup` did not write it";
            return Err(KeystoreFileError::Foreign { file: path.to_owned(), what });
        }
        if head.len() < HEAD_BYTES {
            return Err(truncated(size));
        }
        let (version, length) = ((&head[8..]).get_u32_le(), (&head[12..]).get_u32_le() as usize);
        if length > MAX_TEXT_BYTES {
            return Err(damaged(path, 0, "the length of its head cannot be"));
        }
        take(&mut head, length + 4)?;
        let (covered, mut crc) = head.split_at(HEAD_BYTES + length);
        if crc.get_u32_le() != crc32c::crc32c(covered) {
            return Err(damaged(path, 0, "the checksum of its head does not match"));
        }
        if version != VERSION {
            let file = path.to_owned();
            return Err(KeystoreFileError::NewerVersion { file, version, known: VERSION });
        }
        let about = serde_json::from_slice(&head[HEAD_BYTES..HEAD_BYTES + length])
            .map_err(|_| damaged(path, 0, "its head describes nothing"))?;
        Ok(Opened { about, rest: file, head_bytes: head.len() as u64, size })
    }

    /// Reads and checks the rest.
    pub fn read(self, path: &Path) -> Result<Backup, KeystoreFileError> {
        let Opened { about, rest, head_bytes, size } = self;
        let read = keystore_file::read_from(path, rest, size - head_bytes);
        let (keystore, meta) = read.map_err(|error| shifted(error, head_bytes))?;
        // The head counts scripts and subscriptions, too.
        let items = keystore.position().sum.items;
        if (about.index, about.term, about.items) != (meta.index, meta.term, items) {
            return Err(damaged(path, 0, "its head describes other contents"));
        }
        let about = BackupMeta { hidden_items: items - keystore.len(), ..about };
        Ok(Backup { about, keystore, meta })
    }

    /// Like [`keystore_file::read_in_parts`].
    pub fn read_in_parts(
        self,
        path: &Path,
        visit: &mut dyn FnMut(&Keystore),
    ) -> Result<(), KeystoreFileError> {
        let read =
            keystore_file::read_in_parts(path, self.rest, self.size - self.head_bytes, visit);
        read.map(drop).map_err(|error| shifted(error, self.head_bytes))
    }
}

/// Corrects the offset in an error of the keystore-file, which begins at byte `by` of the backup.
pub fn shifted(mut error: KeystoreFileError, by: u64) -> KeystoreFileError {
    match &mut error {
        KeystoreFileError::Damaged { offset, way_out, .. }
        | KeystoreFileError::Truncated { offset, way_out, .. } => {
            *offset += by;
            *way_out = WAY_OUT;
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
    KeystoreFileError::Damaged { file: file.to_owned(), offset, what, way_out: WAY_OUT }
}
