//! Checks the values of directives as Redis does, also if they have no effect here, or are overridden.
//! Otherwise `appendonly yes requirepass secret` in one line would start a store without a password.
//!
//! No error repeats a value, as that may be the password.

use super::catalog::{self, Handling};
use super::{Directive, flag};
use crate::output::CommandResult;

/// What a directive takes.
#[derive(Clone, Copy)]
enum Syntax {
    Text,
    FileName,
    /// With a unit, if it is a size.
    Number,
    OneOf(&'static str),
    /// Groups of so many numbers.
    Numbers(usize),
    /// Numbers, and these words.
    ListOf(&'static str),
    /// Any words.
    List,
}

use Syntax::{FileName, List, ListOf, Number, Numbers, OneOf, Text};

/// Names as in the catalog. The first match counts, and all others take one text.
const SYNTAX: &[(&str, Syntax)] = &[
    ("save", Numbers(2)),
    ("oom-score-adj-values", Numbers(3)),
    ("latency-tracking-info-percentiles", ListOf("")),
    ("client-output-buffer-limit", ListOf("normal replica slave pubsub")),
    ("shutdown-on-*", ListOf("default save nosave now force safe failover")),
    ("cluster-slot-stats-enabled", ListOf("yes no cpu net mem")),
    ("bind rdma-bind", List),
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
        "active-* auto-aof-* commandlog-* databases hash-max-* hz io-threads lfu-* list-* max-new-* \
         maxmemory-clients maxmemory-eviction-tenacity maxmemory-samples min-* repl-diskless-sync-* \
         set-max-* slowlog-* stream-* tcp-* tracking-* zset-* *-announce-port *-barrier *-bytes \
         *-factor *-interval *-len *-limit *-period *-priority *-size *-threshold *-timeout *-ttl",
        Number,
    ),
];

/// Any text may be a password.
const PASSWORDS: &str = "requirepass masterauth primaryauth *-pass";

const FOLDED: &str = "its value has another directive in it: give each its own word or line";

pub(super) fn check(directive: &Directive) -> CommandResult {
    let name = &directive.name;
    if matches!(catalog::find(name), Some(Handling::Only(..))) {
        return Ok(());
    }
    let is_directive =
        |word: &str| flag(word).is_some() || word.eq_ignore_ascii_case("requirepass");
    if !catalog::is_among(name, PASSWORDS) && directive.words().skip(1).any(is_directive) {
        return Err(directive.error(FOLDED));
    }
    let is_one_of = |word: &str, all: &str| all.split(' ').any(|it| it.eq_ignore_ascii_case(word));
    let found = SYNTAX.iter().find(|(names, _)| catalog::is_among(name, names));
    let why = match found.map_or(Text, |(_, syntax)| *syntax) {
        Text => return directive.value().map(drop),
        FileName if directive.value()?.contains('/') || is_one_of(directive.value()?, ". ..") => {
            "write a name, not a path".to_owned()
        }
        Number if !is_number(directive.value()?) => "write a number".to_owned(),
        OneOf(all) if !is_one_of(directive.value()?, all) => {
            format!("write {}", all.replace(' ', " or "))
        }
        Numbers(group) if !are_numbers(directive, group) => {
            format!("write whole numbers, {group} at a time")
        }
        ListOf(all) if !directive.words().all(|it| is_number(it) || is_one_of(it, all)) => {
            "one of its values is not known".to_owned()
        }
        FileName | Number | OneOf(_) | Numbers(_) | ListOf(_) | List => return Ok(()),
    };
    Err(directive.error(&why))
}

fn is_number(word: &str) -> bool {
    let digits = word.trim_end_matches(|it: char| "kmgb%".contains(it.to_ascii_lowercase()));
    digits.parse::<f64>().is_ok_and(f64::is_finite)
}

fn are_numbers(directive: &Directive, group: usize) -> bool {
    directive.words().count().is_multiple_of(group)
        && directive.words().all(|it| it.parse::<i64>().is_ok())
}
