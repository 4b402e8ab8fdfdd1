//! What the cluster keeps of its servers' redis.conf, and of `CONFIG SET`.
//!
//! A value from `CONFIG SET` outlasts restarts. It ends when the servers start with a file that has
//! another value for that directive than the file before.

use super::directives::{Directive, setting_for};
use super::{
    AUTH_FILE, Change, ClusterSettings, EVICT, EvictionPolicy, Options, RESTORED, Source,
    UNHASHED_USERS, catalog,
};

/// The directives about rights, as a [`RedisConf`].
pub const REDIS_CONF: &str = "redis-conf";

/// Begins the name of the entry with a parameter from `CONFIG SET` that is no setting of its own.
pub const BY_CLIENT: &str = "redis.";

/// Begins the name of the entry with the file's value for a setting or a parameter. It is empty if the
/// file has none.
pub const IN_FILE: &str = "file.";

/// The id of the last `CONFIG REWRITE`, `ACL SAVE` or `ACL LOAD`. Options that come with a new one are no
/// edit: the files have caught up with the clients.
pub const SAVED: &str = "file.saved";

/// An option that is never adopted: the server's start gives `default` a password.
pub const GIVES_PASSWORD: &str = "file.password";

/// A line in a node's own directives: the path of its redis.conf.
pub const CONFIG_FILE: &str = "config-file";

/// A line in a node's own directives: it serves other hosts only because its file has a password.
pub const PROTECTED_BY_PASSWORD: &str = "protected-by-password";

/// Checked directives, each in a line with its name, a blank and its value. They have no password.
/// The value of `user` is a name, a blank and what follows [`ACL_USER`](super::ACL_USER).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RedisConf<'a>(pub &'a str);

impl<'a> RedisConf<'a> {
    /// The values of the directives with this name.
    pub fn all(self, name: &str) -> impl Iterator<Item = &'a str> {
        self.0.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(' '))
    }

    /// The value that counts.
    pub fn get(self, name: &str) -> Option<&'a str> {
        self.all(name).last()
    }

    /// The lines from [`SAVED`] on, which override the earlier ones.
    #[must_use]
    pub fn saved(self) -> Self {
        RedisConf(&self.0[self.at_start().0.len()..])
    }

    /// The lines before [`SAVED`]: the directives that the host was started with.
    #[must_use]
    pub fn at_start(self) -> Self {
        let lines = self.0.split_inclusive('\n').take_while(|line| !line.starts_with(SAVED));
        RedisConf(&self.0[..lines.map(str::len).sum()])
    }

    /// Whether `acl-pubsub-default` gives new users all channels.
    pub fn gives_all_channels(self) -> bool {
        self.get("acl-pubsub-default") == Some("allchannels")
    }

    /// The names and the stored forms of its users.
    pub fn users(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.all("user").filter_map(|value| value.split_once(' '))
    }

    /// Whether its host has directives about rights, or a line with [`REDIS_CONF`] says that it had some. Any
    /// other host leaves the users to its cluster.
    pub fn has_had_rights(self) -> bool {
        !self.rights().is_empty() || self.get(REDIS_CONF).is_some()
    }

    /// The value of [`REDIS_CONF`]. The path of an ACL file may differ between hosts.
    pub fn rights(self) -> String {
        let lines = self.0.lines().filter_map(|line| match line.split_once(' ')? {
            ("user" | "rename-command", _) => Some(line),
            ("aclfile", path) if !path.is_empty() => Some("aclfile yes"),
            _ => None,
        });
        Vec::from_iter(lines).join("\n")
    }
}

impl ClusterSettings {
    /// The cluster's copy of the directives about rights.
    pub fn redis_conf(&self) -> RedisConf<'_> {
        RedisConf(self.value_or_default(REDIS_CONF))
    }

    /// The value that `CONFIG SET` has given to a parameter.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.entry(&format!("{BY_CLIENT}{name}")).map(|entry| &*entry.value)
    }

    /// The value that a client has given a directive, also one that is stored as a setting.
    pub fn by_client(&self, row: &Directive) -> Option<String> {
        let Some((setting, _)) = setting_for(row.name, "") else {
            return self.parameter(row.name).map(str::to_owned);
        };
        let value = &self.entry(setting).filter(|it| it.source.is_client())?.value;
        let policy =
            value.parse().ok().filter(|_| setting == EVICT).map(EvictionPolicy::redis_name);
        Some(policy.unwrap_or(value).to_owned())
    }

    /// Whether a new user gets all channels.
    pub fn gives_all_channels(&self) -> bool {
        const NAME: &str = "acl-pubsub-default";
        self.parameter(NAME).or_else(|| self.in_file(NAME)) == Some("allchannels")
    }

    /// Whether this value of a setting comes from redis.conf, so that `CONFIG SET` may override it.
    pub fn is_from_file(&self, name: &str, value: &str) -> bool {
        self.in_file(name)
            .is_some_and(|it| value == if it.is_empty() { catalog::default(name) } else { it })
    }

    fn in_file(&self, name: &str) -> Option<&str> {
        self.entry(&format!("{IN_FILE}{name}")).map(|entry| &*entry.value)
    }

    /// The change by which the cluster adopts these options, and drops what they outdate.
    pub fn adoption(&self, options: Options) -> Change {
        let is_save = options.contains_key(SAVED);
        let mut values = self.users_after(&options);
        for name in
            options.keys().filter_map(|name| name.strip_prefix(IN_FILE)).filter(|_| !is_save)
        {
            let outdated = [format!("{BY_CLIENT}{name}"), name.to_owned()].into_iter();
            let outdated =
                outdated.filter(|it| self.entry(it).is_some_and(|it| it.source.is_client()));
            values.extend(outdated.map(|it| (it, None)));
            // The option has not been offered if it had the client's value, so the file stands in for it.
            let in_file = options.get(&format!("{IN_FILE}{name}")).filter(|it| !it.is_empty());
            values.entry(name.to_owned()).and_modify(|value| *value = in_file.cloned());
        }
        if self.is_restored() && options.get(AUTH_FILE).is_none_or(|it| it != UNHASHED_USERS) {
            values.insert(RESTORED.to_owned(), None);
        }
        values.extend(options.into_iter().map(|(name, value)| (name, Some(value))));
        Change { source: Source::Options, values }
    }
}
