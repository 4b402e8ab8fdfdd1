//! Checks the values of directives as Redis does, also if they have no effect here, or are overridden.
//! Otherwise `appendonly yes requirepass secret` in one line would start a store without a password.
//!
//! No error repeats a value, as that may be the password.

use super::catalog::is_among;
use crate::operation::DATABASES;

/// What a directive takes.
#[derive(Clone, Copy)]
enum Syntax {
    Text,
    FileName,
    /// With a unit, if it is a size.
    Number,
    Between(i64, i64),
    OneOf(&'static str),
    /// Groups of so many numbers.
    Numbers(usize),
    /// Numbers, and these words.
    ListOf(&'static str),
    /// Any words.
    List,
}

use Syntax::{Between, FileName, List, ListOf, Number, Numbers, OneOf, Text};

/// Names as in the catalog. The first match counts, and all others take one text.
const SYNTAX: &[(&str, Syntax)] = &[
    ("save", Numbers(2)),
    ("oom-score-adj-values", Numbers(3)),
    ("latency-tracking-info-percentiles", ListOf("")),
    ("client-output-buffer-limit", ListOf("normal replica slave pubsub")),
    ("shutdown-on-*", ListOf("default save nosave now force safe failover")),
    ("cluster-slot-stats-enabled", ListOf("yes no cpu net mem")),
    ("bind rdma-bind user rename-command", List),
    ("databases", Between(1, DATABASES as i64)),
    ("maxclients", Between(1, u32::MAX as i64)),
    ("timeout", Between(0, i32::MAX as i64)),
    ("acllog-max-len slowlog-max-len", Between(0, i64::MAX)),
    ("slowlog-log-slower-than", Between(i64::MIN, i64::MAX)),
    ("dbfilename appendfilename appenddirname", FileName),
    ("appendfsync", OneOf("always everysec no")),
    ("loglevel", OneOf("debug verbose notice warning nothing")),
    ("supervised", OneOf("no auto systemd upstart")),
    ("oom-score-adj", OneOf("no yes relative absolute")),
    ("enable-*", OneOf("no yes local")),
    ("sanitize-dump-payload", OneOf("no yes clients")),
    ("acl-pubsub-default", OneOf("allchannels resetchannels")),
    ("propagation-error-behavior", OneOf("ignore panic panic-on-replicas")),
    ("repl-diskless-load", OneOf("disabled on-empty-db swapdb flushdb flush-before-load")),
    (
        "activedefrag activerehashing always-show-logo aof-load-truncated aof-use-rdb-preamble \
         appendonly cluster-allow-* cluster-require-full-coverage disable-thp dynamic-hz \
         extended-redis-compatibility import-mode io-threads-do-reads jemalloc-bg-thread \
         latency-tracking lazyfree-* no-appendfsync-on-rewrite rdb-del-sync-files rdbchecksum \
         rdbcompression repl-disable-tcp-nodelay repl-diskless-sync replica-announced replica-ignore-* \
         set-proc-title slave-ignore-* stop-writes-on-bgsave-error tls-cluster tls-replication \
         tls-prefer-server-ciphers tls-session-caching *-enabled *-incremental-fsync *-lazy-flush \
         *mptcp *-no-failover *-read-only *-serve-stale-data",
        OneOf("yes no"),
    ),
    (
        "active-* auto-aof-* commandlog-* hash-max-* hz io-threads lfu-* list-* max-new-* \
         maxmemory-clients maxmemory-eviction-tenacity maxmemory-samples min-* repl-diskless-sync-* \
         set-max-* slowlog-* stream-* tcp-* tracking-* zset-* *-announce-port *-barrier *-bytes \
         *-factor *-interval *-len *-limit *-period *-priority *-size *-threshold *-timeout *-ttl",
        Number,
    ),
];

/// Checks the values of a directive. Returns them as `CONFIG GET` shows them.
///
/// # Errors
/// What to write instead.
pub fn check(name: &str, values: &[&str]) -> Result<String, String> {
    let words = Vec::from_iter(values.iter().flat_map(|value| value.split_whitespace()));
    let is_one_of = |word: &str, all: &str| all.split(' ').any(|it| it.eq_ignore_ascii_case(word));
    let found = SYNTAX.iter().find(|(names, _)| is_among(name, names));
    let shown =
        |word: &str| bytes(word).map_or_else(|| word.to_ascii_lowercase(), |it| it.to_string());
    Err(match (found.map_or(Text, |(_, syntax)| *syntax), values) {
        (Numbers(group), _)
            if !words.len().is_multiple_of(group)
                || words.iter().any(|it| it.parse::<i64>().is_err()) =>
        {
            format!("write whole numbers, {group} at a time")
        }
        (ListOf(all), _) if !words.iter().all(|it| is_number(it) || is_one_of(it, all)) => {
            "one of its values is not known".to_owned()
        }
        (Numbers(_) | ListOf(_) | List, _) => {
            return Ok(Vec::from_iter(words.into_iter().map(shown)).join(" "));
        }
        (FileName, [value]) if value.contains('/') || is_one_of(value, ". ..") => {
            "write a name, not a path".to_owned()
        }
        (Number, [value]) if !is_number(value) => "write a number".to_owned(),
        (Between(least, most), [value])
            if !value.parse().is_ok_and(|it| (least..=most).contains(&it)) =>
        {
            format!("argument must be between {least} and {most} inclusive")
        }
        (OneOf(all), [value]) if !is_one_of(value, all) => {
            format!("write {}", all.replace(' ', " or "))
        }
        (Text | FileName, [value]) => return Ok((*value).to_owned()),
        (Number | Between(..) | OneOf(_), [value]) => return Ok(shown(value)),
        _ => "it takes one value: put a value with blanks in quotes".to_owned(),
    })
}

/// Reads bytes in Redis's units: `1k` is 1000, and `1kb` is 1024.
pub fn bytes(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let unit_bytes = match &*unit.to_ascii_lowercase() {
        "" | "b" => 1,
        "k" => 1000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "kb" => 1 << 10,
        "mb" => 1 << 20,
        "gb" => 1 << 30,
        _ => return None,
    };
    digits.parse::<i64>().ok()?.checked_mul(unit_bytes).map(i64::unsigned_abs)
}

/// The `maxmemory-policy` of this store that is nearest to one in lower case.
pub fn nearest_policy(policy: &str) -> &str {
    match policy {
        "allkeys-lfu" | "allkeys-lrm" | "allkeys-random" => "allkeys-lru",
        "volatile-lfu" | "volatile-lrm" | "volatile-random" | "volatile-ttl" => "volatile-lru",
        same => same,
    }
}

fn is_number(word: &str) -> bool {
    let digits = word.trim_end_matches(|it: char| "kmgb%".contains(it.to_ascii_lowercase()));
    digits.parse::<f64>().is_ok_and(f64::is_finite)
}
