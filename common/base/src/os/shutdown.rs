//! A client's `SHUTDOWN`, on its way from the port to the end of this process.

use std::os::fd::OwnedFd;
use std::sync::Mutex;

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
