//! The users stored in the settings. Each user is defined by the first of these sources that has
//! its name:
//!
//! 1. The user's entry in the settings, created by `store user` or by an ACL command.
//! 2. The servers' redis.conf or ACL file.
//! 3. The servers' *users file* (`--auth-file`). `requirepass` counts as such a file.
//!
//! A node treats an entry that it cannot parse as a removed user, and requires all clients to log
//! in. It therefore never admits a user whose rules it cannot enforce.

use std::collections::{BTreeMap, BTreeSet};

use super::redis_conf::{REDIS_CONF, RedisConf, SAVED};
use super::{AUTH_FILE, Change, ClusterSettings, Entry, Options, Source, StoredUser};

/// The name prefix of user entries. `store user` writes a [`StoredUser`] as the value, or an empty
/// value for a removed user.
pub const USER: &str = "user.";

/// The name suffix of the entry that holds a user's old password during a rotation. It cannot
/// collide with a user name, because names never contain a line feed. The value is also a
/// [`StoredUser`].
pub const OLD_PASSWORD: &str = "\n(old password)";

/// The user for clients that do not specify one.
pub const DEFAULT_USER: &str = "default";

/// The value prefix for a user with ACL rules. It is followed by the revision at which the user was
/// created and by the rules, separated by tabs.
pub const ACL_USER: &str = "acl\t";

/// The value for a user that an ACL command has deleted. Unlike an empty value, it does not make
/// logins mandatory.
pub const DELETED_USER: &str = "deleted";

/// The value of a placeholder entry that releases up to 1.1.0 write for each user that redis.conf
/// defines or restricts. It has no effect, and the next adoption removes it.
const IN_REDIS_CONF: &str = "in redis.conf";

/// The name prefix of an entry that marks a user as redefined. The mark is set when a client has
/// changed a user, and a majority of the voters later report a new definition of that user in their
/// users files.
///
/// The files of the remaining nodes may still contain the password that the client revoked. For a
/// marked user, every node therefore prefers the cluster's copy of the file to its own.
const REDEFINED: &str = "redefined-user.";

/// The hidden setting that marks the users as those of a backup, until the first start after the
/// restore. A recovered cluster, and a server that Redis's file has replaced, count as restored
/// too. Their users are current, so they lack this mark.
const USERS_FROM_BACKUP: &str = "users-from-backup";

impl ClusterSettings {
    /// Returns these settings of a backup, marked so that all their users are dropped if the
    /// configuration of the first start defines any user.
    #[must_use]
    pub fn with_users_from_backup(&self) -> ClusterSettings {
        let mut marked = self.clone();
        if self.entries.keys().any(|name| is_about_users(name)) {
            let mark = Entry { value: true.to_string(), source: Source::Options };
            marked.entries.insert(USERS_FROM_BACKUP.to_owned(), mark);
        }
        marked
    }

    /// Returns the user entries, each with the user's name.
    pub fn user_entries(&self) -> impl Iterator<Item = (&str, &Entry)> {
        self.entries.iter().filter_map(|(name, entry)| Some((name.strip_prefix(USER)?, entry)))
    }

    /// Returns the users in the cluster's copy of the servers' users file.
    pub fn file_users(&self) -> impl Iterator<Item = StoredUser> {
        let lines = self.entry(AUTH_FILE).into_iter().flat_map(|entry| entry.value.lines());
        lines.filter_map(|line| line.parse().ok())
    }

    /// Returns the users added by `store user`.
    pub fn added_users(&self) -> impl Iterator<Item = StoredUser> {
        self.user_entries().filter_map(|(_, entry)| entry.value.parse().ok())
    }

    /// Returns the name and stored form of each user with ACL rules, on a node configured with
    /// `conf`.
    pub fn acl_users<'a>(
        &'a self,
        conf: RedisConf<'a>,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let set = self
            .user_entries()
            .filter_map(|(name, it)| Some((name, it.value.strip_prefix(ACL_USER)?)));
        set.chain(conf.users().filter(|(name, _)| !self.overrides_user(name.as_bytes())))
    }

    /// Returns whether an entry in the settings has replaced or removed the files' definition of
    /// the user `name`.
    pub fn overrides_user(&self, name: &[u8]) -> bool {
        let entry = str::from_utf8(name).ok().and_then(|name| self.entry(&format!("{USER}{name}")));
        entry.is_some_and(|it| it.value != IN_REDIS_CONF)
    }

    /// Returns whether the cluster's copy of the users file takes precedence for the user `name`,
    /// even on a node that has its own file.
    pub fn has_redefined_user(&self, name: &[u8]) -> bool {
        let mark = format!("{REDEFINED}{}", String::from_utf8_lossy(name));
        self.entry(&mark).is_some() && self.file_users().next().is_some()
    }

    /// Returns the names of all users, with or without ACL rules.
    pub fn user_names(&self) -> BTreeSet<Vec<u8>> {
        let with_rules = self.acl_users(self.redis_conf()).map(|(name, _)| name.into());
        self.users().map(|user| user.name).chain(with_rules).collect()
    }

    /// Returns the users without ACL rules, as seen by a node without its own users file. A user
    /// appears once per password, with the old password last.
    pub fn users(&self) -> impl Iterator<Item = StoredUser> {
        let in_conf = BTreeSet::from_iter(self.redis_conf().users().map(|it| it.0.as_bytes()));
        let is_in_effect = move |user: &StoredUser| {
            !self.overrides_user(&user.name) && !in_conf.contains(&user.name[..])
        };
        self.file_users().filter(is_in_effect).chain(self.added_users())
    }

    /// Returns the names of the users that the servers' files define.
    pub fn names_in_files(&self) -> BTreeSet<String> {
        user_definitions(self.value_or_default(AUTH_FILE), self.redis_conf()).into_keys().collect()
    }

    /// Returns whether the servers have `--auth-file` or `requirepass`.
    pub fn has_file_of_users(&self) -> bool {
        !self.value_or_default(AUTH_FILE).is_empty()
    }

    /// Returns whether clients must log in. This remains true after the last user is removed.
    pub fn needs_login(&self) -> bool {
        self.needs_login_by(self.redis_conf())
    }

    /// Returns whether clients must log in on a node configured with `conf`.
    pub fn needs_login_by(&self, conf: RedisConf<'_>) -> bool {
        if let Some((_, rules)) = self.acl_users(conf).find(|(name, _)| *name == DEFAULT_USER) {
            // If there is a users file, logins stay required even if redis.conf declares `default`
            // as `nopass`. Only a client's change to that user can lift the requirement.
            let is_required_by_file =
                self.has_file_of_users() && !self.overrides_user(DEFAULT_USER.as_bytes());
            return is_required_by_file
                || !["on", "nopass"].iter().all(|flag| rules.split('\t').any(|it| it == *flag));
        }

        // `default` has no ACL rules. Logins are then required by a users file, by an entry for
        // `default`, or by any entry that `store user` has written.
        let is_acl_entry = |value: &str| {
            value.starts_with(ACL_USER) || [DELETED_USER, IN_REDIS_CONF].contains(&value)
        };
        self.has_file_of_users()
            || self.overrides_user(DEFAULT_USER.as_bytes())
            || self.user_entries().any(|(_, entry)| !is_acl_entry(&entry.value))
    }

    /// Returns the users that ACL commands have changed, each with its stored form, or with `None`
    /// if it was deleted.
    pub fn users_by_clients(&self) -> BTreeMap<&str, Option<&str>> {
        let entries = self.user_entries().filter(|(_, entry)| is_changed_by_client(entry));
        entries.map(|(name, entry)| (name, entry.value.strip_prefix(ACL_USER))).collect()
    }

    /// If a client has disabled the password of `default`, returns the change that restores the
    /// files' definition of that user.
    pub fn password_reset(&self) -> Option<Change> {
        let key = format!("{USER}{DEFAULT_USER}");
        self.entry(&key).filter(|it| it.source.is_client() && !self.needs_login())?;
        Some(Change::of(Source::Options, &key, None))
    }

    /// Returns the changes to user entries that result when the cluster adopts the options
    /// `adopted`.
    ///
    /// If an edited file defines a user differently than before, the file wins, and any changes
    /// that ACL commands made to that user are discarded. All other users are unaffected, unless
    /// they come from a backup and `adopted` defines users of its own.
    pub(super) fn user_changes_for_adoption(
        &self,
        adopted: &Options,
    ) -> BTreeMap<String, Option<String>> {
        if self.entry(USERS_FROM_BACKUP).is_none() {
            return self.changes_for_edited_files(adopted);
        }
        // The backup may be older than the deletion of any of its users.
        let value = |name: &str| adopted.get(name).map_or("", String::as_str);
        let conf = RedisConf(value(REDIS_CONF));
        let defines_users =
            !value(AUTH_FILE).is_empty() || conf.get("user").or(conf.get("aclfile")).is_some();
        let is_dropped =
            |name: &str| name == USERS_FROM_BACKUP || defines_users && is_about_users(name);
        let mut kept = self.clone();
        let dropped = kept.entries.extract_if(.., |name, _| is_dropped(name));
        let mut changes = BTreeMap::from_iter(dropped.map(|(name, _)| (name, None)));
        changes.extend(kept.changes_for_edited_files(adopted));
        changes
    }

    /// Returns the changes to the entries of the users whose definitions `adopted` changes.
    fn changes_for_edited_files(&self, adopted: &Options) -> BTreeMap<String, Option<String>> {
        let new_value = |name: &str| adopted.get(name).map_or(self.value_or_default(name), |it| it);
        let first_start_value =
            |name: &str| adopted.get(name).filter(|_| self.is_restored()).map_or("", |it| it);
        // After a restore, the users given at the first start replace the backup's users of the
        // same names.
        let replaced = user_definitions(
            first_start_value(AUTH_FILE),
            RedisConf(first_start_value(REDIS_CONF)),
        );

        // Drop the backup's redis.conf rules for those users, because the rules would take
        // precedence over the new users file.
        let is_shadowing = |line: &&str| {
            !adopted.contains_key(REDIS_CONF)
                && RedisConf(line).users().any(|it| replaced.contains_key(it.0))
        };
        let conf =
            Vec::from_iter(new_value(REDIS_CONF).lines().filter(|it| !is_shadowing(it))).join("\n");
        let conf_change =
            (conf != new_value(REDIS_CONF)).then(|| (REDIS_CONF.to_owned(), Some(conf.clone())));
        let conf = RedisConf(&conf);

        // Collect each user's definition before and after the adoption.
        let is_save = adopted.contains_key(SAVED);
        let old = user_definitions(self.value_or_default(AUTH_FILE), self.redis_conf());
        let mut new = user_definitions(new_value(AUTH_FILE), conf);
        // Adding the first users file ends passwordless access as `default`, even if the file does
        // not define that user.
        if !self.has_file_of_users() && !new_value(AUTH_FILE).is_empty() && !self.needs_login() {
            new.entry(DEFAULT_USER.to_owned()).or_default();
        }

        // Remove the entries that the files supersede.
        let superseded = self.user_entries().filter(|(name, entry)| {
            let is_redefined = !is_save && old.get(*name) != new.get(*name);
            entry.value == IN_REDIS_CONF
                || is_changed_by_client(entry) && is_redefined
                || replaced.contains_key(*name)
        });
        // A saved user that the cluster does not know was deleted while the files were being saved.
        let deleted = conf.users().filter(|(name, _)| {
            is_save
                && *name != DEFAULT_USER
                && !old.contains_key(*name)
                && !self.overrides_user(name.as_bytes())
        });
        superseded
            .map(|(name, _)| (format!("{USER}{name}"), None))
            .chain(
                deleted.map(|(name, _)| (format!("{USER}{name}"), Some(DELETED_USER.to_owned()))),
            )
            .chain(conf_change)
            .chain(self.mark_changes_for_adoption(new_value(AUTH_FILE)))
            .collect()
    }

    /// Returns the [`REDEFINED`] marks to add or remove when the cluster adopts `auth_file`.
    fn mark_changes_for_adoption(&self, auth_file: &str) -> Vec<(String, Option<String>)> {
        let [old, new] = [self.value_or_default(AUTH_FILE), auth_file]
            .map(|file| user_definitions(file, RedisConf("")));
        let redefined =
            old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
        let changes = redefined.filter_map(|name| {
            let mark = format!("{REDEFINED}{name}");
            let entry = self.entry(&format!("{USER}{name}"));
            match old.contains_key(name) && entry.is_some_and(|it| it.source.is_client()) {
                true => Some((mark, Some(true.to_string()))),
                false => self.entry(&mark).map(|_| (mark, None)),
            }
        });
        changes.collect()
    }
}

/// Returns whether the setting `name` defines users or their permissions.
fn is_about_users(name: &str) -> bool {
    name.starts_with(USER) || name.starts_with(REDEFINED) || [AUTH_FILE, REDIS_CONF].contains(&name)
}

fn is_changed_by_client(entry: &Entry) -> bool {
    entry.source.is_client() || entry.value == DELETED_USER
}

/// Returns each user's definition in the files. ACL rules in `conf` override the users file.
fn user_definitions(auth_file: &str, conf: RedisConf<'_>) -> BTreeMap<String, String> {
    let name_in = |line: &str| String::from_utf8(line.parse::<StoredUser>().ok()?.name).ok();
    let lines = auth_file.lines().filter_map(|line| Some((name_in(line)?, line)));
    let mut by_name = BTreeMap::<String, String>::new();
    for (name, text) in lines {
        by_name.entry(name).or_default().push_str(text);
    }
    by_name.extend(conf.users().map(|(name, text)| (name.to_owned(), text.to_owned())));
    by_name
}
