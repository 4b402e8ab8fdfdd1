//! Decides which value of an option a node uses. The first of these that has a value wins:
//!
//! 1. The cluster, if the option is a [setting](model::settings). The running node applies this.
//! 2. A flag.
//! 3. An environment variable.
//! 4. A configuration file.
//! 5. The default.
//!
//! [`sources`](crate::sources) reads levels 2 to 4 for one start. This module adds what the node
//! remembers of the same levels: its flags, its variables and the path of its file. It uses them
//! only for the options that this start does not set. A start without options therefore behaves
//! like the previous one, apart from edits to the file.

use std::path::Path;
use std::sync::Arc;

use crate::config::Config;
use crate::config_file::ConfigFile;
use crate::error::Result;
use crate::key::{Definition, NodeKind, Origin, Scope};
use crate::options::{ALL, JOIN};
use crate::record::Record;

/// Combines the options given for this start (`now`) with the recorded ones (`before`). Also
/// returns a warning for each line of the file that is overridden by a recorded value.
///
/// # Errors
/// Fails if the file is unreadable or invalid, or if a recorded value is no longer valid.
pub fn resolve(now: &Config, before: &Record, kind: NodeKind) -> Result<(Config, Vec<String>)> {
    let mut given = now.clone();
    // Drop the values that came from the file, and look them up again below. A command that starts
    // several nodes has read the file for only one kind of node, which may not be `kind`.
    for option in options_of(kind) {
        given.values.retain(|name, value| *name != option.name || value.origin != Origin::File);
    }
    let mut config = merge_recorded(&given, before, kind, |origin| match origin {
        Origin::CommandLine | Origin::Redis => true,
        Origin::Variable => !now.has_complete_environment,
        Origin::File => false,
    })?;

    // Apply the file. If this start names it, it overrides recorded values. If only an earlier
    // start did, it just fills in the options that are still unset.
    let mut warnings = Vec::new();
    if let Some(path) = config.file_path.clone() {
        let file = now
            .file
            .clone()
            .map_or_else(|| ConfigFile::read(Path::new(&path)).map(Arc::new), Ok)?;
        for option in options_of(kind).filter(|it| !given.values.contains_key(it.name)) {
            let name = option.name;
            let uses_top = !(config.shares_file && option.is_exclusive);
            let Some(value) = file.value(option, Some(kind), uses_top)? else { continue };
            let kept = config.values.get(name);
            if now.file_path.is_some()
                || kept.is_none() && !config.earlier_addresses.contains_key(name)
            {
                config.values.insert(name, value);
            } else if kept != Some(&value) {
                warnings.push(format!(
                    "`{name}` in {path} has no effect, because an earlier start was given --{name}: name \
                     the file with --config to change that"
                ));
            }
        }
    }
    config.check_tls()?;
    Ok((config, warnings))
}

/// Like [`resolve`], but does not read the file. A node that restarts after a crash keeps the
/// options that it had, because someone may be in the middle of editing the file.
///
/// # Errors
/// Fails if a recorded value is no longer valid.
pub fn resume(now: &Config, before: &Record, kind: NodeKind) -> Result<Config> {
    merge_recorded(now, before, kind, |_| true)
}

/// Returns a copy of `now` in which unset options are filled in from the record `before`. A
/// recorded value is used only if `is_inherited` returns true for its origin.
fn merge_recorded(
    now: &Config,
    before: &Record,
    kind: NodeKind,
    is_inherited: impl Fn(Origin) -> bool,
) -> Result<Config> {
    let mut config = now.clone();
    for option in options_of(kind).filter(|it| !now.values.contains_key(it.name)) {
        let Some(origin) = before.origin(option.name).filter(|it| is_inherited(*it)) else {
            continue;
        };
        let text = match now.resets.contains(&option.name) {
            // The option is being reset. If it is also a cluster setting, leaving it unset is not
            // enough: the cluster keeps the value that it adopted until its servers report a
            // different one. So set the default explicitly.
            true => option.setting.map(|it| it.default),
            false => before.text(option),
        };
        match text {
            Some(text) => config.parse(option, text, origin)?,
            None if option.scope == Scope::Address => {
                config.earlier_addresses.insert(option.name, origin);
            }
            None => {}
        }
    }

    // Keep the recorded file unless this start names another. An empty path clears it.
    if now.file_path.is_none() || now.file_path.as_deref() == before.file_path() {
        config.file_path = before.file_path().map(str::to_owned);
        config.shares_file |= before.shares_file();
    }
    config.file_path.take_if(|path| path.is_empty());
    config.shares_file &= config.file_path.is_some();
    Ok(config)
}

/// Returns the options that a node of this kind inherits from earlier starts. A load balancer needs
/// `--join` only once, to announce itself to a running cluster, so it does not inherit that option.
fn options_of(kind: NodeKind) -> impl Iterator<Item = &'static Definition> {
    let is_address = move |it: &Definition| {
        it.scope == Scope::Address && (kind == NodeKind::Server || it.name != JOIN.name)
    };
    ALL.iter().copied().filter(move |it| it.applies_to(kind) || is_address(it))
}
