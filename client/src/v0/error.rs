//! The errors of release b67f1a9. Their texts are today's.

use std::fmt;
use std::net::SocketAddr;

use crate::Role;

/// The reason why a request failed. See [`crate::Error`] for what each one means.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Error {
    /// No server answered. The request was not executed.
    Unreachable {
        /// The addresses that were tried.
        tried: Vec<Tried>,
        /// Advice for the user.
        advice: &'static str,
    },
    /// A write may have taken effect.
    OutcomeUnknown {
        /// What happened instead of an answer.
        cause: String,
    },
    /// The text after `SERVER_ERROR`.
    ServerError(String),
    /// The text after `CLIENT_ERROR`.
    ClientError(String),
    /// The key is invalid.
    InvalidKey {
        /// The key, escaped and shortened.
        key: String,
        /// The rule that it violates.
        why: &'static str,
    },
    /// The value is too large.
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The limit, if this client knows it.
        limit: Option<usize>,
    },
}

/// An address that was tried.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tried {
    /// The address.
    pub address: SocketAddr,
    /// What is there.
    pub role: Role,
    /// The result of the last attempt.
    pub said: String,
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        match error {
            crate::Error::Unreachable { tried, advice } => {
                let old =
                    |crate::Tried { address, kind, said }| Tried { address, role: kind, said };
                Error::Unreachable { tried: tried.into_iter().map(old).collect(), advice }
            }
            crate::Error::OutcomeUnknown { cause } => Error::OutcomeUnknown { cause },
            crate::Error::ServerError(text) => Error::ServerError(text),
            crate::Error::ClientError(text) => Error::ClientError(text),
            crate::Error::InvalidKey { key, why } => Error::InvalidKey { key, why },
            crate::Error::TooLarge { bytes, limit } => Error::TooLarge { bytes, limit },
            // This module has no listings and no locks, and sends one request at a time.
            crate::Error::Busy { .. }
            | crate::Error::ListingBroken { .. }
            | crate::Error::Locked { .. } => Error::ClientError(error.to_string()),
        }
    }
}

impl From<Error> for crate::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Unreachable { tried, advice } => {
                Self::Unreachable { tried: tried.into_iter().map(Into::into).collect(), advice }
            }
            Error::OutcomeUnknown { cause } => Self::OutcomeUnknown { cause },
            Error::ServerError(text) => Self::ServerError(text),
            Error::ClientError(text) => Self::ClientError(text),
            Error::InvalidKey { key, why } => Self::InvalidKey { key, why },
            Error::TooLarge { bytes, limit } => Self::TooLarge { bytes, limit },
        }
    }
}

impl From<Tried> for crate::Tried {
    fn from(Tried { address, role, said }: Tried) -> Self {
        crate::Tried { address, kind: role, said }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        crate::Error::from(self.clone()).fmt(f)
    }
}

impl fmt::Display for Tried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        crate::Tried::from(self.clone()).fmt(f)
    }
}

impl std::error::Error for Error {}
