//! The UDP side that faces other servers and load balancers: QUIC links, which both sides
//! authenticate with the cluster key, or with certificates.
//!
//! Each process has one [`Endpoint`] on one bound socket, which dials and accepts. Each [`Link`]
//! carries frames in six [`Lane`]s. A lane is its own QUIC stream in each direction, so an
//! acknowledgement never queues behind a snapshot. Incoming frames go to a [`Receive`], which is
//! called on a task of the endpoint.
//!
//! # Dialling, and dialling again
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
//! handshake would not do: if it began while the peer was down, its repetitions come at longer and
//! longer intervals.
//!
//! A restarted peer is noticed at the next send. Its new process cannot read the packets of the old
//! link, and answers with a stateless reset. This side recognises the reset, because its key is
//! derived from the cluster key and the address, and not drawn for each process. A peer that
//! vanished is noticed by its silence, see [`SILENCE_LIMIT`].
//!
//! # On the wire
//!
//! A stream starts with one byte that names its lane. Then frames follow: a little-endian `u32`
//! with the length, then that many bytes. The first frame on [`Lane::Control`] is the sender's
//! [`Hello`](cluster::control::Hello) as JSON. A [`Link`] exists once both hellos have been read and
//! they share a version. If a hello has `"probes": true`, its sender also takes frames as
//! datagrams (`datagrams.rs`). Frames of many megabytes travel in pieces (`long_frames.rs`).
//!
//! # What is not here
//!
//! - No 0-RTT, because a replayed request would be executed twice.
//! - No session resumption, because a restarted process could not resume anyway.
//! - No migration to another address. If a peer's address changes, it is dialled again.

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
pub use link::{Link, MAX_DATAGRAM_BYTES, PathStats};
pub use read::Receive;
pub use saves::ask_to_save;
pub use settings::{KEEP_ALIVE_INTERVAL, SILENCE_LIMIT};
