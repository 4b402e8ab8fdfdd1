//! The command-line arguments of `client`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use base::input::{self, RedisUrl};
use clap::{Args, Parser, Subcommand};
use client_bench::{Plan, RedisPlan, Shape};
use client_core::api::cluster::Cluster;
use client_core::routing::router::Options;
use model::commands::{Access, Spec};
use model::shards::ShardId;

use super::access::AccessOptions;
use super::exit::Stop;
use super::lbs::{self, LbNames};
use super::lock::{LockArgs, RunLockedArgs, SuperviseArgs};
use super::request::Request;
use super::txn::TxnArgs;
use super::watch::WatchArgs;
use crate::transfer::COPY_DEADLINE;

/// Options that are also accepted with a single dash, such as `-lbip`.
pub(super) const SINGLE_DASH_NAMES: [&str; 8] =
    ["lbip", "lbport", "lb", "server", "timeout", "key", "keys", "value"];

/// The default client port of the first server.
const SERVER_PORT: u16 = 7001;

const EXAMPLES: &str = "\
Examples:
  client set greeting 'hello world'
  client get greeting
  client get a b c
  client set photo --file photo.jpg
  client get photo --value-only > copy.jpg
  client set session abc --exptime 1h
  client ttl session
  client incr visits 5
  client lpush jobs mail                  any command of Redis
  client SET lock mine NX EX 30           in capitals, it is always Redis's
  client list user/                       the keys that begin with user/
  client list --db 3 --types              the keys of database 3, with their types
  client delete --prefix user/7/          deletes those keys at once
  client watch user/                      prints their changes
  client --server 127.0.0.1:7001 stats    asks one server, without a load balancer
  client --lb redis://10.0.0.1:5002/3 list
  client bench --op mix --duration 10s
  client --lb 192.168.1.10,192.168.1.11 get greeting    asks the first one that answers

Exit codes:
  0 done   1 refused (not found, not stored)   2 wrong command line
  3 the store cannot be reached, or the outcome of a write is unknown";

/// Read and write the keys of a store, or of any memcached
#[derive(Parser, Debug)]
#[command(name = "client", version, after_help = EXAMPLES, subcommand_required = true)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Print results as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Database to use, from 0 to 255 [default: 0]
    #[arg(long, global = true, value_name = "N")]
    pub(crate) db: Option<u8>,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Options that select the cluster and control how to connect to it.
#[derive(Args, Debug)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Target {
    #[command(flatten)]
    lbs: LbNames,
    #[command(flatten)]
    pub(crate) access: AccessOptions,
    /// Connect directly to these servers instead of asking a load balancer
    #[arg(
        long,
        global = true,
        value_name = "HOST[:PORT]",
        value_delimiter = ',',
        conflicts_with = "lb"
    )]
    server: Vec<String>,
    /// Connect only to the load balancer or server at this Unix socket
    #[arg(short = 's', long, global = true, value_name = "PATH", conflicts_with_all = ["lb", "server"])]
    unix_socket: Option<PathBuf>,
    /// Timeout for a request including its retries, e.g. 500ms, 5s or 1m [default: 5s; 1m for dump
    /// and load]
    #[arg(long, global = true, value_parser = input::positive_duration, value_name = "TIME")]
    timeout: Option<Duration>,
    /// Use only this shard of a sharded deployment, e.g. for `stats`, `list` or a Redis command
    /// without keys
    #[arg(long, global = true, value_name = "N")]
    pub(super) shard: Option<ShardId>,
    /// The load balancers of the shard that `--shard` names, once they are known.
    #[arg(skip)]
    pub(super) shard_hosts: Option<Vec<SocketAddr>>,
    /// See [`Command::may_guess_cluster`].
    #[arg(skip)]
    pub(super) may_guess: bool,
}

/// Addresses of load balancers or of servers.
#[derive(Clone, Debug)]
pub(crate) enum Addresses {
    Lbs(Vec<SocketAddr>),
    Servers(Vec<SocketAddr>),
}

impl Target {
    /// Returns the addresses as the user entered them.
    fn addresses_as_entered(&self) -> Vec<String> {
        match self.server.is_empty() {
            true => lbs::typed_names(&self.lbs),
            false => input::split_list(&self.server.join(",")).map(str::to_owned).collect(),
        }
    }

    /// Returns the database given in a URL, unless it is the default database.
    pub(super) fn db(&self) -> Option<u8> {
        // Ignore a malformed URL here, because `options` reports it.
        let url = RedisUrl::first_in(&self.addresses_as_entered()).ok().flatten()?;
        url.db.filter(|db| *db != 0 && self.unix_socket.is_none())
    }

    /// Builds the options for the client library.
    pub(super) fn options(&self) -> Result<Options, Stop> {
        let args = self.access.to_args();
        let access = match self.unix_socket {
            Some(_) => {
                args.read().map(|access| access.with_host_names(self.addresses_as_entered()))
            }
            None => args.read_for(&self.addresses_as_entered()),
        };
        let access = access.map_err(|error| Stop::Usage(error.to_string()))?;
        let access = match self.unix_socket.as_ref().filter(|_| self.shard_hosts.is_none()) {
            Some(path) => access.at_unix_socket(path.as_path().into()),
            None => access,
        };
        let defaults = Options::default();
        Ok(Options { deadline: self.timeout.unwrap_or(defaults.deadline), access, ..defaults })
    }

    pub(super) fn cluster(&self) -> Result<Cluster, Stop> {
        self.cluster_with(self.options()?)
    }

    /// Creates a client for a command that copies all keys, which has a longer default timeout.
    pub(super) fn cluster_for_copy(&self) -> Result<Cluster, Stop> {
        let deadline = self.timeout.unwrap_or(COPY_DEADLINE);
        self.cluster_with(Options { deadline, ..self.options()? })
    }

    fn cluster_with(&self, options: Options) -> Result<Cluster, Stop> {
        Ok(match self.addresses().map_err(Stop::Usage)? {
            Addresses::Lbs(lbs) if self.shard_hosts.is_some() => {
                Cluster::new(lbs, options).pinned()
            }
            Addresses::Lbs(lbs) => Cluster::new(lbs, options),
            Addresses::Servers(servers) => Cluster::with_servers(servers, options),
        })
    }

    pub(super) fn addresses(&self) -> Result<Addresses, String> {
        if let Some(hosts) = &self.shard_hosts {
            return Ok(Addresses::Lbs(hosts.clone()));
        }
        if self.unix_socket.is_some() {
            return Ok(Addresses::Servers(vec![client_core::connection::unix_socket::ADDRESS]));
        }
        if !self.server.is_empty() {
            return Ok(Addresses::Servers(lbs::resolve_each(&self.server, SERVER_PORT)?.concat()));
        }
        let lbs = match self.lbs.addresses()? {
            Some(lbs) => lbs,
            None => match lbs::of_environment()? {
                Some(lbs) => lbs,
                None => vec![lbs::find(self.may_guess)?],
            },
        };
        Ok(Addresses::Lbs(lbs))
    }
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    #[command(flatten)]
    Request(Request),
    /// Run a Redis command. The `redis` prefix is needed only if `client` has a command of the same
    /// name
    Redis {
        /// The command and its arguments, e.g. `LPUSH jobs mail`
        #[arg(value_name = "WORD", required = true)]
        words: Vec<OsString>,
    },
    /// Check conditions on several keys, then read and write them, in one atomic step
    Txn(TxnArgs),
    /// Print changes to the keys with a prefix, or run a command on each change
    Watch(WatchArgs),
    /// Write all keys to standard output, one per line
    Dump(DumpArgs),
    /// Load the keys from a file written by `dump`
    Load(LoadArgs),
    /// Run a command while holding a lock; other clients wait in a queue
    Lock(LockArgs),
    /// Internal to `lock`: terminate the command's processes before the lock can pass to another
    /// client
    #[command(hide = true)]
    SuperviseLocked(SuperviseArgs),
    /// Internal to `supervise-locked`: replace this process with the command
    #[command(hide = true)]
    RunLocked(RunLockedArgs),
    /// Read `client` and Redis commands from a prompt or standard input, one per line
    Shell,
    /// Measure operations per second and latency
    Bench {
        #[command(flatten)]
        plan: Plan,
        #[command(flatten)]
        shape: Shape,
        #[command(flatten)]
        redis: RedisPlan,
    },
}

impl Command {
    /// Returns whether the command may default to the only host on this machine when no cluster is
    /// specified. This is not allowed for commands that delete keys or that can write arbitrary
    /// amounts of data, because the guess might be wrong.
    pub(super) fn may_guess_cluster(&self) -> bool {
        match self {
            Command::Request(request) => !matches!(request, Request::Delete(_) | Request::Flush(_)),
            Command::Redis { words } => Spec::of(words.iter().map(|it| it.as_encoded_bytes()))
                .is_some_and(|it| it.access == Access::Read && !it.needs_connection()),
            Command::Txn(_) | Command::Load(_) | Command::Shell | Command::Bench { .. } => false,
            Command::Watch(_) | Command::Dump(_) => true,
            Command::Lock(_) | Command::SuperviseLocked(_) | Command::RunLocked(_) => true,
        }
    }

    /// Returns whether the command exits when its output pipe is closed.
    ///
    /// Writes keep running, because their exit code reports whether they took effect. `client
    /// shell` also keeps running when it reads a script, because the script may contain writes. A
    /// watch keeps running if it runs a command for each event.
    pub(crate) fn exits_on_closed_stdout(&self, is_interactive: bool) -> bool {
        match self {
            Command::Request(request) => !request.is_write(),
            Command::Dump(_) => true,
            Command::Watch(args) => args.command.is_empty(),
            Command::Shell => is_interactive,
            Command::Redis { .. } | Command::Txn(_) | Command::Load(_) | Command::Bench { .. } => {
                false
            }
            Command::Lock(_) | Command::SuperviseLocked(_) | Command::RunLocked(_) => false,
        }
    }
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  client dump > items
  client dump --prefix user: | sort > users       sorted, to compare two dumps with diff
  client --server old:11211 dump | client load -  copies items from one store into another

Each line is an item: {\"key\":\"a\",\"value\":\"hello\",\"flags\":7,\"expires\":1767225600}. `expires` is in
seconds since 1970, and absent if the item never expires. Flags of 0 are left out. Keys and values
that are not UTF-8 are in base64, as key_base64 and value_base64.

Items written by Redis clients may also have `db`, `expires_ms` in place of `expires`, and `hash`,
`list`, `set`, `zset` or `stream` in place of `value`:
{\"db\":3,\"key\":\"user:7\",\"hash\":{\"name\":\"Ada\"},\"expires_ms\":1767225600250}. A large collection takes
several lines, numbered by `part` and `parts`, which must stay in order.

Items may change while the dump runs. For a consistent snapshot, use `store backup`.")]
pub(crate) struct DumpArgs {
    /// Write only the keys that begin with TEXT
    #[arg(long, value_name = "TEXT")]
    pub(crate) prefix: Option<OsString>,
}

#[derive(Args, Debug)]
#[command(after_help = "\
Existing items with the same keys are replaced. Items that expired since the dump are skipped.
You can load a file repeatedly. `client dump --help` describes its format.")]
pub(crate) struct LoadArgs {
    /// File to load, or `-` for standard input
    pub(crate) file: PathBuf,
    /// Do not replace existing keys
    #[arg(long)]
    pub(crate) keep: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn clap_definition_is_valid() {
        Arguments::command().debug_assert();
    }
}
