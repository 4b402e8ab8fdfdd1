//! Applies entries.

pub(super) mod apply;
