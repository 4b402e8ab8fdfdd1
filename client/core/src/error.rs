//! The client's error type, which also indicates whether a request may have taken effect.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use cluster::status::NodeKind;
use model::response::Refusal;
use protocol::memcached::{PORT_CLOSED, TLS_REQUIRED, UNAUTHENTICATED, parse_refusal};

/// The reason why a request failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// No server replied within the deadline, or none granted this client access. The request was
    /// either a read or was definitely not executed.
    #[error("{}: {}; {advice}", summarize_failure(tried), format_tried(tried))]
    Unreachable {
        /// The addresses that were tried, in order of first attempt.
        tried: Vec<Tried>,
        /// A suggestion for how the user can fix the problem.
        advice: &'static str,
    },

    /// All of this client's connections stayed in use for half of the request's deadline. The
    /// request was not sent.
    #[error(
        "all {connections} connections of this client were in use; allow more connections, \
             or send fewer requests at once"
    )]
    Busy {
        /// The client's connection limit.
        connections: usize,
    },

    /// A write was sent, but no reply arrived. The write may have taken effect or may still do so
    /// shortly. Read the key to find out.
    #[error(
        "outcome unknown: {cause}; the write may or may not have taken effect, read the key to find out"
    )]
    OutcomeUnknown {
        /// A description of why there was no reply.
        cause: String,
    },

    /// A listing was interrupted, for example by a lost connection, so some keys are missing.
    #[error("only some of the keys were listed: {cause}; try again")]
    ListingBroken {
        /// A description of what interrupted the listing.
        cause: String,
    },

    /// Another client holds the lock.
    #[error("the lock `{name}` is held by {holder}")]
    Locked {
        /// The name of the lock.
        name: String,
        /// The description that the holder gave in `LockOptions::holder`.
        holder: String,
    },

    /// The server refused the request or failed to execute it. The message is the text after
    /// `SERVER_ERROR`.
    #[error("the server answered: {0}")]
    ServerError(String),

    /// The request was rejected as invalid. The message is the text after the server's
    /// `CLIENT_ERROR`, or this client's own explanation, for example if a `get` has too many keys.
    #[error("the request was refused: {0}")]
    ClientError(String),

    /// The key is invalid. Nothing was sent.
    #[error(
        "invalid key `{key}`: {why}; a key has 1 to 250 bytes, no spaces and no control characters"
    )]
    InvalidKey {
        /// The key, escaped and truncated for display.
        key: String,
        /// The rule that the key violates.
        why: &'static str,
    },

    /// The value exceeds the size limit of the server or of this client.
    ///
    /// If the server rejected the value, `limit` is `None`, and a failed `set` has also removed the
    /// previous value. Otherwise, nothing was sent.
    #[error(
        "the value of {bytes} bytes is too large; the limit is {}; store it in parts or raise the limit (`-I` of the server)",
        limit_text(*limit)
    )]
    TooLarge {
        /// The size of the value in bytes.
        bytes: usize,
        /// The limit in bytes, if this client knows it.
        limit: Option<usize>,
    },
}

impl Error {
    /// Converts the server's error for an oversized value to `TooLarge`, given the value's size in
    /// `bytes`. Other errors are returned unchanged.
    #[doc(hidden)]
    pub fn of_value(self, bytes: usize) -> Self {
        match self {
            Error::ServerError(text)
                if parse_refusal(text.as_bytes()) == Some(Refusal::TooLarge) =>
            {
                Error::TooLarge { bytes, limit: None }
            }
            error => error,
        }
    }

    /// Returns whether the request itself was rejected, as opposed to the store being unavailable.
    pub fn is_refusal(&self) -> bool {
        match self {
            Error::ServerError(_)
            | Error::ClientError(_)
            | Error::InvalidKey { .. }
            | Error::TooLarge { .. }
            | Error::Locked { .. } => true,
            Error::Unreachable { .. }
            | Error::Busy { .. }
            | Error::OutcomeUnknown { .. }
            | Error::ListingBroken { .. } => false,
        }
    }

    /// Returns whether the request was refused by a shard that serves no memcached commands, because
    /// its deployment is not completely upgraded from release 1.1.0.
    #[doc(hidden)]
    pub fn is_from_old_shard(&self) -> bool {
        matches!(self, Error::ServerError(text) if parse_refusal(text.as_bytes()) == Some(Refusal::Sharded))
    }
}

/// An address that the client tried, with the result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tried {
    /// The address that was tried.
    pub address: SocketAddr,
    /// The kind of node at the address.
    pub kind: NodeKind,
    /// A description of the result of the last attempt.
    pub said: String,
}

impl Tried {
    /// The placeholder address for a Unix socket.
    pub(crate) const UNIX_SOCKET: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
}

impl fmt::Display for Tried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.address == Tried::UNIX_SOCKET {
            return write!(f, "Unix socket: {}", self.said);
        }
        let kind = match self.kind {
            NodeKind::LoadBalancer => "load balancer",
            NodeKind::Server => "server",
        };
        write!(f, "{kind} {}: {}", self.address, self.said)
    }
}

/// The error message for a rejected login.
pub(crate) const WRONG_PASSWORD: &str = "the name or the password is wrong";
/// The prefix of error messages about a server's certificate.
pub(crate) const SERVER_CERTIFICATE_INVALID: &str = "invalid peer certificate";
/// The prefix of error messages about this client's certificate.
pub(crate) const CLIENT_CERTIFICATE_REJECTED: &str = "it refuses this client's certificate";
/// The error message for a node that cannot prove that it has this client's cluster key.
pub(crate) const OTHER_KEY: &str = "it has a different cluster key";

/// Returns whether an error message describes an access problem: the port requires a login or TLS
/// that the client lacks, or one side rejects the other's certificate. Retrying does not help in
/// these cases.
pub fn is_about_access(why: &str) -> bool {
    is_client_error_text(why, UNAUTHENTICATED)
        || is_client_error_text(why, TLS_REQUIRED)
        || why.split(':').next().is_some_and(|before| is_client_error_text(before, PORT_CLOSED))
        || [WRONG_PASSWORD, SERVER_CERTIFICATE_INVALID, CLIENT_CERTIFICATE_REJECTED, OTHER_KEY]
            .iter()
            .any(|it| why.starts_with(it))
}

/// Returns whether an error message says that the port requires a login.
pub(crate) fn is_missing_login(why: &str) -> bool {
    is_client_error_text(why, UNAUTHENTICATED)
}

/// Returns whether `line` is `CLIENT_ERROR` followed by `text`.
pub(crate) fn is_client_error_text(text: &str, line: &str) -> bool {
    line.strip_prefix("CLIENT_ERROR ") == Some(text)
}

/// The advice given when a port denies this client access.
pub(crate) const ADVICE_ACCESS: &str = "use --login to specify a file with the user's credentials, and --tls-ca to specify a \
         file with the certificate authority";

/// The advice given when a port requires a login, and this client has none.
pub(crate) const ADVICE_LOGIN: &str = "use --login to specify a file with the user's credentials";

/// The advice given when a port rejects the login.
pub(crate) const ADVICE_PASSWORD: &str = "correct the credentials in the --login file or the URL, or ask the store's operator \
         for a user";

/// The advice given when neither a load balancer nor its servers reply.
pub(crate) const ADVICE_LB: &str = "specify its load balancer with --lb or STORE_LB, or start a cluster on this machine with \
     `store up`";

/// The advice given when a load balancer replies but there is no leader.
pub(crate) const ADVICE_MAJORITY: &str =
    "more than half of the voters must be running; `store status` shows which ones are";

/// The advice given when servers that were specified directly do not reply.
pub const ADVICE_SERVER: &str = "check that more than half of the servers are running, and that --server specifies a \
         client address";

/// Summarizes why the client could not use the store. A denial from one port is more informative
/// than other ports being down, so it takes precedence.
fn summarize_failure(tried: &[Tried]) -> &'static str {
    let any = |predicate: fn(&str) -> bool| tried.iter().any(|tried| predicate(&tried.said));
    if any(|message| message.starts_with(WRONG_PASSWORD)) {
        "the store refuses the login"
    } else if any(|message| message.starts_with(SERVER_CERTIFICATE_INVALID)) {
        "this client does not trust the store"
    } else if any(is_about_access) {
        "the store does not let this client in"
    } else {
        "cannot reach the store"
    }
}

fn format_tried(tried: &[Tried]) -> String {
    if tried.is_empty() {
        return "no address is known".into();
    }
    let texts: Vec<String> = tried.iter().map(Tried::to_string).collect();
    texts.join("; ")
}

fn limit_text(limit: Option<usize>) -> String {
    limit.map_or_else(|| "set by the server".into(), |bytes| format!("{bytes} bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_message_prefers_access_errors() {
        let said = |all: &[&str]| {
            let address = ([127, 0, 0, 1], 1).into();
            let kind = NodeKind::LoadBalancer;
            let tried = all.iter().map(|said| Tried { address, kind, said: (*said).to_owned() });
            let text = Error::Unreachable { tried: tried.collect(), advice: "" }.to_string();
            text.split(':').next().unwrap().to_owned()
        };
        let down = "Connection refused";
        assert_eq!(said(&[down]), "cannot reach the store");
        assert_eq!(said(&[down, WRONG_PASSWORD]), "the store refuses the login");
        assert_eq!(said(&[SERVER_CERTIFICATE_INVALID]), "this client does not trust the store");
        let [login, tls] = [UNAUTHENTICATED, TLS_REQUIRED].map(|it| &it["CLIENT_ERROR ".len()..]);
        for why in [login, tls, CLIENT_CERTIFICATE_REJECTED, OTHER_KEY] {
            assert_eq!(said(&[why, down]), "the store does not let this client in");
        }
    }
}
