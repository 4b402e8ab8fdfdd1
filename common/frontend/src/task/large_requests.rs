//! Makes large requests and replies take turns. A burst of large requests is then neither refused
//! nor able to exhaust memory, and a burst of large replies does not delay other clients.
//!
//! For example, if 500 clients each send a 1 MiB value at the same time:
//!
//! | requests | state | limited by |
//! | --- | --- | --- |
//! | 256 | are read | [`PortOptions::max_buffer_bytes`](crate::PortOptions::max_buffer_bytes) |
//! | 3 of those | are with the service | [`MAX_LARGE_IN_FLIGHT_BYTES`] |
//! | the others | wait in the sockets, which blocks their clients | |
//!
//! Each reply frees capacity for the next request, in order of arrival.
//!
//! Likewise, if 500 clients each ask for such a value, [`WRITERS`] of them are sent a part of it.
//! The thread then handles other work before the next clients get a part.

use std::sync::Arc;

use model::limits::{
    DEFAULT_MAX_CONNECTIONS, MAX_LANE_QUEUE_BYTES, MAX_LARGE_IN_FLIGHT_BYTES, MAX_SMALL_BATCH_BYTES,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of bytes that one semaphore permit represents.
const PERMIT_BYTES: u64 = 1024;

/// The number of clients that are sent a part of a large reply before the thread yields to other
/// work. That takes less than a millisecond.
const WRITERS: u64 = 4;

// Ensure that a load balancer can queue the simultaneous requests of all its clients for one
// server.
const _: () = assert!(
    MAX_LARGE_IN_FLIGHT_BYTES + DEFAULT_MAX_CONNECTIONS * MAX_SMALL_BATCH_BYTES
        <= MAX_LANE_QUEUE_BYTES
);

/// The budgets for the large requests and replies of a port.
pub(crate) struct LargeRequests {
    /// The budget for reading requests.
    reading: Budget,
    /// The budget for requests that are with the service.
    in_flight: Budget,
    /// The budget for writing replies.
    writing: Budget,
}

/// A share of a budget, which is returned on drop.
pub(super) type Permit = OwnedSemaphorePermit;

struct Budget {
    free: Arc<Semaphore>,
    permits: u32,
}

impl Budget {
    fn new(bytes: u64) -> Self {
        let permits = u32::try_from(bytes / PERMIT_BYTES).unwrap_or(u32::MAX).max(1);
        Budget { free: Arc::new(Semaphore::new(permits as usize)), permits }
    }

    /// Waits for a permit. A request that is larger than the budget takes all of it.
    fn permit(&self, bytes: usize) -> impl Future<Output = Option<Permit>> + use<> {
        let permits = (bytes as u64).div_ceil(PERMIT_BYTES).min(self.permits.into()) as u32;
        let permit = Arc::clone(&self.free).acquire_many_owned(permits);
        // Acquiring fails only if the semaphore is closed, which never happens.
        async { permit.await.ok() }
    }
}

impl LargeRequests {
    /// Creates the budgets, allowing `max_buffer_bytes` of requests to be read at once.
    pub(crate) fn new(max_buffer_bytes: u64) -> Self {
        LargeRequests {
            reading: Budget::new(max_buffer_bytes),
            in_flight: Budget::new(MAX_LARGE_IN_FLIGHT_BYTES as u64),
            writing: Budget::new(WRITERS * PERMIT_BYTES),
        }
    }

    /// Waits until a part of a large reply may be written. The caller must hold the permit until it
    /// has yielded to other tasks.
    pub(super) fn acquire_write(&self) -> impl Future<Output = Option<Permit>> + use<> {
        self.writing.permit(1)
    }

    /// Waits until there is capacity to read a request of this size.
    pub(super) fn acquire_read(
        &self,
        bytes: usize,
    ) -> impl Future<Output = Option<Permit>> + use<> {
        self.reading.permit(bytes)
    }

    /// Returns whether any request is waiting for a permit to be read.
    pub(super) fn has_waiting_readers(&self) -> bool {
        // The first waiter absorbs all permits that become free, so none are available while anyone
        // waits.
        self.reading.free.available_permits() == 0
    }

    /// Waits until a batch of this size may be passed to the service.
    pub(super) fn acquire_call(
        &self,
        bytes: usize,
    ) -> impl Future<Output = Option<Permit>> + use<> {
        self.in_flight.permit(bytes)
    }
}
