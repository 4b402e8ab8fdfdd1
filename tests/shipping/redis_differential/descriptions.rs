//! Compares the `COMMAND` output for each of our commands with Valkey's.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::families;
use super::generator::Round;
use super::reply::Reply;
use super::sides::{Side, words};

/// The names of all commands and subcommands.
pub(super) fn names(side: &mut Side) -> BTreeSet<String> {
    side.ask(&["command", "list"]).parts.iter().map(|it| it.content.to_lowercase()).collect()
}

/// The addresses are ours, Valkey's and Redis's. Redis counts only for what Valkey lacks.
pub(super) fn assert_alike(addresses: [SocketAddr; 3]) {
    let mut sides = addresses.map(|address| Side::open(address, "3"));
    let mut differences = Vec::new();
    for name in names(&mut sides[0]).iter().filter(|name| !name.starts_with("indoubt")) {
        let [ours, valkey, redis] = sides.each_mut().map(|side| info(side, name));
        let theirs = valkey.or(redis).unwrap_or_else(|| panic!("only we have {name}"));
        let differing = ours.unwrap().into_iter().zip(theirs).filter(|(one, other)| one != other);
        differences.extend(differing.map(|(ours, theirs)| format!("{name}: {ours}, not {theirs}")));
    }
    for line in [
        "set a b",
        "set a get get",
        "bitfield a get u1 0",
        "bitfield a set u1 0 1",
        "msetex 2 a 1 b 2 nx",
        "sort a store b",
        "sort a store b store c",
        "sort a get store alpha",
        "spublish a b",
    ] {
        let command = words(&format!("command getkeysandflags {line}"));
        assert_eq!(sides[0].ask(&command), sides[1].ask(&command), "{line}");
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

/// An entry of `COMMAND INFO`, without its subcommands and the notes on its keys, which are prose.
fn info(side: &mut Side, name: &str) -> Option<[Reply; 9]> {
    let mut info: [Reply; 9] =
        side.ask(&["command", "info", name]).parts[0].parts.first_chunk()?.clone();
    for keys in info[8].parts.iter_mut().filter(|keys| keys.parts[0].content == "notes") {
        keys.parts.drain(..2);
        keys.line = format!("%{}", keys.parts.len() / 2);
    }
    Some(info)
}

/// Of the commands that both have, each filter must find the same.
pub(super) fn assert_filters_are_alike(addresses: [SocketAddr; 2]) {
    let mut sides = addresses.map(|address| Side::open(address, "2"));
    let common = &names(&mut sides[0]) & &names(&mut sides[1]);
    let names = |reply: Reply| BTreeSet::from_iter(reply.parts.into_iter().map(|it| it.content));
    let categories = names(sides[1].ask(&["acl", "cat"]));
    let others = ["aclcat HASH", "aclcat none", "pattern Z*", "pattern *|h?lp", "module json"];
    let filters = categories.iter().map(|name| format!("aclcat {name}"));
    for filter in filters.chain(others.map(str::to_owned)) {
        let command = words(&format!("command list filterby {filter}"));
        let [ours, redis] = sides.each_mut().map(|side| &names(side.ask(&command)) & &common);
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

/// Each of Redis's fields must be in the same section of our `INFO`, and in our `MEMORY STATS`.
pub(super) fn assert_figures_are_named(addresses: [SocketAddr; 2]) {
    let [ours, redis] = addresses.map(|address| {
        let mut side = Side::open(address, "2");
        side.ask(&["set", "a", "1"]);
        let stats = side.ask(&["memory", "stats"]).parts.into_iter().step_by(2);
        let mut names: BTreeSet<_> = stats.map(|name| name.content).collect();
        side.ask(&["config", "resetstat"]);
        side.ask(&["get", "a"]);
        for section in side.ask(&["info", "everything"]).content.split("# ") {
            let title = section.lines().next().unwrap_or_default();
            let fields = section.lines().filter_map(|line| line.split(':').next());
            names.extend(fields.filter(|it| !it.is_empty()).map(|it| format!("{title} {it}")));
        }
        names
    });
    assert_eq!(&redis - &ours, BTreeSet::new());
}
