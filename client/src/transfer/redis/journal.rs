//! A journal of the copies from Redis into the cluster. It is stored in the cluster as one JSON
//! *note* per database.
//!
//! Every write gives its item a cas token that is larger than all earlier tokens. The journal
//! records the next token at the start and at the end of each copy. An item whose token lies in
//! that range was written during the copy. `extra_keys.rs` uses this to recognize keys that an
//! earlier copy left behind.

use std::collections::BTreeMap;

use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Op, Reply, Transaction, TransactionError, printable};
use serde::{Deserialize, Serialize};

use super::report::CopyError;
use super::target::{databases, if_supported};

/// The maximum number of copies recorded in a note. Only the last `MAX_NAME_BYTES` bytes of the
/// source's name are recorded.
const MAX_COPIES: usize = 24;
const MAX_NAME_BYTES: usize = 100;

#[derive(Default, Debug, Serialize, Deserialize)]
#[serde(default)]
struct Note {
    source: String,
    /// Whether the last copy succeeded.
    is_whole: bool,
    /// The range of cas tokens of each copy that may have left keys behind. The start is inclusive
    /// and the end is exclusive. The end is `None` if the copy is still running or was killed.
    copies: Vec<(u64, Option<u64>)>,
}

/// The notes of the databases that are being copied. The journal is empty if the cluster's data
/// format is older than 5, or if the user is restricted to a prefix.
#[derive(Default, Debug)]
pub(super) struct Journal {
    notes: BTreeMap<u8, Note>,
    first_token: u64,
}

impl Journal {
    /// Records the start of a copy. If the previous copy completed and had a different source, it
    /// is dropped from the journal. Its items are then considered intentional and are not reported
    /// as stale.
    pub(super) async fn begin(
        to: &Cluster,
        source: &str,
        only: Option<u8>,
    ) -> Result<Journal, CopyError> {
        let Some((first_token, texts)) = if_supported(read(to).await)? else {
            return Ok(Journal::default());
        };
        let source = printable(&source.as_bytes()[source.len().saturating_sub(MAX_NAME_BYTES)..]);
        let mut journal = Journal { first_token, ..Journal::default() };
        // The cluster sent one note per database, so `texts` shows which databases exist.
        for db in databases(only, u8::MAX).filter(|db| usize::from(*db) < texts.len()) {
            let Note { source: earlier, is_whole, mut copies } = match texts.get(usize::from(db)) {
                Some(Reply::Bytes(text)) => serde_json::from_slice(text).unwrap_or_default(),
                _ => Note::default(),
            };
            if is_whole && (earlier != source || source.is_empty()) {
                copies.clear();
            } else if copies.len() >= MAX_COPIES {
                // Make space by merging the two oldest ranges.
                copies[0].1 = copies.remove(1).1;
            }
            // A copy that was killed has no end token yet.
            copies.iter_mut().for_each(|(_, end)| _ = end.get_or_insert(first_token));
            copies.push((first_token, None));
            journal.notes.insert(db, Note { source: source.clone(), is_whole: false, copies });
        }
        Ok(if_supported(journal.write(to).await)?.map(|()| journal).unwrap_or_default())
    }

    pub(super) fn is_enabled(&self) -> bool {
        !self.notes.is_empty()
    }

    /// Returns whether an item with this token was written during an earlier copy.
    pub(super) fn is_from_earlier_copy(&self, db: u8, token: u64) -> bool {
        let mut copies = self.notes.get(&db).into_iter().flat_map(|note| &note.copies);
        copies.any(|&(start, end)| end.is_some_and(|end| (start..end).contains(&token)))
    }

    /// Returns whether an item with this token was written during the current copy.
    pub(super) fn is_from_current_copy(&self, token: u64) -> bool {
        token >= self.first_token
    }

    /// Records the end of the copy. The token range is not recorded for the `shared` databases,
    /// because other clients wrote to them during the copy.
    pub(super) async fn end(
        mut self,
        to: &Cluster,
        is_whole: bool,
        shared: &[u8],
    ) -> Result<(), CopyError> {
        if !self.is_enabled() {
            return Ok(());
        }
        let (end, _) = read(to).await?;
        for (db, note) in &mut self.notes {
            note.is_whole = is_whole;
            // Drop the current copy's open range, and after a success all earlier ranges too.
            note.copies.retain(|(_, end)| end.is_some() && !is_whole);
            note.copies.extend((!shared.contains(db)).then_some((self.first_token, Some(end))));
        }
        Ok(self.write(to).await?)
    }

    async fn write(&self, to: &Cluster) -> Result<(), TransactionError> {
        let put = |(db, note): (&u8, &Note)| {
            Op::command(["move.note", &db.to_string(), &serde_json::json!(note).to_string()])
        };
        to.transact(&Transaction::new().then(self.notes.iter().map(put))).await.map(drop)
    }
}

/// Reads the next cas token and each database's note.
async fn read(cluster: &Cluster) -> Result<(u64, Vec<Reply>), TransactionError> {
    if let Reply::Array(parts) = cluster.command(["move.notes"]).await?
        && let [Reply::Integer(last), texts @ ..] = &parts[..]
    {
        return Ok((last.cast_unsigned().saturating_add(1), texts.to_vec()));
    }
    Err(TransactionError::misfit())
}
