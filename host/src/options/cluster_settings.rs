//! The options that are settings of the cluster, in the form in which the cluster stores them.
//!
//! An option of servers is a setting if the catalog of settings has its name. The type of its value
//! decides about the stored form.

use std::time::Duration;

use clap::ArgMatches;
use model::settings::{ALL, AUTH_FILE, EvictionPolicy, KeyspaceEvents, Options, REQUIRE_TLS};
use tools::backup::repository::Location;

use super::{ClientPort, RawOptions, ServerOptions};
use crate::output::CommandResult;

impl RawOptions {
    /// The settings that these options give. A node leaves all others to its cluster.
    pub fn settings(&self) -> CommandResult<Options> {
        let matches = self.matches::<ServerOptions>()?;
        let access = self.read::<ClientPort>()?.read().access;
        let value = |name: &str| match name {
            REQUIRE_TLS => self.has("tls_cert").then(|| access.required_tls().to_string()),
            // A node adds the users of its file.
            AUTH_FILE => (self.has("auth_file") && access.users.is_none()).then(String::new),
            name => {
                let option = name.replace('-', "_");
                self.has(&option).then(|| stored(&matches, &option))?
            }
        };
        Ok(ALL.iter().filter_map(|it| Some((it.name.to_owned(), value(it.name)?))).collect())
    }
}

/// The stored form of an option's value. Equal values have equal texts.
fn stored(matches: &ArgMatches, option: &str) -> Option<String> {
    fn get<'a, T: Clone + Send + Sync + 'static>(all: &'a ArgMatches, name: &str) -> Option<&'a T> {
        all.try_get_one(name).ok()?
    }
    // What is none of these types is one of several words.
    let word = || Some(matches.try_get_raw(option).ok()??.next()?.to_str()?.to_lowercase());
    (get::<Duration>(matches, option).map(|time| time.as_millis().to_string()))
        .or_else(|| get(matches, option).map(u64::to_string))
        .or_else(|| get(matches, option).map(usize::to_string))
        .or_else(|| get(matches, option).map(bool::to_string))
        .or_else(|| get(matches, option).map(Location::to_string))
        .or_else(|| get(matches, option).map(EvictionPolicy::to_string))
        .or_else(|| get(matches, option).map(KeyspaceEvents::to_string))
        .or_else(word)
}

#[cfg(test)]
mod tests {
    use model::settings::{
        BACKUP_TO, CLUSTER_CLIENTS, EVICT, KEEP_LOG, MEMORY_LIMIT, NOTIFY_KEYSPACE_EVENTS,
        PUBLIC_QUEUES, RDB_FORMAT, RETURN_IN_DOUBT, SCRIPT_TIME, SENTINEL_NAME, VOTERS,
    };
    use server::config::BackupPlan;

    use super::*;

    #[test]
    fn the_defaults_of_settings_are_those_of_the_options() {
        let defaults = RawOptions::default().matches::<ServerOptions>().unwrap();
        for it in ALL.iter().filter(|it| {
            ![
                AUTH_FILE,
                BACKUP_TO,
                CLUSTER_CLIENTS,
                NOTIFY_KEYSPACE_EVENTS,
                PUBLIC_QUEUES,
                REQUIRE_TLS,
                RDB_FORMAT,
                RETURN_IN_DOUBT,
                SCRIPT_TIME,
                SENTINEL_NAME,
                VOTERS,
            ]
            .contains(&it.name)
        }) {
            let default = stored(&defaults, &it.name.replace('-', "_"));
            assert_eq!(default.as_deref(), Some(it.default), "{}", it.name);
        }
        let options =
            RawOptions::default().with("backup_to", "/b").read::<ServerOptions>().unwrap();
        assert_eq!(
            options.port.read().access.required_tls().to_string(),
            ALL.iter().find(|it| it.name == REQUIRE_TLS).unwrap().default
        );
        let config = options.config("a", "a".as_ref(), "key".into());
        assert_eq!(config.history_bytes, model::limits::DEFAULT_HISTORY_BYTES);
        assert_eq!(config.backups, Some(BackupPlan::to("/b".parse().unwrap())));
    }

    #[test]
    fn only_given_options_count_and_equal_values_are_equal_texts() {
        let settings =
            |name, value: &str| RawOptions::default().with(name, value).settings().unwrap();
        assert_eq!(settings("heartbeat", "20ms"), Options::new());
        assert_eq!(settings("dead_after", "1m"), settings("dead_after", "60s"));
        assert_eq!(settings("auth_file", ""), Options::from([(AUTH_FILE.into(), String::new())]));
        assert_eq!(settings("memory_limit", "2")[MEMORY_LIMIT], "2097152");
        assert_eq!(settings("evict", "LRU")[EVICT], "lru");
        for (name, stored) in
            [("allkeys-lru", "lru"), ("noeviction", "none"), ("volatile-lru", "volatile-lru")]
        {
            assert_eq!(settings("evict", name)[EVICT], stored);
        }
        assert_eq!(settings("keep_log", "yes")[KEEP_LOG], "true");
        assert_eq!(settings("backup_to", "/B")[BACKUP_TO], "/B");
        assert_eq!(settings("backup_to", "")[BACKUP_TO], "");
    }
}
