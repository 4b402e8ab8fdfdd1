//! The known differences from Redis. docs/redis.md has them for users.

use std::net::SocketAddr;

use super::comparison::Pair;
use super::generator::words;

struct Difference {
    reason: &'static str,
    /// A command that shows it.
    example: &'static str,
    /// Our reply has this text.
    ours: &'static str,
    /// That of Redis has this one.
    redis: &'static str,
}

/// Both sides refuse, in other words. Random commands run into these.
const OTHER_TEXTS: &[Difference] = &[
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
        example: "script nothing",
        ours: "'. This store lacks it",
        redis: "-ERR unknown subcommand '",
    },
    Difference {
        reason: "the limit of a value has another name",
        example: "setrange a 9223372036854775807 x",
        ours: "-ERR string exceeds maximum allowed size (max-item-size",
        redis: "-ERR string exceeds maximum allowed size (proto-max-bulk-len)",
    },
];

/// The outcomes differ. Random commands avoid these.
const OTHER_OUTCOMES: &[Difference] = &[
    Difference {
        reason: "there are only strings and hashes",
        example: "llen a",
        ours: "(this store lacks the command)",
        redis: ":0",
    },
    Difference {
        reason: "an item has 1 MiB by default",
        example: "setrange large 2000000 x",
        ours: "-ERR string exceeds maximum allowed size",
        redis: ":2000001",
    },
    Difference {
        reason: "floats are decimal; Redis takes whatever C's strtold does",
        example: "incrbyfloat float 0x10",
        ours: "-ERR value is not a valid float",
        redis: "16",
    },
    Difference {
        reason: "IFEQ and DELIFEQ are from Valkey",
        example: "set a 1 ifeq 2",
        ours: "$-1",
        redis: "-ERR syntax error",
    },
    Difference {
        reason: "the only streams are those of changes",
        example: "xread streams orders 0",
        ours: "name one as changes:PREFIX",
        redis: "*-1",
    },
    Difference {
        reason: "the stream of any prefix exists",
        example: "xinfo stream changes:a",
        ours: "last-generated-id",
        redis: "-ERR no such key",
    },
    Difference {
        reason: "settings are changed with `store config set`",
        example: "config set maxmemory 0",
        ours: "-ERR unknown subcommand 'set'",
        redis: "+OK",
    },
];

impl Difference {
    fn explains(&self, ours: &str, redis: &str) -> bool {
        ours != redis && ours.contains(self.ours) && redis.contains(self.redis)
    }
}

/// Whether two replies differ in a known way, which leaves both sides in the same state.
pub(super) fn is_listed(ours: &str, redis: &str) -> bool {
    let are_errors = ours.starts_with('-') && redis.starts_with('-');
    are_errors && OTHER_TEXTS.iter().any(|known| known.explains(ours, redis))
}

/// A difference that is gone must leave the list, and the docs.
pub(super) fn assert_all_exist(ours: SocketAddr, redis: SocketAddr) {
    let mut pair = Pair::open(ours, redis, "2");
    for known in OTHER_TEXTS.iter().chain(OTHER_OUTCOMES) {
        let [ours, redis] = pair.ask(&words(known.example));
        assert!(known.explains(&ours, &redis), "{}: {ours:?}, {redis:?}", known.reason);
    }
}
