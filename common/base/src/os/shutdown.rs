//! A client's `SHUTDOWN`, on its way from the port to the end of this process.

use std::os::fd::OwnedFd;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::os::sync::locked;

/// Whether the process writes Redis's snapshot before it ends.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum FinalSave {
    /// As at any other stop.
    #[default]
    Usual,
    /// `SAVE`
    Always,
    /// `NOSAVE`
    Never,
}

static REQUESTS: Mutex<Vec<(FinalSave, Option<OwnedFd>)>> = Mutex::new(Vec::new());

static CAN_SAVE: AtomicBool = AtomicBool::new(true);

/// Notes that this process writes no snapshot, whatever a client asks for.
pub fn forbid_save() {
    CAN_SAVE.store(false, Ordering::Relaxed);
}

/// Whether a request may choose [`FinalSave::Always`].
#[must_use]
pub fn can_save() -> bool {
    CAN_SAVE.load(Ordering::Relaxed)
}

/// Notes a request, and keeps its `connection` open until the process has ended. Scripts take the close
/// for the sign that they may copy the files, or start the next process.
pub fn note(save: FinalSave, connection: Option<OwnedFd>) {
    locked(&REQUESTS).push((save, connection));
}

/// What the first request has chosen.
#[must_use]
pub fn final_save() -> FinalSave {
    locked(&REQUESTS).first().map(|(save, _)| *save).unwrap_or_default()
}
