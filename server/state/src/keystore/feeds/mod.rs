//! Events and messages.

pub(super) mod history;
pub(super) mod notifications;
pub(super) mod ring;
