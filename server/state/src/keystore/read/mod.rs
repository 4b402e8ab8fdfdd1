//! The keystore as requests read it.

pub(super) mod listing;
pub(super) mod longest;
pub(super) mod lookup;
pub(super) mod view;
