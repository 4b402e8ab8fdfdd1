//! The metrics about all shards of a deployment, which each of its load balancers exports.

use cluster::shards::{ShardState, ShardStatus};
use model::shards::count_slots;

use super::exposition::{Exposition, Type};

type Value = fn(&ShardStatus) -> Option<u64>;

const GAUGES: [(&str, &str, Value); 7] = [
    (
        "store_shard_serving",
        "Whether the shard serves its slots, as far as this node can tell.",
        |it| Some((it.state == ShardState::Serving).into()),
    ),
    ("store_shard_slots", "Slots that the shard owns.", |it| Some(count_slots(&it.slots) as u64)),
    ("store_shard_keys", "Keys in the shard.", |it| Some(it.usage?.keys)),
    ("store_shard_memory_bytes", "Memory of the shard's keys and values.", |it| {
        Some(it.usage?.memory_bytes)
    }),
    ("store_shard_memory_limit_bytes", "The shard's memory limit, or 0.", |it| {
        Some(it.usage?.limit_bytes)
    }),
    ("store_shard_reads_per_second", "Recent rate of keys read in the shard.", |it| {
        Some(it.usage?.reads_per_second)
    }),
    ("store_shard_writes_per_second", "Recent rate of writes in the shard.", |it| {
        Some(it.usage?.writes_per_second)
    }),
];

/// Adds the metrics for `shards`, or nothing if the cluster is not a shard.
pub(super) fn add(shards: &[ShardStatus], text: &mut Exposition) {
    let ids = Vec::from_iter(shards.iter().map(|shard| shard.id.to_string()));
    for (name, help, value) in GAUGES.into_iter().filter(|_| !shards.is_empty()) {
        let rows = ids.iter().zip(shards);
        let values = rows.filter_map(|(id, shard)| Some(([("shard", id.as_str())], value(shard)?)));
        text.family(name, Type::Gauge, help, values);
    }
}
