//! The cluster key, with which the processes of a cluster authenticate each other. This module
//! covers the key file, the certificates that can replace the key, and the TLS handshake that
//! proves possession.

mod certificates;
mod error;
mod key;
mod provider;
pub mod tls;

#[cfg(test)]
mod tests;

pub use certificates::Certificates;
pub use error::KeyError;
pub use key::ClusterKey;
