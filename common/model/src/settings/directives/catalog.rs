//! The directives of Redis and Valkey, and what becomes of each. One that is not here is refused: it
//! may be a misspelt `requirepass`.

/// What becomes of a directive.
#[derive(Clone, Copy, Debug)]
pub enum Handling {
    /// It has an effect.
    Translated,
    /// It has no effect, for this reason.
    Needless(&'static str),
    /// Ignoring it would open the store, or make it something else than was asked for. So it is refused
    /// with this advice, unless it has one of these values.
    Only(&'static [&'static str], &'static str),
}

use Handling::{Needless, Only, Translated};

const TRANSLATED: &str = "bind daemonize dir hide-user-data-from-log include maxclients maxmemory \
    maxmemory-policy notify-keyspace-events port protected-mode requirepass timeout \
    tls-auth-clients tls-ca-cert-file tls-cert-file tls-key-file tls-port unixsocket unixsocketperm \
    unixsocketgroup logfile pidfile supervised user aclfile rename-command acl-pubsub-default \
    acllog-max-len databases slowlog-log-slower-than slowlog-max-len";

/// These name Redis's own files.
pub const OF_FILES: &str =
    "aof-load-truncated appenddirname appendfilename appendonly dbfilename save";

/// Why the directives about durability have no effect.
pub const DURABLE: &str = "a store with files syncs every write";

/// The parameters that ports obey as soon as `CONFIG SET` has changed them.
pub const OF_PORTS: &str =
    "acllog-max-len maxclients slowlog-log-slower-than slowlog-max-len timeout";

/// The directives with an effect that `CONFIG SET` takes, besides those.
const MUTABLE: &str = "acl-pubsub-default aof-load-truncated appendonly maxmemory maxmemory-policy \
    notify-keyspace-events requirepass save";

/// Any text may be a password.
pub const PASSWORDS: &str = "requirepass masterauth primaryauth *-pass";

/// Names with blanks between them. `*` at the end stands for any rest. The first match counts.
const DIRECTIVES: &[(&str, Handling)] = &[
    (TRANSLATED, Translated),
    (OF_FILES, Translated),
    ("rdma-port", Only(&["0"], "clients use TCP")),
    ("import-mode", Only(&["no"], "the command migrate holds expiries during a move")),
    (
        "locale-collate",
        Only(&["", "c", "posix", "c.utf-8", "c.utf8"], "texts are ordered by their bytes"),
    ),
    ("tls-auth-clients-user", Only(&["off"], "users log in with passwords")),
    ("tls-ca-cert-dir", Only(&[""], "put the authorities into the file of tls-ca-cert-file")),
    ("tls-key-file-pass", Only(&[""], "give a key that is not encrypted")),
    ("tls-ciphers tls-ciphersuites", Only(&[""], "the ciphers are AES-GCM and ChaCha20")),
    ("tls-protocols", Only(&["", "tlsv1.2", "tlsv1.2 tlsv1.3"], "clients may use TLS 1.2 and 1.3")),
    ("bind-source-addr socket-mark-id", Only(&["", "0"], "nodes send from the address of --ip")),
    ("replicaof slaveof", Only(&["no one"], "--join adds this host to a cluster")),
    ("sentinel", Only(&[], "--sentinel-port answers Sentinel's clients")),
    ("cluster-enabled", Only(&["no"], "the setting cluster-clients serves cluster clients")),
    ("loadmodule", Only(&[], "there are no modules")),
    (
        "appendfsync aof* auto-aof-* no-appendfsync-on-rewrite rdb* \
         stop-writes-on-bgsave-error shutdown-*",
        Needless(DURABLE),
    ),
    (
        "repl-* replica-* slave-* min-replicas-* min-slaves-* masterauth masteruser primaryauth \
         primaryuser cluster-* slot-migration-* dual-channel-* propagation-error-behavior \
         availability-zone tls-replication tls-cluster tls-client-cert-file \
         tls-client-key-file*",
        Needless("servers replicate by Raft"),
    ),
    (
        "loglevel log-format log-timestamp-format syslog-* crash-* always-show-logo \
         slowlog-* commandlog-* latency-* ignore-warnings",
        Needless("STORE_LOG and --log-slow choose what is logged"),
    ),
    (
        "client-output-buffer-limit client-query-buffer-limit maxmemory-clients proto-max-bulk-len",
        Needless("--client-buffers and --max-item-size limit clients"),
    ),
    (
        "active* array-* bgsave* bio* busy-reply-threshold key-memory-histograms lookahead vset-* \
         disable-thp dynamic-hz enable-debug-command \
         enable-module-command enable-protected-configs extended-redis-compatibility hash-* hll-* hz \
         io-threads* jemalloc-* lazyfree-* lfu-* list-* locale-collate lua-* max-new-* \
         maxmemory-eviction-tenacity maxmemory-samples mptcp oom-score-adj* \
         prefetch-* proc-title-template rdma-* sanitize-dump-payload \
         server-cpulist server_cpulist set-* stream-* tcp-* tls-auto-reload-interval \
         tls-dh-params-file tls-prefer-server-ciphers tls-session-* tracking-* zset-*",
        Needless("they concern Redis's own process"),
    ),
];

/// Whether only a restart changes this directive.
pub fn is_fixed(name: &str) -> bool {
    !matches!(find(name), Some(Needless(_)))
        && !is_among(name, OF_PORTS)
        && !is_among(name, MUTABLE)
}

/// What becomes of the directive with this name in lower case. `None` if there is none.
pub fn find(name: &str) -> Option<Handling> {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
    let found = DIRECTIVES.iter().find(|(names, _)| is_plain && is_among(name, names));
    found.map(|(_, handling)| *handling)
}

/// Whether a list like those above has this name. `*` may also stand at the start.
pub fn is_among(name: &str, names: &str) -> bool {
    names.split(' ').any(|known| match known.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => known == name,
    })
}

/// The names of the directives that have an effect.
pub fn effective() -> impl Iterator<Item = &'static str> {
    TRANSLATED.split(' ').chain(OF_FILES.split(' '))
}
