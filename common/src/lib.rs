//! What servers, load balancers and clients share. Each room may use those above it:
//!
//! | room | contents |
//! | --- | --- |
//! | [`os`] | files, sockets, names, usage, systemd |
//! | [`input`] | values and files that people write |
//! | [`telemetry`] | counters, histograms, the audit log, log levels |
//! | [`auth`] | the cluster key, certificates, and peers that have not proved who they are |
//! | [`protocol`] | the protocols of clients |
//! | [`cluster`] | control messages, status, health, forwarding |
//! | [`quic`] | authenticated links between nodes; behind the default feature `quic` |
//! | [`port`] | the port for clients: connections, access, back pressure |
//!
//! This crate does not know what a server or a load balancer does with a request.

pub mod auth;
pub mod cluster;
pub mod input;
pub mod os;
pub mod port;
pub mod protocol;
pub mod quic;
mod released;
pub mod telemetry;

pub use released::*;
