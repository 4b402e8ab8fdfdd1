//! Backups: serving and fetching them, the places of scheduled ones, and restores.
//!
//! [`storage::backup_file`] has their format.

mod fetch;
mod link;
pub mod repository;
pub mod restore;
mod revisions;
pub(crate) mod serve;
#[cfg(test)]
mod tests;

pub use fetch::{FetchError, Fetched, fetch};
