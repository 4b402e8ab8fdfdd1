//! The replicated state machine. It knows no protocol, no file and no clock.
//!
//! A [`command`] is what an entry of the log contains. The [`keystore`] applies commands, with the
//! same result on every server.

pub mod command;
pub mod keystore;
