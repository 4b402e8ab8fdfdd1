//! Counts the outcomes of the items in a transfer.

use std::fmt;

use client_core::error::Error;
use serde::Serialize;

use super::record::Entry;

/// The maximum number of refused items that are reported with their reason.
const REFUSED_SHOWN: usize = 10;

/// The result of a transfer.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize)]
pub struct Written {
    /// The number of items that were stored.
    pub stored: u64,
    /// The number of items that were skipped because their key already existed and existing items
    /// were to be kept.
    pub kept: u64,
    /// The number of items that were skipped because they had expired.
    pub expired: u64,
    /// The number of items that the store or the client refused.
    pub refused: u64,
    /// Details of the first few refused items.
    #[serde(skip)]
    pub first_refused: Vec<Refused>,
}

/// An item that was refused, with the reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    /// The item's line number, or 0 if it did not come from a file.
    pub line: u64,
    /// The item's key.
    pub key: Vec<u8>,
    /// The error from the store or from the client itself.
    pub error: Error,
}

impl Written {
    /// Returns the total number of items, whatever their outcome.
    pub fn all(&self) -> u64 {
        self.stored + self.kept + self.expired + self.refused
    }

    /// Merges in the result of another part of the transfer.
    pub fn add(&mut self, other: Written) {
        self.stored += other.stored;
        self.kept += other.kept;
        self.expired += other.expired;
        self.refused += other.refused;
        self.first_refused.extend(other.first_refused);
        self.first_refused.sort_by_key(|refused| refused.line);
        self.first_refused.truncate(REFUSED_SHOWN);
    }

    pub(super) fn refuse(&mut self, entry: &Entry, error: Error) {
        self.refuse_key(&entry.key, entry.line, error);
    }

    pub(super) fn refuse_key(&mut self, key: &[u8], line: u64, error: Error) {
        self.refused += 1;
        if self.first_refused.len() < REFUSED_SHOWN {
            self.first_refused.push(Refused { line, key: key.to_vec(), error });
        }
    }
}

impl fmt::Display for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} items stored", self.stored)?;
        for (count, what) in [
            (self.kept, "were there already"),
            (self.expired, "had expired"),
            (self.refused, "were refused"),
        ] {
            if count > 0 {
                write!(f, ", {count} {what}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line > 0 {
            write!(f, "line {}: ", self.line)?;
        }
        write!(f, "`{}`: {}", self.key.escape_ascii(), self.error)
    }
}
