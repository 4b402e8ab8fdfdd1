//! The textual form of options, used in a node's `settings.json` and to pass options to another
//! process.
//!
//! In a record, names have underscores instead of dashes. Metadata, such as an option's origin, is
//! stored beside the options as *notes*, whose names contain a dot. Every release skips names that
//! it does not know.
//!
//! An unknown *value*, however, makes a release refuse to start. While a rollback is possible, a
//! server therefore records such a value under a new name, and a substitute under the option's own
//! name. See [`Record::readable_in`].

use std::any::Any;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::error::Result;
use crate::key::{Definition, Key, NodeKind, Origin, Scope};
use crate::options::{ALL, LOG_FORMAT};
use crate::values::LogFormat;

// The names of notes. Each stores a field of `Config`, except `JSON_LOG`, which marks JSON logging.
const FILE_PATH: &str = "config.path";
const SHARES_FILE: &str = "config.shared";
const JSON_LOG: &str = "log.json";
const ALL_VARIABLES: &str = "variables.complete";
const RESETS: &str = "options.reset";

/// A map from option and note names to their values as text.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Record(BTreeMap<String, String>);

fn field(name: &str) -> String {
    name.replace('-', "_")
}

/// Returns the name of the field that holds an option's real value while the option's own field
/// holds a substitute.
///
/// The name has no dot, so an earlier release treats the field as an unknown option and drops it.
/// (It would keep an unknown note.) This matters after a rollback: if the user gives the earlier
/// release a new value, no stale field survives to override that value after the next upgrade.
fn exact_field(name: &str) -> String {
    format!("exact_{}", field(name))
}

fn origin_note(name: &str) -> String {
    format!("origin.{}", field(name))
}

impl Record {
    /// Builds the record that a node stores for later starts.
    pub fn for_node(config: &Config, kind: NodeKind) -> Record {
        let mut record = Record::of(config, |it| it.applies_to(kind));
        let given = config.iter().filter(|(option, _)| option.scope == Scope::Address);
        let given = given.map(|(option, value)| (option.name, value.origin));
        // Record the origins of addresses, so that an address from the command line keeps
        // overriding the file.
        if config.file_path.is_some() {
            for (name, origin) in config.earlier_addresses.clone().into_iter().chain(given) {
                record.0.insert(origin_note(name), origin.name().to_owned());
            }
        }
        record.set_note_if(JSON_LOG, config.get(LOG_FORMAT) == LogFormat::Json);
        record
    }

    /// Returns a version of this record that every release supporting the cluster's `format` can
    /// start from, so that a rollback remains possible.
    ///
    /// When you add a value to an existing option, replace it here by the nearest value that the
    /// previous release supports, and move the original to its `exact_field`. At present, the
    /// previous release accepts all values.
    #[must_use]
    pub fn readable_in(self, _format: u32) -> Record {
        self
    }

    /// Builds a record with everything that another process needs to start a node with these
    /// options.
    pub fn of_start(config: &Config) -> Record {
        let mut record = Record::of(config, |_| true);
        record.set_note_if(ALL_VARIABLES, config.has_complete_environment);
        if !config.resets.is_empty() {
            record.0.insert(RESETS.to_owned(), field(&config.resets.join(",")));
        }
        record
    }

    fn of(config: &Config, is_wanted: impl Fn(&Definition) -> bool) -> Record {
        let mut record = Record::default();
        for (option, value) in config.iter().filter(|(option, _)| is_wanted(option)) {
            record.0.insert(field(option.name), value.text.clone());
            if value.origin != Origin::CommandLine {
                record.0.insert(origin_note(option.name), value.origin.name().to_owned());
            }
        }
        record.0.extend(config.file_path.clone().map(|path| (FILE_PATH.to_owned(), path)));
        record.set_note_if(SHARES_FILE, config.shares_file);
        record
    }

    fn set_note_if(&mut self, name: &str, is_true: bool) {
        self.0.extend(is_true.then(|| (name.to_owned(), true.to_string())));
    }

    /// Converts the record to command-line flags. Each flag is a single `--name=value` argument, so
    /// a value may begin with a dash.
    pub fn flags(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(name, value)| match name.contains('.') {
            true => format!("--note={name}={value}"),
            false => format!("--{}={value}", name.replace('_', "-")),
        })
    }

    /// Builds a record from the values of the `--note` flags.
    pub(crate) fn of_notes<'a>(notes: impl Iterator<Item = &'a String>) -> Record {
        let pairs = notes.filter_map(|note| note.split_once('='));
        Record(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Parses all options of the record.
    ///
    /// # Errors
    /// Fails if a value is no longer valid, such as the name of a group that was deleted.
    pub fn config(&self) -> Result<Config> {
        let mut config = Config::default();
        for option in ALL {
            self.text(option)
                .map(|it| config.parse(option, it, Origin::CommandLine))
                .transpose()?;
        }
        self.annotate(&mut config);
        Ok(config)
    }

    /// Copies the record's notes into `config`: origins, the file's path, and resets.
    pub(crate) fn annotate(&self, config: &mut Config) {
        for (name, value) in &mut config.values {
            value.origin = self.origin(name).unwrap_or(Origin::CommandLine);
        }
        config.file_path = self.file_path().map(str::to_owned);
        config.shares_file = self.shares_file();
        config.has_complete_environment = self.0.contains_key(ALL_VARIABLES);
        let resets = self.0.get(RESETS).map_or("", String::as_str);
        let is_reset = |name: &&str| resets.split(',').any(|it| it == field(name));
        config.resets = ALL.iter().map(|it| it.name).filter(is_reset).collect();
    }

    /// Returns the recorded value of an option, or `None` if it is missing or invalid.
    pub fn given<T: Any + Clone>(&self, key: Key<T>) -> Option<T> {
        key.parse(self.text(&key)?.as_ref(), Origin::CommandLine).ok()?.downcast_ref().cloned()
    }

    /// Returns the log format that the node used at its last start.
    pub fn log_format(&self) -> LogFormat {
        if self.0.contains_key(JSON_LOG) { LogFormat::Json } else { LogFormat::Text }
    }

    pub(crate) fn text(&self, option: &Definition) -> Option<&str> {
        let exact = self.0.get(&exact_field(option.name));
        exact.or_else(|| self.0.get(&field(option.name))).map(String::as_str)
    }

    /// Returns the origin of an option's value, or `None` if the option was not given. For an
    /// address, only the origin is recorded, not the value.
    pub(crate) fn origin(&self, name: &str) -> Option<Origin> {
        let noted = self.0.get(&origin_note(name)).map(|it| Origin::named(it));
        noted.or(self.0.contains_key(&field(name)).then_some(Origin::CommandLine))
    }

    pub(crate) fn file_path(&self) -> Option<&str> {
        self.0.get(FILE_PATH).map(String::as_str)
    }

    pub(crate) fn shares_file(&self) -> bool {
        self.0.contains_key(SHARES_FILE)
    }
}

#[cfg(test)]
mod tests {
    use model::settings::EvictionPolicy;

    use super::*;
    use crate::options::EVICT;

    #[test]
    fn exact_field_overrides_the_substitute_that_an_earlier_release_recorded() {
        let fields = [("evict", "lru"), ("exact_evict", "allkeys-lfu")];
        let record = Record(fields.map(|(name, value)| (name.into(), value.into())).into());
        assert_eq!(record.config().unwrap().get(EVICT), EvictionPolicy::Lfu);
    }
}
