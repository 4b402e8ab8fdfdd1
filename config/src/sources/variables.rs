//! Environment variables that set options, such as `STORE_MAX_CONNECTIONS` for `--max-connections`.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use crate::error::{Error, Result, closest_match};
use crate::key::{Definition, Origin, Value};
use crate::options::{ALL, CIP, IP, SIP};

const PREFIX: &str = "STORE_";

/// The environment variables whose names begin with `STORE_`. An empty variable is treated as
/// unset.
#[derive(Default, Debug)]
pub struct Variables(BTreeMap<String, OsString>);

fn variable_suffix(option: &str) -> String {
    option.to_ascii_uppercase().replace('-', "_")
}

impl Variables {
    /// Collects the non-empty `STORE_*` variables from `all`.
    pub fn new(all: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let named =
            all.into_iter().filter_map(|(name, text)| Some((name.into_string().ok()?, text)));
        Variables(
            named.filter(|(name, text)| name.starts_with(PREFIX) && !text.is_empty()).collect(),
        )
    }

    /// Returns the name and value of the variable that corresponds to `option`, if it is set.
    pub fn find(&self, option: &str) -> Option<(&str, &OsStr)> {
        let found = self.0.get_key_value(&format!("{PREFIX}{}", variable_suffix(option)));
        found.map(|(name, text)| (name.as_str(), text.as_os_str()))
    }

    /// Parses the variable for `option`, if it is set. `--cip` and `--sip` fall back to `STORE_IP`.
    pub(super) fn value(&self, option: &Definition) -> Result<Option<Value>> {
        let ip = || self.find(IP.name).filter(|_| [CIP.name, SIP.name].contains(&option.name));
        let Some((variable, text)) = self.find(option.name).or_else(ip) else { return Ok(None) };
        option
            .parse(text, Origin::Variable)
            .map(Some)
            .map_err(|why| Error(format!("{variable}: {why}")))
    }

    /// Returns warnings for variables that look like misspelled options. Other unknown variables
    /// may be meant for other programs: Kubernetes, for example, sets `STORE_PORT` for a service
    /// named `store`.
    pub(super) fn typo_warnings(&self) -> Vec<String> {
        let options = ALL.iter().filter(|it| !it.is_hidden).map(|it| it.name).chain(["config"]);
        let known = Vec::from_iter(options.filter(|name| name.len() > 5).map(variable_suffix));
        let warning = |name: &String| {
            let own = &name[PREFIX.len()..];
            let meant = closest_match(&own.to_ascii_uppercase(), known.iter().map(String::as_str))?;
            let name = name.escape_debug();
            (own != meant)
                .then(|| format!("warning: {name} has no effect: did you mean {PREFIX}{meant}?"))
        };
        self.0.keys().filter_map(warning).collect()
    }
}
