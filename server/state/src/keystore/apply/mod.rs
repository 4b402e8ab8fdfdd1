//! Applies entries, and foresees what they will do.

pub(super) mod effects;
pub mod format0;
pub(super) mod lookahead;
pub(super) mod notifications;
pub(super) mod rules;
pub(super) mod series;
pub(super) mod unapplied;
pub(super) mod write;
