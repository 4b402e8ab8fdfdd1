//! The table of directives, with one row each. It drives redis.conf parsing, the flags of
//! `redis-server`, `CONFIG`, and the table in the manual. Run `UPDATE_GOLDEN=1 cargo test --bin
//! store reference` to regenerate the manual's table.
//!
//! The defaults are those of Redis 7.4, Redis 8 and Valkey 9.1. The exceptions are `appendonly`,
//! `appendfsync`, `cluster-require-full-coverage` and `save`, whose defaults describe what this
//! store does.

use super::directive::Scope::{Cluster, File, Port};
use super::directive::{Directive, ignored, refused, used};
use super::syntax::Syntax::{
    Between, Bytes, BytesFrom, BytesOrPercent, FileName, List, ListOf, Number, Numbers, OneOf,
    OutputLimits, Password, Path, Seconds, Text, YesNo,
};

// The manual's descriptions for directives that take effect.
const AS_IN_REDIS: &str = "as in Redis";
const AS_IN_VALKEY: &str = "as in Valkey";
const LOG_LENGTH: &str = "up to 16,384 entries";
const PRODUCERS: &str = "the default for a stream that first uses `XADD IDMP` or `XCFGSET`";
const FILES: &str = "affects how the store loads and saves [Redis's files](redis-files.md)";
const ACLS: &str = "see [ACLs](acls.md#files)";
const CLIENTS: &str = "see [limits for clients](client-memory.md)";
const EVICTED: &str = "the store's own; see [eviction](settings.md#memory-limit-and-eviction)";
const ANNOUNCED: &str = "see [the addresses that clients are told](scaling.md#addresses)";
const TLS: &str = "as in Redis, with `tls-port`";
const AT_STOP: &str = "with `save`, a stop writes the snapshot even without save points";

const ONE_CERTIFICATE: &str = "a port has one certificate, from tls-cert-file";

const SHUTDOWN_FLAGS: super::Syntax = ListOf("default save nosave now force safe failover");

/// The reason why durability directives have no effect.
pub const DURABLE: &str = "a store with files syncs every write";
const FILE_FORMAT: &str = "the store chooses the form of Redis's files";
const RAFT: &str = "servers replicate by Raft";
const LOGGING: &str = "STORE_LOG and --log-slow choose what is logged";
const BUFFERS: &str = "--client-buffers and --max-item-size limit clients";
const PROCESS: &str = "they concern Redis's own process";

/// All directives.
pub static ALL: &[Directive] = &[
    used("acl-pubsub-default", OneOf("allchannels resetchannels"), "resetchannels", ACLS)
        .scope(Cluster)
        .lenient(),
    used("aclfile", Path, "", ACLS),
    used("acllog-max-len", Between(0, i64::MAX), "128", AS_IN_REDIS).scope(Port).lenient(),
    used("aof-load-truncated", YesNo, "yes", FILES).scope(Cluster).lenient(),
    used("appenddirname", FileName, "appendonlydir", FILES).lenient(),
    used("appendfilename", FileName, "appendonly.aof", FILES).lenient(),
    used("appendonly", YesNo, "yes", FILES).scope(Cluster).lenient(),
    used(
        "bind",
        List,
        "* -::*",
        "clients are served at each listed address. If only `::` is listed, they are also served \
         at 127.0.0.1. The store's additional ports use one primary address: `0.0.0.0` if it is \
         listed, or else the first address that other hosts can reach. Each of the remaining \
         addresses is skipped if the host does not have it",
    ),
    used(
        "client-output-buffer-limit",
        OutputLimits,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        CLIENTS,
    )
    .scope(Port)
    .lenient(),
    used("client-query-buffer-limit", BytesFrom(1024 * 1024), "1073741824", CLIENTS)
        .scope(Port)
        .lenient(),
    used(
        "cluster-enabled",
        YesNo,
        "no",
        "with `yes`, the cluster serves keys only as [a shard](scaling.md#on-several-machines), and \
         replies with `CLUSTERDOWN` until `store shards form` has made it one",
    )
    .option("cluster-enabled"),
    used("cluster-announce-hostname", Text, "", ANNOUNCED).option("cluster-announce-hostname"),
    used("cluster-announce-ip", Text, "", ANNOUNCED).option("cluster-announce-ip"),
    used("cluster-announce-port", Between(0, 65535), "0", ANNOUNCED)
        .option("cluster-announce-port"),
    used("cluster-announce-tls-port", Between(0, 65535), "0", ANNOUNCED)
        .option("cluster-announce-tls-port"),
    used("cluster-preferred-endpoint-type", OneOf("ip hostname unknown-endpoint"), "ip", ANNOUNCED)
        .scope(Port)
        .option("cluster-preferred-endpoint-type"),
    used("commandlog-large-reply-max-len", Number, "128", LOG_LENGTH).scope(Port).lenient(),
    used("commandlog-large-request-max-len", Number, "128", LOG_LENGTH).scope(Port).lenient(),
    used("commandlog-reply-larger-than", Number, "1048576", AS_IN_VALKEY).scope(Port).lenient(),
    used("commandlog-request-larger-than", Number, "1048576", AS_IN_VALKEY).scope(Port).lenient(),
    used(
        "daemonize",
        YesNo,
        "no",
        "`store redis-server` returns once it is ready, unless it is a container's first process, or \
         is `supervised` by systemd",
    ),
    used(
        "databases",
        Between(1, i32::MAX as i64),
        "16",
        "there are always 256. A higher value causes a warning, and `SELECT` of a database \
         beyond those closes the connection",
    )
    .lenient(),
    used("dbfilename", FileName, "", FILES).lenient(),
    used(
        "dir",
        Text,
        "",
        "the data is in `DIR/store-data`. The option `--dir` accepts `DIR`, `DIR/store-data`, or \
         a directory created by `store up` or `store restore`",
    ),
    used("evict-databases", List, "all", EVICTED).scope(Cluster).option("evict-databases"),
    used(
        "hide-user-data-from-log",
        YesNo,
        "yes",
        "with `no`, [the log and traces](logs.md) show keys",
    )
    .option("hide-user-data-from-log"),
    used("include", Path, "", AS_IN_REDIS).scope(File),
    used(
        "logfile",
        Path,
        "",
        "the log also goes to standard error. A file that cannot be written causes a warning",
    )
    .lenient(),
    used("maxclients", Between(1, u32::MAX as i64), "10000", AS_IN_REDIS)
        .scope(Port)
        .option("max-connections"),
    used("maxmemory", Bytes, "0", AS_IN_REDIS).scope(Cluster).option("memory-limit"),
    used("maxmemory-clients", BytesOrPercent, "0", CLIENTS).scope(Port).lenient(),
    used("maxmemory-policy", Text, "noeviction", AS_IN_REDIS).scope(Cluster),
    used("notify-keyspace-events", Text, "", AS_IN_REDIS)
        .scope(Cluster)
        .option("notify-keyspace-events"),
    used("pidfile", Path, "", "a file that cannot be written causes a warning").lenient(),
    used(
        "port",
        Text,
        "6379",
        "as in Redis, but the store also listens on [ports of its own](security.md#what-listens). \
         With `port 0` and no `tls-port`, clients are served only at the `unixsocket`",
    ),
    used(
        "protected-mode",
        YesNo,
        "yes",
        "without a password, [no port serves other machines](security.md#protected-mode), and \
         `--join` is refused. The image turns this off with `STORE_PROTECTED_MODE=no`",
    ),
    used("rdbchecksum", YesNo, "yes", "with `no`, a load skips the checksum")
        .scope(Cluster)
        .lenient(),
    used("rename-command", List, "", ACLS).scope(File),
    used("requirepass", Password, "", "the password of the user `default`").scope(Cluster),
    used("save", Numbers(2), "", FILES).scope(Cluster).lenient(),
    used("shutdown-on-sigint", SHUTDOWN_FLAGS, "default", AT_STOP).scope(Cluster).lenient(),
    used("shutdown-on-sigterm", SHUTDOWN_FLAGS, "default", AT_STOP).scope(Cluster).lenient(),
    used(
        "slowlog-log-slower-than",
        Between(i64::MIN, i64::MAX),
        "10000",
        "sets the threshold of `SLOWLOG` only. If it is not set, `SLOWLOG` uses the threshold of \
         `--log-slow`",
    )
    .alias("commandlog-execution-slower-than")
    .scope(Port)
    .lenient(),
    used("slowlog-max-len", Between(0, i64::MAX), "128", LOG_LENGTH)
        .alias("commandlog-slow-execution-max-len")
        .scope(Port)
        .lenient(),
    used("stream-idmp-duration", Between(1, 86_400), "100", PRODUCERS).scope(Cluster).lenient(),
    used("stream-idmp-maxsize", Between(1, 10_000), "10000", PRODUCERS).scope(Cluster).lenient(),
    used("supervised", OneOf("no auto systemd upstart"), "no", "see `daemonize`").lenient(),
    used("timeout", Seconds, "0", AS_IN_REDIS).scope(Port).option("idle-timeout"),
    used("tls-auth-clients", Text, "yes", TLS),
    used("tls-ca-cert-file", Path, "", TLS),
    used("tls-cert-file", Path, "", TLS),
    used("tls-key-file", Path, "", TLS),
    used(
        "tls-port",
        Text,
        "0",
        "as in Redis, `port` and the Unix socket stay open without TLS. The exception is a host \
         that authenticates clients only by certificates, which an open `port` would bypass. Such \
         a host opens `port` only if you set it explicitly. If that host also has `--ip`, \
         `--listen` or `--join`, use `--plain-port` instead of `port`. The Sentinel port requires \
         TLS, and reports the `tls-port`",
    ),
    used("unixsocket", Path, "", AS_IN_REDIS).option("unix-socket"),
    used("unixsocketgroup", Text, "", AS_IN_REDIS).option("unix-group"),
    used("unixsocketperm", Text, "0", AS_IN_REDIS).option("unix-mask"),
    used("user", List, "", ACLS).scope(File),
    refused("bind-source-addr", "", &["", "0"], "set the nodes' source address with --ip"),
    refused("import-mode", "no", &["no"], "import data with `store migrate`").lenient(),
    refused("loadmodule", "", &[], "there are no modules").scope(File),
    refused(
        "locale-collate",
        "",
        &["", "c", "posix", "c.utf-8", "c.utf8"],
        "strings are always sorted by byte value",
    )
    .lenient(),
    refused("preload-file", "", &[""], "name that file in dbfilename instead").scope(File),
    refused("rdma-port", "0", &["0"], "clients use TCP").lenient(),
    refused("replicaof", "", &["no one"], "--join adds this host to a cluster").alias("slaveof"),
    refused("sentinel", "", &[], "use --sentinel-port to serve Sentinel clients").scope(File),
    refused("socket-mark-id", "0", &["", "0"], "set the nodes' source address with --ip"),
    refused("tls-alt-cert-file", "", &[""], ONE_CERTIFICATE).scope(File),
    refused("tls-alt-key-file", "", &[""], ONE_CERTIFICATE).scope(File),
    refused("tls-auth-clients-user", "off", &["off"], "users log in with passwords"),
    refused(
        "tls-ca-cert-dir",
        "",
        &[""],
        "put the CA certificates into one file and set tls-ca-cert-file",
    ),
    refused("tls-ciphers", "", &[""], "the ciphers are AES-GCM and ChaCha20"),
    refused("tls-ciphersuites", "", &[""], "the ciphers are AES-GCM and ChaCha20"),
    refused("tls-groups", "", &[""], "the groups are X25519, P-256 and P-384").scope(File),
    refused("tls-key-file-pass", "", &[""], "use an unencrypted private key"),
    refused(
        "tls-protocols",
        "",
        &["", "tlsv1.2", "tlsv1.2 tlsv1.3"],
        "clients may use TLS 1.2 and 1.3",
    ),
    // Redis still accepts these three obsolete directives in files.
    ignored("list-max-ziplist-entries", Number, "", PROCESS).scope(File),
    ignored("list-max-ziplist-value", Number, "", PROCESS).scope(File),
    ignored("lua-replicate-commands", YesNo, "", PROCESS).scope(File),
    // These are new in Redis 8.12 or Valkey 9.2. They are accepted only in files, so that
    // `CONFIG REWRITE` never writes a line that the previous release would refuse.
    ignored("backup-sealed-ttl", Number, "", DURABLE).scope(File),
    ignored("backupdirname", Text, "", DURABLE).scope(File),
    ignored("cluster-bus-port-protected-mode", YesNo, "", RAFT).scope(File),
    ignored("cluster-replica-priority", Number, "", RAFT).scope(File),
    ignored("repl-compression", Text, "", RAFT).scope(File),
    ignored("repl-compression-max-latency", Number, "", RAFT).scope(File),
    ignored("repl-throttling-enabled", YesNo, "", RAFT).scope(File),
    ignored("tls-expected-peer-name", Text, "", RAFT).scope(File),
    ignored("bitmap-default-roaring", YesNo, "", PROCESS).scope(File),
    ignored("forkless-infrastructure-enabled", YesNo, "", PROCESS).scope(File),
    ignored("forkless-policy", Text, "", PROCESS).scope(File),
    ignored("hash-max-template-entries", Number, "", PROCESS).scope(File),
    ignored("hash-min-template-entries", Number, "", PROCESS).scope(File),
    ignored("hash-rdb-load-max-template-entries", Number, "", PROCESS).scope(File),
    ignored("hash-rdb-load-min-template-entries", Number, "", PROCESS).scope(File),
    ignored("hash-rdb-load-template-disassembly-threshold", Number, "", PROCESS).scope(File),
    ignored("hotkeys-sampling-percentage", Number, "", PROCESS).scope(File),
    ignored("hotkeys-top-k", Number, "", PROCESS).scope(File),
    ignored("hotkeys-window-seconds", Number, "", PROCESS).scope(File),
    ignored("io-threads-client-types", List, "", PROCESS).scope(File),
    ignored("maxclients-reserved", Number, "", PROCESS).scope(File),
    ignored("maxmemory-scripts", Text, "", PROCESS).scope(File),
    ignored("off-cpu-tracking", YesNo, "", PROCESS).scope(File),
    ignored("priority-preemptive-poll-interval-us", Number, "", PROCESS).scope(File),
    ignored("priority-subnets", List, "", PROCESS).scope(File),
    ignored("stream-stats", YesNo, "", PROCESS).scope(File),
    // `CONFIG` knows the remaining directives too.
    ignored("aof-load-corrupt-tail-max-size", Number, "0", DURABLE),
    ignored("aof-rewrite-cpulist", Text, "", DURABLE).alias("aof_rewrite_cpulist"),
    ignored("aof-rewrite-incremental-fsync", YesNo, "yes", DURABLE),
    ignored("aof-timestamp-enabled", YesNo, "no", DURABLE),
    ignored("aof-use-rdb-preamble", YesNo, "yes", FILE_FORMAT),
    ignored("appendfsync", OneOf("always everysec no"), "always", DURABLE),
    ignored("auto-aof-rewrite-min-size", Number, "67108864", DURABLE),
    ignored("auto-aof-rewrite-percentage", Number, "100", DURABLE),
    ignored("no-appendfsync-on-rewrite", YesNo, "no", DURABLE),
    ignored("rdb-del-sync-files", YesNo, "no", DURABLE),
    ignored("rdb-save-incremental-fsync", YesNo, "yes", DURABLE),
    ignored("rdb-version-check", Text, "strict", DURABLE),
    ignored("rdbcompression", YesNo, "yes", FILE_FORMAT),
    ignored("shutdown-timeout", Number, "10", DURABLE),
    ignored("stop-writes-on-bgsave-error", YesNo, "yes", DURABLE),
    ignored("availability-zone", Text, "", RAFT),
    ignored("cluster-allow-pubsubshard-when-down", YesNo, "yes", RAFT),
    ignored("cluster-allow-reads-when-down", YesNo, "no", RAFT),
    ignored("cluster-allow-replica-migration", YesNo, "yes", RAFT),
    ignored("cluster-announce-bus-port", Text, "0", RAFT),
    ignored("cluster-announce-client-ipv4", Text, "", RAFT),
    ignored("cluster-announce-client-ipv6", Text, "", RAFT),
    ignored("cluster-announce-client-port", Text, "0", RAFT),
    ignored("cluster-announce-client-tls-port", Text, "0", RAFT),
    ignored("cluster-announce-human-nodename", Text, "", RAFT),
    ignored("cluster-blacklist-ttl", Number, "60", RAFT),
    ignored("cluster-compatibility-sample-ratio", Text, "0", RAFT),
    ignored("cluster-config-file", Text, "nodes.conf", RAFT),
    ignored("cluster-config-save-behavior", Text, "sync", RAFT),
    ignored("cluster-databases", Text, "1", RAFT),
    ignored("cluster-link-sendbuf-limit", Number, "0", RAFT),
    ignored("cluster-manual-failover-timeout", Number, "5000", RAFT),
    ignored("cluster-migration-barrier", Number, "1", RAFT),
    ignored("cluster-node-timeout", Number, "15000", RAFT),
    ignored("cluster-port", Text, "0", RAFT),
    ignored("cluster-replica-no-failover", YesNo, "no", RAFT).alias("cluster-slave-no-failover"),
    ignored("cluster-replica-validity-factor", Number, "10", RAFT)
        .alias("cluster-slave-validity-factor"),
    ignored("cluster-require-full-coverage", YesNo, "no", RAFT),
    ignored("cluster-slot-migration-handoff-max-lag-bytes", Number, "1048576", RAFT),
    ignored("cluster-slot-migration-log-max-len", Number, "1000", RAFT),
    ignored("cluster-slot-migration-write-pause-timeout", Number, "10000", RAFT),
    ignored("cluster-slot-stats-enabled", ListOf("yes no cpu net mem"), "no", RAFT),
    ignored("dual-channel-replication-enabled", YesNo, "no", RAFT),
    ignored("masterauth", Password, "", RAFT).alias("primaryauth"),
    ignored("masteruser", Text, "", RAFT).alias("primaryuser"),
    ignored("min-replicas-max-lag", Number, "10", RAFT).alias("min-slaves-max-lag"),
    ignored("min-replicas-to-write", Number, "0", RAFT).alias("min-slaves-to-write"),
    ignored("propagation-error-behavior", OneOf("ignore panic panic-on-replicas"), "ignore", RAFT),
    ignored("repl-backlog-size", Number, "1048576", RAFT),
    ignored("repl-backlog-ttl", Number, "3600", RAFT),
    ignored("repl-disable-tcp-nodelay", YesNo, "no", RAFT),
    ignored(
        "repl-diskless-load",
        OneOf("disabled on-empty-db swapdb flushdb flush-before-load"),
        "disabled",
        RAFT,
    ),
    ignored("repl-diskless-sync", YesNo, "yes", RAFT),
    ignored("repl-diskless-sync-delay", Number, "5", RAFT),
    ignored("repl-diskless-sync-max-replicas", Number, "0", RAFT),
    ignored("repl-mptcp", YesNo, "no", RAFT),
    ignored("repl-ping-replica-period", Number, "10", RAFT).alias("repl-ping-slave-period"),
    ignored("repl-timeout", Number, "60", RAFT),
    ignored("replica-announce-ip", Text, "", RAFT).alias("slave-announce-ip"),
    ignored("replica-announce-port", Number, "0", RAFT).alias("slave-announce-port"),
    ignored("replica-announced", YesNo, "yes", RAFT),
    ignored("replica-full-sync-buffer-limit", Number, "0", RAFT),
    ignored("replica-ignore-disk-write-errors", YesNo, "no", RAFT),
    ignored("replica-ignore-maxmemory", YesNo, "yes", RAFT).alias("slave-ignore-maxmemory"),
    ignored("replica-lazy-flush", YesNo, "no", RAFT).alias("slave-lazy-flush"),
    ignored("replica-priority", Number, "100", RAFT).alias("slave-priority"),
    ignored("replica-read-only", YesNo, "yes", RAFT).alias("slave-read-only"),
    ignored("replica-serve-stale-data", YesNo, "yes", RAFT).alias("slave-serve-stale-data"),
    ignored("slot-migration-max-failover-repl-bytes", Number, "0", RAFT),
    ignored("tls-client-cert-file", Text, "", RAFT),
    ignored("tls-client-key-file", Text, "", RAFT),
    ignored("tls-client-key-file-pass", Password, "", RAFT),
    ignored("tls-cluster", YesNo, "no", RAFT),
    ignored("tls-replication", YesNo, "no", RAFT),
    ignored("always-show-logo", YesNo, "no", LOGGING),
    ignored("crash-log-enabled", YesNo, "yes", LOGGING),
    ignored("crash-memcheck-enabled", YesNo, "yes", LOGGING),
    ignored("ignore-warnings", Text, "", LOGGING),
    ignored("latency-monitor-threshold", Number, "0", LOGGING),
    ignored("latency-tracking", YesNo, "yes", LOGGING),
    ignored("latency-tracking-info-percentiles", ListOf(""), "50 99 99.9", LOGGING),
    ignored("log-format", Text, "legacy", LOGGING),
    ignored("log-timestamp-format", Text, "legacy", LOGGING),
    ignored("loglevel", OneOf("debug verbose notice warning nothing"), "notice", LOGGING),
    ignored("slowlog-entry-max-argc", Number, "32", LOGGING),
    ignored("slowlog-entry-max-string-len", Number, "128", LOGGING),
    ignored("syslog-enabled", YesNo, "no", LOGGING),
    ignored("syslog-facility", Text, "local0", LOGGING),
    ignored("syslog-ident", Text, "redis", LOGGING),
    ignored("proto-max-bulk-len", Number, "536870912", BUFFERS),
    ignored("active-defrag-cycle-max", Number, "25", PROCESS),
    ignored("active-defrag-cycle-min", Number, "1", PROCESS),
    ignored("active-defrag-cycle-us", Number, "500", PROCESS),
    ignored("active-defrag-ignore-bytes", Number, "104857600", PROCESS),
    ignored("active-defrag-max-scan-fields", Number, "1000", PROCESS),
    ignored("active-defrag-threshold-lower", Number, "10", PROCESS),
    ignored("active-defrag-threshold-upper", Number, "100", PROCESS),
    ignored("active-expire-effort", Number, "1", PROCESS),
    ignored("activedefrag", YesNo, "no", PROCESS),
    ignored("activerehashing", YesNo, "yes", PROCESS),
    ignored("array-slice-size", Number, "4096", PROCESS),
    ignored("array-sparse-kmax", Text, "10", PROCESS),
    ignored("array-sparse-kmin", Text, "5", PROCESS),
    ignored("bgsave-cpulist", Text, "", PROCESS).alias("bgsave_cpulist"),
    ignored("bio-cpulist", Text, "", PROCESS).alias("bio_cpulist"),
    ignored("busy-reply-threshold", Number, "5000", PROCESS).alias("lua-time-limit"),
    ignored("disable-thp", YesNo, "yes", PROCESS),
    ignored("dynamic-hz", YesNo, "yes", PROCESS),
    ignored("enable-debug-command", OneOf("no yes local"), "no", PROCESS),
    ignored("enable-module-command", OneOf("no yes local"), "no", PROCESS),
    ignored("enable-protected-configs", OneOf("no yes local"), "no", PROCESS),
    ignored("extended-redis-compatibility", YesNo, "no", PROCESS),
    ignored("hash-max-listpack-entries", Number, "512", PROCESS).alias("hash-max-ziplist-entries"),
    ignored("hash-max-listpack-value", Number, "64", PROCESS).alias("hash-max-ziplist-value"),
    ignored("hash-seed", Text, "", PROCESS),
    ignored("hll-sparse-max-bytes", Number, "3000", PROCESS),
    ignored("hz", Number, "10", PROCESS),
    ignored("io-threads", Number, "1", PROCESS),
    ignored("io-threads-do-reads", YesNo, "no", PROCESS),
    ignored("jemalloc-bg-thread", YesNo, "yes", PROCESS),
    ignored("key-memory-histograms", Text, "no", PROCESS),
    ignored("lazyfree-lazy-eviction", YesNo, "no", PROCESS),
    ignored("lazyfree-lazy-expire", YesNo, "no", PROCESS),
    ignored("lazyfree-lazy-server-del", YesNo, "no", PROCESS),
    ignored("lazyfree-lazy-user-del", YesNo, "no", PROCESS),
    ignored("lazyfree-lazy-user-flush", YesNo, "no", PROCESS),
    ignored("lfu-decay-time", Number, "1", PROCESS),
    ignored("lfu-log-factor", Number, "10", PROCESS),
    ignored("list-compress-depth", Number, "0", PROCESS),
    ignored("list-max-listpack-size", Number, "-2", PROCESS).alias("list-max-ziplist-size"),
    ignored("lookahead", Text, "16", PROCESS),
    ignored("max-new-connections-per-cycle", Number, "10", PROCESS),
    ignored("max-new-tls-connections-per-cycle", Number, "1", PROCESS),
    ignored("maxmemory-eviction-tenacity", Number, "10", PROCESS),
    ignored("maxmemory-samples", Number, "5", PROCESS),
    ignored("mptcp", YesNo, "no", PROCESS),
    ignored("oom-score-adj", OneOf("no yes relative absolute"), "no", PROCESS),
    ignored("oom-score-adj-values", Numbers(3), "0 200 800", PROCESS),
    ignored("prefetch-batch-max-size", Number, "16", PROCESS),
    ignored("proc-title-template", Text, "{title} {listen-addr} {server-mode}", PROCESS),
    ignored("rdma-bind", List, "", PROCESS),
    ignored("rdma-completion-vector", Text, "-1", PROCESS),
    ignored("rdma-rx-size", Number, "1048576", PROCESS),
    ignored("sanitize-dump-payload", OneOf("no yes clients"), "no", PROCESS),
    ignored("server-cpulist", Text, "", PROCESS).alias("server_cpulist"),
    ignored("set-max-intset-entries", Number, "512", PROCESS),
    ignored("set-max-listpack-entries", Number, "128", PROCESS),
    ignored("set-max-listpack-value", Number, "64", PROCESS),
    ignored("set-proc-title", YesNo, "yes", PROCESS),
    ignored("stream-node-max-bytes", Number, "4096", PROCESS),
    ignored("stream-node-max-entries", Number, "100", PROCESS),
    ignored("tcp-backlog", Number, "511", PROCESS),
    ignored("tcp-keepalive", Number, "300", PROCESS),
    ignored("tls-auto-reload-interval", Number, "0", PROCESS),
    ignored("tls-dh-params-file", Text, "", PROCESS),
    ignored("tls-prefer-server-ciphers", YesNo, "no", PROCESS),
    ignored("tls-session-cache-size", Number, "20480", PROCESS),
    ignored("tls-session-cache-timeout", Number, "300", PROCESS),
    ignored("tls-session-caching", YesNo, "yes", PROCESS),
    ignored("tracking-table-max-keys", Number, "1000000", PROCESS),
    ignored("vset-force-single-threaded-execution", Text, "no", PROCESS),
    ignored("zset-max-listpack-entries", Number, "128", PROCESS).alias("zset-max-ziplist-entries"),
    ignored("zset-max-listpack-value", Number, "64", PROCESS).alias("zset-max-ziplist-value"),
];
