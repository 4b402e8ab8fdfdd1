//! Errors for key files, with messages written for operators.

use std::io;
use std::path::PathBuf;

/// An error from loading or creating the cluster key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The file does not exist.
    #[error(
        "no cluster key at {}: copy cluster.key there from a host of the cluster, or start the first load balancer, which makes one",
        path.display()
    )]
    Missing {
        /// The expected path of the file.
        path: PathBuf,
    },
    /// The file exists, but cannot be read.
    #[error("cannot read the cluster key {}: {source}; its owner must be the user who runs the store", path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The underlying IO error.
        source: io::Error,
    },
    /// The file does not contain a valid key.
    #[error(
        "{} is not a cluster key ({why}): it must hold 64 hexadecimal digits on a line; copy cluster.key again from a host of the cluster",
        path.display()
    )]
    Malformed {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with the contents.
        why: &'static str,
    },
    /// The file names certificates that cannot be used.
    #[error("the certificates that {} names cannot be used: {why}", path.display())]
    Certificates {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong, and in which file.
        why: String,
    },
    /// A new key cannot be written.
    #[error("cannot write a new cluster key to {}: {source}; check that the directory is writable and not full", path.display())]
    Write {
        /// The path of the file.
        path: PathBuf,
        /// The underlying IO error.
        source: io::Error,
    },
}
