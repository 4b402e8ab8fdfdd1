//! Backups: serving them, the places of scheduled ones, and restores.
//!
//! [`storage::backup_file`] has their format, and [`transport::backups`] fetches them.

pub mod rdb;
pub mod redis_files;
pub mod repository;
pub mod restore;
pub mod serve;
#[cfg(test)]
mod tests;
