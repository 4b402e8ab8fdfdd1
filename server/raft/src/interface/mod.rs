//! The input and output types of the Raft core.

pub(crate) mod config;
pub(crate) mod error;
pub(crate) mod message;
pub(crate) mod output;
pub(crate) mod types;
