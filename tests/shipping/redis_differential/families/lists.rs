//! Command templates for lists. Redis actually blocks outside of `MULTI` and scripts, so every
//! valid timeout is short.

use crate::redis_differential::family::{Compared, Difference, Family};
use crate::redis_differential::reply::Reply;
use crate::redis_differential::template::Vocabulary;

pub(crate) const FAMILY: Family = Family {
    name: "lists",
    vocabulary: Vocabulary {
        keys: &["l", "l2", "l3"],
        choices: &[
            ("END", &["left", "right", "left", "right", "up"]),
            ("SIDE", &["before", "after", "before", "after", "left"]),
            ("KEYS", &["1 KEY", "2 KEY KEY", "3 KEY KEY KEY", "0 KEY", "2 KEY", "x KEY"]),
            ("PLACE", &["0", "1", "5", "-1", "-2", "-7", "100", "-100", "333", "-600", "1.0"]),
            ("TIMEOUT", &["0.001", "0.001", "0.001", "1e-3", "BAD_TIMEOUT"]),
            ("BAD_TIMEOUT", &["-1", "x", "nan", "inf", "1e16", "1e5000", ""]),
        ],
        ..Vocabulary::EMPTY
    },
    filling: &["rpush l a b a a c *700 ELEMENT", "lpush l2 *150 ELEMENT"],
    commands: &[
        "lpush KEY ELEMENT |ELEMENT |ELEMENT",
        "rpush KEY ELEMENT |ELEMENT |ELEMENT",
        "rpush KEY *300 ELEMENT",
        "lpushx KEY ELEMENT |ELEMENT",
        "rpushx KEY ELEMENT |ELEMENT",
        "lpop KEY |INDEX",
        "rpop KEY |INDEX",
        "blpop KEY KEY TIMEOUT",
        "brpop KEY KEY KEY TIMEOUT",
        "lmpop KEYS END |count INDEX |count INTEGER",
        "blmpop TIMEOUT KEYS END |count INDEX",
        "lmove KEY KEY END END",
        "blmove KEY KEY END END TIMEOUT",
        "rpoplpush KEY KEY",
        "brpoplpush KEY KEY TIMEOUT",
        "lset KEY PLACE ELEMENT",
        "linsert KEY SIDE ELEMENT ELEMENT",
        "lrem KEY INTEGER ELEMENT",
        "ltrim KEY INDEX INDEX",
        "ltrim KEY 1 -2",
        "llen KEY",
        "lindex KEY INDEX",
        "lrange KEY INDEX INDEX",
        "lpos KEY ELEMENT |rank INTEGER |count INTEGER |maxlen INDEX",
    ],
    contents: &["lrange KEY 0 -1"],
    compared: &[("blmove", Compared::By(are_nil)), ("brpoplpush", Compared::By(are_nil))],
    other_outcomes: &[Difference {
        reason: "in a short list, Redis's LSET looks only at the low bits of an index",
        example: "rpush l a; lset l 9223372036854775807 b",
        ours: "index out of range",
        redis: "OK",
    }],
    ..Family::EMPTY
};

/// After it has waited, Redis answers with the nil for an array. Within `MULTI` it does not.
fn are_nil(_: &[String], [ours, redis]: [&Reply; 2]) -> bool {
    ours.line == "$-1" && redis.line == "*-1"
}
