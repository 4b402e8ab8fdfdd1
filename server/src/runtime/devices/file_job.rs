//! Rare work on files, which the loop starts and later asks about, without waiting for the disk.

use std::thread::{Builder, JoinHandle};

/// At most one thread. Dropping this waits for it, so it ends before the server gives up its folder.
#[derive(Default)]
pub(super) struct FileJob<T>(Option<JoinHandle<T>>);

impl<T: Send + 'static> FileJob<T> {
    /// Starts `work`, unless earlier work has not been [polled](FileJob::poll) to its end, or the system
    /// has no thread. Returns whether it has started.
    pub(super) fn start(&mut self, work: impl FnOnce() -> T + Send + 'static) -> bool {
        if self.0.is_some() {
            return false;
        }
        self.0 = Builder::new().name("file-job".to_owned()).spawn(work).ok();
        self.0.is_some()
    }

    /// The result, once the work has ended.
    pub(super) fn poll(&mut self) -> Option<T> {
        self.0.take_if(|thread| thread.is_finished())?.join().ok()
    }
}

impl<T> Drop for FileJob<T> {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            let _ = thread.join();
        }
    }
}
