//! Counts the keys of a Redis that are not copied.

use std::collections::BTreeMap;

use base::input::size_text;
use model::limits::{MAX_ITEM_BYTES, MAX_LONG_KEY_BYTES};
use model::operation::DATABASES;

use crate::transfer::pages::KEEPS_CHANGING;

/// Most types that are counted apart. Modules of Redis add types.
const MAX_TYPES: usize = 64;

/// Most bytes that are shown of a key or of the name of a type.
const SHOWN_BYTES: usize = 60;

/// The reason why a key is left.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Reason {
    OtherType,
    /// It, or one of its elements, is larger than this limit.
    TooLarge(usize),
    LongKey,
    OldRedis,
    Changed,
    KeepsChanging,
}

/// The keys that are left, by type and reason.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Left {
    /// For each reason and type: the number of keys, and the first of them.
    kinds: BTreeMap<(Reason, String), (u64, String)>,
    pub(super) in_other_databases: u64,
    /// The number of libraries of functions, and the reason for the first.
    libraries: (u64, String),
}

impl Left {
    /// The number of all keys and libraries of functions.
    pub fn all(&self) -> u64 {
        let counts = self.kinds.values().map(|(count, _)| *count);
        counts.chain([self.in_other_databases, self.libraries.0]).fold(0, u64::saturating_add)
    }

    /// One line for each type and reason, with a key as an example.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for ((reason, item_type), (count, first)) in &self.kinds {
            let why = match reason {
                Reason::OtherType => "the store lacks this type".to_owned(),
                Reason::TooLarge(limit) => {
                    let name = if *limit > MAX_ITEM_BYTES { "limit" } else { "max-item-size" };
                    format!("larger than the cluster's {name}, {}", size_text(*limit as u64))
                }
                Reason::LongKey => format!("the key has more than {MAX_LONG_KEY_BYTES} bytes"),
                Reason::OldRedis => "copying a stream needs Redis 6 or later".to_owned(),
                Reason::KeepsChanging => KEEPS_CHANGING.to_owned(),
                Reason::Changed => "its type has changed meanwhile".to_owned(),
            };
            lines.push(format!("{count} of type {item_type}: {why}; for example {first}"));
        }
        if self.in_other_databases > 0 {
            let (count, last) = (self.in_other_databases, DATABASES - 1);
            lines.push(format!("{count} in databases above {last}, which the store does not have"));
        }
        if let (count @ 1.., why) = &self.libraries {
            lines.push(format!("{count} libraries of functions: {why}"));
        }
        lines
    }

    /// Takes out the keys that are left only because clients have changed them, and counts them.
    pub(super) fn split_changing(mut self) -> (Left, u64) {
        let all = self.all();
        self.kinds
            .retain(|(reason, _), _| ![Reason::Changed, Reason::KeepsChanging].contains(reason));
        let changing = all - self.all();
        (self, changing)
    }

    pub(super) fn note_libraries(&mut self, count: u64, why: String) {
        match &mut self.libraries {
            (0, _) if count > 0 => self.libraries = (count, why),
            (all, _) => *all = all.saturating_add(count),
        }
    }

    pub(super) fn note(&mut self, reason: Reason, item_type: &[u8], db: u8, key: &[u8]) {
        let mut kind = (reason, shown(item_type));
        if self.kinds.len() >= MAX_TYPES && !self.kinds.contains_key(&kind) {
            kind.1 = "other".to_owned();
        }
        let first = || (0, place(db, key));
        self.kinds.entry(kind).or_insert_with(first).0 += 1;
    }
}

/// A key, as messages name it.
pub(super) fn place(db: u8, key: &[u8]) -> String {
    format!("`{}` in database {db}", shown(key))
}

pub(super) fn shown(bytes: &[u8]) -> String {
    let dots = if bytes.len() > SHOWN_BYTES { "..." } else { "" };
    format!("{}{dots}", bytes[..bytes.len().min(SHOWN_BYTES)].escape_ascii())
}
