//! Types that define an option of a node and hold its value.
//!
//! Each option has a [`Definition`] in the table in [`options`](crate::options). A [`Key`] adds the
//! option's Rust type to its definition, and a [`Value`] is a parsed value with its [`Origin`].

use std::any::Any;
use std::ffi::OsStr;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command, ValueHint};
use model::settings::Setting;
use serde::{Deserialize, Serialize};
use tools::backup::repository::Location;

use crate::values::resolve_data_dir;

/// The two kinds of nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeKind {
    /// A node that routes client requests to the servers.
    LoadBalancer,
    /// A node that stores a replica of the data.
    Server,
}

/// The source of an option's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The command line of this start or of an earlier one.
    CommandLine,
    /// A `STORE_*` environment variable.
    Variable,
    /// The TOML configuration file.
    File,
    /// A Redis directive, or Redis's default for that directive.
    Redis,
}

impl Origin {
    /// Returns the one-word name under which the origin is recorded.
    pub fn name(self) -> &'static str {
        match self {
            Origin::CommandLine => "typed",
            Origin::Variable => "variable",
            Origin::File => "file",
            Origin::Redis => "redis",
        }
    }

    pub(crate) fn named(name: &str) -> Origin {
        let others = [Origin::Variable, Origin::File, Origin::Redis];
        others.into_iter().find(|it| it.name() == name).unwrap_or(Origin::CommandLine)
    }
}

/// A type-erased option value that can be compared for equality.
pub(crate) trait AnyValue: Any + Debug + Send + Sync {
    fn equals(&self, other: &dyn Any) -> bool;
}

impl<T: Any + Debug + PartialEq + Send + Sync> AnyValue for T {
    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref() == Some(self)
    }
}

/// The value of an option. Equality compares the parsed values, so `1m` equals `60s`.
#[derive(Clone, Debug)]
pub struct Value {
    pub(crate) typed: Arc<dyn AnyValue>,
    /// The textual form that is recorded, displayed and passed to other processes.
    pub text: String,
    /// The source that set the value.
    pub origin: Origin,
}

impl Value {
    pub(crate) fn downcast_ref<T: Any>(&self) -> Option<&T> {
        (&*self.typed as &dyn Any).downcast_ref()
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        (*self.typed).equals(&*other.typed)
    }
}

/// What an option belongs to: a command, every node, or one kind of node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// An option of the command itself, which nodes do not record.
    Command,
    /// An address option. A node records the address that it bound, not the one that was requested.
    Address,
    /// An option of both kinds of nodes.
    Node,
    /// An option of one kind of node.
    Only(NodeKind),
}

/// The syntax of an option on the command line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OptionSyntax {
    /// Takes one value. The string is its placeholder in the help.
    Value(&'static str),
    /// Takes a comma-separated list. The flag may be repeated.
    List(&'static str),
    /// Takes a path or a URL. A path is made absolute, because a later command may run in another
    /// directory.
    Path(&'static str),
    /// The data directory, whose path need not be UTF-8.
    DataDir,
    /// `--name` or `--name=false`.
    Switch,
    /// `--name`.
    Flag,
}

/// The definition of an option: one row of the table in [`options`](crate::options).
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// The option's flag without the leading dashes, which is also its key in the TOML file.
    pub name: &'static str,
    pub(crate) help: &'static str,
    /// The cluster setting from which the option is derived, if any.
    pub setting: Option<&'static Setting>,
    pub(crate) scope: Scope,
    pub(crate) form: OptionSyntax,
    pub(crate) short: Option<char>,
    pub(crate) default: Option<&'static str>,
    /// Whether only one node of a host can use the value, as with a port. `store up` gives such
    /// options to the load balancer.
    pub is_exclusive: bool,
    /// Whether the option returns to its default when the corresponding Redis directive is removed
    /// from the configuration, as it would in Redis. Other options keep their recorded value. The
    /// options that protect data (the password, TLS and `evict-databases`) are never reset this way.
    pub(crate) follows_redis: bool,
    /// Whether the option is internal. A hidden option is left out of the help, and cannot be set
    /// by an environment variable or in the file.
    pub is_hidden: bool,
    pub(crate) parser: fn(&str) -> Result<Arc<dyn AnyValue>, String>,
}

/// A typed handle to an option whose values have type `T`.
pub struct Key<T>(pub(crate) &'static Definition, pub(crate) PhantomData<T>);

impl<T> Clone for Key<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Key<T> {}

impl<T> Deref for Key<T> {
    type Target = Definition;

    fn deref(&self) -> &Definition {
        self.0
    }
}

/// Starts a row of the options table. The `options!` macro fills in the help and the parser.
pub(crate) const fn row(name: &'static str, scope: Scope, form: OptionSyntax) -> Definition {
    let default = match form {
        OptionSyntax::Switch | OptionSyntax::Flag => Some("false"),
        OptionSyntax::List(_) | OptionSyntax::Path(_) => Some(""),
        OptionSyntax::Value(_) | OptionSyntax::DataDir => None,
    };
    Definition {
        name,
        help: "",
        setting: None,
        scope,
        form,
        short: None,
        default,
        is_exclusive: false,
        follows_redis: false,
        is_hidden: false,
        parser: |_| Ok(Arc::new(())),
    }
}

/// Starts the row of an option that is derived from the cluster setting `name`.
pub(crate) const fn setting(name: &'static str, scope: Scope, form: OptionSyntax) -> Definition {
    let setting = Setting::named(name).expect("the name is that of a setting");
    Definition { setting: Some(setting), default: Some(setting.default), ..row(name, scope, form) }
}

impl Definition {
    pub(crate) const fn default(self, text: &'static str) -> Self {
        Definition { default: Some(text), ..self }
    }

    pub(crate) const fn short(self, letter: char) -> Self {
        Definition { short: Some(letter), ..self }
    }

    pub(crate) const fn exclusive(self) -> Self {
        Definition { is_exclusive: true, ..self }
    }

    pub(crate) const fn follows_redis(self) -> Self {
        Definition { follows_redis: true, ..self }
    }

    pub(crate) const fn hidden(self) -> Self {
        Definition { is_hidden: true, ..self }
    }

    /// Returns whether nodes of the given kind take this option and record it for later starts.
    pub fn applies_to(&self, kind: NodeKind) -> bool {
        self.scope == Scope::Node || self.scope == Scope::Only(kind)
    }

    /// Parses a value from any source.
    pub(crate) fn parse(&self, raw: &OsStr, origin: Origin) -> Result<Value, String> {
        let mut text = raw.to_string_lossy().into_owned();
        let invalid = |why: &str| match origin {
            // The user did not type this option, so the caller names the directive instead.
            Origin::Redis => why.to_owned(),
            _ => self.invalid(&raw.to_string_lossy(), why),
        };
        match self.form {
            // Reject control characters, except on the command line and in switches.
            _ if origin != Origin::CommandLine
                && self.default != Some("false")
                && text.contains(char::is_control) =>
            {
                return Err(format!(
                    "the value of --{} contains a line break or another control character",
                    self.name
                ));
            }
            OptionSyntax::DataDir if raw.is_empty() => return Err(invalid("name a directory")),
            OptionSyntax::DataDir => {
                return Ok(Value { typed: Arc::new(resolve_data_dir(raw.into())), text, origin });
            }
            _ if raw.to_str().is_none() => return Err(invalid("it is not UTF-8")),
            // Make a local path absolute, and normalize the URL of a bucket.
            OptionSyntax::Path(_) => {
                let typed = (self.parser)(&text).map_err(|why| invalid(&why))?;
                let path = match (&*typed as &dyn Any).downcast_ref() {
                    Some(bucket @ Location::Bucket { .. }) => {
                        text = bucket.to_string();
                        None
                    }
                    Some(Location::Dir(dir)) => Some(dir.as_os_str()),
                    None => Some(raw),
                };
                if let Some(Ok(path)) = path.map(std::path::absolute) {
                    text = path.display().to_string();
                }
            }
            _ => {}
        }
        let stored = self.setting.map_or_else(|| Ok(text.clone()), |it| it.parse(&text));
        let typed = stored.and_then(|it| (self.parser)(&it)).map_err(|why| invalid(&why))?;
        let value = Value { typed, text, origin };

        // Normalize the different spellings of a boolean to `true` and `false`.
        Ok(match value.downcast_ref::<bool>() {
            Some(is_on) => Value { text: is_on.to_string(), ..value },
            None => value,
        })
    }

    /// Returns whether the option's value is a path or a URL.
    pub fn is_path(&self) -> bool {
        matches!(self.form, OptionSyntax::Path(_))
    }

    fn invalid(&self, text: &str, why: &str) -> String {
        match self.form {
            OptionSyntax::Value(shape) | OptionSyntax::List(shape) => {
                format!("invalid value '{text}' for '--{} <{shape}>': {why}", self.name)
            }
            // Do not echo the value, because a URL may contain a password.
            _ => format!("invalid value for '--{}': {why}", self.name),
        }
    }

    /// Builds the clap argument for this option. Its parser yields a [`Value`].
    pub(crate) fn flag(&'static self) -> Arg {
        let flag = Arg::new(self.name).long(self.name).short(self.short).hide(self.is_hidden);
        let help = self.setting.map_or(self.help, |it| it.help);
        let flag = flag.help(help.trim()).value_parser(FlagParser(self));
        let shown_default = self.default.filter(|it| !it.is_empty());
        match self.form {
            OptionSyntax::Value(shape) => flag.value_name(shape).default_value(shown_default),
            OptionSyntax::List(shape) => flag.value_name(shape).action(ArgAction::Append),
            OptionSyntax::Path(shape) => flag.value_name(shape).value_hint(ValueHint::FilePath),
            OptionSyntax::DataDir => flag.value_name("DIR").value_hint(ValueHint::DirPath),
            OptionSyntax::Flag => flag.action(ArgAction::SetTrue),
            OptionSyntax::Switch => flag
                .value_name("BOOL")
                .num_args(0..=1)
                .require_equals(true)
                .default_value(shown_default)
                .default_missing_value("true"),
        }
    }
}

#[derive(Clone)]
struct FlagParser(&'static Definition);

impl TypedValueParser for FlagParser {
    type Value = Value;

    fn parse_ref(
        &self,
        command: &Command,
        _: Option<&Arg>,
        raw: &OsStr,
    ) -> Result<Value, clap::Error> {
        self.0.parse(raw, Origin::CommandLine).map_err(|why| {
            let message = format!("{why}\n\nFor more information, try '--help'.\n");
            clap::Error::raw(ErrorKind::ValueValidation, message).with_cmd(command)
        })
    }
}
