//! The sources of a node's options: the command line, variables, and a configuration file.
//!
//! All three are derived from the definition of the command line. `--max-connections` is also
//! `STORE_MAX_CONNECTIONS`, and `max-connections` in the file. Their values become words of the
//! command line before it is parsed, so the commands see no difference. Only the
//! [origins](crate::options::Origin) are kept.
//!
//! | module | contents |
//! | --- | --- |
//! | `line` | which options a command line has |
//! | `config_file` | one source each |
//! | `value` | checks a value of either, so that its error names the source |
//! | `memcached_flags` | memcached's flags |
//! | `redis` | redis-server's flags, and its configuration file |

mod config_file;
mod line;
mod memcached_flags;
mod redis;
#[cfg(test)]
mod tests;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use clap::{Arg, ArgAction, Args, Command, CommandFactory, FromArgMatches, Parser};

use super::command_line::{Cli, help};
use super::{OF_ONE_NODE, Origin, Parsed, RawOptions};
use crate::output::{CommandResult, Failure, complain};
use crate::process::reexec;
use config_file::ConfigFile;
use line::Line;

pub use config_file::Table;

/// The commands that start nodes.
pub(super) const STARTING: [&str; 6] = ["up", "addlb", "addsrv", "run", "start", "restart"];

/// The options of those commands, but not of the nodes themselves.
const OF_THE_COMMAND: [&str; 11] = [
    "all",
    "config",
    "demo",
    "existing",
    "folder",
    "force",
    "help",
    "json",
    "key",
    "requirepass",
    "wait",
];

/// The options that `ip` stands for.
const ADDRESSES: [&str; 2] = ["cip", "sip"];

/// Whether variables and files can set this option.
pub(super) fn is_of_nodes(option: &Arg) -> bool {
    option.get_long().is_some_and(|long| !OF_THE_COMMAND.contains(&long)) && !option.is_hide_set()
}

/// Parses the command line, with the options of variables and of the configuration file. The inner
/// error is that of the command line itself, or its help.
///
/// # Errors
/// A variable, the file or a flag of memcached or Redis cannot be used.
pub fn parse(
    words: Vec<OsString>,
    variables: &Variables,
) -> CommandResult<Result<Cli, clap::Error>> {
    let definition = Cli::command();
    let (words, mut redis) = redis::Directives::take(words, &definition)?;
    let name = words.get(1).and_then(|word| word.to_str()).unwrap_or_default();
    let Some(command) = definition.find_subcommand(name) else {
        memcached_flags::refuse_without_command(&words)?;
        return Ok(parse_with_pages(words));
    };
    let mut line = Line::read(command, words);
    if redis.is_server && line.asks_for_help() {
        return Ok(match Cli::try_parse_from(line.into_words()) {
            Err(wrong) if wrong.use_stderr() => Err(wrong),
            _ => parse_with_pages(["store", "redis-server", "--help"].map(Into::into).into()),
        });
    }
    let mut notes = RawOptions::default();
    let starts_nodes = STARTING.contains(&command.get_name());
    if starts_nodes {
        memcached_flags::reword(&mut line)?.iter().for_each(|note| complain!("store: {note}"));
    }
    if line.has("announce") {
        // The command that has started this process has read the sources.
        notes = RawOptions::of_notes(line.values("note"));
    } else if starts_nodes && !line.asks_for_help() {
        variables.misspelt(&definition).iter().for_each(|note| complain!("store: warning: {note}"));
        redis.read_sources(&mut line, variables)?;
        notes = add_options(&mut line, variables)?;
        redis.translate(&mut line, &mut notes)?.iter().for_each(|note| complain!("store: {note}"));
        if line.has("foreground") {
            notes = notes.with_all_variables();
        } else if command.get_name() == "up" && notes.origin("join") != Origin::Default {
            // Then the key and the variable are those of `addsrv` and `addlb`.
            line.remove("join");
        }
    } else if let Some(dir) = variables.get("dir").filter(|_| line.is_open("dir")) {
        line.add("dir", dir);
    }
    Ok(Cli::try_parse_from(line.into_words()).map(|mut cli| {
        if let Some(raw) = cli.command.node_options() {
            *raw = notes.or(raw);
        }
        if let super::command_line::Command::Up(args) = &mut cli.command {
            args.is_redis_server = redis.is_server;
        }
        cli
    }))
}

/// Parses a line that asks for help, or names no command.
fn parse_with_pages(words: Vec<OsString>) -> Result<Cli, clap::Error> {
    Cli::from_arg_matches(&help::with_pages(Cli::command()).try_get_matches_from(words)?)
}

/// Whether this is a command line of `store up`, in any of its forms.
pub fn is_up(words: &[OsString]) -> bool {
    words.get(1).is_some_and(|word| word == "up") || redis::arguments(words).is_some()
}

/// Adds the options of variables and of the file that were not typed. Returns the notes about them.
fn add_options(line: &mut Line<'_>, variables: &Variables) -> CommandResult<RawOptions> {
    let mut notes = RawOptions::default();
    let command = line.command();
    let options: Vec<_> = command.get_arguments().filter(|option| is_of_nodes(option)).collect();
    // These commands take several nodes, which have addresses of their own.
    let keeps_places = matches!(command.get_name(), "start" | "restart");
    let is_open = |line: &Line<'_>, name: &str| {
        line.is_open(name) && !(keeps_places && OF_ONE_NODE.contains(&name))
    };
    for option in &options {
        let name = option.get_id().as_str();
        let ip = || variables.find("ip").filter(|_| ADDRESSES.contains(&name));
        if let Some((variable, text)) = variables.find(name).or_else(ip)
            && is_open(line, name)
        {
            let fail = |why| Failure::usage(format!("{variable}: {why}"));
            line.add(name, &value::check(option, text).map_err(fail)?);
            notes = notes.with_origin(name, Origin::Variable);
        }
    }
    refuse_memory_only(line, |option| {
        let text = variables.get("memory_only");
        text.map(|it| value::check(option, it).map_err(Failure::usage)).transpose()
    })?;
    if let Some(path) = config_path(line, variables)? {
        notes = notes.with_config(&path);
        let file = (!path.is_empty()).then(|| ConfigFile::read(Path::new(&path))).transpose()?;
        if let Some(file) = &file {
            refuse_memory_only(line, |option| file.value(option, Table::Top, true))?;
        }
        for option in &options {
            let name = option.get_id().as_str();
            let table = match command.get_name() {
                "addlb" => Table::Lb,
                "up" if OF_ONE_NODE.contains(&name) => Table::Lb,
                _ => Table::Server,
            };
            if let Some(file) = file.as_ref().filter(|_| is_open(line, name))
                && let Some(value) = file.value(option, table, true)?
            {
                line.add(name, &value);
                notes = notes.with_origin(name, Origin::File);
            }
        }
    }
    // `store up` passes its `--ip` on as these.
    if let origin @ (Origin::Variable | Origin::File) = notes.origin("ip") {
        notes = ADDRESSES.iter().fold(notes, |notes, name| notes.with_origin(name, origin));
    }
    Ok(notes)
}

/// Other options of `store up` are ignored by the commands that lack them. With this one, that would put
/// secrets on a disk. `source` gives its value.
fn refuse_memory_only(
    line: &Line<'_>,
    source: impl FnOnce(&Arg) -> CommandResult<Option<OsString>>,
) -> CommandResult {
    let option = Arg::new("memory_only").long("memory-only").action(ArgAction::SetTrue);
    if line.option("memory_only").is_none() && source(&option)?.is_some_and(|it| it == "true") {
        return Err(Failure::usage(
            "a variable or the file sets memory-only, but the nodes of this command need a disk: \
             unset it, or use the command redis-server",
        ));
    }
    Ok(())
}

/// The absolute path of the configuration file, if one is named. Empty: an earlier one is taken back.
fn config_path(line: &mut Line<'_>, variables: &Variables) -> CommandResult<Option<String>> {
    let mut raw = line.values("config").last().map(OsStr::to_owned);
    if line.command().get_name() == "run" {
        // There, the option may also name the cluster's config.json, in place of the second operand.
        raw = raw.filter(|path| Path::new(path).extension() == Some(OsStr::new("toml")));
        raw = raw.filter(|_| line.operands() == 4);
        if raw.is_some() {
            line.remove("config");
        }
    }
    let Some(path) = raw.as_deref().or(variables.get("config")) else { return Ok(None) };
    let absolute = std::path::absolute(path).map_or_else(|_| path.to_owned(), Into::into);
    absolute
        .into_string()
        .map(Some)
        .map_err(|path| Failure::usage(format!("{}: choose a path that is UTF-8", path.display())))
}

// The variables `STORE_*` that set options: `STORE_MAX_CONNECTIONS` for `--max-connections`.

const PREFIX: &str = "STORE_";

/// The variables of a process that begin with `STORE_`. An empty one counts as not set.
#[derive(Default, Debug)]
pub struct Variables(BTreeMap<String, OsString>);

impl Variables {
    pub fn new(all: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let named =
            all.into_iter().filter_map(|(name, text)| Some((name.into_string().ok()?, text)));
        Variables(
            named.filter(|(name, text)| name.starts_with(PREFIX) && !text.is_empty()).collect(),
        )
    }

    /// The variable for the option of this field, with its value.
    fn find(&self, option: &str) -> Option<(&str, &OsStr)> {
        let found = self.0.get_key_value(&format!("{PREFIX}{}", option.to_ascii_uppercase()));
        found.map(|(name, text)| (name.as_str(), text.as_os_str()))
    }

    fn get(&self, option: &str) -> Option<&OsStr> {
        self.find(option).map(|(_, text)| text)
    }

    /// Warnings about variables that almost name an option. Others may be meant for other programs:
    /// Kubernetes, for one, sets `STORE_PORT` for a service named `store`.
    fn misspelt(&self, definition: &Command) -> Vec<String> {
        let commands = ["up", "addlb", "addsrv"].into_iter();
        let commands = commands.filter_map(|name| definition.find_subcommand(name));
        let options =
            commands.flat_map(Command::get_arguments).filter(|option| is_of_nodes(option));
        let options = options.map(|option| option.get_id().as_str()).chain(["config"]);
        let known: Vec<_> = options.map(str::to_ascii_uppercase).collect();
        let warning = |name: &String| {
            let own = &name[PREFIX.len()..];
            let long = known.iter().map(String::as_str).filter(|known| known.len() > 5);
            let meant = value::meant(&own.to_ascii_uppercase(), long)?;
            let name = name.escape_debug();
            (own != meant).then(|| format!("{name} has no effect: did you mean {PREFIX}{meant}?"))
        };
        self.0.keys().filter_map(warning).collect()
    }
}

// Combines the options of this start with those of a node's last one. The first that has a value
// counts:
//
// 1. what is given now: typed, in a variable, in the file that is named now;
// 2. what was typed or in a variable before;
// 3. the file that was named before, as it is now;
// 4. the default.
//
// So a start without options runs as the last one did, except for edits of the file. A supervisor
// gives its variables at each start, so there one that is gone no longer counts.

/// Combines `now` with the options from `before`. The node has the options `T`, and those of `table`.
/// The `values` of the result count for the addresses only: the recorded options are in `typed`.
///
/// Prints a warning for each line of the file that has no effect.
pub fn combine<T: Args + Clone>(
    now: &Parsed<T>,
    before: &RawOptions,
    table: Table,
) -> CommandResult<Parsed<T>> {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if reexec::has_served() {
        // After a crash, the node runs on as it did. Its file may be in the middle of an edit.
        let (given, _) = now.raw.without_idle_notes().take_all_variables();
        let (given, before) = given.take_resets(before);
        return Ok(Parsed { values: now.values.clone(), raw: given.or(&before) });
    }
    let (parsed, warnings) = with_warnings(now, before, table)?;
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    for warning in warnings.iter().filter(|warning| warned.insert((*warning).clone())) {
        complain!("store: warning: {warning}");
    }
    Ok(parsed)
}

fn with_warnings<T: Args + Clone>(
    now: &Parsed<T>,
    before: &RawOptions,
    table: Table,
) -> CommandResult<(Parsed<T>, Vec<String>)> {
    let (given, has_all_variables) = now.raw.without_idle_notes().take_all_variables();
    let (given, before) = given.take_resets(before);
    let mut warnings = Vec::new();
    let given = given.without_origin(Origin::File);
    let mut kept = before.without_origin(Origin::File);
    if has_all_variables {
        kept = kept.without_origin(Origin::Variable);
    }
    if given.config().is_some_and(|named| Some(named) != kept.config()) {
        kept = kept.without_config();
    }
    let mut raw = given.or(&kept);
    let Some(path) = raw.config().filter(|path| !path.is_empty()).map(str::to_owned) else {
        let parsed = Parsed { values: now.values.clone(), raw: raw.without_config() };
        return Ok((parsed, warnings));
    };
    let file = ConfigFile::read(Path::new(&path))?;
    let options = T::augment_args(Command::new("options"));
    for option in options.get_arguments().filter(|option| is_of_nodes(option)) {
        let name = option.get_id().as_str();
        if given.has(name) || (name == "join" && (given.has("lbip") || given.has("lbport"))) {
            continue;
        }
        let use_top = !(raw.shares_config() && OF_ONE_NODE.contains(&name));
        let Some(value) = file.value(option, table, use_top)? else { continue };
        let value = value.to_string_lossy();
        if given.config().is_some() || kept.origin(name) == Origin::Default {
            raw = raw.with(name, value).with_origin(name, Origin::File);
        } else if kept.get(name) != Some(&value) {
            let long = option.get_long().unwrap_or_default();
            warnings.push(format!(
                "`{long}` in {path} has no effect, because an earlier start was given --{long}: name \
                 the file with --config to change that"
            ));
        }
    }
    Ok((raw.with_all_origins().parse()?, warnings))
}
