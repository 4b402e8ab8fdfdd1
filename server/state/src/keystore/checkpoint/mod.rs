//! The whole state at one entry: frozen, loaded, or as a digest.

pub(super) mod digest;
pub(super) mod frozen;
pub(super) mod loading;
