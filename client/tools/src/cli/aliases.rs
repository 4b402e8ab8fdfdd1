//! Translates command lines from release b67f1a9, which `client` accepts but no longer documents,
//! into the current syntax.
//!
//! - `cas KEY VALUE TOKEN`, or `cas TOKEN KEY VALUE` in the shell, becomes `cas KEY TOKEN VALUE`.
//! - The durations in `--timeout 2`, `--duration 0.2` and `--warmup .5s` mean `2s`, `200ms` and
//!   `500ms`.
//! - `--lbip` and `--lbport` are dropped if `--lb` is also given.
//! - `bench --json -` becomes `bench --json`. `bench --json FILE` prints the text report and writes
//!   the JSON to the file.
//! - In the shell, `?` becomes `help`, and `get -key` becomes `get -- -key`.
//!
//! A line is translated only if it is invalid in the current syntax, so the current meaning wins
//! when a line is ambiguous. For example, `cas n 5 17` stores 17 if the token is 5.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use base::input::command_line::CommandLine;
use clap::{CommandFactory, Parser};
use client_bench::v0::time;

use super::args::Arguments;
use super::shell::line::split_word;
use super::values;

/// Parses the command line in the current syntax, falling back to the old syntax.
pub(super) fn parse(words: &[OsString]) -> Result<Arguments, clap::Error> {
    Arguments::try_parse_from(words).or_else(|error| {
        // clap also reports `--help` and `--version` as errors.
        if !error.use_stderr() {
            return Err(error);
        }
        let (words, json_file) = translate_old_args(words);
        Ok(Arguments { json_file, ..Arguments::try_parse_from(words)? })
    })
}

/// Returns the arguments in the current syntax, and the file from `bench --json FILE`, if any.
fn translate_old_args(words: &[OsString]) -> (Vec<OsString>, Option<PathBuf>) {
    let with_values = options_with_values();
    let takes_value = |name: &str| with_values.iter().any(|known| known == name);
    let mut line = CommandLine::new(words, takes_value);
    let mut json_file = None;

    // `--json` used to take a file name, or `-` for standard output. Parse the line again under
    // that rule, and use the result if it yields such a value.
    if line.command() == Some("bench") {
        let old = CommandLine::new(words, |name| name == "json" || takes_value(name));
        let is_destination = |word: &&OsStr| {
            *word == "-" || word.as_encoded_bytes().first().is_some_and(|first| *first != b'-')
        };
        let destination = old.value("json").filter(is_destination).map(PathBuf::from);
        if let Some(destination) = destination.filter(|_| old.command() == Some("bench")) {
            line = old;
            line.remove("json");
            json_file = Some(destination);
        }
    }

    // The token used to come after the value.
    if line.command() == Some("cas")
        && let [_, value, token] = &mut line.operands()[..]
        && !is_token(value.as_encoded_bytes())
        && is_token(token.as_encoded_bytes())
    {
        std::mem::swap(*value, *token);
    }

    // `--lb` used to be accepted together with these options, and now conflicts with them.
    if line.value("lb").is_some() {
        line.remove("lbip");
        line.remove("lbport");
    }

    // Rewrite durations that only the old parser accepts.
    for option in ["timeout", "duration", "warmup"] {
        line.rewrite_values(option, |text| {
            let old = time(text).ok().filter(|_| values::duration(text).is_err())?;
            Some(format!("{}us", old.as_micros()))
        });
    }

    // `--json -` becomes the plain `--json` flag.
    let mut words = line.into_args();
    if json_file.take_if(|file| file.as_os_str() == "-").is_some() {
        words.insert(1, "--json".into());
    }
    (words, json_file)
}

/// Returns the long options, across all commands, that are followed by a value.
fn options_with_values() -> Vec<String> {
    let client = Arguments::command();
    let commands = client.get_subcommands().chain([&client]);
    let options = commands.flat_map(clap::Command::get_arguments);
    let options =
        options.filter(|it| it.get_action().takes_values() && !it.is_require_equals_set());
    options.filter_map(|option| option.get_long().map(str::to_owned)).collect()
}

/// Translates a shell line from the old syntax. Returns `None` if it needs no translation.
pub(super) fn shell_line(line: &[u8]) -> Option<Vec<u8>> {
    let (command, rest) = split_word(line);
    let is_dashed_key = |word: &[u8]| word.starts_with(b"-") && !word.starts_with(b"--");
    match command {
        b"?" => Some(b"help".to_vec()),
        b"cas" => {
            let (token, rest) = split_word(rest);
            let (key, value) = split_word(rest);
            let is_old = is_token(token) && !is_token(key) && !value.is_empty();
            is_old.then(|| [command, key, token, value].join(&b' '))
        }
        // `incr n -1` is invalid in both syntaxes.
        b"get" | b"gets" | b"delete" | b"incr" | b"decr" => {
            let words = || rest.split(|byte| *byte == b' ');
            let is_old = words().any(is_dashed_key) && !words().any(|it| it.starts_with(b"--"));
            is_old.then(|| [command, b"--", rest].join(&b' '))
        }
        _ => None,
    }
}

fn is_token(word: &[u8]) -> bool {
    std::str::from_utf8(word).is_ok_and(|text| text.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the parsed arguments in debug format, or the parse error.
    fn meaning(line: &str) -> Result<String, String> {
        let words: Vec<_> = ["client"].into_iter().chain(line.split(' ')).map(Into::into).collect();
        parse(&words).map(|parsed| format!("{parsed:?}")).map_err(|error| error.to_string())
    }

    #[test]
    fn old_syntax_parses_like_current_syntax() {
        for (old, new) in [
            ("cas k v 7", "cas k 7 v"),
            ("cas k - 7", "cas k 7 -"),
            ("cas k -5 7", "cas k 7 -5"),
            ("cas k 1.5 7", "cas k 7 1.5"),
            ("cas k 18446744073709551616 7", "cas k 7 18446744073709551616"),
            ("cas -- -k -v 7", "cas -- -k 7 -v"),
            ("--timeout 2 cas --flags 3 k v --exptime 0 7", "--timeout 2s cas k 7 v --flags 3"),
            ("get k --timeout=0.25", "get k --timeout 250ms"),
            ("get k --timeout .5s", "get k --timeout 500ms"),
            ("get k --timeout 2.m", "get k --timeout 2m"),
            ("bench --duration 0.2 --warmup 1", "bench --duration 200ms --warmup 1s"),
            ("bench --json - -c 3", "bench -c 3 --json"),
            ("bench --json=-", "bench --json"),
            ("--json bench --duration 1", "bench --duration 1s --json"),
            ("bench --json --duration 1", "bench --duration 1s --json"),
            ("bench --json -c 3 --duration 1", "bench -c 3 --duration 1s --json"),
            ("get k --lbip a --lb b:1 --lbport 2", "get k --lb b:1"),
            ("set --key k --value --lbip --lb b --lbip a", "set --key k --value --lbip --lb b"),
            ("lock l --timeout 2 -- x --timeout 2", "lock l --timeout 2s -- x --timeout 2"),
        ] {
            assert_eq!(meaning(old), Ok(meaning(new).unwrap()), "{old}");
        }
        assert!(meaning("bench --json out").unwrap().contains(r#"json_file: Some("out")"#));
    }

    #[test]
    fn ambiguous_line_uses_current_syntax() {
        assert!(meaning("cas k 5 17").unwrap().contains("token: 5,"));
        assert!(meaning("cas k 5 17 --timeout 2").unwrap().contains("token: 5,"));
        assert_eq!(shell_line(b"cas 5 17 v"), None);
        assert_eq!(shell_line(b"get --raw k"), None);
    }

    #[test]
    fn line_invalid_in_both_syntaxes_reports_actual_error() {
        for (line, fault) in [
            ("cas k v w", "'v' for '<TOKEN>'"),
            ("get --timeout 2", "<KEY>"),
            ("get k --timeout 0", "more than 0"),
            ("get k --timeout 1e3", "not a time"),
            ("lock l --ttl 5 -- x", "not a time"),
            ("get k --json=out", "--json"),
        ] {
            let error = meaning(line).unwrap_err();
            assert!(error.contains(fault), "{line}: {error}");
        }
    }

    #[test]
    fn shell_lines_are_translated() {
        for (old, new) in [
            ("cas 7 k two  words", "cas k 7 two  words"),
            ("cas 7 -k 8", "cas -k 7 8"),
            ("get a -k", "get -- a -k"),
            ("incr -k 2", "incr -- -k 2"),
            ("?", "help"),
        ] {
            assert_eq!(shell_line(old.as_bytes()), Some(new.into()), "{old}");
        }
    }
}
