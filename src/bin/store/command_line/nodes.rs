//! Arguments of the commands that start and stop nodes. The options of the nodes themselves are in
//! [`config::options`].

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, ValueHint};
use config::options::{CIP, CPORT, SIP, SPORT};
use config::{Config, NodeKind, StartCommand, values};
use model::shards::MAX_SHARDS;

use super::DataDirArgs;

/// Arguments of `store up`.
#[derive(Args, Debug)]
#[command(
    args(StartCommand::Up.flags()),
    mut_arg("cport", |it| it.help("The load balancer's port for clients (TCP) [default: 5002]")),
    mut_arg("sport", |it| it.help("The load balancer's port for servers (UDP) [default: 5001]")),
    mut_arg("foreground", |it| it.help(
        "Stay in the foreground: show the logs, restart nodes that die, and stop all nodes \
             on SIGTERM"
    )),
    mut_arg("join", |it| it.help(
        "With --foreground: all hosts of a new cluster, e.g. `a,b,c`, or any of a running one"
    ))
)]
#[command(mut_arg("http", |argument| argument.help_heading(None).help(
    "Address of the dashboard and of the load balancer's metrics: IP:PORT, PORT, or off \
     [default: 5080, or the next free port]"
).hide_default_value(true)))]
#[command(after_help = "Examples:\n  \
    store up\n  \
    store up --demo      also kills the leader, and measures the pause\n  \
    store up --shards 3  three clusters that divide the keys among themselves\n  \
    store up --servers 5 --dir /tmp/try --cport 5012 --sport 5011\n  \
    store up --foreground --join a,b,c   on each of the hosts a, b and c\n\n\
    It also takes the flags of redis-server, such as --port, --bind and --maxmemory.\n\
    If you run it again, it lists the running nodes and restarts those that are down.")]
pub(crate) struct UpArgs {
    /// Require clients to log in with this password as the user `default`; empty: remove the
    /// password. Use the variable STORE_REQUIREPASS to keep it out of the process list
    #[arg(long, value_name = "PASSWORD")]
    requirepass: Option<String>,
    /// Redis or Valkey configuration file, or - for standard input
    #[arg(value_hint = ValueHint::FilePath, value_name = "REDIS.CONF")]
    redis_conf: Option<PathBuf>,
    /// After starting, run a client and a job queue, kill and restart the leader, and report what
    /// they observed
    #[arg(long, conflicts_with = "foreground")]
    pub(crate) demo: bool,
    /// Run this many shards. Each is a cluster of its own, with ports 10 above those of the previous
    /// one. A new store divides its keys among them, for Redis Cluster clients. An existing one keeps
    /// its databases whole: see `store shards`
    #[arg(long, value_name = "N", conflicts_with = "demo")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=MAX_SHARDS as i64))]
    pub(crate) shards: Option<u16>,
}

/// The addresses that a restored server listens on.
#[derive(Args, Clone, Debug)]
pub(crate) struct AddressArgs {
    /// IP address for client connections [default: the address of the existing nodes in the data
    /// directory, or 127.0.0.1]
    #[arg(long, value_parser = values::ip, value_name = "IP")]
    pub(crate) cip: Option<IpAddr>,
    /// Port for clients (TCP) [default: 7000 + N for srv-N, or the next free one]
    #[arg(long, value_name = "PORT")]
    pub(crate) cport: Option<u16>,
    /// IP address for traffic between nodes [default: the address of the existing nodes in the data
    /// directory, or 127.0.0.1]
    #[arg(long, value_parser = values::ip, value_name = "IP")]
    pub(crate) sip: Option<IpAddr>,
    /// Port for traffic between nodes (UDP) [default: 6000 + N for srv-N, or the next free one]
    #[arg(long, value_name = "PORT")]
    pub(crate) sport: Option<u16>,
}

impl AddressArgs {
    pub(crate) fn options(&self) -> Config {
        let mut options = Config::default();
        self.cip.inspect(|it| options.set(CIP, *it));
        self.cport.inspect(|it| options.set(CPORT, *it));
        self.sip.inspect(|it| options.set(SIP, *it));
        self.sport.inspect(|it| options.set(SPORT, *it));
        options
    }
}

/// Arguments of `store addlb`.
#[derive(Args, Clone, Debug)]
#[command(
    args(StartCommand::Add(NodeKind::LoadBalancer).flags()),
    mut_arg("name", |it| it.help("Name of the load balancer and of its directory [default: lb-1]")),
    mut_arg("cport", |it| it.help("Port for clients (TCP) [default: 5002]")),
    mut_arg("sport", |it| it.help("Port for servers (UDP) [default: 5001]")),
    mut_arg("join", |it| it.help(
        "Addresses at which the load balancers of a running cluster accept servers, e.g. \
             `a:5001`. The cluster's servers then also register with this one [default: the \
             other load balancers in the data directory]"
    )),
    mut_arg("http", |it| it.hide_default_value(true).help(
        "Serve the dashboard and metrics over HTTP at IP:PORT, or at PORT of the address for \
         clients; off: do not serve them [default: 5080, or the next free port]"
    ))
)]
#[command(after_help = "Examples:\n  \
    store addlb\n  \
    store addlb --cip 192.168.1.10 --sip 192.168.1.10 --expect 3\n  \
    store addlb --policy round-robin   all servers answer reads\n  \
    store addlb --name lb-2 --join 192.168.1.10   add one to a running cluster\n\n\
    --policy decides which server answers a read, and which one `get-servers` lists first:\n  \
    leader        the leader\n  \
    round-robin   each server in turn\n  \
    least-loaded  the server with the fewest pending reads; `get-servers`: the fewest connections\n\
    All reads are linearizable, whichever server answers. Writes go to the leader.\n\n\
    A stopped load balancer restarts with its previous options, unless you override them.")]
pub(crate) struct AddLbArgs {}

/// Arguments of `store addsrv`.
#[derive(Args, Clone, Debug)]
#[command(args(StartCommand::Add(NodeKind::Server).flags()))]
#[command(after_help = "Examples:\n  \
    store addsrv\n  \
    store addsrv --cport 7010 --sport 6010 --join 192.168.1.10\n  \
    store addsrv --name srv-2     restart a stopped server from its directory\n\n\
    Without --name, a new server gets the next free name. If its default ports are taken, it gets\n\
    the next free ones. With --name, a stopped server restarts with its previous options, unless\n\
    you override them.")]
pub(crate) struct AddSrvArgs {
    /// Fail instead of adding a server if the data directory has none with the given --name
    #[arg(long)]
    pub(crate) existing: bool,
    /// Maximum time to wait for the server to become a voter, after which it continues in the
    /// background; 0: do not wait
    #[arg(long, default_value = "60s", value_parser = base::input::duration, value_name = "TIME")]
    pub(crate) wait: Duration,
    /// Report each step as one JSON object per line
    #[arg(long, conflicts_with = "foreground")]
    pub(crate) json: bool,
    /// Host of one load balancer to register with (another form of --join)
    #[arg(long, hide = true, conflicts_with = "join")]
    lbip: Option<String>,
    /// Port where the --lbip load balancer listens for servers
    #[arg(long, hide = true, conflicts_with = "join")]
    lbport: Option<u16>,
}

/// Arguments of `store run`.
#[derive(Args, Debug)]
#[command(
    args(StartCommand::Run.flags()),
    // The membership is fixed by the configuration, so dead servers are never removed.
    mut_arg("dead-after", |argument| argument.hide(true)),
    override_usage = "store run <PID> <CONFIG.JSON> <LOG-FILE> <KEYSTORE-FILE>\n       \
        store run --config <CONFIG.JSON> <PID> <LOG-FILE> <KEYSTORE-FILE>",
    after_help = "Example:\n  \
        store run 1 config.json log-1 keystore-1\n\n\
        All servers of the cluster need the same configuration and the same key. The first start creates\n\
        `cluster.key` next to the configuration: copy it to the other hosts. Options override the\n\
        heartbeat and election timeouts in the configuration."
)]
pub(crate) struct RunArgs {
    /// Number of this server in the configuration
    pub(crate) pid: u64,
    /// The configuration file (unless given by --config), the log-file and the keystore-file
    #[arg(num_args = 2..=3, required = true, value_name = "PATH")]
    pub(crate) paths: Vec<PathBuf>,
    /// The cluster's configuration file. If that file is already given as the first of three paths,
    /// this names a TOML file with options instead
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// File with the cluster key [default: cluster.key next to the configuration]
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Directory for the server's identity and lock [default: LOG-FILE.server]
    #[arg(long, value_name = "DIR")]
    pub(crate) folder: Option<PathBuf>,
}

impl RunArgs {
    /// Returns the server's own directory. Several servers may keep their files in one place, but
    /// each needs a directory for its identity and its lock.
    pub(crate) fn server_directory(&self) -> PathBuf {
        // clap requires at least two paths.
        let log_file = &self.paths[self.paths.len() - 2];
        self.folder.clone().unwrap_or_else(|| base::os::files::with_suffix(log_file, ".server"))
    }
}

/// Arguments shared by `store start` and `store restart`.
#[derive(Args, Debug)]
#[command(args(StartCommand::Start.flags()))]
pub(crate) struct StartOrRestartArgs {
    /// Maximum time to wait for a server to catch up
    #[arg(long, default_value = "60s", value_parser = client_tools::values::duration, value_name = "TIME")]
    pub(crate) wait: Duration,
}

/// Arguments of `store start`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store start srv-2\n  \
    store start lb-1 srv-1 srv-2\n\n\
    A node starts with its previous addresses and options, and rereads its configuration file.")]
pub(crate) struct StartArgs {
    /// Nodes to start, e.g. srv-2 or lb-1
    #[arg(required = true, value_parser = values::node_name, value_name = "NAME")]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) shared: StartOrRestartArgs,
}

/// Arguments of `store restart`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("nodes").required(true)))]
#[command(after_help = "Examples:\n  \
    store restart srv-2\n  \
    store restart --all                 after an upgrade, or an edit of the configuration file\n  \
    store restart --all --log-slow 1s   changes an option\n\n\
    The followers restart first, then the leader (after transferring leadership), then the load\n\
    balancers. A server is stopped only if a majority is ready without it, and it must catch up before\n\
    the next one is stopped.\n\n\
    Clients of a load balancer see no error while servers restart. A load balancer hands its ports\n\
    and connections to its new process; only subscribers, watchers and TLS clients must reconnect.")]
pub(crate) struct RestartArgs {
    /// Nodes to restart, e.g. srv-2 or lb-1
    #[arg(group = "nodes", value_parser = values::node_name, value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// Restart all running nodes of the data directory
    #[arg(long, group = "nodes")]
    pub(crate) all: bool,
    /// Restart a server even if the cluster has no majority without it
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) shared: StartOrRestartArgs,
}

/// Arguments of `store stop`.
#[derive(Args, Debug)]
pub(crate) struct StopArgs {
    /// Node to stop, e.g. srv-2 or lb-1
    #[arg(value_parser = values::node_name)]
    pub(crate) name: String,
    /// The data directory that contains the node.
    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,
}

/// Arguments of `store pre-stop`.
#[derive(Args, Debug)]
pub(crate) struct PreStopArgs {
    /// Minimum time to wait, so that the pod can be removed from its services
    #[arg(long, default_value = "0s", value_parser = client_tools::values::duration, value_name = "TIME")]
    pub(crate) delay: Duration,
    /// Exit with status 1 if the cluster still needs the pod after this time
    #[arg(long, default_value = "24h", value_parser = client_tools::values::duration, value_name = "TIME")]
    pub(crate) wait: Duration,
    /// TCP port where the hooks of all pods contact each other
    #[arg(long, default_value_t = 7081)]
    pub(crate) port: u16,
    /// The data directory of the pod's nodes.
    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,
}

/// Arguments of `store down`.
#[derive(Args, Debug)]
pub(crate) struct DownArgs {
    /// The data directory whose nodes are stopped.
    #[command(flatten)]
    pub(crate) data_dir: DataDirArgs,
}
