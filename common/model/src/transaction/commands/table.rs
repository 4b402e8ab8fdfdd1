//! The table of commands, and the lookup of a name in it.

use super::spec::{
    ANY_KEY, Access, BLIND, COUNTED_KEYS, FULL_RIGHTS, INTERNAL, NO_SCRIPT, PlainRule, Rule,
    SET_OPTIONS, ScriptRule, Spec, WATCH,
};
use super::{counters, expiry, hashes, info, items, keys, scan, scripts, server, streams, strings};

/// The places of the first key and of the last, and the distance between two.
type Keys = (i32, i32, i32);

const NO_KEY: Keys = (0, 0, 0);
const ONE_KEY: Keys = (1, 1, 1);
const TWO_KEYS: Keys = (1, 2, 1);
const ALL_KEYS: Keys = (1, -1, 1);
const PAIRS: Keys = (1, -1, 2);

/// The most frequent commands come first: they get the slots that are tried first.
pub(super) static COMMANDS: &[Spec] = &[
    // Strings
    read("get", 2, ONE_KEY, strings::get),
    write("set", -3, ONE_KEY, strings::set).with(BLIND | SET_OPTIONS),
    write("setnx", 3, ONE_KEY, strings::msetnx),
    write("setex", 4, ONE_KEY, strings::setex).with(BLIND),
    write("psetex", 4, ONE_KEY, strings::psetex).with(BLIND),
    write("getset", 3, ONE_KEY, strings::getset),
    write("getdel", 2, ONE_KEY, strings::getdel),
    write("getex", -2, ONE_KEY, strings::getex),
    read("mget", -2, ALL_KEYS, strings::mget),
    write("mset", -3, PAIRS, strings::mset).with(BLIND),
    write("msetnx", -3, PAIRS, strings::msetnx),
    write("append", 3, ONE_KEY, strings::append),
    read("strlen", 2, ONE_KEY, strings::strlen),
    read("getrange", 4, ONE_KEY, strings::getrange),
    write("setrange", 4, ONE_KEY, strings::setrange),
    write("delifeq", 3, ONE_KEY, strings::delifeq),
    // Counters
    write("incr", 2, ONE_KEY, counters::incr),
    write("incrby", 3, ONE_KEY, counters::incrby),
    write("decr", 2, ONE_KEY, counters::decr),
    write("decrby", 3, ONE_KEY, counters::decrby),
    write("incrbyfloat", 3, ONE_KEY, counters::incrbyfloat),
    write("hincrby", 4, ONE_KEY, counters::hincrby),
    write("hincrbyfloat", 4, ONE_KEY, counters::hincrbyfloat),
    // Keys
    write("del", -2, ALL_KEYS, keys::del),
    write("unlink", -2, ALL_KEYS, keys::del),
    read("exists", -2, ALL_KEYS, keys::exists),
    read("touch", -2, ALL_KEYS, keys::touch),
    read("type", 2, ONE_KEY, keys::type_of),
    write("rename", 3, TWO_KEYS, keys::rename),
    write("renamenx", 3, TWO_KEYS, keys::renamenx),
    write("copy", -3, TWO_KEYS, keys::copy).with(ANY_KEY),
    write("flushdb", -1, NO_KEY, keys::flushdb).with(BLIND | FULL_RIGHTS),
    write("flushall", -1, NO_KEY, keys::flushall).with(BLIND | FULL_RIGHTS),
    read("scan", -2, NO_KEY, scan::scan).with(ANY_KEY),
    read("keys", 2, NO_KEY, scan::keys).with(ANY_KEY),
    // Expiry
    write("expire", -3, ONE_KEY, expiry::expire),
    write("pexpire", -3, ONE_KEY, expiry::pexpire),
    write("expireat", -3, ONE_KEY, expiry::expireat),
    write("pexpireat", -3, ONE_KEY, expiry::pexpireat),
    write("persist", 2, ONE_KEY, expiry::persist),
    read("ttl", 2, ONE_KEY, expiry::ttl),
    read("pttl", 2, ONE_KEY, expiry::pttl),
    read("expiretime", 2, ONE_KEY, expiry::expiretime),
    read("pexpiretime", 2, ONE_KEY, expiry::pexpiretime),
    // Hashes
    write("hset", -4, ONE_KEY, hashes::hset),
    write("hsetnx", 4, ONE_KEY, hashes::hsetnx),
    write("hmset", -4, ONE_KEY, hashes::hmset),
    write("hdel", -3, ONE_KEY, hashes::hdel),
    read("hget", 3, ONE_KEY, hashes::hget),
    read("hmget", -3, ONE_KEY, hashes::hmget),
    read("hgetall", 2, ONE_KEY, hashes::hgetall),
    read("hkeys", 2, ONE_KEY, hashes::hkeys),
    read("hvals", 2, ONE_KEY, hashes::hvals),
    read("hexists", 3, ONE_KEY, hashes::hexists),
    read("hlen", 2, ONE_KEY, hashes::hlen),
    read("hstrlen", 3, ONE_KEY, hashes::hstrlen),
    read("hscan", -3, ONE_KEY, scan::hscan),
    // Scripts
    script("eval", -3, scripts::eval).with(COUNTED_KEYS),
    script("evalsha", -3, scripts::evalsha).with(COUNTED_KEYS),
    script("eval_ro", -3, scripts::eval_ro).with(COUNTED_KEYS),
    script("evalsha_ro", -3, scripts::evalsha_ro).with(COUNTED_KEYS),
    family("script", SCRIPT),
    // The server
    read("ping", -1, NO_KEY, server::ping).with(BLIND),
    read("echo", 2, NO_KEY, server::echo).with(BLIND),
    read("select", 2, NO_KEY, server::select).with(ANY_KEY),
    read("time", 1, NO_KEY, server::time),
    read("dbsize", 1, NO_KEY, server::dbsize).with(ANY_KEY),
    read("role", 1, NO_KEY, server::role).with(NO_SCRIPT),
    read("wait", 3, NO_KEY, server::wait),
    read("waitaof", 4, NO_KEY, server::waitaof).with(NO_SCRIPT),
    read("info", -1, NO_KEY, info::info).with(ANY_KEY),
    family("config", CONFIG),
    // Watches
    read("xread", -4, NO_KEY, streams::not_alone).with(WATCH | NO_SCRIPT),
    family("xinfo", XINFO),
    read("changes.poll", -4, NO_KEY, streams::not_alone).with(WATCH | INTERNAL),
    read("changes.list", -2, NO_KEY, streams::not_alone).with(WATCH | INTERNAL),
    // Whole items
    read("item.get", 2, ONE_KEY, items::get).with(INTERNAL),
    write("item.put", 6, ONE_KEY, items::put).with(INTERNAL),
    read("item.watch", -2, ALL_KEYS, items::watch).with(INTERNAL),
    read("item.echo", 2, NO_KEY, items::echo).with(INTERNAL | BLIND),
];

const SCRIPT: &[Spec] = &[
    script("script|load", 3, scripts::load),
    read("script|exists", -3, NO_KEY, scripts::exists).with(NO_SCRIPT | ANY_KEY),
    write("script|flush", -2, NO_KEY, scripts::flush).with(NO_SCRIPT | BLIND | FULL_RIGHTS),
];

const XINFO: &[Spec] = &[read("xinfo|stream", 3, NO_KEY, streams::xinfo_stream).with(NO_SCRIPT)];

const CONFIG: &[Spec] = &[read("config|get", -3, NO_KEY, info::config_get).with(NO_SCRIPT)];

const fn line(name: &'static str, arity: i32, access: Access, keys: Keys, rule: Rule) -> Spec {
    let (first_key, last_key, key_step) = keys;
    Spec { name, arity, access, first_key, last_key, key_step, flags: 0, rule }
}

const fn read(name: &'static str, arity: i32, keys: Keys, rule: PlainRule) -> Spec {
    line(name, arity, Access::Read, keys, Rule::Plain(rule))
}

const fn write(name: &'static str, arity: i32, keys: Keys, rule: PlainRule) -> Spec {
    line(name, arity, Access::Write, keys, Rule::Plain(rule))
}

const fn script(name: &'static str, arity: i32, rule: ScriptRule) -> Spec {
    line(name, arity, Access::Script, NO_KEY, Rule::Script(rule)).with(NO_SCRIPT | ANY_KEY)
}

const fn family(name: &'static str, members: &'static [Spec]) -> Spec {
    line(name, -2, Access::Read, NO_KEY, Rule::Family(members))
}

impl Spec {
    const fn with(mut self, flags: u8) -> Spec {
        self.flags |= flags;
        self
    }
}

/// A name fits into one number, together with its length.
const MAX_NAME_BYTES: usize = size_of::<u128>() - 1;

/// A hash table with linear probing: the [`code`] of each name with its command.
static SLOTS: [Option<(u128, &Spec)>; 256] = {
    let mut slots = [None; 256];
    assert!(COMMANDS.len() < slots.len() / 2);
    let mut place = 0;
    while place < COMMANDS.len() {
        assert!(COMMANDS[place].name.len() <= MAX_NAME_BYTES);
        let code = code(COMMANDS[place].name.as_bytes());
        let mut slot = first_slot(code);
        while slots[slot as usize].is_some() {
            slot = slot.wrapping_add(1);
        }
        slots[slot as usize] = Some((code, &COMMANDS[place]));
        place += 1;
    }
    slots
};

/// The length of a name, then its bytes in lower case.
#[inline]
const fn code(mut name: &[u8]) -> u128 {
    let mut code = name.len() as u128;
    while let [first, rest @ ..] = name {
        (code, name) = (code << 8 | first.to_ascii_lowercase() as u128, rest);
    }
    code
}

/// Fibonacci hashing of the last eight bytes.
#[inline]
const fn first_slot(code: u128) -> u8 {
    ((code as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8
}

/// The command with this name, in any case. Each `GET` and `SET` comes here several times.
#[inline]
pub(super) fn find(name: &[u8]) -> Option<&'static Spec> {
    if name.len() > MAX_NAME_BYTES {
        return None;
    }
    let wanted = code(name);
    let mut slot = first_slot(wanted);
    loop {
        let (code, spec) = SLOTS[usize::from(slot)]?;
        if code == wanted {
            return Some(spec);
        }
        slot = slot.wrapping_add(1);
    }
}
