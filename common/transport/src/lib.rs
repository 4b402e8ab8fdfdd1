//! Links between nodes. Servers and load balancers talk over QUIC, and both sides authenticate with
//! the cluster key or with certificates.
//!
//! Each process has one [`Endpoint`] on one bound UDP socket, which both dials and accepts. Each
//! [`Link`] carries frames in six [`Lane`]s. A lane is a separate QUIC stream in each direction, so
//! an acknowledgement never queues behind a snapshot. Incoming frames go to a [`Receive`], which is
//! called on one of the endpoint's tasks.
//!
//! # Connecting and reconnecting
//!
//! A caller that keeps a peer connected needs only this loop:
//!
//! ```text
//! loop {
//!     match endpoint.connect(addr).await {
//!         Ok((link, hello)) => {
//!             link.start(receive);
//!             link.closed().await;                 // then dial again, at once
//!         }
//!         Err(error) => sleep(error.retry_after()).await,   // zero when nobody answered
//!     }
//! }
//! ```
//!
//! [`Endpoint::connect`] starts a new QUIC handshake every 100 ms until one is answered. A single
//! handshake would be too slow, because if it starts while the peer is down, its retransmissions
//! come at ever longer intervals.
//!
//! A restarted peer is detected at the next send. Its new process cannot decrypt the packets of the
//! old link and responds with a stateless reset. This side recognizes the reset because the reset
//! key is derived from the cluster key and the address, instead of being generated for each
//! process. A peer that vanishes is detected by a timeout (see [`LINK_IDLE_TIMEOUT`]).
//!
//! # Wire format
//!
//! A stream starts with one byte that identifies its lane, followed by frames. Each frame is a
//! little-endian `u32` length and that many bytes. The first frame on [`Lane::Control`] is the
//! sender's [`Hello`](cluster::control::Hello) as JSON. A [`Link`] is established once both hellos
//! have been read and they have a version in common. Short frames may also be sent as datagrams
//! (`datagrams.rs`), and frames of many megabytes are sent in pieces (`long_frames.rs`).
//!
//! # Unused QUIC features
//!
//! - 0-RTT is disabled, because a replayed request would be executed twice.
//! - Session resumption is disabled, because a restarted process could not resume anyway.
//! - Connection migration is disabled. If a peer's address changes, it is dialled again.

pub mod backups;
mod congestion;
mod datagrams;
mod endpoint;
mod error;
mod handshake;
pub mod key_rotation;
mod lanes;
mod link;
mod long_frames;
mod read;
mod saves;
mod settings;
mod shared;
mod socket;
#[cfg(test)]
mod tests;
mod tls;

pub use base::auth::cluster_key::ClusterKey;
pub use endpoint::Endpoint;
pub use error::{ConnectError, SendError};
pub use lanes::Lane;
pub use link::{Link, MAX_DATAGRAM_BYTES, PathStats, Traffic};
pub use read::Receive;
pub use saves::request_save;
pub use settings::{KEEP_ALIVE_INTERVAL, LINK_IDLE_TIMEOUT};
