//! Command templates for bit operations on strings and for longest common subsequences.

use crate::redis_differential::family::{Difference, Family};
use crate::redis_differential::template::{Filler, Vocabulary};

#[rustfmt::skip]
const CHOICES: &[(&str, &[&str])] = &[
    ("BIT", &["0", "1", "0", "1", "1", "2", "-1"]),
    ("UNIT", &["bit", "Bit", "byte", "bits"]),
    ("OFFSET", &["PLACE", "PLACE", "PLACE", "PLACE", "0", "7", "-1", "4294967296", "#1"]),
    ("FIELD", &["WIDTH OFFSET", "WIDTH OFFSET", "WIDTH #3", "WIDTH 0"]),
    ("WIDTH", &["i1", "u1", "i5", "u4", "i8", "u8", "u31", "u63", "i63", "i64", "u64", "i0", "I8"]),
    ("NEW", &["0", "1", "-1", "15", "-16", "128", "-129", "4611686018427387904", "1.0"]),
    ("OPERATION", &[
        "get FIELD", "set FIELD NEW", "incrby FIELD NEW", "incrby FIELD NEW", "overflow wrap",
        "overflow sat", "overflow fail", "overflow sat incrby FIELD NEW",
        "incrby i64 0 9223372036854775807", "overflow fail incrby i64 0 -9223372036854775807",
    ]),
];

pub(crate) const FAMILY: Family = Family {
    name: "bits",
    vocabulary: Vocabulary { keys: &["bits", "bits2", "bits3"], choices: CHOICES, computed },
    filling: &["set bits LETTERS", "set bits2 LETTERS", "*20 setbit bits3 PLACE 1"],
    commands: &[
        "setbit KEY OFFSET BIT",
        "getbit KEY OFFSET",
        "bitcount KEY",
        "bitcount KEY INDEX INDEX |UNIT",
        "bitpos KEY BIT |INDEX |INDEX",
        "bitpos KEY BIT INDEX INDEX UNIT",
        "bitop and KEY KEY |KEY |KEY",
        "bitop or KEY KEY |KEY |KEY",
        "bitop xor KEY KEY |KEY |KEY",
        "bitop not KEY KEY |KEY",
        "bitfield KEY |OPERATION |OPERATION |OPERATION",
        "bitfield KEY OPERATION OPERATION OPERATION OPERATION",
        "bitfield_ro KEY |get FIELD |get FIELD |OPERATION",
        "substr KEY INDEX INDEX",
        "set KEY LETTERS",
        "lcs KEY KEY |len |idx",
        "lcs KEY KEY idx |minmatchlen INTEGER |withmatchlen",
    ],
    contents: &["get KEY"],
    other_outcomes: &[
        Difference {
            reason: "the distance to the upper limit overflows in Redis",
            example: "bitfield b overflow sat set i8 0 -9223372036854775808; bitfield b get i8 0",
            ours: ":-128",
            redis: ":127",
        },
        Difference {
            reason: "the product of width and number overflows in Redis",
            example: "bitfield b get i8 #2305843009213693952",
            ours: "-ERR bit offset is not an integer or out of range",
            redis: ":0",
        },
    ],
    ..Family::EMPTY
};

fn computed(filler: &mut Filler, placeholder: &str) -> Option<String> {
    let bytes = if filler.is_large { 700 } else { 12 };
    let Filler { dice, .. } = filler;
    match placeholder {
        "PLACE" => Some(dice.below(8 * bytes).to_string()),
        "LETTERS" => {
            let letters = dice.pick(&["ab", "abcd", "\u{ff}", "\0", "\0\0\0\0\u{ff}"]);
            let letters: Vec<_> = letters.chars().collect();
            Some((0..dice.below(bytes)).map(|_| letters[dice.below(letters.len())]).collect())
        }
        _ => None,
    }
}
