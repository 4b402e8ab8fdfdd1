//! The options of `store shards`.
//!
//! A sharded *deployment* consists of several clusters, its *shards*. A database is *whole* on one
//! shard, except that database 0 can be *spread*: each of its keys belongs to one of 16,384 hash
//! *slots*, and each slot to one shard. A shard that was restored or recovered refuses to serve
//! until it is *readmitted*, because the original cluster might still serve the same keys.

use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{ArgGroup, Args, Subcommand};
use client_tools::values::duration;
use host::operator::ClusterArgs;
use model::item::{DATABASES, Db};
use model::shards::{ShardId, Slots};

/// Arguments of `store shards`.
#[derive(Args, Debug)]
#[command(mut_arg("dir", |argument| argument.global(true)))]
#[command(mut_arg("lb", |argument| argument.global(true)))]
#[command(after_help = "Examples:\n  \
    store shards form a:6379 a:6380 a:6381\n  \
    store shards add a:6382\n  \
    store shards move --database 3 --to 2\n  \
    store shards spread\n  \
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
    /// Add empty clusters as shards
    Add(AddShardsArgs),
    /// Move all slots and databases of shards to the others, and remove those shards
    Remove(RemoveShardsArgs),
    /// Move a whole database, or chosen slots of database 0, to a shard
    Move(MoveSlotsArgs),
    /// Divide database 0 among all shards by hash slot; this cannot be undone
    Spread(SpreadArgs),
    /// Give all shards the same number of slots
    Balance(DryRunArgs),
    /// Cancel the moves in progress; what has already moved stays where it is
    Cancel,
}

/// The `--dry-run` option, which `add`, `remove`, `move`, `spread` and `balance` share.
#[derive(Args, Debug)]
pub(crate) struct DryRunArgs {
    /// Only show what would move
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// Arguments of `store shards add`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  store shards add d:6379 --lb a:6379\n\n\
    The new clusters need the same cluster key, requirepass and user files as the existing\n\
    shards, and receive their other users, their functions and their settings.\n\
    If the existing cluster is not sharded yet, it becomes the first shard.\n\
    If database 0 is whole and `cluster-clients` is off, no data move until you run\n\
    `store shards move --database` or `store shards spread`. Otherwise the slots are evened out.\n\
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
    A removed shard keeps forwarding or redirecting its clients until you stop it.")]
pub(crate) struct RemoveShardsArgs {
    /// The numbers of the shards, as `store status` shows them
    #[arg(value_name = "SHARD", required_unless_present = "above")]
    pub(crate) shards: Vec<ShardId>,
    /// Remove all shards with a number above N
    #[arg(long, value_name = "N", conflicts_with = "shards")]
    pub(crate) above: Option<ShardId>,
    /// Also remove unreachable shards that own slots or databases, because they are permanently
    /// lost. What an unfinished move was bringing them returns to its source, and their other slots
    /// and databases lose their keys. Those that are missing after a restore become empty too
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) accept_loss: bool,
    #[command(flatten)]
    pub(crate) preview: DryRunArgs,
}

/// Arguments of `store shards move`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store shards move --database 3 --to 2\n  \
    store shards move --key '{mail}' --to 3\n  \
    store shards move --slots 0-99,512 --to 2")]
#[command(group = ArgGroup::new("what").args(["database", "slots", "key"]))]
#[command(mut_group("what", |group| group.required(true).multiple(true)))]
pub(crate) struct MoveSlotsArgs {
    /// The database to move as a whole. This can be 0 until that database is spread
    #[arg(long, value_name = "N", conflicts_with_all = ["slots", "key"])]
    #[arg(value_parser = clap::value_parser!(Db).range(0..i64::from(DATABASES)))]
    pub(crate) database: Option<Db>,
    /// The slots of database 0 to move, e.g. `0-99,512`
    #[arg(long, value_name = "LIST")]
    pub(crate) slots: Option<Slots>,
    /// Move the slot of this key or hash tag; can be repeated
    #[arg(long, value_name = "KEY")]
    pub(crate) key: Vec<String>,
    /// The number of the shard that gets the database or the slots
    #[arg(long, value_name = "SHARD")]
    pub(crate) to: ShardId,
    #[command(flatten)]
    pub(crate) preview: DryRunArgs,
}

/// Arguments of `store shards spread`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store shards spread\n  \
    store shards spread --watch 1h --dry-run    only look for requests that would fail\n\n\
    In a spread database, a transaction, a script or a blocking command can use only the keys of\n\
    one hash slot. So this command first watches the requests at all load balancers, and refuses\n\
    if any of them would fail. You can safely repeat it, for example after an interruption.")]
pub(crate) struct SpreadArgs {
    /// How long to watch the requests first
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration)]
    pub(crate) watch: Duration,
    /// Do not watch the requests first
    #[arg(long, conflicts_with = "watch")]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) preview: DryRunArgs,
}

/// Arguments of `store shards form`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store shards form a:6379 a:6380 a:6381\n  \
    store shards form a:6379 a:6380 d:6381 --readmit    after restoring shard 3 on the host d\n\n\
    If all clusters are empty, the 16,384 hash slots of database 0 are divided evenly among\n\
    them, and `cluster-clients` is on by default. Only the first cluster may have data, in which\n\
    case it keeps all databases whole.\n\n\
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
    /// that cluster in its place. It takes over the shard's slots and databases, but none of its keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) replace: Option<u16>,
    /// Accept that keys are lost. A restored shard has no keys for the slots and databases that it
    /// received after its backup was taken. With this option, it serves them as empty instead of refusing
    /// requests for them
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// After forming the deployment, divide the slots evenly among the shards. Slots move only if a
    /// shard has none, or if an earlier move is unfinished or has failed. Fails if database 0 is
    /// whole and `cluster-clients` is off
    #[arg(long)]
    pub(crate) balance: bool,
    /// Like --balance, but leave database 0 whole, without failing, if `cluster-clients` is off
    #[arg(long, conflicts_with = "balance")]
    pub(crate) auto_balance: bool,
    /// Set `cluster-clients` on all shards, before any slots move
    #[arg(long, value_name = "on|off", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    pub(crate) cluster_clients: Option<bool>,
    /// How long to wait for the clusters to have leaders
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration)]
    pub(crate) wait: Duration,
}
