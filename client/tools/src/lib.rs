//! The tools that are built on the client library. This crate serves the `client` and `store`
//! commands, and may change in any release.
//!
//! - [`run`] runs the `client` command and returns its exit code.
//! - [`transfer`] copies items from one store to another.
//! - [`migration`] moves the clients of a running memcached server to the cluster.
//! - [`AccessOptions`], [`lbs`], [`values`] and [`output`] are shared by both commands. They parse
//!   logins, addresses and durations, and end a command when its output pipe is closed.
//!
//! The load generator has its own crate, `store-client-bench`, because it is built with full
//! optimization.

mod cli;
pub mod migration;
pub mod transfer;

pub use cli::{AccessOptions, Console, closed_pipe as output, command_line, lbs, run, values};
