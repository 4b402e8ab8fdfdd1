//! The options of `store shards`.

use std::time::Duration;

use clap::{Args, Subcommand};
use client::values::duration;

use super::DataDirArgs;

/// Arguments of `store shards`.
#[derive(Args, Debug)]
#[command(mut_arg("dir", |argument| argument.global(true)))]
#[command(after_help = "Example:\n  store shards form a:6379 a:6380 a:6381\n\n\
    `store status` shows the shards. To run them all on one machine, use `store up --shards`.")]
pub(crate) struct ShardsArgs {
    #[command(subcommand)]
    pub(crate) action: ShardsAction,
    /// The data directory that has the cluster key.
    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,
}

/// The subcommands of `store shards`.
#[derive(Subcommand, Debug)]
pub(crate) enum ShardsAction {
    /// Make running clusters the shards of one deployment
    Form(FormArgs),
}

/// Arguments of `store shards form`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store shards form a:6379 a:6380 a:6381\n  \
    store shards form a:6379 a:6380 d:6381 --readmit    after restoring shard 3 on the host d\n\n\
    All clusters need the same cluster key. Empty clusters divide the slots evenly. If the first\n\
    one has data, it keeps all slots. You can safely repeat the command, also after an interruption.")]
pub(crate) struct FormArgs {
    /// One load balancer of each shard, by its address for clients [default: the shards in the data
    /// directory]
    #[arg(value_name = "HOST[:PORT]")]
    pub(crate) hosts: Vec<String>,
    /// Let shards that were restored or recovered serve their slots again
    #[arg(long)]
    pub(crate) readmit: bool,
    /// Give up the data of shard N, and let the empty cluster at position N of the list take its
    /// slots
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) replace: Option<u16>,
    /// How long to wait for the clusters to have leaders
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(crate) wait: Duration,
}
