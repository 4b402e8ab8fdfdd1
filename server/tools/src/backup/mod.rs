//! Serves backups, stores scheduled backups in repositories, and restores from them.
//!
//! [`storage::backup_file`] defines their format, and [`transport::backups`] fetches them.

pub mod rdb;
pub mod redis_files;
pub mod repository;
pub mod restore;
pub mod serve;
#[cfg(test)]
mod tests;
