//! The commands that start and stop nodes.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use base::os::dns::Remote;
use clap::{ArgGroup, Args, ValueHint};
use tools::backup::redis_files::Layout;

use super::{Command, DataDirArgs};
use crate::options::{LbOptions, NodeOptions, Parsed, RawOptions, ServerOptions, values};
use crate::process::logging::writer::LogFormat;

/// The option for the configuration file. `sources` reads both fields before the line is parsed.
#[derive(Args, Clone, Debug)]
struct ConfigArgs {
    /// Read options from this TOML file, also at later starts. Each option is a variable, too:
    /// STORE_MAX_CONNECTIONS for --max-connections [variable: STORE_CONFIG]
    #[arg(long, value_hint = ValueHint::FilePath, value_name = "FILE")]
    config: Option<OsString>,
    /// For a background process: where an option comes from
    #[arg(long, hide = true)]
    note: Vec<OsString>,
}

/// `store up`.
#[derive(Args, Debug)]
#[command(mut_arg("http", |argument| argument.help_heading(None).help(
    "Address of the dashboard and of the load balancer's metrics: IP:PORT, PORT, or off \
     [default: 5080, or the next free port]"
).hide_default_value(true)))]
#[command(after_help = "Examples:\n  \
    store up\n  \
    store up --demo      also kills the leader, and measures the pause\n  \
    store up --servers 5 --dir /tmp/try --cport 5012 --sport 5011\n  \
    store up --foreground --join a,b,c   on each of the hosts a, b and c\n\n\
    It also takes the flags of redis-server, such as --port, --bind and --maxmemory.\n\
    Run again, it lists the running nodes and restarts those that are down.")]
pub struct UpArgs {
    /// Servers in the cluster [default: those in the folder, at least 3; with --join, 1 on this host]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=64), value_name = "N")]
    pub servers: Option<u16>,
    /// Where it is.
    #[command(flatten)]
    pub data_dir: DataDirArgs,
    /// Address that all nodes listen on [default: that of the folder's nodes, or 127.0.0.1]
    #[arg(long, value_parser = values::ip, value_name = "IP")]
    pub ip: Option<IpAddr>,
    /// The load balancer's port for clients (TCP) [default: 5002]
    #[arg(long, value_name = "PORT")]
    pub cport: Option<u16>,
    /// The load balancer's port for servers (UDP) [default: 5001]
    #[arg(long, value_name = "PORT")]
    pub sport: Option<u16>,
    /// Stay in the foreground: show the logs, start dead nodes again, and stop all on SIGTERM
    #[arg(long, conflicts_with = "demo")]
    pub foreground: bool,
    /// With --foreground: all hosts of a new cluster, e.g. `a,b,c`, or any of a running one
    #[arg(long, value_delimiter = ',', value_parser = values::join, value_name = "HOST[:PORT]")]
    #[arg(requires = "foreground")]
    pub join: Vec<Remote>,
    /// New nodes are called srv-NAME and lb-NAME [default: with --join, this host's address]
    #[arg(long, value_parser = values::host_name, value_name = "NAME")]
    pub host_name: Option<String>,
    /// Clients must log in with this password, as the user `default`. Empty: no longer. The variable
    /// STORE_REQUIREPASS keeps it out of the list of processes
    #[arg(long, conflicts_with = "auth_file", value_name = "PASSWORD")]
    pub requirepass: Option<String>,
    /// Write no file, and lose all data at a stop: one server in one process, for caches, CI and secrets
    #[arg(long)]
    pub memory_only: bool,
    /// A configuration file of Redis or Valkey
    #[arg(value_hint = ValueHint::FilePath, value_name = "REDIS.CONF")]
    redis_conf: Option<PathBuf>,
    /// Set by `sources`: the command takes the place of a Redis, which had these files
    #[arg(long, hide = true, value_parser = |json: &str| serde_json::from_str::<Layout>(json))]
    pub redis_files: Option<Layout>,
    /// Set by `sources`: the directives for the nodes
    #[arg(long, hide = true)]
    pub redis_directives: Option<String>,
    /// Set by `sources`: Redis's `pidfile`
    #[arg(long, hide = true)]
    pub redis_pidfile: Option<PathBuf>,
    /// Set by `sources`: Redis's `logfile`
    #[arg(long, hide = true)]
    pub redis_logfile: Option<PathBuf>,
    /// Set for `store redis-server`.
    #[arg(skip)]
    pub is_redis_server: bool,
    /// Then run a client and a job queue, kill and restart the leader, and tell what they saw
    #[arg(long)]
    pub demo: bool,
    /// How the nodes write their logs: text or json
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT")]
    #[arg(ignore_case = true, hide_possible_values = true)]
    pub log_format: LogFormat,
    #[command(flatten)]
    config: ConfigArgs,
    /// How the servers run.
    #[command(flatten, next_help_heading = "Servers that are started")]
    pub server: Parsed<NodeOptions>,
}

/// Options that every node process has.
#[derive(Args, Clone, Debug)]
pub struct NodeArgs {
    /// Where its folder is.
    #[command(flatten)]
    pub data_dir: DataDirArgs,
    #[command(flatten)]
    config: ConfigArgs,
    /// Stay in the foreground, for systemd and containers
    #[arg(long)]
    pub foreground: bool,
    /// How the log is written: text or json
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT")]
    #[arg(ignore_case = true, hide_possible_values = true)]
    pub log_format: LogFormat,
    /// Report the start on standard output, one JSON object for each step
    #[arg(long, hide = true, requires = "foreground")]
    pub announce: bool,
}

/// Where a node listens.
#[derive(Args, Clone, Debug)]
pub struct AddressArgs {
    /// Address for clients [default: that of the folder's nodes, or 127.0.0.1]
    #[arg(long, value_parser = values::ip, value_name = "IP")]
    pub cip: Option<IpAddr>,
    /// Port for clients (TCP) [default: 7000 + N for srv-N, or the next free one]
    #[arg(long, value_name = "PORT")]
    pub cport: Option<u16>,
    /// Address for servers and load balancers [default: that of the folder's nodes, or 127.0.0.1]
    #[arg(long, value_parser = values::ip, value_name = "IP")]
    pub sip: Option<IpAddr>,
    /// Port for servers and load balancers (UDP) [default: 6000 + N for srv-N, or the next free one]
    #[arg(long, value_name = "PORT")]
    pub sport: Option<u16>,
}

/// `store addlb`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:\n  \
    store addlb\n  \
    store addlb --cip 192.168.1.10 --sip 192.168.1.10 --expect 3\n  \
    store addlb --policy round-robin   all servers answer reads\n  \
    store addlb --name lb-2 --join 192.168.1.10   another one for a running cluster\n\n\
    --policy decides which server answers a read, and which one `get-servers` lists first:\n  \
    leader        the leader\n  \
    round-robin   each server in turn\n  \
    least-loaded  the server with the fewest pending reads; `get-servers`: the fewest connections\n\
    All reads are linearizable, whichever server answers. Writes go to the leader.\n\n\
    For a stopped load balancer, the command uses its earlier options, except those given now.")]
pub struct AddLbArgs {
    /// Options that its process gets, too.
    #[command(flatten)]
    pub lb: Parsed<LbArgs>,
    /// Name of the load balancer and of its folder
    #[arg(long, default_value = "lb-1", value_parser = values::node_name)]
    pub name: String,
    /// Load balancers of a running cluster, by their addresses for servers, e.g. `a:5001`. Its servers
    /// then register here, too [default: the other ones of the data folder]
    #[arg(long, value_delimiter = ',', value_parser = values::join, value_name = "HOST[:PORT]")]
    pub join: Vec<Remote>,
    /// For a background process: the command has made the cluster key just now
    #[arg(long, hide = true, requires = "announce")]
    pub new_key: Option<bool>,
    /// Options of all nodes.
    #[command(flatten)]
    pub node: NodeArgs,
}

/// Options of the process of a load balancer.
#[derive(Args, Clone, Debug)]
#[command(
    mut_arg("cport", |argument| argument.help("Port for clients (TCP) [default: 5002]")),
    mut_arg("sip", |argument| argument.help(
        "Address for servers [default: that of the folder's nodes, or 127.0.0.1]"
    )),
    mut_arg("sport", |argument| argument.help("Port for servers (UDP) [default: 5001]"))
)]
pub struct LbArgs {
    /// Where it listens.
    #[command(flatten)]
    pub place: AddressArgs,
    /// How it runs.
    #[command(flatten)]
    options: LbOptions,
}

/// `store addsrv`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:\n  \
    store addsrv\n  \
    store addsrv --cport 7010 --sport 6010 --join 192.168.1.10\n  \
    store addsrv --name srv-2     restart a stopped server from its folder\n\n\
    Without --name, a new server gets the next free name. If its default ports are taken, it gets\n\
    the next free ones. With --name, a stopped server starts with its earlier options, except those\n\
    given now.")]
pub struct AddSrvArgs {
    /// Options that its process gets, too.
    #[command(flatten)]
    pub server: Parsed<ServerArgs>,
    /// Name of the server and of its folder [default: the next free srv-N]
    #[arg(long, value_parser = values::node_name)]
    pub name: Option<String>,
    /// Fail instead of adding a server, if the data folder has none of that name
    #[arg(long, requires = "name")]
    pub existing: bool,
    /// Longest wait until the server votes; it then continues in the background. 0: do not wait
    #[arg(long, default_value = "60s", value_parser = base::input::duration, value_name = "TIME")]
    pub wait: Duration,
    /// Report each step as one JSON object per line
    #[arg(long, conflicts_with = "foreground")]
    pub json: bool,
    /// Once an operator has removed the server, stay idle instead of ending: for Kubernetes and other
    /// supervisors that restart whatever ends
    #[arg(long, requires = "foreground")]
    pub idle_when_removed: bool,
    /// Options of all nodes.
    #[command(flatten)]
    pub node: NodeArgs,
}

/// Options of the process of a server.
#[derive(Args, Clone, Debug)]
pub struct ServerArgs {
    /// Where it listens.
    #[command(flatten)]
    pub place: AddressArgs,
    /// Load balancers to register with, by their addresses for servers, e.g. `a:5001,b` [default:
    /// those that the data folder knows, those of the variable STORE_LB, or 127.0.0.1:5001]
    #[arg(long, value_delimiter = ',', value_parser = values::join, value_name = "HOST[:PORT]")]
    pub join: Vec<Remote>,
    /// One load balancer to register with, as earlier systems named it
    #[arg(long, hide = true, conflicts_with = "join")]
    pub lbip: Option<String>,
    /// Its port for servers
    #[arg(long, hide = true, conflicts_with = "join")]
    pub lbport: Option<u16>,
    /// How it runs.
    #[command(flatten)]
    options: ServerOptions,
}

/// `store run`.
#[derive(Args, Debug)]
#[command(
    // The configuration determines the members.
    mut_arg("dead_after", |argument| argument.hide(true)),
    override_usage = "store run <PID> <CONFIG.JSON> <LOG-FILE> <KEYSTORE-FILE>\n       \
        store run --config <CONFIG.JSON> <PID> <LOG-FILE> <KEYSTORE-FILE>",
    after_help = "Example:\n  \
        store run 1 config.json log-1 keystore-1\n\n\
        All servers of the cluster need the same configuration and the same key. The first start makes\n\
        `cluster.key` next to the configuration: copy it to the other hosts. Options override the\n\
        heartbeat and election timeouts in the configuration."
)]
pub struct RunArgs {
    /// Number of this server in the configuration
    pub pid: u64,
    /// The configuration (unless --config), the log-file, the keystore-file
    #[arg(num_args = 2..=3, required = true, value_name = "PATH")]
    pub paths: Vec<PathBuf>,
    /// The cluster's configuration; or, after all three paths, a FILE.toml with options
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The cluster key [default: cluster.key next to the configuration]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Folder for the server's identity and lock [default: LOG-FILE.server]
    #[arg(long, value_name = "DIR")]
    pub folder: Option<PathBuf>,
    /// How it runs.
    #[command(flatten)]
    pub server: Parsed<ServerOptions>,
    /// How the log is written: text or json
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT")]
    #[arg(ignore_case = true, hide_possible_values = true)]
    pub log_format: LogFormat,
}

/// What `store start` and `store restart` share.
#[derive(Args, Debug)]
pub struct StartOrRestartArgs {
    /// Where their folders are.
    #[command(flatten)]
    pub data_dir: DataDirArgs,
    /// Longest wait until a server has caught up
    #[arg(long, default_value = "60s", value_parser = client::values::duration, value_name = "TIME")]
    pub wait: Duration,
    #[command(flatten)]
    config: ConfigArgs,
    /// The options that change.
    #[command(flatten, next_help_heading = "Options that change; the others stay as they were")]
    pub changed: Parsed<NodeOptions>,
}

/// `store start`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  \
    store start srv-2\n  \
    store start lb-1 srv-1 srv-2\n\n\
    A node starts at its addresses and with its options, and reads its configuration file again.")]
pub struct StartArgs {
    /// The nodes, e.g. srv-2 or lb-1
    #[arg(required = true, value_parser = values::node_name, value_name = "NAME")]
    pub names: Vec<String>,
    #[command(flatten)]
    pub shared: StartOrRestartArgs,
}

/// `store restart`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("nodes").required(true)))]
#[command(after_help = "Examples:\n  \
    store restart srv-2\n  \
    store restart --all                 after an upgrade, or an edit of the configuration file\n  \
    store restart --all --log-slow 1s   changes an option\n\n\
    The followers come first, then the leader, which hands over, then the load balancers. A server is\n\
    stopped only while a majority is ready without it, and the next one only once it has caught up.\n\
    Clients of a load balancer see no error while servers restart. A load balancer passes its ports\n\
    and connections on; only subscribers, watchers and clients with TLS must connect again.")]
pub struct RestartArgs {
    /// The nodes, e.g. srv-2 or lb-1
    #[arg(group = "nodes", value_parser = values::node_name, value_name = "NAME")]
    pub names: Vec<String>,
    /// All nodes of the data folder that run
    #[arg(long, group = "nodes")]
    pub all: bool,
    /// Restart a server even if the cluster has no majority without it
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub shared: StartOrRestartArgs,
}

/// `store stop`.
#[derive(Args, Debug)]
pub struct StopArgs {
    /// The node, e.g. srv-2 or lb-1
    #[arg(value_parser = values::node_name)]
    pub name: String,
    /// Where its folder is.
    #[command(flatten)]
    pub data_dir: DataDirArgs,
}

/// `store down`.
#[derive(Args, Debug)]
pub struct DownArgs {
    /// Whose nodes.
    #[command(flatten)]
    pub data_dir: DataDirArgs,
}

impl Command {
    /// The options for the nodes that the command starts.
    pub fn node_options(&mut self) -> Option<&mut RawOptions> {
        match self {
            Command::Up(args) => Some(&mut args.server.raw),
            Command::Addlb(args) => Some(&mut args.lb.raw),
            Command::Addsrv(args) => Some(&mut args.server.raw),
            Command::Run(args) => Some(&mut args.server.raw),
            Command::Start(args) => Some(&mut args.shared.changed.raw),
            Command::Restart(args) => Some(&mut args.shared.changed.raw),
            _ => None,
        }
    }
}
