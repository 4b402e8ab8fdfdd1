//! Compares commands with Valkey 9 or Redis 8, because Redis 7.4 lacks most of them.

use std::net::SocketAddr;

use super::comparison;
use super::family::Family;
use super::generator::{KINDS_OF_ROUNDS, Round};
use super::notifications::Listeners;
use super::sides::{Side, words};
use super::template::{Filler, Vocabulary};
use support::dice::Dice;

const STAGES: usize = 3;
const COMMANDS_PER_STAGE: usize = 25;

#[rustfmt::skip]
const CHOICES: &[(&str, &[&str])] = &[
    ("HASH", &["h", "h", "h", "h", "h2", "h2", "a"]),
    ("STRING", &["a", "a", "a", "b", "b", "h"]),
    ("STREAM", &["x", "x", "x", "x", "x", "x", "none", "h"]),
    ("NAME", &["a", "b", "fields"]),
    ("NAMES", &["fields 1 NAME", "fields 2 NAME NAME", "fields 2 a b", "fields INTEGER NAME"]),
    ("PAIRS", &["fields 1 NAME VALUE", "fields 2 NAME VALUE NAME 1", "fields INTEGER a 1"]),
    ("LIFE", &["ex SECONDS", "px MILLIS", "exat UNIX", "pxat UNIX_MILLIS", "keepttl", "persist"]),
    ("WHEN", &["nx", "xx", "fnx", "fxx"]),
    ("WORD", &["hello", "other"]),
    ("DIGEST", &["9555e8555c62dcfd", "9555E8555C62DCFD", "0000000000000000"]),
    ("IF", &["ifeq WORD", "ifne WORD", "ifdeq DIGEST", "ifdne DIGEST"]),
    ("ID", &["5-0", "5-1", "5-2", "5-3", "5-4", "5-5", "5-6", "5-9"]),
    ("IDS", &["ids 1 ID", "ids 2 ID ID", "ids 3 ID ID ID", "ids 2 ID x", "ids INTEGER ID"]),
    ("GROUP", &["g", "g", "g2"]),
    ("REFS", &["keepref", "delref", "acked", "acked"]),
    ("TRIM", &["maxlen 2", "maxlen 5", "minid ID"]),
];

const VOCABULARY: Vocabulary = Vocabulary { choices: CHOICES, ..Vocabulary::EMPTY };

pub(super) const OF_VALKEY: Family = Family {
    name: "Valkey 9",
    filling: &["set a hello", "hset h a 1 b 2 *800 ELEMENT VALUE"],
    commands: &[
        "hsetex HASH PAIRS",
        "hsetex HASH LIFE PAIRS",
        "hsetex HASH WHEN LIFE PAIRS",
        "hsetex HASH WHEN WHEN PAIRS",
        "hgetex HASH NAMES",
        "hgetex HASH LIFE NAMES",
        "hgetex HASH LIFE LIFE NAMES",
        "hgetdel HASH NAMES",
        "hpexpiretime h fields 3 a b fields",
        "msetex 2 a WORD b WORD |LIFE |WHEN",
        "msetex INTEGER b WORD |LIFE |get",
        "delifeq STRING WORD",
        "swapdb DB DB",
    ],
    contents: &["mget a b", "pexpiretime a", "pexpiretime b", "hmget h a b fields", "dbsize"],
    ..Family::EMPTY
};

pub(super) const OF_REDIS: Family = Family {
    name: "Redis 8",
    filling: &[
        "set a hello",
        "hset h a 1",
        "setrange b 9000 x",
        "xgroup create x g 0 mkstream",
        "xgroup create x g2 0",
        "*3 xadd x 5-* a VALUE",
        "*3 xadd x 5-* a VALUE",
        "*9 xadd x 5-* *90 ELEMENT VALUE",
        "xreadgroup group g c count 6 streams x >",
        "xreadgroup group g2 c count 1 streams x >",
        "xreadgroup group g2 c count 4 noack streams x >",
    ],
    commands: &[
        "set STRING WORD IF |get |keepttl",
        "delex STRING IF",
        "delex STRING |ifeq |ifdeq 1 |junk 1",
        "digest STRING",
        "xdelex STREAM IDS |REFS |REFS",
        "xdelex STREAM REFS IDS",
        "xackdel STREAM GROUP REFS IDS",
        "xackdel STREAM GROUP IDS |REFS",
        "xack x GROUP ID ID ID",
        "xtrim STREAM TRIM REFS",
        "xadd x REFS TRIM 5-* a b",
        "xread block 1 streams STREAM STREAM + +",
        "xreadgroup group g c streams x +",
    ],
    contents: &["mget a b", "xrange x - +", "xpending x g", "xpending x g2"],
    ..Family::EMPTY
};

/// Compares replies and notifications. Unlike other rounds, these have no commands of other families,
/// whose errors differ between the releases of Redis.
pub(super) fn assert_alike(family: &Family, addresses: [SocketAddr; 2]) {
    let mut listeners = Listeners::open(addresses);
    let begun = std::time::Instant::now();
    for seed in
        (0..).take_while(|it| *it < KINDS_OF_ROUNDS || begun.elapsed() < super::further_time())
    {
        let is_large = seed / 2 % 2 == 1;
        let mut filler = Filler::new(Dice::new(seed), is_large, Vec::new());
        let mut templates = Vec::new();
        for _ in 0..STAGES {
            templates.push("flushall");
            templates.extend(family.filling);
            templates.extend((0..COMMANDS_PER_STAGE).map(|_| filler.dice.pick(family.commands)));
            templates.extend(family.contents);
        }
        let commands = templates.iter().flat_map(|template| filler.commands(template, &VOCABULARY));
        let commands = commands.map(|words| (0, words)).collect();
        let round = Round { protocol: ["2", "3"][seed as usize % 2], is_large, commands };
        if let Err(difference) = comparison::play(&round, addresses, Some(&mut listeners)) {
            panic!("{}, seed {seed}:\n{difference}", family.name);
        }
    }
}

/// After each of 310 events like BullMQ's, of any sizes.
pub(super) fn assert_trimming_leaves_no_more(addresses: [SocketAddr; 2]) {
    const ADD: &str = "local lengths = {}
        for n = 1, 310 do
            local text = string.rep('x', n * n % ARGV[2])
            redis.call('xadd', 'e', 'maxlen', '~', ARGV[1], n, 'event', text, 'job' .. n % 3, n)
            lengths[n] = redis.call('xlen', 'e')
        end
        return lengths";
    let mut sides = addresses.map(|address| Side::open(address, "2"));
    for (most, bytes) in [(10, "1"), (10, "47"), (1, "601"), (150, "89")] {
        let [ours, valkey] = sides.each_mut().map(|side| {
            side.ask(&words("del e"));
            side.ask(&["eval", ADD, "0", &most.to_string(), bytes]).parts
        });
        for added in 1..=310 {
            let [ours, valkey] =
                [&ours, &valkey].map(|it| it[added - 1].integer().unwrap() as usize);
            assert!((added.min(most)..=valkey).contains(&ours), "{ours} of {added}, not {valkey}");
        }
    }
}
