//! The options that are settings of the cluster, in the form in which the cluster stores them.

use clap::ValueEnum;
use model::settings::{
    AUTH_FILE, BACKUP_EVERY, BACKUP_TO, DEAD_AFTER, EVICT, KEEP, KEEP_LOG, MAX_ITEM_SIZE,
    MEMORY_LIMIT, Options, READS, REQUIRE_TLS,
};

use super::{RawOptions, ServerOptions};
use crate::output::CommandResult;

impl ServerOptions {
    /// The value of each setting that an option stands for. A node adds the users of its file.
    fn settings(&self) -> Options {
        let access = self.port.read().access;
        let place = self.backup_to.as_ref().map(ToString::to_string);
        let mut all = vec![
            (REQUIRE_TLS, access.required_tls().to_string()),
            (MEMORY_LIMIT, self.memory_limit.to_string()),
            (EVICT, word(&self.evict)),
            (MAX_ITEM_SIZE, self.max_item_size.to_string()),
            (READS, word(&self.reads)),
            (DEAD_AFTER, self.dead_after.as_millis().to_string()),
            (BACKUP_TO, place.unwrap_or_default()),
            (BACKUP_EVERY, self.backup_every.as_millis().to_string()),
            (KEEP, self.keep.to_string()),
            (KEEP_LOG, self.keep_log.to_string()),
        ];
        all.extend(access.users.is_none().then(|| (AUTH_FILE, String::new())));
        all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

fn word(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}

impl RawOptions {
    /// The settings that these options give. A node leaves all others to its cluster.
    pub(crate) fn settings(&self) -> CommandResult<Options> {
        let mut settings = self.read::<ServerOptions>()?.settings();
        settings.retain(|name, _| match name.as_str() {
            REQUIRE_TLS => self.has("tls_cert"),
            name => self.has(&name.replace('-', "_")),
        });
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use model::settings::ALL;
    use server::config::BackupPlan;

    use super::*;

    #[test]
    fn the_defaults_of_settings_are_those_of_the_options() {
        let options =
            RawOptions::default().with("backup_to", "/b").read::<ServerOptions>().unwrap();
        for (name, value) in options.settings().iter().filter(|(name, _)| *name != BACKUP_TO) {
            assert_eq!(ALL.iter().find(|it| it.name == name).unwrap().default, value, "{name}");
        }
        let plan = options.config("a", "a".as_ref(), "key".into()).backups;
        assert_eq!(plan, Some(BackupPlan::to("/b".parse().unwrap())));
    }

    #[test]
    fn only_given_options_count_and_equal_values_are_equal_texts() {
        let settings =
            |name, value: &str| RawOptions::default().with(name, value).settings().unwrap();
        assert_eq!(settings("heartbeat", "20ms"), Options::new());
        assert_eq!(settings("dead_after", "1m"), settings("dead_after", "60s"));
        assert_eq!(settings("auth_file", ""), Options::from([(AUTH_FILE.into(), String::new())]));
        assert_eq!(settings("memory_limit", "2")[MEMORY_LIMIT], "2097152");
    }
}
