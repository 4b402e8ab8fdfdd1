//! Command templates for hash field expiry. Setting a deadline reorders a hash's fields differently
//! on each side. These hashes are therefore never used as a `KEY` by other families, which would
//! compare the order.

use super::keys::{TIMES_MS, TIMES_S};
use crate::redis_differential::family::Family;
use crate::redis_differential::template::Vocabulary;

#[rustfmt::skip]
const CHOICES: &[(&str, &[&str])] = &[
    ("HASH", &["timed", "timed", "timed", "timed2", "timed2", "untimed"]),
    ("FIELDS", &[
        "fields 1 ELEMENT", "fields 1 ELEMENT", "fields 2 ELEMENT ELEMENT", "fields 3 a b ELEMENT",
        "fields 7 a b ab c 7 -3 ELEMENT", "fields INDEX ELEMENT",
    ]),
    ("WHICH", &["FIELDS", "FIELDS", "FIELDS", "nx FIELDS", "xx FIELDS", "gt FIELDS", "lt FIELDS"]),
];

pub(crate) const FAMILY: Family = Family {
    name: "field_expiry",
    vocabulary: Vocabulary { keys: &["h"], choices: CHOICES, ..Vocabulary::EMPTY },
    filling: &[
        "set untimed 1",
        "hset timed a 1 b 2 *800 ELEMENT INTEGER",
        "hset timed2 a 1 *3 ELEMENT VALUE",
        "*100 hpexpireat timed UNIX_MILLIS FIELDS",
    ],
    commands: &[
        "hexpire HASH SECONDS WHICH",
        "hpexpire HASH MILLIS WHICH",
        "hexpireat HASH UNIX WHICH",
        "hpexpireat HASH UNIX_MILLIS WHICH",
        "hpersist HASH FIELDS",
        "httl HASH FIELDS",
        "hpttl HASH FIELDS",
        "hexpiretime HASH FIELDS",
        "hpexpiretime HASH FIELDS",
        "hset HASH ELEMENT VALUE",
        "hsetnx HASH ELEMENT VALUE",
        "hincrby HASH ELEMENT INTEGER",
        "hincrbyfloat HASH ELEMENT FLOAT",
        "hdel HASH ELEMENT |ELEMENT",
        "httl KEY FIELDS",
        "hlen HASH",
        "hscan HASH 0",
        "pexpireat HASH UNIX_MILLIS |nx |xx",
        "pexpiretime HASH",
        "persist HASH",
        "rename HASH HASH",
        "copy HASH HASH replace",
    ],
    compared: &[
        ("httl", TIMES_S),
        ("hpttl", TIMES_MS),
        ("hexpiretime", TIMES_S),
        ("hpexpiretime", TIMES_MS),
    ],
    ..Family::EMPTY
};
