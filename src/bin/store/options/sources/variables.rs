//! The variables `STORE_*` that set options: `STORE_MAX_CONNECTIONS` for `--max-connections`.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use clap::Command;

use super::{is_of_nodes, value};

const PREFIX: &str = "STORE_";

/// The variables of a process that begin with `STORE_`. An empty one counts as not set.
#[derive(Default, Debug)]
pub(crate) struct Variables(BTreeMap<String, OsString>);

impl Variables {
    pub(crate) fn new(all: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let named =
            all.into_iter().filter_map(|(name, text)| Some((name.into_string().ok()?, text)));
        Variables(
            named.filter(|(name, text)| name.starts_with(PREFIX) && !text.is_empty()).collect(),
        )
    }

    /// The variable for the option of this field, with its value.
    pub(super) fn find(&self, option: &str) -> Option<(&str, &OsStr)> {
        let found = self.0.get_key_value(&format!("{PREFIX}{}", option.to_ascii_uppercase()));
        found.map(|(name, text)| (name.as_str(), text.as_os_str()))
    }

    pub(super) fn get(&self, option: &str) -> Option<&OsStr> {
        self.find(option).map(|(_, text)| text)
    }

    /// Warnings about variables that almost name an option. Others may be meant for other programs:
    /// Kubernetes, for one, sets `STORE_PORT` for a service named `store`.
    pub(super) fn misspelt(&self, definition: &Command) -> Vec<String> {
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
