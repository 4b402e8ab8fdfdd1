//! The cluster key, by which the processes of a cluster know each other: its file, the certificates
//! that may take its place, and the TLS handshake that proves it.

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
