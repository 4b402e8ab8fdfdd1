//! The command line: commands, their options and their help.

mod cluster;
mod files;
mod help;
mod nodes;
mod shard_option;
mod shards;
mod target;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
pub(crate) use cluster::*;
use config::sources::{self, Parsed, Variables};
use config::values::resolve_data_dir;
use config::{HostConfig, StartCommand};
pub(crate) use files::*;
pub(crate) use host::operator::{ClusterArgs, DataDirArgs};
use host::output::CommandResult;
use model::shards::ShardId;
pub(crate) use nodes::*;
pub(crate) use shards::*;

/// A replicated, durable, linearizable key-value store for memcached and Redis
/// clients.
#[derive(Parser, Debug)]
#[command(
    name = "store",
    version,
    arg_required_else_help = true,
    max_term_width = 100,
    after_help = "Examples:\n  \
        store up                      start a load balancer and three servers on this machine\n  \
        store redis-server            run one server in the foreground, with the flags of redis-server\n  \
        store status --watch          show what the nodes are doing\n  \
        store doctor                  find problems and suggest fixes\n  \
        store addsrv                  add a server\n  \
        store stop srv-2              stop a server; `store start srv-2` brings it back\n  \
        store restart --all           restart one node at a time, while the cluster keeps serving\n  \
        store down                    stop everything and keep the data\n\n\
        Which cluster? Commands use the load balancers from the first of these sources that names any:\n  \
        1. --lb, with their client addresses: HOST:PORT, or HOST if the port is 5002\n  \
        2. the data directory (--dir): its own load balancers, or those its servers register with\n  \
        3. the variable STORE_LB, in the form of --lb\n  \
        4. 127.0.0.1:5002, or the one host that runs on this machine; the command reports this\n\
        `client` does the same, but skips step 2. Only `addsrv --join` takes addresses for servers.\n\n\
        The cluster key is `cluster.key` in the data directory, or the file that STORE_KEY_FILE names.\n\n\
        Exit codes: 0 done, 1 refused, 2 wrong command line, 3 cluster unreachable or outcome unknown.\n\
        A server that an operator has removed exits with 4: do not restart it automatically (systemd:\n\
        RestartPreventExitStatus=4)."
)]
#[command(mut_subcommands = shard_option::add_to)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands of `store`.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// `store redis-server`. It has no clap definition of its own: [`parse`] reads its arguments
    /// with the definition of `up`, and `help` adds its help page.
    #[command(skip)]
    RedisServer(UpArgs),
    /// Run a complete cluster on this machine: a load balancer and servers
    Up(UpArgs),
    /// Add a load balancer as a background process
    Addlb(AddLbArgs),
    /// Add a server as a background process and register it
    Addsrv(AddSrvArgs),
    /// Run one server of a fixed cluster, without a load balancer, in the foreground
    Run(RunArgs),
    /// Show the cluster: its leader, and the state and load of each server
    Status(StatusArgs),
    /// Check this machine, the data directory and the cluster, and suggest fixes
    Doctor(DoctorArgs),
    /// Start stopped nodes with their previous options
    Start(StartArgs),
    /// Restart nodes one at a time, while the cluster keeps serving
    Restart(RestartArgs),
    /// Show or change the cluster's settings
    Config(SettingsArgs),
    /// List, add or remove the cluster's users, or change a password
    User(UserArgs),
    /// Stop one node gracefully, keeping its data
    Stop(StopArgs),
    /// Stop all nodes of a data directory gracefully, keeping their data
    Down(DownArgs),
    /// Remove a server from the cluster
    Removesrv(RemoveArgs),
    /// Remove a load balancer that no longer exists from the cluster
    Removelb(RemoveLbArgs),
    /// Transfer leadership to another server
    Transfer(TransferArgs),
    /// Make other servers the voters, such as the standbys in another region
    Switchover(SwitchoverArgs),
    /// Join several clusters into a deployment that divides the keys among them
    Shards(ShardsArgs),
    /// Reset the cluster's time to the servers' clocks if it has run ahead
    ResetTime(ClusterArgs),
    /// Print a server's log-file: `<index> <key> <value>`
    Log(LogArgs),
    /// Print a server's keystore: `<key> <value>`
    Keystore(KeystoreArgs),
    /// Verify all checksums in server files and backups
    Verify(VerifyArgs),
    /// Write a consistent snapshot of the cluster's data to a file
    Backup(BackupArgs),
    /// Create the first server of a new cluster from a backup
    Restore(RestoreArgs),
    /// Copy the keys of a running memcached or Redis into the cluster
    Migrate(MigrateArgs),
    /// Continue with one surviving server after a permanent loss of the majority
    Recover(RecoverArgs),
    /// Clear the warning about rival clusters that yielded after a recovery
    ClearRivals(ClusterArgs),
    /// Print shell completions for `store` or `client`
    #[command(hide = true)]
    Completions(CompletionsArgs),
    /// Write the manual pages of `store` and `client` to a directory
    #[command(hide = true)]
    Man(ManArgs),
    /// Container health check: fail if the container's `up --foreground` is not serving
    #[command(hide = true)]
    Healthcheck,
    /// Kubernetes preStop hook: wait until the cluster no longer needs this pod
    #[command(hide = true)]
    PreStop(PreStopArgs),
}

/// A parsed command, with the configuration from its flags, environment variables and files.
#[derive(Debug)]
pub(crate) struct Invocation {
    pub(crate) command: Command,
    /// The configuration for the nodes. Empty unless the command starts nodes.
    pub(crate) config: HostConfig,
    /// The value of `--shard`.
    pub(crate) shard: Option<ShardId>,
    /// Warnings about the configuration.
    pub(crate) warnings: Vec<String>,
}

/// Parses a command line. The inner error is clap's usage error or help text.
///
/// # Errors
/// Fails if an environment variable, a file, or a memcached or Redis flag is invalid.
pub(crate) fn parse(
    argv: Vec<OsString>,
    variables: &Variables,
) -> CommandResult<Result<Invocation, clap::Error>> {
    let definition = || help::with_help_pages(Cli::command());
    let Parsed { starter, matches, host: config, notes } =
        sources::parse(definition(), argv, variables)?;

    // `redis-server` is parsed with the definition of `up`, so clap has produced the help of `up`.
    // Replace it with the page for `redis-server`.
    let matches = match matches {
        Err(help) if starter == Some(StartCommand::RedisServer) && !help.use_stderr() => {
            definition().try_get_matches_from(["store", "redis-server", "--help"])
        }
        other => other,
    };
    let shard = matches.as_ref().ok().and_then(shard_option::value);
    Ok(matches.and_then(|it| Cli::from_arg_matches(&it)).map(|Cli { command }| {
        let mut command = match (starter, command) {
            (Some(StartCommand::RedisServer), Command::Up(args)) => Command::RedisServer(args),
            (_, command) => command,
        };

        // Without `--dir`, take the data directory from the environment.
        if let Some((args, (_, dir))) = command.data_dir().zip(variables.find("dir")) {
            args.dir.get_or_insert_with(|| resolve_data_dir(dir.into()));
        }
        Invocation { command, config, shard, warnings: notes }
    }))
}

impl Command {
    /// Returns whether the command changes nothing, not even the terminal's state, so that it can
    /// safely be killed at any time.
    pub(crate) fn is_safe_to_kill(&self) -> bool {
        match self {
            Command::Status(args) => !args.draws_live_view(),
            Command::Log(_)
            | Command::Keystore(_)
            | Command::Verify(_)
            | Command::Completions(_) => true,
            _ => false,
        }
    }
}

/// The installed binaries.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Program {
    Store,
    Client,
}

impl Program {
    pub(crate) fn command_line(self) -> clap::Command {
        match self {
            Program::Store => help::with_help_pages(Cli::command()),
            Program::Client => client_tools::command_line(),
        }
    }
}

/// Arguments of `store completions`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store completions bash > /etc/bash_completion.d/store\n  \
    store completions zsh client > ~/.zfunc/_client\n  \
    store completions fish > ~/.config/fish/completions/store.fish")]
pub(crate) struct CompletionsArgs {
    /// Shell to generate completions for
    pub(crate) shell: Shell,
    /// Program to generate completions for
    #[arg(default_value = "store")]
    pub(crate) program: Program,
}

/// Arguments of `store man`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  store man /usr/local/share/man/man1")]
pub(crate) struct ManArgs {
    /// Directory for the pages, which is created if necessary
    pub(crate) dir: PathBuf,
}
