//! Parses the lines of `client shell`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use base::os::terminal::escaped;
use clap::Parser;
use protocol::resp::split_arguments;

use crate::cli::request::Request;

const EXTRA_HELP: &str = "\
quit  Exits the shell

Redis commands also work, quoted as in redis-cli: HSET user:7 name \"Ada Lovelace\"
SELECT N changes the database for all commands. MULTI and EXEC enclose a transaction.
To run the Redis version of a command listed above, type it in capitals: INCR visits
In a script, put `redis` before it: redis SET k v EX 60";

/// One line of shell input.
#[derive(Parser, Debug)]
#[command(no_binary_name = true, disable_help_flag = true, after_help = EXTRA_HELP)]
#[command(help_template = "{subcommands}{after-help}")]
pub(crate) struct Line {
    #[command(subcommand)]
    pub(crate) request: Request,
}

// Splitting a line of `client shell` into command-line arguments.
//
// Whitespace separates arguments, except that a value is the rest of the line, taken verbatim. The
// command's own options are recognized at either end of the value, unless `--` comes first:
//
// ```text
// store> set greeting hello "world"
// store> set greeting hello --exptime 60
// store> set -- usage client set k v --exptime 60
// ```

/// The options of the commands that store a value. Each takes one argument.
const VALUE_OPTIONS: [&[u8]; 3] = [b"--exptime", b"--flags", b"--file"];

fn is_blank(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t')
}

/// Splits off the first word.
pub(crate) fn split_word(line: &[u8]) -> (&[u8], &[u8]) {
    let at = line.iter().position(is_blank).unwrap_or(line.len());
    (&line[..at], line[at..].trim_ascii_start())
}

/// Splits off the last word.
fn split_last_word(line: &[u8]) -> (&[u8], &[u8]) {
    let at = line.iter().rposition(is_blank).map_or(0, |blank| blank + 1);
    (line[..at].trim_ascii_end(), &line[at..])
}

/// Returns the line with its command name in lower case.
pub(crate) fn with_lower_case_command(line: &[u8]) -> Vec<u8> {
    let (command, rest) = line.split_at(split_word(line).0.len());
    [&command.to_ascii_lowercase(), rest].concat()
}

/// Splits a trimmed line into arguments.
pub(crate) fn split_args(line: &[u8]) -> Vec<OsString> {
    let (command, rest) = split_word(line);
    let words = match command {
        b"set" | b"add" | b"replace" | b"append" | b"prepend" => split_args_with_value(rest, 1),
        b"cas" => split_args_with_value(rest, 2),
        _ => rest.split(is_blank).filter(|word| !word.is_empty()).collect(),
    };
    [command].into_iter().chain(words).map(|word| OsString::from_vec(word.to_vec())).collect()
}

/// Returns why a line must not run as the shell's own command, if it is written for `redis-cli` and
/// would have a different effect here. A `--` before the key marks the text as intentional.
pub(crate) fn ambiguity(typed: &[u8]) -> Option<&'static str> {
    let words = Vec::from_iter(typed.split(is_blank).filter(|word| !word.is_empty()));
    if is_literal(&words) {
        return None;
    }
    let args = split_args(&with_lower_case_command(typed));
    let args = Vec::from_iter(args.iter().map(|arg| arg.as_encoded_bytes()));
    // Leave out the shell's own options, which may follow those of Redis.
    let operands = args.iter().position(|arg| *arg == b"--").map_or(&[][..], |at| &args[at + 1..]);
    if is_redis_set(&[args.get(..1)?, operands].concat().join(&b' ')) {
        return Some(
            "the value is the rest of the line, so Redis's options would be stored as text. For \
             Redis's SET, begin the line with `redis`; to store the text, write -- before the key",
        );
    }
    args.into_iter().any(is_quoted).then_some(
        "these quotes would be part of the key or value. To quote as in redis-cli, begin the line \
         with `redis`; to keep the quotes, write -- before the key",
    )
}

/// Returns whether a command has `--` after its options and before its key.
fn is_literal(words: &[&[u8]]) -> bool {
    let mut rest = words.get(1..).unwrap_or_default();
    loop {
        rest = match rest {
            [b"--", ..] => return true,
            [option, _, rest @ ..] if VALUE_OPTIONS.contains(option) => rest,
            [[b'-', b'-', ..], rest @ ..] => rest,
            _ => return false,
        };
    }
}

/// Returns whether the line is a `set` that ends with Redis options.
pub(super) fn is_redis_set(line: &[u8]) -> bool {
    if !split_word(line).0.eq_ignore_ascii_case(b"set") {
        return false;
    }
    let plain = || line.split(is_blank).filter(|it| !it.is_empty()).map(<[u8]>::to_vec).collect();
    let words = split_arguments(line).unwrap_or_else(|_| plain());
    has_set_options(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

/// Returns whether a `set` command has Redis options after its value, as in `set k v NX`. Normally,
/// all arguments after the one-word value must be such options. An expiry option with a number is
/// also recognized after a longer value, as in `set k a b EX 60`. So is an option in capitals that
/// directly follows the first word of the value or ends the line, as in `set k v NX # comment`.
pub(crate) fn has_set_options(words: &[&[u8]]) -> bool {
    const FLAGS: &str = "nx xx get keepttl";
    const WITH_ARG: &str = "ex px exat pxat ifeq ifne ifdeq ifdne";
    let is_any = |word: &[u8], names: &str| {
        names.split(' ').any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
    };

    // Skip `set KEY VALUE`, then strip options from the end until none is left.
    let mut rest = words.get(3..).unwrap_or_default();
    let is_capital_option = |word: &&[u8]| {
        word.iter().all(u8::is_ascii_uppercase) && (is_any(word, FLAGS) || is_any(word, WITH_ARG))
    };
    if rest.first().into_iter().chain(rest.last()).any(is_capital_option) {
        return true;
    }
    loop {
        rest = match rest {
            [.., name, time]
                if is_any(name, "ex px exat pxat") && time.iter().all(u8::is_ascii_digit) =>
            {
                return true;
            }
            [before @ .., name, _] if is_any(name, WITH_ARG) => before,
            [before @ .., name] if is_any(name, FLAGS) => before,
            _ => return rest.is_empty() && words.len() > 3,
        };
    }
}

/// Returns whether `redis-cli` would treat the text as starting with a quote.
pub(crate) fn is_quoted(text: &[u8]) -> bool {
    matches!(text, [b'"' | b'\'', ..])
}

/// Splits the arguments of a command that takes `before_value` operands followed by a value.
fn split_args_with_value(mut rest: &[u8], before_value: usize) -> Vec<&[u8]> {
    let mut options = Vec::new();
    let mut operands = Vec::new();
    let mut is_literal = false;

    // Consume the leading options and operands, up to the start of the value.
    while !rest.is_empty() {
        let (word, after) = split_word(rest);
        let is_option = is_value_option(word) || operands.is_empty() && word.starts_with(b"--");
        if is_option && !is_literal {
            rest = after;
            is_literal = word == b"--";
            options.extend((!is_literal).then_some(word));

            // The option's argument is the next word, unless it was attached with `=`.
            if !is_literal && !word.contains(&b'=') && !rest.is_empty() {
                let (value, after) = split_word(rest);
                options.push(value);
                rest = after;
            }
        } else if operands.len() < before_value {
            operands.push(word);
            rest = after;
        } else {
            break;
        }
    }
    if !is_literal {
        rest = take_last_options(rest, &mut options);
    }
    operands.extend(Some(rest).filter(|value| !value.is_empty()));
    // Insert `--` so that operands beginning with a dash are not parsed as options.
    [options, vec![b"--"], operands].concat()
}

/// Moves the options at the end of `value` to `options`, and returns the rest.
fn take_last_options<'a>(mut value: &'a [u8], options: &mut Vec<&'a [u8]>) -> &'a [u8] {
    loop {
        let (before, last) = split_last_word(value);
        let (before_option, option) = split_last_word(before);
        if is_value_option(last) {
            options.push(last);
            value = before;
        } else if VALUE_OPTIONS.contains(&option) {
            options.extend([option, last]);
            value = before_option;
        } else {
            return value;
        }
    }
}

fn is_value_option(word: &[u8]) -> bool {
    word.split(|byte| *byte == b'=').next().is_some_and(|name| VALUE_OPTIONS.contains(&name))
}

/// Quotes `bytes` as a single argument that is safe to show on a terminal and that
/// [`split_arguments`] can parse back.
pub(super) fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let mut buffer = [0; 4];
            let encoded = character.encode_utf8(&mut buffer).as_bytes();
            let is_safe = match character {
                '\'' => true,
                '\0'..='\x7f' => false,
                _ => escaped(encoded).as_bytes() == encoded,
            };
            match is_safe {
                true => text.push(character),
                false => text.extend(encoded.escape_ascii().map(char::from)),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redis_set_options_are_distinguished_from_text() {
        for rest in ["v NX", "v xx get", "v PX 9 NX", "'a b' KEEPTTL", "v IFEQ old", "a b EX 60"] {
            assert!(is_redis_set(format!("SET k {rest}").as_bytes()), "{rest}");
        }
        for rest in ["nx", "ex 60", "what you get", "to get there", "'a NX'", "it's my ex wife"] {
            assert!(!is_redis_set(format!("set k {rest}").as_bytes()), "{rest}");
        }
    }

    #[test]
    fn line_for_redis_cli_is_ambiguous_unless_dashes_precede_the_key() {
        for line in [
            "SET lock mine NX",
            "set lock mine nx",
            "SET lock my name NX",
            "SET lock mine NX # once",
            "SET lock mine EX",
            "SET lock -- NX",
            "set lock mine ifdeq 0a1b",
            "set lock mine nx --exptime 60",
            "set k \"a b\"",
            "append k 'a'",
            "delete \"k\"",
        ] {
            assert!(ambiguity(line.as_bytes()).is_some(), "{line}");
        }
        for line in [
            "SET k v",
            "SET k NX",
            "set k what you get",
            "set k {\"a\": \"b\"}",
            "set -- lock mine NX",
            "set --flags 1 -- k 'a'",
            "get --raw -- \"k\"",
        ] {
            assert_eq!(ambiguity(line.as_bytes()), None, "{line}");
        }
    }

    #[test]
    fn options_are_recognized_except_inside_value() {
        for (line, wanted) in [
            ("set s v --exptime 60", "set|--exptime|60|--|s|v"),
            ("set s --exptime 60 v", "set|--exptime|60|--|s|v"),
            ("set --exptime 60 s v", "set|--exptime|60|--|s|v"),
            ("set s a  b --flags=7\t--exptime -1", "set|--exptime|-1|--flags=7|--|s|a  b"),
            ("set s --file photo.jpg", "set|--file|photo.jpg|--|s"),
            ("set s v --exptime", "set|--exptime|--|s|v"),
            ("cas s 7 v --flags 1", "cas|--flags|1|--|s|7|v"),
            ("set\ts\ta\tb", "set|--|s|a\tb"),
            ("set s ls --all # now", "set|--|s|ls --all # now"),
            ("set s a --exptime 60 b", "set|--|s|a --exptime 60 b"),
            ("set s -- a", "set|--|s|-- a"),
            ("set -- s v --exptime 60", "set|--|s|v --exptime 60"),
            ("set --flags 1 -- --s --file f", "set|--flags|1|--|--s|--file f"),
            ("get a\t b --raw", "get|a|b|--raw"),
        ] {
            assert_eq!(
                split_args(line.as_bytes()),
                wanted.split('|').collect::<Vec<_>>(),
                "{line}"
            );
        }
    }

    #[test]
    fn quotes_join_words_and_hold_escapes() {
        let line = br#" a  "b c" '' 'd\'\n' e"\x41\x4\"\n" "#;
        let wanted: [&[u8]; 5] = [b"a", b"b c", b"", br"d'\n", b"eAx4\"\n"];
        assert_eq!(split_arguments(line).unwrap(), wanted);
        for wrong in [r#"a "b"#, r#""a"b"#, r"'a\'", r#""a\"#] {
            assert!(split_arguments(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn quoted_output_is_terminal_safe_and_round_trips() {
        assert_eq!(
            quoted("ü's \x1b\u{9b}\u{202e}".as_bytes()),
            r#""ü's \x1b\xc2\x9b\xe2\x80\xae""#
        );
        let all: Vec<u8> = (0..=u8::MAX).collect();
        assert!(!quoted(&all).contains(char::is_control));
        assert_eq!(split_arguments(quoted(&all).as_bytes()).unwrap(), [all]);
    }
}
