//! This crate as it was in release b67f1a9, as thin wrappers around today's.
//!
//! Most programs for that release compile without this module. It is for those that use a name
//! which has another shape today, such as `Cluster::another()`. They need one more line:
//!
//! ```
//! # #![allow(deprecated)]
//! use store_client::v0 as client;
//!
//! let cluster = client::Cluster::new(Vec::new(), client::Options::default());
//! let beside = cluster.another();
//! ```
//!
//! | in `v0` | today |
//! | --- | --- |
//! | `cluster.another()` | `cluster.clone()`, or `cluster.another(options)` |
//! | `Options`, `Console` and `Tried` with all their fields | also `connections` and `access`; `is_process`; `kind` for `role` |
//! | a `match` of all variants of `Error` | also `Busy`, `ListingBroken` and `Locked` |
//! | `bench::Plan`, `bench::run(plan, targets)`, `Targets::fixed(servers)` | other fields; a third argument `&Ends::new()`; a second one, `Access` |

#![allow(deprecated, reason = "this module provides them")]

mod cluster;
mod error;

use std::ffi::OsString;
use std::io::{BufRead, Write};

pub use crate::{Outcome, Role, Value, race};
pub use cluster::{Cluster, Options};
pub use error::{Error, Tried};

/// The input and output of the command.
pub struct Console<'a> {
    /// Standard input.
    pub stdin: &'a mut dyn BufRead,
    /// Results.
    pub stdout: &'a mut dyn Write,
    /// Messages and errors.
    pub stderr: &'a mut dyn Write,
    /// Whether standard input is a terminal.
    pub interactive: bool,
}

/// Runs `client` within this process, as [`crate::run`] does.
pub fn run(arguments: impl IntoIterator<Item = OsString>, console: &mut Console<'_>) -> u8 {
    let Console { stdin, stdout, stderr, interactive } = console;
    let (interactive, is_process) = (*interactive, false);
    crate::run(arguments, &mut crate::Console { stdin, stdout, stderr, interactive, is_process })
}

/// The load generator.
pub mod bench {
    use std::net::SocketAddr;

    use super::{Error, Options};
    pub use crate::bench::v0::{BenchArgs, Limit, Plan, Progress, Report};
    pub use crate::bench::{Latency, Operation, Stopwatch, Tally};

    /// The servers under load.
    #[derive(Debug)]
    pub struct Targets(crate::bench::Targets);

    impl Targets {
        /// Fixed servers.
        pub fn fixed(servers: Vec<SocketAddr>) -> Self {
            Targets(crate::bench::Targets::fixed(servers, crate::Access::default()))
        }

        /// The leader from a load balancer. With `spread`, all servers that it lists.
        pub fn discovered(
            lbs: Vec<SocketAddr>,
            options: &Options,
            spread: bool,
        ) -> Result<Self, Error> {
            Ok(Targets(crate::bench::Targets::discovered(lbs, &options.clone().into(), spread)?))
        }
    }

    /// Runs `plan` against `targets`.
    pub fn run(plan: &Plan, targets: Targets) -> Result<Report, Error> {
        Ok(Report(crate::bench::run(&plan.into(), targets.0, &crate::bench::Ends::new())?))
    }
}
