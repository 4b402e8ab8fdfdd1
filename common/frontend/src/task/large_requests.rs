//! Large requests and answers take turns. So a crowd of requests is neither refused, nor does it fill
//! the memory, and other clients need not wait for a crowd of answers.
//!
//! An example: 500 clients send a value of 1 MiB each, all at once.
//!
//! | of these | happens | the limit |
//! | --- | --- | --- |
//! | 256 | are read | [`PortOptions::max_buffer_bytes`](crate::PortOptions::max_buffer_bytes) |
//! | 3 of them | are with the service | [`MAX_LARGE_BYTES`] |
//! | the others | wait in the sockets, and their clients with them | |
//!
//! Each answer makes room for the next request, in order of arrival.
//!
//! The same for 500 clients that ask for such a value each: [`WRITERS`] of them are sent a part of it.
//! Then this thread looks for other work, and the next ones get a part.

use std::sync::Arc;

use model::limits::{DEFAULT_MAX_CONNECTIONS, MAX_LANE_QUEUE_BYTES, MAX_LARGE_BYTES, SMALL_BYTES};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The bytes that one unit of a semaphore stands for.
const PERMIT_BYTES: u64 = 1024;

/// Clients that are sent parts of large answers before it is the turn of all other work. That takes
/// less than a millisecond.
const WRITERS: u64 = 4;

// A load balancer can send what all of its clients ask for at once to one server.
const _: () =
    assert!(MAX_LARGE_BYTES + DEFAULT_MAX_CONNECTIONS * SMALL_BYTES <= MAX_LANE_QUEUE_BYTES);

/// The budgets for the large requests and answers of a port.
pub(crate) struct LargeRequests {
    /// For reading them.
    reading: Budget,
    /// For giving them to the service.
    under_way: Budget,
    /// For writing answers.
    writing: Budget,
}

/// A share of a budget, which returns there when it is dropped.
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
        // It fails only if the semaphore is closed, and nobody does that.
        async { permit.await.ok() }
    }
}

impl LargeRequests {
    /// Room for reading `max_buffer_bytes` of requests.
    pub(crate) fn new(max_buffer_bytes: u64) -> Self {
        LargeRequests {
            reading: Budget::new(max_buffer_bytes),
            under_way: Budget::new(MAX_LARGE_BYTES as u64),
            writing: Budget::new(WRITERS * PERMIT_BYTES),
        }
    }

    /// Waits until a part of a large answer may be written. The permit must be kept until other work
    /// had its turn.
    pub(super) fn to_write(&self) -> impl Future<Output = Option<Permit>> + use<> {
        self.writing.permit(1)
    }

    /// Waits until there is room to read a request of this size.
    pub(super) fn to_read(&self, bytes: usize) -> impl Future<Output = Option<Permit>> + use<> {
        self.reading.permit(bytes)
    }

    /// Whether a request waits to be read.
    pub(super) fn has_waiting_readers(&self) -> bool {
        // The first one in the queue takes whatever becomes free.
        self.reading.free.available_permits() == 0
    }

    /// Waits until the service may have a batch of this size.
    pub(super) fn to_call(&self, bytes: usize) -> impl Future<Output = Option<Permit>> + use<> {
        self.under_way.permit(bytes)
    }
}
