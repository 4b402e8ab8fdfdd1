//! A client that increments counters and caches them with `CLIENT TRACKING`. Its node is sometimes
//! slow to process the client's replies, so that changes overtake them. Short change histories
//! cause gaps in the stream of changes.
//!
//! Once an increment has been acknowledged, any lower value must be gone from a client's cache:
//!
//! - immediately, if the client made the increment itself;
//! - before the reply to any request that the client sends afterwards;
//! - when the client's node polls for later changes, unless the client is waiting for a write or a
//!   fence;
//! - after the client's node has run for [`STALE_FOR`], regardless of network partitions.

use std::collections::BTreeMap;

use frontend::tracking::SILENCE_TIMEOUT;

use super::client::{Role, Sending, words};
use super::finish::Phase;
use super::nodes::Node;
use super::{Context, MS};
use crate::clients::When;
use crate::history::{Key, key_name};
use crate::oracle::Violation;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::transactions::Value;
use crate::world::World;

/// No other client uses these keys in its database.
const COUNTERS: [Key; 2] = [21, 23];

/// The last answer before a silence may be old itself, and a write holds invalidations back.
const STALE_FOR: Micros = 2 * SILENCE_TIMEOUT.as_micros() as Micros + 2_000 * MS;

/// When each value of each counter was acknowledged, and to whom.
pub(super) type Increments = BTreeMap<(Key, i64), (When, usize)>;

#[derive(Default)]
pub(super) struct Cacher {
    /// Its options, once it has sent them.
    options: Option<&'static str>,
    /// Each value with the time of its reply.
    cache: BTreeMap<Key, (i64, Micros)>,
    reads: Option<Key>,
    writes: Option<Key>,
    /// Whether its next request is a `PING`, which waits for invalidations.
    pings: bool,
}

impl Cacher {
    pub(super) fn next(&mut self, rng: &mut Rng, context: &mut Context<'_>) -> Option<Sending> {
        if context.phase != Phase::Working {
            return None;
        }
        let Some(options) = self.options else {
            let all = ["on", "on", "on OPTIN", "on NOLOOP", "on BCAST", "on BCAST PREFIX k NOLOOP"];
            let options = self.options.insert(*rng.pick(&all));
            return Some(Sending::line(&format!("CLIENT TRACKING {options}")));
        };
        if std::mem::take(&mut self.pings) {
            return Some(Sending::line("PING"));
        }
        let key = *rng.pick(&COUNTERS);
        let name = key_name(key).escape_ascii().to_string();
        if rng.chance(300) {
            self.writes = Some(key);
            return Some(Sending::line(&format!("INCR {name}")));
        }
        if self.cache.contains_key(&key) {
            context.record.counts.cached += 1;
            return None;
        }
        self.reads = Some(key);
        let get = format!("GET {name}");
        Some(match options {
            "on OPTIN" => {
                Sending::Commands(["CLIENT CACHING yes", "MULTI", &get, "EXEC"].map(words).into())
            }
            _ => Sending::line(&get),
        })
    }

    /// Takes the last reply to its request. Returns a counter and its value, if it has counted.
    pub(super) fn learn(&mut self, reply: &Value, now: Micros) -> Option<(Key, i64)> {
        let value = reply.parts().first().unwrap_or(reply).balance();
        self.cache.extend(self.reads.take().zip(value.map(|value| (value, now))));
        let key = self.writes.take()?;
        if self.options?.ends_with("NOLOOP") {
            self.cache.remove(&key);
        }
        if let Value::Integer(value) = reply { Some((key, *value)) } else { None }
    }

    /// Checks the cache when the reply to a request from `asked_at` arrives.
    pub(super) fn check_order(
        &self,
        asked_at: Micros,
        increments: &Increments,
    ) -> Result<(), Violation> {
        for (&key, &(value, _)) in &self.cache {
            let mut later = increments.range((key, value + 1)..(key, i64::MAX));
            if let Some(((_, newer), _)) = later.find(|(_, (when, _))| when.at < asked_at) {
                let what = format!("the cache has {value} for k{key}, not {newer}");
                return Err(Violation::new("no reply overtakes an earlier invalidation", what));
            }
        }
        Ok(())
    }

    /// Takes an invalidation.
    pub(super) fn hear(&mut self, keys: &Value) {
        let is_named = |key: Key| keys.parts().contains(&Value::Bulk(key_name(key)));
        self.cache.retain(|key, _| *keys != Value::Nil && !is_named(*key));
    }
}

impl World {
    /// Lets each client that has something in its cache send a `PING`.
    pub(super) fn tell_cachers(&mut self) {
        for number in 0..self.jobs.clients.len() {
            if let Role::Cacher(cacher) = &mut self.jobs.clients[number].role
                && !cacher.cache.is_empty()
            {
                cacher.pings = true;
                self.send_next(number);
            }
        }
    }

    /// Checks the caches of the clients at a port that has nothing more to do.
    pub(super) fn check_caches(&self, node: Node) -> Result<(), Violation> {
        let port = &self.jobs.ports[&node];
        for number in port.clients().filter(|_| self.takes_clients(node)) {
            let Role::Cacher(cacher) = &self.jobs.clients[number].role else { continue };
            for (&key, &(value, read_at)) in &cacher.cache {
                let later = self.jobs.increments.range((key, value + 1)..(key, i64::MAX));
                for ((_, newer), (when, writer)) in later {
                    let rule = if *writer == number {
                        "a client with a cache sees its own write"
                    } else if when.applied <= port.tracked_through
                        && cacher.writes.is_none()
                        && !port.is_fenced(number)
                    {
                        "no invalidation is lost"
                    } else if self.now > when.at.max(read_at).max(port.paused_at) + STALE_FOR {
                        "no cache is stale for long"
                    } else {
                        continue;
                    };
                    let what = format!("j{number} at {node} has {value} for k{key}, not {newer}");
                    return Err(Violation::new(rule, what));
                }
            }
        }
        Ok(())
    }
}
