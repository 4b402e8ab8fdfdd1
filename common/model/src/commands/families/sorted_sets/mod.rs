//! Sorted set commands.

mod combine;
mod members;
mod pops;
mod ranges;
mod replies;

use crate::commands::spec::{BLOCKING, DENY_OOM, FAST, Keys, ONE_KEY, Spec, TWO_KEYS};

pub(super) use members::{AddOptions, score_of};
pub(super) use pops::demand;
pub(super) use ranges::store;

const KEYS_AND_TIMEOUT: &[Keys] = &[Keys::Range { first: 1, last: -2, step: 1 }];
const COUNTED: &[Keys] = &[Keys::Counted(1)];
const KEY_AND_COUNTED: &[Keys] = &[Keys::at(1), Keys::Counted(2)];

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("zadd", -4, ONE_KEY, members::zadd).with(DENY_OOM | FAST),
    Spec::write("zincrby", 4, ONE_KEY, members::zincrby).with(DENY_OOM | FAST),
    Spec::write("zrem", -3, ONE_KEY, members::zrem).with(FAST),
    Spec::read("zcard", 2, ONE_KEY, members::zcard).with(FAST),
    Spec::read("zscore", 3, ONE_KEY, members::zscore).with(FAST),
    Spec::read("zmscore", -3, ONE_KEY, members::zmscore).with(FAST),
    Spec::read("zrank", -3, ONE_KEY, members::zrank).with(FAST),
    Spec::read("zrevrank", -3, ONE_KEY, members::zrevrank).with(FAST),
    Spec::read("zrandmember", -2, ONE_KEY, members::zrandmember),
    Spec::read("zscan", -3, ONE_KEY, members::zscan),
    Spec::read("zcount", 4, ONE_KEY, ranges::zcount).with(FAST),
    Spec::read("zlexcount", 4, ONE_KEY, ranges::zlexcount).with(FAST),
    Spec::read("zrange", -4, ONE_KEY, ranges::zrange),
    Spec::read("zrevrange", -4, ONE_KEY, ranges::zrevrange),
    Spec::read("zrangebyscore", -4, ONE_KEY, ranges::zrangebyscore),
    Spec::read("zrevrangebyscore", -4, ONE_KEY, ranges::zrevrangebyscore),
    Spec::read("zrangebylex", -4, ONE_KEY, ranges::zrangebylex),
    Spec::read("zrevrangebylex", -4, ONE_KEY, ranges::zrevrangebylex),
    Spec::write("zrangestore", -5, TWO_KEYS, ranges::zrangestore).with(DENY_OOM),
    Spec::write("zremrangebyrank", 4, ONE_KEY, ranges::zremrangebyrank),
    Spec::write("zremrangebyscore", 4, ONE_KEY, ranges::zremrangebyscore),
    Spec::write("zremrangebylex", 4, ONE_KEY, ranges::zremrangebylex),
    Spec::write("zpopmin", -2, ONE_KEY, pops::zpopmin).with(FAST),
    Spec::write("zpopmax", -2, ONE_KEY, pops::zpopmax).with(FAST),
    Spec::write("zmpop", -4, COUNTED, pops::zmpop),
    Spec::write("bzpopmin", -3, KEYS_AND_TIMEOUT, pops::bzpopmin).with(FAST | BLOCKING),
    Spec::write("bzpopmax", -3, KEYS_AND_TIMEOUT, pops::bzpopmax).with(FAST | BLOCKING),
    Spec::write("bzmpop", -5, &[Keys::Counted(2)], pops::bzmpop).with(BLOCKING),
    Spec::read("zunion", -3, COUNTED, combine::zunion),
    Spec::read("zinter", -3, COUNTED, combine::zinter),
    Spec::read("zdiff", -3, COUNTED, combine::zdiff),
    Spec::read("zintercard", -3, COUNTED, combine::zintercard),
    Spec::write("zunionstore", -4, KEY_AND_COUNTED, combine::zunionstore).with(DENY_OOM),
    Spec::write("zinterstore", -4, KEY_AND_COUNTED, combine::zinterstore).with(DENY_OOM),
    Spec::write("zdiffstore", -4, KEY_AND_COUNTED, combine::zdiffstore).with(DENY_OOM),
];
