//! Simulates clients that send commands to arbitrary clusters without following redirections, and
//! checks the replies that they get.
//!
//! A reply is correct if it is consistent with at least one of the layouts that the cluster had
//! between the request and the reply.

use bytes::BytesMut;
use model::limits::DEFAULT_MAX_VALUE_BYTES;
use model::request::Request;
use model::response::Refusal;
use model::shards::{Layout, Stage, slot_of};
use protocol::Parsed;
use protocol::memcached::{Parser, line_of};
use replica::requests::Now;

use crate::oracle::Violation;
use crate::rng::Rng;
use crate::shards::cluster::Cluster;
use crate::shards::request::{Pending, command, parse_redirection};
use crate::shards::site::Site;

/// The keys that clients use. An even division of the slots gives each shard some of them.
pub(super) const KEYS: [&str; 6] = ["a", "b", "c", "d", "f", "g"];

/// Writes a key that the script declares, and then one that it does not declare.
const SCRIPT: &str = "redis.call('SET', KEYS[1], 1) return redis.pcall('SET', ARGV[1], 1)";

#[derive(Clone, Copy, Debug)]
enum Command {
    Set(&'static str),
    Get(&'static str),
    Push(&'static str),
    MultiSet(&'static str, &'static str),
    Script { declared: &'static str, undeclared: &'static str },
    MemcachedSet(&'static str),
    MemcachedGet(&'static str),
}

/// How a cluster treated a command.
#[derive(PartialEq, Eq, Debug)]
enum Outcome {
    Served,
    /// A redirection, with the slot and the number of the site that it names.
    Moved(u16, usize),
    CrossSlot,
    Down,
    /// A refusal of a key that is on another shard, without a redirection.
    OtherShard,
}

#[derive(Default)]
pub(super) struct Clients {
    in_flight: Vec<Sent>,
    /// The number of replies that have been checked.
    pub(super) checked: usize,
}

struct Sent {
    command: Command,
    cluster: usize,
    /// The position of the cluster's newest layout at the time of the request.
    layout: usize,
    /// Whether the request may have gone to a deposed leader.
    may_be_stale: bool,
    reply: Pending,
}

impl Clients {
    /// Sends a random command to `cluster`.
    pub(super) fn send(&mut self, now: Now, cluster: &mut Cluster, rng: &mut Rng) {
        let [key, other] = [*rng.pick(&KEYS), *rng.pick(&KEYS)];
        let command = *rng.pick(&[
            Command::Set(key),
            Command::Set(key),
            Command::Get(key),
            Command::Push(key),
            Command::MultiSet(key, other),
            Command::Script { declared: key, undeclared: other },
            Command::MemcachedSet(key),
            Command::MemcachedGet(key),
        ]);
        let (layout, may_be_stale) = (cluster.layouts.len() - 1, cluster.has_deposed_leader());
        let reply = cluster.submit(now, command.request(), rng);
        let cluster = cluster.number;
        let sent = |reply| Sent { command, cluster, layout, may_be_stale, reply };
        self.in_flight.extend(reply.map(sent));
    }

    pub(super) fn check_replies(&mut self, clusters: &[Cluster]) -> Result<(), Violation> {
        for sent in std::mem::take(&mut self.in_flight) {
            let Some(reply) = sent.reply.poll() else {
                self.in_flight.push(sent);
                continue;
            };
            let Some(outcome) = Outcome::of(&reply) else { continue };
            let Sent { command, cluster, layout, may_be_stale, .. } = sent;
            // A leader refuses a memcached write as "not executed" without asking a majority, so a
            // deposed one can refuse it by an earlier layout.
            let is_unconfirmed =
                matches!(command, Command::MemcachedSet(_)) && outcome != Outcome::Served;
            let first = if may_be_stale && is_unconfirmed { 0 } else { layout };
            let layouts = &clusters[cluster].layouts[first..];
            let allowed = Vec::from_iter(layouts.iter().map(|it| command.outcome(it.as_deref())));
            if !allowed.contains(&outcome) {
                return Err(Violation::new(
                    "a shard serves exactly the commands for its own slots",
                    format!("cluster {cluster} replied {reply:?} to {command:?}, not {allowed:?}"),
                ));
            }
            self.checked += 1;
        }
        Ok(())
    }
}

impl Command {
    fn request(self) -> Request {
        let memcached = |text: String| match Parser::new(DEFAULT_MAX_VALUE_BYTES)
            .next(&mut BytesMut::from(&*text))
        {
            Parsed::Request(request) => request,
            _ => unreachable!("{text:?} is a complete request"),
        };
        match self {
            Command::Set(key) => command(&["SET", key, "1"]),
            Command::Get(key) => command(&["GET", key]),
            Command::Push(key) => command(&["LPUSH", key, "1"]),
            Command::MultiSet(key, other) => command(&["MSET", key, "1", other, "1"]),
            Command::Script { declared, undeclared } => {
                command(&["EVAL", SCRIPT, "1", declared, undeclared])
            }
            Command::MemcachedSet(key) => memcached(format!("set {key} 0 0 1\r\n1\r\n")),
            Command::MemcachedGet(key) => memcached(format!("get {key}\r\n")),
        }
    }

    /// Returns how a cluster with `layout` must treat this command.
    fn outcome(self, layout: Option<&Layout>) -> Outcome {
        let Some(layout) = layout.filter(|it| it.stage != Stage::Proposed) else {
            return Outcome::Served;
        };
        let slot = |key: &str| slot_of(key.as_bytes());
        let is_own = |key: &str| layout.holds(slot(key));
        let route = |key: &str| match is_own(key) {
            true => Outcome::Served,
            false => {
                let owner = layout.owner_of(slot(key)).hosts[0].client;
                Outcome::Moved(slot(key), Site::locate(owner).0)
            }
        };
        match self {
            _ if layout.stage != Stage::Active => Outcome::Down,
            // A deployment that has grown keeps all keys on its first shard, and redirects nobody.
            _ if layout.is_grown && layout.own == 1 => Outcome::Served,
            _ if layout.is_grown => Outcome::OtherShard,
            Command::MemcachedSet(key) | Command::MemcachedGet(key) => match is_own(key) {
                true => Outcome::Served,
                false => Outcome::OtherShard,
            },
            Command::MultiSet(key, other) if key != other => Outcome::CrossSlot,
            Command::Script { declared, undeclared } if is_own(declared) && !is_own(undeclared) => {
                Outcome::CrossSlot
            }
            Command::Set(key)
            | Command::Get(key)
            | Command::Push(key)
            | Command::MultiSet(key, _)
            | Command::Script { declared: key, .. } => route(key),
        }
    }
}

impl Outcome {
    /// Classifies a reply. Returns `None` if the request failed because of a fault.
    fn of(reply: &str) -> Option<Outcome> {
        let (code, rest) = reply.trim_end().split_once(' ').unwrap_or((reply, ""));
        match code {
            "-MOVED" => {
                let (slot, owner) = parse_redirection(rest);
                Some(Outcome::Moved(slot, Site::locate(owner).0))
            }
            "-CROSSSLOT" => Some(Outcome::CrossSlot),
            "-CLUSTERDOWN" if rest.contains("store shards form") => Some(Outcome::Down),
            "-ERR" if rest.contains("on another shard") => Some(Outcome::OtherShard),
            "SERVER_ERROR" if reply.trim_end() == line_of(Refusal::OtherShard) => {
                Some(Outcome::OtherShard)
            }
            "SERVER_ERROR" if reply.trim_end() == line_of(Refusal::NotServing) => {
                Some(Outcome::Down)
            }
            "-WRONGTYPE" => Some(Outcome::Served),
            _ if code.starts_with('-') || code == "SERVER_ERROR" => None,
            _ => Some(Outcome::Served),
        }
    }
}
