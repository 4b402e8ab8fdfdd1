//! Command templates for sorted sets. Three keys have special purposes. All scores in `lex` are
//! equal, as lexicographic ranges require. The scores in `whole` are integers, which `ZSCAN` prints
//! identically at any size. `plain` is an ordinary set.

use crate::redis_differential::family::{Compared, Family};
use crate::redis_differential::template::{Filler, Vocabulary};

#[rustfmt::skip]
const CHOICES: &[(&str, &[&str])] = &[
    ("SCORE", &["TIED", "TIED", "TIED", "DOUBLE", "DOUBLE", "ODD"]),
    ("VALID", &["TIED", "TIED", "DOUBLE"]),
    ("TIED", &["0", "1", "1", "2", "-3", "1.5", "0.1", "7372800000004097", "inf", "-inf"]),
    ("ODD", &[
        "", "nan", " 1", "1 ", "1e", "1e400", "1e-400", "0e999", "5e-324", "+Infinity", ".5", "2.",
        "0x1.8p1", "-0X.F", "0x", "0x1p-1075", "0x1.fffffffffffff8p3", "1e23",
        "4611686018427387904", "9223372036854775807", "1\0", "+-1", "1_0", "ZERO",
    ]),
    ("MIN", &["-inf", "-inf", "SCORE", "SCORE", "(0", "(1", "(-inf", "(", "((1"]),
    ("MAX", &["+inf", "+inf", "SCORE", "SCORE", "(2", "(1", "(inf", "(1e400"]),
    ("FIRST", &["-", "-", "+", "[", "(", "[a", "(a", "[a3", "(a301", "(7", "a", "-\0x", "-a"]),
    ("LAST", &["+", "+", "-", "[", "[a", "(b", "[b", "[a7", "(a701", ""]),
    ("LIMIT", &["limit 0 2", "limit 1 -1", "limit 2 1", "limit INDEX INDEX"]),
    ("INPUT", &["KEY", "KEY", "KEY", "plain", "lex"]),
    ("INPUTS", &["1 INPUT", "2 INPUT INPUT", "2 KEY KEY", "3 INPUT INPUT INPUT", "INTEGER KEY"]),
    ("AGGREGATE", &["aggregate min", "aggregate max", "aggregate sum", "aggregate x"]),
    ("WEIGHT", &["0.1", "2", "3", "inf", "x"]),
    ("END", &["min", "max"]),
];

fn computed(filler: &mut Filler, placeholder: &str) -> Option<String> {
    let mut digits = |most: usize| -> String {
        (0..=filler.dice.below(most)).map(|_| (1 + filler.dice.below(9)).to_string()).collect()
    };
    Some(match placeholder {
        "DOUBLE" => {
            let number = format!("{}.{}", digits(12), digits(12));
            let exponent = filler.dice.pick(&["", "", "", "e-5", "e-12", "e9", "e290", "e-315"]);
            format!("{}{number}{exponent}", filler.dice.pick(&["", "", "-"]))
        }
        // Only a large sorted set of Redis keeps the sign of a zero.
        "ZERO" => if filler.is_large { "0" } else { "-0" }.to_owned(),
        _ => return None,
    })
}

pub(crate) const FAMILY: Family = Family {
    name: "sorted_sets",
    vocabulary: Vocabulary { keys: &["z", "z2", "z3"], choices: CHOICES, computed },
    filling: &[
        "zadd z 1 a 2 b *600 VALID ELEMENT",
        "zadd z2 *130 VALID ELEMENT",
        "zadd lex 0 a 0 b *400 0 ELEMENT",
        "zadd whole *300 7 ELEMENT -12 ELEMENT",
        "sadd plain *200 ELEMENT",
    ],
    commands: &[
        "zadd KEY SCORE ELEMENT |SCORE ELEMENT |SCORE ELEMENT",
        "zadd KEY *60 VALID ELEMENT",
        "zadd KEY nx SCORE ELEMENT",
        "zadd KEY xx ch SCORE ELEMENT |SCORE ELEMENT",
        "zadd KEY gt ch SCORE ELEMENT |SCORE ELEMENT",
        "zadd KEY lt incr SCORE ELEMENT |SCORE ELEMENT",
        "zadd KEY incr nx SCORE ELEMENT",
        "zadd KEY incr xx gt SCORE ELEMENT",
        "zadd KEY nx |xx 1 a |gt 1 a |lt 1 a |ch",
        "zincrby KEY SCORE ELEMENT",
        "zrem KEY *30 ELEMENT",
        "zcard KEY",
        "zscore KEY ELEMENT",
        "zmscore KEY *20 ELEMENT",
        "zrank KEY ELEMENT |withscore |x",
        "zrevrank KEY ELEMENT |withscore |x",
        "zrandmember KEY",
        "zrandmember z INDEX |withscores",
        "zscan whole CURSOR |match PATTERN |count INTEGER",
        "zcount KEY MIN MAX",
        "zlexcount lex FIRST LAST",
        "zrange KEY INDEX INDEX |rev |withscores |LIMIT",
        "zrange KEY MIN MAX byscore |withscores |LIMIT |bylex",
        "zrange KEY MAX MIN byscore rev |withscores |LIMIT |rev",
        "zrange lex FIRST LAST bylex |withscores |LIMIT",
        "zrange lex LAST FIRST rev bylex |LIMIT",
        "zrevrange KEY INDEX INDEX |withscores |rev |LIMIT",
        "zrangebyscore KEY MIN MAX |withscores |LIMIT |rev",
        "zrevrangebyscore KEY MAX MIN |withscores |LIMIT",
        "zrangebylex lex FIRST LAST |LIMIT |withscores",
        "zrevrangebylex lex LAST FIRST |LIMIT",
        "zrangestore z3 KEY INDEX INDEX |rev |withscores",
        "zrangestore KEY KEY MIN MAX byscore |LIMIT",
        "zrangestore KEY lex LAST FIRST bylex rev |LIMIT",
        "zremrangebyrank KEY INDEX INDEX",
        "zremrangebyscore KEY MIN MAX",
        "zremrangebylex lex FIRST LAST",
        "zpopmin KEY |INDEX |1",
        "zpopmax KEY |INDEX",
        "zmpop 2 KEY KEY END |count INDEX |count 2",
        "zmpop INTEGER KEY END",
        "bzpopmin KEY KEY 0.001",
        "bzpopmax KEY 0.001",
        "bzmpop 0.001 2 KEY KEY END |count INDEX",
        "zunion INPUTS |withscores |AGGREGATE |limit 1",
        "zunion 2 INPUT INPUT withscores weights SCORE SCORE |AGGREGATE",
        "zinter INPUTS |withscores |AGGREGATE |weights 2",
        "zinter 2 INPUT INPUT withscores weights SCORE SCORE |AGGREGATE",
        "zdiff INPUTS |withscores |AGGREGATE",
        "zintercard INPUTS |limit INDEX |withscores",
        "zunionstore KEY INPUTS |AGGREGATE |weights WEIGHT WEIGHT |withscores",
        "zinterstore z3 INPUTS |AGGREGATE |weights WEIGHT WEIGHT",
        "zdiffstore z3 INPUTS |weights 1",
    ],
    contents: &["zrange KEY 0 -1 withscores"],
    compared: &[("zrandmember", Compared::RANDOM), ("zscan", Compared::Scanned(2))],
    ..Family::EMPTY
};
