//! This crate's API as it was in release b67f1a9, implemented as thin wrappers around the current
//! API.
//!
//! Most programs written for that release compile without this module. It exists for programs that
//! use an item whose signature has since changed, such as `Cluster::another()`. They need one extra
//! line:
//!
//! ```
//! # #![allow(deprecated)]
//! use store_client::v0 as client;
//!
//! let cluster = client::Cluster::new(Vec::new(), client::Options::default());
//! let beside = cluster.another();
//! ```
//!
//! | in `v0` | in the current API |
//! | --- | --- |
//! | `cluster.another()` | `cluster.clone()` or `cluster.another(options)` |
//! | `Options`, `Console` and `Tried` with all their fields | `Options` adds `connections` and `access`, `Console` adds `is_process`, and `Tried` has `kind` instead of `role` |
//! | an exhaustive `match` on `Error` | `Error` adds `Busy`, `ListingBroken` and `Locked` |
//! | `bench::Plan`, `bench::run(plan, targets)`, `Targets::fixed(servers)` | `Plan` has different fields, `run` also takes `&Ends::new()`, and `fixed` also takes an `Access` |

#![allow(deprecated, reason = "this module provides them")]

use std::ffi::OsString;
use std::fmt;
use std::io::{BufRead, Write};
use std::net::SocketAddr;
use std::time::Duration;

use crate::StoreVerb;

pub use crate::{Outcome, Role, Value, race};

/// The standard streams that the `client` command uses.
pub struct Console<'a> {
    /// Standard input.
    pub stdin: &'a mut dyn BufRead,
    /// Standard output, which receives results.
    pub stdout: &'a mut dyn Write,
    /// Standard error, which receives messages and errors.
    pub stderr: &'a mut dyn Write,
    /// Whether standard input is a terminal.
    pub interactive: bool,
}

/// Runs `client` within this process, like [`crate::run`].
pub fn run(arguments: impl IntoIterator<Item = OsString>, console: &mut Console<'_>) -> u8 {
    let Console { stdin, stdout, stderr, interactive } = console;
    let interactive = *interactive;
    let is_process = false;
    crate::run(arguments, &mut crate::Console { stdin, stdout, stderr, interactive, is_process })
}

/// The load generator.
pub mod bench {
    use std::net::SocketAddr;

    use super::{Error, Options};
    pub use client_core::bench::v0::{BenchArgs, Limit, Plan, Progress, Report};
    pub use client_core::bench::{Latency, Operation, Stopwatch, Tally};

    /// The servers that a benchmark sends its load to.
    #[derive(Debug)]
    pub struct Targets(client_core::bench::Targets);

    impl Targets {
        /// Targets a fixed list of servers.
        pub fn fixed(servers: Vec<SocketAddr>) -> Self {
            Targets(client_core::bench::Targets::fixed(servers, crate::Access::default()))
        }

        /// Targets the leader reported by a load balancer, or all servers that it lists if `spread`
        /// is set.
        pub fn discovered(
            lbs: Vec<SocketAddr>,
            options: &Options,
            spread: bool,
        ) -> Result<Self, Error> {
            Ok(Targets(client_core::bench::Targets::discovered(
                lbs,
                &options.clone().into(),
                spread,
            )?))
        }
    }

    /// Runs `plan` against `targets`.
    pub fn run(plan: &Plan, targets: Targets) -> Result<Report, Error> {
        Ok(Report(client_core::bench::run(
            &plan.into(),
            targets.0,
            &client_core::bench::Ends::new(),
        )?))
    }
}

/// A client's timeouts and limits. See [`crate::Options`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The timeout for a request, including all of its retries.
    pub deadline: Duration,
    /// The timeout for a single attempt.
    pub attempt_timeout: Duration,
    /// The timeout for connecting to one address.
    pub connect_timeout: Duration,
    /// The maximum size of a value to send or accept, in bytes.
    pub max_value_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        let crate::Options { deadline, attempt_timeout, connect_timeout, max_value_bytes, .. } =
            crate::Options::default();
        Options { deadline, attempt_timeout, connect_timeout, max_value_bytes }
    }
}

impl From<Options> for crate::Options {
    fn from(options: Options) -> Self {
        let Options { deadline, attempt_timeout, connect_timeout, max_value_bytes } = options;
        Self { deadline, attempt_timeout, connect_timeout, max_value_bytes, ..Self::default() }
    }
}

/// A client that sends one request at a time.
#[derive(Debug)]
pub struct Cluster(crate::Cluster);

/// Defines methods that call the current method of the same name and convert its error.
macro_rules! requests {
    ($($name:ident($($argument:ident: $type:ty),*) -> $answer:ty;)*) => {$(
        #[doc = concat!("As [`crate::Cluster::", stringify!($name), "`].")]
        pub async fn $name(&mut self, $($argument: $type),*) -> Result<$answer, Error> {
            Ok(self.0.$name($($argument),*).await?)
        }
    )*};
}

impl Cluster {
    /// See [`crate::Cluster::new`].
    pub fn new(lbs: Vec<SocketAddr>, options: Options) -> Self {
        Cluster(crate::Cluster::new(lbs, options.into()))
    }

    /// See [`crate::Cluster::with_servers`].
    pub fn with_servers(servers: Vec<SocketAddr>, options: Options) -> Self {
        Cluster(crate::Cluster::with_servers(servers, options.into()))
    }

    /// Like [`crate::Cluster::another`], but reuses this client's options.
    pub fn another(&self) -> Self {
        Cluster(self.0.another(self.0.options().clone()))
    }

    /// See [`crate::Cluster::connected_to`].
    pub fn connected_to(&self) -> Option<SocketAddr> {
        self.0.connected_to()
    }

    requests! {
        discover() -> Vec<SocketAddr>;
        get(keys: &[impl AsRef<[u8]>]) -> Vec<Value>;
        gets(keys: &[impl AsRef<[u8]>]) -> Vec<Value>;
        set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> ();
        add(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> bool;
        replace(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> bool;
        append(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> bool;
        prepend(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> bool;
        cas(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, token: u64) -> Outcome;
        store(verb: StoreVerb, key: &[u8], flags: u32, exptime: i64, value: &[u8]) -> Outcome;
        delete(key: impl AsRef<[u8]>) -> bool;
        incr(key: impl AsRef<[u8]>, delta: u64) -> Option<u64>;
        decr(key: impl AsRef<[u8]>, delta: u64) -> Option<u64>;
        version() -> String;
        stats(what: &str) -> Vec<(String, String)>;
    }
}

/// The reason why a request failed. See [`crate::Error`] for details on each variant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Error {
    /// No server replied. The request was not executed.
    Unreachable {
        /// The addresses that were tried.
        tried: Vec<Tried>,
        /// A suggestion for how the user can fix the problem.
        advice: &'static str,
    },
    /// A write got no reply and may have taken effect.
    OutcomeUnknown {
        /// A description of why there was no reply.
        cause: String,
    },
    /// The text after `SERVER_ERROR`.
    ServerError(String),
    /// The text after `CLIENT_ERROR`.
    ClientError(String),
    /// The key is invalid.
    InvalidKey {
        /// The key, escaped and truncated for display.
        key: String,
        /// The rule that the key violates.
        why: &'static str,
    },
    /// The value is too large.
    TooLarge {
        /// The size of the value in bytes.
        bytes: usize,
        /// The limit, if this client knows it.
        limit: Option<usize>,
    },
}

/// An address that the client tried, with the result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tried {
    /// The address that was tried.
    pub address: SocketAddr,
    /// The kind of node at the address.
    pub role: Role,
    /// A description of the result of the last attempt.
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
            // These cannot occur, because this module has no listings or locks and sends one
            // request at a time.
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
