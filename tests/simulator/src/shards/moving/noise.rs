//! Simulates a client that writes items of every type and lists keys. Its writes give the checks in
//! `states` varied data to compare between the shards.

use model::shards::slot_of;
use model::transaction::Reply;

use super::call::{Call, Ending};
use crate::oracle::Violation;
use crate::rng::Rng;
use crate::shards::TAGS;
use crate::shards::network::Network;
use crate::shards::request::{on_one_shard, transaction};

/// Changes a large hash, and extends its short TTL. A target whose clock is ahead loses its copy.
const KEEP_ALIVE: &str = "
    local first = redis.call('EXISTS', KEYS[1]) == 1 and 80 or 1
    for field = first, 80 do redis.call('HSET', KEYS[1], field, string.rep(ARGV[1], 30)) end
    return redis.call('PEXPIRE', KEYS[1], 360)";

#[derive(Default)]
pub(super) struct Noise {
    call: Option<Call>,
    keep_alive: Option<Call>,
    /// A listing in flight, and the position of its cluster's newest layout when it began.
    listing: Option<(Call, usize)>,
}

impl Noise {
    pub(super) fn advance(&mut self, network: &mut Network) -> Result<(), Violation> {
        let cluster = network.rng.below(network.clusters.len() as u64) as usize;
        if self.call.is_none() && network.rng.chance(80) {
            let call = match network.may_lose_data && network.rng.chance(60) {
                true => on_one_shard(&["FLUSHALL"]),
                false => transaction(&Vec::from_iter(random_change(&mut network.rng).split(' '))),
            };
            self.call = Some(Call::new(call, cluster));
        }
        if self.keep_alive.is_none() && network.rng.chance(15) {
            let value = network.rng.between(100, 999).to_string();
            let args = ["EVAL", KEEP_ALIVE, "1", "{c}session", &value];
            self.keep_alive = Some(Call::new(transaction(&args), cluster));
        }
        for slot in [&mut self.call, &mut self.keep_alive] {
            if let Some(call) = slot
                && call.advance(network)?.is_some()
            {
                *slot = None;
            }
        }

        if self.listing.is_none() && !network.may_lose_data && network.rng.chance(10) {
            let first = network.clusters[cluster].layouts.len() - 1;
            self.listing = Some((Call::new(on_one_shard(&["KEYS", "*"]), cluster), first));
        }
        if let Some((call, first)) = &mut self.listing
            && let Some(ending) = call.advance(network)?
        {
            let layouts = network.clusters[call.cluster].layouts.iter().skip(*first).flatten();
            let is_foreign = |key: &&Reply| matches!(key, Reply::Bulk(key) if !layouts.clone().any(|it| it.holds(slot_of(key))));
            if let Ending::Replied(reply) = ending
                && let keys = last_array(reply)
                && let Some(key) = keys.iter().find(is_foreign).filter(|_| !network.may_lose_data)
            {
                return Err(Violation::new(
                    "a shard lists only the keys that it serves",
                    format!("{key:?}"),
                ));
            }
            self.listing = None;
        }
        Ok(())
    }
}

/// Returns the elements of the reply to the last command of a branch.
fn last_array(reply: Reply) -> Vec<Reply> {
    let elements = |reply: Reply| match reply.unpacked() {
        Reply::Array(elements) => elements,
        other => panic!("{other:?} is no array"),
    };
    let last = |reply| elements(reply).pop().expect("the branch has replies");
    elements(last(last(reply)))
}

fn random_change(rng: &mut Rng) -> String {
    let tag = *rng.pick(&TAGS);
    let ttl_ms = *rng.pick(&[20, 150, 600, 60_000, 60_000]);
    let [number, other] = [rng.below(40), rng.below(1_000)];
    let members = |pattern: fn(u64, u64) -> String| {
        String::from_iter((0..12).map(|it| pattern(number + it, other)))
    };
    match rng.below(14) {
        0 | 1 => {
            format!("HSET {tag}hash{}", members(|field, value| format!(" f{field} {value:0100}")))
        }
        2..=4 => format!("HPEXPIRE {tag}hash {ttl_ms} FIELDS 1 f{number}"),
        5 => format!(
            "ZADD {tag}scores{}",
            members(|member, score| format!(" {score} {member:0100}"))
        ),
        6 => format!("PEXPIRE {tag}{} {ttl_ms}", rng.pick(&["hash", "scores", "scores"])),
        7 => format!("PERSIST {tag}scores"),
        8 => format!("XADD {tag}stream MAXLEN 20 * field {other:0200}"),
        9 => format!("COPY {tag}scores {tag}copy REPLACE"),
        10 => format!("DEL {tag}{}", rng.pick(&["copy", "item-1", "item-2", "stream"])),
        _ => format!("SET {tag}item-{} {other} PX {ttl_ms}", number % 8),
    }
}
