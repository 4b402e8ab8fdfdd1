//! The implementation of the client library, including the internals that the tools in
//! `client/tools` and `client/bench` need.
//!
//! **Applications should depend on `store-client`**, which re-exports the stable part of this
//! crate. Everything else here may change in any release.

pub mod api;
pub mod connection;
pub mod error;
pub mod routing;
