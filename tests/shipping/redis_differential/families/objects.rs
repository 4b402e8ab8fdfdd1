//! Command templates that inspect a key of any type or move it to another database.

use crate::redis_differential::family::{Compared, Family};
use crate::redis_differential::reply::Reply;
use crate::redis_differential::template::Vocabulary;

pub(crate) const FAMILY: Family = Family {
    name: "objects",
    vocabulary: Vocabulary { keys: &["a", "h"], ..Vocabulary::EMPTY },
    filling: &["set a VALUE", "hset h *700 ELEMENT VALUE"],
    commands: &[
        "move KEY DB",
        "randomkey",
        "object encoding KEY",
        "object refcount KEY",
        "object idletime KEY",
        "object freq no-such-key",
        "memory usage KEY |samples INTEGER",
    ],
    compared: &[
        ("randomkey", Compared::RANDOM),
        ("object encoding", Compared::RANDOM),
        ("object refcount", NUMBERS),
        ("object idletime", NUMBERS),
        ("memory usage", NUMBERS),
    ],
    ..Family::EMPTY
};

/// The numbers describe each side's own memory.
const NUMBERS: Compared = Compared::By(|_, replies| {
    let [ours, redis] = replies.map(Reply::integer);
    ours.is_some() == redis.is_some()
});
