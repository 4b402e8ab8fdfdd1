//! The keystore as requests read it.

pub(super) mod listing;
pub(super) mod lookahead;
pub(super) mod unapplied;
pub(super) mod view;
