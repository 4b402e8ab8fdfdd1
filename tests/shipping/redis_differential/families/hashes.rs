//! Command templates for hashes. A small hash keeps its fields in insertion order.

use crate::redis_differential::family::{Compared, Family};
use crate::redis_differential::template::Vocabulary;

pub(crate) const FAMILY: Family = Family {
    name: "hashes",
    vocabulary: Vocabulary {
        keys: &["h", "h2"],
        choices: &[(
            "COUNT",
            &["0", "1", "2", "100", "-1", "-7", "x", "4611686018427387904", "-9223372036854775808"],
        )],
        ..Vocabulary::EMPTY
    },
    filling: &["hset h b 1 a x ab 2.5 *1000 ELEMENT VALUE", "hset h2 *150 ELEMENT INTEGER"],
    commands: &[
        "hset KEY ELEMENT VALUE |ELEMENT VALUE |ELEMENT FLOAT",
        "hset KEY ELEMENT INTEGER",
        "hmset KEY ELEMENT VALUE |ELEMENT INTEGER",
        "hsetnx KEY ELEMENT VALUE",
        "hget KEY ELEMENT",
        "hmget KEY ELEMENT ELEMENT |ELEMENT",
        "hgetall KEY",
        "hkeys KEY",
        "hvals KEY",
        "hdel KEY ELEMENT |ELEMENT |ELEMENT",
        "hexists KEY ELEMENT",
        "hlen KEY",
        "hrandfield KEY",
        "hrandfield KEY COUNT |withvalues",
        "hstrlen KEY ELEMENT",
        "hincrby KEY ELEMENT INTEGER",
        "hincrbyfloat KEY ELEMENT FLOAT",
        "hscan KEY CURSOR match PATTERN",
        "hscan KEY CURSOR |match PATTERN |count INTEGER |type hash",
        "hset KEY *60 ELEMENT VALUE",
        "hdel KEY *300 ELEMENT",
    ],
    contents: &["hgetall KEY"],
    compared: &[
        ("hgetall", Compared::UnorderedIfLarge(2)),
        ("hkeys", Compared::UnorderedIfLarge(1)),
        ("hvals", Compared::UnorderedIfLarge(1)),
        ("hrandfield", Compared::RANDOM),
        ("hscan", Compared::Scanned(2)),
    ],
    ..Family::EMPTY
};
