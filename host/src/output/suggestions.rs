//! Makes suggested commands in messages ready to be typed.
//!
//! A message of any crate names a command in backquotes: "`store addsrv --name srv-1` brings it
//! back". The message knows neither how this program was called, nor the folder or load balancer
//! that it was given. [`typeable`] adds them to everything that is printed for people: "`store
//! addsrv --name srv-1 --dir '/srv/my data'` brings it back".

use std::path::Path;
use std::sync::OnceLock;

use base::input::without_passwords;
use clap::Command;

use crate::process::arguments;

static COMPLETION: OnceLock<Completion> = OnceLock::new();

static REPLACEMENT: OnceLock<Replacement> = OnceLock::new();

/// Gives the words that take the place of a command in backquotes, if that is the wrong advice here.
type Replacement = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// What suggestions are completed with.
struct Completion {
    /// Makes the definition of the command line.
    definition: fn() -> Command,
    /// The long options of this process, with their values, that a following command needs again.
    options: Vec<(&'static str, String)>,
}

/// Completes suggestions with `options` from now on. The `definition` of the command line tells which
/// command takes which.
pub fn init(definition: fn() -> Command, options: Vec<(&'static str, String)>) {
    // Set only once, by `main`.
    let _ = COMPLETION.set(Completion { definition, options });
}

/// Asks `replacement` about each suggestion from now on. Only the first call counts.
pub(crate) fn replace_by(replacement: Replacement) {
    let _ = REPLACEMENT.set(replacement);
}

fn replaced(text: &str) -> String {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('`')
        && let Some((command, after)) = after.split_once('`')
    {
        let instead = REPLACEMENT.get().and_then(|replacement| replacement(command));
        result.extend([before, &instead.unwrap_or_else(|| format!("`{command}`"))]);
        rest = after;
    }
    result + rest
}

/// Makes the commands in a text ready to be typed. A mere mention of a command stays as it is, as
/// in "it was not written by `store backup`". Without a file, that command could not be run.
pub fn typeable(text: &str) -> String {
    let text = replaced(text);
    let parts = text.split('`').enumerate().map(|(place, part)| match place % 2 {
        1 if part.starts_with("store ") => line(part),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

/// Completes a command line of `store` or `client`, such as `store status`, with everything that it
/// needs here.
pub fn line(command: &str) -> String {
    COMPLETION
        .get()
        .map_or_else(|| command.to_owned(), |completion| complete(command, completion, &program))
}

fn complete(command: &str, completion: &Completion, program: &dyn Fn(&str) -> String) -> String {
    let (name, rest) = command.split_once(' ').unwrap_or((command, ""));
    if name != "store" {
        return format!("{} {rest}", program(name));
    }
    let words = shlex::split(command).unwrap_or_default();
    if (completion.definition)().try_get_matches_from(&words).is_err() {
        return command.to_owned();
    }
    let mut line = format!("{} {rest}", program(name));
    let known = (completion.definition)();
    let known = known.find_subcommand(&words[1]);
    for (option, value) in &completion.options {
        let takes_it = known
            .is_some_and(|known| known.get_arguments().any(|arg| arg.get_long() == Some(*option)));
        if takes_it && !words.contains(&format!("--{option}")) {
            line.push_str(&format!(" --{option} {}", quoted(&without_passwords(value))));
        }
    }
    line
}

/// A word of a command line, quoted if a shell needs that.
pub fn quoted(word: &str) -> String {
    // Quoting fails only for NUL, which no argument or path can contain.
    shlex::try_quote(word).map_or_else(|_| word.to_owned(), Into::into)
}

/// This process's command line, ready to be typed again, but without a password.
pub(crate) fn own_command_line() -> String {
    let words = arguments::ALL.iter().zip(arguments::passwords(&arguments::ALL)).map(
        |(word, password_at)| match password_at
            .map(|at| String::from_utf8_lossy(&word.as_encoded_bytes()[..at]))
        {
            Some(before) => quoted(&format!("{before}PASSWORD")),
            None => quoted(&without_passwords(&word.to_string_lossy())),
        },
    );
    words.collect::<Vec<_>>().join(" ")
}

/// [`quoted`], for a path.
pub fn path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

/// How to call `store` or `client` from the shell in which this process was started.
fn program(name: &str) -> String {
    // Set by `cargo run`. No other usual way to start this program sets it.
    if std::env::var_os("CARGO").is_some() {
        let release = if cfg!(debug_assertions) { "" } else { " --release" };
        return match name {
            "store" => format!("cargo run{release} --"),
            other => format!("cargo run{release} --bin {other} --"),
        };
    }
    let Ok(this) = std::env::current_exe() else { return name.to_owned() };
    let program = this.with_file_name(name);
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let first = std::env::split_paths(&dirs).map(|dir| dir.join(name)).find(|file| file.exists());
    match first {
        Some(found) if same_file(&found, &program) => name.to_owned(),
        _ => path(&program),
    }
}

fn same_file(one: &Path, other: &Path) -> bool {
    match (one.canonicalize(), other.canonicalize()) {
        (Ok(one), Ok(other)) => one == other,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use clap::{Arg, ArgAction};

    use super::*;

    fn definition() -> Command {
        let [dir, lb, json] = ["dir", "lb", "json"].map(|name| Arg::new(name).long(name));
        let operand = Arg::new("operand").required(true);
        Command::new("store").subcommands([
            Command::new("up").arg(&dir),
            Command::new("status").args([&dir, &lb, &json.action(ArgAction::SetTrue)]),
            Command::new("stop").args([&dir, &operand]),
            Command::new("recover").arg(&operand),
            Command::new("backup").args([&dir, &operand]),
        ])
    }

    fn completed(command: &str) -> String {
        let options = vec![("dir", "my data/it's".to_owned()), ("lb", "a:1".to_owned())];
        let completion = Completion { definition, options };
        complete(command, &completion, &|name| format!("bin/{name}"))
    }

    #[test]
    fn each_command_gets_the_options_that_it_takes() {
        let dir = r#"--dir "my data/it's""#;
        for (command, wanted) in [
            ("store up", format!("bin/store up {dir}")),
            ("store status --json", format!("bin/store status --json {dir} --lb a:1")),
            ("store stop srv-1 --dir x", "bin/store stop srv-1 --dir x".to_owned()),
            ("store recover 'a b/srv-1'", "bin/store recover 'a b/srv-1'".to_owned()),
            ("client get a", "bin/client get a".to_owned()),
            // Only mentioned.
            ("store backup", "store backup".to_owned()),
        ] {
            assert_eq!(completed(command), wanted);
        }
    }

    #[test]
    fn only_commands_in_backquotes_are_changed() {
        let text = "store up: `lb-memory` of `srv-1` is not from `store restore`";
        assert_eq!(typeable(text), text);
        assert!(typeable("see `store status`.").ends_with(" status`."));
    }
}
