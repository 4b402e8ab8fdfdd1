//! Decides which requests a deployment of shards may refuse with `CROSSSLOT`, and which it must.
//!
//! The keys of a command are those that the reference server finds with `COMMAND GETKEYS`.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use model::shards::slot_of;

use super::reply::Reply;
use super::sides::Side;

/// The commands that a load balancer splits by shard.
const SPLIT: &[&str] = &["mget", "mset", "del", "unlink", "exists", "touch"];

/// The commands that go to all shards, which a transaction cannot do.
const FOR_ALL_SHARDS: &[&str] =
    &["flushall", "script flush", "function load", "function delete", "function flush"];

/// The commands that go to all shards if their database is spread.
const FOR_ALL_KEYS: &[&str] = &["flushdb", "dbsize", "keys", "scan", "randomkey"];

/// The commands that may use keys or databases which `COMMAND GETKEYS` does not list.
const WITH_HIDDEN_KEYS: &[&str] = &[
    "eval",
    "eval_ro",
    "evalsha",
    "evalsha_ro",
    "fcall",
    "fcall_ro",
    "sort",
    "sort_ro",
    "move",
    "swapdb",
];

/// Where a deployment has the databases that the rounds use.
pub(super) struct Placement {
    /// If so, the rounds must stay in database 0. Otherwise, all their databases are on one shard.
    pub(super) is_spread: bool,
    /// The number of requests that were compared with the reference server.
    pub(super) compared: Cell<u64>,
    /// The number of requests that got `CROSSSLOT`.
    pub(super) refused: Cell<u64>,
}

impl Placement {
    pub(super) fn new(is_spread: bool) -> Placement {
        Placement { is_spread, compared: Cell::new(0), refused: Cell::new(0) }
    }
}

/// Judges the refusals of one connection.
pub(super) struct Judge<'a> {
    placement: &'a Placement,
    /// A connection to the reference server that is never in a transaction.
    reference: Side,
    /// The slots of the connection's watched keys.
    watched: BTreeSet<u16>,
}

impl<'a> Judge<'a> {
    pub(super) fn new(placement: &'a Placement, reference: SocketAddr) -> Judge<'a> {
        Judge { placement, reference: Side::open(reference, "2"), watched: BTreeSet::new() }
    }

    /// Returns whether `reply`, our reply to `command`, is `CROSSSLOT`. `queued` has the commands
    /// of the open transaction. Fails if the command was wrongly refused or wrongly executed.
    pub(super) fn is_refused(
        &mut self,
        command: &[String],
        queued: Option<&[Vec<String>]>,
        reply: &Reply,
    ) -> Result<bool, String> {
        let is_refused = reply.line.starts_with("-CROSSSLOT ");
        let name = command[0].to_lowercase();
        let (must_refuse, may_refuse) = match queued {
            Some(queued) if name == "exec" => self.rules_for_transaction(queued),
            Some(_) => (false, false),
            None => self.rules_for_command(command),
        };
        if is_refused && !must_refuse && !may_refuse {
            return Err(format!("refused without a reason: {reply}"));
        }
        // A malformed command has its own error, and a changed watched key aborts a transaction.
        if must_refuse && !reply.is_error() && !(name == "exec" && reply.parts.is_empty()) {
            return Err(format!("executed although it uses several slots: {reply}"));
        }

        match (&*name, &*reply.line) {
            ("watch", "+OK") => {
                let slots = self.slots_of(command);
                self.watched.extend(slots);
            }
            ("exec", line) if queued.is_some() || line.starts_with("-EXECABORT") => {
                self.watched.clear();
            }
            ("discard" | "unwatch", "+OK") | ("reset", "+RESET") => self.watched.clear(),
            _ => {}
        }
        let count = if is_refused { &self.placement.refused } else { &self.placement.compared };
        count.update(|count| count + 1);
        Ok(is_refused)
    }

    /// Returns whether a command outside of a transaction must be refused, and whether it may be.
    fn rules_for_command(&mut self, command: &[String]) -> (bool, bool) {
        if !self.placement.is_spread || is_among(command, SPLIT) {
            return (false, false);
        }
        (self.slots_of(command).len() > 1, has_hidden_keys(command) || self.is_malformed(command))
    }

    /// Returns whether the transaction of the `queued` commands must be refused, and whether it may
    /// be.
    fn rules_for_transaction(&mut self, queued: &[Vec<String>]) -> (bool, bool) {
        let has_any = |names| queued.iter().any(|command| is_among(command, names));
        if !self.placement.is_spread {
            return (false, has_any(FOR_ALL_SHARDS));
        }
        let mut slots = self.watched.clone();
        slots.extend(queued.iter().flat_map(|command| self.slots_of(command)));
        let may_refuse = has_any(FOR_ALL_SHARDS)
            || has_any(FOR_ALL_KEYS)
            || queued.iter().any(|command| has_hidden_keys(command) || self.is_malformed(command));
        (slots.len() > 1, may_refuse)
    }

    fn keys_of(&mut self, command: &[String]) -> Reply {
        let request = ["command", "getkeys"].into_iter().chain(command.iter().map(|it| &**it));
        self.reference.ask(&Vec::from_iter(request))
    }

    /// Returns whether a command announces more keys than it has. It fails either way.
    fn is_malformed(&mut self, command: &[String]) -> bool {
        self.keys_of(command).line.starts_with("-ERR Invalid arguments specified")
    }

    fn slots_of(&mut self, command: &[String]) -> BTreeSet<u16> {
        let keys = self.keys_of(command).parts;
        let bytes = |key: &Reply| Vec::from_iter(key.content.chars().map(|it| it as u8));
        keys.iter().map(|key| slot_of(&bytes(key))).collect()
    }
}

fn has_hidden_keys(command: &[String]) -> bool {
    let names_database = is_among(command, &["copy"]) && command.iter().any(|it| it == "db");
    names_database || is_among(command, WITH_HIDDEN_KEYS)
}

/// Returns whether `command` has one of the `names`, which may include a subcommand.
fn is_among(command: &[String], names: &[&str]) -> bool {
    names.iter().any(|name| {
        let mut words = command.iter();
        name.split(' ').all(|part| words.next().is_some_and(|it| it.eq_ignore_ascii_case(part)))
    })
}
