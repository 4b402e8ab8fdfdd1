//! Redis's labels of a command: its flags, its ACL categories and the flags of its keys. Only
//! `COMMAND` shows them. Those that decide something here come from the command's [`Spec`].

use super::keys::Keys;
use super::spec::{Access, BLOCKING, DENY_OOM, FAST, NO_AUTH, NO_SCRIPT, READ_ONLY, Rule, Spec};

/// The category of each title in the table of commands.
const TITLES: &[(&str, &str)] = &[
    ("strings", "@string"),
    ("numbers", "@string"),
    ("keys", "@keyspace"),
    ("expiry", "@keyspace"),
    ("hashes", "@hash"),
    ("lists", "@list"),
    ("sets", "@set"),
    ("sorted sets", "@sortedset"),
    ("geo", "@geo"),
    ("streams", "@stream"),
    ("bits", "@bitmap"),
    ("HyperLogLog", "@hyperloglog"),
    ("channels", "@pubsub"),
    ("transactions", "@transaction"),
    ("scripts", "@scripting"),
    ("the connection", "@connection"),
];

/// Commands with other categories than their title says.
const OTHER_CATEGORIES: &[(&str, &str)] = &[
    ("sort sort_ro", "@set @sortedset @list @dangerous"),
    ("flushall flushdb keys restore", "@keyspace @dangerous"),
    ("dbsize", "@keyspace"),
    ("wait waitaof", "@connection"),
    ("info", "@dangerous"),
    ("role", "@admin @dangerous"),
    ("memory pubsub|help", ""),
];

/// All categories, in Redis's order.
const CATEGORIES: &str = "@keyspace @read @write @set @sortedset @list @hash @string @bitmap \
    @hyperloglog @geo @stream @pubsub @admin @fast @slow @blocking @dangerous @connection \
    @transaction @scripting";

/// Commands, and the flags of their keys. Where these differ, `/` follows those of the first key.
const KEY_FLAGS: &[(&str, &str)] = &[
    ("msetnx setnx", "OW insert"),
    ("mset psetex restore setex", "OW update"),
    ("del delifeq unlink", "RM delete"),
    (
        "exists hexists hlen hstrlen llen memory object scard sismember strlen touch type watch \
         xlen zcard",
        "RO",
    ),
    ("xreadgroup", "RO access"),
    ("pfcount", "RW access"),
    (
        "blmpop blpop brpop bzmpop bzpopmax bzpopmin getdel lmpop lpop rpop spop zmpop zpopmax \
         zpopmin",
        "RW access delete",
    ),
    (
        "hdel lrem ltrim srem xautoclaim xdel xgroup|delconsumer xgroup|destroy xtrim zrem \
         zremrangebylex zremrangebyrank zremrangebyscore",
        "RW delete",
    ),
    (
        "append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd xgroup|create \
         xgroup|createconsumer",
        "RW insert",
    ),
    (
        "expire expireat geoadd hexpire hexpireat hmset hpersist hpexpire hpexpireat hset lset \
         persist pexpire pexpireat setrange xack xadd xclaim xgroup|setid xsetid zadd",
        "RW update",
    ),
    (
        "bitop geosearchstore sdiffstore sinterstore sunionstore zdiffstore zinterstore \
         zrangestore zunionstore",
        "OW update/RO access",
    ),
    ("copy georadius georadiusbymember sort", "RO access/OW update"),
    ("rename", "RW access delete/OW update"),
    ("renamenx", "RW access delete/OW insert"),
    ("blmove brpoplpush lmove rpoplpush smove", "RW access delete/RW insert"),
    ("pfmerge", "RW access insert/RO access"),
    ("spublish ssubscribe sunsubscribe", "not_key"),
];

/// The flags of a command, in Redis's order.
pub(super) fn flags(spec: &Spec) -> impl Iterator<Item = &'static str> {
    let runs_script = spec.access == Access::Script && !spec.keys.is_empty();
    let needs_no_data = needs_no_data(spec);
    let flags = [
        ("write", spec.access == Access::Write && !is_for_channels(spec) && !is_admin(spec)),
        ("readonly", is_read_only(spec)),
        ("denyoom", spec.has(DENY_OOM)),
        ("admin", is_admin(spec)),
        ("pubsub", is_for_channels(spec)),
        ("noscript", spec.has(NO_SCRIPT)),
        ("blocking", spec.has(BLOCKING)),
        ("loading", needs_no_data),
        ("stale", needs_no_data || runs_script || spec.name == "script|load"),
        ("skip_monitor", runs_script),
        ("fast", spec.has(FAST)),
        ("no_auth", spec.has(NO_AUTH)),
        ("no_mandatory_keys", runs_script),
        ("no_async_loading", spec.name == "sync"),
        ("no_multi", spec.name == "sync"),
        ("movablekeys", spec.keys.iter().any(|keys| !matches!(keys, Keys::Range { .. }))),
        (
            "allow_busy",
            spec.has(NO_AUTH) || is_among(spec, "discard multi replconf script|kill unwatch watch"),
        ),
    ];
    let has_flags = !is_container(spec);
    flags.into_iter().filter(move |flag| flag.1 && has_flags).map(|flag| flag.0)
}

/// The ACL categories of a command, in Redis's order.
pub(super) fn categories(spec: &Spec) -> impl Iterator<Item = &'static str> {
    let title = spec.title();
    let by_title = || TITLES.iter().find(|row| row.0 == title).map(|row| row.1);
    let own = look_up(spec, OTHER_CATEGORIES).or_else(by_title).filter(|_| !is_container(spec));
    let implied = flags(spec).map(|flag| match flag {
        "write" => "@write",
        "readonly" if spec.access != Access::Script => "@read",
        "admin" => "@admin @dangerous",
        "blocking" => "@blocking",
        _ => "",
    });
    let speed = if spec.has(FAST) { "@fast" } else { "@slow" };
    let all: Vec<_> = implied.chain(own).chain([speed]).flat_map(|it| it.split(' ')).collect();
    CATEGORIES.split(' ').filter(move |category| all.contains(category))
}

/// The most that a command does to its first key, and to the others.
pub(super) fn key_flags(spec: &Spec) -> [&'static str; 2] {
    let only_reads = spec.access == Access::Read || spec.has(READ_ONLY);
    let usual = if only_reads { "RO access" } else { "RW access update" };
    let flags = look_up(spec, KEY_FLAGS).unwrap_or(usual);
    flags.split_once('/').map_or([flags; 2], Into::into)
}

fn is_read_only(spec: &Spec) -> bool {
    let reads_keys = spec.access == Access::Read && !spec.keys.is_empty();
    spec.has(READ_ONLY) || reads_keys && spec.verb.is_none() && !is_for_channels(spec)
}

fn is_admin(spec: &Spec) -> bool {
    !is_help(spec)
        && is_among(
            spec,
            "client|kill client|list client|unblock config latency replconf slowlog sync",
        )
}

fn is_for_channels(spec: &Spec) -> bool {
    !is_help(spec) && spec.title() == "channels"
}

/// Whether Redis runs it while it loads its data, or has lost its master.
fn needs_no_data(spec: &Spec) -> bool {
    is_help(spec)
        || is_for_channels(spec)
        || is_among(spec, "config role time")
        || spec.verb.is_some() && !is_among(spec, "ping sync")
}

fn is_help(spec: &Spec) -> bool {
    spec.name.ends_with("|help")
}

/// Whether it is nothing without a subcommand.
fn is_container(spec: &Spec) -> bool {
    matches!(spec.rule, Rule::Family(_)) && spec.verb.is_none()
}

fn look_up(spec: &Spec, table: &[(&str, &'static str)]) -> Option<&'static str> {
    table.iter().find(|row| is_among(spec, row.0)).map(|row| row.1)
}

/// The name of a command also stands for its subcommands.
fn is_among(spec: &Spec, names: &str) -> bool {
    let first_word = spec.first_word();
    names.split(' ').any(|name| name == spec.name || name == first_word)
}
