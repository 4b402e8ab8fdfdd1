//! Splits a command line into options and operands, so that a command can rewrite it before parsing
//! it.
//!
//! Arguments that are not modified are reproduced exactly.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

/// The arguments of a command line, including the program name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommandLine(Vec<Arg>);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Arg {
    /// `--name`, `--name value`, or `--name=value` if it is joined.
    Option { name: String, value: Option<OsString>, is_joined: bool },
    /// `--`. Only operands follow.
    EndOfOptions,
    /// Any other argument.
    Operand(OsString),
}

impl CommandLine {
    /// Splits `args` into options and operands. A long option consumes the next argument as its
    /// value if `takes_value` returns `true` for its name.
    pub fn new(args: &[OsString], takes_value: impl Fn(&str) -> bool) -> Self {
        let mut args = args.iter().cloned();
        let mut line = Vec::new();
        while let Some(arg) = args.next() {
            if arg == "--" {
                line.push(Arg::EndOfOptions);
                line.extend(args.by_ref().map(Arg::Operand));
                break;
            }
            line.push(match long_option(&arg) {
                Some((name, None)) if takes_value(&name) => {
                    Arg::Option { name, value: args.next(), is_joined: false }
                }
                Some((name, value)) => Arg::Option { name, value, is_joined: true },
                None => Arg::Operand(arg),
            });
        }
        CommandLine(line)
    }

    /// Returns the first operand after the program name.
    pub fn command(&self) -> Option<&str> {
        self.0.iter().skip(1).find_map(|arg| match arg {
            Arg::Operand(operand) => Some(operand.to_str()),
            Arg::Option { .. } | Arg::EndOfOptions => None,
        })?
    }

    /// Returns the operands that follow the command.
    pub fn operands(&mut self) -> Vec<&mut OsString> {
        let operands = self.0.iter_mut().filter_map(|arg| match arg {
            Arg::Operand(operand) => Some(operand),
            Arg::Option { .. } | Arg::EndOfOptions => None,
        });
        operands.skip(2).collect()
    }

    /// Returns the first value given for the option `wanted`.
    pub fn value(&self, wanted: &str) -> Option<&OsStr> {
        self.0.iter().find_map(|arg| match arg {
            Arg::Option { name, value, .. } if name == wanted => value.as_deref(),
            _ => None,
        })
    }

    /// Renames every occurrence of the option `old` to `new`.
    pub fn rename(&mut self, old: &str, new: &str) {
        for arg in &mut self.0 {
            match arg {
                Arg::Option { name, .. } if name == old => new.clone_into(name),
                _ => {}
            }
        }
    }

    /// Removes every occurrence of the option `unwanted`, along with its value.
    pub fn remove(&mut self, unwanted: &str) {
        self.0.retain(|arg| !matches!(arg, Arg::Option { name, .. } if name == unwanted));
    }

    /// Replaces each value of the option `wanted` for which `reword` returns a new value.
    pub fn rewrite_values(&mut self, wanted: &str, reword: impl Fn(&str) -> Option<String>) {
        for arg in &mut self.0 {
            if let Arg::Option { name, value: Some(value), .. } = arg
                && name == wanted
                && let Some(new) = value.to_str().and_then(&reword)
            {
                *value = new.into();
            }
        }
    }

    /// Converts the command line back into a list of arguments for the parser.
    pub fn into_args(self) -> Vec<OsString> {
        let mut args = Vec::new();
        for arg in self.0 {
            match arg {
                Arg::Option { name, value: Some(value), is_joined: true } => {
                    let mut arg = OsString::from(format!("--{name}="));
                    arg.push(value);
                    args.push(arg);
                }
                Arg::Option { name, value, .. } => {
                    args.push(format!("--{name}").into());
                    args.extend(value);
                }
                Arg::EndOfOptions => args.push("--".into()),
                Arg::Operand(operand) => args.push(operand),
            }
        }
        args
    }
}

/// Splits `--name` or `--name=value`.
fn long_option(arg: &OsStr) -> Option<(String, Option<OsString>)> {
    let mut parts = arg.as_bytes().strip_prefix(b"--")?.splitn(2, |byte| *byte == b'=');
    let name = std::str::from_utf8(parts.next()?).ok()?;
    Some((name.to_owned(), parts.next().map(|value| OsStr::from_bytes(value).to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &[u8]) -> Vec<OsString> {
        line.split(|byte| *byte == b' ').map(|word| OsStr::from_bytes(word).to_owned()).collect()
    }

    fn read(line: &[u8]) -> CommandLine {
        CommandLine::new(&words(line), |name| name != "flag")
    }

    #[test]
    fn unmodified_arguments_round_trip() {
        let line = b"x --a 1 go --b=\xff=2 --flag --c= -d \xfe --\xff --a --b -- --a -- 3";
        assert_eq!(read(line).into_args(), words(line));
        assert_eq!(read(b"x --a").into_args(), words(b"x --a"));
    }

    #[test]
    fn values_and_operands_are_never_taken_for_options() {
        let mut line = read(b"x --a go --flag run --b --a one --a=2 -- --a");
        assert_eq!(line.command(), Some("run"));
        assert_eq!(line.operands(), ["one", "--a"]);
        line.rewrite_values("a", |value| (value == "2").then(|| "2s".to_owned()));
        line.rename("a", "c");
        line.remove("b");
        assert_eq!(line.into_args(), words(b"x --c go --flag run one --c=2s -- --a"));
    }
}
