//! Utilities shared by all processes. Each module may depend on those listed above it:
//!
//! | module | contents |
//! | --- | --- |
//! | [`os`] | files, sockets, name resolution, resource usage, systemd |
//! | [`input`] | parsing values and files that people write |
//! | [`telemetry`] | counters, histograms, the audit log, log levels |
//! | [`auth`] | the cluster key, certificates, and unauthenticated connections |

pub mod auth;
pub mod input;
pub mod os;
pub mod telemetry;
