//! Returns finished batches from a node's main loop to its worker threads, many at a time.
//!
//! Waking a task on another thread takes a lock and often a system call, and the loop limits how
//! many cores a node can use. The loop therefore only appends a batch to a queue, and wakes the
//! queue's task only if the queue was empty. That task passes each batch to its origin, which
//! usually writes the replies without waking the connection's task.

use std::sync::{Arc, Mutex};

use base::os::sync::locked;
use model::request::poll::KeysReply;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::batch::{Batch, BatchOrigin, FinishedBatch, LogPosition, Service};

/// The finished batches that wait for a worker, in the order in which they finished.
#[derive(Default)]
pub(super) struct ReturnQueue {
    batches: Mutex<Vec<(Arc<dyn BatchOrigin>, FinishedBatch)>>,
    is_filled: Notify,
}

impl ReturnQueue {
    /// Creates a queue, and spawns the task that empties it for as long as `workers` run.
    pub(super) fn start(workers: &Handle) -> Arc<Self> {
        let queue = Arc::new(ReturnQueue::default());
        workers.spawn(Arc::clone(&queue).deliver());
        queue
    }

    /// Returns a service that passes batches to `service`, and has them return through this queue.
    pub(super) fn serve(self: Arc<Self>, service: Arc<dyn Service>) -> Arc<dyn Service> {
        Arc::new(QueuedService { service, queue: self })
    }

    async fn deliver(self: Arc<Self>) {
        let mut taken = Vec::new();
        loop {
            self.is_filled.notified().await;
            std::mem::swap(&mut *locked(&self.batches), &mut taken);
            // Do not yield while holding batches. If the task were cancelled then, they would never
            // reach their origins.
            for (origin, finished) in taken.drain(..) {
                origin.finish(finished);
            }
            tokio::task::yield_now().await;
        }
    }
}

struct QueuedService {
    service: Arc<dyn Service>,
    queue: Arc<ReturnQueue>,
}

impl Service for QueuedService {
    fn call(&self, mut batch: Box<Batch>) {
        batch.wrap_origin(|origin| {
            Arc::new(QueuedOrigin { origin, queue: Arc::clone(&self.queue) })
        });
        self.service.call(batch);
    }
}

struct QueuedOrigin {
    origin: Arc<dyn BatchOrigin>,
    queue: Arc<ReturnQueue>,
}

impl BatchOrigin for QueuedOrigin {
    fn finish(&self, finished: FinishedBatch) {
        let mut batches = locked(&self.queue.batches);
        let was_empty = batches.is_empty();
        batches.push((Arc::clone(&self.origin), finished));
        drop(batches);
        if was_empty {
            self.queue.is_filled.notify_one();
        }
    }

    fn take_receipt(&self, receipt: &KeysReply) -> bool {
        self.origin.take_receipt(receipt)
    }

    fn take_position(&self, place: LogPosition) {
        self.origin.take_position(place);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread::{self, ThreadId};

    use bytes::BytesMut;
    use model::request::Request;
    use tokio::runtime::Builder;

    use super::*;

    /// Finishes the batches that have an even number of requests, and drops the others.
    struct Alternating;

    impl Service for Alternating {
        fn call(&self, batch: Box<Batch>) {
            if batch.requests.len().is_multiple_of(2) {
                batch.finish();
            }
        }
    }

    impl BatchOrigin for mpsc::Sender<(FinishedBatch, ThreadId)> {
        fn finish(&self, finished: FinishedBatch) {
            self.send((finished, thread::current().id())).unwrap();
        }
    }

    #[test]
    fn finished_and_dropped_batches_return_in_order_on_a_worker() {
        let workers = Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let service = ReturnQueue::start(workers.handle()).serve(Arc::new(Alternating));
        let (origin, returned) = mpsc::channel();
        for count in 0..200 {
            let requests = vec![Request::Version; count];
            service.call(Batch::new(requests, BytesMut::new(), 0, Arc::new(origin.clone())));
        }
        for count in 0..200 {
            let (finished, thread) = returned.recv().unwrap();
            assert_eq!((finished.requests.len(), finished.complete), (count, count % 2 == 0));
            assert_ne!(thread, thread::current().id());
        }
    }
}
