//! The types that go into the core and come out of it.

pub(crate) mod config;
pub(crate) mod error;
pub(crate) mod message;
pub(crate) mod output;
pub(crate) mod types;
