//! Compares what `COMMAND` says of each of our commands with what Redis says of it.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::families;
use super::generator::Round;
use super::reply::Reply;
use super::sides::{Side, words};

/// Commands, the facts that only one side tells of them, and the reason.
const DIFFERENCES: &[(&str, &str, &str)] = &[
    ("delifeq", "missing", "it is from Valkey"),
    (
        "indoubt indoubt|count indoubt|drop indoubt|help indoubt|list indoubt|return",
        "missing",
        "Redis keeps no pops in doubt",
    ),
    ("script|flush", "+@write, +write", "read-only users may not run it"),
    ("exec", "+skip_slowlog", "the slow log has the transaction, not its commands"),
    ("wait", "+@blocking, +blocking", "it answers at once"),
    (
        "waitaof",
        "+@blocking, +blocking, +noscript",
        "it answers at once, and scripts lack it as in Redis 7.2",
    ),
    (
        "sort",
        "keyword STORE 2 range 0 1 0+OW+update, unknown unknown+OW+update, \
         unknown unknown+RO+access",
        PATTERNS,
    ),
    ("sort_ro", "+movablekeys, unknown unknown+RO+access", PATTERNS),
    (
        "xreadgroup",
        "keyword STREAMS 1 range -1 1 2+RO+access, keyword STREAMS 4 range -1 1 2+RO+access",
        "options come in any order, so the search must see `GROUP` to skip its names",
    ),
    (
        "client|help command|count command|docs command|getkeys command|getkeysandflags \
         command|help command|info command|list latency|help slowlog|get slowlog|help \
         slowlog|len slowlog|reset",
        "+noscript",
        "only a connection answers it",
    ),
];

const PATTERNS: &str = "the rights to the keys of `BY` and `GET` are checked when it runs";

/// Also fails if a listed difference is gone.
pub(super) fn assert_alike(addresses: [SocketAddr; 2]) {
    let mut sides = addresses.map(|address| Side::open(address, "3"));
    let mut found = BTreeSet::new();
    for name in sides[0].ask(&["command", "list"]).parts.iter().map(|name| &name.content) {
        let infos = sides.each_mut().map(|side| side.ask(&["command", "info", name]));
        let differing = match infos.each_ref().map(|info| &info.parts[0].parts[..]) {
            [_, []] => "missing".to_owned(),
            [ours, redis] => {
                let (ours, redis) = (facts(ours), facts(redis));
                Vec::from_iter(ours.symmetric_difference(&redis).cloned()).join(", ")
            }
        };
        found.extend((!differing.is_empty()).then(|| format!("{name}: {differing}")));
    }
    let listed = DIFFERENCES
        .iter()
        .flat_map(|(names, facts, _)| names.split(' ').map(move |name| format!("{name}: {facts}")));
    let listed: BTreeSet<_> = listed.collect();
    let [new, gone] = [&found - &listed, &listed - &found];
    assert!(found == listed, "differences that are not listed: {new:#?}\nthat are gone: {gone:#?}");
}

/// Of the commands that both describe alike, each filter must find the same.
pub(super) fn assert_filters_are_alike(addresses: [SocketAddr; 2]) {
    let mut sides = addresses.map(|address| Side::open(address, "2"));
    let names = |reply: Reply| BTreeSet::from_iter(reply.parts.into_iter().map(|it| it.content));
    let mut alike = names(sides[0].ask(&["command", "list"]));
    alike.retain(|name| !DIFFERENCES.iter().any(|it| it.0.split(' ').any(|other| other == name)));
    let categories = names(sides[1].ask(&["acl", "cat"]));
    let others = ["aclcat HASH", "aclcat none", "pattern Z*", "pattern *|h?lp", "module json"];
    let filters = categories.iter().map(|name| format!("aclcat {name}"));
    for filter in filters.chain(others.map(str::to_owned)) {
        let command = words(&format!("command list filterby {filter}"));
        let [ours, redis] = sides.each_mut().map(|side| &names(side.ask(&command)) & &alike);
        assert_eq!(ours, redis, "{filter}");
    }
}

/// Rights depend on the keys of a command, so we must find each one that Redis finds.
pub(super) fn assert_keys_are_found(addresses: [SocketAddr; 2]) {
    let mut sides = addresses.map(|address| Side::open(address, "2"));
    for (_, command) in families::ALL.iter().flat_map(|family| Round::new(family, 0).commands) {
        let words = [words("command getkeys"), command].concat();
        let [ours, redis] = sides.each_mut().map(|side| side.ask(&words));
        let are_found = redis.parts.iter().all(|key| ours.parts.contains(key));
        assert!(are_found, "{words:?}\n ours: {ours}\nRedis: {redis}");
    }
}

/// The facts in an entry of `COMMAND INFO`.
fn facts(info: &[Reply]) -> BTreeSet<String> {
    let labels = info[2].parts.iter().chain(&info[6].parts);
    let mut facts: BTreeSet<_> = labels.map(|label| label.line.clone()).collect();
    facts.insert(format!("arity {}", info[1]));
    facts.insert(format!("keys {} {} {}", info[3], info[4], info[5]));
    facts.extend(info[8].parts.iter().flat_map(places));
    facts
}

/// Where a key specification finds keys. Redis splits a range if its keys have different flags, so
/// a range is told as its places in a command of some length.
fn places(specification: &Reply) -> Vec<String> {
    const WORDS: i64 = 12;
    let field = |map: &Reply, name: &str| {
        let mut pairs = map.parts.chunks(2);
        pairs.find(|pair| pair[0].content == name).map(|pair| pair[1].clone())
    };
    let steps = ["begin_search", "find_keys"].map(|name| field(specification, name).unwrap());
    let [begin, find] = steps.each_ref().map(|step| field(step, "spec").unwrap());
    let number = |map, name| field(map, name)?.integer();
    // `GETKEYSANDFLAGS` says the most that a command does here, whatever its options are.
    let flags = field(specification, "flags").unwrap().parts.into_iter().map(|flag| flag.line);
    let flags: String = flags.filter(|flag| flag != "+variable_flags").collect();
    match [number(&begin, "index"), number(&find, "lastkey"), number(&find, "keystep")] {
        [Some(first), Some(last), Some(step)] => {
            let last = last + if last < 0 { WORDS } else { first };
            (first..=last)
                .step_by(step as usize)
                .map(|place| format!("key {place}{flags}"))
                .collect()
        }
        _ => vec![steps.each_ref().map(values).concat().join(" ") + &flags],
    }
}

/// The values of a map and of the maps in it, like `keyword STORE 6`.
fn values(reply: &Reply) -> Vec<String> {
    match reply.integer() {
        Some(number) => vec![number.to_string()],
        None if !reply.content.is_empty() => vec![reply.content.clone()],
        None => reply.parts.iter().skip(1).step_by(2).flat_map(values).collect(),
    }
}
