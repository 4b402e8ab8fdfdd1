//! The directives from the redis.conf of a node's host, and the current values of the parameters
//! that affect its port.
//!
//! A *directive* is one line of redis.conf. A *parameter* is a numeric directive that the port
//! applies itself, and that `CONFIG SET` can override through the cluster's settings. Connections
//! read the current value from an atomic, without locking.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use base::input::text_file::{self, FileError};
use base::os::sync::locked;
use model::settings::directives::{self, ALL, Scope};
use model::settings::{
    ClusterSettings, IN_FILE, Options, REDIS_CONF, RedisConf, SAVED, setting_for,
};

use super::ClientLimits;

/// A directive with [`Scope::Port`], as the index of its row in the table of directives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parameter(usize);

impl Parameter {
    /// Looks up a parameter by name. In a const context, an unknown name is a compile error.
    pub(crate) const fn named(name: &str) -> Parameter {
        let mut row = 0;
        while !ALL[row].name.eq_ignore_ascii_case(name) {
            row += 1;
        }
        assert!(matches!(ALL[row].scope, Scope::Port));
        Parameter(row)
    }
}

/// Marks a parameter that has no value in `Directives::values`.
const UNSET: i64 = i64::MIN;

/// The host's directives, and the parameters and client limits derived from them.
#[derive(Debug)]
pub(crate) struct Directives {
    /// The file with the host's directives. `None` if the node was not started in place of Redis.
    pub(super) path: Option<PathBuf>,
    text: Mutex<Arc<str>>,
    /// The current value of each parameter, indexed by its row in the table of directives.
    values: Box<[AtomicI64]>,
    client_limits: Mutex<ClientLimits>,
    /// Whether any of `client_limits` is set. Without a limit, connections never take the lock.
    has_client_limits: AtomicBool,
}

impl Default for Directives {
    fn default() -> Self {
        let values = ALL.iter().map(|_| AtomicI64::new(UNSET)).collect();
        Directives {
            path: None,
            text: Mutex::default(),
            values,
            client_limits: Mutex::default(),
            has_client_limits: AtomicBool::new(false),
        }
    }
}

fn read_text(path: &Path) -> Result<Arc<str>, FileError> {
    Ok(String::from_utf8_lossy(&text_file::read(path)?).into())
}

impl Directives {
    /// Reads the directives at `path`. If the file is missing, for example because the data
    /// directory was moved, the cluster's copy applies instead.
    pub(crate) fn read(path: Option<&Path>) -> Result<Directives, FileError> {
        let path = path.filter(|it| !matches!(it.try_exists(), Ok(false)));
        let text = Mutex::new(path.map(read_text).transpose()?.unwrap_or_default());
        Ok(Directives { path: path.map(Path::to_owned), text, ..Directives::default() })
    }

    /// Creates directives from `text`, without a backing file.
    pub(super) fn from_text(text: &str) -> Directives {
        Directives {
            path: Some(PathBuf::new()),
            text: Mutex::new(text.into()),
            ..Directives::default()
        }
    }

    /// Reloads the directives if any node of this host has [saved](super::saving) them. Returns
    /// whether they changed.
    pub(super) fn reload(&self) -> bool {
        let text = self.path.as_deref().and_then(|path| read_text(path).ok());
        let saved = text.filter(|it| RedisConf(it).get(SAVED).is_some() && *it != self.text());
        saved.map(|text| *locked(&self.text) = text).is_some()
    }

    /// Returns the host's directives as the text of a [`RedisConf`].
    pub(crate) fn text(&self) -> Arc<str> {
        locked(&self.text).clone()
    }

    /// Returns the value of the directive `name` in the host's configuration.
    pub(crate) fn host_value(&self, name: &str) -> Option<String> {
        RedisConf(&self.text()).get(name).map(str::to_owned)
    }

    /// Returns the value of `parameter` if it overrides the port's options.
    #[inline]
    pub(crate) fn get(&self, parameter: Parameter) -> Option<i64> {
        Some(self.values[parameter.0].load(Ordering::Relaxed)).filter(|it| *it != UNSET)
    }

    /// Returns the limits on client memory if the user has set any.
    #[inline]
    pub(crate) fn client_limits(&self) -> Option<ClientLimits> {
        self.has_client_limits.load(Ordering::Relaxed).then(|| *locked(&self.client_limits))
    }

    /// Recomputes the port's parameters and client limits. Values in the cluster's `settings` take
    /// precedence over the host's directives.
    pub(super) fn apply_settings(&self, settings: &ClusterSettings) {
        let limits = ClientLimits::new(RedisConf(&self.text()), settings);
        *locked(&self.client_limits) = limits;
        self.has_client_limits.store(limits != ClientLimits::default(), Ordering::Relaxed);
        for (row, value) in ALL.iter().zip(&self.values).filter(|(row, _)| row.scope == Scope::Port)
        {
            // Skip the file's value if the directive corresponds to a command-line option. That
            // option was either filled in from the file at startup or deliberately overrides it.
            let own = self.host_value(row.name).filter(|_| row.option.is_none());
            let number =
                settings.parameter(row.name).or(own.as_deref()).and_then(|it| it.parse().ok());
            value.store(number.unwrap_or(UNSET), Ordering::Relaxed);
        }
    }

    /// Returns the options that this node reports to the cluster. They consist of the `given`
    /// startup options, plus the host's directives that apply to the whole cluster, such as its
    /// users.
    pub(super) fn reported_options(&self, given: &Options) -> Options {
        let mut all = given.clone();
        if self.path.is_none() {
            return all;
        }
        let text = self.text();
        let own = RedisConf(&text);
        all.extend(own.has_had_rights().then(|| (REDIS_CONF.to_owned(), own.rights())));
        all.extend(own.get(SAVED).map(|id| (SAVED.to_owned(), id.to_owned())));

        // Report the file's value of each cluster-wide directive, under the prefix `IN_FILE`.
        for row in directives::shared() {
            let stored = |conf: RedisConf<'_>| conf.get(row.name).map(|it| row.stored(it));
            let setting = setting_for(row.name, "").map(|(setting, _)| setting);
            let now = stored(own);
            // `CONFIG REWRITE` may have saved a new value for this directive since startup. If the
            // option came from the file, which shows in its being equal to the file's value at
            // startup, replace it with the saved value.
            if let Some((option, now)) = setting.and_then(|it| all.get_mut(it)).zip(now.as_ref())
                && own.saved().get(row.name).is_some()
                && *option == stored(own.at_start()).unwrap_or_else(|| row.stored(row.default))
            {
                option.clone_from(now);
            }
            // An empty option means that the directive is absent. Report an empty value, as in
            // `save ""`, as two quotes instead.
            let now = now
                .map(|it| if it.is_empty() && setting.is_none() { "\"\"".to_owned() } else { it });
            all.insert(
                format!("{IN_FILE}{}", setting.unwrap_or(row.name)),
                now.unwrap_or_default(),
            );
        }
        all
    }
}
