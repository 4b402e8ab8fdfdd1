//! Builds the entries of `COMMAND DOCS`, which redis-cli uses for its help and hints.
//!
//! `docs.txt` has one line per command, listed under the name of its group:
//!
//! ```text
//! [list]
//! lmpop numkeys key... <LEFT|RIGHT> [COUNT count] -- Takes elements from ...
//! ```
//!
//! `[]` marks optional arguments, `<>` groups arguments, `|` separates alternatives, and `...`
//! marks repetition. A lowercase name is a placeholder for a value, and determines the value's
//! type.

use super::draft::Reply;
use super::spec::Spec;

/// Argument types and the placeholder names that have each type. All other placeholders are
/// strings.
const TYPES: [(&str, &str); 5] = [
    ("key", "destination key newkey other-key source"),
    ("pattern", "pattern"),
    ("unix-time", "unix-time-milliseconds unix-time-seconds"),
    ("double", "amount height latitude longitude radius score timeout weight width"),
    (
        "integer",
        "bit bits client-id count cursor db decrement increment index length milliseconds \
         min-idle-time numfields numids numkeys numlocal numreplicas offset other-db protover rank \
         seconds start stop",
    ),
];

/// A command's line in `docs.txt`.
struct Line {
    group: &'static str,
    syntax: &'static str,
    summary: &'static str,
}

impl Line {
    fn of(name: &str) -> Option<Line> {
        if let Some(family) = name.strip_suffix("|help") {
            return Some(Line { summary: "Lists the subcommands.", ..Line::of(family)? });
        }
        let mut group = "";
        for line in include_str!("docs.txt").lines() {
            if line.starts_with('[') {
                group = line.trim_matches(['[', ']']);
            } else if let Some(rest) = line.strip_prefix(name).filter(|it| it.starts_with(' ')) {
                let (syntax, summary) = rest.split_once(" -- ")?;
                return Some(Line { group, syntax, summary });
            }
        }
        None
    }
}

#[derive(Default)]
struct Argument {
    name: String,
    /// The argument's type, as Redis names it.
    kind: &'static str,
    /// The keyword that precedes the argument's value.
    token: Option<&'static str>,
    flags: Vec<&'static str>,
    /// The nested arguments of a `block` or `oneof`.
    parts: Vec<Argument>,
}

impl Argument {
    fn word(word: &'static str) -> Argument {
        let name = word.to_ascii_lowercase();
        if !word.starts_with(|first: char| first.is_ascii_lowercase()) {
            return Argument { name, kind: "pure-token", token: Some(word), ..Argument::default() };
        }
        let row = TYPES.iter().find(|(_, names)| names.split(' ').any(|it| it == word));
        Argument { name, kind: row.map_or("string", |row| row.0), ..Argument::default() }
    }

    /// Combines `parts` into a single argument of type `kind`.
    fn joined(kind: &'static str, mut parts: Vec<Argument>) -> Argument {
        match &parts[..] {
            [_] => parts.remove(0),
            // A keyword followed by a value, such as `COUNT count`, is one argument with a token.
            [keyword, value]
                if kind == "block" && keyword.kind == "pure-token" && value.token.is_none() =>
            {
                let token = keyword.token;
                Argument { token, ..parts.remove(1) }
            }
            _ => {
                let name = format!("{}-{kind}", parts[0].name);
                Argument { name, kind, parts, ..Argument::default() }
            }
        }
    }

    /// Describes the argument for `COMMAND DOCS`. `key_specs` yields the index of the key
    /// specification for each key argument.
    fn reply(&self, key_specs: &mut dyn Iterator<Item = usize>) -> Reply {
        let name = Reply::bulk(&self.name);
        let mut fields = vec![("name", name.clone()), ("type", Reply::bulk(self.kind))];
        if self.parts.is_empty() {
            fields.push(("display_text", name));
        }
        if self.kind == "key" {
            fields.extend(key_specs.next().map(|index| ("key_spec_index", Reply::count(index))));
        }
        fields.extend(self.token.map(|token| ("token", Reply::bulk(token))));
        if !self.flags.is_empty() {
            fields.push((
                "flags",
                Reply::Set(self.flags.iter().copied().map(Reply::status).collect()),
            ));
        }
        fields.extend(arguments_field(&self.parts, key_specs));
        Reply::from_fields(fields)
    }
}

/// Consumes arguments from `rest` up to the end of the current alternative or group.
fn take_sequence(rest: &mut &'static str) -> Vec<Argument> {
    let mut arguments = Vec::new();
    loop {
        *rest = rest.trim_start();
        let mut argument =
            match rest.find([' ', '|', '[', ']', '<', '>', '.']).unwrap_or(rest.len()) {
                0 if rest.starts_with(['[', '<']) => take_group(rest),
                0 => return arguments,
                length => {
                    let (word, after) = rest.split_at(length);
                    *rest = after;
                    Argument::word(word)
                }
            };
        if let Some(after) = rest.strip_prefix("...") {
            *rest = after;
            argument.flags.push("multiple");
            argument.flags.extend(argument.token.map(|_| "multiple_token"));
        }
        arguments.push(argument);
    }
}

/// Consumes a group in `[]` or `<>`, with all of its alternatives, from the front of `rest`.
fn take_group(rest: &mut &'static str) -> Argument {
    let is_optional = rest.starts_with('[');
    let mut choices = Vec::new();
    while let Some(after) = rest.strip_prefix(['[', '<', '|']) {
        *rest = after;
        choices.push(Argument::joined("block", take_sequence(rest)));
    }
    *rest =
        rest.strip_prefix(if is_optional { ']' } else { '>' }).expect("docs.txt is well-formed");
    let mut group = Argument::joined("oneof", choices);
    group.flags.extend(is_optional.then_some("optional"));
    group
}

/// Builds the `arguments` field of an entry, or returns `None` if there are no arguments.
fn arguments_field(
    arguments: &[Argument],
    key_specs: &mut dyn Iterator<Item = usize>,
) -> Option<(&'static str, Reply)> {
    let replies = arguments.iter().map(|argument| argument.reply(key_specs)).collect();
    (!arguments.is_empty()).then_some(("arguments", Reply::Array(replies)))
}

/// Returns a command's name and its `COMMAND DOCS` entry. `count_key_specs` returns the number of
/// key specifications that `COMMAND INFO` reports.
pub(super) fn entry(spec: &Spec, count_key_specs: fn(&Spec) -> usize) -> Option<(Reply, Reply)> {
    let Line { group, mut syntax, summary } = Line::of(spec.name)?;
    let mut fields = vec![("summary", Reply::bulk(summary)), ("group", Reply::bulk(group))];
    let last = count_key_specs(spec).saturating_sub(1);
    // Skip the second key specification of `SORT`, which describes its patterns.
    let step = if spec.name == "sort" { 2 } else { 1 };
    let mut key_specs = (0..last).step_by(step).chain(std::iter::repeat(last));
    fields.extend(arguments_field(&take_sequence(&mut syntax), &mut key_specs));
    let members: Vec<_> = spec.subcommands().filter_map(|it| entry(it, count_key_specs)).collect();
    if !members.is_empty() {
        fields.push(("subcommands", Reply::Map(members)));
    }
    Some((Reply::bulk(spec.name), Reply::from_fields(fields)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fewest_words(argument: &Argument) -> usize {
        let parts = argument.parts.iter().map(fewest_words);
        let values = match argument.kind {
            _ if argument.flags.contains(&"optional") => return 0,
            "pure-token" => 0,
            "oneof" => parts.min().unwrap(),
            "block" => parts.sum(),
            _ => 1,
        };
        values + usize::from(argument.token.is_some())
    }

    #[test]
    fn documented_syntax_matches_arity_of_every_command() {
        let mut unfit = Vec::new();
        for spec in Spec::all().flat_map(|spec| spec.subcommands().chain([spec])) {
            let name = spec.name;
            let mut line = Line::of(name).unwrap_or_else(|| panic!("add {name} to docs.txt"));
            let arguments = take_sequence(&mut line.syntax);
            assert!(line.syntax.is_empty() && line.summary.ends_with('.'), "{name}");
            let words = name.split('|').count() + arguments.iter().map(fewest_words).sum::<usize>();
            if words != spec.arity.unsigned_abs() as usize && spec.subcommands().next().is_none() {
                unfit.push(name);
            }
        }
        assert!(unfit.is_empty(), "{unfit:?}");
    }
}
