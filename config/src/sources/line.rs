//! Splits a command line into options and operands before clap parses it, so that memcached's flags
//! can be replaced by options of `store`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::{Arg, Command};

use super::memcached_flags;

/// The arguments of one `store` command.
pub(super) struct Line<'a> {
    command: &'a Command,
    /// The names of the program and of the command.
    head: Vec<OsString>,
    pub(super) parts: Vec<Part>,
    /// `--` and the arguments after it.
    tail: Vec<OsString>,
}

/// An option or an operand.
pub(super) struct Part {
    pub(super) kind: Kind,
    pub(super) value: Option<OsString>,
    /// The arguments to pass to clap. They are the original ones, unless several short flags were
    /// combined in one argument.
    args: Vec<OsString>,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Kind {
    /// An option of the command, identified by its clap id.
    Known(String),
    /// An option that the command does not have, including its dashes.
    Unknown(String),
    Operand,
}

impl Part {
    /// Creates the option `--name`, or `--name=value` if it has a value.
    pub(super) fn new(name: &str, value: Option<&OsStr>) -> Part {
        let mut word = OsString::from(format!("--{name}"));
        word.extend(value.into_iter().flat_map(|value| [OsStr::new("="), value]));
        Part { kind: Kind::Known(name.into()), value: value.map(Into::into), args: vec![word] }
    }
}

impl<'a> Line<'a> {
    /// Splits `words`, whose second element is the name of `command`.
    pub(super) fn read(command: &'a Command, words: Vec<OsString>) -> Self {
        let mut words = words.into_iter();
        let head = words.by_ref().take(2).collect();
        let mut line = Line { command, head, parts: Vec::new(), tail: Vec::new() };
        while let Some(word) = words.next() {
            match word.as_bytes() {
                b"--" => line.tail = [word].into_iter().chain(words.by_ref()).collect(),
                [b'-', b'-', long @ ..] => {
                    let mut halves = long.splitn(2, |byte| *byte == b'=');
                    let flag = format!("--{}", halves.next().unwrap_or_default().escape_ascii());
                    line.push(flag, halves.next(), word.clone(), &mut words);
                }
                [b'-', letters @ ..] if !letters.is_empty() => line.push_short(letters, &mut words),
                _ => line.parts.push(Part { kind: Kind::Operand, value: None, args: vec![word] }),
            }
        }
        line
    }

    /// Splits a group of short flags such as `-dm64`. `letters` excludes the dash.
    fn push_short(&mut self, letters: &[u8], words: &mut impl Iterator<Item = OsString>) {
        let [letter, rest @ ..] = letters else { return };
        let flag = format!("-{}", letter.escape_ascii());
        let is_whole = self.takes_value(&flag) || rest.starts_with(b"=");
        if is_whole || (self.find(&flag).is_none() && !memcached_flags::is_known(&flag)) {
            let value = (!rest.is_empty()).then(|| rest.trim_prefix(b"="));
            let word = OsStr::from_bytes(&[b"-", letters].concat()).to_owned();
            return self.push(flag, value, word, words);
        }
        self.push(flag.clone(), None, flag.into(), words);
        self.push_short(rest, words);
    }

    /// Appends the option `flag`, which was typed as `word`. `joined` is a value within the same
    /// argument, as in `-m64`. Without one, an option that takes a value consumes it from `next`.
    fn push(
        &mut self,
        flag: String,
        joined: Option<&[u8]>,
        word: OsString,
        next: &mut impl Iterator<Item = OsString>,
    ) {
        let next = (joined.is_none() && self.takes_value(&flag)).then(|| next.next()).flatten();
        let value = joined.map(|value| OsStr::from_bytes(value).to_owned()).or(next.clone());
        let kind = match self.find(&flag) {
            Some(option) => Kind::Known(option.get_id().to_string()),
            None => Kind::Unknown(flag),
        };
        self.parts.push(Part { kind, value, args: [word].into_iter().chain(next).collect() });
    }

    fn find(&self, flag: &str) -> Option<&'a Arg> {
        self.command.get_arguments().find(|option| {
            option.get_long().is_some_and(|long| flag == format!("--{long}"))
                || option.get_short().is_some_and(|short| flag == format!("-{short}"))
        })
    }

    /// Returns whether `flag` consumes the next argument as its value.
    fn takes_value(&self, flag: &str) -> bool {
        match self.find(flag) {
            Some(option) => option.get_action().takes_values() && !option.is_require_equals_set(),
            None => memcached_flags::takes_value(flag),
        }
    }

    pub(super) fn command(&self) -> &'a Command {
        self.command
    }

    /// Returns the command's non-positional argument with the given id.
    pub(super) fn option(&self, name: &str) -> Option<&'a Arg> {
        let mut options = self.command.get_arguments();
        options.find(|option| option.get_id() == name && !option.is_positional())
    }

    pub(super) fn has_option(&self, name: &str) -> bool {
        self.parts.iter().any(|part| is_option(part, name))
    }

    pub(super) fn into_args(self) -> Vec<OsString> {
        let parts = self.parts.into_iter().flat_map(|part| part.args);
        self.head.into_iter().chain(parts).chain(self.tail).collect()
    }
}

fn is_option(part: &Part, name: &str) -> bool {
    matches!(&part.kind, Kind::Known(known) if known == name)
}
