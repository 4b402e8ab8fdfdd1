//! The whole state at one entry.

pub(super) mod frozen;
pub(super) mod loading;
pub(super) mod program;
pub(super) mod settings;
