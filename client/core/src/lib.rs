//! The client's request path and load generator. This is the part of `store-client` that is built
//! with full optimization; the command line and the tools are in `store-client` itself.
//!
//! **Applications should depend on `store-client`**, which re-exports the stable part of this
//! crate. Everything else here may change in any release.

// Some helpers are called only by the load generator.
#![cfg_attr(not(feature = "cli"), allow(dead_code))]

pub mod api;
#[cfg(feature = "cli")]
pub mod bench;
pub mod connection;
pub mod error;
#[cfg(feature = "cli")]
pub mod progress;
pub mod routing;
