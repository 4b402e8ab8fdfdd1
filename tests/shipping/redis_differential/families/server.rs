//! Command templates for the connection, the server and scripts. Every round includes a few of
//! them.

use crate::redis_differential::family::{Difference, Family};
use crate::redis_differential::sides::words;
use crate::redis_differential::template::Vocabulary;

pub(crate) const FAMILY: Family = Family {
    name: "server",
    vocabulary: Vocabulary {
        keys: &["a", "b"],
        choices: &[
            ("NAME", &["a", "ab", "", "7"]),
            ("COUNT", &["0", "1", "1", "2", "-1"]),
            ("SHA", SHAS),
        ],
        computed: |filler, word| match word {
            "SCRIPT" => Some(filler.dice.pick(SCRIPTS).to_owned()),
            "LIBRARY" => Some(filler.dice.pick(LIBRARIES).to_owned()),
            _ => None,
        },
    },
    filling: &["set a 10"],
    commands: &[
        "select DB",
        "select DB",
        "ping |VALUE |VALUE",
        "echo VALUE",
        "flushdb |sync |async",
        "flushall |sync |async",
        "config get databases",
        "client setname NAME",
        "client getname",
        "client kill id 4000000000 |skipme |no",
        "client list type master",
        "client unblock 4000000000 |error",
        "nothing |VALUE",
        "script load SCRIPT",
        "script exists SHA |SHA",
        "script flush |async",
        "function load |replace LIBRARY",
        "function list libraryname NAME |withcode",
        "function delete NAME",
        "function flush |async",
        "function stats",
        "fcall NAME COUNT KEY |VALUE",
        "fcall_ro NAME COUNT KEY |VALUE",
        "eval SCRIPT COUNT KEY |VALUE",
        "eval_ro SCRIPT COUNT KEY |VALUE",
        "evalsha SHA COUNT KEY |VALUE",
        "evalsha_ro SHA COUNT KEY |VALUE",
    ],
    contents: &["get KEY"],
    other_texts: &[
        Difference {
            reason: "an unknown command may be one of Redis that this store lacks",
            example: "nothing a",
            ours: "(this store lacks the command)",
            redis: "-ERR unknown command '",
        },
        Difference {
            reason: "the same in a script",
            example: "eval return(redis.pcall('nothing')) 0",
            ours: "-ERR Unknown Redis command called from script: this store lacks",
            redis: "-ERR Unknown Redis command called from script",
        },
        Difference {
            reason: "there is no HELP to point to, so the error lists the subcommands",
            example: "module nothing",
            ours: "'. This store lacks it",
            redis: "-ERR unknown subcommand '",
        },
    ],
    other_outcomes: &[Difference {
        reason: "the sockets are chosen at the start",
        example: "config set protected-mode no",
        ours: "can't set immutable config",
        redis: "+OK",
    }],
    ..Family::EMPTY
};

const SCRIPTS: &[&str] = &[
    "return {KEYS, ARGV}",
    "redis.call('set', 'b', 'was here') return redis.pcall('incr', 'b')",
    "redis.call('select', 1) return redis.call('append', 'a', 'x')",
    "return {1.9, true, false, 'a', {ok = 'fine'}, {err = 'MY error'}, nil, 7}",
    "#!lua\nreturn redis.call('del', 'a')",
    "#!lua flags=wrong\nreturn 1",
    "#!perl\nreturn 1",
    "return (",
];

/// Each has one function, as Redis lists several in any order.
const LIBRARIES: &[&str] = &[
    "#!lua name=a\nredis.register_function('a', function() return redis.pcall('incr', 'b') end)",
    "#!LUA name='ab'\nredis.register_function{function_name='AB', description='both', \
     flags={'allow-oom', 'no-writes'}, callback=function(...) return {...} end}",
    "#!lua name=7\nredis.register_function('a', function() return 7 end)",
    "#!lua name=a\nreturn 1",
    "#!lua name=a\nreturn (",
    "#!lua name=a-b\n",
    "#!perl name=a\n",
    "#!lua\n",
];

/// Those of the first scripts.
const SHAS: &[&str] = &[
    "25798f6e367278f6dedc9713a90c526c253106f3",
    "FDA40075EB85C733DFA144682D3561756E45C8FE",
    "d28c56b76212bf07427a01e38bcacd41b0dfd369",
];

/// The first commands of a round. Without them, most calls of a script by its SHA-1 would fail.
pub(crate) fn opening() -> impl Iterator<Item = Vec<String>> {
    let loads = SCRIPTS[..SHAS.len()].iter().map(|it| ["script", "load", it].map(str::to_owned));
    let libraries = LIBRARIES[..2].iter().map(|it| ["function", "load", it].map(str::to_owned));
    let flushes = ["flushall", "script flush", "function flush"].map(words);
    flushes.into_iter().chain(loads.chain(libraries).map(Vec::from))
}
