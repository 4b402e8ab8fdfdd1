//! The metrics about all shards of a deployment, which each of its load balancers exports.

use cluster::shards::{ShardState, ShardStatus};
use model::shards::{ShardId, SlotRange, Slots, count_slots};

use super::exposition::{Exposition, Type};

type Value = fn(&ShardStatus) -> Option<u64>;

const GAUGES: [(&str, &str, Value); 8] = [
    (
        "store_shard_serving",
        "Whether the shard serves its slots and databases, as far as this node can tell.",
        |it| Some((it.state == ShardState::Serving).into()),
    ),
    ("store_shard_slots", "Hash slots of database 0 that the shard owns.", |it| {
        Some(count_slots(&it.slots) as u64)
    }),
    ("store_shard_databases", "Whole databases that the shard owns, including empty ones.", |it| {
        Some(count_slots(&it.databases) as u64)
    }),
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
    if shards.is_empty() {
        return;
    }
    let ids = Vec::from_iter(shards.iter().map(|shard| shard.id.to_string()));
    for (name, help, value) in GAUGES {
        let rows = ids.iter().zip(shards);
        let values = rows.filter_map(|(id, shard)| Some(([("shard", id.as_str())], value(shard)?)));
        text.family(name, Type::Gauge, help, values);
    }
    add_placement(shards, text);
    add_moves(shards, text);
}

/// Adds the owner of each database. All 256 databases always have one, so a series stands for a
/// range of them.
fn add_placement(shards: &[ShardStatus], text: &mut Exposition) {
    let is_spread = shards.iter().any(|it| !it.slots.is_empty() && !owns_database_0(it));
    let help = "Whether the database is spread over the shards by hash slot, rather than whole.";
    let spread = [([("database", "0")], u8::from(is_spread))];
    text.family("store_database_spread", Type::Gauge, help, spread);

    let ranges = shards.iter().flat_map(|shard| {
        shard.databases.iter().map(|it| [shard.id, it.first, it.last].map(|n| n.to_string()))
    });
    let ranges = Vec::from_iter(ranges);
    let values = ranges.iter().map(|[shard, first, last]| {
        ([("shard", shard.as_str()), ("first", first.as_str()), ("last", last.as_str())], 1)
    });
    let help = "A range of whole databases that the shard owns.";
    text.family("store_shard_database_range", Type::Gauge, help, values);
}

/// Adds the ranges of whole databases that are moving.
fn add_moves(shards: &[ShardStatus], text: &mut Exposition) {
    let is_whole = shards.iter().any(owns_database_0);
    let moves = shards.iter().filter_map(|shard| Some((shard.id, shard.moves.transfers.first()?)));
    let ranges = moves.flat_map(|(from, transfer)| {
        let labels = |it: &SlotRange| -> [ShardId; 4] { [from, transfer.to, it.first, it.last] };
        Vec::from_iter(databases_in(&transfer.slots, is_whole).ranges().iter().map(labels))
    });
    let ranges = Vec::from_iter(ranges.map(|labels| labels.map(|number| number.to_string())));
    let values = ranges.iter().map(|labels| {
        let [from, to, first, last] = labels.each_ref().map(String::as_str);
        ([("shard", from), ("to", to), ("first", first), ("last", last)], 1)
    });
    let help = "A range of whole databases that the shard is moving to another one.";
    text.family("store_shard_moving_database_range", Type::Gauge, help, values);
}

fn owns_database_0(shard: &ShardStatus) -> bool {
    shard.databases.iter().any(|range| range.contains(0))
}

/// Returns the numbers of the whole databases among `slots`. `is_whole` is whether database 0 is one.
fn databases_in(slots: &Slots, is_whole: bool) -> Slots {
    let first = (is_whole && slots.contains(0)).then_some(0);
    first.into_iter().chain(slots.databases()).map(SlotRange::single).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn ranges(all: &[(u16, u16)]) -> Value {
        all.iter().map(|(first, last)| json!({ "first": first, "last": last })).collect()
    }

    /// Returns a shard that is moving the slots `moving`, if there are any, to shard 3.
    fn shard(id: ShardId, [slots, databases, moving]: [&[(u16, u16)]; 3]) -> ShardStatus {
        let transfer = (!moving.is_empty()).then(|| json!({ "to": 3, "slots": ranges(moving) }));
        let status = json!({
            "id": id, "cluster": "c", "is_own": id == 1, "state": "serving",
            "slots": ranges(slots), "databases": ranges(databases),
            "moves": { "transfers": Vec::from_iter(transfer) },
            "hosts": [], "problems": [], "differing_settings": [],
        });
        from_value(status).unwrap()
    }

    /// Returns the series about databases.
    fn series(shards: &[ShardStatus]) -> Vec<String> {
        let mut text = Exposition::default();
        add(shards, &mut text);
        let text = text.into_text();
        let lines = text.lines().filter(|it| it.starts_with("store_") && it.contains("database"));
        lines.map(str::to_owned).collect()
    }

    #[test]
    fn whole_databases_are_exported_as_ranges() {
        let shards = [
            shard(1, [&[(0, 16383)], &[(0, 2), (4, 255)], &[(0, 16383), (16385, 16385)]]),
            shard(2, [&[], &[(3, 3)], &[]]),
            shard(3, [&[], &[], &[]]),
        ];
        let expected = [
            r#"store_shard_databases{shard="1"} 255"#,
            r#"store_shard_databases{shard="2"} 1"#,
            r#"store_shard_databases{shard="3"} 0"#,
            r#"store_database_spread{database="0"} 0"#,
            r#"store_shard_database_range{shard="1",first="0",last="2"} 1"#,
            r#"store_shard_database_range{shard="1",first="4",last="255"} 1"#,
            r#"store_shard_database_range{shard="2",first="3",last="3"} 1"#,
            r#"store_shard_moving_database_range{shard="1",to="3",first="0",last="1"} 1"#,
        ];
        assert_eq!(series(&shards), expected);
    }

    #[test]
    fn hash_slots_of_a_spread_database_do_not_count_as_a_moving_database() {
        let shards = [shard(1, [&[(0, 16383)], &[(1, 255)], &[(0, 99), (16391, 16391)]])];
        let expected = [
            r#"store_shard_databases{shard="1"} 255"#,
            r#"store_database_spread{database="0"} 1"#,
            r#"store_shard_database_range{shard="1",first="1",last="255"} 1"#,
            r#"store_shard_moving_database_range{shard="1",to="3",first="7",last="7"} 1"#,
        ];
        assert_eq!(series(&shards), expected);
        assert_eq!(series(&[]), [""; 0]);
    }
}
