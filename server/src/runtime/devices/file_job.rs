//! Runs infrequent file operations in the background, so that the event loop can poll for the
//! result instead of waiting for the disk.

use std::thread::{Builder, JoinHandle};

/// Runs at most one job at a time. Dropping this joins the job's thread, so that it finishes before
/// the server releases its directory.
#[derive(Default)]
pub(super) struct FileJob<T>(Option<JoinHandle<T>>);

impl<T: Send + 'static> FileJob<T> {
    /// Starts `work` and returns `true`, unless the result of the previous job has not been
    /// [polled](FileJob::poll) yet or a thread cannot be spawned.
    pub(super) fn start(&mut self, work: impl FnOnce() -> T + Send + 'static) -> bool {
        if self.0.is_some() {
            return false;
        }
        self.0 = Builder::new().name("file-job".to_owned()).spawn(work).ok();
        self.0.is_some()
    }

    /// Returns the result if the job has finished.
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
