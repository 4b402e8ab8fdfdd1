//! The directives that a node has from its host's redis.conf, and the parameters that its port obeys.

use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};

use base::input::text_file::{self, FileError};
use model::commands::setting_for;
use model::settings::directives::catalog::OF_PORTS;
use model::settings::{ACL_FILE_TIME, ClusterSettings, IN_FILE, Options, REDIS_CONF, RedisConf};

/// The parameters of [`OF_PORTS`], in its order.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Parameter {
    AclLogLength,
    MaxClients,
    SlowerThanMicros,
    SlowLogLength,
    TimeoutSeconds,
}

const UNSET: i64 = i64::MIN;

#[derive(Debug)]
pub(crate) struct Directives {
    /// `None` at a node that was not started in Redis's place.
    text: Option<String>,
    values: [AtomicI64; 5],
}

impl Default for Directives {
    fn default() -> Self {
        Directives { text: None, values: [UNSET; 5].map(AtomicI64::new) }
    }
}

impl Directives {
    /// Without the file, as after a move of the data folder, the cluster's copy counts.
    pub(crate) fn read(path: Option<&Path>) -> Result<Directives, FileError> {
        let path = path.filter(|it| !matches!(it.try_exists(), Ok(false)));
        let bytes = path.map(text_file::read).transpose()?;
        let text = bytes.map(|it| String::from_utf8_lossy(&it).into_owned());
        Ok(Directives { text, ..Directives::default() })
    }

    pub(crate) fn own(&self) -> RedisConf<'_> {
        RedisConf(self.text.as_deref().unwrap_or_default())
    }

    /// Its value, if that overrides the port's options.
    #[inline]
    pub(crate) fn get(&self, parameter: Parameter) -> Option<i64> {
        Some(self.values[parameter as usize].load(Ordering::Relaxed)).filter(|it| *it != UNSET)
    }

    pub(super) fn obey(&self, settings: &ClusterSettings) {
        for (name, value) in OF_PORTS.split(' ').zip(&self.values) {
            // The options have these two from the file already.
            let own = self.own().get(name).filter(|_| !["maxclients", "timeout"].contains(&name));
            let number = settings.parameter(name).or(own).and_then(|it| it.parse().ok());
            value.store(number.unwrap_or(UNSET), Ordering::Relaxed);
        }
    }

    /// The `given` options, with what the cluster adopts of these directives.
    pub(super) fn added_to(&self, given: &Options) -> Options {
        const OTHERS: [&str; 4] =
            ["acl-pubsub-default", "maxmemory", "maxmemory-policy", "notify-keyspace-events"];
        let mut all = given.clone();
        if self.text.is_none() {
            return all;
        }
        let own = self.own();
        all.extend(own.has_had_rights().then(|| (REDIS_CONF.to_owned(), own.rights())));
        all.extend(own.get(ACL_FILE_TIME).map(|time| (ACL_FILE_TIME.to_owned(), time.to_owned())));
        for name in OF_PORTS.split(' ').chain(OTHERS) {
            let text = own.get(name).unwrap_or_default();
            let (name, value) =
                setting_for(name, text).unwrap_or_else(|| (name, Ok(text.to_owned())));
            all.insert(format!("{IN_FILE}{name}"), value.unwrap_or_default());
        }
        all
    }
}
