//! `COMMAND`, which tells clients what the table says. A connection answers it.

use super::draft::Reply;
use super::errors::SYNTAX_ERROR;
use super::keys::Keys;
use super::spec::{Access, BLOCKING, DENY_OOM, FAST, NO_AUTH, NO_SCRIPT, READ_ONLY, Rule, Spec};

/// Most names after `COMMAND INFO`. It is more than Redis has commands, and bounds the reply.
const MAX_NAMES: usize = 1024;

/// The reply to a `COMMAND` with these arguments, which [`check`](super::check) has accepted.
pub fn describe(arguments: &[&[u8]]) -> Reply {
    let Some((subcommand, rest)) = arguments.split_first() else { return describe(&[b"info"]) };
    match (&subcommand.to_ascii_lowercase()[..], rest.len()) {
        (b"count", _) => Reply::count(Spec::all().count()),
        (b"info", 0) => Reply::Array(Spec::all().map(info).collect()),
        (b"info", 1..=MAX_NAMES) => {
            Reply::Array(rest.iter().map(|name| named(name).map_or(Reply::Nil, info)).collect())
        }
        (b"info", _) => Reply::error(format!("ERR ask for at most {MAX_NAMES} commands at once")),
        (b"list", 0) => {
            let all = Spec::all().flat_map(|spec| [spec].into_iter().chain(spec.subcommands()));
            Reply::Array(all.map(|spec| Reply::bulk(spec.name)).collect())
        }
        (b"getkeys", _) => keys(rest, |_, key| key),
        (b"getkeysandflags", _) => keys(rest, |spec, key| Reply::Array(vec![key, key_flags(spec)])),
        // After an error, redis-cli shows its own hints. After an empty reply, it shows none.
        (b"docs", _) => Reply::fixed_error("ERR this store lacks COMMAND DOCS: use COMMAND INFO"),
        (b"help", _) => help("command"),
        _ => SYNTAX_ERROR,
    }
}

/// The reply to the subcommand `HELP` of the command with this name.
pub fn help(name: &str) -> Reply {
    let members = Spec::named(name.as_bytes()).into_iter().flat_map(Spec::subcommands);
    let names = members.map(|member| member.name[name.len() + 1..].to_ascii_uppercase());
    let lines = ["Subcommands are:".to_owned()].into_iter().chain(names);
    Reply::Array(lines.map(|line| Reply::Status(line.into())).collect())
}

/// The command with a name like `get` or `client|id`.
fn named(name: &[u8]) -> Option<&'static Spec> {
    let spec = Spec::of(name.split(|byte| *byte == b'|'))?;
    (!spec.is_internal() && spec.name.len() == name.len()).then_some(spec)
}

/// An entry of `COMMAND INFO`. It has no categories or tips.
fn info(spec: &Spec) -> Reply {
    let mut parts = vec![Reply::bulk(spec.name), Reply::Integer(spec.arity.into()), flags(spec)];
    let range = match spec.keys.first() {
        Some(&Keys::Range { first, last, step }) => [first.cast_signed(), last, step.cast_signed()],
        _ => [0; 3],
    };
    parts.extend(range.map(Reply::count));
    let keys = spec.keys.iter().map(|keys| key_specification(spec, *keys)).collect();
    parts.extend([Vec::new(), Vec::new(), keys].map(Reply::Set));
    parts.push(match Vec::from_iter(spec.subcommands().map(info)) {
        none if none.is_empty() => Reply::Set(none),
        members => Reply::Array(members),
    });
    Reply::Array(parts)
}

/// Redis's flags, in its order. Those about its states, such as `loading`, have no meaning here.
fn flags(spec: &Spec) -> Reply {
    let flags = [
        ("write", spec.access == Access::Write),
        ("readonly", is_read_only(spec)),
        ("denyoom", spec.has(DENY_OOM)),
        ("noscript", spec.has(NO_SCRIPT)),
        ("blocking", spec.has(BLOCKING)),
        ("fast", spec.has(FAST)),
        ("no_auth", spec.has(NO_AUTH)),
        ("no_mandatory_keys", spec.access == Access::Script && !spec.keys.is_empty()),
        ("movablekeys", spec.keys.iter().any(|keys| !matches!(keys, Keys::Range { .. }))),
    ];
    Reply::Set(flags.into_iter().filter(|flag| flag.1).map(|flag| Reply::status(flag.0)).collect())
}

fn is_read_only(spec: &Spec) -> bool {
    let reads_keys = spec.access == Access::Read && !spec.keys.is_empty();
    spec.has(READ_ONLY) || reads_keys && spec.verb.is_none()
}

/// The most that a command does to any of its keys, as Redis says it of a script.
fn key_flags(spec: &Spec) -> Reply {
    let flags: &[_] = match spec.access == Access::Read || spec.has(READ_ONLY) {
        true => &["RO", "access"],
        false => &["RW", "access", "update"],
    };
    Reply::Set(flags.iter().copied().map(Reply::status).collect())
}

fn key_specification(spec: &Spec, keys: Keys) -> Reply {
    let map = |pairs: Vec<(&str, Reply)>| {
        Reply::Map(pairs.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
    };
    let step = |kind, pairs| map(vec![("type", Reply::bulk(kind)), ("spec", map(pairs))]);
    let numbers = |kind, names: [&'static str; 3], numbers: [isize; 3]| {
        step(kind, names.into_iter().zip(numbers.map(Reply::count)).collect())
    };
    let index = |place: usize| step("index", vec![("index", Reply::count(place))]);
    let keyword = |word: &str, from: usize| {
        let word = Reply::bulk(word.to_ascii_uppercase());
        step("keyword", vec![("keyword", word), ("startfrom", Reply::count(from))])
    };
    let range = |range| numbers("range", ["lastkey", "keystep", "limit"], range);
    let (begin, find) = match keys {
        Keys::Range { first, last, step } => {
            let last = if last < 0 { last } else { last - first.cast_signed() };
            (index(first), range([last, step.cast_signed(), 0]))
        }
        Keys::Counted(at) => {
            (index(at), numbers("keynum", ["keynumidx", "firstkey", "keystep"], [0, 1, 1]))
        }
        Keys::After(word, from) => (keyword(word, from), range([0, 1, 0])),
        Keys::HalfAfter(word, from) => (keyword(word, from), range([-1, 1, 2])),
    };
    map(vec![("flags", key_flags(spec)), ("begin_search", begin), ("find_keys", find)])
}

/// An array with a part for each key in the words of a command.
fn keys(words: &[&[u8]], part: impl Fn(&Spec, Reply) -> Reply) -> Reply {
    let is_known = |spec: &&Spec| {
        !spec.is_internal() && (words.len() == 1 || !matches!(spec.rule, Rule::Family(_)))
    };
    Reply::fixed_error(match Spec::of(words.iter().copied()).filter(is_known) {
        None => "ERR Invalid command specified",
        Some(spec) if spec.keys.is_empty() => "ERR The command has no key arguments",
        Some(spec) if !spec.takes(words.len()) => {
            "ERR Invalid number of arguments specified for command"
        }
        Some(spec) => {
            let keys = spec.keys_of(words.iter().copied()).map(|key| part(spec, Reply::bulk(key)));
            let keys: Vec<_> = keys.collect();
            if !keys.is_empty() || spec.access == Access::Script {
                return Reply::Array(keys);
            }
            "ERR Invalid arguments specified for command"
        }
    })
}
