//! Implements `COMMAND`, which describes the command table to clients. The connection handler
//! replies to it locally.
//!
//! Each row of the table is a [`Spec`]. Its *labels* are the flags, ACL categories and tips that
//! Redis reports. A *key specification* tells a client which arguments of a command are keys.

use std::collections::HashMap;
use std::sync::LazyLock;

use super::arguments::is_keyword;
use super::category;
use super::draft::{CommandResult, Reply};
use super::errors::SYNTAX_ERROR;
use super::spec::{Access, CommandFn, KeySpec, Spec};
use super::{docs, glob, labels};

/// The maximum number of names accepted by `COMMAND INFO` and `COMMAND DOCS`. This bounds the reply
/// size, and exceeds the number of commands in Redis.
const MAX_NAMES: usize = 1024;

/// The reply that describes all commands. It is cached because some client libraries request it on
/// every new connection.
static ALL_INFO: LazyLock<Reply> = LazyLock::new(|| Reply::Array(Spec::all().map(info).collect()));

/// The `COMMAND INFO` entries of all commands and subcommands by name. They are cached because
/// looking up labels is slow.
static INFO_BY_NAME: LazyLock<HashMap<&str, Reply>> =
    LazyLock::new(|| with_subcommands().map(|spec| (spec.name, info(spec))).collect());

/// Returns the reply to `COMMAND`. The arguments must already have passed [`check`](super::check).
pub fn describe(arguments: &[&[u8]]) -> Reply {
    let Some((subcommand, rest)) = arguments.split_first() else { return describe(&[b"info"]) };
    match (&subcommand.to_ascii_lowercase()[..], rest.len()) {
        (b"count", _) => Reply::count(Spec::all().count()),
        (b"info", 0) => ALL_INFO.clone(),
        (b"info", 1..=MAX_NAMES) => {
            let entry = |name| INFO_BY_NAME.get(named(name)?.name).cloned();
            Reply::Array(rest.iter().map(|name| entry(name).unwrap_or(Reply::Nil)).collect())
        }
        (b"docs", 0) => docs_reply(Spec::all()),
        (b"docs", 1..=MAX_NAMES) => docs_reply(rest.iter().filter_map(|name| named(name))),
        (b"info" | b"docs", _) => {
            Reply::error(format!("STORELIMIT ask for at most {MAX_NAMES} commands at once"))
        }
        (b"list", _) => list(rest).unwrap_or_else(|error| error),
        (b"getkeys", _) => keys(rest, |key, _| key),
        (b"getkeysandflags", _) => {
            keys(rest, |key, flags| Reply::Array(vec![key, set_of(flags.split(' '))]))
        }
        (b"help", _) => help("command"),
        _ => SYNTAX_ERROR,
    }
}

/// Returns the reply to the `HELP` subcommand of the command `name`.
pub fn help(name: &str) -> Reply {
    let members = Spec::named(name.as_bytes()).into_iter().flat_map(Spec::subcommands);
    let names = members.map(|member| member.name[name.len() + 1..].to_ascii_uppercase());
    let lines = ["Subcommands are:".to_owned()].into_iter().chain(names);
    Reply::Array(lines.map(|line| Reply::Status(line.into())).collect())
}

/// Returns the reply to `COMMAND DOCS`.
fn docs_reply(specs: impl Iterator<Item = &'static Spec>) -> Reply {
    static ENTRIES: LazyLock<HashMap<&str, (Reply, Reply)>> = LazyLock::new(|| {
        let entry = |spec| docs::entry(spec, |it| key_specifications(it).len());
        with_subcommands().filter_map(|spec| Some((spec.name, entry(spec)?))).collect()
    });
    Reply::Map(specs.filter_map(|spec| ENTRIES.get(spec.name).cloned()).collect())
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
fn list(options: &[&[u8]]) -> CommandResult {
    let names = |is_wanted: &dyn Fn(&Spec) -> bool| {
        let all = with_subcommands();
        Ok(Reply::Array(all.filter(|it| is_wanted(it)).map(|it| Reply::bulk(it.name)).collect()))
    };
    match options {
        [] => names(&|_| true),
        [option, ..] if !is_keyword(option, "filterby") => Err(SYNTAX_ERROR),
        [_, filter, _] if is_keyword(filter, "module") => names(&|_| false),
        [_, filter, category] if is_keyword(filter, "aclcat") => {
            Ok(Reply::Array(super::acl::commands_in(category).map(Reply::bulk).collect()))
        }
        [_, filter, pattern] if is_keyword(filter, "pattern") => {
            glob::check(pattern)?;
            let pattern = pattern.to_ascii_lowercase();
            names(&|spec| glob::matches(&pattern, spec.name.as_bytes()))
        }
        _ => Err(SYNTAX_ERROR),
    }
}

fn with_subcommands() -> impl Iterator<Item = &'static Spec> {
    Spec::all().flat_map(|spec| [spec].into_iter().chain(spec.subcommands()))
}

/// Looks up a non-internal command by its full name, such as `get` or `client|id`.
fn named(name: &[u8]) -> Option<&'static Spec> {
    let spec = Spec::of(name.split(|byte| *byte == b'|'))?;
    (!spec.is_internal() && spec.name.len() == name.len()).then_some(spec)
}

/// Builds a command's entry for `COMMAND INFO`.
fn info(spec: &Spec) -> Reply {
    let flags = set_of(labels::flags(spec));
    let mut parts = vec![Reply::bulk(spec.name), Reply::Integer(spec.arity.into()), flags];
    let range = match spec.keys.first() {
        Some(&KeySpec::Range { first, last, step }) => {
            [first.cast_signed(), last, step.cast_signed()]
        }
        _ => [0; 3],
    };
    parts.extend(range.map(Reply::count));
    parts.push(set_of(category::names(labels::categories(spec))));
    let tips = labels::tips(spec).map(Reply::bulk).collect();
    parts.extend([tips, key_specifications(spec)].map(Reply::Set));
    parts.push(Reply::Array(spec.subcommands().map(info).collect()));
    Reply::Array(parts)
}

fn set_of(labels: impl Iterator<Item = &'static str>) -> Reply {
    Reply::Set(labels.map(Reply::status).collect())
}

/// Builds a command's key specifications. A key range is split in two if its first key has
/// different flags from the rest.
fn key_specifications(spec: &Spec) -> Vec<Reply> {
    let flags = labels::key_flags(spec);
    let keys = match *spec.keys {
        // The keys of `BY`, `GET` and `STORE` have no positions that a key specification could
        // express.
        [first, ref stored @ ..] if matches!(spec.name, "sort" | "sort_ro") => {
            let others = flags[..=stored.len()].iter().map(|flags| key_specification(None, flags));
            return [key_specification(Some(first), flags[0])].into_iter().chain(others).collect();
        }
        // A client that searches for the keyword must skip the group and consumer names after
        // `GROUP`.
        [KeySpec::HalfAfter(keyword, _)] if spec.name == "xreadgroup" => {
            &[KeySpec::HalfAfter(keyword, 4)][..]
        }
        [KeySpec::Range { first, last, step }] if flags[0] != flags[1] => {
            &[KeySpec::at(first), KeySpec::Range { first: first + step, last, step }]
        }
        _ => spec.keys,
    };
    keys.iter()
        .enumerate()
        .map(|(at, keys)| key_specification(Some(*keys), flags[at.min(1)]))
        .collect()
}

/// Builds one key specification: `begin_search` says where the keys start, and `find_keys` how to
/// step through them. `None` stands for keys whose positions are unknown.
fn key_specification(keys: Option<KeySpec>, flags: &'static str) -> Reply {
    let map = |pairs: Vec<(&str, Reply)>| Reply::from_fields(pairs);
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
        None => (step("unknown", Vec::new()), step("unknown", Vec::new())),
        Some(KeySpec::Range { first, last, step }) => {
            let last = if last < 0 { last } else { last - first.cast_signed() };
            (index(first), range([last, step.cast_signed(), 0]))
        }
        Some(KeySpec::Counted(at)) => {
            (index(at), numbers("keynum", ["keynumidx", "firstkey", "keystep"], [0, 1, 1]))
        }
        Some(KeySpec::CountedPairs(at)) => {
            (index(at), numbers("keynum", ["keynumidx", "firstkey", "keystep"], [0, 1, 2]))
        }
        Some(KeySpec::After(word, from)) => (keyword(word, from), range([0, 1, 0])),
        Some(KeySpec::HalfAfter(word, from)) => (keyword(word, from), range([-1, 1, 2])),
    };
    map(vec![("flags", set_of(flags.split(' '))), ("begin_search", begin), ("find_keys", find)])
}

/// Extracts the keys of the command in `args`, and returns an array with the result of `part` for
/// each key.
fn keys(args: &[&[u8]], part: impl Fn(Reply, &'static str) -> Reply) -> Reply {
    let is_known = |spec: &&Spec| {
        !spec.is_internal() && (args.len() == 1 || !matches!(spec.rule, CommandFn::Family(_)))
    };
    Reply::static_error(match Spec::of(args.iter().copied()).filter(is_known) {
        None => "ERR Invalid command specified",
        Some(spec) if spec.keys.is_empty() || labels::key_flags(spec)[0] == "not_key" => {
            "ERR The command has no key arguments"
        }
        Some(spec) if !spec.accepts_arg_count(args.len()) => {
            "ERR Invalid number of arguments specified for command"
        }
        Some(spec) => {
            let keys = used_keys(spec, args).into_iter().map(Reply::bulk).enumerate();
            let flags = labels::key_flags_for_args(spec, args);
            let keys: Vec<_> = keys.map(|(at, key)| part(key, flags[at.min(1)])).collect();
            if !keys.is_empty() || spec.access == Access::Script {
                return Reply::Array(keys);
            }
            "ERR Invalid arguments specified for command"
        }
    })
}

/// Returns the keys that a command actually uses. `SORT` uses only its last `STORE` destination,
/// although permissions are checked for all of them.
fn used_keys<'a>(spec: &Spec, args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    if spec.name != "sort" {
        return spec.keys_of(args.iter().copied()).collect();
    }
    let mut options = args.iter().copied().skip(2);
    let mut destination = None;
    while let Some(option) = options.next() {
        if is_keyword(option, "store") {
            destination = options.next().or(destination);
        } else if is_keyword(option, "by") || is_keyword(option, "get") {
            options.next();
        }
    }
    [args[1]].into_iter().chain(destination).collect()
}
