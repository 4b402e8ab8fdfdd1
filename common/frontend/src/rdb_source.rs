//! The one reply that is too long for a batch: an RDB file.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use protocol::RdbRequest;
use tokio::sync::mpsc::Receiver;

/// Answers `SYNC`.
#[derive(Clone)]
pub struct RdbSource(Arc<dyn Fn(RdbRequest) -> Receiver<Bytes> + Send + Sync>);

impl RdbSource {
    /// `reply` returns the reply in pieces: a framed file, or an error. The pieces end early if the
    /// file cannot be completed. It must not block.
    pub fn new(reply: impl Fn(RdbRequest) -> Receiver<Bytes> + Send + Sync + 'static) -> Self {
        RdbSource(Arc::new(reply))
    }

    pub(crate) fn reply(&self, request: RdbRequest) -> Receiver<Bytes> {
        (self.0)(request)
    }
}

impl fmt::Debug for RdbSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RdbSource")
    }
}
