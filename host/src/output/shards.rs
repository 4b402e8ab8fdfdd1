//! Formats the shards of a deployment.

use cluster::shards::{MoveProgress, ShardStatus, describe_slots, is_database_0_whole};
use model::shards::{Transfer, format_slots};

use super::table::{self, count, size};

/// Renders a table with one row for each shard, followed by the moves in progress.
pub fn render(shards: &[ShardStatus]) -> String {
    let is_whole = is_database_0_whole(shards);
    let rows = shards.iter().map(|shard| {
        let usage = shard.usage.map(|it| {
            let limit = if it.limit_bytes > 0 {
                format!(" of {}", size(it.limit_bytes))
            } else {
                String::new()
            };
            let memory = size(it.memory_bytes) + &limit;
            [count(it.keys), memory, count(it.reads_per_second), count(it.writes_per_second)]
        });
        let start = vec![
            shard.id.to_string(),
            shard.state.name().to_owned(),
            format_slots(&shard.databases),
            // The slots of a whole database are of no concern to an operator.
            if is_whole { "-".to_owned() } else { format_slots(&shard.slots) },
            shard.hosts.first().map_or_default(ToString::to_string),
        ];
        [start, usage.unwrap_or_else(|| ["-"; 4].map(str::to_owned)).to_vec()].concat()
    });
    let header =
        ["SHARD", "STATE", "DATABASES", "SLOTS", "MASTER", "KEYS", "MEMORY", "READS/S", "WRITES/S"];
    let right = [false, false, false, false, false, true, true, true, true];
    let table = table::render(&header, &right, &Vec::from_iter(rows));
    describe_moves(shards).fold(table, |text, line| format!("{text}{line}\n"))
}

/// Describes the transfers that the shards are carrying out.
pub fn describe_moves(shards: &[ShardStatus]) -> impl Iterator<Item = String> {
    let is_whole = is_database_0_whole(shards);
    shards.iter().filter_map(move |shard| describe_move(shard, is_whole))
}

fn describe_move(shard: &ShardStatus, is_whole: bool) -> Option<String> {
    let Transfer { to, slots } = shard.moves.transfers.first()?;
    let MoveProgress { percent, waits_for } = shard.moves.progress.clone().unwrap_or_default();
    let waiting = waits_for.map(|why| format!(", waiting for shard {to} because {why}"));
    let waiting = waiting.unwrap_or_default();
    let moved = describe_slots(slots, is_whole);
    Some(format!("Shard {} is moving {moved} to shard {to}: {percent}%{waiting}", shard.id))
}
