//! The row type of the [table](super::ALL) of directives.
//!
//! A *directive* is a line of redis.conf, which `CONFIG` calls a parameter. The table builds each
//! row with `used`, `ignored` or `refused`, and adjusts it with the builder methods here.

use super::client_limits::OutputLimits;
use super::syntax::{self, Syntax};
use crate::settings::catalog::{EVICT, EVICT_DATABASES, MEMORY_LIMIT, NOTIFY_KEYSPACE_EVENTS};
use crate::settings::eviction::{EvictDatabases, EvictionPolicy};
use crate::settings::values::KeyspaceEvents;

/// A directive of redis.conf: one row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Directive {
    /// The directive's name, in lower case.
    pub name: &'static str,
    alias: Option<&'static str>,
    /// The type of its value.
    pub syntax: Syntax,
    /// The value that `CONFIG GET` shows unless a file or a client sets another.
    pub default: &'static str,
    /// Where the directive can be set.
    pub scope: Scope,
    /// What the directive does in this store.
    pub effect: Effect,
    /// The store's equivalent option, which receives the directive's value at startup.
    pub option: Option<&'static str>,
    /// Whether an invalid value causes only a warning at startup instead of an error. This is set
    /// where a value that is invalid here may be accepted by some other release.
    pub is_lenient: bool,
}

/// Where a directive can be set. Each scope includes the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scope {
    /// Only in a file or as a flag. `CONFIG` does not know the directive.
    File,
    /// Only when a host starts. `CONFIG GET` shows the value.
    Start,
    /// Also with `CONFIG SET`, for the entire cluster.
    Cluster,
    /// Also with `CONFIG SET`, and every client port enforces the value.
    Port,
}

/// What a directive does.
#[derive(Clone, Copy, Debug)]
pub enum Effect {
    /// The directive takes effect, as described by this text from the manual.
    Used(&'static str),
    /// The directive has no effect, for this reason.
    Ignored(&'static str),
    /// The directive is rejected, because silently ignoring it would weaken access control or
    /// change results.
    Refused {
        /// The values that leave the feature disabled, and are therefore accepted.
        harmless: &'static [&'static str],
        /// A description of what the store offers instead.
        instead: &'static str,
    },
}

/// Creates the row of a directive that takes effect. By default, it can be set only at startup.
pub(super) const fn used(
    name: &'static str,
    syntax: Syntax,
    default: &'static str,
    manual: &'static str,
) -> Directive {
    Directive {
        name,
        alias: None,
        syntax,
        default,
        scope: Scope::Start,
        effect: Effect::Used(manual),
        option: None,
        is_lenient: false,
    }
}

/// Creates the row of a directive that is accepted, even by `CONFIG SET`, but has no effect.
pub(super) const fn ignored(
    name: &'static str,
    syntax: Syntax,
    default: &'static str,
    reason: &'static str,
) -> Directive {
    let row = used(name, syntax, default, "").scope(Scope::Cluster).lenient();
    Directive { effect: Effect::Ignored(reason), ..row }
}

/// Creates the row of a directive that is rejected unless its value is one of `harmless`.
pub(super) const fn refused(
    name: &'static str,
    default: &'static str,
    harmless: &'static [&'static str],
    instead: &'static str,
) -> Directive {
    Directive {
        effect: Effect::Refused { harmless, instead },
        ..used(name, Syntax::List, default, "")
    }
}

impl Directive {
    pub(super) const fn alias(self, alias: &'static str) -> Self {
        Directive { alias: Some(alias), ..self }
    }

    pub(super) const fn scope(self, scope: Scope) -> Self {
        Directive { scope, ..self }
    }

    pub(super) const fn option(self, option: &'static str) -> Self {
        Directive { option: Some(option), ..self }
    }

    pub(super) const fn lenient(self) -> Self {
        Directive { is_lenient: true, ..self }
    }

    /// Returns the directive's name, followed by its alias if it has one.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.name).chain(self.alias)
    }

    /// Converts a validated value to the form in which the cluster stores it.
    pub fn stored(&self, value: &str) -> String {
        if self.syntax == Syntax::OutputLimits {
            return OutputLimits::merged([value]).to_string();
        }
        setting_for(self.name, value)
            .map_or_else(|| value.to_owned(), |it| it.1.unwrap_or_default())
    }

    /// Returns the directive's value after setting `new` on top of `old`. This is usually just
    /// `new`, but a limit for one class of clients leaves the other classes unchanged.
    pub fn updated(&self, old: Option<&str>, new: &str) -> String {
        match self.syntax {
            Syntax::OutputLimits => OutputLimits::merged(old.into_iter().chain([new])).to_string(),
            _ => new.to_owned(),
        }
    }

    /// Returns whether setting `new` would override anything that `old` specifies.
    pub fn contradicts(&self, old: &str, new: &str) -> bool {
        match self.syntax {
            Syntax::OutputLimits => {
                OutputLimits::merged([old]).contradicts(&OutputLimits::merged([new]))
            }
            _ => self.stored(old) != self.stored(new),
        }
    }

    /// Returns whether the directive has an effect.
    pub fn is_used(&self) -> bool {
        matches!(self.effect, Effect::Used(_))
    }

    /// Returns whether `CONFIG SET` can change the directive.
    pub fn is_mutable(&self) -> bool {
        self.scope >= Scope::Cluster
    }
}

/// Returns the cluster setting that corresponds to the `CONFIG` parameter `name`, if there is one,
/// along with `text` converted to that setting's stored form.
pub fn setting_for(name: &str, text: &str) -> Option<(&'static str, Result<String, &'static str>)> {
    Some(match name {
        "maxmemory" => (
            MEMORY_LIMIT,
            syntax::bytes(text).map(|it| it.to_string()).ok_or("argument must be a memory value"),
        ),
        "maxmemory-policy" => (EVICT, text.parse::<EvictionPolicy>().map(|it| it.to_string())),
        EVICT_DATABASES => {
            (EVICT_DATABASES, text.parse::<EvictDatabases>().map(|it| it.to_string()))
        }
        NOTIFY_KEYSPACE_EVENTS => {
            (NOTIFY_KEYSPACE_EVENTS, text.parse::<KeyspaceEvents>().map(|it| it.to_string()))
        }
        _ => return None,
    })
}
