//! The messages between an operator's command and a server during a backup.
//!
//! The operator sends JSON on [`Lane::Control`](crate::Lane::Control). The server answers on
//! [`Lane::Bulk`](crate::Lane::Bulk), so data and messages stay in order. The first byte of a
//! frame says which of the two it is. The server sends only as many bytes as the operator has asked
//! for. So a slow operator delays only its own backup.

use model::rdb::Format;
use serde::{Deserialize, Serialize};

/// A frame of data.
pub const DATA: u8 = b'D';
/// A frame of JSON, a [`ToOperator`].
pub const MESSAGE: u8 = b'M';

/// Bytes of a backup in one frame.
pub const CHUNK_BYTES: usize = 256 * 1024;

/// Most bytes that may be under way.
pub const WINDOW_BYTES: usize = 4 * 1024 * 1024;

/// What is fetched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wanted {
    /// A backup in the store's own format.
    Backup,
    /// An RDB file. Without a format, the cluster's settings decide.
    Rdb(Option<Format>),
    /// An RDB file with the libraries of functions, and no keys.
    Functions,
}

/// What is known about an RDB file before its first byte.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AboutRdb {
    /// The number of its keys.
    pub keys: u64,
    /// Its length.
    pub bytes: u64,
    /// The servers that load it, in words.
    pub readers: String,
}

/// Messages to the server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "operation")]
pub enum ToMember {
    /// Asks for a backup. The server may send the first `room` bytes.
    Backup {
        /// In bytes.
        room: u64,
    },
    /// Asks for an RDB file instead, from format 5 on.
    Rdb {
        /// In bytes.
        room: u64,
        /// The name of a [`Format`]. `None`: as the cluster's settings say.
        format: Option<String>,
    },
    /// Asks for an RDB file with only the functions, from format 6 on.
    Functions {
        /// In bytes.
        room: u64,
    },
    /// Asks for more bytes.
    More {
        /// In bytes.
        bytes: u64,
    },
}

/// Messages from the server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "operation")]
pub enum ToOperator<About> {
    /// The server still measures the RDB file.
    Measuring,
    /// The backup begins.
    Begins {
        /// Its origin.
        about: About,
        /// Set if it is an RDB file.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rdb: Option<AboutRdb>,
    },
    /// The backup is complete.
    Done {
        /// Its length.
        bytes: u64,
        /// CRC32C of the whole backup.
        crc32c: u32,
    },
    /// There is no backup.
    Refused {
        /// The reason, and advice.
        why: String,
        /// Whether the operator may ask again in a moment.
        again: bool,
    },
}
