//! Options in the form in which they were typed, which is how a node's folder records them.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use clap::ValueHint::FilePath;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use serde::{Deserialize, Serialize};
use tools::backup::repository::Location;

use super::origin::{is_note, note_of};
use crate::output::{CommandResult, Failure};

/// The options of `T`, and which of them were typed.
#[derive(Clone, Debug)]
pub struct Parsed<T> {
    /// All options.
    pub values: T,
    /// The typed options, without the defaults.
    pub raw: RawOptions,
}

impl<T: Args> Args for Parsed<T> {
    fn augment_args(command: Command) -> Command {
        T::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        T::augment_args_for_update(command)
    }
}

impl<T: Args> FromArgMatches for Parsed<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Parsed { values: T::from_arg_matches(matches)?, raw: RawOptions::of::<T>(matches) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Options in the form in which they were typed: `heartbeat` is `50ms`.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RawOptions(BTreeMap<String, String>);

/// The names of the options of `T`.
fn names<T: Args>() -> Vec<String> {
    let command = T::augment_args(Command::new("options"));
    command.get_arguments().map(|argument| argument.get_id().to_string()).collect()
}

/// Paths are recorded in this form, because a later command may run in another folder.
fn absolute(path: &OsStr) -> OsString {
    std::path::absolute(path).map_or_else(|_| path.to_owned(), Into::into)
}

impl RawOptions {
    fn of<T: Args>(matches: &ArgMatches) -> RawOptions {
        let command = T::augment_args(Command::new("options"));
        let mut raw = BTreeMap::new();
        for argument in command.get_arguments() {
            let name = argument.get_id().as_str();
            if matches.value_source(name) != Some(ValueSource::CommandLine) {
                continue;
            }
            if let Ok(Some(place)) = matches.try_get_one::<Location>(name) {
                let place = match place {
                    Location::Folder(dir) => absolute(dir.as_os_str()).display().to_string(),
                    bucket @ Location::Bucket { .. } => bucket.to_string(),
                };
                raw.insert(name.to_owned(), place);
                continue;
            }
            let is_file = argument.get_value_hint() == FilePath;
            let words = matches.get_raw(name).into_iter().flatten();
            let words = words.map(|word| if is_file { absolute(word) } else { word.to_owned() });
            let words: Vec<_> = words.map(|word| word.to_string_lossy().into_owned()).collect();
            raw.insert(name.to_owned(), words.join(","));
        }
        RawOptions(raw)
    }

    /// Adds one option.
    pub fn with(mut self, name: &str, value: impl Into<String>) -> RawOptions {
        self.0.insert(name.to_owned(), value.into());
        self
    }

    /// Leaves out one option.
    pub fn without(mut self, name: &str) -> RawOptions {
        self.0.remove(name);
        self
    }

    /// One option as it was typed.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Merges the options that were typed now with those from `before`. The new ones win.
    pub fn or(&self, before: &RawOptions) -> RawOptions {
        let mut both = before.clone();
        for name in self.names() {
            both.0.remove(&note_of(name));
        }
        both.0.extend(self.0.clone());
        both
    }

    /// The names of the options.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str).filter(|name| !is_note(name))
    }

    /// Only the options and notes with the `wanted` names.
    pub(super) fn filtered(&self, wanted: impl Fn(&str) -> bool) -> RawOptions {
        let mut own = self.clone();
        own.0.retain(|name, _| wanted(name));
        own
    }

    /// Only the options of `T`, and the notes about origins.
    pub fn only<T: Args>(&self) -> RawOptions {
        let names = names::<T>();
        self.filtered(|name| is_note(name) || names.iter().any(|known| known == name))
    }

    /// Reads the options of `T`. Those that were not typed have their defaults.
    pub fn read<T: Args>(&self) -> CommandResult<T> {
        T::from_arg_matches(&self.matches::<T>()?)
            .map_err(|error| Failure::usage(error.to_string()))
    }

    /// The values of the options of `T`, by their names.
    pub(super) fn matches<T: Args>(&self) -> CommandResult<ArgMatches> {
        let command = T::augment_args(Command::new("options").no_binary_name(true));
        let own = self.only::<T>().filtered(|name| !is_note(name));
        command.try_get_matches_from(own.words()).map_err(|error| Failure::usage(error.to_string()))
    }

    /// Like [`read`](Self::read), but keeps the text beside the values.
    pub fn parse<T: Args>(&self) -> CommandResult<Parsed<T>> {
        Ok(Parsed { values: self.read()?, raw: self.clone() })
    }

    /// The options as words of a command line. Each option and its value are one word, so a value
    /// may start with a dash.
    pub fn words(&self) -> impl Iterator<Item = OsString> {
        self.0.iter().map(|(name, value)| match is_note(name) {
            true => format!("--note={name}={value}").into(),
            false => format!("--{}={value}", name.replace('_', "-")).into(),
        })
    }
}
