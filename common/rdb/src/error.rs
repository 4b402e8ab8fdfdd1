//! The reasons why reading ends early.

use std::io;

/// The reason why reading has ended early.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input does not begin as a snapshot does.
    #[error("it is no RDB file of Redis or Valkey")]
    NoSnapshot,
    /// The input breaks this rule of the format.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// The input may be sound, but has this.
    #[error("it has {0}, which this release cannot read")]
    Unsupported(String),
    /// The input cannot be read.
    #[error(transparent)]
    Io(io::Error),
    /// The visitor has ended the reading, and knows why.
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

pub(crate) fn require(holds: bool, otherwise: &'static str) -> Result {
    if holds { Ok(()) } else { Err(Error::Damaged(otherwise)) }
}
