//! Command templates for HyperLogLogs. Their bytes are compared, except for the count that Redis's
//! `PFCOUNT` caches.

use crate::redis_differential::family::{Compared, Difference, Family};
use crate::redis_differential::reply::Reply;
use crate::redis_differential::sides::Sides;
use crate::redis_differential::template::Vocabulary;

pub(crate) const FAMILY: Family = Family {
    name: "hyperloglogs",
    vocabulary: Vocabulary {
        keys: &["hll", "hll2", "hll3"],
        computed: |filler, placeholder| {
            (placeholder == "VISITOR").then(|| format!("visitor {}", filler.dice.below(1_000_000)))
        },
        ..Vocabulary::EMPTY
    },
    filling: &["pfadd hll *900 VISITOR", "pfadd hll2 *300 ELEMENT"],
    commands: &[
        "pfadd KEY |ELEMENT |VISITOR",
        "pfadd KEY *400 VISITOR",
        "pfmerge KEY |KEY |KEY",
        "pfcount KEY",
        "pfcount KEY |KEY |KEY",
    ],
    contents: &["get KEY"],
    compared: &[("pfcount", Compared::Asking(counts_agree))],
    other_outcomes: &[Difference {
        reason: "PFCOUNT only reads, so it caches no count in the string",
        example: "pfadd h a; pfcount h; getbit h 71",
        ours: ":0",
        redis: ":1",
    }],
    ..Family::EMPTY
};

/// Also takes back what Redis has cached. All other bytes must be equal without help.
fn counts_agree(words: &[String], [ours, redis]: [&Reply; 2], sides: &mut Sides) -> bool {
    if let [_, key] = words {
        let cache = sides[0].ask(&["getrange", key, "8", "15"]).content;
        sides.iter_mut().for_each(|side| _ = side.ask(&["setrange", key, "8", &cache]));
    }
    ours == redis
}
