//! Data of a Redis that have not arrived: files that were not loaded, and a move that was killed.

use super::finding::{Finding, Kind};
use crate::status::Status;

pub(super) fn check(status: &Status) -> Vec<Finding> {
    let beside_files = status.live().filter(|(.., said)| said.condition.foreign_redis_files);
    let files = beside_files.map(|(name, ..)| {
        let cause =
            format!("{name} runs beside files of Redis that it has neither loaded nor written");
        let advice = "its log names them: if you need their data, copy them in with the command \
                      migrate; then move them away";
        Finding::new(Kind::RedisFilesNotLoaded, cause, advice).at(name)
    });
    files.chain(unfinished_move(status)).collect()
}

fn unfinished_move(status: &Status) -> Vec<Finding> {
    let newest = status.live().map(|(.., said)| said).max_by_key(|said| said.applied_index);
    let bits = newest.map_or(0, |said| said.condition.unfinished_moves);
    let place = match bits.count_ones() {
        0 => return Vec::new(),
        1 => format!(" into database {}", bits.trailing_zeros()),
        _ => String::new(),
    };
    let cause = format!(
        "a move from a Redis{place} has ended before its switch: the copy may lack writes, and its \
         items do not expire"
    );
    vec![Finding::new(
        Kind::MoveUnfinished,
        cause,
        "let them expire again: `store migrate --repair`",
    )]
}
