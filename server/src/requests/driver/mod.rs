//! The driver.

pub(super) mod actions;
mod apply;
mod route;
pub(super) mod series;
mod snapshot;
