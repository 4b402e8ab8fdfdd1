//! The options of `store shards`.
//!
//! A sharded *deployment* consists of several clusters, its *shards*. Each key belongs to one of
//! 16,384 hash *slots*, and each slot to one shard. A shard that was restored or recovered refuses
//! to serve until it is *readmitted*, because the original cluster might still serve the same
//! slots.

use std::time::Duration;

use clap::{Args, Subcommand};
use client_tools::values::duration;
use host::operator::ClusterArgs;
use model::shards::{ShardId, Slots};

/// Arguments of `store shards`.
#[derive(Args, Debug)]
#[command(mut_arg("dir", |argument| argument.global(true)))]
#[command(mut_arg("lb", |argument| argument.global(true)))]
#[command(after_help = "Examples:\n  \
    store shards form a:6379 a:6380 a:6381\n  \
    store shards add a:6382\n  \
    store shards remove 2 --dry-run\n\n\
    `store status` shows the shards. To run them all on one machine, use `store up --shards`.")]
pub(crate) struct ShardsArgs {
    #[command(subcommand)]
    pub(crate) action: ShardsAction,
    /// Any shard of the deployment, and the data directory that has the cluster key.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// The subcommands of `store shards`.
#[derive(Subcommand, Debug)]
pub(crate) enum ShardsAction {
    /// Make running clusters the shards of one deployment
    Form(FormArgs),
    /// Add empty clusters as shards, and even out the slots
    Add(AddShardsArgs),
    /// Move all slots of shards to the others, and remove those shards
    Remove(RemoveShardsArgs),
    /// Move chosen slots to a shard
    Move(MoveSlotsArgs),
    /// Give all shards the same number of slots
    Balance(DryRunArgs),
    /// Cancel the moves in progress; slots that have already moved stay where they are
    Cancel,
}

/// The `--dry-run` option, which `add`, `remove`, `move` and `balance` share.
#[derive(Args, Debug)]
pub(crate) struct DryRunArgs {
    /// Only show which slots would move
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// Arguments of `store shards add`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  store shards add d:6379 --lb a:6379\n\n\
    The new clusters need the same cluster key, requirepass and user files as the existing\n\
    shards, and receive their other users, their functions and their settings.\n\
    If the existing cluster is not sharded yet, it becomes the first shard.\n\
    You can safely repeat the command, for example after an interruption.")]
pub(crate) struct AddShardsArgs {
    /// One load balancer of each new shard, by its address for clients
    #[arg(value_name = "HOST[:PORT]", required = true)]
    pub(crate) hosts: Vec<String>,
    #[command(flatten)]
    pub(crate) preview: DryRunArgs,
    /// How long to wait for the clusters to have leaders
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(crate) wait: Duration,
}

/// Arguments of `store shards remove`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  store shards remove 3\n\n\
    A removed shard keeps redirecting clients until you stop it.")]
pub(crate) struct RemoveShardsArgs {
    /// The numbers of the shards, as `store status` shows them
    #[arg(value_name = "SHARD", required_unless_present = "above")]
    pub(crate) shards: Vec<ShardId>,
    /// Remove all shards with a number above N
    #[arg(long, value_name = "N", conflicts_with = "shards")]
    pub(crate) above: Option<ShardId>,
    /// Also remove unreachable shards that own slots, because they are permanently lost. The slots
    /// of an unfinished move return to their source, and their other slots lose their keys. Slots
    /// that are missing after a restore become empty too
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) accept_loss: bool,
    #[command(flatten)]
    pub(crate) preview: DryRunArgs,
}

/// Arguments of `store shards move`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store shards move --key '{mail}' --to 3\n  \
    store shards move --slots 0-99,512 --to 2")]
pub(crate) struct MoveSlotsArgs {
    /// The slots to move, e.g. `0-99,512`
    #[arg(long, value_name = "LIST", required_unless_present = "key")]
    pub(crate) slots: Option<Slots>,
    /// Move the slot of this key or hash tag; can be repeated
    #[arg(long, value_name = "KEY")]
    pub(crate) key: Vec<String>,
    /// The number of the shard that gets the slots
    #[arg(long, value_name = "SHARD")]
    pub(crate) to: ShardId,
    #[command(flatten)]
    pub(crate) preview: DryRunArgs,
}

/// Arguments of `store shards form`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store shards form a:6379 a:6380 a:6381\n  \
    store shards form a:6379 a:6380 d:6381 --readmit    after restoring shard 3 on the host d\n\n\
    Each key belongs to one of 16,384 hash slots, and each shard owns some of the slots. If all\n\
    clusters are empty, the slots are divided evenly. Only the first cluster may have data, in\n\
    which case it keeps all slots unless you add --balance.\n\n\
    All clusters need the same cluster key. List them as arguments, not with --lb. You can safely\n\
    repeat the command, for example after an interruption.")]
pub(crate) struct FormArgs {
    /// One load balancer of each shard, by its address for clients [default: the shards in the data
    /// directory]
    #[arg(value_name = "HOST[:PORT]")]
    pub(crate) hosts: Vec<String>,
    /// Let shards that were restored or recovered serve their slots again
    #[arg(long)]
    pub(crate) readmit: bool,
    /// Replace shard N, whose data is lost, with an empty cluster. List the shards in order, with
    /// that cluster in its place. It takes over the shard's slots, but none of its keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) replace: Option<u16>,
    /// Accept that keys are lost. A restored shard has no keys for the slots that it received after
    /// its backup was taken. With this option, it serves those slots as empty instead of refusing
    /// requests for them
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// After forming the deployment, spread the slots evenly over the shards. Slots move only if a
    /// shard has none, or if an earlier move is unfinished or has failed
    #[arg(long)]
    pub(crate) balance: bool,
    /// How long to wait for the clusters to have leaders
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(crate) wait: Duration,
}
