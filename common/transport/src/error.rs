//! The errors of links, with messages written for operators.

use std::net::SocketAddr;
use std::time::Duration;

/// An error from establishing a link.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// No peer answered.
    #[error("{addr} did not answer within {} ms: is it running, and does UDP reach it?", after.as_millis())]
    Timeout {
        /// The dialled address.
        addr: SocketAddr,
        /// How long dialling was attempted.
        after: Duration,
    },
    /// The peer has a different cluster key.
    #[error(
        "{addr} has a different cluster.key (ours has fingerprint {fingerprint}): copy cluster.key from a host of the cluster to the one that is to join it"
    )]
    DifferentKey {
        /// The dialled address.
        addr: SocketAddr,
        /// The fingerprint of our own key.
        fingerprint: String,
    },
    /// The peer has no protocol version in common with this program, or sent an unreadable hello.
    #[error("{addr} runs an incompatible release: {why}")]
    Incompatible {
        /// The dialled address.
        addr: SocketAddr,
        /// A human-readable reason.
        why: String,
    },
    /// A certificate was rejected.
    #[error("{addr} is no peer for us: {why}")]
    Refused {
        /// The dialled address.
        addr: SocketAddr,
        /// A human-readable reason.
        why: String,
    },
    /// The peer answered, but the link broke during its setup.
    #[error("the link to {addr} broke while it was being set up: {why}")]
    Broken {
        /// The dialled address.
        addr: SocketAddr,
        /// A human-readable reason.
        why: String,
    },
    /// This socket cannot dial the address.
    #[error("{addr} cannot be dialled: {why}")]
    Unusable {
        /// The dialled address.
        addr: SocketAddr,
        /// A human-readable reason.
        why: String,
    },
    /// The local endpoint is closed.
    #[error("this process is closing its UDP side")]
    Closed,
}

impl ConnectError {
    /// Returns how long to wait before dialling again. This is zero after a timeout, because the
    /// time has already been spent waiting and the next attempt must not start late.
    #[must_use]
    pub fn retry_after(&self) -> Duration {
        match self {
            Self::Timeout { .. } => Duration::ZERO,
            Self::Broken { .. } => Duration::from_millis(50),
            Self::DifferentKey { .. }
            | Self::Incompatible { .. }
            | Self::Refused { .. }
            | Self::Unusable { .. }
            | Self::Closed => Duration::from_secs(1),
        }
    }
}

/// An error from queueing a frame. No part of the frame is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The lane's queue is full, because the peer receives more slowly than this side sends.
    #[error("the lane's queue is full: the peer is too slow, try again later or shed")]
    Full,
    /// The link is closed.
    #[error("the link is closed")]
    Closed,
    /// The frame is longer than [`MAX_FRAME_BYTES`](model::limits::MAX_FRAME_BYTES).
    #[error("a frame of {bytes} bytes is longer than a link carries: split it")]
    TooLong {
        /// The length of the frame in bytes.
        bytes: usize,
    },
}
