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
use std::path::{Path, PathBuf};

use base::input::text_file;
use toml::de::{DeTable, DeValue};

use crate::commands::StartCommand;
use crate::error::{Error, Result, closest_match};
use crate::key::{Definition, NodeKind, OptionSyntax, Origin, Value};
use crate::options::{ALL, CIP, IP, SIP, UNIX_MASK};

/// The maximum size of the file. A file that lists every option with its comment is about 1% of
/// this.
const MAX_BYTES: usize = 1024 * 1024;

/// A table of the file: `[server]` or `[lb]`. `None` is the top level, before the first table.
type Table = Option<NodeKind>;

/// Returns the options that may appear in `table`.
fn options_of(table: Table) -> impl Iterator<Item = &'static Definition> {
    let fits = move |it: &Definition| {
        it.name == IP.name || table.is_none_or(|kind| StartCommand::Add(kind).accepts(it))
    };
    ALL.iter().copied().filter(move |it| !it.is_hidden && fits(it))
}

/// A parsed configuration file. All of its keys are known options.
#[derive(Debug)]
pub(crate) struct ConfigFile {
    path: PathBuf,
    /// The values in command-line form, with their line numbers.
    values: BTreeMap<(Table, &'static str), (String, usize)>,
}

impl ConfigFile {
    /// Reads the file at the absolute `path`.
    pub(crate) fn read(path: &Path) -> Result<ConfigFile> {
        let bytes = text_file::read(path)
            .map_err(|error| Error(format!("{error}; --config names the configuration file")))?;
        // An empty pipe means that an earlier process has already drained it. Fail rather than
        // start without those options, which may be the ones that restrict access.
        if bytes.is_empty() && path != "/dev/null" && crate::piped::is_piped(path) {
            let path = path.display();
            return Err(Error(format!(
                "{path}: each node reads --config, but a pipe can be read only once: name a regular file"
            )));
        }
        let mut file = ConfigFile { path: path.to_owned(), values: BTreeMap::new() };
        if bytes.len() > MAX_BYTES {
            return Err(
                file.error(1, "it is larger than 1 MiB, so it cannot be a configuration file")
            );
        }
        let text = text_file::decode(&bytes)
            .map_err(|error| Error(format!("{}: {error}", path.display())))?;
        let top = DeTable::parse(&text).map_err(|error| {
            let line = line_at(&text, error.span().map_or(0, |span| span.start));
            let advice = "write each option like heartbeat = \"50ms\", with strings in quotes";
            file.error(line, &format!("this is not TOML ({}): {advice}", error.message()))
        })?;
        file.add(None, top.get_ref(), &text)?;
        Ok(file)
    }

    /// Adds the `entries` of `table`, recursing into `[server]` and `[lb]`. `text` is the entire
    /// file, which is needed for line numbers.
    fn add(&mut self, table: Table, entries: &DeTable<'_>, text: &str) -> Result {
        // Process the entries in file order, so that an error reports the first mistake.
        let mut entries: Vec<_> = entries.iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        for (key, entry) in entries {
            let line = line_at(text, key.span().start);
            let key = key.get_ref().to_ascii_lowercase().replace('_', "-");
            if let DeValue::Table(inner) = entry.get_ref() {
                let inner_table = match (table, key.as_str()) {
                    (None, "server") => Some(NodeKind::Server),
                    (None, "lb") => Some(NodeKind::LoadBalancer),
                    _ => {
                        let why = format!("there is no table `{key}`, only [server] and [lb]");
                        return Err(self.error(line, &why));
                    }
                };
                self.add(inner_table, inner, text)?;
                continue;
            }
            let option = options_of(table).find(|option| option.name == key);
            let option =
                option.ok_or_else(|| self.error(line, &unknown_key_message(&key, table)))?;
            let value = to_argument(
                entry.get_ref(),
                option,
                matches!(option.form, OptionSyntax::List(_)).then_some(','),
            )
            .map_err(|why| self.error(line, &format!("`{key}` {why}")))?;
            let name = (table, option.name);
            if let Some((_, first)) = self.values.insert(name, (value, line)) {
                return Err(self.error(line, &format!("`{key}` is already set in line {first}")));
            }
        }
        Ok(())
    }

    /// Returns the value of `option` in `table`, falling back to the top level if `use_top` is
    /// true.
    ///
    /// # Errors
    /// Fails if the value is not valid for the option.
    pub(crate) fn value(
        &self,
        option: &Definition,
        table: Table,
        use_top: bool,
    ) -> Result<Option<Value>> {
        // Within a table, `ip` is the fallback for both `cip` and `sip`.
        let within = |table: Table| {
            let get = |name| self.values.get(&(table, name));
            get(option.name)
                .or_else(|| get(IP.name).filter(|_| [CIP.name, SIP.name].contains(&option.name)))
        };
        let found = within(table).or_else(|| within(None).filter(|_| use_top));
        let Some((text, line)) = found else { return Ok(None) };
        let parse = |raw: &Path| {
            option.parse(raw.as_os_str(), Origin::File).map_err(|why| self.error(*line, &why))
        };
        let value = parse(text.as_ref())?;

        // Only local paths need further treatment.
        if !matches!(option.form, OptionSyntax::Path(_) | OptionSyntax::DataDir)
            || text.is_empty()
            || text.contains("://")
        {
            return Ok(Some(value));
        }
        if text.starts_with('~') {
            return Err(self.error(*line, "`~` is expanded only by a shell: write the whole path"));
        }
        // Resolve a relative path against the file's directory, not the working directory.
        parse(&self.path.with_file_name("").join(text)).map(Some)
    }

    fn error(&self, line: usize, why: &str) -> Error {
        let why = why.replace(char::is_control, "?");
        Error(format!("{}, line {line}: {why}", self.path.display()))
    }
}

fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

/// Converts a TOML value to command-line form. Only options with a `delimiter` take lists.
fn to_argument(
    value: &DeValue<'_>,
    option: &Definition,
    delimiter: Option<char>,
) -> std::result::Result<String, &'static str> {
    match (value, delimiter) {
        (DeValue::String(text), _) => Ok(text.to_string()),
        (DeValue::Integer(number), _) => {
            match i128::from_str_radix(number.as_str(), number.radix()) {
                // The command line takes permissions in octal.
                Ok(mode) if option.name == UNIX_MASK.name && number.radix() != 10 => {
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
            .map_err(|_| "is not a number"),
        (DeValue::Boolean(is), _) => Ok(is.to_string()),
        (DeValue::Array(list), Some(delimiter)) => {
            let words: std::result::Result<Vec<_>, _> =
                list.iter().map(|it| to_argument(it.get_ref(), option, None)).collect();
            Ok(words?.join(&delimiter.to_string()))
        }
        (DeValue::Array(_), None) => Err("takes one value, not a list"),
        _ => Err("takes a quoted string, a number, true or false"),
    }
}

/// Returns the error message for a `key` that is not allowed in `table`, with a suggestion.
fn unknown_key_message(key: &str, table: Table) -> String {
    let known = |table: Table| options_of(table).map(|it| it.name);
    let has = |table| known(table).any(|known| known == key);

    // The option exists, but is in the wrong table.
    if has(None) {
        let place = match () {
            () if has(Some(NodeKind::Server)) => "[server]",
            () if has(Some(NodeKind::LoadBalancer)) => "[lb]",
            () => "the top of the file",
        };
        return format!("`{key}` is not an option of these nodes: move it to {place}");
    }

    // Suggest the equivalent of a memcached option, a similar name, or a name that contains `key`.
    let has_word = || known(table).filter(|known| key.len() > 3 && known.contains(key)).min();
    let meant = memcached_equivalent(key).or_else(|| closest_match(key, known(table)));
    match meant.or_else(has_word) {
        Some(meant) => format!("there is no option `{key}`: did you mean `{meant}`?"),
        None => {
            format!("there is no option `{key}`: see the help of addsrv and addlb for all options")
        }
    }
}

/// Maps the name of one of memcached's long options to the equivalent option of `store`.
fn memcached_equivalent(long: &str) -> Option<&'static str> {
    match long {
        "port" => Some("cport"),
        "conn-limit" => Some("max-connections"),
        "disable-evictions" => Some("evict"),
        _ => None,
    }
}
