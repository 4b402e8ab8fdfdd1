//! A node's part in `CONFIG GET` and `CONFIG SET`: the parameters that only its host knows.

use base::os::sync::locked;
use model::commands::acl::Password;
use model::commands::{config_set_failed, glob, integer};
use model::settings::DEFAULT_USER;
use model::settings::directives::{REDACTED, catalog, parameters};
use model::transaction::Reply;
use nix::sys::resource::{Resource, getrlimit};

use super::client::User;
use super::counters::Counters;
use crate::access::Access;

/// A server tells what the store does for these. A file's value is shown instead, as it asks for no more.
const AS_IN_THE_FILE: &str = "appendfsync appendonly databases save slowlog-max-len";

/// The open files that `maxclients` leaves for the log, for links, and for a second port.
const OWN_FILES: u64 = 512;

/// The parameters as one client sees them.
pub(crate) struct Parameters<'a> {
    pub(super) access: &'a Access,
    pub(super) counters: &'a Counters,
    pub(super) user: User,
}

/// The most that `maxclients` can be in this process.
pub(crate) fn most_clients() -> usize {
    getrlimit(Resource::RLIMIT_NOFILE)
        .map_or(0, |(soft, _)| soft.saturating_sub(OWN_FILES) as usize)
}

impl Parameters<'_> {
    /// The whole reply to `CONFIG GET`, of which a server has given these names and values.
    pub(crate) fn get(&self, patterns: &[&[u8]], of_server: &[[&[u8]; 2]]) -> Reply {
        let mut left = Vec::from_iter(parameters::names());
        left.sort_unstable();
        let mut found = Vec::new();
        for word in patterns {
            let pattern = word.to_ascii_lowercase();
            for alias in left.extract_if(.., |name| glob::matches(&pattern, name.as_bytes())) {
                let name = parameters::main_name(alias);
                let is_own = catalog::is_among(&name, AS_IN_THE_FILE)
                    && self.access.directives.own().get(&name).is_some()
                    && self.access.settings().parameter(&name).is_none();
                let told = of_server
                    .iter()
                    .find(|it| !is_own && it[0].eq_ignore_ascii_case(alias.as_bytes()));
                let value = told.map_or_else(|| self.own_value(&name), |it| it[1].to_vec());
                let shown = if pattern == alias.as_bytes() { word } else { alias.as_bytes() };
                found.push((Reply::bulk(shown), Reply::Bulk(value.into())));
            }
        }
        Reply::Map(found)
    }

    fn own_value(&self, name: &str) -> Vec<u8> {
        let text = match (name, self.access.directives.own().get(name)) {
            ("requirepass", _) => return self.password(),
            ("maxclients", _) => self.counters.max_connections().to_string(),
            ("timeout", _) => self.counters.idle_timeout_s().to_string(),
            (_, Some(value)) => value.to_owned(),
            ("port", None) => self.counters.tcp_port().to_string(),
            ("slowlog-log-slower-than", None) => {
                self.counters.slow_requests.threshold_us().to_string()
            }
            (_, None) => parameters::default(name).unwrap_or_default().to_owned(),
        };
        text.into_bytes()
    }

    /// Only a user with all rights sees it, and only at a node that was given it.
    fn password(&self) -> Vec<u8> {
        if !self.access.needs_login() {
            return Vec::new();
        }
        let default = self.access.accounts().and_then(|all| all.get(DEFAULT_USER.as_bytes()));
        let hashes = default
            .filter(|_| self.user.scope.has_all_rights())
            .map(|it| it.passwords)
            .unwrap_or_default();
        let mut known = self.access.own_default_passwords();
        known.push(locked(&self.counters.last_password.0).clone());
        known
            .into_iter()
            .find(|it| hashes.contains(&Password::of(it)))
            .unwrap_or_else(|| REDACTED.into())
    }

    /// The arguments of a `CONFIG SET` that a server must see, and whether this node must then wait for
    /// the new settings. A fixed parameter with its own value is left out.
    ///
    /// # Errors
    /// This node could not obey.
    pub(crate) fn prepare_set<'a>(
        &self,
        arguments: &[&'a [u8]],
    ) -> Result<(Vec<&'a [u8]>, bool), Reply> {
        let (pairs, []) = arguments.as_chunks() else { return Ok((arguments.to_vec(), false)) };
        let mut kept = Vec::new();
        let mut concerns_node = false;
        for [word, value] in pairs {
            let name = parameters::main_name(&String::from_utf8_lossy(word).to_ascii_lowercase());
            let most = most_clients().max(self.counters.max_connections() as usize);
            if name == "maxclients" && integer(value).is_some_and(|it| it > most as i64) {
                let why = format!(
                    "The operating system is not able to handle the specified number of clients, try with {most}"
                );
                return Err(config_set_failed(&name, &why));
            }
            if name == "requirepass" {
                *locked(&self.counters.last_password.0) = value.to_vec();
            }
            let is_fixed = catalog::is_fixed(&name) && parameters::default(&name).is_some();
            if !(is_fixed && self.own_value(&name) == *value) {
                kept.extend([*word, *value]);
            }
            let overrides_file = catalog::is_among(&name, AS_IN_THE_FILE)
                && self.access.directives.own().get(&name).is_some();
            concerns_node |= name == "requirepass"
                || overrides_file
                || catalog::is_among(&name, catalog::OF_PORTS);
        }
        Ok((kept, concerns_node))
    }
}
