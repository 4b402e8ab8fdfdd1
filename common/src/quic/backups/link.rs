//! The messages between an operator's command and a server during a backup.
//!
//! The operator sends JSON on [`Lane::Control`](crate::quic::Lane::Control). The server answers on
//! [`Lane::Bulk`](crate::quic::Lane::Bulk), so data and messages stay in order. The first byte of a
//! frame says which of the two it is. The server sends only as many bytes as the operator has asked
//! for. So a slow operator delays only its own backup.

use serde::{Deserialize, Serialize};

/// A frame of data.
pub const DATA: u8 = b'D';
/// A frame of JSON, a [`ToOperator`].
pub const MESSAGE: u8 = b'M';

/// Bytes of a backup in one frame.
pub const CHUNK_BYTES: usize = 256 * 1024;

/// Most bytes that may be under way.
pub const WINDOW_BYTES: usize = 4 * 1024 * 1024;

/// Messages to the server.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "operation")]
pub enum ToMember {
    /// Asks for a backup. The server may send the first `room` bytes.
    Backup {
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
    /// The backup begins.
    Begins {
        /// Its origin.
        about: About,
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
