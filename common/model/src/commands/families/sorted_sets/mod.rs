//! Sorted set commands.

mod combine;
mod members;
mod pops;
mod ranges;
mod replies;

use crate::commands::category;
use crate::commands::spec::{BLOCKING, DENY_OOM, FAST, KeySpec, ONE_KEY, Spec, TWO_KEYS};

pub(super) use members::{AddOptions, score_of};
pub(super) use pops::demand;
pub(super) use ranges::store;

const KEYS_AND_TIMEOUT: &[KeySpec] = &[KeySpec::Range { first: 1, last: -2, step: 1 }];
const COUNTED: &[KeySpec] = &[KeySpec::Counted(1)];
const KEY_AND_COUNTED: &[KeySpec] = &[KeySpec::at(1), KeySpec::Counted(2)];

pub(crate) const COMMANDS: &[Spec] = &[
    Spec::write("zadd", -4, ONE_KEY, members::zadd).with(DENY_OOM | FAST).acl(category::SORTED_SET),
    Spec::write("zincrby", 4, ONE_KEY, members::zincrby)
        .with(DENY_OOM | FAST)
        .acl(category::SORTED_SET),
    Spec::write("zrem", -3, ONE_KEY, members::zrem).with(FAST).acl(category::SORTED_SET),
    Spec::read("zcard", 2, ONE_KEY, members::zcard).with(FAST).acl(category::SORTED_SET),
    Spec::read("zscore", 3, ONE_KEY, members::zscore).with(FAST).acl(category::SORTED_SET),
    Spec::read("zmscore", -3, ONE_KEY, members::zmscore).with(FAST).acl(category::SORTED_SET),
    Spec::read("zrank", -3, ONE_KEY, members::zrank).with(FAST).acl(category::SORTED_SET),
    Spec::read("zrevrank", -3, ONE_KEY, members::zrevrank).with(FAST).acl(category::SORTED_SET),
    Spec::read("zrandmember", -2, ONE_KEY, members::zrandmember).acl(category::SORTED_SET),
    Spec::read("zscan", -3, ONE_KEY, members::zscan).acl(category::SORTED_SET),
    Spec::read("zcount", 4, ONE_KEY, ranges::zcount).with(FAST).acl(category::SORTED_SET),
    Spec::read("zlexcount", 4, ONE_KEY, ranges::zlexcount).with(FAST).acl(category::SORTED_SET),
    Spec::read("zrange", -4, ONE_KEY, ranges::zrange).acl(category::SORTED_SET),
    Spec::read("zrevrange", -4, ONE_KEY, ranges::zrevrange).acl(category::SORTED_SET),
    Spec::read("zrangebyscore", -4, ONE_KEY, ranges::zrangebyscore).acl(category::SORTED_SET),
    Spec::read("zrevrangebyscore", -4, ONE_KEY, ranges::zrevrangebyscore).acl(category::SORTED_SET),
    Spec::read("zrangebylex", -4, ONE_KEY, ranges::zrangebylex).acl(category::SORTED_SET),
    Spec::read("zrevrangebylex", -4, ONE_KEY, ranges::zrevrangebylex).acl(category::SORTED_SET),
    Spec::write("zrangestore", -5, TWO_KEYS, ranges::zrangestore)
        .with(DENY_OOM)
        .acl(category::SORTED_SET),
    Spec::write("zremrangebyrank", 4, ONE_KEY, ranges::zremrangebyrank).acl(category::SORTED_SET),
    Spec::write("zremrangebyscore", 4, ONE_KEY, ranges::zremrangebyscore).acl(category::SORTED_SET),
    Spec::write("zremrangebylex", 4, ONE_KEY, ranges::zremrangebylex).acl(category::SORTED_SET),
    Spec::write("zpopmin", -2, ONE_KEY, pops::zpopmin).with(FAST).acl(category::SORTED_SET),
    Spec::write("zpopmax", -2, ONE_KEY, pops::zpopmax).with(FAST).acl(category::SORTED_SET),
    Spec::write("zmpop", -4, COUNTED, pops::zmpop).acl(category::SORTED_SET),
    Spec::write("bzpopmin", -3, KEYS_AND_TIMEOUT, pops::bzpopmin)
        .with(FAST | BLOCKING)
        .acl(category::SORTED_SET),
    Spec::write("bzpopmax", -3, KEYS_AND_TIMEOUT, pops::bzpopmax)
        .with(FAST | BLOCKING)
        .acl(category::SORTED_SET),
    Spec::write("bzmpop", -5, &[KeySpec::Counted(2)], pops::bzmpop)
        .with(BLOCKING)
        .acl(category::SORTED_SET),
    Spec::read("zunion", -3, COUNTED, combine::zunion).acl(category::SORTED_SET),
    Spec::read("zinter", -3, COUNTED, combine::zinter).acl(category::SORTED_SET),
    Spec::read("zdiff", -3, COUNTED, combine::zdiff).acl(category::SORTED_SET),
    Spec::read("zintercard", -3, COUNTED, combine::zintercard).acl(category::SORTED_SET),
    Spec::write("zunionstore", -4, KEY_AND_COUNTED, combine::zunionstore)
        .with(DENY_OOM)
        .acl(category::SORTED_SET),
    Spec::write("zinterstore", -4, KEY_AND_COUNTED, combine::zinterstore)
        .with(DENY_OOM)
        .acl(category::SORTED_SET),
    Spec::write("zdiffstore", -4, KEY_AND_COUNTED, combine::zdiffstore)
        .with(DENY_OOM)
        .acl(category::SORTED_SET),
];
