//! The one reply that is too long for a batch: an RDB file.

use std::fmt::Debug;

use bytes::Bytes;
use tokio::sync::mpsc::Receiver;

use crate::protocol::RdbFraming;

/// Answers `SYNC`.
pub trait RdbSource: Debug + Send + Sync {
    /// The reply in pieces: a framed file, or an error. It ends early if the file cannot be
    /// completed. This must not block.
    fn reply(&self, framing: RdbFraming) -> Receiver<Bytes>;
}
