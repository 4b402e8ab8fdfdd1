//! The replicated state machine. This crate does not deal with protocols, files or clocks.
//!
//! A [`command`] is the payload of a log entry. The [`keystore`] applies commands, with the same
//! result on every server. [`semantics`] holds the rules that differ for entries of old formats.

pub mod command;
pub mod keystore;
pub mod semantics;
