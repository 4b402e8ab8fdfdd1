//! Command templates for keys of any type. Every round includes some of them.

use crate::redis_differential::family::{Compared, Difference, Family};
use crate::redis_differential::reply::Reply;
use crate::redis_differential::template::{FAR_UNIX_S, TIME_SLACK_S, Vocabulary};

pub(crate) const FAMILY: Family = Family {
    name: "keys",
    vocabulary: Vocabulary {
        keys: &["a", "b", "h"],
        choices: &[("TYPE", &["string", "Hash", "list", "set", "zset", "stream"])],
        ..Vocabulary::EMPTY
    },
    filling: &["set a 10", "set b VALUE", "hset h *700 ELEMENT VALUE"],
    commands: &[
        "del KEY |KEY",
        "unlink KEY |KEY",
        "exists KEY |KEY |KEY",
        "touch KEY |KEY",
        "type KEY",
        "rename KEY KEY",
        "renamenx KEY KEY",
        "copy KEY KEY |db DB |replace",
        "expire KEY SECONDS |nx |xx |gt |lt",
        "pexpire KEY MILLIS |nx |xx |gt |lt",
        "expireat KEY UNIX |nx |xx |gt |lt",
        "pexpireat KEY UNIX_MILLIS |nx |xx |gt |lt",
        "persist KEY",
        "ttl KEY",
        "pttl KEY",
        "expiretime KEY",
        "pexpiretime KEY",
        "scan 0 count 5000 |match PATTERN |type TYPE |count 0",
        "scan 0 |match PATTERN |count 2",
        "keys PATTERN",
        "dbsize",
    ],
    contents: &["get KEY", "hgetall KEY"],
    compared: &[
        ("keys", Compared::Unordered(1)),
        ("scan", Compared::Scanned(1)),
        ("ttl", TIMES_S),
        ("pttl", TIMES_MS),
        ("expiretime", TIMES_S),
        ("pexpiretime", TIMES_MS),
    ],
    other_outcomes: &[Difference {
        reason: "as in Redis 7.2, a cursor may be empty or negative",
        example: "scan -1",
        ours: "*2",
        redis: "-ERR invalid cursor",
    }],
    ..Family::EMPTY
};

/// For a time in seconds, or an array of them.
pub(super) const TIMES_S: Compared = Compared::By(|_, replies| are_close(replies, 1));

/// The same in milliseconds.
pub(super) const TIMES_MS: Compared = Compared::By(|_, replies| are_close(replies, 1000));

/// Whether two times differ only by the moments at which the two sides have read their clocks. A
/// Unix time that a client has set must return exactly.
fn are_close([ours, redis]: [&Reply; 2], per_second: u64) -> bool {
    let time = |reply: &Reply| u64::try_from(reply.integer()?).ok();
    if let Some((ours, redis)) = time(ours).zip(time(redis)) {
        let slack = if redis < FAR_UNIX_S * per_second { TIME_SLACK_S * per_second } else { 0 };
        return ours.abs_diff(redis) <= slack;
    }
    let mut parts = ours.parts.iter().zip(&redis.parts);
    ours.line == redis.line && parts.all(|(ours, redis)| are_close([ours, redis], per_second))
}
