//! Formats the shards of a deployment.

use cluster::shards::{MoveProgress, ShardStatus};
use model::shards::{Transfer, format_slots};

use super::table::{self, count, size};

/// Renders a table with one row for each shard, followed by the moves in progress.
pub fn render(shards: &[ShardStatus]) -> String {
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
        let start = [
            shard.id.to_string(),
            shard.state.name().to_owned(),
            format_slots(&shard.slots),
            shard.hosts.first().map_or_default(ToString::to_string),
        ];
        [start, usage.unwrap_or_else(|| ["-"; 4].map(str::to_owned))].concat()
    });
    let header = ["SHARD", "STATE", "SLOTS", "MASTER", "KEYS", "MEMORY", "READS/S", "WRITES/S"];
    let right = [false, false, false, false, true, true, true, true];
    let table = table::render(&header, &right, &Vec::from_iter(rows));
    shards.iter().filter_map(describe_move).fold(table, |text, line| format!("{text}{line}\n"))
}

/// Describes the transfer that a shard is carrying out, if there is one.
pub fn describe_move(shard: &ShardStatus) -> Option<String> {
    let Transfer { to, slots } = shard.moves.transfers.first()?;
    let MoveProgress { percent, waits_for } = shard.moves.progress.clone().unwrap_or_default();
    let waiting = waits_for.map(|why| format!(", waiting for shard {to} because {why}"));
    let waiting = waiting.unwrap_or_default();
    Some(format!(
        "Shard {} is moving the slots {slots} to shard {to}: {percent}%{waiting}",
        shard.id
    ))
}
