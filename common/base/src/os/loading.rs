//! Whether this process loads data that no other host has. Readiness probes must fail meanwhile.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_LOADING: AtomicBool = AtomicBool::new(false);

/// The process loads until this is dropped.
#[derive(Debug)]
pub struct Loading(());

impl Loading {
    /// Notes that a load begins.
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

/// Whether this process is loading data.
#[must_use]
pub fn is_loading() -> bool {
    IS_LOADING.load(Ordering::Relaxed)
}
