//! The messages between an operator's command and a server during a backup.
//!
//! The command sends JSON on [`Lane::Control`](crate::Lane::Control). The server sends both data
//! and messages on [`Lane::Bulk`](crate::Lane::Bulk), so that they stay in order, and the first
//! byte of each frame distinguishes them. The server sends only as many bytes as the command has
//! granted, so a slow operator delays only its own backup.

use model::rdb::Format;
use serde::{Deserialize, Serialize};

/// The first byte of a frame that contains backup data.
pub const DATA: u8 = b'D';
/// The first byte of a frame that contains a [`ToOperator`] as JSON.
pub const MESSAGE: u8 = b'M';

/// The number of backup bytes in one frame.
pub const CHUNK_BYTES: usize = 256 * 1024;

/// The maximum number of bytes in flight.
pub const WINDOW_BYTES: usize = 4 * 1024 * 1024;

/// The kind of file to fetch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FetchKind {
    /// A backup in the store's own format.
    Backup,
    /// An RDB file. If no format is given, the cluster's settings determine it.
    Rdb(Option<Format>),
    /// An RDB file that contains the function libraries but no keys.
    Functions,
}

/// The properties of an RDB file that are known before it is sent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RdbInfo {
    /// The number of keys in the file.
    pub keys: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// A human-readable description of the servers that can load the file.
    pub readers: String,
}

/// A message from the operator's command to the server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "operation")]
pub enum ToMember {
    /// Requests a backup in the store's own format.
    Backup {
        /// The number of bytes that the server may send initially.
        room: u64,
    },
    /// Requests an RDB file.
    Rdb {
        /// The number of bytes that the server may send initially.
        room: u64,
        /// The name of a [`Format`], or `None` to use the cluster's settings.
        format: Option<String>,
    },
    /// Requests an RDB file with only the functions.
    Functions {
        /// The number of bytes that the server may send initially.
        room: u64,
    },
    /// Allows the server to send more data.
    More {
        /// The number of additional bytes that the server may send.
        bytes: u64,
    },
}

/// A message from the server to the operator's command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "operation")]
pub enum ToOperator<About> {
    /// The server is still computing the size of the RDB file.
    Measuring,
    /// The backup's data follows this message.
    Begins {
        /// The backup's header, which describes its origin.
        about: About,
        /// The details of the RDB file, if the backup is one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rdb: Option<RdbInfo>,
    },
    /// The backup is complete.
    Done {
        /// The total size of the backup in bytes.
        bytes: u64,
        /// The CRC32C of the entire backup.
        crc32c: u32,
    },
    /// The server refuses to send a backup.
    Refused {
        /// The reason, with advice for the operator.
        why: String,
        /// Whether the refusal is temporary, so that the command may retry shortly.
        again: bool,
    },
}
