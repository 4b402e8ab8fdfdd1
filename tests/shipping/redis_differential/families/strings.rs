//! Command templates for strings and counters.

use crate::redis_differential::family::{Difference, Family};
use crate::redis_differential::template::Vocabulary;

pub(crate) const FAMILY: Family = Family {
    name: "strings",
    vocabulary: Vocabulary {
        keys: &["a", "b"],
        choices: &[("OFFSET", &["0", "1", "3", "20", "300", "-1", "9223372036854775807"])],
        ..Vocabulary::EMPTY
    },
    filling: &["set a 10"],
    commands: &[
        "set KEY VALUE",
        "set KEY INTEGER",
        "set KEY FLOAT",
        "set KEY VALUE |nx |xx |get |keepttl |ex SECONDS |px MILLIS |exat UNIX |pxat UNIX_MILLIS",
        "set KEY VALUE ex SECONDS |ex SECONDS |get |persist",
        "setnx KEY VALUE",
        "setex KEY SECONDS VALUE",
        "psetex KEY MILLIS INTEGER",
        "get KEY",
        "getset KEY VALUE",
        "getdel KEY",
        "getex KEY |persist |ex SECONDS |px MILLIS \
         |exat UNIX |pxat UNIX_MILLIS |exat 1 |keepttl |nx",
        "mget KEY KEY |KEY",
        "mset KEY VALUE |KEY VALUE |KEY INTEGER",
        "msetnx KEY VALUE |KEY VALUE",
        "append KEY VALUE",
        "strlen KEY",
        "getrange KEY INTEGER INTEGER",
        "setrange KEY OFFSET VALUE",
        "incr KEY",
        "decr KEY",
        "incrby KEY INTEGER",
        "decrby KEY INTEGER",
        "incrbyfloat KEY FLOAT",
    ],
    contents: &["get KEY"],
    other_texts: &[],
    other_outcomes: &[
        Difference {
            reason: "floats are decimal; Redis takes whatever C's strtold does",
            example: "incrbyfloat float 0x10",
            ours: "-ERR value is not a valid float",
            redis: "16",
        },
        Difference {
            reason: "IFEQ and DELIFEQ are from Valkey",
            example: "set a 1 ifeq 2",
            ours: "$-1",
            redis: "-ERR syntax error",
        },
    ],
    ..Family::EMPTY
};
