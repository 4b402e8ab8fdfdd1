//! Carries a client's `SHUTDOWN` request from the port to the code that stops the process.

use std::os::fd::OwnedFd;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::os::sync::locked;

/// Whether the process writes a Redis snapshot before it exits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum FinalSave {
    /// Behave as for any other stop.
    #[default]
    Usual,
    /// Always write a snapshot (`SAVE`).
    Always,
    /// Never write a snapshot (`NOSAVE`).
    Never,
}

static REQUESTS: Mutex<Vec<(FinalSave, Option<OwnedFd>)>> = Mutex::new(Vec::new());

static CAN_SAVE: AtomicBool = AtomicBool::new(true);

/// Records that this process cannot write a snapshot, regardless of what a client requests.
pub fn forbid_save() {
    CAN_SAVE.store(false, Ordering::Relaxed);
}

/// Returns whether a request may choose [`FinalSave::Always`].
#[must_use]
pub fn can_save() -> bool {
    CAN_SAVE.load(Ordering::Relaxed)
}

/// Records a shutdown request, and keeps its `connection` open until the process exits. Scripts
/// wait for the connection to close before they copy the data files or start the next process, so
/// it must not close earlier.
pub fn record_request(save: FinalSave, connection: Option<OwnedFd>) {
    locked(&REQUESTS).push((save, connection));
}

/// Returns the choice made by the first shutdown request.
#[must_use]
pub fn final_save() -> FinalSave {
    locked(&REQUESTS).first().map(|(save, _)| *save).unwrap_or_default()
}
