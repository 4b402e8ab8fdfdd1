//! Arguments of the commands that operate on a running cluster.

use std::ffi::OsStr;
use std::io::{IsTerminal, stdin, stdout};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Arg, Args, Command, ValueEnum, ValueHint};
use client_tools::lbs::{self};
use client_tools::transfer::redis;
use config::values;

use super::ClusterArgs;

/// Arguments of `store status`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  store status\n  store status --watch\n  \
    store status --json --lb 192.168.1.10")]
pub(crate) struct StatusArgs {
    /// The cluster to query.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Show a live view with rates, until you press q or Ctrl-C
    #[arg(long)]
    pub(crate) watch: bool,
    /// Show all columns, including addresses and log indexes
    #[arg(long, conflicts_with = "json")]
    pub(crate) wide: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

impl StatusArgs {
    /// Returns whether the command draws a live view on the terminal, which it must restore before
    /// it exits.
    pub(crate) fn draws_live_view(&self) -> bool {
        let is_plain = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
        let is_at_terminal = stdin().is_terminal() && stdout().is_terminal();
        self.watch && !self.json && !is_plain && is_at_terminal
    }
}

/// Arguments of `store doctor`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store doctor\n  \
    store doctor --lb 192.168.1.10     before you add a server here\n\n\
    The command changes nothing. It writes a small file for one second to measure the disk.\n\
    Exit codes: 0 no problem, 1 a problem. Hints do not count.")]
pub(crate) struct DoctorArgs {
    /// The cluster to check.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Arguments of `store removesrv`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store removesrv srv-3\n  \
    store removesrv '#3' --force\n\n\
    The server stops and keeps its data. `store addsrv --name srv-3` brings it back.\n\
    The command refuses if fewer than two voters, or no majority of them, would remain.")]
pub(crate) struct RemoveArgs {
    /// Name of the server, or its id, e.g. `#3`
    pub(crate) server: String,
    /// Remove the server even if fewer than two voters, or no majority of them, would remain
    #[arg(long)]
    pub(crate) force: bool,
    /// The cluster to remove the server from.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Arguments of `store removelb`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store removelb lb-2\n\n\
    This clears the finding `lb-away`. You do not need to remove a load balancer that was stopped.")]
pub(crate) struct RemoveLbArgs {
    /// Name of the load balancer
    pub(crate) name: String,
    /// The cluster to remove the load balancer from.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Arguments of `store transfer`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  store transfer\n  store transfer srv-2")]
pub(crate) struct TransferArgs {
    /// Name or id of the new leader [default: the most up-to-date voter]
    pub(crate) server: Option<String>,
    /// The cluster whose leader changes.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Arguments of `store switchover`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  \
    store switchover srv-4 srv-5 srv-6\n\n\
    The named servers become the voters, and all others become standbys. Clients keep working, and\n\
    no write is lost. Once a switchover has begun, the leader completes it. To switch back, run the\n\
    command again with the former voters.")]
pub(crate) struct SwitchoverArgs {
    /// Names or ids of all servers that should be voters
    pub(crate) servers: Vec<String>,
    /// Proceed even if only one of three or more servers would be a voter
    #[arg(long)]
    pub(crate) force: bool,
    /// Maximum time to wait for the switchover
    #[arg(long, default_value = "60s", value_parser = model::units::period, value_name = "TIME")]
    pub(crate) timeout: Duration,
    /// The cluster whose voters change.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Arguments of `store migrate`.
#[derive(Args, Debug)]
#[command(after_help = "Example:\n  \
    store migrate --from 10.0.0.5\n\n\
    This copies all items with their flags and remaining TTLs, while clients continue to use the\n\
    memcached. You can run it again: it replaces items that the cluster has under the same keys,\n\
    unless --keep is given. Use --keep if clients already store items in the cluster.\n\n\
    The memcached must be 1.6.9 or later. With --keys-from, any 1.6 will do.\n\n\
    store migrate --from 10.0.0.5 --serve 10.0.0.9:11211\n\n\
    This also moves the clients, without losing a write. Give them the address 10.0.0.9:11211.\n\
    They use the memcached until you press Enter, and the cluster from then on.\n\n\
    store migrate --from redis://10.0.0.5\n\n\
    This copies the keys of a Redis with their TTLs, and counts the keys that it skips.\n\
    The full form is redis://[[user]:password@]host[:port][/db]. Without /db, it copies all\n\
    databases. For TLS, write rediss://. --from-tls-ca names a private certificate authority.\n\n\
    store migrate --from redis://10.0.0.5 --follow\n\n\
    This copies a Redis or a whole Redis Cluster that is in use, follows its writes, and reports\n\
    when to switch.\n\n\
    store migrate --from dump.rdb\n\n\
    This loads a snapshot of Redis or Valkey. An AOF or an appendonlydir works as well.")]
pub(crate) struct MigrateArgs {
    /// Source of the keys: a memcached server, a Redis server as `redis://HOST[:PORT][/DB]`, an RDB
    /// file, or an AOF
    #[arg(long, value_name = "HOST[:PORT]", value_parser = SourceParser)]
    #[arg(required_unless_present = "repair")]
    pub(crate) from: Option<Source>,
    /// Log in to the source with the first `name:password` line in FILE
    #[arg(long, value_name = "FILE")]
    pub(crate) from_login: Option<PathBuf>,
    /// Connect to the source with TLS, trusting the certificate authorities in FILE (PEM)
    #[arg(long, value_name = "FILE")]
    pub(crate) from_tls_ca: Option<PathBuf>,
    /// Name to expect in the source's certificate [default: the host of --from]
    #[arg(long, value_name = "NAME", requires = "from_tls_ca")]
    pub(crate) from_tls_name: Option<String>,
    /// Client certificate and private key to present to the source (PEM)
    #[arg(long, value_name = "FILE", requires = "from_tls_ca")]
    pub(crate) from_tls_identity: Option<PathBuf>,
    /// Copy only the keys in FILE, one per line, e.g. if memcached cannot list its keys
    #[arg(long, value_name = "FILE")]
    pub(crate) keys_from: Option<PathBuf>,
    /// Do not replace keys that the cluster already has
    #[arg(long)]
    pub(crate) keep: bool,
    /// Copy even if that undoes what clients have changed in the cluster since an earlier copy
    #[arg(long, conflicts_with_all = ["follow", "serve", "repair"])]
    pub(crate) overwrite: bool,
    /// Succeed although the source has data that the store cannot represent, such as keys of module
    /// types, sets whose members have TTLs, or search indexes; these are skipped and listed
    #[arg(long, conflicts_with_all = ["serve", "repair"])]
    pub(crate) skip_unsupported: bool,
    /// What to do with keys that exist in the cluster but not in the source Redis or file [default:
    /// report]
    #[arg(long, value_name = "WHAT", conflicts_with_all = ["keep", "shard", "follow"])]
    pub(crate) extra_keys: Option<redis::ExtraKeys>,
    /// Follow the writes of the source Redis as its replica, until you press Enter to switch over
    #[arg(long, conflicts_with_all = ["keep", "shard"])]
    pub(crate) follow: bool,
    /// Maximum time to spend comparing values before the switch [default: compare all]
    #[arg(long, value_name = "TIME", requires = "follow", value_parser = client_tools::values::duration)]
    pub(crate) compare_for: Option<Duration>,
    /// With an AOF or --follow: declare a command that the source has renamed with rename-command;
    /// may be repeated
    #[arg(long, num_args = 2, value_names = ["COMMAND", "NAME"], conflicts_with = "repair")]
    pub(crate) rename_command: Vec<String>,
    /// Report which of the source Redis's commands and keys would not work, without copying
    /// anything
    #[arg(long)]
    pub(crate) check: bool,
    /// Copy only the named node of a Redis Cluster, instead of all of its primaries
    #[arg(long)]
    pub(crate) shard: bool,
    /// Re-enable key expiry after a --follow run was killed, without copying anything
    #[arg(long, conflicts_with_all = ["from", "keep", "extra_keys", "follow", "check"])]
    #[arg(conflicts_with_all = ["shard", "serve", "keys_from", "from_login", "from_tls_ca"])]
    pub(crate) repair: bool,
    /// Proxy memcached's clients at this address, and switch them to the cluster when you press
    /// Enter
    #[arg(long, value_name = "IP:PORT", value_parser = values::listen_at)]
    #[arg(conflicts_with_all = ["keys_from", "keep"])]
    pub(crate) serve: Option<SocketAddr>,
    /// The destination cluster.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

impl MigrateArgs {
    /// Iterates over the `[command, new name]` pairs given by `--rename-command`.
    pub(crate) fn renames(&self) -> impl Iterator<Item = &[String; 2]> {
        self.rename_command.as_chunks().0.iter()
    }
}

/// memcached's default port.
const MEMCACHED_PORT: u16 = 11211;

/// The source of a migration.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Memcached(Memcached),
    Redis(redis::Url),
    File(PathBuf),
}

/// A memcached server to migrate from.
#[derive(Clone, Debug)]
pub(crate) struct Memcached {
    pub(crate) addresses: Vec<SocketAddr>,
    /// `HOST[:PORT]`, as it was typed.
    pub(crate) typed: String,
}

/// A clap parser for [`Source`]. Its errors do not echo the value, which may contain a password.
#[derive(Clone)]
struct SourceParser;

impl TypedValueParser for SourceParser {
    type Value = Source;

    fn parse_ref(
        &self,
        command: &Command,
        option: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Source, clap::Error> {
        values::parse_secret(command, option, value, |text| {
            if redis::Url::is_meant(text) {
                return text.parse().map(Source::Redis);
            }

            // Text that looks like a path names a file, unless it may be a URL or contain a login.
            let is_path = text.trim_end_matches('/').contains('/')
                || [".rdb", ".aof", "appendonlydir"]
                    .iter()
                    .any(|end| text.trim_end_matches('/').ends_with(end));
            if is_path && !text.contains("://") && (!text.contains('@') || Path::new(text).exists())
            {
                return Ok(Source::File(text.into()));
            }

            // Anything else is a memcached server, or an existing file if it does not resolve.
            match lbs::resolve(text, MEMCACHED_PORT) {
                Ok(addresses) => Ok(Source::Memcached(Memcached { addresses, typed: text.into() })),
                Err(_) if Path::new(text).exists() => Ok(Source::File(text.into())),
                Err(why) => Err(why),
            }
        })
    }
}

// Commands that manage a cluster's settings and users.

/// Arguments of `store config`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store config                          every setting, and where its value comes from\n  \
    store config get memory-limit\n  \
    store config set memory-limit 2g      applies at once to all nodes, and to future ones\n  \
    store config set backup-to none\n  \
    store config unset memory-limit       back to the options of the servers, or the default\n\n\
    Settings have the same names and syntax as the options of `store addsrv`. Three have no option:\n  \
    require-tls   false, true or client-cert. A node without the TLS files serves no clients\n  \
    voters        the intended number of voters; having fewer is reported as a problem\n  \
    users         see `store user`; `store config unset users` removes all users\n\n\
    A value that is set here overrides the options of the nodes. Otherwise, the cluster adopts an\n\
    option once a majority of its voters run with it.\n\n\
    In a sharded deployment, a change applies to all shards, except that of `voters`. Each shard\n\
    after the first gets a subdirectory of `backup-to`, such as shard-2.")]
pub(crate) struct SettingsArgs {
    /// Action to perform
    #[arg(value_enum, default_value = "get", ignore_case = true)]
    pub(crate) action: ConfigAction,
    /// Name of the setting [default: all, for get]
    #[arg(required_if_eq_any = [("action", "set"), ("action", "unset")])]
    pub(crate) name: Option<String>,
    /// New value, for set
    #[arg(required_if_eq("action", "set"))]
    pub(crate) value: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// The cluster whose settings are shown or changed.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// The action of `store config`.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConfigAction {
    Get,
    Set,
    Unset,
}

/// Arguments of `store user`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store user add alice                     asks for the password\n  \
    store user add shop --prefix shop/ --password-file shop.password\n  \
    store user passwd alice                  existing connections stay open\n  \
    store user passwd alice --keep-old       both passwords work, until:\n  \
    store user passwd alice --drop-old\n  \
    store user set shop --read-only          also applies to open connections\n  \
    store user remove alice                  closes the user's connections\n  \
    store user list\n\n\
    Once a user exists, all clients must log in. The cluster stores salted hashes of the\n\
    passwords. A user added here overrides a user with the same name in an --auth-file.\n\
    In a sharded deployment, a change applies to all shards.")]
pub(crate) struct UserArgs {
    /// Action to perform
    #[arg(value_enum, default_value = "list", ignore_case = true)]
    pub(crate) action: UserAction,
    /// Name of the user
    #[arg(required_if_eq_any = [
        ("action", "add"), ("action", "set"), ("action", "passwd"), ("action", "remove"),
    ])]
    pub(crate) name: Option<String>,
    /// Restrict the user to keys with this literal prefix (not a pattern); empty: all keys
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// Deny the user write access
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Give the user write access, which is the default for new users
    #[arg(long, conflicts_with = "read_only")]
    pub(crate) read_write: bool,
    /// With passwd: keep accepting the current password alongside the new one
    #[arg(long)]
    pub(crate) keep_old: bool,
    /// With passwd: revoke the password kept by --keep-old, without setting a new one
    #[arg(long, conflicts_with_all = ["keep_old", "password_file"])]
    pub(crate) drop_old: bool,
    /// Read the password from the first line of FILE [default: ask for it, or read standard input]
    #[arg(long, value_hint = ValueHint::FilePath, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Print the list as JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// The cluster whose users are shown or changed.
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// The action of `store user`.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UserAction {
    List,
    Add,
    Set,
    Passwd,
    Remove,
}
