//! What the cluster stores from its servers' redis.conf files and from `CONFIG SET`.
//!
//! A value set with `CONFIG SET` survives restarts. It is discarded when the servers start with a
//! file whose value for that directive differs from the previous file's.
//!
//! A *directive* is a line of redis.conf, which `CONFIG` calls a parameter. The cluster *adopts* a
//! value, by storing it in its replicated settings, once a majority of the voters were started with
//! it.

use super::directives::{Directive, setting_for};
use super::{
    AUTH_FILE, Change, ClusterSettings, EVICT, EvictionPolicy, Options, RESTORED, Source,
    UNHASHED_USERS, default_of,
};

/// The setting that holds the directives about permissions, as a [`RedisConf`].
pub const REDIS_CONF: &str = "redis-conf";

/// The name prefix of entries for parameters that were set with `CONFIG SET` and have no setting of
/// their own.
pub const BY_CLIENT: &str = "redis.";

/// The name prefix of entries that hold the file's value for a setting or parameter. The value is
/// empty if the file does not set it.
pub const IN_FILE: &str = "file.";

/// The entry that holds the ID of the last `CONFIG REWRITE`, `ACL SAVE` or `ACL LOAD`.
///
/// Normally, a changed value in the servers' files counts as an operator's edit, and discards the
/// value that a client has set. If the servers report a new ID along with the changed values, the
/// files have only caught up with the clients' changes, so nothing is discarded.
pub const SAVED: &str = "file.saved";

/// An option indicating that the server was started with a password for `default`. The cluster
/// never adopts it.
pub const GIVES_PASSWORD: &str = "file.password";

/// The name of the line in a node's own directives that holds the path of its redis.conf.
pub const CONFIG_FILE: &str = "config-file";

/// The name of a marker line in a node's own directives. The line is present if Redis's protected
/// mode is on. Such a node serves other machines only while it requires a password or a client
/// certificate.
pub const PROTECTED_BY_PASSWORD: &str = "protected-by-password";

/// Validated directives, one per line, each consisting of a name, a space and a value. They contain
/// no password.
///
/// The value of a `user` line is the user's name, a space, and the text that follows
/// [`ACL_USER`](super::ACL_USER) in a stored user.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RedisConf<'a>(pub &'a str);

impl<'a> RedisConf<'a> {
    /// Returns all values of the directive `name`.
    pub fn all(self, name: &str) -> impl Iterator<Item = &'a str> {
        self.0.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(' '))
    }

    /// Returns the effective value of the directive `name`, which is the last one.
    pub fn get(self, name: &str) -> Option<&'a str> {
        self.all(name).last()
    }

    /// Returns the lines from [`SAVED`] onward, which override the earlier ones.
    #[must_use]
    pub fn saved(self) -> Self {
        RedisConf(&self.0[self.at_start().0.len()..])
    }

    /// Returns the lines before [`SAVED`], which are the directives that the host was started with.
    #[must_use]
    pub fn at_start(self) -> Self {
        let lines = self.0.split_inclusive('\n').take_while(|line| !line.starts_with(SAVED));
        RedisConf(&self.0[..lines.map(str::len).sum()])
    }

    /// Returns whether `acl-pubsub-default` grants new users access to all channels.
    pub fn gives_all_channels(self) -> bool {
        self.get("acl-pubsub-default") == Some("allchannels")
    }

    /// Returns the name and stored form of each user.
    pub fn users(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.all("user").filter_map(|value| value.split_once(' '))
    }

    /// Returns whether the host has directives about permissions, or had them in the past. A
    /// [`REDIS_CONF`] line records the latter. If this returns `false`, the host uses the cluster's
    /// copy of the users.
    pub fn has_had_rights(self) -> bool {
        !self.rights().is_empty() || self.get(REDIS_CONF).is_some()
    }

    /// Returns the value for the [`REDIS_CONF`] setting. The path of the ACL file is omitted
    /// because it may differ between hosts.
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
    /// Returns the cluster's copy of the directives about permissions.
    pub fn redis_conf(&self) -> RedisConf<'_> {
        RedisConf(self.value_or_default(REDIS_CONF))
    }

    /// Returns the value that `CONFIG SET` has assigned to a parameter.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.entry(&format!("{BY_CLIENT}{name}")).map(|entry| &*entry.value)
    }

    /// Returns the value that a client has assigned to a directive, including directives that are
    /// stored as settings.
    pub fn by_client(&self, row: &Directive) -> Option<String> {
        let Some((setting, _)) = setting_for(row.name, "") else {
            return self.parameter(row.name).map(str::to_owned);
        };
        let value = &self.entry(setting).filter(|it| it.source.is_client())?.value;
        let policy =
            value.parse().ok().filter(|_| setting == EVICT).map(EvictionPolicy::redis_name);
        Some(policy.unwrap_or(value).to_owned())
    }

    /// Returns whether a new user gets access to all channels.
    pub fn gives_all_channels(&self) -> bool {
        self.directive("acl-pubsub-default") == Some("allchannels")
    }

    /// Returns the value of a cluster-wide directive, from `CONFIG SET` or else from the servers'
    /// redis.conf. It is empty or `None` if neither sets it.
    pub fn directive(&self, name: &str) -> Option<&str> {
        self.parameter(name).or_else(|| self.file_value(name))
    }

    /// Returns whether this value of a setting comes from redis.conf, in which case `CONFIG SET`
    /// may override it.
    pub fn is_from_file(&self, name: &str, value: &str) -> bool {
        self.file_value(name)
            .is_some_and(|it| value == if it.is_empty() { default_of(name) } else { it })
    }

    /// Returns the value that the servers' redis.conf has for `name`, as recorded by the cluster.
    fn file_value(&self, name: &str) -> Option<&str> {
        self.entry(&format!("{IN_FILE}{name}")).map(|entry| &*entry.value)
    }

    /// Returns the change that adopts `options` and removes the entries that they supersede.
    pub fn adoption(&self, options: Options) -> Change {
        let is_save = options.contains_key(SAVED);
        let mut values = self.user_changes_for_adoption(&options);

        // An edited directive discards the value that a client has set for it. This does not apply
        // if the files changed only because they were saved.
        for name in
            options.keys().filter_map(|name| name.strip_prefix(IN_FILE)).filter(|_| !is_save)
        {
            let outdated = [format!("{BY_CLIENT}{name}"), name.to_owned()].into_iter();
            let outdated =
                outdated.filter(|it| self.entry(it).is_some_and(|it| it.source.is_client()));
            values.extend(outdated.map(|it| (it, None)));
            // A node does not submit an option for adoption if the cluster already has that value
            // from a client. Removing the client's entry would then lose the value, so store the
            // file's value instead.
            let in_file = options.get(&format!("{IN_FILE}{name}")).filter(|it| !it.is_empty());
            values.entry(name.to_owned()).and_modify(|value| *value = in_file.cloned());
        }

        // The first adoption ends the restored state, unless the users file is still being hashed.
        if self.is_restored() && options.get(AUTH_FILE).is_none_or(|it| it != UNHASHED_USERS) {
            values.insert(RESTORED.to_owned(), None);
        }
        values.extend(options.into_iter().map(|(name, value)| (name, Some(value))));
        Change { source: Source::Options, values }
    }
}
