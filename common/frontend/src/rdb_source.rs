//! The source of RDB files, the only replies that are too large for a batch.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use protocol::RdbRequest;
use tokio::sync::mpsc::Receiver;

/// Produces the reply to `SYNC`.
#[derive(Clone)]
pub struct RdbSource(Arc<dyn Fn(RdbRequest) -> Receiver<Bytes> + Send + Sync>);

impl RdbSource {
    /// Creates a source from `reply`, which must not block. It returns a stream of pieces that form
    /// either a framed file or an error. The stream ends early if the file cannot be completed.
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
