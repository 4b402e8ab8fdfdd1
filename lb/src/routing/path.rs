//! Whether a batch needs the router.

use frontend::Batch;
use model::request::{Kind, Request};

/// Where a batch goes from the client port.
pub enum Path<S> {
    /// To this server, which is in the same process and the only member of its cluster. What it does not
    /// execute [comes again](Batch::is_direct), and then goes to the router.
    Direct(S, Batch),
    /// To the router.
    Routed(Batch),
    /// Back to its connection, which sends it again after the batch that it follows.
    Back,
}

impl<S> Path<S> {
    /// Chooses the path of a batch.
    #[inline]
    pub fn of(mut batch: Batch, lone_server: Option<S>) -> Self {
        // The router keeps polls, as they outlast a restart of the server.
        let needs_router = |it: &Request| it.kind() == Kind::Cluster || it.poll().is_some();
        if let Some(server) = lone_server
            && !batch.is_halved()
            && !batch.requests.iter().any(needs_router)
            && batch.requests.iter().any(|it| it.kind() != Kind::Local)
        {
            batch.is_direct = true;
            return Path::Direct(server, batch);
        }
        // The router could repeat it before the batch that it follows.
        if batch.follows.is_some() {
            batch.give_back();
            return Path::Back;
        }
        Path::Routed(batch)
    }
}
