//! Command templates for `SORT`. Redis does not define the order of a set with `BY nosort`, or of
//! equal weights with `BY` and `ALPHA`. These commands therefore use keys whose types no other
//! command changes.

use crate::redis_differential::family::Family;
use crate::redis_differential::template::Vocabulary;

#[rustfmt::skip]
const NUMBERS: &[&str] = &[
    "1", "2", "3", "7", "10", "-3", "1.0", "1e1", "-0", "0", "", " 2", "0x10", "inf", "-inf",
];

pub(crate) const FAMILY: Family = Family {
    name: "sort",
    vocabulary: Vocabulary {
        keys: &["ids", "id-set", "id-ranks", "sorted"],
        choices: &[
            ("NUMBER", NUMBERS),
            ("ORDER", &["asc", "desc", "desc"]),
            ("ORDERED", &["only-list", "only-ranks"]),
            ("LOOKUP", &["w:*", "w:*", "o:*->f", "o:*->g", "o:*", "w:*->f", "o:*->", "w:**"]),
            ("GET", &["get #", "get LOOKUP", "get LOOKUP get #", "get w:1"]),
            ("LIMIT", &["limit INDEX INDEX"]),
        ],
        ..Vocabulary::EMPTY
    },
    filling: &[
        "rpush ids 3 1 2 *300 NUMBER",
        "sadd id-set 7 1 *200 INDEX",
        "zadd id-ranks 1 3 2 1 *200 FLOAT INDEX",
        "rpush only-list 2 7 1 3 *300 ELEMENT",
        "zadd only-ranks 1 3 2 1 *200 FLOAT ELEMENT",
        "sadd only-set 2 10 1 b -3 a",
        "mset w:1 NUMBER w:2 NUMBER w:7 NUMBER w:a NUMBER o:2-> NUMBER",
        "hset o:1 f NUMBER g VALUE",
        "hset o:3 f NUMBER g VALUE",
    ],
    commands: &[
        "sort KEY |ORDER |LIMIT |GET |alpha |store KEY",
        "sort KEY by LOOKUP |ORDER |LIMIT |GET |store KEY",
        "sort_ro KEY |ORDER |LIMIT |GET |alpha |store KEY",
        "sort_ro KEY by LOOKUP |ORDER |LIMIT |GET",
        "sort ORDERED by nosort |ORDER |LIMIT |GET |alpha |store KEY |by LOOKUP",
        "sort only-list by LOOKUP alpha |ORDER |GET |store KEY",
        "sort only-set by nosort store KEY |ORDER |LIMIT |GET",
        "rpush KEY NUMBER |NUMBER |FLOAT",
        "set w:3 FLOAT",
    ],
    // Redis's `SORT` fails if an earlier command has left a range error in `errno`. This clears it.
    before_each: &["zadd none xx 1 a"],
    contents: &["lrange KEY 0 -1"],
    ..Family::EMPTY
};
