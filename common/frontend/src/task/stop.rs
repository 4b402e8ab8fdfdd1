//! Lets a connection's task check cheaply whether it has been told to stop.
//!
//! Polling a cancellation token takes two locks, and a task would do so for every request. The
//! token therefore wakes the task through a flag, and is polled only if that flag is set.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use tokio_util::sync::WaitForCancellationFuture;

pub(super) struct StopSignal {
    /// Whether the token is cancelled, or has to be polled to find out.
    may_have_stopped: AtomicBool,
    task: Waker,
}

impl StopSignal {
    pub(super) fn new(task: Waker) -> Arc<Self> {
        Arc::new(StopSignal { may_have_stopped: AtomicBool::new(true), task })
    }

    /// Returns whether `cancelled` has completed. If not, the task is woken once it does.
    #[inline]
    pub(super) fn is_set(
        self: &Arc<Self>,
        cancelled: Pin<&mut WaitForCancellationFuture<'_>>,
    ) -> bool {
        self.may_have_stopped.load(Ordering::Acquire) && self.poll(cancelled)
    }

    #[cold]
    fn poll(self: &Arc<Self>, cancelled: Pin<&mut WaitForCancellationFuture<'_>>) -> bool {
        // Clear the flag first, so that a cancellation during the poll sets it again.
        self.may_have_stopped.store(false, Ordering::SeqCst);
        let waker = Waker::from(Arc::clone(self));
        let is_cancelled = cancelled.poll(&mut Context::from_waker(&waker)).is_ready();
        self.may_have_stopped.fetch_or(is_cancelled, Ordering::SeqCst);
        is_cancelled
    }
}

impl Wake for StopSignal {
    fn wake(self: Arc<Self>) {
        self.may_have_stopped.store(true, Ordering::SeqCst);
        self.task.wake_by_ref();
    }
}
