//! Completes the commands that messages suggest, so that they can be run as shown.
//!
//! A message from any crate names a command in backticks: "`store addsrv --name srv-1` brings it
//! back". The message knows neither how this program was invoked, nor which data directory or load
//! balancer it was given. [`complete_commands`] adds these to all human-readable output: "`store
//! addsrv --name srv-1 --dir '/srv/my data'` brings it back".
//!
//! If several shards share a data directory, the right directory is not always the one that this
//! program was given. A message about one shard needs that shard's directory, which the caller
//! names with [`about_dir`]. A `store shards` command needs the directory that contains all shards.

use std::cell::RefCell;
use std::path::Path;
use std::sync::OnceLock;

use base::input::redact_urls;
use clap::Command;

use super::{CommandResult, Failure};
use crate::process::arguments;

static COMPLETION: OnceLock<Completion> = OnceLock::new();

static REPLACEMENT: OnceLock<Replacement> = OnceLock::new();

thread_local! {
    /// The data directory that the current messages are about, if [`about_dir`] has named one.
    static SUBJECT: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// A hook that returns the text to show instead of a suggested command, if that command is the
/// wrong advice on this host.
type Replacement = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// The context with which suggestions are completed.
struct Completion {
    /// Builds the clap definition of the command line.
    definition: fn() -> Command,
    /// The long options of this process, with their values, that a follow-up command must repeat.
    options: Vec<(&'static str, String)>,
    /// Returns whether a path is the data directory of a shard inside that of the first shard.
    is_nested_shard: fn(&Path) -> bool,
}

/// Sets the `options` that are added to suggestions. `definition` is used to find out which command
/// accepts which option, and `is_nested_shard` which directories lie inside a first shard's.
pub fn init(
    definition: fn() -> Command,
    options: Vec<(&'static str, String)>,
    is_nested_shard: fn(&Path) -> bool,
) {
    // This is called only once, by `main`.
    let _ = COMPLETION.set(Completion { definition, options, is_nested_shard });
}

/// Calls `work`, whose messages are about the cluster in the data directory `dir`. The commands that
/// those messages and a failure suggest then get that directory, instead of this process's options.
pub fn about_dir<T>(dir: &Path, work: impl FnOnce() -> CommandResult<T>) -> CommandResult<T> {
    let here = std::env::current_dir().unwrap_or_default();
    let shown = dir.strip_prefix(here).ok().filter(|it| !it.is_empty()).unwrap_or(dir);
    let outer = SUBJECT.replace(Some(shown.to_string_lossy().into_owned()));
    let result = work().map_err(|it| Failure { message: complete_commands(&it.message), ..it });
    SUBJECT.set(outer);
    result
}

/// Installs a hook that may replace each suggested command. Only the first call has an effect.
pub(crate) fn set_replacement_hook(replacement: Replacement) {
    let _ = REPLACEMENT.set(replacement);
}

/// Passes each backticked part of `text` to the `REPLACEMENT` hook, and substitutes its result.
fn apply_replacements(text: &str) -> String {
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

/// Completes the commands in `text` so that they can be run as shown. A mere mention that is not a
/// valid command line stays unchanged, as in "it was not written by `store backup`", which lacks a
/// file.
pub fn complete_commands(text: &str) -> String {
    let text = apply_replacements(text);
    // The parts with odd indexes are those between backticks.
    let parts = text.split('`').enumerate().map(|(index, part)| match index % 2 {
        1 if part.starts_with("store ") => complete_command_line(part),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

/// Completes a `store` or `client` command line, such as `store status`, with the program's path
/// and the options that it needs on this host.
pub fn complete_command_line(command: &str) -> String {
    COMPLETION.get().map_or_else(
        || command.to_owned(),
        |completion| complete(command, completion, &program_invocation),
    )
}

/// Replaces the first argument of `command` with the invocation that `program` returns for it. A
/// `store` command also gets those options of `completion` that it accepts and lacks, but stays
/// unchanged if it does not parse.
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
    let subject = SUBJECT.with_borrow(|dir| dir.clone().map(|dir| vec![("dir", dir)]));
    for (option, value) in subject.as_ref().unwrap_or(&completion.options) {
        let takes_it = known
            .is_some_and(|known| known.get_arguments().any(|arg| arg.get_long() == Some(*option)));
        let flag = format!("--{option}");
        let has_it = words.iter().any(|word| word.split('=').next() == Some(flag.as_str()));
        let value = match (words[1].as_str(), *option) {
            _ if has_it || !takes_it => continue,
            // `store shards form` takes its hosts as arguments, and refuses `--lb`.
            ("shards", "lb") if words.get(2).is_some_and(|it| it == "form") => continue,
            ("shards", "dir") if (completion.is_nested_shard)(Path::new(value)) => parent(value),
            _ => value,
        };
        line.push_str(&format!(" {flag} {}", quoted(&redact_urls(value))));
    }
    line
}

/// Returns the directory that contains `dir`.
fn parent(dir: &str) -> &str {
    Path::new(dir).parent().and_then(Path::to_str).filter(|it| !it.is_empty()).unwrap_or(".")
}

/// Quotes an argument for the shell, if necessary.
pub fn quoted(word: &str) -> String {
    // Quoting fails only for NUL, which no argument or path can contain.
    shlex::try_quote(word).map_or_else(|_| word.to_owned(), Into::into)
}

/// Returns this process's command line, quoted for the shell and with passwords removed.
pub(crate) fn own_command_line() -> String {
    let words = arguments::ORIGINAL_ARGS
        .iter()
        .zip(arguments::password_offsets(&arguments::ORIGINAL_ARGS))
        .map(|(word, password_at)| {
            match password_at.map(|at| String::from_utf8_lossy(&word.as_encoded_bytes()[..at])) {
                Some(before) => quoted(&format!("{before}PASSWORD")),
                None => quoted(&redact_urls(&word.to_string_lossy())),
            }
        });
    words.collect::<Vec<_>>().join(" ")
}

/// Like [`quoted`], but for a path.
pub fn quoted_path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

/// Returns the command that invokes `store` or `client` from the shell that started this process.
fn program_invocation(name: &str) -> String {
    // `cargo run` sets `CARGO`, and no other usual way of starting this program does.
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
        _ => quoted_path(&program),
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
            Command::new("shards").args([&dir, &lb, &operand]),
        ])
    }

    fn completed(command: &str) -> String {
        let options = vec![("dir", "my data/it's".to_owned()), ("lb", "a:1".to_owned())];
        let completion =
            Completion { definition, options, is_nested_shard: |it| it.ends_with("shard-2") };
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
            // A mere mention of a command is left unchanged.
            ("store backup", "store backup".to_owned()),
        ] {
            assert_eq!(completed(command), wanted);
        }
    }

    #[test]
    fn messages_about_a_shard_get_its_directory_except_for_commands_on_the_deployment() {
        let lines = about_dir(Path::new("top/shard-2"), || {
            Ok(["store status", "store shards form"].map(completed))
        });
        let expected = ["bin/store status --dir top/shard-2", "bin/store shards form --dir top"];
        assert_eq!(lines.unwrap(), expected);
        assert!(completed("store shards cancel").ends_with(r#""my data/it's" --lb a:1"#));
        assert!(completed("store shards form").ends_with(r#""my data/it's""#));
    }

    #[test]
    fn only_commands_in_backquotes_are_changed() {
        let text = "store up: `lb-memory` of `srv-1` is not from `store restore`";
        assert_eq!(complete_commands(text), text);
        assert!(complete_commands("see `store status`.").ends_with(" status`."));
    }
}
