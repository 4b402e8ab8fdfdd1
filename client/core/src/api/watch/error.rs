//! The error type for watches.

use model::request::poll::TooOld;
use model::response::Refusal;
use model::transaction::Reply;
use protocol::memcached::parse_refusal;

use super::event::EventId;
use crate::api::transaction::printable;
use crate::connection::protocol::UNKNOWN_COMMAND;
use crate::error::{Error, is_about_access};

/// The reason why a watch cannot start or continue.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// The cluster's event history no longer contains all the events that the watch has missed.
    #[error(
        "the watch is too old: the history has only the events after {oldest}; list the items \
         again, or raise the setting history-size"
    )]
    #[non_exhaustive]
    TooOld {
        /// The oldest position after which a watch can still resume.
        oldest: EventId,
    },

    /// The reply came from a different cluster, such as one restored from a backup, or the shard to
    /// which the database has moved. That cluster's revisions are unrelated to the ones that the
    /// watch has seen.
    #[error(
        "the reply came from a different cluster than the one being watched, which can happen \
             after a restore or a move between shards; list the items again"
    )]
    OtherCluster,

    /// The cluster keeps no event history, because its `history-size` setting is 0.
    #[error("this cluster keeps no history for watches: raise the setting history-size")]
    NoHistory,

    /// The server is a memcached server, or runs a release that does not support watches.
    #[error("the server does not support watches: it is a memcached, or needs an upgrade")]
    Unsupported,

    /// Another server in the cluster runs an earlier release.
    #[error("watches need this release on all servers: finish the upgrade")]
    NotUpgraded,

    /// The prefix or database is invalid, or the user is not permitted to read it. Control
    /// characters in the message are escaped.
    #[error("the watch is refused: {0}")]
    Refused(String),

    /// An error that is not specific to watches.
    #[error(transparent)]
    Store(#[from] Error),
}

impl WatchError {
    /// Converts the error of a request that produced no reply.
    pub(super) fn from_request_error(error: Error) -> Self {
        match &error {
            Error::ClientError(text) if text.starts_with(UNKNOWN_COMMAND) => Self::Unsupported,
            Error::ServerError(text)
                if parse_refusal(text.as_bytes()) == Some(Refusal::NotUpgraded) =>
            {
                Self::NotUpgraded
            }
            _ => Self::Store(error),
        }
    }

    /// Converts an error reply or an otherwise unexpected reply.
    pub(super) fn from_reply(reply: &Reply) -> Self {
        match (reply, TooOld::from_reply(reply)) {
            (_, Some(TooOld { oldest })) => Self::TooOld { oldest: EventId(oldest) },
            (Reply::Error(text), _) if text.starts_with(b"ERR unknown command") => {
                Self::Unsupported
            }
            (Reply::Error(text), _) if text.starts_with(b"ERR this cluster keeps no history") => {
                Self::NoHistory
            }
            (Reply::Error(text), _) => Self::Refused(printable(text)),
            _ => Self::unexpected_reply(),
        }
    }

    /// Returns the error for a reply that violates the protocol.
    pub(super) fn unexpected_reply() -> Self {
        Error::ServerError("the reply does not match the watch".into()).into()
    }

    /// Returns the underlying error if it is temporary, so that the same request may succeed later.
    pub(super) fn as_outage(&self) -> Option<&Error> {
        let Self::Store(error) = self else { return None };
        let is_outage = match error {
            Error::Unreachable { tried, .. } => {
                tried.is_empty() || !tried.iter().all(|tried| is_about_access(&tried.said))
            }
            error => matches!(error, Error::Busy { .. }),
        };
        is_outage.then_some(error)
    }
}

impl From<WatchError> for Error {
    /// Converts every variant other than [`WatchError::Store`] to a `ClientError` with the same
    /// message.
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::Store(error) => error,
            refusal => Error::ClientError(refusal.to_string()),
        }
    }
}
