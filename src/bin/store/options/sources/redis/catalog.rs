//! The directives of Redis and Valkey, and what becomes of each. One that is not here is refused: it
//! may be a misspelt `requirepass`.

use super::super::value;

/// What becomes of a directive.
#[derive(Clone, Copy, Debug)]
pub(super) enum Handling {
    /// It becomes one of our options.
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
    unixsocketgroup logfile pidfile supervised";

/// These name Redis's own files.
pub(super) const OF_FILES: &str =
    "aof-load-truncated appenddirname appendfilename appendonly dbfilename save";

pub(super) const DURABLE: &str = "every write is on disk before its reply";

const USERS: &str = "users have a prefix of keys or may only read: `store user add NAME` adds one";

/// What `CONFIG REWRITE` writes for a Redis without users.
const NO_USERS: &[&str] = &[
    "default on nopass ~* +@all",
    "default on nopass ~* &* +@all",
    "default on nopass sanitize-payload ~* &* +@all",
];

/// Names with blanks between them. `*` at the end stands for any rest. The first match counts.
const DIRECTIVES: &[(&str, Handling)] = &[
    (TRANSLATED, Translated),
    (OF_FILES, Translated),
    ("user", Only(NO_USERS, USERS)),
    ("aclfile rename-command", Only(&[""], USERS)),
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
         availability-zone import-mode tls-replication tls-cluster tls-client-cert-file \
         tls-client-key-file*",
        Needless("servers replicate by Raft"),
    ),
    (
        "loglevel log-format log-timestamp-format syslog-* crash-* always-show-logo \
         slowlog-* commandlog-* latency-* acllog-max-len ignore-warnings",
        Needless("STORE_LOG and --log-slow choose what is logged"),
    ),
    ("databases", Needless("there are always 16")),
    (
        "acl-pubsub-default active* bgsave* bio* busy-reply-threshold client-output-buffer-limit \
         client-query-buffer-limit disable-thp dynamic-hz enable-debug-command \
         enable-module-command enable-protected-configs extended-redis-compatibility hash-* hll-* hz \
         io-threads* jemalloc-* lazyfree-* lfu-* list-* locale-collate lua-* max-new-* \
         maxmemory-clients maxmemory-eviction-tenacity maxmemory-samples mptcp oom-score-adj* \
         prefetch-* proc-title-template proto-max-bulk-len rdma-* sanitize-dump-payload \
         server-cpulist server_cpulist set-* stream-* tcp-* tls-auto-reload-interval \
         tls-dh-params-file tls-prefer-server-ciphers tls-session-* tracking-* zset-*",
        Needless("they concern Redis's own process"),
    ),
];

pub(super) fn find(name: &str) -> Option<Handling> {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
    let found = DIRECTIVES.iter().find(|(names, _)| is_plain && is_among(name, names));
    found.map(|(_, handling)| *handling)
}

/// Whether a list like those above has this name. `*` may also stand at the start.
pub(super) fn is_among(name: &str, names: &str) -> bool {
    names.split(' ').any(|known| match known.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => known == name,
    })
}

/// Why a line with this first word is refused. The word is not repeated, as it may be a password.
pub(super) fn unknown(name: &str) -> String {
    match value::meant(name, TRANSLATED.split(' ').chain(OF_FILES.split(' '))) {
        Some(meant) => format!("this directive is not known: did you mean `{meant}`?"),
        None => {
            "this directive is not known: remove the line. A TOML file needs --config".to_owned()
        }
    }
}
