//! [`Config`], which holds the parsed option values of a command or a node.
//!
//! A value is looked up by its [`Key`], one of the constants in [`options`](crate::options). A node
//! *records* its options in its directory, so that later starts need not repeat them.

use std::any::Any;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::os::dns::Remote;
use frontend::{
    AccessFiles, AnnounceOptions, MAX_PAUSE, PortOptions, SocketRules, TlsFiles, UnixSocketFile,
};
use model::limits::REQUEST_DEADLINE;
use model::settings;
use model::shards::Announcement;

use crate::commands::StartCommand;
use crate::config_file::ConfigFile;
use crate::error::{Error, Result};
use crate::key::Scope;
use crate::key::{Definition, Key, NodeKind, Origin, Value};
use crate::options::*;
use crate::values::DEFAULT_DIR;

/// The parsed options of a command or a node, each with its origin.
#[derive(Clone, Default, Debug)]
pub struct Config {
    pub(crate) values: BTreeMap<&'static str, Value>,
    /// The absolute path of the TOML file. An empty path clears the path that the node has
    /// recorded.
    pub(crate) file_path: Option<String>,
    /// The TOML file's contents, if this process has read it.
    pub(crate) file: Option<Arc<ConfigFile>>,
    /// Whether this node shares the TOML file with another node that uses the file's top-level
    /// [exclusive](Definition::is_exclusive) options, such as ports. This node then ignores them.
    pub(crate) shares_file: bool,
    /// Whether to ignore recorded values that came from environment variables. This is set under a
    /// supervisor, which passes the complete environment at every start. A variable that is missing
    /// there has been removed, so its old value must not return.
    pub(crate) has_complete_environment: bool,
    /// The options whose values from earlier starts are discarded.
    pub(crate) resets: Vec<&'static str>,
    /// The origins of the address options that were given at earlier starts.
    pub(crate) earlier_addresses: BTreeMap<&'static str, Origin>,
    /// Whether no other host knows the addresses of these nodes. If so, a node may move to another
    /// port, unless the user chose its port.
    pub is_standalone: bool,
}

impl Config {
    /// Returns the value of an option if any source sets it, ignoring the default.
    pub fn given<T: Any + Clone>(&self, key: Key<T>) -> Option<T> {
        self.values.get(key.name)?.downcast_ref().cloned()
    }

    /// Returns the value of an option, or its default. Panics if it has neither.
    pub fn get<T: Any + Clone>(&self, key: Key<T>) -> T {
        self.value_or_default(&key)
            .and_then(|it| it.downcast_ref().cloned())
            .expect("no value or default")
    }

    fn value_or_default(&self, option: &Definition) -> Option<Value> {
        let default = || option.parse(option.default?.as_ref(), Origin::CommandLine).ok();
        self.values.get(option.name).cloned().or_else(default)
    }

    /// Returns the source of an option's value, or `None` if the option is not set.
    pub fn origin<T>(&self, key: Key<T>) -> Option<Origin> {
        self.values.get(key.name).map(|it| it.origin)
    }

    /// Returns whether any source sets this option.
    pub fn is_set<T>(&self, key: Key<T>) -> bool {
        self.values.contains_key(key.name)
    }

    /// Iterates over the options that are set, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static Definition, &Value)> {
        self.values.iter().filter_map(|(name, value)| Some((find(name)?, value)))
    }

    /// Returns the data directory given by `--dir`, or the default one.
    pub fn dir(&self) -> PathBuf {
        self.given(DIR).unwrap_or_else(|| DEFAULT_DIR.into())
    }

    /// Returns the addresses given by `--join`, which may be empty.
    pub fn join(&self) -> Vec<Remote> {
        self.given(JOIN).unwrap_or_default()
    }

    /// Sets an option as if it had been given on the command line.
    pub fn set<T: Any + Debug + Display + PartialEq + Send + Sync>(
        &mut self,
        key: Key<T>,
        value: T,
    ) {
        self.put(key, value.to_string(), value);
    }

    /// Sets a list option. An empty list unsets the option.
    pub fn set_list<T: Any + Debug + Display + PartialEq + Send + Sync>(
        &mut self,
        key: Key<Vec<T>>,
        items: Vec<T>,
    ) {
        match items.iter().map(T::to_string).reduce(|list, item| format!("{list},{item}")) {
            Some(text) => self.put(key, text, items),
            None => self.unset(key),
        }
    }

    /// Sets an option that names a file. `None` clears the path that the node has recorded.
    pub fn set_file(&mut self, key: Key<Option<PathBuf>>, path: Option<&Path>) {
        let text = path.map_or_default(|it| it.display().to_string());
        self.put(key, text, path.map(Path::to_owned));
    }

    fn put<T: Any + Debug + PartialEq + Send + Sync>(
        &mut self,
        key: Key<T>,
        text: String,
        value: T,
    ) {
        self.values
            .insert(key.name, Value { typed: Arc::new(value), text, origin: Origin::CommandLine });
    }

    /// Parses `raw` and stores it as the value of `option`.
    ///
    /// # Errors
    /// Fails if `raw` is not a valid value for the option.
    pub fn parse(&mut self, option: &Definition, raw: impl AsRef<OsStr>, origin: Origin) -> Result {
        self.values.insert(option.name, option.parse(raw.as_ref(), origin).map_err(Error)?);
        Ok(())
    }

    /// Removes an option's value.
    pub fn unset<T>(&mut self, key: Key<T>) {
        self.values.remove(key.name);
    }

    /// Returns an option's value as text, if it is set.
    pub fn text<T>(&self, key: Key<T>) -> Option<&str> {
        self.values.get(key.name).map(|value| &*value.text)
    }

    /// Returns a copy without the exclusive options, such as ports, whose values only one node of a
    /// host can use.
    #[must_use]
    pub fn without_exclusive(&self) -> Config {
        let mut shared = self.clone();
        self.iter()
            .filter(|(it, _)| it.is_exclusive)
            .for_each(|(it, _)| _ = shared.values.remove(it.name));
        shared
    }

    /// Fills in unset options from `other`, which holds the options of a node of another cluster.
    /// Skips the options that apply only to that node or its cluster: addresses, exclusive options,
    /// `--expect` and `--standby`. Also skips the options of the command itself.
    pub fn inherit(&mut self, other: &Config) {
        for (option, value) in other.iter() {
            let is_shared = matches!(option.scope, Scope::Node | Scope::Only(_))
                && !option.is_exclusive
                && ![EXPECT.name, STANDBY.name].contains(&option.name);
            if is_shared {
                self.values.entry(option.name).or_insert_with(|| value.clone());
            }
        }
    }

    /// Returns the subset of a host's options that applies to one node. Exclusive options, such as
    /// ports, go only to the one node for which `is_first` is true.
    #[must_use]
    pub fn for_node(&self, kind: NodeKind, is_first: bool) -> Config {
        let mut node = self.clone();
        node.values.retain(|name, _| {
            find(name).is_some_and(|it| {
                StartCommand::Add(kind).accepts(it) && (is_first || !it.is_exclusive)
            })
        });
        // The caller that starts the node sets these options itself.
        node.values.retain(|name, _| {
            ![DIR.name, NAME.name, FOREGROUND.name, IDLE_WHEN_REMOVED.name].contains(name)
        });
        if let Some(ip) = self.values.get(IP.name) {
            node.values.extend([CIP, SIP].map(|key| (key.name, ip.clone())));
        }
        node.shares_file |= !is_first && self.file_path.is_some();
        node
    }

    /// Returns whether the effective value of `option` differs between `self` and `other`.
    pub fn differs(&self, other: &Config, option: &Definition) -> bool {
        self.value_or_default(option) != other.value_or_default(option)
    }

    /// Checks that the options of a server are consistent with each other.
    ///
    /// # Errors
    /// Fails if `--evict` is set without a memory limit, or if the heartbeat interval is not
    /// shorter than the election timeout.
    pub fn check_server(&self) -> Result {
        let evict = self.get(EVICT);
        // Redis accepts `maxmemory-policy` on its own, because `CONFIG SET` can add the limit
        // later.
        let is_directive = self.origin(EVICT) == Some(Origin::Redis);
        if evict.evicts() && self.get(MEMORY_LIMIT) == 0 && !is_directive {
            return Err(Error(format!(
                "--evict {evict} needs a memory limit: set one with --memory-limit"
            )));
        }
        let heartbeat = self.get(HEARTBEAT);
        let (shortest, longest) = self.get(ELECTION_TIMEOUT);
        if heartbeat < shortest {
            return Ok(());
        }
        Err(Error(format!(
            "the heartbeat ({heartbeat:?}) must be shorter than the election timeout \
             ({shortest:?}..{longest:?}): choose a shorter --heartbeat or a longer --election-timeout"
        )))
    }

    /// Checks that the TLS options are complete. If only the certificate or only the key were
    /// given, the port would not use TLS at all.
    pub(crate) fn check_tls(&self) -> Result {
        let needs = [(TLS_CERT, TLS_KEY), (TLS_KEY, TLS_CERT), (TLS_CLIENT_CA, TLS_CERT)];
        match needs.into_iter().find(|(one, other)| self.is_set(*one) && !self.is_set(*other)) {
            Some((one, other)) => Err(Error(format!("--{} needs --{}", one.name, other.name))),
            None => Ok(()),
        }
    }

    /// Returns the user file and the TLS files that control access to the client port.
    pub fn access_files(&self) -> AccessFiles {
        let tls = self.get(TLS_CERT).zip(self.get(TLS_KEY));
        AccessFiles {
            users: self.get(AUTH_FILE),
            tls: tls.map(|(cert, key)| TlsFiles { cert, key, client_ca: self.get(TLS_CLIENT_CA) }),
        }
    }

    /// Builds the configuration of the client port from these options.
    pub fn client_port(&self) -> PortOptions {
        let answer_within = self.get(ANSWER_WITHIN).0;
        PortOptions {
            threads: self.get(THREADS),
            max_connections: self.get(MAX_CONNECTIONS),
            idle_timeout: Some(self.get(IDLE_TIMEOUT)).filter(|idle| !idle.is_zero()),
            max_buffer_bytes: self.get(CLIENT_BUFFERS),
            answer_within: answer_within.unwrap_or(REQUEST_DEADLINE),
            max_pause: answer_within.is_none().then_some(MAX_PAUSE),
            log_slow: Some(self.get(LOG_SLOW)).filter(|slow| !slow.is_zero()),
            logs_keys: !self.get(HIDE_USER_DATA_FROM_LOG),
            allow_shutdown: self.get(ENABLE_SHUTDOWN),
            unix_socket: self.get(UNIX_SOCKET).map(|path| UnixSocketFile {
                path,
                mode: self.get(UNIX_MASK),
                group: self.given(UNIX_GROUP),
            }),
            entrances: SocketRules {
                plain_port: self.get(PLAIN_PORT).map(|it| it.value),
                is_unix_plain: self.get(UNIX_PLAIN),
                is_unix_only: self.get(UNIX_ONLY),
                is_internal: false,
            },
            announce: AnnounceOptions {
                announcement: Announcement {
                    ip: self.given(CLUSTER_ANNOUNCE_IP).flatten(),
                    hostname: self.given(CLUSTER_ANNOUNCE_HOSTNAME).flatten(),
                    port: self.given(CLUSTER_ANNOUNCE_PORT).filter(|port| *port != 0),
                    tls_port: self.given(CLUSTER_ANNOUNCE_TLS_PORT).filter(|port| *port != 0),
                },
                endpoint_type: self.get(CLUSTER_PREFERRED_ENDPOINT_TYPE),
            },
            proxies: self.get(PROXY_PROTOCOL),
            directives: self.get(DIRECTIVES_FILE),
            access: self.access_files(),
        }
    }

    /// Returns the cluster settings that these options set explicitly. For all other settings, the
    /// node uses the cluster's value.
    pub fn settings(&self) -> settings::Options {
        let stored = |(option, value): (&Definition, &Value)| {
            Some((option.name.to_owned(), option.setting?.parse(&value.text).ok()?))
        };
        let mut all = settings::Options::from_iter(self.iter().filter_map(stored));
        // An empty `--auth-file` clears the users from an earlier file, so it is reported as an
        // empty setting. If a file is given, the node adds its users to the settings later.
        all.retain(|name, path| name != settings::AUTH_FILE || path.is_empty());
        if self.is_set(TLS_CERT) {
            let tls = self.access_files().required_tls();
            all.insert(settings::REQUIRE_TLS.to_owned(), tls.to_string());
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings_of(name: &str, text: &str) -> settings::Options {
        let mut config = Config::default();
        config.parse(find(name).unwrap(), text, Origin::CommandLine).unwrap();
        config.settings()
    }

    #[test]
    fn settings_contain_only_given_options_in_canonical_form() {
        assert_eq!(settings_of("heartbeat", "20ms"), settings::Options::new());
        assert_eq!(settings_of("auth-file", "/users"), settings::Options::new());
        assert_eq!(settings_of("tls-cert", "")[settings::REQUIRE_TLS], "false");
        for (name, text, stored) in [
            ("dead-after", "1m", "60000"),
            ("dead-after", "60s", "60000"),
            ("memory-limit", "2", "2097152"),
            ("evict", "LRU", "lru"),
            ("evict", "allkeys-lru", "lru"),
            ("evict", "noeviction", "none"),
            ("evict", "volatile-lru", "volatile-lru"),
            ("keep-log", "yes", "true"),
            ("reads", "Lease", "lease"),
            ("backup-to", "/B", "/B"),
            ("backup-to", "file:///B", "/B"),
            ("auth-file", "", ""),
        ] {
            assert_eq!(settings_of(name, text), [(name.into(), stored.into())].into());
        }
    }
}
