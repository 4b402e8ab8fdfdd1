//! Compares three shards with a Valkey Cluster that has the same slots.
//!
//! Each command goes to the same node on both sides, and redirections are not followed.

use std::net::SocketAddr;

use support::background::Background;
use support::places;
use support::resp::Redis;
use support::valkey_cluster::ValkeyCluster;

use super::families;
use super::generator::{CALLING_SCRIPTS, KINDS_OF_ROUNDS, Round};
use super::sides::{Side, words};

/// Commands whose replies must be identical. The last node owns the slots of `a` and `foo`.
const EXACT: &str = "set foo 1; mset {foo}a 1 {foo}b 2; mget {foo}a {foo}b; mget foo a; del foo a; \
    multi; incr foo; rename foo {foo}c; exec; cluster keyslot {foo}a; select 0; \
    blpop foo a 1; xread block 1 streams foo a 0 0; watch foo a; \
    eval return(redis.call('incr',KEYS[1])) 1 foo; eval return(1) 2 foo a; \
    rpush {foo}list 2 1; sort {foo}list by {foo}:* get {foo}:*; sort {foo}list store a; \
    spublish foo 1; pubsub shardnumsub foo; pubsub numsub a; dbsize; readonly; readwrite; \
    asking; get foo; multi; set {b}1 1; set {foo}d 1; exec; multi; mget foo a; exec; \
    multi; asking; incr {foo}e; incr a; exec; set b 1; \
    cluster countkeysinslot 12182; cluster countkeysinslot 16384; cluster countkeysinslot x; \
    cluster getkeysinslot 3300 5; cluster getkeysinslot 3300 0; cluster getkeysinslot 1 -1; \
    cluster getkeysinslot 16384 1; cluster getkeysinslot 1 x; \
    clusterscan b; clusterscan 0-{b}-x; clusterscan 0-{b}-0 slot 3300 count 100 type list; \
    clusterscan 0-{b}-0 slot 1; clusterscan 0 slot 16384; clusterscan 0 slot x; \
    clusterscan 0 slot 1 slot 1; clusterscan 0 count 0; clusterscan 0 slot";

/// The commands that change the connection's state. The two sides may disagree on whether a
/// malformed command has keys, which would leave their connections in different states, so random
/// rounds skip these commands.
const OF_CONNECTIONS: [&str; 6] = ["multi", "exec", "discard", "reset", "select", "watch"];

/// The connections to one node of each side, and the addresses of all nodes.
struct Nodes<'a> {
    sides: [Side; 2],
    addresses: &'a [Vec<SocketAddr>; 2],
}

impl Nodes<'_> {
    /// Returns both replies, with each node's address replaced by its position.
    fn ask(&mut self, command: &[String]) -> [String; 2] {
        [0, 1].map(|side| {
            let reply = self.sides[side].ask(command).to_string();
            let nodes = self.addresses[side].iter().enumerate();
            nodes.fold(reply, |reply, (i, at)| reply.replace(&at.to_string(), &format!("node-{i}")))
        })
    }
}

fn is_misrouted(reply: &str) -> bool {
    reply.contains("-MOVED ") || reply.contains("-CROSSSLOT ")
}

#[test]
fn commands_are_routed_as_by_valkey_cluster() {
    let Some(valkey) = ValkeyCluster::start(&[]) else { return };
    let home = Background::with(places::several(2));
    home.store(&format!("up --shards 3 --servers 1 --ip {}", home.lb.ip())).expect(0);
    let ours = [5002, 5012, 5022].map(|port| SocketAddr::new(home.lb.ip(), port));
    let addresses = &[ours.to_vec(), valkey.addresses];
    let open = |node: usize, protocol| Nodes {
        sides: [0, 1].map(|side| Side::open(addresses[side][node], protocol)),
        addresses,
    };

    let mut differences = Vec::new();
    for node in 0..3 {
        let mut nodes = open(node, "2");
        for line in EXACT.split("; ") {
            let [ours, theirs] = nodes.ask(&words(line));
            if ours != theirs {
                differences.push(format!("{line} at node {node}: {ours}, but Valkey: {theirs}"));
            }
        }
    }

    // Unlike Valkey Cluster, every node serves the other databases in full, by forwarding.
    for (node, count) in [":1", ":2", ":3"].into_iter().enumerate() {
        let mut client = Redis::open(ours[node]).unwrap();
        client.expect(&[("select 1", "+OK"), ("incr foo", count), ("exists foo a", ":1")]);
    }

    let mut counts = [0, 0];
    for (seed, family) in
        (0..KINDS_OF_ROUNDS).flat_map(|seed| families::ALL.iter().map(move |it| (seed, it)))
    {
        let round = Round::new(family, seed);
        let mut nodes = open(seed as usize % 3, round.protocol);
        for (_, command) in &round.commands {
            // Valkey has errors of its own for a script's undeclared keys.
            let is_indirect = command.get(1).is_some_and(|it| CALLING_SCRIPTS.contains(&&**it));
            if is_indirect || OF_CONNECTIONS.contains(&&*command[0].to_lowercase()) {
                continue;
            }
            let replies = nodes.ask(command);
            let misrouted = replies.iter().any(|reply| is_misrouted(reply));
            counts[usize::from(misrouted)] += 1;
            // Valkey finds no keys in a malformed command, so it reports that error instead.
            let both_refuse = is_misrouted(&replies[0]) && replies[1].starts_with("-ERR ");
            // Valkey redirects a `MOVE` or `COPY` to another database, and refuses it there.
            let leaves_database = replies[0].contains("needs its databases whole")
                && ["move", "copy"].contains(&&*command[0].to_lowercase());
            if misrouted && replies[0] != replies[1] && !both_refuse && !leaves_database {
                differences
                    .push(format!("{command:?}: {}, but Valkey: {}", replies[0], replies[1]));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(counts.iter().all(|count| *count > 1_000), "served and misrouted: {counts:?}");
}
