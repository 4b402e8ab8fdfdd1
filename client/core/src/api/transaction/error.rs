//! The error type for transactions.

use model::response::Refusal;
use model::transaction::{OUT_OF_MEMORY, Reply};
use protocol::memcached::parse_refusal;

use crate::connection::protocol::UNKNOWN_COMMAND;
use crate::error::Error;

/// The reason why a transaction failed.
///
/// A failed transaction has changed nothing, unless the error is `Store(Error::OutcomeUnknown { ..
/// })`, in which case it may have taken effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// An operation failed, such as an `incr` of a value that is not a number. The message is the
    /// same as in Redis and begins with a code such as `WRONGTYPE`. Control characters are escaped.
    #[error("an operation has failed, so nothing has changed: {0}")]
    Failed(String),

    /// The transaction's writes would exceed the memory limit.
    #[error(
        "the store is full, so nothing has changed; delete keys, or raise its memory limit (`-m`)"
    )]
    OutOfMemory,

    /// The transaction exceeds a limit, or is malformed.
    #[error("the transaction cannot be run: {0}")]
    Invalid(String),

    /// The server is a memcached server, or runs a release that does not support transactions.
    #[error(
        "the server has no transactions, hashes or databases: it is a memcached, or needs an upgrade"
    )]
    Unsupported,

    /// Another server in the cluster runs a release that does not support transactions.
    #[error("transactions need this release on all servers: finish the upgrade")]
    NotUpgraded,

    /// An error that is not specific to transactions.
    #[error(transparent)]
    Store(Error),
}

impl TransactionError {
    /// Converts the error reply of a failed transaction.
    pub(super) fn from_reply(text: &[u8]) -> Self {
        match OUT_OF_MEMORY {
            Reply::Error(full) if full == text => TransactionError::OutOfMemory,
            _ => TransactionError::Failed(printable(text)),
        }
    }

    /// Returns whether shards have refused to use the transaction's keys or databases together.
    #[doc(hidden)]
    pub fn is_cross_slot(&self) -> bool {
        matches!(self, TransactionError::Failed(why) if why.starts_with("CROSSSLOT"))
    }

    /// Returns whether a shard has redirected the transaction to the owner of its keys. That happens
    /// only to a pinned client, and on shards that are not completely upgraded.
    #[doc(hidden)]
    pub fn is_moved(&self) -> bool {
        matches!(self, TransactionError::Failed(why) if why.starts_with("MOVED "))
    }

    /// Returns the error for a reply that violates the protocol.
    #[doc(hidden)]
    pub fn misfit() -> Self {
        Error::OutcomeUnknown { cause: "the reply does not match the transaction".into() }.into()
    }

    /// Converts the error of a request that produced no transaction reply. `bytes` is the size of
    /// the transaction.
    pub(super) fn from_request_error(error: Error, bytes: usize) -> Self {
        match &error {
            Error::ClientError(text) if text.starts_with(UNKNOWN_COMMAND) => Self::Unsupported,
            Error::ServerError(text) => match parse_refusal(text.as_bytes()) {
                Some(Refusal::NotUpgraded) => Self::NotUpgraded,
                Some(Refusal::OutOfMemory) => Self::OutOfMemory,
                Some(Refusal::TooLarge) => Self::Invalid(format!(
                    "its {bytes} bytes are more than the server accepts; split it"
                )),
                _ => Self::Store(error),
            },
            _ => Self::Store(error),
        }
    }
}

/// Returns `text` with its control characters escaped. This is needed because a script can put any
/// stored value into its error message.
pub fn printable(text: &[u8]) -> String {
    let mut printable = String::with_capacity(text.len());
    for letter in String::from_utf8_lossy(text).chars() {
        match letter.is_control() {
            true => printable.extend(letter.escape_default()),
            false => printable.push(letter),
        }
    }
    printable
}

impl From<Error> for TransactionError {
    fn from(error: Error) -> Self {
        TransactionError::Store(error)
    }
}

impl From<TransactionError> for Error {
    /// Converts every variant other than [`TransactionError::Store`] to a `ClientError` with the
    /// same message.
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::Store(error) => error,
            refusal => Error::ClientError(refusal.to_string()),
        }
    }
}
