//! Decides whether a client may run a command. Requests of other protocols and internal commands
//! are checked as if they were the equivalent Redis command.
//!
//! A command must stay within the user's key prefix, and must not write if the user is read-only. A
//! user may also have *selectors*, each of which is a set of Redis ACL rules. In that case, one and
//! the same selector must permit both the command and all of its keys and channels.

use smallvec::SmallVec;

use super::names::{CHANGES, key_use, traits};
use super::selector::{KeyUse, Selector};
use crate::commands::arguments::is_keyword;
use crate::commands::draft::{CHANGES_PREFIX, Reply, Scope, may_receive};
use crate::commands::errors::NO_PERMISSION;
use crate::commands::labels;
use crate::commands::spec::{
    Access, FULL_PERMISSIONS, READS_CHANGES, ROUTED_BY_CURSOR, Spec, Verb, WRAPS,
};
use crate::message::TopicKind;

/// The prefix of the error returned when a command called by a script is denied.
pub const SCRIPT_FAILURE: &str = "ERR ACL failure in script: ";

/// The maximum number of bytes of a key or channel name that a denial retains.
const MAX_DENIED_NAME_BYTES: usize = 1024;

/// The permission that a user lacks to run a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Denial {
    /// The user may not run the command with this name.
    Command(&'static str),
    /// The user may not access this key.
    Key(Vec<u8>),
    /// The user may not access this channel.
    Channel(Vec<u8>),
}

/// The keys accessed by a request of a protocol other than Redis's.
#[derive(Clone, Copy, Debug)]
pub enum Keyspace<'a> {
    /// The request names no key.
    Unnamed,
    /// The request accesses a single key.
    Key(&'a [u8]),
    /// The request may access any key with this prefix.
    Prefix(&'a [u8]),
}

/// A key or channel, or a set of them, that a command accesses.
#[derive(Clone, Copy)]
enum Object<'a> {
    Key(&'a [u8], KeyUse),
    Prefix(&'a [u8], KeyUse),
    Channel(&'a [u8]),
    Pattern(&'a [u8]),
}

impl Object<'_> {
    fn is_permitted_by(self, selector: &Selector) -> bool {
        match self {
            Object::Key(key, wanted) => selector.permits_key(key, wanted),
            Object::Prefix(prefix, wanted) => selector.permits_prefix(prefix, wanted),
            Object::Channel(name) => selector.permits_channel(name, false),
            Object::Pattern(name) => selector.permits_channel(name, true),
        }
    }

    fn denial(self) -> Denial {
        let shown = |name: &[u8]| name[..name.len().min(MAX_DENIED_NAME_BYTES)].to_vec();
        match self {
            Object::Key(key, _) | Object::Prefix(key, _) => Denial::Key(shown(key)),
            Object::Channel(name) | Object::Pattern(name) => Denial::Channel(shown(name)),
        }
    }
}

impl Scope {
    /// Checks whether the user may run a command. The command's arity need not have been validated.
    ///
    /// # Errors
    /// Returns the permission that the user lacks.
    #[inline]
    pub fn check<'a>(
        &self,
        spec: &Spec,
        args: impl Iterator<Item = &'a [u8]>,
    ) -> Result<(), Denial> {
        if self.has_all_permissions() {
            return Ok(());
        }
        self.check_args(spec, &SmallVec::<&[u8], 8>::from_iter(args))
    }

    fn check_args(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
        // A wrapper is checked as the command that it contains. Wrappers cannot be nested.
        if spec.has_flag(WRAPS) {
            let inner = Spec::of(args[1..].iter().copied()).filter(|it| !it.has_flag(WRAPS));
            return self.check_args(inner.ok_or(Denial::Command(spec.name))?, &args[1..]);
        }
        self.check_confinement(spec, args)?;
        if self.selectors().is_empty() || spec.is_allowed_before_auth() {
            return Ok(());
        }
        if spec.is_internal() {
            return self.check_internal(spec, args);
        }
        if spec.has_flag(READS_CHANGES) {
            let mut prefixes =
                spec.keys_of(args.iter().copied()).filter_map(|key| history_prefix(spec, key));
            prefixes.try_for_each(|prefix| self.check_history(prefix))?;
        }

        // List the keys or channels that the command accesses, and check them with the selectors.
        self.check_selectors(spec.name, args.get(1).copied(), |uses, varies| {
            let uses =
                if varies { labels::key_flags_for_args(spec, args).map(key_use) } else { uses };
            let arguments = args.iter().skip(1).copied();
            match spec.verb {
                Some(Verb::Subscribe(TopicKind::Pattern)) => {
                    arguments.map(Object::Pattern).collect()
                }
                Some(Verb::Subscribe(_)) => arguments.map(Object::Channel).collect(),
                Some(Verb::Unsubscribe(_)) => SmallVec::new(),
                _ if spec.has_flag(ROUTED_BY_CURSOR) => SmallVec::new(),
                _ if spec.publishes() => arguments.take(1).map(Object::Channel).collect(),
                _ => (spec.keys_of(args.iter().copied()).enumerate())
                    .map(|(index, key)| match history_prefix(spec, key) {
                        Some(prefix) => {
                            Object::Prefix(prefix, KeyUse { reads: true, writes: false })
                        }
                        None => Object::Key(key, uses[index.min(1)]),
                    })
                    .collect(),
            }
        })
    }

    /// Checks access to the change history of `prefix`. The history reveals current and past values
    /// of strings and hashes, so the user also needs permission to read those.
    fn check_history(&self, prefix: &[u8]) -> Result<(), Denial> {
        ["xread", "get", "hgetall", CHANGES]
            .into_iter()
            .try_for_each(|name| self.check_selectors_as(name, Keyspace::Prefix(prefix)))
    }

    /// Enforces the user's key prefix and read-only flag. Subscriptions, scans and reads of the
    /// change history pass here because their results are filtered by the prefix later.
    fn check_confinement(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
        let prefix = &self.prefix[..];
        self.check_kind(spec)?;
        if prefix.is_empty()
            || spec.has_flag(ROUTED_BY_CURSOR)
            || matches!(spec.verb, Some(Verb::Subscribe(_) | Verb::Unsubscribe(_)))
        {
            return Ok(());
        }
        let foreign = if spec.publishes() {
            // With a prefix such as `_`, the channel could be a keyspace notification channel for
            // another user's key.
            let payload = args.get(2).copied().unwrap_or(prefix);
            let is_own = |channel: &[u8]| {
                channel.starts_with(prefix) && may_receive(prefix, channel, payload)
            };
            args.get(1).copied().filter(|it| !is_own(it)).map(Object::Channel)
        } else {
            let is_own =
                |key: &[u8]| key.starts_with(prefix) || history_prefix(spec, key).is_some();
            let key = spec.keys_of(args.iter().copied()).find(|it| !is_own(it));
            key.map(|key| Object::Key(key, KeyUse::default()))
        };
        foreign.map_or(Ok(()), |it| Err(it.denial()))
    }

    /// Denies writes to a read-only user, and denies commands that need full permissions to a user
    /// with a key prefix.
    fn check_kind(&self, spec: &Spec) -> Result<(), Denial> {
        let is_denied = self.is_read_only && spec.access == Access::Write
            || !self.prefix.is_empty() && spec.has_flag(FULL_PERMISSIONS);
        if is_denied { Err(Denial::Command(spec.name)) } else { Ok(()) }
    }

    /// Checks one of the store's internal commands, which ACL rules cannot name, as the Redis
    /// commands that have the same effect.
    fn check_internal(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
        let on_keys = |name: &'static str| {
            spec.keys_of(args.iter().copied())
                .try_for_each(|key| self.check_selectors_as(name, Keyspace::Key(key)))
        };
        let watches = |prefix: &&[u8]| self.check_history(prefix);
        match spec.name {
            // The command embedded in a waiter's poll is checked when it is parsed.
            "item.echo" | "waiters.poll" => Ok(()),
            "item.watch" => on_keys("watch"),
            "item.get" => on_keys("get").and_then(|()| on_keys("hgetall")),
            "item.put" if args.get(2).is_some_and(|it| is_keyword(it, "string")) => on_keys("set"),
            "item.put" => on_keys("hset").and_then(|()| on_keys("del")),
            "item.page" => on_keys("dump"),
            "changes.poll" => args.iter().skip(4).try_for_each(watches),
            "changes.list" => args.iter().skip(1).take(1).try_for_each(watches),
            // `Transaction::check_names` allows only the node itself to issue this command, so the
            // argument is the content of the node's ACL file.
            "acl.load" => self.check_selectors_as("acl|load", Keyspace::Unnamed),
            _ if spec.access == Access::Write && !spec.keys.is_empty() => on_keys("restore"),
            name => Err(Denial::Command(name)),
        }
    }

    /// Checks a request of another protocol that is equivalent to the Redis command `name`. Such a
    /// request has no way to supply a command's new name, so it is denied if the command has been
    /// renamed.
    ///
    /// # Errors
    /// Returns the permission that the user lacks.
    pub fn check_as(&self, name: &'static str, keys: Keyspace<'_>) -> Result<(), Denial> {
        let spec = Spec::of(name.split('|').map(str::as_bytes)).ok_or(Denial::Command(name))?;
        self.check_name(spec)?;
        self.check_kind(spec)?;
        match keys {
            Keyspace::Key(key) | Keyspace::Prefix(key) if !key.starts_with(&self.prefix) => {
                Err(Object::Key(key, KeyUse::default()).denial())
            }
            _ => self.check_selectors_as(name, keys),
        }
    }

    /// Checks that a command is still available under its original name.
    ///
    /// # Errors
    /// Fails if the command has been renamed or disabled.
    pub fn check_name(&self, spec: &Spec) -> Result<(), Denial> {
        let name = spec.base_name().as_bytes();
        if self.resolve(name) == Some(name) { Ok(()) } else { Err(Denial::Command(spec.name)) }
    }

    /// Maps a command name sent by a client to the original name. See
    /// [`Renames::resolve`](super::Renames::resolve).
    #[inline]
    pub fn resolve<'a>(&'a self, word: &'a [u8]) -> Option<&'a [u8]> {
        self.rules.as_ref().map_or(Some(word), |rules| rules.renames.resolve(word))
    }

    /// Like [`Scope::check_as`], but checks only the selectors, and ignores renames, the prefix and
    /// the read-only flag.
    ///
    /// # Errors
    /// Returns the permission that the user lacks.
    pub fn check_selectors_as(&self, name: &'static str, keys: Keyspace<'_>) -> Result<(), Denial> {
        self.check_selectors(name, None, |[broadest, _], varies| {
            // `SET` without options does not return the old value, so it needs no read permission.
            let wanted = KeyUse { reads: broadest.reads && !varies, ..broadest };
            SmallVec::from_iter(match keys {
                Keyspace::Unnamed => None,
                Keyspace::Key(key) => Some(Object::Key(key, wanted)),
                Keyspace::Prefix(prefix) => Some(Object::Prefix(prefix, wanted)),
            })
        })
    }

    /// Succeeds if any selector permits the command and all of its objects. Otherwise, as in Redis,
    /// returns the denial of the selector that passed the most checks.
    fn check_selectors<'a>(
        &self,
        name: &'static str,
        argument: Option<&[u8]>,
        objects: impl FnOnce([KeyUse; 2], bool) -> SmallVec<Object<'a>, 4>,
    ) -> Result<(), Denial> {
        if self.selectors().is_empty() {
            return Ok(());
        }
        let traits = traits(name).ok_or(Denial::Command(name))?;
        let objects = objects(traits.keys, traits.has_variable_flags);
        let mut furthest = None;
        for selector in self
            .selectors()
            .iter()
            .filter(|it| it.permits_command(name, traits.categories, argument))
        {
            match objects.iter().position(|object| !object.is_permitted_by(selector)) {
                None => return Ok(()),
                index => furthest = furthest.max(index),
            }
        }
        Err(furthest.map_or(Denial::Command(name), |index| objects[index].denial()))
    }

    #[inline]
    fn selectors(&self) -> &[Selector] {
        self.rules.as_ref().map_or(&[], |rules| &rules.selectors)
    }

    /// Returns whether the user may run every command. Commands may still have been renamed.
    #[inline]
    pub fn has_all_permissions(&self) -> bool {
        !self.is_confined() && self.selectors().is_empty()
    }

    /// Returns whether the user may access `key` as described by `wanted`, regardless of the
    /// command.
    #[inline]
    pub fn permits_key(&self, key: &[u8], wanted: KeyUse) -> bool {
        key.starts_with(&self.prefix) && self.permits(Object::Key(key, wanted))
    }

    /// Returns whether the user may stay subscribed to a channel or pattern.
    pub fn permits_topic(&self, kind: TopicKind, name: &[u8]) -> bool {
        self.permits(if kind == TopicKind::Pattern {
            Object::Pattern(name)
        } else {
            Object::Channel(name)
        })
    }

    fn permits(&self, object: Object<'_>) -> bool {
        self.selectors().is_empty() || self.selectors().iter().any(|it| object.is_permitted_by(it))
    }

    /// Returns the error reply that reports `denial` to a client.
    pub fn refusal(&self, denial: &Denial) -> Reply {
        self.reason(denial).map_or(NO_PERMISSION, |why| Reply::error(format!("NOPERM {why}")))
    }

    /// Returns the error that reports `denial` to a script. The message ends with the key or
    /// channel so that the client's node can record it in the ACL log.
    pub(crate) fn refusal_in_script(&self, denial: &Denial) -> Reply {
        const GENERAL: &str =
            "this user has no permissions to run this command or to access one of its keys";
        Reply::error(match (self.reason(denial), denial) {
            (None, _) => format!("{SCRIPT_FAILURE}{GENERAL}"),
            (Some(why), Denial::Command(_)) => format!("{SCRIPT_FAILURE}{why}"),
            (Some(why), Denial::Key(name) | Denial::Channel(name)) => {
                format!("{SCRIPT_FAILURE}{why}: '{}'", name.escape_ascii())
            }
        })
    }

    /// Returns the explanation of `denial`, or `None` if the user has no selectors. Such a user
    /// gets the same generic message for every denial.
    fn reason(&self, denial: &Denial) -> Option<String> {
        let user = self.rules.as_ref().filter(|it| !it.selectors.is_empty())?.user();
        Some(match denial {
            Denial::Command(_) => denial.message(user),
            Denial::Key(_) => "No permissions to access a key".to_owned(),
            Denial::Channel(_) => "No permissions to access a channel".to_owned(),
        })
    }
}

impl Denial {
    /// Returns the kind of denial and the name of the denied object, as shown by `ACL LOG`.
    pub fn parts(&self) -> (&'static str, &[u8]) {
        match self {
            Denial::Command(name) => ("command", name.as_bytes()),
            Denial::Key(key) => ("key", key),
            Denial::Channel(name) => ("channel", name),
        }
    }

    /// Returns the message that `ACL DRYRUN` reports for this denial.
    pub fn message(&self, user: &str) -> String {
        let (kind, object) = self.parts();
        let verb = if let Denial::Command(_) = self { "run" } else { "access" };
        format!(
            "User {user} has no permissions to {verb} the '{}' {kind}",
            String::from_utf8_lossy(object)
        )
    }

    /// Parses the denial from a script's error message. Returns `None` if the error is not an ACL
    /// failure.
    pub fn from_script_error(error: &[u8]) -> Option<Denial> {
        let text = str::from_utf8(error.strip_prefix(SCRIPT_FAILURE.as_bytes())?).ok()?;
        let (start, object) = text.rsplit_once('\'')?.0.split_once(" '")?;
        Some(match start.rsplit(' ').next()? {
            "key:" => Object::Key(object.as_bytes(), KeyUse::default()).denial(),
            "channel:" => Object::Channel(object.as_bytes()).denial(),
            _ => Denial::Command(Spec::of(object.split('|').map(str::as_bytes))?.name),
        })
    }
}

/// Returns `PREFIX` if `key` has the form `changes:PREFIX` and the command can read the change
/// history.
fn history_prefix<'a>(spec: &Spec, key: &'a [u8]) -> Option<&'a [u8]> {
    key.strip_prefix(CHANGES_PREFIX).filter(|_| spec.has_flag(READS_CHANGES))
}
