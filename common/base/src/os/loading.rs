//! Tracks whether this process is loading data that no other host has. Readiness probes must fail
//! during such a load.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_LOADING: AtomicBool = AtomicBool::new(false);

/// A guard that marks the process as loading until it is dropped.
#[derive(Debug)]
pub struct Loading(());

impl Loading {
    /// Marks the process as loading.
    #[must_use]
    pub fn begin() -> Self {
        IS_LOADING.store(true, Ordering::Relaxed);
        Loading(())
    }
}

impl Drop for Loading {
    fn drop(&mut self) {
        IS_LOADING.store(false, Ordering::Relaxed);
    }
}

/// Returns whether this process is loading data.
#[must_use]
pub fn is_loading() -> bool {
    IS_LOADING.load(Ordering::Relaxed)
}
