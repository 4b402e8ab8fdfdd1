//! Errors from reading RDB data.

use std::io;

/// An error from reading a snapshot or a payload.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input does not start with a snapshot header.
    #[error("it is not a Redis or Valkey RDB file")]
    NoSnapshot,
    /// The input violates the format in the described way.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// The input may be valid, but contains the described unsupported feature.
    #[error("it has {0}, which this release cannot read")]
    Unsupported(String),
    /// The input cannot be read.
    #[error(transparent)]
    Io(io::Error),
    /// The visitor stopped the reading. The visitor itself holds the reason.
    #[error("the reading was stopped")]
    Stopped,
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Error::Damaged("it ends too early"),
            _ => Error::Io(error),
        }
    }
}

pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

/// Fails with [`Error::Damaged`] unless `condition` is true.
pub(crate) fn require(condition: bool, message: &'static str) -> Result {
    if condition { Ok(()) } else { Err(Error::Damaged(message)) }
}
