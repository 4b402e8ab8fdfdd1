//! The fast path from a load balancer to the server in the same process, which bypasses framing and
//! the network link.
//!
//! - If the server is the leader and only member, the load balancer's router passes the batch
//!   itself, without assigning write ids. Any request that the server does not execute returns to
//!   the router.
//! - If the server has peers, the router keeps the batch, assigns ids to its writes, and passes on
//!   a copy of the requests. If another server takes over, the router can retry a write there, and
//!   the id ensures that it takes effect only once.
//!
//! The two nodes still have a link, which carries reports and rejections.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use base::os::sync::locked;
use cluster::ids::FolderId;
use model::request::WriteIds;

use crate::batch::{Batch, Service};

/// The interface of a server to the load balancer in the same process.
pub trait DirectServer: Service {
    /// Returns the id of the server's data directory, by which the load balancer identifies the
    /// server's link.
    fn dir_id(&self) -> FolderId;

    /// Accepts a batch as attempt `number`, as if it had arrived over the link. Never blocks.
    fn forward(&self, number: u64, ids: WriteIds, batch: Box<Batch>);
}

/// The shared state through which the two nodes of one process find each other. Either node may
/// restart.
#[derive(Default)]
pub struct Direct {
    /// The random number that the load balancer sends in its hello message.
    load_balancer: AtomicU64,
    server: Mutex<Option<Arc<dyn DirectServer>>>,
    is_alone: AtomicBool,
    has_internal_port: AtomicBool,
}

impl Direct {
    /// Records the number that a starting load balancer sends in its hello message.
    pub fn set_load_balancer(&self, number: u64) {
        self.load_balancer.store(number, Relaxed);
    }

    /// Returns whether a hello message with `number` comes from the load balancer in this process.
    pub fn is_load_balancer(&self, number: u64) -> bool {
        self.load_balancer.load(Relaxed) == number
    }

    /// Sets the server once it has a link to this process's load balancer. `None` means that the
    /// server takes no more batches.
    pub fn set_server(&self, server: Option<Arc<dyn DirectServer>>) {
        let before = std::mem::replace(&mut *locked(&self.server), server);
        // Drop outside the lock: this may drop batches, whose origins may call back here.
        drop(before);
    }

    /// Returns the server if it is accepting batches.
    #[inline]
    pub fn server(&self) -> Option<Arc<dyn DirectServer>> {
        locked(&self.server).clone()
    }

    /// Records whether the server's own port is [internal](crate::SocketRules::is_internal).
    pub fn set_internal_port(&self, is_internal: bool) {
        self.has_internal_port.store(is_internal, Relaxed);
    }

    /// Returns whether the server's port is internal, in which case the load balancer advertises
    /// its own port instead.
    pub fn has_internal_port(&self) -> bool {
        self.has_internal_port.load(Relaxed)
    }

    /// Records whether the server is the leader and only member of its cluster.
    #[inline]
    pub fn set_alone(&self, is_alone: bool) {
        self.is_alone.store(is_alone, Relaxed);
    }

    /// Returns the server if it is the leader and only member of its cluster.
    #[inline]
    pub fn lone_server(&self) -> Option<Arc<dyn DirectServer>> {
        self.is_alone.load(Relaxed).then(|| self.server())?
    }
}

impl fmt::Debug for Direct {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Direct").field("is_alone", &self.is_alone).finish_non_exhaustive()
    }
}
