//! Combines the options of this start with those of a node's last one. The first that has a value
//! counts:
//!
//! 1. what is given now: typed, in a variable, in the file that is named now;
//! 2. what was typed or in a variable before;
//! 3. the file that was named before, as it is now;
//! 4. the default.
//!
//! So a start without options runs as the last one did, except for edits of the file. A supervisor
//! gives its variables at each start, so there one that is gone no longer counts.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use clap::{Args, Command};

use super::config_file::ConfigFile;
pub(crate) use super::config_file::Table;
use super::is_of_nodes;
use crate::options::{OF_ONE_NODE, Origin, Parsed, RawOptions};
use crate::output::{CommandResult, complain};
use crate::process::reexec;

/// Combines `now` with the options from `before`. The node has the options `T`, and those of `table`.
/// The `values` of the result count for the addresses only: the recorded options are in `typed`.
///
/// Prints a warning for each line of the file that has no effect.
pub(crate) fn combine<T: Args + Clone>(
    now: &Parsed<T>,
    before: &RawOptions,
    table: Table,
) -> CommandResult<Parsed<T>> {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if reexec::has_served() {
        // After a crash, the node runs on as it did. Its file may be in the middle of an edit.
        let (given, _) = now.raw.without_idle_notes().take_all_variables();
        let (given, before) = given.take_resets(before);
        return Ok(Parsed { values: now.values.clone(), raw: given.or(&before) });
    }
    let (parsed, warnings) = with_warnings(now, before, table)?;
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    for warning in warnings.iter().filter(|warning| warned.insert((*warning).clone())) {
        complain!("store: warning: {warning}");
    }
    Ok(parsed)
}

pub(super) fn with_warnings<T: Args + Clone>(
    now: &Parsed<T>,
    before: &RawOptions,
    table: Table,
) -> CommandResult<(Parsed<T>, Vec<String>)> {
    let (given, has_all_variables) = now.raw.without_idle_notes().take_all_variables();
    let (given, before) = given.take_resets(before);
    let mut warnings = Vec::new();
    let given = given.without_origin(Origin::File);
    let mut kept = before.without_origin(Origin::File);
    if has_all_variables {
        kept = kept.without_origin(Origin::Variable);
    }
    if given.config().is_some_and(|named| Some(named) != kept.config()) {
        kept = kept.without_config();
    }
    let mut raw = given.or(&kept);
    let Some(path) = raw.config().filter(|path| !path.is_empty()).map(str::to_owned) else {
        let parsed = Parsed { values: now.values.clone(), raw: raw.without_config() };
        return Ok((parsed, warnings));
    };
    let file = ConfigFile::read(Path::new(&path))?;
    let options = T::augment_args(Command::new("options"));
    for option in options.get_arguments().filter(|option| is_of_nodes(option)) {
        let name = option.get_id().as_str();
        if given.has(name) || (name == "join" && (given.has("lbip") || given.has("lbport"))) {
            continue;
        }
        let use_top = !(raw.shares_config() && OF_ONE_NODE.contains(&name));
        let Some(value) = file.value(option, table, use_top)? else { continue };
        let value = value.to_string_lossy();
        if given.config().is_some() || kept.origin(name) == Origin::Default {
            raw = raw.with(name, value).with_origin(name, Origin::File);
        } else if kept.get(name) != Some(&value) {
            let long = option.get_long().unwrap_or_default();
            warnings.push(format!(
                "`{long}` in {path} has no effect, because an earlier start was given --{long}: name \
                 the file with --config to change that"
            ));
        }
    }
    Ok((raw.with_all_origins().parse()?, warnings))
}
