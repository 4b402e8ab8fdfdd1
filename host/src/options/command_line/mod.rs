//! The command line: commands, their options and their help.

mod cluster;
mod files;
pub(super) mod help;
mod nodes;

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Args, CommandFactory, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use client::lbs::LbNames;

pub use cluster::*;
pub use files::*;
pub use nodes::*;

/// The default data folder.
pub const DEFAULT_DIR: &str = "store-data";

/// A replicated, durable, linearizable key-value store for memcached and Redis
/// clients.
#[derive(Parser, Debug)]
#[command(
    name = "store",
    version,
    arg_required_else_help = true,
    max_term_width = 100,
    after_help = "Examples:\n  \
        store up                      a load balancer and three servers on this machine\n  \
        store redis-server            one server in the foreground, with the flags of redis-server\n  \
        store status --watch          what they do\n  \
        store doctor                  what is wrong, and what to do about it\n  \
        store addsrv                  one more server\n  \
        store stop srv-2              stop one; `store start srv-2` brings it back\n  \
        store restart --all           one node after the other, while the cluster serves\n  \
        store down                    stop everything; the data stays\n\n\
        Which cluster? Commands ask the load balancers of the first source that names any:\n  \
        1. --lb, with their addresses for clients: HOST:PORT, or HOST if the port is 5002\n  \
        2. the data folder (--dir): its own load balancers, or those its servers register with\n  \
        3. the variable STORE_LB, in the form of --lb\n  \
        4. 127.0.0.1:5002; the command then says so\n\
        `client` does the same without 2. Only `addsrv --join` takes addresses for servers.\n\n\
        The cluster key is `cluster.key` in the data folder, or the file that STORE_KEY_FILE names.\n\n\
        Exit codes: 0 done, 1 refused, 2 wrong command line, 3 cluster unreachable or outcome unknown.\n\
        A server that an operator has removed ends with 4: do not restart it automatically (systemd:\n\
        RestartPreventExitStatus=4)."
)]
pub struct Cli {
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run a whole cluster on this machine: a load balancer and servers
    Up(Box<UpArgs>),
    /// Add a load balancer as a background process
    Addlb(AddLbArgs),
    /// Add a server as a background process and register it
    Addsrv(AddSrvArgs),
    /// Run one server of a fixed cluster, without a load balancer, in the foreground
    Run(RunArgs),
    /// Show the cluster: its leader, and the state and load of each server
    Status(StatusArgs),
    /// Check this machine, the data folder and the cluster, and say what to do
    Doctor(DoctorArgs),
    /// Start stopped nodes as they ran before
    Start(StartArgs),
    /// Restart nodes one at a time, while the cluster serves
    Restart(RestartArgs),
    /// Show or change the cluster's settings
    Config(SettingsArgs),
    /// List, add or remove the cluster's users, or change a password
    User(UserArgs),
    /// Stop one node gracefully; its data stays
    Stop(StopArgs),
    /// Stop every node of a data folder gracefully; the data stays
    Down(DownArgs),
    /// Remove a server from the cluster
    Removesrv(RemoveArgs),
    /// Have the cluster forget a load balancer that is gone
    Removelb(RemoveLbArgs),
    /// Hand leadership to another server
    Transfer(TransferArgs),
    /// Move the voters to other servers, such as the standbys of another region
    Switchover(SwitchoverArgs),
    /// Set a cluster's time that is ahead back to that of its servers' clocks
    ResetTime(ClusterArgs),
    /// Print a server's log-file: `<index> <key> <value>`
    Log(LogArgs),
    /// Print a server's keystore: `<key> <value>`
    Keystore(KeystoreArgs),
    /// Check every checksum of servers' files and backups
    Verify(VerifyArgs),
    /// Write a consistent snapshot of the cluster's data to a file
    Backup(BackupArgs),
    /// Make the first server of a new cluster from a backup
    Restore(RestoreArgs),
    /// Copy the items of a running memcached or Redis into the cluster
    Migrate(MigrateArgs),
    /// Move the items of several clusters behind twemproxy to those that own their keys
    Rebalance(RebalanceArgs),
    /// Continue with one surviving server after a permanent loss of the majority
    Recover(RecoverArgs),
    /// End the finding about clusters that have given way after a recovery
    ClearRivals(ClusterArgs),
    /// Print the completions of `store` or `client` for a shell
    #[command(hide = true)]
    Completions(CompletionsArgs),
    /// Write the manual pages of `store` and `client` to a folder
    #[command(hide = true)]
    Man(ManArgs),
    /// The image's health check: fail if the container's `up --foreground` does not serve
    #[command(hide = true)]
    Healthcheck,
}

/// The option of all commands that use a data folder.
#[derive(Args, Clone, Debug)]
pub struct DataDirArgs {
    /// Data folder, with one folder for each node [default: the variable STORE_DIR, or store-data]
    #[arg(long, value_parser = PathBufValueParser::new().map(data_folder))]
    dir: Option<PathBuf>,
}

/// The data folder that `dir` stands for. It may also be Redis's `dir`, with the data folder within.
pub fn data_folder(dir: PathBuf) -> PathBuf {
    let inner = dir.join(DEFAULT_DIR);
    if has_nodes(&inner) && !has_nodes(&dir) { inner } else { dir }
}

/// Whether a command has made nodes in this folder, or has begun to.
pub fn has_nodes(dir: &Path) -> bool {
    let mut folders = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
    folders.any(|node| {
        ["settings.json.copy", "keystore-file", "log-file"]
            .iter()
            .any(|file| node.join(file).exists())
    })
}

impl DataDirArgs {
    /// The data folder to use.
    pub fn dir(&self) -> &Path {
        self.dir.as_deref().unwrap_or(Path::new(DEFAULT_DIR))
    }

    /// Whether the folder was given on the command line.
    pub fn is_given(&self) -> bool {
        self.dir.is_some()
    }
}

impl Command {
    fn cluster(&self) -> Option<&ClusterArgs> {
        match self {
            Command::Status(args) => Some(&args.cluster),
            Command::Doctor(args) => Some(&args.cluster),
            Command::Backup(args) => Some(&args.cluster),
            Command::Removesrv(args) => Some(&args.cluster),
            Command::Switchover(args) => Some(&args.cluster),
            Command::Transfer(args) => Some(&args.cluster),
            Command::Config(args) => Some(&args.cluster),
            Command::User(args) => Some(&args.cluster),
            Command::Removelb(args) => Some(&args.cluster),
            Command::ResetTime(args) | Command::ClearRivals(args) => Some(args),
            Command::Migrate(args) => Some(&args.cluster),
            _ => None,
        }
    }

    /// The load balancers that the command asks, as they were typed.
    pub fn lb_names(&self) -> Vec<String> {
        client::lbs::typed_names(self.cluster().map_or(&LbNames::default(), |args| &args.lbs))
    }

    /// The long options, with their values, that a following command needs again.
    pub fn repeated_options(&self) -> Vec<(&'static str, String)> {
        let dir = self.data_dir().map(|dir| ("dir", dir.to_string_lossy().into_owned()));
        let lbs = self.cluster().and_then(|args| args.lbs.typed()).map(|lbs| ("lb", lbs));
        dir.into_iter().chain(lbs).collect()
    }

    /// The data folder that the command works on, unless that is the default one.
    pub fn data_dir(&self) -> Option<&Path> {
        let data_dir = match self {
            Command::Up(args) => &args.data_dir,
            Command::Addlb(args) => &args.node.data_dir,
            Command::Addsrv(args) => &args.node.data_dir,
            Command::Start(args) => &args.shared.data_dir,
            Command::Restart(args) => &args.shared.data_dir,
            Command::Stop(args) => &args.data_dir,
            Command::Down(args) => &args.data_dir,
            Command::Restore(args) => &args.data_dir,
            // This command gets the folder of a server within the data folder.
            Command::Recover(args) => {
                let parent = args.dir.parent()?;
                let here = parent.as_os_str().is_empty();
                return unless_default(if here { Path::new(".") } else { parent });
            }
            Command::Log(args) => &args.data_dir,
            Command::Keystore(args) => &args.data_dir,
            Command::Verify(args) => &args.data_dir,
            Command::Run(_)
            | Command::Rebalance(_)
            | Command::Completions(_)
            | Command::Man(_)
            | Command::Healthcheck => {
                return None;
            }
            Command::Status(_)
            | Command::Doctor(_)
            | Command::Backup(_)
            | Command::Removesrv(_)
            | Command::Migrate(_)
            | Command::Config(_)
            | Command::User(_)
            | Command::Removelb(_)
            | Command::ResetTime(_)
            | Command::ClearRivals(_)
            | Command::Switchover(_)
            | Command::Transfer(_) => &self.cluster()?.data_dir,
        };
        unless_default(data_dir.dir())
    }

    /// Whether the command changes nothing, not even the terminal, so that it may end at any time.
    pub fn only_looks(&self) -> bool {
        match self {
            Command::Status(args) => !args.draws(),
            Command::Log(_)
            | Command::Keystore(_)
            | Command::Verify(_)
            | Command::Completions(_) => true,
            _ => false,
        }
    }
}

fn unless_default(dir: &Path) -> Option<&Path> {
    let absolute = |dir: &Path| std::path::absolute(dir).ok();
    // With the variable, a command without `--dir` would use another folder.
    let has_variable = std::env::var_os("STORE_DIR").is_some_and(|dir| !dir.is_empty());
    (has_variable || absolute(dir) != absolute(Path::new(DEFAULT_DIR))).then_some(dir)
}

/// The programs that are installed.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    Store,
    Client,
}

impl Program {
    pub fn command_line(self) -> clap::Command {
        match self {
            Program::Store => help::with_pages(Cli::command()),
            Program::Client => client::command_line(),
        }
    }
}

/// `store completions`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store completions bash > /etc/bash_completion.d/store\n  \
    store completions zsh client > ~/.zfunc/_client\n  \
    store completions fish > ~/.config/fish/completions/store.fish")]
pub struct CompletionsArgs {
    /// The shell
    pub shell: Shell,
    /// The program
    #[arg(default_value = "store")]
    pub program: Program,
}

/// `store man`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  store man /usr/local/share/man/man1")]
pub struct ManArgs {
    /// Folder for the pages; it is made if it is missing
    pub dir: PathBuf,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
