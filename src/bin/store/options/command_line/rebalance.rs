//! The command for several clusters behind twemproxy.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use client::AccessArgs;

/// `store rebalance`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  \
    store rebalance nutcracker.yml --dry-run\n  \
    store rebalance nutcracker.yml\n\n\
    This finds each item that is not in the cluster where twemproxy looks for it, copies it there,\n\
    and then deletes the original. Stop the proxies first, and start them with FILE afterwards.\n\
    After an interruption, run it again. Run only one at a time.")]
pub(crate) struct RebalanceArgs {
    /// The configuration of twemproxy, with the clusters as they shall be
    pub(crate) file: PathBuf,
    /// Use only this pool of FILE [default: all, which must agree on the owners]
    #[arg(long, value_name = "NAME")]
    pub(crate) pool: Option<String>,
    /// Also move all items out of this cluster, which FILE no longer has; may be repeated
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) drain: Vec<String>,
    /// Which item stays if the owner has another one with the same key [default: both, and fail]
    #[arg(long, value_name = "WHICH")]
    pub(crate) prefer: Option<Preferred>,
    /// Count what would be moved, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// The login and the TLS for all clusters.
    #[command(flatten)]
    pub(crate) access: AccessArgs,
}

/// The values of `--prefer`.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub(crate) enum Preferred {
    Owner,
    Misplaced,
}
