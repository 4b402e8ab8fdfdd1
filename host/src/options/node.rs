//! The options of nodes: one struct for servers, and one for load balancers.
//!
//! A new option touches three files:
//!
//! 1. this one: a field with its help and its default, and a line in `config`;
//! 2. the one with `ServerConfig`, `LbConfig` or `PortOptions`: a field and its default;
//! 3. the one that uses that field.
//!
//! Its variable, its key in the configuration file, its record in the node's folder and its help follow
//! from the first. `UPDATE_GOLDEN=1 cargo test --bin store reference` adds it to `docs/reference/options.md`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base::input;
use clap::ValueHint::FilePath;
use clap::builder::BoolishValueParser;
use clap::{ArgAction, Args};
use frontend::{AccessFiles, Entrances, MAX_PAUSE, PortOptions, TlsFiles, UnixSocketFile};
use lb::config::{LbConfig, Policy};
use model::limits::REQUEST_DEADLINE;
use model::settings::{EvictionPolicy, KeyspaceEvents};
use server::config::{BackupPlan, HttpAccess, ServerConfig};
use tools::backup::repository::Location;

use super::values::{self, AnswerWithin, HttpAddress, Wanted};
use crate::output::{CommandResult, Failure};
use crate::process::open_files;

/// Within the time after which a server counts as silent, several heartbeats must come. A longer
/// interval is shortened to this.
pub(super) const MAX_HEARTBEAT: Duration = Duration::from_millis(300);

/// How a server runs.
#[derive(Args, Clone, PartialEq, Debug)]
pub struct ServerOptions {
    /// Interval of the leader's heartbeats, shorter than the election timeout; more than 300ms
    /// counts as 300ms
    #[arg(long, default_value = "50ms", value_parser = values::interval, value_name = "TIME")]
    pub heartbeat: Duration,
    /// A server without a leader starts an election after a random time in this range
    #[arg(long, default_value = "200ms..400ms", value_parser = values::range, value_name = "RANGE")]
    pub election_timeout: (Duration, Duration),
    /// While heartbeats are late or elections fail, the election timeout grows up to this
    #[arg(long, default_value = "2s", value_parser = input::duration, value_name = "TIME")]
    election_timeout_limit: Duration,
    /// For each read, `index` asks a majority; `lease` does not, but relies on the machines' clocks
    #[arg(long, default_value = "index", value_name = "HOW")]
    #[arg(ignore_case = true, hide_possible_values = true)]
    reads: Reads,
    /// The leader removes a voter after this time of silence, if three remain, or two if you give this
    /// option; 0: never
    #[arg(long, default_value = "30s", value_parser = input::duration, value_name = "TIME")]
    pub(super) dead_after: Duration,
    /// Join as a standby, which follows the log and does not vote, e.g. in another region. A member keeps
    /// its role: `store switchover` changes that
    #[arg(
        long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, value_name = "BOOL",
        default_value = "false", default_missing_value = "true", hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub standby: bool,
    /// Largest value, e.g. 512k or 2m; at most 8m. It limits Redis's clients only if it is given
    #[arg(short = 'I', long, default_value = "1m", value_parser = values::item_size, value_name = "SIZE")]
    max_item_size: usize,
    /// Memory limit for items, e.g. 512m or 2g; a number alone counts MiB. 0: no limit
    #[arg(short, long, default_value = "0", value_parser = input::memory_limit, value_name = "SIZE")]
    pub(super) memory_limit: u64,
    /// At the memory limit: `none` refuses writes, `lru` evicts the least recently used items,
    /// `volatile-lru` only those that expire
    #[arg(long, default_value = "none", value_name = "POLICY")]
    evict: EvictionPolicy,
    /// Keyspace notifications to publish, in Redis's letters, e.g. Ex. Empty: none
    #[arg(long, value_name = "CLASSES")]
    notify_keyspace_events: Option<KeyspaceEvents>,
    /// Memory for the newest changes, within which watches can resume; 16k to 1g. 0: no watches
    #[arg(long, default_value = "32m", value_parser = values::history_size, value_name = "SIZE")]
    history_size: u64,
    /// Write a checkpoint after the log has grown by this, or by the size of the data if that is more
    #[arg(long, default_value = "64m", value_parser = values::checkpoint_after, value_name = "SIZE")]
    checkpoint_after: u64,
    /// Keep the log for `store restore --until`: beside the scheduled backups, or all of it in the
    /// server's folder if there are none; `=false` ends that
    #[arg(
        long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, value_name = "BOOL",
        default_value = "false", default_missing_value = "true", hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    pub keep_log: bool,
    /// Write scheduled backups to this folder, or to s3://BUCKET/PREFIX; one server writes each of
    /// them. Empty: none
    #[arg(long, value_hint = FilePath, value_parser = values::LocationParser, value_name = "PLACE")]
    backup_to: Option<Location>,
    /// Time between two scheduled backups, at least 1s
    #[arg(long, default_value = "1h", value_parser = values::period, value_name = "TIME")]
    backup_every: Duration,
    /// How many scheduled backups are kept
    #[arg(long, default_value = "24", value_parser = values::count, value_name = "N")]
    keep: usize,
    /// Address to listen on, if it differs from the one that others use, e.g. 0.0.0.0
    #[arg(long, value_parser = values::listen, value_name = "IP")]
    pub listen: Option<IpAddr>,
    /// Serve metrics over HTTP at IP:PORT, or at PORT of the address for clients
    #[arg(long, default_value = "off", value_parser = values::http, value_name = "[IP:]PORT")]
    pub http: HttpAddress,
    #[command(flatten)]
    pub http_port: HttpPort,
    #[command(flatten)]
    pub port: ClientPort,
}

/// How a leader makes sure that it still leads when it answers reads.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Reads {
    Index,
    Lease,
}

impl ServerOptions {
    /// Checks that the options fit together.
    pub fn check(&self) -> CommandResult {
        if self.evict.evicts() && self.memory_limit == 0 {
            let why =
                format!("--evict {} needs a memory limit: set one with --memory-limit", self.evict);
            return Err(Failure::usage(why));
        }
        let (heartbeat, (shortest, longest)) = (self.heartbeat, self.election_timeout);
        if heartbeat < shortest {
            return Ok(());
        }
        Err(Failure::usage(format!(
            "the heartbeat ({heartbeat:?}) must be shorter than the election timeout \
             ({shortest:?}..{longest:?}): choose a shorter --heartbeat or a longer --election-timeout"
        )))
    }

    /// The configuration of the server `name` that has its files in `dir`, and knows no others yet.
    pub fn config(&self, name: &str, dir: &Path, key_file: PathBuf) -> ServerConfig {
        let nowhere = Location::Folder(PathBuf::new());
        let backup_to = self.backup_to.clone().filter(|location| *location != nowhere);
        ServerConfig {
            heartbeat: self.heartbeat.min(MAX_HEARTBEAT),
            election_timeout: self.election_timeout,
            election_timeout_limit: self.election_timeout_limit,
            lease_reads: self.reads == Reads::Lease,
            dead_after: self.dead_after,
            standby: self.standby,
            max_value_bytes: self.max_item_size,
            checkpoint_after_bytes: self.checkpoint_after,
            keep_log: self.keep_log && backup_to.is_none(),
            memory_bytes: Some(self.memory_limit).filter(|bytes| *bytes > 0),
            eviction: self.evict,
            history_bytes: self.history_size,
            backups: backup_to.map(|to| BackupPlan {
                every: self.backup_every,
                to,
                keep: self.keep,
                keep_log: self.keep_log,
            }),
            clients: self.port.serve(1),
            http: self.http_port.access(),
            ..ServerConfig::new(name, dir, key_file)
        }
    }
}

/// How a load balancer runs.
#[derive(Args, Clone, Debug)]
pub struct LbOptions {
    /// Number of new servers that form a cluster
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=64), value_name = "N")]
    pub expect: u16,
    /// Which server answers reads: leader, round-robin or least-loaded
    #[arg(long, default_value = "leader")]
    policy: Policy,
    /// Largest value, e.g. 512k or 2m; at most 8m. It limits Redis's clients only if it is given. Give the servers the same
    #[arg(short = 'I', long, default_value = "1m", value_parser = values::item_size, value_name = "SIZE")]
    max_item_size: usize,
    /// Address to listen on, if it differs from the one that others use, e.g. 0.0.0.0
    #[arg(long, value_parser = values::listen, value_name = "IP")]
    pub listen: Option<IpAddr>,
    /// Serve the dashboard and metrics over HTTP at IP:PORT, or at PORT of the address for clients;
    /// off: do not serve them [default: 5080, or the next free port]
    #[arg(long, value_parser = values::http, value_name = "[IP:]PORT")]
    pub http: Option<HttpAddress>,
    #[command(flatten)]
    pub sentinel: SentinelPort,
    #[command(flatten)]
    pub further: FurtherSockets,
    #[command(flatten)]
    pub http_port: HttpPort,
    #[command(flatten)]
    pub port: ClientPort,
}

impl LbOptions {
    /// The configuration of the load balancer `name` that has its files in `dir`.
    pub fn config(&self, name: &str, dir: &Path, key_file: PathBuf) -> LbConfig {
        let ports = if self.sentinel.sentinel_port == HttpAddress::Off { 1 } else { 2 };
        let mut clients = self.port.serve(ports);
        clients.entrances.plain_port = self.further.plain_port().map(|it| it.place);
        LbConfig {
            expect: usize::from(self.expect),
            policy: self.policy,
            max_value_bytes: self.max_item_size,
            clients,
            http: HttpAccess { follows_clients: self.http.is_none(), ..self.http_port.access() },
            ..LbConfig::new(name, dir, key_file)
        }
    }
}

/// A load balancer's port for Sentinel's protocol.
#[derive(Args, Clone, Debug)]
pub struct SentinelPort {
    /// The load balancer answers Redis Sentinel's clients at this port, usually 26379
    #[arg(long, default_value = "off", value_parser = values::optional, value_name = "PORT")]
    pub sentinel_port: HttpAddress,
}

/// Where a load balancer serves clients, beside its address for them.
#[derive(Args, Clone, Debug)]
pub struct FurtherSockets {
    /// The load balancer serves clients at these addresses, too, e.g. 127.0.0.1,::1. With a dash
    /// before it, an address may be taken
    #[arg(long, value_parser = values::wanted_ip, value_delimiter = ',', value_name = "IP")]
    also_listen: Vec<values::WantedIp>,
    /// The load balancer serves clients without TLS at this port; 0: at none. With a dash before
    /// it, the port may be taken
    #[arg(long, default_value = "0", value_parser = values::wanted_port, value_name = "PORT")]
    plain_port: Wanted<u16>,
}

impl FurtherSockets {
    pub fn ips(&self) -> impl Iterator<Item = Wanted<IpAddr>> {
        self.also_listen.iter().flatten().copied()
    }

    pub fn plain_port(&self) -> Option<Wanted<u16>> {
        Some(self.plain_port).filter(|it| it.place != 0)
    }
}

/// The options of the commands that start servers and load balancers.
#[derive(Args, Clone, Debug)]
pub struct NodeOptions {
    #[command(flatten)]
    pub server: ServerOptions,
    #[command(flatten)]
    sentinel: SentinelPort,
    #[command(flatten)]
    further: FurtherSockets,
}

/// Who may use a node's HTTP port. An empty FILE or NAME takes back earlier ones.
#[derive(Args, Clone, PartialEq, Debug)]
pub struct HttpPort {
    /// Administrators log in at the HTTP port with the token in FILE
    #[arg(long, value_parser = values::file, value_hint = FilePath, value_name = "FILE")]
    http_token_file: Option<PathBuf>,
    /// Browsers may open the HTTP port by this name, too, e.g. that of a proxy; may be repeated
    #[arg(long, value_parser = values::host, value_delimiter = ',', value_name = "NAME")]
    http_host: Vec<String>,
}

impl HttpPort {
    pub fn access(&self) -> HttpAccess {
        let hosts = self.http_host.iter().filter(|host| !host.is_empty()).cloned().collect();
        HttpAccess { token_file: named(&self.http_token_file), hosts, follows_clients: false }
    }
}

/// Options of a node's port for clients. An empty FILE takes back an earlier one.
#[derive(Args, Clone, PartialEq, Debug)]
pub struct ClientPort {
    /// Most client connections at a time
    #[arg(short = 'c', long, default_value = "10000", value_parser = values::count, value_name = "N")]
    max_connections: usize,
    /// Threads for client connections, with the one of the node's loop; at most 64 count. 0: one
    /// less than the cores, at least 1 and at most 8
    #[arg(short, long, default_value_t = 0, value_name = "N")]
    threads: usize,
    /// Close client connections after this time without a request; 0: never
    #[arg(long, default_value = "0", value_parser = input::duration, value_name = "TIME")]
    idle_timeout: Duration,
    /// Memory limit for unread replies and half-sent requests, for all clients together. auto: a
    /// quarter of the memory that the process may use, and at most 1g
    #[arg(long, default_value = "auto", value_parser = values::buffers, value_name = "SIZE")]
    client_buffers: u64,
    /// Answer clients within this time, if need be with an error, unless they wait behind long work;
    /// 100ms to 10s. auto: 2300ms, but Redis's clients wait through an outage of up to 50s
    #[arg(long, default_value = "auto", value_parser = values::answer_within, value_name = "TIME")]
    answer_within: AnswerWithin,
    /// Log requests that take longer than this, with their keys; 0: never
    #[arg(long, default_value = "100ms", value_parser = input::duration, value_name = "TIME")]
    log_slow: Duration,
    /// Serve clients at a Unix socket, too; with `up`, that of the load balancer
    #[arg(short = 's', long, value_parser = values::file, value_hint = FilePath, value_name = "PATH")]
    unix_socket: Option<PathBuf>,
    /// Permissions of the Unix socket, in octal: 770 lets the group in
    #[arg(short = 'a', long, default_value = "700", value_parser = values::mode, value_name = "MODE")]
    unix_mask: u32,
    /// Group of the Unix socket, by its name or number [default: that of the process]
    #[arg(long, value_parser = values::group, value_name = "GROUP")]
    unix_group: Option<u32>,
    /// Clients need no TLS at the Unix socket
    #[arg(
        long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, value_name = "BOOL",
        default_value = "false", default_missing_value = "true", hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    unix_plain: bool,
    /// Serve clients only at a Unix socket: TCP needs the cluster key
    #[arg(
        long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, value_name = "BOOL",
        default_value = "false", default_missing_value = "true", hide_possible_values = true,
        value_parser = BoolishValueParser::new()
    )]
    unix_only: bool,
    /// Proxies that may name their clients by the PROXY protocol, e.g. 10.0.0.7,10.0.1.0/24,unix
    #[arg(long, value_parser = values::proxy, value_delimiter = ',', value_name = "FROM")]
    proxy_protocol: Vec<values::Proxy>,
    /// Clients may end this node by `shutdown`, as they may at `store redis-server`; `=false` forbids it
    #[arg(
        short = 'A', long, action = ArgAction::Set, num_args = 0..=1, require_equals = true,
        value_name = "BOOL", default_value = "false", default_missing_value = "true",
        hide_possible_values = true, value_parser = BoolishValueParser::new()
    )]
    enable_shutdown: bool,
    /// Clients must log in as a user in FILE: lines `name:password` or `name:password:prefix:r`
    #[arg(short = 'Y', long, value_parser = values::file, value_hint = FilePath, value_name = "FILE")]
    auth_file: Option<PathBuf>,
    /// Set by `up`: the file in which it keeps Redis's directives
    #[arg(long, hide = true, value_hint = FilePath)]
    directives_file: Option<PathBuf>,
    /// Clients must use TLS. FILE has this node's certificate chain (PEM)
    #[arg(
        long, value_parser = values::file, value_hint = FilePath, value_name = "FILE",
        requires = "tls_key"
    )]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key (PEM)
    #[arg(
        long, value_parser = values::file, value_hint = FilePath, value_name = "FILE",
        requires = "tls_cert"
    )]
    tls_key: Option<PathBuf>,
    /// Clients must have a certificate of one of these authorities (PEM)
    #[arg(
        long, value_parser = values::file, value_hint = FilePath, value_name = "FILE",
        requires = "tls_cert"
    )]
    tls_client_ca: Option<PathBuf>,
}

impl ClientPort {
    /// As [`read`](Self::read), with no more connections than the process may open files, if it
    /// has so many `ports` with that limit.
    pub fn serve(&self, ports: usize) -> PortOptions {
        let max_connections =
            open_files::for_clients(self.max_connections.saturating_mul(ports)) / ports;
        PortOptions { max_connections, ..self.read() }
    }

    pub fn read(&self) -> PortOptions {
        let tls = named(&self.tls_cert).zip(named(&self.tls_key));
        let client_ca = named(&self.tls_client_ca);
        PortOptions {
            threads: self.threads,
            max_connections: self.max_connections,
            idle_timeout: Some(self.idle_timeout).filter(|idle| !idle.is_zero()),
            max_buffer_bytes: self.client_buffers,
            answer_within: self.answer_within.0.unwrap_or(REQUEST_DEADLINE),
            max_pause: self.answer_within.0.is_none().then_some(MAX_PAUSE),
            log_slow: Some(self.log_slow).filter(|slow| !slow.is_zero()),
            allow_shutdown: self.enable_shutdown,
            unix_socket: named(&self.unix_socket).map(|path| UnixSocketFile {
                path,
                mode: self.unix_mask,
                group: self.unix_group,
            }),
            entrances: Entrances {
                plain_port: None,
                is_unix_plain: self.unix_plain,
                is_unix_only: self.unix_only,
            },
            proxies: self.proxy_protocol.iter().flatten().copied().collect(),
            directives: named(&self.directives_file),
            access: AccessFiles {
                users: named(&self.auth_file),
                tls: tls.map(|(cert, key)| TlsFiles { cert, key, client_ca }),
            },
        }
    }
}

/// The file that an option names. An empty name takes back an earlier one.
fn named(file: &Option<PathBuf>) -> Option<PathBuf> {
    file.clone().filter(|file| !file.as_os_str().is_empty())
}
