//! The node's part of `CONFIG GET` and `CONFIG SET`, covering the parameters that only its host
//! knows.

use base::os::sync::locked;
use model::commands::acl::Password;
use model::commands::{NO_PERMISSION, config_set_failed, glob, integer};
use model::item::DATABASES;
use model::settings::directives::{self, Directive, OutputLimits, REDACTED, Scope, Syntax};
use model::settings::{CONFIG_FILE, DEFAULT_USER};
use model::transaction::Reply;
use nix::sys::resource::{Resource, getrlimit};

use super::client::User;
use super::counters::Counters;
use crate::access::Access;

/// Parameters for which `CONFIG GET` shows the value from the host's file instead of the server's
/// value. The server reports what the store actually does. That may differ from the file, but it
/// always satisfies what the file asks for.
const REPORTED_FROM_FILE: [&str; 5] =
    ["appendfsync", "appendonly", "databases", "save", "slowlog-max-len"];

/// The number of file descriptors that `maxclients` must leave for the log, for links and for a
/// second port.
const RESERVED_FDS: u64 = 512;

/// One client's view of the `CONFIG` parameters.
pub(crate) struct Parameters<'a> {
    pub(super) access: &'a Access,
    pub(super) counters: &'a Counters,
    pub(super) user: User,
}

/// Returns the highest `maxclients` that this process's file descriptor limit allows.
pub(crate) fn max_clients_for_fd_limit() -> usize {
    getrlimit(Resource::RLIMIT_NOFILE)
        .map_or(0, |(soft, _)| soft.saturating_sub(RESERVED_FDS) as usize)
}

impl Parameters<'_> {
    /// Builds the complete reply to `CONFIG GET`. `server_values` holds the names and values that a
    /// server returned.
    pub(crate) fn get(&self, patterns: &[&[u8]], server_values: &[[&[u8]; 2]]) -> Reply {
        // A name is removed from this list once it has matched, so that it is reported only once.
        let mut unmatched = Vec::from_iter(
            directives::parameters().flat_map(|row| row.names().map(move |it| (it, row))),
        );
        unmatched.sort_unstable_by_key(|(name, _)| *name);
        let mut found = Vec::new();
        for word in patterns {
            let pattern = word.to_ascii_lowercase();
            for (alias, row) in
                unmatched.extract_if(.., |it| glob::matches(&pattern, it.0.as_bytes()))
            {
                // Prefer the server's value, unless the host's file takes precedence.
                let is_own = self.is_reported_from_file(row)
                    && self.access.settings().parameter(row.name).is_none();
                let reported = server_values
                    .iter()
                    .find(|it| !is_own && it[0].eq_ignore_ascii_case(alias.as_bytes()));
                let value = match (row.syntax, reported) {
                    (Syntax::OutputLimits, _) => self.output_limits(row, reported.map(|it| it[1])),
                    (_, Some([_, value])) => value.to_vec(),
                    (_, None) => self.own_value(row),
                };
                let shown = if pattern == alias.as_bytes() { word } else { alias.as_bytes() };
                found.push((Reply::bulk(shown), Reply::Bulk(value.into())));
            }
        }
        Reply::Map(found)
    }

    /// Returns the output limits of all client classes: the defaults, overridden by this host's
    /// directives and then by what clients have set.
    fn output_limits(&self, row: &Directive, by_clients: Option<&[u8]>) -> Vec<u8> {
        let own = self.access.directives.host_value(row.name);
        let by_clients = by_clients.and_then(|it| str::from_utf8(it).ok());
        let values = [Some(row.default), own.as_deref(), by_clients];
        OutputLimits::merged(values.into_iter().flatten()).to_string().into_bytes()
    }

    /// Returns whether `row` is one of `REPORTED_FROM_FILE`, and the host's file sets it to a value
    /// that the store satisfies.
    fn is_reported_from_file(&self, row: &Directive) -> bool {
        let is_satisfied = |it: String| {
            row.name != "databases" || it.parse().is_ok_and(|it: u32| it <= DATABASES.into())
        };
        REPORTED_FROM_FILE.contains(&row.name)
            && self.access.directives.host_value(row.name).is_some_and(is_satisfied)
    }

    /// Handles `CONFIG REWRITE`. Blocks until all hosts have written their files.
    pub(super) fn rewrite(&self) -> Result<Reply, Reply> {
        // Without a redis.conf, succeed without writing anything. The cluster's settings are
        // already durable, and there is no file that could override them at a restart.
        if !self.access.has_directives() {
            return Ok(Reply::OK);
        } else if self.user.is_confined() {
            return Err(NO_PERMISSION);
        } else if self.access.directives.host_value(CONFIG_FILE).is_none() {
            return Err(Reply::static_error("ERR The server is running without a config file"));
        }
        let saved =
            self.access.save_everywhere(|| self.access.conf_change(&self.known_passwords()));
        saved
            .map(|()| Reply::OK)
            .map_err(|why| Reply::error(format!("ERR Rewriting config file: {why}")))
    }

    fn known_passwords(&self) -> Vec<Vec<u8>> {
        let mut known = self.access.own_default_passwords();
        known.push(locked(&self.counters.last_password.0).clone());
        known
    }

    /// Returns the value of a parameter according to this node, without asking a server.
    fn own_value(&self, row: &Directive) -> Vec<u8> {
        if let Some(value) = self.access.announce_parameter(row.name) {
            return value.into_bytes();
        }
        let text = match (row.name, self.access.directives.host_value(row.name)) {
            ("requirepass", _) => return self.password(),
            ("maxclients", _) => self.counters.max_connections().to_string(),
            ("timeout", _) => self.counters.idle_timeout_s().to_string(),
            ("hide-user-data-from-log", _) => {
                if self.counters.slow().logs_keys() { "no" } else { "yes" }.to_owned()
            }
            (_, Some(value)) => value,
            ("port", None) => self.counters.tcp_port().to_string(),
            ("slowlog-log-slower-than", None) => {
                self.counters.slow_requests.log.threshold().to_string()
            }
            (_, None) => row.default.to_owned(),
        };
        text.into_bytes()
    }

    /// Returns the value of `requirepass`. It is redacted unless the user has full permissions and
    /// this node knows the plaintext.
    fn password(&self) -> Vec<u8> {
        if !self.access.needs_login() {
            return Vec::new();
        }
        let default = self.access.accounts().and_then(|all| all.get(DEFAULT_USER.as_bytes()));
        let hashes = default
            .filter(|_| self.user.scope.has_all_permissions())
            .map_or_default(|it| it.passwords);
        self.known_passwords()
            .into_iter()
            .find(|it| hashes.contains(&Password::of(it)))
            .unwrap_or_else(|| REDACTED.into())
    }

    /// Prepares a `CONFIG SET`. Returns the arguments to send to a server, and whether this node
    /// must then wait for the new settings. An immutable parameter that is set to its current value
    /// is dropped.
    ///
    /// # Errors
    /// Fails if this node cannot apply a value, such as a `maxclients` above its file descriptor
    /// limit.
    pub(crate) fn prepare_set<'a>(
        &self,
        arguments: &[&'a [u8]],
    ) -> Result<(Vec<&'a [u8]>, bool), Reply> {
        let (pairs, []) = arguments.as_chunks() else { return Ok((arguments.to_vec(), false)) };
        let mut kept = Vec::new();
        let mut concerns_node = false;
        for [word, value] in pairs {
            let Some(row) = directives::parameter(word) else {
                return Ok((arguments.to_vec(), false));
            };
            let name = row.name;
            let most = max_clients_for_fd_limit().max(self.counters.max_connections() as usize);
            if name == "maxclients" && integer(value).is_some_and(|it| it > most as i64) {
                let why = format!(
                    "The operating system is not able to handle the specified number of clients, try with {most}"
                );
                return Err(config_set_failed(name, &why));
            }
            if name == "requirepass" {
                *locked(&self.counters.last_password.0) = value.to_vec();
                self.access.expect_new_password();
            }
            if row.is_mutable() || self.own_value(row) != *value {
                kept.extend([*word, *value]);
            }
            concerns_node |= name == "requirepass"
                || row.scope == Scope::Port
                || self.is_reported_from_file(row);
        }
        Ok((kept, concerns_node))
    }
}
