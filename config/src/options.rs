//! The table of host and node options. Each row gives an option's help, type, parser, scope and
//! default.
//!
//! The flag, the environment variable, the key in the TOML file and the field in a node's record
//! are all derived from the row. Run `UPDATE_GOLDEN=1 cargo test --bin store reference` to update
//! the manual.
//!
//! A row that begins with `setting` takes its name, help, default and syntax from the
//! [table of settings](model::settings::ALL), and adds only the form of the flag. Its parser
//! converts the setting's stored form to the option's type.

use std::marker::PhantomData;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base::input::duration;
use base::os::dns::Remote;
use frontend::ProxySource;
use lb::config::Policy;
use model::settings::{self, EvictDatabases, EvictionPolicy, KeyspaceEvents, parsers};
use model::shards::EndpointType;
use model::units::{count, switch};
use tools::backup::repository::Location;

use crate::key::OptionSyntax::{DataDir, Flag, List, Path, Switch, Value};
use crate::key::Scope::{self, Address, Command, Node};
use crate::key::{Definition, Key, NodeKind, row, setting};
use crate::values::{self, BindTarget, HttpAddress, LogFormat, file, millis, parsed};

const SERVER: Scope = Scope::Only(NodeKind::Server);
const LB: Scope = Scope::Only(NodeKind::LoadBalancer);

macro_rules! options {
    ($($(#[doc = $help:literal])* $key:ident: $type:ty = $parser:expr, $row:expr;)+) => {
        $(
            $(#[doc = $help])*
            #[allow(missing_docs, reason = "the table of settings describes the remaining options")]
            pub const $key: Key<$type> = Key(
                &Definition {
                    help: concat!($($help),*),
                    parser: |text| Ok(Arc::<$type>::new($parser(text)?)),
                    ..$row
                },
                PhantomData,
            );
        )+

        /// All options, in the order in which the help lists them.
        pub static ALL: &[&Definition] = &[$($key.0),+];
    };
}

/// Looks up an option by its flag name, without the leading dashes.
pub fn find(name: &str) -> Option<&'static Definition> {
    ALL.iter().copied().find(|it| it.name == name)
}

options! {
    /// Number of servers in the cluster [default: as many as the data directory has, but at least
    /// 3; with --join, 1 on this host]
    SERVERS: usize = parsers::servers, row("servers", Command, Value("N"));
    /// Name of the server and of its directory [default: the next free srv-N]
    NAME: String = values::node_name, row("name", Command, Value("NAME"));
    /// Data directory, which has a subdirectory for each node [default: the variable STORE_DIR, or
    /// store-data]
    DIR: PathBuf = parsed, row("dir", Command, DataDir);
    /// IP address that all nodes listen on [default: the address of the existing nodes in the data
    /// directory, or 127.0.0.1]
    IP: IpAddr = values::ip, row("ip", Command, Value("IP"));
    /// IP address for client connections [default: the address of the existing nodes in the data
    /// directory, or 127.0.0.1]
    CIP: IpAddr = values::ip, row("cip", Address, Value("IP"));
    /// Port for clients (TCP) [default: 7000 + N for srv-N, or the next free one]
    CPORT: u16 = values::port, row("cport", Address, Value("PORT")).exclusive();
    /// IP address for traffic between nodes [default: the address of the existing nodes in the data
    /// directory, or 127.0.0.1]
    SIP: IpAddr = values::ip, row("sip", Address, Value("IP"));
    /// Port for traffic between nodes (UDP) [default: 6000 + N for srv-N, or the next free one]
    SPORT: u16 = values::port, row("sport", Address, Value("PORT")).exclusive();
    /// Stay in the foreground, for systemd and containers
    FOREGROUND: bool = switch, row("foreground", Command, Flag);
    /// Load balancers to register with. Give the address at which each one listens for servers,
    /// e.g. `a:5001,b` [default: the load balancers known to the data directory, otherwise the
    /// variable STORE_LB, otherwise 127.0.0.1:5001]
    JOIN: Vec<Remote> = values::load_balancers, row("join", Address, List("HOST[:PORT]"));
    /// Let a new host vote although it is not in its own --join list
    VOTER: bool = switch, row("voter", Command, Flag);
    /// Name new nodes srv-NAME and lb-NAME [default: with --join, this host's address]
    HOST_NAME: String = values::host_name, row("host-name", Command, Value("NAME"));
    /// Run one server in a single process without writing any files. All data is lost when it
    /// stops. Intended for caches, CI and secrets
    MEMORY_ONLY: bool = switch, row("memory-only", Command, Flag);
    /// When loading Redis's RDB or AOF files, leave out the keys and other data that the store
    /// cannot hold, instead of refusing to start
    SKIP_UNSUPPORTED: bool = switch, row("skip-unsupported", Command, Flag);
    /// If an operator removes the server, stay idle instead of exiting. Use this with Kubernetes
    /// and other supervisors that restart any process that exits
    IDLE_WHEN_REMOVED: bool = switch, row("idle-when-removed", Command, Flag);
    /// Log format: text or json
    LOG_FORMAT: LogFormat = values::enum_variant, row("log-format", Command, Value("FORMAT")).default("text");
    /// Internal, for background processes: report each startup step as a JSON object on standard
    /// output
    ANNOUNCE: bool = switch, row("announce", Command, Flag).hidden();
    /// Internal, for load balancers: the host has just generated the cluster key
    NEW_KEY: bool = switch, row("new-key", Command, Switch).hidden();

    /// Interval between the leader's heartbeats. Must be shorter than the election timeout, and is
    /// capped at 300ms
    HEARTBEAT: Duration = values::interval, row("heartbeat", SERVER, Value("TIME")).default("50ms");
    /// A server that hears from no leader starts an election after a random time in this range
    ELECTION_TIMEOUT: (Duration, Duration) = values::range,
        row("election-timeout", SERVER, Value("RANGE")).default("200ms..400ms");
    /// Upper limit for the election timeout, which grows while heartbeats are late or elections
    /// fail
    ELECTION_TIMEOUT_LIMIT: Duration = duration,
        row("election-timeout-limit", SERVER, Value("TIME")).default("2s");
    READS: String = parsed, setting(settings::READS, SERVER, Value("HOW"));
    DEAD_AFTER: Duration = millis, setting(settings::DEAD_AFTER, SERVER, Value("TIME"));
    /// Join as a standby, which replicates the log but does not vote, e.g. in another region. An
    /// existing member keeps its role; use `store switchover` to change it
    STANDBY: bool = switch, row("standby", SERVER, Switch);
    CLUSTER_ENABLED: bool = parsed,
        setting(settings::CLUSTER_ENABLED, SERVER, Value("yes|no")).follows_redis();
    MEMORY_LIMIT: u64 = parsed,
        setting(settings::MEMORY_LIMIT, SERVER, Value("SIZE")).short('m').follows_redis();
    EVICT: EvictionPolicy = parsed,
        setting(settings::EVICT, SERVER, Value("POLICY")).follows_redis();
    EVICT_DATABASES: EvictDatabases = parsed,
        setting(settings::EVICT_DATABASES, SERVER, Value("LIST"));
    NOTIFY_KEYSPACE_EVENTS: KeyspaceEvents = parsed,
        setting(settings::NOTIFY_KEYSPACE_EVENTS, SERVER, Value("CLASSES")).follows_redis();
    HISTORY_SIZE: u64 = parsed, setting(settings::HISTORY_SIZE, SERVER, Value("SIZE"));
    /// Write a checkpoint when the log has grown by this size or by the size of the data, whichever
    /// is larger
    CHECKPOINT_AFTER: u64 = values::checkpoint_after,
        row("checkpoint-after", SERVER, Value("SIZE")).default("64m");
    KEEP_LOG: bool = parsed, setting(settings::KEEP_LOG, SERVER, Switch);
    BACKUP_TO: Location = parsed, setting(settings::BACKUP_TO, SERVER, Path("PLACE"));
    BACKUP_EVERY: Duration = millis, setting(settings::BACKUP_EVERY, SERVER, Value("TIME"));
    KEEP: usize = parsed, setting(settings::KEEP, SERVER, Value("N"));

    /// Number of servers that must register before they form a new cluster
    EXPECT: usize = parsers::servers, row("expect", LB, Value("N")).default("2");
    /// Which server answers reads: leader, round-robin or least-loaded
    POLICY: Policy = parsed, row("policy", LB, Value("POLICY")).default("leader");
    /// Port where the load balancer serves Redis Sentinel clients, usually 26379
    SENTINEL_PORT: HttpAddress = values::port_or_off,
        row("sentinel-port", LB, Value("PORT")).default("off").exclusive();
    /// Additional addresses where the load balancer serves clients, e.g. 127.0.0.1,::1. An address
    /// with a leading dash is skipped if it is unavailable
    ALSO_LISTEN: Vec<BindTarget<IpAddr>> = values::bind_ips,
        row("also-listen", LB, List("IP")).exclusive().follows_redis();
    /// Additional port where the load balancer serves clients without TLS; 0: none. A port with a
    /// leading dash is skipped if it is in use
    PLAIN_PORT: Option<BindTarget<u16>> = values::bind_port,
        row("plain-port", LB, Value("PORT")).default("0").exclusive().follows_redis();
    /// IP address at which Redis Cluster clients reach the load balancer, if it differs from the
    /// load balancer's own
    CLUSTER_ANNOUNCE_IP: Option<String> = values::announced_host,
        row("cluster-announce-ip", LB, Value("IP")).follows_redis();
    /// DNS name at which Redis Cluster clients reach the load balancer
    CLUSTER_ANNOUNCE_HOSTNAME: Option<String> = values::announced_host,
        row("cluster-announce-hostname", LB, Value("NAME")).follows_redis();
    /// Port at which Redis Cluster clients without TLS reach the load balancer; 0: its own
    CLUSTER_ANNOUNCE_PORT: u16 = values::port,
        row("cluster-announce-port", LB, Value("PORT")).default("0").exclusive().follows_redis();
    /// Port at which Redis Cluster clients with TLS reach the load balancer; 0: its own
    CLUSTER_ANNOUNCE_TLS_PORT: u16 = values::port,
        row("cluster-announce-tls-port", LB, Value("PORT"))
            .default("0").exclusive().follows_redis();
    /// How hosts are named to Redis Cluster clients: ip, hostname or unknown-endpoint
    CLUSTER_PREFERRED_ENDPOINT_TYPE: EndpointType = parsed,
        row("cluster-preferred-endpoint-type", Node, Value("TYPE")).default("ip").follows_redis();
    /// Internal: keep refusing clients without TLS on Redis's `port`, as this host did before
    KEEP_TLS_ONLY: bool = switch, row("keep-tls-only", LB, Switch).hidden();

    MAX_ITEM_SIZE: usize = parsed, setting(settings::MAX_ITEM_SIZE, Node, Value("SIZE")).short('I');
    /// IP address to bind, if it differs from the address that others connect to, e.g. 0.0.0.0
    LISTEN: IpAddr = values::listen, row("listen", Node, Value("IP"));
    /// Serve metrics over HTTP at IP:PORT, or at PORT on the IP address for clients
    HTTP: HttpAddress = values::http, row("http", Node, Value("[IP:]PORT")).default("off").exclusive();
    /// While clients must log in, serve other machines only /health and /ready, even with --http
    HTTP_PRIVATE: bool = switch, row("http-private", Node, Switch);
    /// File with the token that administrators use to log in at the HTTP port
    HTTP_TOKEN_FILE: Option<PathBuf> = file, row("http-token-file", Node, Path("FILE"));
    /// Additional host name under which browsers may access the HTTP port, e.g. that of a proxy;
    /// may be repeated
    HTTP_HOST: Vec<String> = values::hosts, row("http-host", Node, List("NAME"));
    /// Maximum number of concurrent client connections
    MAX_CONNECTIONS: usize = count,
        row("max-connections", Node, Value("N")).short('c').default("10000").follows_redis();
    /// Number of threads for client connections, including the node's main loop, capped at 64; 0:
    /// the number of cores minus one, between 1 and 8
    THREADS: usize = parsed, row("threads", Node, Value("N")).short('t').default("0");
    /// Close client connections that send no request for this long; 0: never
    IDLE_TIMEOUT: Duration = duration,
        row("idle-timeout", Node, Value("TIME")).default("0").follows_redis();
    /// Total memory limit for all clients' unread replies and partly received requests; auto: a
    /// quarter of the memory available to the process, up to 1g
    CLIENT_BUFFERS: u64 = values::buffers, row("client-buffers", Node, Value("SIZE")).default("auto");
    /// Reply to each request within this time (100ms to 10s), with an error if necessary. A request
    /// that is queued behind a long-running one may take longer; auto: 2300ms, but during an
    /// outage, requests of Redis clients wait for up to 50s instead of failing
    ANSWER_WITHIN: values::ReplyTimeout = values::reply_timeout,
        row("answer-within", Node, Value("TIME")).default("auto");
    /// Log requests that take longer than this; 0: never
    LOG_SLOW: Duration = duration, row("log-slow", Node, Value("TIME")).default("100ms");
    /// Keep keys out of the log and of traces: yes or no. Values are never logged
    HIDE_USER_DATA_FROM_LOG: bool = switch,
        row("hide-user-data-from-log", Node, Value("yes|no")).default("yes").follows_redis();
    /// Also serve clients on this Unix socket. With `store up`, the socket belongs to the load
    /// balancer
    UNIX_SOCKET: Option<PathBuf> = file,
        row("unix-socket", Node, Path("PATH")).short('s').exclusive().follows_redis();
    /// Permissions of the Unix socket in octal, e.g. 770 to give the group access
    UNIX_MASK: u32 = values::mode,
        row("unix-mask", Node, Value("MODE")).short('a').default("700").follows_redis();
    /// Group of the Unix socket, by name or ID [default: the group of the process]
    UNIX_GROUP: u32 = values::group, row("unix-group", Node, Value("GROUP")).follows_redis();
    /// Do not require TLS on the Unix socket
    UNIX_PLAIN: bool = switch, row("unix-plain", Node, Switch).follows_redis();
    /// Serve clients only on a Unix socket. TCP connections then require the cluster key
    UNIX_ONLY: bool = switch, row("unix-only", Node, Switch).follows_redis();
    /// Proxies that are trusted to pass on client addresses with the PROXY protocol, e.g.
    /// 10.0.0.7,10.0.1.0/24,unix
    PROXY_PROTOCOL: Vec<ProxySource> = values::proxies, row("proxy-protocol", Node, List("FROM"));
    /// Allow clients to stop this node with the `shutdown` command, as `store redis-server` does by
    /// default; `=false` forbids it
    ENABLE_SHUTDOWN: bool = switch, row("enable-shutdown", Node, Switch).short('A');
    AUTH_FILE: Option<PathBuf> = file, setting(settings::AUTH_FILE, Node, Path("FILE")).short('Y');
    /// Internal: the file in which the host stores the Redis directives
    DIRECTIVES_FILE: Option<PathBuf> = file, row("directives-file", Node, Path("FILE")).hidden();
    /// Require clients to use TLS. FILE contains this node's certificate chain (PEM)
    TLS_CERT: Option<PathBuf> = file, row("tls-cert", Node, Path("FILE"));
    /// Private key of the TLS certificate (PEM)
    TLS_KEY: Option<PathBuf> = file, row("tls-key", Node, Path("FILE"));
    /// Require client certificates signed by one of the certificate authorities in FILE (PEM)
    TLS_CLIENT_CA: Option<PathBuf> = file, row("tls-client-ca", Node, Path("FILE"));
}
