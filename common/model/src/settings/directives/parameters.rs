//! The parameters of `CONFIG`, with the values that they have unless a file or a client gives others.
//!
//! These are the defaults of Redis 7.4, Redis 8 and Valkey 9.1. But `appendonly`, `appendfsync` and
//! `save` tell what this store does.

/// Each value with the parameters that have it.
const DEFAULTS: &[(&str, &str)] = &[
    (
        "0",
        "aof-load-corrupt-tail-max-size cluster-announce-bus-port cluster-announce-client-port \
         cluster-announce-client-tls-port cluster-announce-port cluster-announce-tls-port \
         cluster-compatibility-sample-ratio cluster-link-sendbuf-limit cluster-port \
         latency-monitor-threshold list-compress-depth maxmemory maxmemory-clients \
         min-replicas-to-write rdma-port repl-diskless-sync-max-replicas replica-announce-port \
         replica-full-sync-buffer-limit slot-migration-max-failover-repl-bytes socket-mark-id \
         timeout tls-auto-reload-interval tls-port unixsocketperm",
    ),
    (
        "1",
        "active-defrag-cycle-min active-expire-effort cluster-databases \
         cluster-migration-barrier io-threads lfu-decay-time max-new-tls-connections-per-cycle",
    ),
    ("5", "array-sparse-kmin maxmemory-samples repl-diskless-sync-delay"),
    (
        "10",
        "active-defrag-threshold-lower array-sparse-kmax cluster-replica-validity-factor hz \
         lfu-log-factor max-new-connections-per-cycle maxmemory-eviction-tenacity \
         min-replicas-max-lag repl-ping-replica-period shutdown-timeout",
    ),
    ("16", "databases lookahead prefetch-batch-max-size"),
    ("25", "active-defrag-cycle-max"),
    ("32", "slowlog-entry-max-argc"),
    ("60", "cluster-blacklist-ttl repl-timeout"),
    ("64", "hash-max-listpack-value set-max-listpack-value zset-max-listpack-value"),
    (
        "100",
        "active-defrag-threshold-upper auto-aof-rewrite-percentage replica-priority \
         stream-idmp-duration stream-idmp-maxsize stream-node-max-entries",
    ),
    (
        "128",
        "acllog-max-len commandlog-large-reply-max-len commandlog-large-request-max-len \
         commandlog-slow-execution-max-len set-max-listpack-entries \
         slowlog-entry-max-string-len slowlog-max-len zset-max-listpack-entries",
    ),
    ("300", "tcp-keepalive tls-session-cache-timeout"),
    ("500", "active-defrag-cycle-us"),
    ("511", "tcp-backlog"),
    ("512", "hash-max-listpack-entries set-max-intset-entries"),
    ("1000", "active-defrag-max-scan-fields cluster-slot-migration-log-max-len"),
    ("3000", "hll-sparse-max-bytes"),
    ("3600", "repl-backlog-ttl"),
    ("4096", "array-slice-size stream-node-max-bytes"),
    ("5000", "busy-reply-threshold cluster-manual-failover-timeout"),
    ("6379", "port"),
    (
        "10000",
        "cluster-slot-migration-write-pause-timeout commandlog-execution-slower-than maxclients \
         slowlog-log-slower-than",
    ),
    ("15000", "cluster-node-timeout"),
    ("20480", "tls-session-cache-size"),
    ("1000000", "tracking-table-max-keys"),
    (
        "1048576",
        "cluster-slot-migration-handoff-max-lag-bytes commandlog-reply-larger-than \
         commandlog-request-larger-than rdma-rx-size repl-backlog-size",
    ),
    ("67108864", "auto-aof-rewrite-min-size"),
    ("104857600", "active-defrag-ignore-bytes"),
    ("536870912", "proto-max-bulk-len"),
    ("1073741824", "client-query-buffer-limit"),
    (
        "",
        "aclfile aof-rewrite-cpulist availability-zone bgsave-cpulist bind-source-addr \
         bio-cpulist cluster-announce-client-ipv4 cluster-announce-client-ipv6 \
         cluster-announce-hostname cluster-announce-human-nodename cluster-announce-ip \
         dbfilename dir hash-seed ignore-warnings locale-collate logfile masterauth masteruser \
         notify-keyspace-events pidfile rdma-bind replica-announce-ip replicaof requirepass \
         save server-cpulist tls-ca-cert-dir tls-ca-cert-file tls-cert-file tls-ciphers \
         tls-ciphersuites tls-client-cert-file tls-client-key-file tls-client-key-file-pass \
         tls-dh-params-file tls-key-file tls-key-file-pass tls-protocols unixsocket \
         unixsocketgroup",
    ),
    ("* -::*", "bind"),
    ("-1", "rdma-completion-vector"),
    ("-2", "list-max-listpack-size"),
    ("0 200 800", "oom-score-adj-values"),
    ("50 99 99.9", "latency-tracking-info-percentiles"),
    ("always", "appendfsync"),
    ("appendonly.aof", "appendfilename"),
    ("appendonlydir", "appenddirname"),
    ("default", "shutdown-on-sigint shutdown-on-sigterm"),
    ("disabled", "repl-diskless-load"),
    ("ignore", "propagation-error-behavior"),
    ("ip", "cluster-preferred-endpoint-type"),
    ("legacy", "log-format log-timestamp-format"),
    ("local0", "syslog-facility"),
    (
        "no",
        "activedefrag always-show-logo aof-timestamp-enabled cluster-allow-reads-when-down \
         cluster-enabled cluster-replica-no-failover cluster-slot-stats-enabled daemonize \
         dual-channel-replication-enabled enable-debug-command enable-module-command \
         enable-protected-configs extended-redis-compatibility hide-user-data-from-log \
         import-mode io-threads-do-reads key-memory-histograms lazyfree-lazy-eviction \
         lazyfree-lazy-expire lazyfree-lazy-server-del lazyfree-lazy-user-del \
         lazyfree-lazy-user-flush mptcp no-appendfsync-on-rewrite oom-score-adj \
         rdb-del-sync-files repl-disable-tcp-nodelay repl-mptcp \
         replica-ignore-disk-write-errors replica-lazy-flush sanitize-dump-payload supervised \
         syslog-enabled tls-cluster tls-prefer-server-ciphers tls-replication \
         vset-force-single-threaded-execution",
    ),
    ("nodes.conf", "cluster-config-file"),
    ("noeviction", "maxmemory-policy"),
    (
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        "client-output-buffer-limit",
    ),
    ("notice", "loglevel"),
    ("off", "tls-auth-clients-user"),
    ("redis", "syslog-ident"),
    ("resetchannels", "acl-pubsub-default"),
    ("strict", "rdb-version-check"),
    ("sync", "cluster-config-save-behavior"),
    (
        "yes",
        "activerehashing aof-load-truncated aof-rewrite-incremental-fsync aof-use-rdb-preamble \
         appendonly cluster-allow-pubsubshard-when-down cluster-allow-replica-migration \
         cluster-require-full-coverage crash-log-enabled crash-memcheck-enabled disable-thp \
         dynamic-hz jemalloc-bg-thread latency-tracking protected-mode \
         rdb-save-incremental-fsync rdbchecksum rdbcompression repl-diskless-sync \
         replica-announced replica-ignore-maxmemory replica-read-only replica-serve-stale-data \
         set-proc-title stop-writes-on-bgsave-error tls-auth-clients tls-session-caching",
    ),
    ("{title} {listen-addr} {server-mode}", "proc-title-template"),
];

/// Further names of some of them.
const ALIASES: &str = "\
    aof_rewrite_cpulist bgsave_cpulist bio_cpulist cluster-slave-no-failover \
    cluster-slave-validity-factor hash-max-ziplist-entries hash-max-ziplist-value \
    list-max-ziplist-size lua-time-limit min-slaves-max-lag min-slaves-to-write primaryauth \
    primaryuser repl-ping-slave-period server_cpulist slave-announce-ip slave-announce-port \
    slave-ignore-maxmemory slave-lazy-flush slave-priority slave-read-only \
    slave-serve-stale-data slaveof zset-max-ziplist-entries zset-max-ziplist-value";

/// The names of all parameters, with their aliases.
pub fn names() -> impl Iterator<Item = &'static str> {
    DEFAULTS.iter().map(|row| row.1).chain([ALIASES]).flat_map(|names| names.split(' '))
}

/// The name that an alias in lower case stands for. Any other name stands for itself.
pub fn main_name(name: &str) -> String {
    const PARTS: [(&str, &str); 5] = [
        ("lua-time-limit", "busy-reply-threshold"),
        ("ziplist", "listpack"),
        ("slave", "replica"),
        ("primary", "master"),
        ("_", "-"),
    ];
    PARTS.iter().fold(name.to_owned(), |name, (old, new)| name.replace(old, new))
}

/// The default of the parameter with this main name.
pub fn default(name: &str) -> Option<&'static str> {
    DEFAULTS.iter().find(|row| row.1.split(' ').any(|it| it == name)).map(|row| row.0)
}
