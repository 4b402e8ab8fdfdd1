//! The configuration file of nodes.
//!
//! ```toml
//! ip = "192.168.1.10"     # for all nodes that have the option
//!
//! [server]                # for servers only
//! join = ["192.168.1.10", "192.168.1.11"]
//!
//! [lb]                    # for load balancers only
//! unix-socket = "/run/store/store.sock"
//! ```

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use base::input::text_file;
use clap::{Arg, Command, CommandFactory, ValueHint};
use toml::de::{DeTable, DeValue};

use super::{ADDRESSES, is_of_nodes, memcached_flags, value};
use crate::options::command_line::Cli;
use crate::output::{CommandResult, Failure};

/// The largest file. All options with their comments take a hundredth of it.
const MAX_BYTES: usize = 1024 * 1024;

/// A part of the file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Table {
    /// What comes before the first table.
    Top,
    Server,
    Lb,
}

impl Table {
    /// The options that it may have.
    fn options(self, definition: &Command) -> impl Iterator<Item = &Arg> {
        let commands: &[&str] = match self {
            Table::Top => &["addsrv", "addlb", "up"],
            Table::Server => &["addsrv"],
            Table::Lb => &["addlb"],
        };
        let commands = commands.iter().filter_map(|name| definition.find_subcommand(name));
        let up = definition.find_subcommand("up").into_iter().flat_map(Command::get_arguments);
        let ip = up.filter(|option| option.get_id() == "ip");
        commands.flat_map(Command::get_arguments).filter(|option| is_of_nodes(option)).chain(ip)
    }
}

/// A file whose keys are all known.
#[derive(Debug)]
pub(super) struct ConfigFile {
    path: PathBuf,
    /// The values as the command line would have them, with their lines, by the names of their fields.
    values: BTreeMap<(Table, String), (String, usize)>,
}

impl ConfigFile {
    /// Reads the file at the absolute `path`.
    pub(super) fn read(path: &Path) -> CommandResult<ConfigFile> {
        let bytes = text_file::read(path).map_err(|error| {
            Failure::usage(format!("{error}; --config names the configuration file"))
        })?;
        let mut file = ConfigFile { path: path.to_owned(), values: BTreeMap::new() };
        if bytes.len() > MAX_BYTES {
            return Err(file.error(1, "it has more than 1 MiB, so it is no configuration file"));
        }
        // A comment may be in any encoding. A value in another one is refused below.
        let text = String::from_utf8_lossy(&text_file::decode(&bytes)).into_owned();
        let top = DeTable::parse(&text).map_err(|error| {
            let line = line_at(&text, error.span().map_or(0, |span| span.start));
            let advice = "write each option like heartbeat = \"50ms\", with texts in quotes";
            file.error(line, &format!("this is not TOML ({}): {advice}", error.message()))
        })?;
        file.add(Table::Top, top.get_ref(), &text, &Cli::command())?;
        Ok(file)
    }

    fn add(
        &mut self,
        table: Table,
        entries: &DeTable<'_>,
        text: &str,
        definition: &Command,
    ) -> CommandResult {
        // In the order of the file, so the first mistake is named.
        let mut entries: Vec<_> = entries.iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        for (key, entry) in entries {
            let line = line_at(text, key.span().start);
            let key = key.get_ref().to_ascii_lowercase().replace('_', "-");
            if let DeValue::Table(inner) = entry.get_ref() {
                let inner_table = match (table, key.as_str()) {
                    (Table::Top, "server") => Table::Server,
                    (Table::Top, "lb") => Table::Lb,
                    _ => {
                        let why = format!("there is no table `{key}`, only [server] and [lb]");
                        return Err(self.error(line, &why));
                    }
                };
                self.add(inner_table, inner, text, definition)?;
                continue;
            }
            let option = table.options(definition).find(|option| option.get_long() == Some(&key));
            let option =
                option.ok_or_else(|| self.error(line, &unknown(&key, table, definition)))?;
            let value = word(entry.get_ref(), option, option.get_value_delimiter())
                .map_err(|why| self.error(line, &format!("`{key}` {why}")))?;
            let name = (table, option.get_id().to_string());
            if let Some((_, first)) = self.values.insert(name, (value, line)) {
                return Err(self.error(line, &format!("`{key}` is set in line {first} already")));
            }
        }
        Ok(())
    }

    /// The value of `option` in `table`, or else at the top if the node may `use_top`.
    ///
    /// # Errors
    /// The option cannot have that value.
    pub(super) fn value(
        &self,
        option: &Arg,
        table: Table,
        use_top: bool,
    ) -> CommandResult<Option<OsString>> {
        let name = option.get_id().as_str();
        let within = |table: Table| {
            let get = |name: &str| self.values.get(&(table, name.to_owned()));
            get(name).or_else(|| get("ip").filter(|_| ADDRESSES.contains(&name)))
        };
        let found = within(table).or_else(|| within(Table::Top).filter(|_| use_top));
        let Some((text, line)) = found else { return Ok(None) };
        let value =
            value::check(option, OsStr::new(text)).map_err(|why| self.error(*line, &why))?;
        let is_path = option.get_value_hint() == ValueHint::FilePath || name == "dir";
        if !is_path || text.is_empty() || text.contains("://") {
            return Ok(Some(value));
        }
        if text.starts_with('~') {
            return Err(self.error(*line, "only a shell knows `~`: write the whole path"));
        }
        // The file means the same, whatever folder a command runs in.
        Ok(Some(self.path.with_file_name("").join(value).into()))
    }

    fn error(&self, line: usize, why: &str) -> Failure {
        let why = why.replace(char::is_control, "?");
        Failure::usage(format!("{}, line {line}: {why}", self.path.display()))
    }
}

fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

/// A value as the command line would have it. Only options with a `delimiter` take lists.
fn word(
    value: &DeValue<'_>,
    option: &Arg,
    delimiter: Option<char>,
) -> Result<String, &'static str> {
    match (value, delimiter) {
        (DeValue::String(text), _) if text.contains(char::REPLACEMENT_CHARACTER) => {
            Err("has bytes that are not UTF-8: save the file as UTF-8")
        }
        (DeValue::String(text), _) => Ok(text.to_string()),
        (DeValue::Integer(number), _) => {
            match i128::from_str_radix(number.as_str(), number.radix()) {
                // The command line has permissions in octal.
                Ok(mode) if option.get_id() == "unix_mask" && number.radix() != 10 => {
                    Ok(format!("{mode:o}"))
                }
                Ok(number) => Ok(number.to_string()),
                Err(_) => Err("is too large"),
            }
        }
        (DeValue::Float(number), _) => number
            .as_str()
            .parse()
            .map(|number: f64| number.to_string())
            .map_err(|_| "is no number"),
        (DeValue::Boolean(is), _) => Ok(is.to_string()),
        (DeValue::Array(list), Some(delimiter)) => {
            let words: Result<Vec<_>, _> =
                list.iter().map(|it| word(it.get_ref(), option, None)).collect();
            Ok(words?.join(&delimiter.to_string()))
        }
        (DeValue::Array(_), None) => Err("takes one value, and no list"),
        _ => Err("takes a text in quotes, a number, true or false"),
    }
}

/// Why `table` cannot have `key`, and what may be meant.
fn unknown(key: &str, table: Table, definition: &Command) -> String {
    let known = |table: Table| table.options(definition).filter_map(Arg::get_long);
    let has = |table| known(table).any(|known| known == key);
    if has(Table::Top) {
        let place = match () {
            () if has(Table::Server) => "[server]",
            () if has(Table::Lb) => "[lb]",
            () => "the top of the file",
        };
        return format!("`{key}` is not an option of these nodes: move it to {place}");
    }
    let has_word = || known(table).find(|known| key.len() > 3 && known.contains(key));
    let meant = memcached_flags::counterpart(key).or_else(|| value::meant(key, known(table)));
    match meant.or_else(has_word) {
        Some(meant) => format!("there is no option `{key}`: did you mean `{meant}`?"),
        None => format!("there is no option `{key}`: the help of addsrv and addlb lists them all"),
    }
}
