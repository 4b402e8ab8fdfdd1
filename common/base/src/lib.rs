//! What all processes share. Each room may use those above it:
//!
//! | room | contents |
//! | --- | --- |
//! | [`os`] | files, sockets, names, usage, systemd |
//! | [`input`] | values and files that people write |
//! | [`telemetry`] | counters, histograms, the audit log, log levels |
//! | [`auth`] | the cluster key, certificates, and peers that have not proved who they are |

pub mod auth;
pub mod input;
pub mod os;
pub mod telemetry;
