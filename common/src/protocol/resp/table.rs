//! The commands that a connection handles itself, and `COMMAND`, which tells of all commands.

use model::commands::{self, Access, SYNTAX_ERROR, Spec, wrong_arity};
use model::transaction::Reply;

use super::parse::Command;

/// Most names after `COMMAND INFO`. It is more than Redis has commands, and bounds the reply.
const MAX_NAMES: usize = 1024;

/// What a connection does with a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verb {
    /// A server runs it.
    Data,
    Auth,
    Client,
    Command,
    Discard,
    Echo,
    Exec,
    Hello,
    Multi,
    Ping,
    Quit,
    Reset,
    Select,
    Unwatch,
    Watch,
}

/// A name with the number of its words, as [`Spec::arity`].
type Syntax = (&'static str, i32);

const TABLE: [(Syntax, Verb); 14] = [
    (("auth", -2), Verb::Auth),
    (("client", -2), Verb::Client),
    (("command", -1), Verb::Command),
    (("discard", 1), Verb::Discard),
    (("echo", 2), Verb::Echo),
    (("exec", 1), Verb::Exec),
    (("hello", -1), Verb::Hello),
    (("multi", 1), Verb::Multi),
    (("ping", -1), Verb::Ping),
    (("quit", -1), Verb::Quit),
    (("reset", 1), Verb::Reset),
    (("select", 2), Verb::Select),
    (("unwatch", 1), Verb::Unwatch),
    (("watch", -2), Verb::Watch),
];

impl Verb {
    /// The verb of the command with this name, in any case.
    #[inline]
    pub(super) fn of(name: &[u8]) -> Verb {
        own(name).map_or(Verb::Data, |(_, verb)| verb)
    }

    /// Whether a client may send it before it has logged in.
    pub(super) fn needs_no_login(self) -> bool {
        matches!(self, Verb::Auth | Verb::Hello | Verb::Quit | Verb::Reset)
    }

    fn subcommands(self) -> &'static [Syntax] {
        match self {
            Verb::Client => &[
                ("getname", 2),
                ("help", 2),
                ("id", 2),
                ("info", 2),
                ("setinfo", 4),
                ("setname", 3),
            ],
            Verb::Command => &[
                ("count", 2),
                ("docs", -2),
                ("getkeys", -3),
                ("help", 2),
                ("info", -2),
                ("list", -2),
            ],
            _ => &[],
        }
    }

    /// The reply to its subcommand `HELP`.
    pub(super) fn help(self) -> Reply {
        let names = self.subcommands().iter().map(|(name, _)| name.to_ascii_uppercase());
        let lines = ["Subcommands are:".to_owned()].into_iter().chain(names);
        Reply::Array(lines.map(|line| Reply::Status(line.into())).collect())
    }
}

#[inline]
fn own(name: &[u8]) -> Option<(Syntax, Verb)> {
    TABLE.iter().find(|((own, _), _)| own.as_bytes().eq_ignore_ascii_case(name)).copied()
}

/// Whether clients can send a command of this name.
pub(super) fn has(name: &[u8]) -> bool {
    own(name).is_some() || public(name).is_some()
}

fn public(name: &[u8]) -> Option<&'static Spec> {
    Spec::named(name).filter(|spec| !spec.is_internal())
}

/// Checks the name of a command and the number of its words.
#[inline]
pub(super) fn check(command: Command<'_>) -> Result<Verb, Reply> {
    let Some(((name, arity), verb)) = own(command.name()) else {
        return commands::check(command.words()).map(|_| Verb::Data);
    };
    let count = command.words().len();
    if !fits(arity, count) {
        return Err(wrong_arity(name));
    }
    if let Some(second) = command.words().nth(1).filter(|_| !verb.subcommands().is_empty()) {
        let is_named = |(known, _): &&Syntax| known.as_bytes().eq_ignore_ascii_case(second);
        let Some((subcommand, arity)) = verb.subcommands().iter().find(is_named) else {
            let hint = format!(". Try {} HELP.", name.to_ascii_uppercase());
            return Err(quoting("ERR unknown subcommand ", second, &hint));
        };
        if !fits(*arity, count) {
            return Err(wrong_arity(&format!("{name}|{subcommand}")));
        }
    }
    Ok(verb)
}

fn fits(arity: i32, count: usize) -> bool {
    let wanted = arity.unsigned_abs() as usize;
    count == wanted || (arity < 0 && count > wanted)
}

/// An error with the start of a client's word in quotes.
pub(super) fn quoting(before: &str, word: &[u8], after: &str) -> Reply {
    let word = &word[..word.len().min(128)];
    Reply::error([before.as_bytes(), b"'", word, b"'", after.as_bytes()].concat())
}

/// The reply to a checked `COMMAND`.
pub(super) fn describe(arguments: &[&[u8]]) -> Reply {
    let Some((subcommand, rest)) = arguments.split_first() else { return describe(&[b"info"]) };
    match (&subcommand.to_ascii_lowercase()[..], rest.len()) {
        (b"count", _) => Reply::count(names().count()),
        (b"info", 0) => Reply::Array(names().map(|name| info(name.as_bytes())).collect()),
        (b"info", 1..=MAX_NAMES) => Reply::Array(rest.iter().map(|name| info(name)).collect()),
        (b"info", _) => Reply::error(format!("ERR ask for at most {MAX_NAMES} commands at once")),
        (b"list", 0) => Reply::Array(names().map(Reply::bulk).collect()),
        (b"list", _) => SYNTAX_ERROR,
        (b"getkeys", _) => keys(rest),
        // After an error, redis-cli shows its own hints. After an empty reply, it shows none.
        (b"docs", _) => Reply::fixed_error("ERR this store lacks COMMAND DOCS: use COMMAND INFO"),
        _ => Verb::Command.help(),
    }
}

fn names() -> impl Iterator<Item = &'static str> {
    let own = TABLE.iter().map(|((name, _), _)| *name);
    own.filter(|name| public(name.as_bytes()).is_none()).chain(Spec::all().map(|spec| spec.name))
}

fn info(name: &[u8]) -> Reply {
    if let Some(spec) = public(name) {
        return info_of_spec(spec);
    }
    let Some(((name, arity), verb)) = own(name) else { return Reply::Nil };
    let flags = [("noscript", true), ("no_auth", verb.needs_no_login())];
    let keys = if verb == Verb::Watch { [1, -1, 1] } else { [0; 3] };
    let subcommands = verb.subcommands().iter().map(|(subcommand, arity)| {
        entry((&format!("{name}|{subcommand}"), *arity), &flags, [0; 3], Vec::new())
    });
    entry((name, arity), &flags, keys, subcommands.collect())
}

fn info_of_spec(spec: &Spec) -> Reply {
    let flags = [
        ("write", spec.access == Access::Write),
        ("readonly", spec.access == Access::Read && !spec.keys.is_empty()),
        ("noscript", !spec.is_for_scripts()),
        ("movablekeys", spec.has_movable_keys()),
    ];
    let keys = spec.key_range();
    entry((spec.name, spec.arity), &flags, keys, spec.subcommands().map(info_of_spec).collect())
}

/// An entry of `COMMAND INFO`. It has no categories, tips or key specifications.
fn entry(
    (name, arity): (&str, i32),
    flags: &[(&'static str, bool)],
    keys: [isize; 3],
    subcommands: Vec<Reply>,
) -> Reply {
    let flags = flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| Reply::status(flag));
    let mut parts = vec![Reply::bulk(name), Reply::count(arity), Reply::Set(flags.collect())];
    parts.extend(keys.map(Reply::count));
    parts.extend([Vec::new(), Vec::new(), Vec::new(), subcommands].map(Reply::Set));
    Reply::Array(parts)
}

/// The reply to `COMMAND GETKEYS`.
fn keys(words: &[&[u8]]) -> Reply {
    let (arity, keys): (_, Vec<_>) = match (public(words[0]), own(words[0])) {
        (Some(spec), _) if !spec.keys.is_empty() => {
            (spec.arity, spec.keys_of(words.iter().copied()).map(Reply::bulk).collect())
        }
        (_, Some(((_, arity), Verb::Watch))) => {
            (arity, words[1..].iter().map(Reply::bulk).collect())
        }
        (None, None) => return Reply::fixed_error("ERR Invalid command specified"),
        _ => return Reply::fixed_error("ERR The command has no key arguments"),
    };
    match fits(arity, words.len()) {
        true => Reply::Array(keys),
        false => Reply::fixed_error("ERR Invalid number of arguments specified for command"),
    }
}
