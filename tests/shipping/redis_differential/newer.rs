//! Compares commands with Valkey 9 or Redis 8, because Redis 7.4 lacks most of them.

use std::net::SocketAddr;

use super::comparison;
use super::family::{Compared, Family};
use super::generator::{KINDS_OF_ROUNDS, Round};
use super::notifications::Listeners;
use super::placement::Placement;
use super::reply::Reply;
use super::sides::{Side, words};
use super::template::{Filler, TIME_SLACK_S, Vocabulary};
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
    ("MODE", &["silent", "fail", "fail", "fatal", "junk"]),
    ("CLAIM", &["claim 0", "claim 100000000", "claim 100000000", "claim -1", "claim x"]),
    ("PRODUCER", &["p", "p", "q", ""]),
    ("MESSAGE", &["idmp PRODUCER ELEMENT", "idmp PRODUCER ELEMENT", "idmpauto PRODUCER"]),
    ("LIMIT", &["idmp-duration 9000", "idmp-duration 0", "idmp-maxsize 2", "idmp-maxsize INTEGER"]),
    ("COUNTER", &["n", "n", "n", "n", "a", "h"]),
    ("SCORED", &["z", "z", "z2", "s", "none", "h"]),
    ("POINT", &["12 36", "16 36", "14 40", "13.5 37", "15.2 38.1", "12 39", "17 41", "14 91"]),
    ("POLYGON", &["bypolygon 3 POINT POINT POINT", "bypolygon 5 POINT POINT POINT POINT POINT"]),
    ("FILTER", &[
        "name none", "not-db 1", "not-db x", "db 7", "flags O", "flags q", "not-flags Z", "capa x", "idle 0",
        "idle 9000", "maxage -1", "lib-name none", "ip 10.0.0.1", "type primary", "not-type x",
        "not-id 1 2", "skipme VALUE", "not-idle 1", "not-name none",
    ]),
];

const VOCABULARY: Vocabulary = Vocabulary { choices: CHOICES, ..Vocabulary::EMPTY };

pub(super) const OF_VALKEY: Family = Family {
    name: "Valkey 9",
    filling: &[
        "set a hello",
        "hset h a 1 b 2 *800 ELEMENT VALUE",
        "geoadd g 13 38 a 15 37 b 14 38.5 c 13.1 36.4 d 16 39.9 e 14.2 37.1 f",
    ],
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
        "bitcount STRING INDEX",
        "geosearch g POLYGON asc |withdist |count 2",
        "geosearch g POLYGON desc withdist |fromlonlat 1 1 |byradius 1 m",
        "geosearch g bypolygon INTEGER POINT POINT POINT asc",
        "geosearchstore found g POLYGON |count 1",
        "client capa |redirect |other",
        "client list id 4000000000 FILTER |FILTER",
        "client kill id 4000000000 4000000001 FILTER |FILTER",
        "commandlog len large-reply |VALUE",
        "commandlog get INTEGER large-request",
        "commandlog reset VALUE",
    ],
    contents: &[
        "mget a b",
        "pexpiretime a",
        "pexpiretime b",
        "hmget h a b fields",
        "zrange found 0 -1 withscores",
        "dbsize",
    ],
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

pub(super) const NUMBERS_OF_REDIS: Family = Family {
    name: "numbers of Redis 8",
    filling: &[
        "mset a hello b VALUE n 3",
        "hset h a 1",
        "setrange long 9000 x",
        "zadd z 5 a inf b *300 INDEX ELEMENT",
        "zadd z2 0 a *300 INDEX ELEMENT",
        "sadd s b *300 ELEMENT",
    ],
    commands: &[
        "increx COUNTER |byint INTEGER |lbound INTEGER |ubound INTEGER |saturate",
        "increx COUNTER byint INTEGER saturate |lbound INTEGER |ubound INTEGER",
        "increx COUNTER |LIFE |enx |ubound INTEGER |LIFE",
        "increx COUNTER |exat 1 |enx |persist",
        "increx real byfloat FLOAT |lbound FLOAT |ubound FLOAT |saturate |byint 1",
        "increx real byfloat FLOAT saturate lbound -7.5 ubound 100",
        "bitop diff bits STRING |STRING |long |none",
        "bitop diff1 bits STRING |STRING |long |none",
        "bitop andor bits STRING |STRING |long |none",
        "bitop one bits STRING |STRING |long |bits",
        "zunion 3 SCORED SCORED SCORED aggregate count withscores |weights 2 FLOAT 0.5",
        "zinter 2 SCORED SCORED aggregate count withscores |weights FLOAT -3",
        "mget n real bits",
    ],
    contents: &["mget n real bits", "pexpiretime n"],
    ..Family::EMPTY
};

/// The streams `x` and `j` are separate, because idempotent producers need IDs from the clock.
pub(super) const QUEUES_OF_REDIS: Family = Family {
    name: "queues of Redis 8",
    filling: &[
        "hset h a 1",
        "xgroup create x g 0 mkstream",
        "xgroup create x g2 0",
        "*3 xadd x 5-* a VALUE",
        "*3 xadd x 5-* a VALUE",
        "*9 xadd x 5-* *90 ELEMENT VALUE",
        "xreadgroup group g c count 5 streams x >",
        "xadd j idmp p first * a b",
    ],
    commands: &[
        "xnack STREAM GROUP MODE IDS |force |retrycount INTEGER",
        "xnack x g MODE ids 2 ID ID |force",
        "xnack x g fail |force |retrycount 1 |IDS",
        "xreadgroup group GROUP NAME CLAIM count 2 streams STREAM >",
        "xreadgroup group GROUP NAME CLAIM noack streams x x > >",
        "xreadgroup group g c CLAIM block 1 streams x 0",
        "xread CLAIM streams x 0",
        "xclaim x GROUP NAME 100000000 ID ID |justid",
        "xautoclaim x GROUP NAME 100000000 0 |count 1",
        "xpending x GROUP idle 100000000 - + 9",
        "xack x GROUP ID",
        "xdel x ID",
        "xgroup delconsumer x g NAME",
        "xadd j MESSAGE * NAME VALUE",
        "xadd j MESSAGE maxlen 1 * a 1 b 2",
        "xadd j MESSAGE * b 2 a 1",
        "xadd j MESSAGE MESSAGE * a 1",
        "xadd STREAM nomkstream MESSAGE ID a 1",
        "xcfgset j |LIMIT |LIMIT",
        "xlen j",
    ],
    contents: &["xpending x g", "xpending x g - + 99", "xpending x g2 - + 99", "xinfo stream j"],
    compared: &[
        ("xadd j", Compared::By(|_, [ours, redis]| is_alike_but_for_times(ours, redis))),
        ("xinfo stream j", Compared::By(|_, [ours, redis]| is_alike_but_for_times(ours, redis))),
        ("xreadgroup", Compared::By(|_, [ours, redis]| are_claims_alike(ours, redis))),
    ],
    ..Family::EMPTY
};

/// Compares two replies, except for IDs from the clock and for the nodes of Redis.
fn is_alike_but_for_times(ours: &Reply, redis: &Reply) -> bool {
    let is_recent_id = |it: &Reply| it.content.find('-') == Some(13) && it.content.starts_with('1');
    let is_node_count = |at: usize| at > 0 && redis.parts[at - 1].content.starts_with("radix-tree");
    let mut parts = ours.parts.iter().zip(&redis.parts).enumerate();
    is_recent_id(ours) && is_recent_id(redis)
        || (&ours.line, &ours.content) == (&redis.line, &redis.content)
            && parts
                .all(|(at, (ours, redis))| is_node_count(at) || is_alike_but_for_times(ours, redis))
}

/// Compares two replies to `XREADGROUP`, in which the third part of an entry is an idle time.
fn are_claims_alike(ours: &Reply, redis: &Reply) -> bool {
    let mut parts = ours.parts.iter().zip(&redis.parts).enumerate();
    (&ours.line, &ours.content) == (&redis.line, &redis.content)
        && parts.all(|(at, (ours, redis))| match ours.integer().zip(redis.integer()) {
            Some((ours, redis)) if at == 2 => ours.abs_diff(redis) < 1000 * TIME_SLACK_S,
            _ => are_claims_alike(ours, redis),
        })
}

/// Compares replies and notifications. Unlike other rounds, these have no commands of other families,
/// whose errors differ between the releases of Redis.
pub(super) fn assert_alike(
    family: &Family,
    addresses: [SocketAddr; 2],
    placement: Option<&Placement>,
) {
    // The notifications of a split command come from several shards, in no fixed order.
    let has_order = placement.is_none_or(|it| !it.is_spread);
    let mut listeners = has_order.then(|| Listeners::open(addresses));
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
        if let Err(difference) = comparison::play(&round, addresses, listeners.as_mut(), placement)
        {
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
