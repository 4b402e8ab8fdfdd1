//! Command templates for streams and consumer groups. No ID depends on the clock, and an entry is
//! idle either for less than a round or for days.

use crate::redis_differential::family::{Compared, Difference, Family};
use crate::redis_differential::reply::Reply;
use crate::redis_differential::sides::Sides;
use crate::redis_differential::template::{Filler, TIME_SLACK_S, Vocabulary};

#[rustfmt::skip]
const CHOICES: &[(&str, &[&str])] = &[
    ("ID", &["NEAR", "NEAR", "NEAR", "NEAR", "NEAR", "NEAR", "0", "5", "6", "7-1", "ODD"]),
    ("ODD", &[
        "-", "+5", " 05-+1", "5-", "5--1", "5--01", "-1", "5-1-1", "5-*", "$", ">", "(", "0-1",
        "18446744073709551615", "18446744073709551616", "5-18446744073709551615",
        "18446744073709551615-18446744073709551615",
    ]),
    ("NEW", &["5-*", "5-*", "5-*", "5-*", "6-*", "0-*", "ID"]),
    ("FROM", &["-", "-", "ID", "ID", "EXCLUDED"]),
    ("TO", &["+", "+", "ID", "ID", "EXCLUDED"]),
    ("AFTER", &["0", "ID", "ID", "$"]),
    ("UNREAD", &[">", ">", ">", "0", "ID"]),
    ("FIELDS", &["a VALUE b ELEMENT", "a VALUE b ELEMENT", "a VALUE", "a 1 b 2 ELEMENT VALUE"]),
    ("GROUP", &["g", "g", "g", "g", "g2", ""]),
    ("CONSUMER", &["c", "c", "c2", "streams", ""]),
    ("TRIM", &["maxlen INDEX", "maxlen = INTEGER", "minid ID", "minid = ID"]),
    ("LEAST_IDLE", &["0", "0", "0", "-1", "100000000", "1.5"]),
    ("DELIVERIES", &["0", "1", "5", "-1", "-7", "01", "2147483648", "9223372036854775808"]),
    ("READ", &["count 1", "count 2", "count INDEX", "count INTEGER"]),
];

pub(crate) const FAMILY: Family = Family {
    name: "streams",
    vocabulary: Vocabulary { keys: &["x", "x2"], choices: CHOICES, computed },
    filling: &[
        "xgroup create x g 0 mkstream",
        "*300 xadd x 5-* FIELDS",
        "*40 xadd x 5-* FIELDS",
        "*40 xreadgroup group g CONSUMER count 2 streams x >",
        "*20 xadd x 5-* FIELDS",
        "xadd x2 5-1 FIELDS",
        "xgroup create x2 GROUP AFTER",
    ],
    commands: &[
        "xadd KEY NEW FIELDS",
        "xadd KEY nomkstream NEW FIELDS |ELEMENT",
        "xadd KEY TRIM NEW FIELDS",
        "xadd KEY maxlen ~ 5000 limit INTEGER NEW FIELDS",
        "xadd KEY limit INTEGER TRIM NEW FIELDS",
        "xadd KEY limit INTEGER NEW FIELDS",
        "xtrim KEY TRIM |TRIM |limit INTEGER",
        "xtrim KEY maxlen ~ INDEX |limit INDEX",
        "xtrim KEY minid ~ ID |limit INDEX",
        "xdel KEY ID |ID |*30 NEAR",
        "xsetid KEY ID |entriesadded INTEGER |maxdeletedid ID",
        "xlen KEY",
        "xrange KEY FROM TO |READ",
        "xrevrange KEY TO FROM |READ",
        "xread streams KEY AFTER",
        "xread READ block 1 streams KEY KEY AFTER ID",
        "xread noack streams KEY AFTER",
        "xgroup create KEY GROUP AFTER |mkstream |entriesread INTEGER",
        "xgroup setid KEY GROUP AFTER |entriesread INTEGER",
        "xgroup destroy KEY GROUP",
        "xgroup createconsumer KEY GROUP CONSUMER",
        "xgroup delconsumer KEY GROUP CONSUMER",
        "xreadgroup group GROUP CONSUMER streams KEY UNREAD",
        "xreadgroup group GROUP CONSUMER READ streams KEY UNREAD",
        "xreadgroup noack READ group GROUP CONSUMER streams KEY UNREAD",
        "xreadgroup group GROUP CONSUMER READ block 1 streams KEY KEY UNREAD UNREAD",
        "xack KEY GROUP ID |ID |*30 NEAR",
        "xpending KEY GROUP",
        "xpending KEY GROUP FROM TO INDEX |CONSUMER",
        "xpending KEY GROUP idle LEAST_IDLE FROM TO INTEGER |CONSUMER",
        "xclaim KEY GROUP CONSUMER LEAST_IDLE *9 ID |force |justid |lastid ID |retrycount DELIVERIES",
        "xclaim KEY GROUP CONSUMER LEAST_IDLE *9 NEAR |force |idle 200000000 |time INTEGER",
        "xautoclaim KEY GROUP CONSUMER LEAST_IDLE FROM |READ |justid",
        "xinfo stream KEY",
        "xinfo stream KEY full |READ",
        "xinfo groups KEY",
        "xinfo groups KEY",
        "xinfo consumers KEY GROUP",
    ],
    contents: &["xinfo stream KEY full count 0"],
    // Redis does not count a change of a group as one of its stream.
    is_watched: false,
    compared: &[
        ("xinfo stream", TIMES),
        ("xinfo consumers", TIMES),
        ("xpending", TIMES),
        ("xtrim", Compared::Asking(trimmed_alike)),
    ],
    other_outcomes: &[
        Difference {
            reason: "a delivery count stops at its maximum, as in Redis 8.8",
            example: "xadd x 1 a b; xgroup create x g 0; \
                      xclaim x g c 0 1 force retrycount 9223372036854775807; xclaim x g c 0 1; \
                      xpending x g - + 1",
            ours: ":9223372036854775807",
            redis: ":-9223372036854775808",
        },
        Difference {
            reason: "the stream of any prefix of changes exists",
            example: "xinfo stream changes:a",
            ours: "last-generated-id",
            redis: "-ERR no such key",
        },
        Difference {
            reason: "the names of the streams of changes are reserved",
            example: "xadd changes:a 1-1 name value",
            ours: "choose another name",
            redis: "1-1",
        },
    ],
    ..Family::EMPTY
};

const TIMES: Compared = Compared::By(|words, replies| {
    agree(replies, words[0].eq_ignore_ascii_case("xpending") && words.len() > 3, "")
});

fn computed(filler: &mut Filler, placeholder: &str) -> Option<String> {
    let bound = if filler.is_large { [20, 100, 400][filler.dice.below(3)] } else { 9 };
    let prefix = [("NEAR", ""), ("EXCLUDED", "(")].iter().find(|it| it.0 == placeholder)?.1;
    Some(format!("{prefix}5-{}", filler.dice.below(bound)))
}

/// Whether two replies are equal, but for times and for the nodes of Redis. `name` is the part
/// before them. With `has_idle`, the third part of each array may be an idle time.
fn agree([ours, redis]: [&Reply; 2], has_idle: bool, name: &str) -> bool {
    /// A number above this one is a Unix time.
    const MOST_COUNTED: i64 = 1 << 40;
    if let (Some(ours), Some(redis)) = (ours.integer(), redis.integer()) {
        let is_time = ["idle", "inactive"].contains(&name) || redis > MOST_COUNTED;
        let is_near = ours.min(redis) >= 0 && ours.abs_diff(redis) < 1000 * TIME_SLACK_S;
        return ours == redis || name.starts_with("radix-tree") || is_time && is_near;
    }
    let name_of = |at: usize| match at.checked_sub(1) {
        Some(1) if has_idle => "idle",
        before => before.map_or("", |before| &redis.parts[before].content),
    };
    let mut parts = ours.parts.iter().zip(&redis.parts).enumerate();
    (&ours.line, &ours.content) == (&redis.line, &redis.content)
        && parts.all(|(at, parts)| agree(parts.into(), has_idle, name_of(at)))
}

/// With `~`, we may remove up to a node more.
fn trimmed_alike(words: &[String], [ours, redis]: [&Reply; 2], sides: &mut Sides) -> bool {
    if ours == redis || !words.iter().any(|word| word == "~") {
        return ours == redis;
    }
    let [ours, redis] = sides.each_mut().map(|it| it.ask(&["xlen", &words[1]]).integer().unwrap());
    let shorter = ours.min(redis).to_string();
    sides.iter_mut().for_each(|side| drop(side.ask(&["xtrim", &words[1], "maxlen", &shorter])));
    (0..100).contains(&(redis - ours))
}
