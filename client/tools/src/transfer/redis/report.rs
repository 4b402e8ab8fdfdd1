//! The report and errors of a copy from Redis.

use std::collections::{BTreeMap, BTreeSet};

use base::input::format_exact_size;
use client_core::api::cluster::Cluster;
use client_core::api::transaction::TransactionError;
use client_core::error::Error;
use model::limits::{MAX_ITEM_BYTES, MAX_LONG_KEY_BYTES};
use tokio::sync::mpsc;

use super::link::SourceError;
use crate::transfer::assemble::{ItemReceiver, send_parts};
use crate::transfer::batch::CHANNEL_CAPACITY;
use crate::transfer::pages::KEEPS_CHANGING;
use crate::transfer::record::ExtendedItem;
use crate::transfer::rule::WriteRule;
use crate::transfer::write::write_by_rule;
use crate::transfer::written::Written;

/// The flaw of a copy that has left keys alone because clients changed them while it ran.
pub(super) const CHANGED_MEANWHILE: &str = "clients have changed keys in the cluster during the copy, \
    so those keys were left as they are: stop the clients, and repeat this command";

/// The result of a copy.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The outcomes of the items that were sent to the cluster.
    pub written: Written,
    /// The number of stored items that the cluster has since evicted.
    pub evicted: u64,
    /// The number of function libraries that were loaded.
    pub libraries: u64,
    /// The keys that were skipped rather than sent.
    pub left: Left,
    /// The reason why the copy is incomplete or outdated, if the counts do not already show it.
    pub flaw: Option<String>,
    /// Messages about the keys that exist, or existed, only in the cluster.
    pub extra: Vec<String>,
    /// Messages about the contents of a snapshot that were left out. They do not affect
    /// [`Report::is_whole`] by themselves.
    pub omitted: Vec<String>,
    /// Messages about the data of a running server that were skipped on request, because the store
    /// cannot represent them.
    pub skipped: Vec<String>,
}

impl Report {
    pub(super) fn new(written: Written, evicted: u64, left: Left) -> Report {
        let [extra, omitted, skipped] = Default::default();
        Report { written, evicted, libraries: 0, left, flaw: None, extra, omitted, skipped }
    }

    /// Adds the report of a copy of other slots. Both copies load the same libraries.
    pub(super) fn merge(&mut self, other: Report) {
        self.written.add(other.written);
        self.evicted += other.evicted;
        self.libraries = self.libraries.max(other.libraries);
        self.left.merge(other.left);
        self.flaw = self.flaw.take().or(other.flaw);
        let own = [&mut self.extra, &mut self.omitted, &mut self.skipped];
        for (lines, mut more) in own.into_iter().zip([other.extra, other.omitted, other.skipped]) {
            more.retain(|line| !lines.contains(line));
            lines.extend(more);
        }
    }

    /// Makes the copy complete without the data that the store cannot represent.
    pub(super) fn skip_unsupported(&mut self) {
        self.skipped = self.left.take_unsupported().lines();
    }

    /// Stores the items that `reading` sends to `wholes`, calling `note` for each.
    pub(super) async fn of_copy(
        reading: impl Future<Output = Result<Left, CopyError>>,
        wholes: ItemReceiver,
        to: &Cluster,
        rule: &WriteRule,
        note: impl FnMut(&ExtendedItem),
        progress: impl Fn(u64) + Clone + Send + 'static,
    ) -> Result<Report, CopyError> {
        let (out, records) = mpsc::channel(CHANNEL_CAPACITY);
        let writing = write_by_rule(to, records, rule, progress);
        let (left, sent, written) = tokio::join!(reading, send_parts(wholes, out, note), writing);
        let (written, evicted) = sent.and(written)?;
        Ok(Report::new(written, evicted, left?))
    }

    /// Returns whether everything was copied to the cluster.
    pub fn is_whole(&self) -> bool {
        self.written.refused + self.evicted + self.left.all() == 0 && self.flaw.is_none()
    }
}

/// The reason why a copy ended early. The items copied so far remain in the cluster.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// The Redis server cannot be read.
    #[error(transparent)]
    Source(#[from] SourceError),
    /// The cluster cannot be reached or does not support transactions.
    #[error(transparent)]
    Store(#[from] TransactionError),
    /// Both sides are reachable, but a faithful copy is not possible.
    #[error("{0}")]
    Unfit(String),
    /// The copy would undo what clients have changed in the cluster since an earlier copy. Each
    /// message describes one kind of change. Nothing was copied.
    #[error(
        "the copy would undo what clients have changed in the cluster: {}. If the source's data \
         are the right ones, add --overwrite",
        .0.join("; ")
    )]
    ClientChanges(Vec<String>),
}

impl From<Error> for CopyError {
    fn from(error: Error) -> Self {
        CopyError::Store(error.into())
    }
}

// Counting the Redis keys that are not copied.

/// The maximum number of types that are counted separately. Redis modules can add any number of
/// types.
const MAX_TYPES: usize = 64;

/// The maximum number of bytes shown of a key or type name.
const MAX_SHOWN_BYTES: usize = 60;

/// The reason why a key is skipped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum SkipReason {
    OtherType,
    MemberTtls,
    /// The value, or one of its elements, exceeds this limit.
    TooLarge(usize),
    LongKey,
    OldRedis,
    Changed,
    KeepsChanging,
}

impl SkipReason {
    fn is_unsupported(self) -> bool {
        matches!(self, SkipReason::OtherType | SkipReason::MemberTtls)
    }
}

/// The keys that were not copied, grouped by type and reason.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Left {
    /// The number of keys and the first example for each reason and type.
    kinds: BTreeMap<(SkipReason, String), (u64, String)>,
    pub(super) in_other_databases: u64,
    /// The number of function libraries that were not copied, and the reason for the first.
    libraries: (u64, String),
    /// Messages about data other than keys that the store cannot represent.
    unsupported: BTreeSet<String>,
}

impl Left {
    /// Returns the total number of keys, function libraries and kinds of other data that were not copied.
    pub fn all(&self) -> u64 {
        let counts = self.kinds.values().map(|(count, _)| *count);
        let others = [self.in_other_databases, self.libraries.0, self.unsupported.len() as u64];
        counts.chain(others).fold(0, u64::saturating_add)
    }

    /// Returns one message per type and reason, each with an example key.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for ((reason, item_type), (count, first)) in &self.kinds {
            let why = match reason {
                SkipReason::OtherType => "the store lacks this type".to_owned(),
                SkipReason::MemberTtls => "the store lacks TTLs on set members".to_owned(),
                SkipReason::TooLarge(limit) => {
                    let name = if *limit > MAX_ITEM_BYTES { "limit" } else { "max-item-size" };
                    format!(
                        "larger than the cluster's {name}, {}",
                        format_exact_size(*limit as u64)
                    )
                }
                SkipReason::LongKey => format!("the key has more than {MAX_LONG_KEY_BYTES} bytes"),
                SkipReason::OldRedis => "copying a stream needs Redis 6 or later".to_owned(),
                SkipReason::KeepsChanging => KEEPS_CHANGING.to_owned(),
                SkipReason::Changed => "its type has changed meanwhile".to_owned(),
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
        lines.extend(self.unsupported.iter().cloned());
        lines
    }

    /// Returns whether any data were left because the store cannot represent them.
    pub fn has_unsupported(&self) -> bool {
        !self.unsupported.is_empty() || self.kinds.keys().any(|(reason, _)| reason.is_unsupported())
    }

    /// Removes and returns the data that the store cannot represent.
    pub(super) fn take_unsupported(&mut self) -> Left {
        let kinds = self.kinds.extract_if(.., |(reason, _), _| reason.is_unsupported()).collect();
        Left { kinds, unsupported: std::mem::take(&mut self.unsupported), ..Left::default() }
    }

    pub(super) fn record_unsupported(&mut self, message: String) {
        self.unsupported.insert(message);
    }

    /// Adds what was left of another server.
    pub(super) fn merge(&mut self, other: Left) {
        for (kind, (count, first)) in other.kinds {
            self.kinds.entry(kind).or_insert((0, first)).0 += count;
        }
        self.in_other_databases += other.in_other_databases;
        self.record_libraries(other.libraries.0, other.libraries.1);
        self.unsupported.extend(other.unsupported);
    }

    /// Removes the keys that were skipped only because clients changed them, and also returns their
    /// number.
    pub(super) fn split_changing(mut self) -> (Left, u64) {
        let all = self.all();
        self.kinds.retain(|(reason, _), _| {
            ![SkipReason::Changed, SkipReason::KeepsChanging].contains(reason)
        });
        let changing = all - self.all();
        (self, changing)
    }

    pub(super) fn record_libraries(&mut self, count: u64, why: String) {
        match &mut self.libraries {
            (0, _) if count > 0 => self.libraries = (count, why),
            (all, _) => *all = all.saturating_add(count),
        }
    }

    pub(super) fn record_key(&mut self, reason: SkipReason, item_type: &[u8], db: u8, key: &[u8]) {
        let mut kind = (reason, escape_truncated(item_type));
        if self.kinds.len() >= MAX_TYPES && !self.kinds.contains_key(&kind) {
            kind.1 = "other".to_owned();
        }
        let first = || (0, describe_key(db, key));
        self.kinds.entry(kind).or_insert_with(first).0 += 1;
    }
}

/// Formats a key and its database for a message.
pub(super) fn describe_key(db: u8, key: &[u8]) -> String {
    format!("`{}` in database {db}", escape_truncated(key))
}

pub(super) fn escape_truncated(bytes: &[u8]) -> String {
    let dots = if bytes.len() > MAX_SHOWN_BYTES { "..." } else { "" };
    format!("{}{dots}", bytes[..bytes.len().min(MAX_SHOWN_BYTES)].escape_ascii())
}
