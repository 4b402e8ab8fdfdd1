//! Decides whether a batch must go through the router.

use frontend::Batch;
use model::request::{Request, RequestKind};

/// The destination of a batch that arrives at the client port.
pub enum Path<S> {
    /// Send the batch to this server, which runs in the same process and is the only member of its
    /// cluster. Requests that the server does not execute are [resubmitted](Batch::is_direct) and
    /// then go to the router.
    Direct(S, Box<Batch>),
    /// Send the batch to the router.
    Routed(Box<Batch>),
    /// The batch was returned to its connection, which resubmits it once the preceding batch has
    /// finished.
    Returned,
}

impl<S> Path<S> {
    /// Chooses the path for `batch`. `lone_server` is the server in this process, if it is the only
    /// member of its cluster.
    #[inline]
    pub fn of(mut batch: Box<Batch>, lone_server: Option<S>) -> Self {
        // Polls go through the router because they must survive a restart of the server.
        let needs_router = |it: &Request| it.kind() == RequestKind::Cluster || it.poll().is_some();
        if let Some(server) = lone_server
            && !batch.is_split()
            && !batch.requests.iter().any(needs_router)
            && batch.requests.iter().any(|it| it.kind() != RequestKind::Local)
        {
            batch.is_direct = true;
            return Path::Direct(server, batch);
        }
        // This batch must run after an earlier batch of its connection. The router's retries could
        // reorder the two, so return the batch to its connection.
        if batch.follows.is_some() {
            batch.defer_all();
            return Path::Returned;
        }
        Path::Routed(batch)
    }
}
