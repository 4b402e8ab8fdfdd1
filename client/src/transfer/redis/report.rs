//! How a copying has ended.

use std::collections::BTreeMap;

use base::input::size_text;
use client_core::api::cluster::Cluster;
use client_core::api::transaction::TransactionError;
use client_core::error::Error;
use model::limits::{MAX_ITEM_BYTES, MAX_LONG_KEY_BYTES};
use tokio::sync::mpsc;

use super::link::SourceError;
use crate::transfer::batch::WAITING;
use crate::transfer::pages::KEEPS_CHANGING;
use crate::transfer::record::Extended;
use crate::transfer::whole::{Wholes, send_parts};
use crate::transfer::write::write_records;
use crate::transfer::written::Written;

/// The result of a copying.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Report {
    /// What has become of the items that were sent to the cluster.
    pub written: Written,
    /// How many of the stored items are gone again, because the cluster has evicted them.
    pub evicted: u64,
    /// How many libraries of functions were loaded.
    pub libraries: u64,
    /// The keys that were not sent.
    pub left: Left,
    /// Why the copy is not whole or not current, apart from these counts.
    pub flaw: Option<String>,
    /// Lines about the keys that only the cluster has, or had.
    pub extra: Vec<String>,
    /// Lines about what a snapshot had besides keys and functions, and the store does not keep, such
    /// as search indexes. They do not count for [`Report::is_whole`].
    pub omitted: Vec<String>,
}

impl Report {
    /// Stores the items that `reading` sends to `wholes`, and shows each to `note`.
    pub(super) async fn of_copy(
        reading: impl Future<Output = Result<Left, CopyError>>,
        wholes: Wholes,
        to: &Cluster,
        keep: bool,
        note: impl FnMut(&Extended),
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Report, CopyError> {
        let (out, records) = mpsc::channel(WAITING);
        let writing = write_records(to, records, keep, progress);
        let (left, sent, written) = tokio::join!(reading, send_parts(wholes, out, note), writing);
        let (written, evicted) = sent.and(written)?;
        Ok(Report {
            written,
            evicted,
            libraries: 0,
            left: left?,
            flaw: None,
            extra: Vec::new(),
            omitted: Vec::new(),
        })
    }

    /// Whether the cluster has got everything.
    pub fn is_whole(&self) -> bool {
        self.written.refused + self.evicted + self.left.all() == 0 && self.flaw.is_none()
    }
}

/// The reason why a copying has ended early. The items copied before stay in the cluster.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// The Redis cannot be read.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The cluster cannot be reached, or has no transactions.
    #[error(transparent)]
    Store(#[from] TransactionError),
    /// Both can be reached, but there can be no true copy.
    #[error("{0}")]
    Unfit(String),
}

impl From<Error> for CopyError {
    fn from(error: Error) -> Self {
        CopyError::Store(error.into())
    }
}

// Counts the keys of a Redis that are not copied.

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
            let count = self.in_other_databases;
            lines.push(format!("{count} in databases that the cluster does not have"));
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
