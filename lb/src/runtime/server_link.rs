//! The router's end of a link to a server. If the server runs in this process, requests
//! [bypass](frontend::Direct) the link.

use std::sync::{Arc, Weak};

use bytes::BytesMut;
use cluster::control::Party;
use cluster::forward::{ForwardReply, PendingBatch};
use cluster::ids::FolderId;
use frontend::{Batch, BatchOrigin, Direct, FinishedBatch};
use model::request::WriteIds;
use model::request::poll::KeysReply;
use protocol::Replies;
use transport::{Lane, Link, SendError};

use super::client_port::ClientPort;
use crate::cluster::registry::LinkId;
use crate::routing::{Job, Wire};

pub(crate) struct ServerLink {
    id: LinkId,
    link: Link,
    /// The direct channel to this process's own server, if there is one, and the directory id of
    /// the server at the other end of the link.
    direct: Option<(Arc<Direct>, FolderId)>,
    port: Weak<ClientPort>,
}

impl ServerLink {
    pub(super) fn new(id: LinkId, link: &Link, from: &Party, port: &Arc<ClientPort>) -> Self {
        let folder = match from {
            Party::Member { folder, .. } | Party::Fresh { folder } => Some(*folder),
            Party::LoadBalancer { .. } | Party::Operator { .. } => None,
        };
        let direct = port.direct.clone().zip(folder);
        ServerLink { id, link: link.clone(), direct, port: Arc::downgrade(port) }
    }
}

impl Wire for ServerLink {
    fn send(&self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), SendError> {
        self.link.send_with(Lane::Request, encode)
    }

    fn send_long(&self, frame: Replies) -> Result<(), SendError> {
        self.link.send_long(Lane::Request, frame)
    }

    fn send_unreliably(&self, encode: impl Fn(&mut BytesMut)) -> Result<(), SendError> {
        self.link.send_unreliably(Lane::Urgent, encode)
    }

    fn repeat(&self, frame: &[u8]) {
        // Nothing else uses this lane toward a server, so the send fails only if the link has
        // failed.
        let _ = self.link.send(Lane::Large, frame);
    }

    #[inline]
    fn send_directly(&self, number: u64, ids: WriteIds, job: &Job) -> bool {
        let Some((direct, folder)) = &self.direct else { return false };
        let Some(server) = direct.server().filter(|it| it.dir_id() == *folder) else {
            return false;
        };
        let origin = Arc::new(DirectOrigin { link: self.id, number, port: self.port.clone() });
        let mut batch = Batch::new(job.slice().to_vec(), BytesMut::new(), job.bytes(), origin);
        batch.layout_version = job.layout_version();
        server.forward(number, ids, batch);
        true
    }
}

/// Delivers the replies of the in-process server to the router.
struct DirectOrigin {
    link: LinkId,
    number: u64,
    port: Weak<ClientPort>,
}

impl BatchOrigin for DirectOrigin {
    fn finish(&self, finished: FinishedBatch) {
        // If the batch was dropped, either a rejection arrives over the link or the link closes.
        if finished.complete
            && let Some(port) = self.port.upgrade()
        {
            let answer = finished.into_forward_reply();
            port.with_router(|_, router| {
                router.handle_direct_reply(self.link, self.number, answer);
            });
        }
    }

    fn take_receipt(&self, receipt: &KeysReply) -> bool {
        let Some(port) = self.port.upgrade() else { return false };
        let reply = ForwardReply::Receipt(receipt.clone().into());
        port.with_router(|now, router| router.handle_reply(now, self.link, self.number, reply));
        true
    }
}
