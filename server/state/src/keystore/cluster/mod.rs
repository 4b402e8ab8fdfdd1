//! The state besides items and sessions.

pub(super) mod program;
pub(super) mod settings;
pub(super) mod time;
