//! The contents of a snapshot that the reader skips, because the store cannot hold them or has no
//! use for them.

use std::collections::BTreeSet;
use std::io::BufRead;

use crate::error::Result;
use crate::input::Input;
use crate::value::module_name;

/// The maximum number of module types that are named.
const MAX_MODULES: usize = 64;

/// The module type under which Redis saves its search indexes. Its data begin with the number of
/// indexes and the name of the first.
const SEARCH_INDEXES: &str = "ft_index0";

/// A record of the snapshot's contents that were not loaded.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Omissions {
    /// The number of Redis's search indexes, and the name of the first.
    search_indexes: Option<(u64, Vec<u8>)>,
    /// The other module types that saved data outside of keys.
    modules: BTreeSet<String>,
    pub(crate) keys_with_metadata: u64,
    /// The number of keys that `BLESS` protects from eviction.
    pub(crate) protected_keys: u64,
    /// The number of keys that have an idle time or an access count.
    pub(crate) keys_with_usage: u64,
    /// The number of auxiliary fields whose values were too large to read.
    pub(crate) large_fields: u64,
    /// The number of cached scripts that were not loaded. Callers add those that they drop.
    pub scripts: u64,
}

impl Omissions {
    /// Returns one line for each kind of content that applications may depend on, but that the store
    /// cannot hold. A load must fail on these unless the user has agreed to lose them.
    pub fn unsupported(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some((count, first)) = &self.search_indexes {
            let first = first.trim_suffix(b"\0").escape_ascii();
            let indexes = match count {
                1 => format!("the search index `{first}`"),
                _ => format!("{count} search indexes, such as `{first}`"),
            };
            lines.push(format!("{indexes}: the store has no FT commands, and keeps only the keys"));
        }
        lines.extend(self.modules.iter().map(|name| {
            let what = match name.as_str() {
                "scdtype00" => "the spelling dictionaries for search",
                "Vk-Search" => "the search indexes of Valkey",
                _ => "the data that a module keeps outside of keys",
            };
            format!("{what} (module type {name}): the store has no modules")
        }));
        lines.extend(describe_counts([
            (self.keys_with_metadata, "the metadata of", "key", "the store has no modules"),
            (self.protected_keys, "the NO-EVICT flag of", "key", "the store has no BLESS command"),
        ]));
        lines
    }

    /// Returns one line for each kind of skipped cache or statistic, with the consequence.
    pub fn notes(&self) -> Vec<String> {
        describe_counts([
            (self.scripts, "the code of", "cached script", "clients get NOSCRIPT for them"),
            (self.large_fields, "the value of", "auxiliary field", "the limit is 8 MiB"),
            (
                self.keys_with_usage,
                "the idle time or access count of",
                "key",
                "eviction treats them as new",
            ),
        ])
    }
}

fn describe_counts<const N: usize>(counted: [(u64, &str, &str, &str); N]) -> Vec<String> {
    let present = counted.into_iter().filter(|(count, ..)| *count > 0);
    Vec::from_iter(present.map(|(count, what, noun, why)| {
        let plural = if count == 1 { "" } else { "s" };
        format!("{what} {count} {noun}{plural}: {why}")
    }))
}

/// Skips the data that a module has saved outside of keys, and records the omission.
pub(crate) fn skip_global_module_data(input: &mut Input<impl BufRead>) -> Result {
    let name = module_name(input.number()?);
    // A numeric part that says whether the data belong before or after the keys.
    input.skip_numbers(2)?;
    let data = input.skip_module_data()?;
    let omissions = &mut input.omissions;
    match (data.first_number, data.first_string) {
        // Redis Stack saves a count of 0 for each module that has nothing to save.
        _ if !data.has_content => {}
        (Some(count), Some(first)) if name == SEARCH_INDEXES => {
            omissions.search_indexes = Some((count, first));
        }
        _ if omissions.modules.len() < MAX_MODULES => _ = omissions.modules.insert(name),
        _ => {}
    }
    Ok(())
}
