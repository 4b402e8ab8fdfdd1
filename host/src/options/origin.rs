//! Where the values of options come from.
//!
//! Origins are kept among the options, under names with a dot, so they are recorded and passed to
//! background processes with them. Earlier releases skip names that they do not know.

use std::ffi::OsStr;

use super::RawOptions;
use crate::process::logging::writer::LogFormat;

/// The beginning of the names under which origins are kept.
const ORIGIN: &str = "origin.";
/// The absolute path of the configuration file. Empty: the earlier one is taken back.
const CONFIG: &str = "config.path";
/// Set if other nodes were started with this file by the same command.
const SHARED: &str = "config.shared";
/// Set if a supervisor gives the variables at each start. It is not recorded.
const ALL_VARIABLES: &str = "variables.complete";
/// The options whose earlier values no longer count, with commas between them. It is not recorded.
const RESETS: &str = "options.reset";

/// Set for the start of a `store redis-server` that no other node knows. It is not recorded.
const ALONE: &str = "host.alone";

/// Set if the node writes its log as JSON, so that `store start` keeps that.
const JSON_LOG: &str = "log.json";

/// The options that only one node of a host can have. `store up` gives them to the load balancer.
pub const OF_ONE_NODE: [&str; 7] =
    ["cport", "sport", "http", "sentinel_port", "unix_socket", "also_listen", "plain_port"];

/// Where the value of an option comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// A command line, of this start or an earlier one.
    Typed,
    /// A variable `STORE_*`.
    Variable,
    /// The configuration file, [`RawOptions::config`].
    File,
    /// Nobody has given the option.
    Default,
}

impl Origin {
    /// The origin as one word.
    pub fn name(self) -> &'static str {
        match self {
            Origin::Typed => "typed",
            Origin::Variable => "variable",
            Origin::File => "file",
            Origin::Default => "default",
        }
    }
}

/// Whether this is the name of a note about origins, and not of an option.
pub(super) fn is_note(name: &str) -> bool {
    name.contains('.')
}

/// The name of the note about the option `name`.
pub(super) fn note_of(name: &str) -> String {
    format!("{ORIGIN}{name}")
}

impl RawOptions {
    /// The notes that a background process was given, each as `NAME=VALUE`.
    pub fn of_notes<'a>(notes: impl Iterator<Item = &'a OsStr>) -> RawOptions {
        let notes = notes.filter_map(|note| note.to_str()?.split_once('='));
        let notes = notes.filter(|(name, _)| is_note(name));
        notes.fold(RawOptions::default(), |all, (name, value)| all.with(name, value))
    }

    pub fn with_log_format(self, format: LogFormat) -> RawOptions {
        match format {
            LogFormat::Json => self.with(JSON_LOG, "true"),
            LogFormat::Text => self.without(JSON_LOG),
        }
    }

    /// The format of the log at the start that has recorded these options.
    pub fn log_format(&self) -> LogFormat {
        if self.has(JSON_LOG) { LogFormat::Json } else { LogFormat::Text }
    }

    /// Where the option `name`, such as `memory_limit`, comes from.
    pub fn origin(&self, name: &str) -> Origin {
        let is_noted = |origin: &Origin| self.get(&note_of(name)) == Some(origin.name());
        let noted = [Origin::Typed, Origin::Variable, Origin::File].into_iter().find(is_noted);
        noted.unwrap_or(if self.has(name) { Origin::Typed } else { Origin::Default })
    }

    /// Notes the origin of an option.
    pub fn with_origin(self, name: &str, origin: Origin) -> RawOptions {
        self.with(&note_of(name), origin.name())
    }

    /// Leaves out the options that have this origin.
    pub fn without_origin(&self, origin: Origin) -> RawOptions {
        self.filtered(|name| self.origin(name.strip_prefix(ORIGIN).unwrap_or(name)) != origin)
    }

    /// Leaves out the notes about options that have no value here.
    pub fn without_idle_notes(&self) -> RawOptions {
        self.filtered(|name| name.strip_prefix(ORIGIN).is_none_or(|option| self.has(option)))
    }

    /// Notes the origin of each option, so that it is known of those whose values are not recorded
    /// here: the addresses.
    pub fn with_all_origins(&self) -> RawOptions {
        self.names().fold(self.clone(), |all, name| all.with_origin(name, self.origin(name)))
    }

    /// The configuration file. Empty: the earlier one is taken back.
    pub fn config(&self) -> Option<&str> {
        self.get(CONFIG)
    }

    pub fn with_config(self, path: &str) -> RawOptions {
        self.with(CONFIG, path)
    }

    pub fn without_config(self) -> RawOptions {
        self.without(CONFIG).without(SHARED)
    }

    /// The options for the nodes beside the first load balancer of a command that starts several.
    pub fn for_further_nodes(&self) -> RawOptions {
        let rest = OF_ONE_NODE.iter().fold(self.clone(), |rest, name| rest.without(name));
        if self.config().is_some() { rest.with(SHARED, "true") } else { rest }
    }

    /// Whether [`OF_ONE_NODE`] at the top of the file belong to another node.
    pub fn shares_config(&self) -> bool {
        self.has(SHARED)
    }

    /// Notes that the values which these options had at earlier starts do not count.
    pub fn with_resets(self, names: &[&str]) -> RawOptions {
        if names.is_empty() { self } else { self.with(RESETS, names.join(",")) }
    }

    /// Takes back [`Self::with_resets`], and returns what is left of the options from `before`.
    pub fn take_resets(self, before: &RawOptions) -> (RawOptions, RawOptions) {
        let names = self.get(RESETS).unwrap_or_default().split(',').filter(|it| before.has(it));
        let left = names.fold(before.clone(), |left, name| {
            // The cluster keeps a setting that it has adopted, until its servers have another value.
            match model::settings::ALL.iter().find(|it| it.name == name.replace('_', "-")) {
                Some(setting) => left.with(name, setting.default),
                None => left.without(name).without(&note_of(name)),
            }
        });
        (self.without(RESETS), left)
    }

    /// Notes that nobody depends on the ports that the user has not chosen.
    pub fn with_alone(self) -> RawOptions {
        self.with(ALONE, "true")
    }

    pub fn is_alone(&self) -> bool {
        self.has(ALONE)
    }

    pub fn without_alone(self) -> RawOptions {
        self.without(ALONE)
    }

    /// Notes that variables of earlier starts do not count.
    pub fn with_all_variables(self) -> RawOptions {
        self.with(ALL_VARIABLES, "true")
    }

    /// Takes back [`Self::with_all_variables`], and returns whether that was noted.
    pub fn take_all_variables(self) -> (RawOptions, bool) {
        let was_noted = self.has(ALL_VARIABLES);
        (self.without(ALL_VARIABLES), was_noted)
    }
}
