//! A node's report on its settings. Reports never contain secrets.

use serde::{Deserialize, Serialize};

use super::catalog::format_value;
use super::{
    ALL, AUTH_FILE, ClusterSettings, IN_FILE, Options, REQUIRE_TLS, STOPPED_RIVALS, Source, VOTERS,
    default_of,
};

/// The settings section of a server's report.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct SettingsReport {
    /// See [`ClusterSettings::version`].
    pub version: u64,
    /// Whether no leader has confirmed the settings since the process started. The server serves no
    /// data until one has.
    pub is_pending: bool,
    /// The effective values of all settings on this server.
    pub shown: Vec<Shown>,
    /// How many voters the cluster should have.
    pub wanted_voters: Option<usize>,
    /// The servers that will become the voters, while a switchover to other servers is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switchover: Option<String>,
    /// The server's options that differ from the cluster's settings.
    pub conflicts: Vec<Conflict>,
    /// The value of [`STOPPED_RIVALS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped_rivals: Option<String>,
    /// Whether the cluster is a [shard](crate::shards).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shard: bool,
    /// See [`ClusterSettings::is_vacant`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_vacant: bool,
    /// See [`ClusterSettings::is_lost_shard`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lost_shard: bool,
}

/// A setting formatted for display.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shown {
    /// The name of the setting.
    pub name: String,
    /// The value in human-readable form.
    pub value: String,
    /// Where the value comes from.
    pub source: String,
}

/// An option of a node that differs from its cluster's setting.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Conflict {
    /// The name of the setting.
    pub setting: String,
    /// The value of the node's option.
    pub node: String,
    /// The cluster's value.
    pub cluster: String,
}

impl Conflict {
    /// Describes how clients have overridden a host's directives, and how to keep or revert those
    /// changes. Returns `None` if `all` is empty. The values of passwords and users are omitted.
    pub fn overrides_in_words(all: &[Conflict]) -> Option<(String, String)> {
        let descriptions = all.iter().map(|Conflict { setting, node, cluster }| {
            match setting.strip_prefix("user ") {
                Some(user) => (
                    format!("the user {}", user.escape_debug()),
                    "`ACL LOAD` or `ACL SETUSER`".to_owned(),
                ),
                // Values that differ but are displayed alike are redacted passwords.
                None if node == cluster => {
                    (setting.clone(), format!("`CONFIG SET {setting} PASSWORD`"))
                }
                None => (
                    format!("{setting} from {node:?} to {cluster:?}"),
                    format!("`CONFIG SET {setting} {node:?}`"),
                ),
            }
        });
        let (changes, undo_commands): (Vec<_>, Vec<_>) = descriptions.unzip();
        let cause = format!(
            "clients have changed what this host's configuration gives: {}",
            changes.join(", ")
        );
        let advice = format!(
            "to keep that, run `CONFIG REWRITE` (with an ACL file also `ACL SAVE`), or change the \
             flags; to go back, run {}",
            undo_commands.join(" and ")
        );
        (!all.is_empty()).then_some((cause, advice))
    }
}

impl SettingsReport {
    /// Returns whether the server has a policy that evicts any keys.
    pub fn evicts(&self) -> bool {
        self.shown
            .iter()
            .any(|it| it.name == super::EVICT && it.value != super::default_of(&it.name))
    }

    /// Builds the report of the server `name`, whose options are `own`.
    pub fn new(settings: &ClusterSettings, is_pending: bool, name: &str, own: &Options) -> Self {
        SettingsReport {
            version: settings.version,
            is_pending,
            shown: settings.shown(name, own),
            wanted_voters: settings.get(VOTERS),
            switchover: settings.switchover().map(|(voters, _)| voters.to_owned()),
            conflicts: if is_pending { Vec::new() } else { settings.conflicts(own) },
            stopped_rivals: settings.get(STOPPED_RIVALS),
            is_shard: settings.joined_layout().is_some(),
            is_vacant: settings.is_vacant(),
            is_lost_shard: settings.is_lost_shard(),
        }
    }
}

impl Source {
    /// Returns a human-readable description of the source.
    pub fn in_words(&self) -> String {
        match self {
            Source::Options => "the servers' options".to_owned(),
            Source::Membership => "the size of the cluster".to_owned(),
            Source::Operator { who, .. } => format!("set by {}", who.escape_debug()),
        }
    }
}

impl ClusterSettings {
    /// Returns the effective values of all settings on the node named `node` with the given
    /// `options`.
    pub fn shown(&self, node: &str, options: &Options) -> Vec<Shown> {
        let rows = ALL.iter().map(|setting| {
            let default = default_of(setting.name);
            let own = options.get(setting.name).filter(|own| *own != default);
            let (value, source) = match (self.entry(setting.name), own) {
                (Some(entry), _) => (&*entry.value, entry.source.in_words()),
                (None, Some(own)) => (&**own, format!("an option of {node}, not of the cluster")),
                (None, None) => (self.value_or_default(setting.name), "default".to_owned()),
            };
            let value = format_value(setting.name, value).replace(char::is_control, " ");
            Shown { name: setting.name.to_owned(), value, source }
        });

        // The first row is not a setting. It shows the number of users and where they are defined.
        let count = self.user_names().len().to_string();
        let (value, source) = match self.needs_login() {
            false => ("no login".to_owned(), "default"),
            true if self.acl_users(self.redis_conf()).next().is_some() => (count, "ACL"),
            true if self.user_entries().next().is_some() => (count, "store user"),
            true => (count, AUTH_FILE),
        };
        let users = Shown { name: "users".to_owned(), value, source: source.to_owned() };
        std::iter::once(users).chain(rows).collect()
    }

    /// Returns the `options` of a node that conflict with these settings.
    ///
    /// There is one exception. If an operator has explicitly set the cluster to require no login or
    /// no TLS, a node that still requires it is not in conflict.
    pub fn conflicts(&self, options: &Options) -> Vec<Conflict> {
        let is_waived = |name: &str| {
            [AUTH_FILE, REQUIRE_TLS].contains(&name)
                && self.is_set_by_operator(name)
                && self.value_or_default(name) == default_of(name)
        };
        let conflicting = self
            .differing_options(options)
            .filter(|(name, _)| !is_waived(name) && !name.starts_with(IN_FILE));
        let conflicting = conflicting.map(|(name, own)| {
            let node = format_value(name, own);
            let cluster = format_value(name, self.value_or_default(name));
            // Two different files may contain the same number of users.
            let node = if node == cluster { format!("{node} of another file") } else { node };
            Conflict { setting: name.clone(), node, cluster }
        });
        conflicting.collect()
    }
}
