//! A journal of the copies into the cluster. It is stored in the cluster as one JSON *note* per
//! database.
//!
//! Every write gives its item a cas token that is larger than all earlier tokens. The journal
//! records the next token at the start and at the end of each copy. An item whose token lies in
//! that range was written during the copy. `extra_keys.rs` uses this to recognize keys that an
//! earlier copy left behind, and `client_changes.rs` to recognize keys that clients have written.

use std::collections::BTreeMap;
use std::ops::Range;

use client_core::api::cluster::Cluster;
use client_core::api::transaction::{Op, Reply, Transaction, TransactionError, printable};
use serde::{Deserialize, Serialize};

use super::census::Census;
use super::report::CopyError;
use super::target::{databases, if_supported};
use crate::transfer::rule::WriteRule;

/// The maximum number of ranges in each list of a note. Only the last `MAX_NAME_BYTES` bytes of the
/// source's name are recorded. Together, these keep a note within the cluster's limit of 2 KiB.
const MAX_RANGES: usize = 12;
const MAX_NAME_BYTES: usize = 100;

/// A range of cas tokens. The start is inclusive and the end is exclusive. The end is `None` if the
/// copy is still running or was killed.
type Tokens = (u64, Option<u64>);

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Note {
    /// The source of the last copy that looked for stale keys.
    source: String,
    /// Whether that copy succeeded.
    is_whole: bool,
    /// The tokens of each copy from that source that may have left keys behind.
    copies: Vec<Tokens>,
    /// The source of the last copy of any kind.
    last_source: String,
    /// The first token of the first copy. Older keys are not changes of copied data.
    since: Option<u64>,
    /// The tokens of each copy, from any source, of which keys remain.
    own: Vec<Tokens>,
    /// The first token after the last copy.
    pub(super) until: u64,
    /// The copied keys at the end of the last copy. It is missing if that copy was interrupted.
    pub(super) census: Option<Census>,
    /// The census leaves out keys with lower tokens, because they belong to another source.
    pub(super) census_from: u64,
    /// Whether clients are known to have changed or deleted copied keys, or have been told to
    /// switch.
    pub(super) is_changed: bool,
    /// The checksum of the cluster's function libraries after the last copy.
    pub(super) libraries: Option<u64>,
}

impl Note {
    /// Returns whether the database has received a copy.
    pub(super) fn has_copy(&self) -> bool {
        self.since.is_some()
    }

    pub(super) fn is_last_from(&self, names: &[String]) -> bool {
        is_one_of(&self.last_source, names)
    }

    /// Returns whether a copy wrote the item with this token.
    pub(super) fn is_copied(&self, token: u64) -> bool {
        self.own.iter().any(|range| closed(range).contains(&token))
    }

    /// Returns whether a client wrote the item with this token after the first copy had begun.
    pub(super) fn is_from_client(&self, token: u64) -> bool {
        self.since.is_none_or(|since| token >= since) && !self.is_copied(token)
    }

    /// Returns whether the item with this token came from an earlier copy of the same source.
    pub(super) fn is_stale(&self, token: u64) -> bool {
        self.copies.iter().any(|range| closed(range).contains(&token))
    }

    /// Forgets which keys and libraries the earlier copies have left.
    pub(super) fn forget_contents(&mut self) {
        (self.census, self.libraries, self.is_changed) = (None, None, false);
    }

    /// Ends the range of a copy that was killed. Returns whether there was one.
    fn close(&mut self, end: u64) -> bool {
        let mut was_open = false;
        for (start, open) in self.copies.iter_mut().chain(&mut self.own).filter(|it| it.1.is_none())
        {
            *open = Some(end.max(*start));
            self.until = end.max(*start);
            was_open = true;
        }
        was_open
    }
}

fn closed((start, end): &Tokens) -> Range<u64> {
    *start..end.unwrap_or(*start)
}

fn shortened(name: &str) -> String {
    printable(&name.as_bytes()[name.len().saturating_sub(MAX_NAME_BYTES)..])
}

fn is_one_of(recorded: &str, names: &[String]) -> bool {
    !recorded.is_empty() && names.iter().any(|name| shortened(name) == recorded)
}

/// The notes of the databases that are being copied. The journal is empty if the user is
/// restricted to a prefix.
#[derive(Default, Debug)]
pub(super) struct Journal {
    pub(super) notes: BTreeMap<u8, Note>,
    /// The notes of other databases in which the range of a killed copy had to be ended.
    repaired: BTreeMap<u8, Note>,
    /// The first token of the current copy.
    pub(super) first_token: u64,
    /// Whether the cluster records the last write of a copy, and flushes.
    pub(super) has_stamps: bool,
    names: Vec<String>,
}

impl Journal {
    /// Reads the notes for a copy from the source that is known by any of these `names`. If the
    /// previous copy completed and had a different source, its items are considered intentional and
    /// are not stale.
    pub(super) async fn read(
        to: &Cluster,
        names: &[String],
        only: Option<u8>,
    ) -> Result<Journal, CopyError> {
        let Some((first_token, texts)) = if_supported(read_notes(to).await)? else {
            return Ok(Journal::default());
        };
        let status = read_status(to).await?;
        let has_stamps = status.is_some();
        let mut journal =
            Journal { first_token, has_stamps, names: names.into(), ..Journal::default() };
        // The cluster sent one note per database, so `texts` shows which databases exist.
        for (db, text) in (0..=u8::MAX).zip(texts) {
            let mut note: Note = match text {
                Reply::Bytes(text) => serde_json::from_slice(&text).unwrap_or_default(),
                _ => Note::default(),
            };
            // Release 1.1.0 recorded only `copies`, and did not stamp its writes.
            let is_stamped = note.has_copy();
            if !is_stamped {
                note.since = note.copies.first().map(|range| range.0);
                note.until = note.copies.last().and_then(|range| range.1).unwrap_or(0);
                note.own.clone_from(&note.copies);
                note.last_source.clone_from(&note.source);
            }
            let stamp = status.as_ref().filter(|_| is_stamped).map(|it| it.after_stamp);
            let was_killed = note.close(stamp.unwrap_or(first_token));
            if status.as_ref().is_some_and(|it| it.flushed.contains(&db)) {
                note.forget_contents();
            }
            if databases(only, u8::MAX).contains(&db) {
                journal.notes.insert(db, note);
            } else if was_killed {
                // This copy is about to move the stamp, which all databases share.
                journal.repaired.insert(db, note);
            }
        }
        Ok(journal)
    }

    /// Reads the notes, and records the start of a copy into databases that are empty.
    pub(super) async fn begin(
        to: &Cluster,
        names: &[String],
        only: Option<u8>,
    ) -> Result<Journal, CopyError> {
        let mut journal = Journal::read(to, names, only).await?;
        journal.notes.values_mut().for_each(Note::forget_contents);
        journal.record_start(to, true).await?;
        Ok(journal)
    }

    pub(super) fn is_enabled(&self) -> bool {
        !self.notes.is_empty()
    }

    /// Makes the current source the one whose stale keys are tracked.
    pub(super) fn track_source(&mut self) {
        for note in self.notes.values_mut() {
            if note.is_whole && !is_one_of(&note.source, &self.names) {
                note.copies.clear();
            }
            note.source = self.names.first().map_or_default(|name| shortened(name));
        }
    }

    /// Records the start of the copy. `is_tracked` says whether it will look for stale keys.
    pub(super) async fn record_start(
        &mut self,
        to: &Cluster,
        is_tracked: bool,
    ) -> Result<(), CopyError> {
        if !self.is_enabled() {
            return Ok(());
        }
        if is_tracked {
            self.track_source();
        }
        self.first_token = read_notes(to).await?.0;
        let range = (self.first_token, None);
        for note in self.notes.values_mut() {
            if is_tracked || is_one_of(&note.source, &self.names) {
                while note.copies.len() >= MAX_RANGES {
                    // Make space by merging the two oldest ranges.
                    note.copies[0].1 = note.copies.remove(1).1;
                }
                note.copies.push(range);
                note.is_whole &= !is_tracked;
            }
            // Merging would hide the clients' writes in between, so drop the oldest ranges. Their
            // keys then count as written by clients.
            note.own.drain(..(note.own.len() + 1).saturating_sub(MAX_RANGES));
            note.own.push(range);
            note.since.get_or_insert(self.first_token);
            note.last_source = self.names.first().map_or_default(|name| shortened(name));
            note.census = None;
        }
        if if_supported(self.write(to).await)?.is_none() {
            *self = Journal::default();
        }
        self.repaired.clear();
        Ok(())
    }

    /// Returns the rule for the writes of this copy.
    pub(super) fn write_rule(&self, keep: bool) -> WriteRule {
        WriteRule::new(keep, self.has_stamps)
    }

    /// Returns the tokens of the current copy, which must have stopped writing.
    pub(super) async fn current_tokens(&self, to: &Cluster) -> Result<Range<u64>, CopyError> {
        let end = match read_status(to).await?.filter(|_| self.has_stamps) {
            Some(status) => status.after_stamp,
            None => read_notes(to).await?.0,
        };
        Ok(self.first_token..end.max(self.first_token))
    }

    /// Records the end of a copy that has followed its source. `is_switched` says whether the
    /// clients now use the cluster.
    pub(super) async fn end(mut self, to: &Cluster, is_switched: bool) -> Result<(), CopyError> {
        if !self.is_enabled() {
            return Ok(());
        }
        // Releasing the held expiry times rewrites some hashes after the last stamp. A census would
        // prolong the switch, so assume that clients change the data from now on.
        let tokens = self.first_token..read_notes(to).await?.0;
        for note in self.notes.values_mut() {
            note.end_copy(&tokens, &Ending { is_swept: is_switched, ..Ending::default() });
            note.is_changed = is_switched;
        }
        Ok(self.write(to).await?)
    }

    pub(super) async fn write(&self, to: &Cluster) -> Result<(), TransactionError> {
        let put = |(db, note): (&u8, &Note)| {
            Op::command(["move.note", &db.to_string(), &serde_json::json!(note).to_string()])
        };
        let notes = self.notes.iter().chain(&self.repaired).map(put);
        to.transact(&Transaction::new().then(notes)).await.map(drop)
    }
}

/// What the end of a copy has found in one database.
#[derive(Default)]
pub(super) struct Ending {
    /// Whether the copy is complete, and no stale keys remain.
    pub(super) is_swept: bool,
    /// Whether other clients added keys during the copy.
    pub(super) is_shared: bool,
    /// Whether other clients wrote any key during the copy.
    pub(super) is_overtaken: bool,
}

impl Note {
    /// Ends the range of the current copy at `tokens`. The range is dropped wherever it would
    /// attribute the writes of other clients to the copy.
    pub(super) fn end_copy(&mut self, tokens: &Range<u64>, ending: &Ending) {
        self.copies
            .retain(|(_, end)| if end.is_some() { !ending.is_swept } else { !ending.is_shared });
        self.own.retain(|(_, end)| end.is_some() || !ending.is_overtaken);
        self.close(tokens.end);
        self.until = tokens.end;
        self.is_whole |= ending.is_swept;
        self.is_changed |= ending.is_overtaken;
    }

    /// Returns the position of the earlier copy that wrote the item with this token.
    pub(super) fn copy_of(&self, token: u64) -> Option<usize> {
        self.own.iter().position(|range| closed(range).contains(&token))
    }

    /// Forgets the earlier copies for whose [positions](Note::copy_of) `has_keys` returns false.
    pub(super) fn prune(&mut self, has_keys: impl Fn(usize) -> bool) {
        let mut positions = 0..;
        self.own.retain(|(_, end)| positions.next().is_some_and(&has_keys) || end.is_none());
    }
}

/// Reads the next cas token and each database's note.
async fn read_notes(cluster: &Cluster) -> Result<(u64, Vec<Reply>), TransactionError> {
    if let Reply::Array(parts) = cluster.command(["move.notes"]).await?
        && let [Reply::Integer(last), texts @ ..] = &parts[..]
    {
        return Ok((last.cast_unsigned().saturating_add(1), texts.to_vec()));
    }
    Err(TransactionError::misfit())
}

struct Status {
    /// The first token after the last write of any copy.
    after_stamp: u64,
    /// The databases that were flushed after their note was written.
    flushed: Vec<u8>,
}

/// Returns `None` if the cluster's data format is older than 9.
async fn read_status(cluster: &Cluster) -> Result<Option<Status>, CopyError> {
    let Some(reply) = if_supported(cluster.command(["move.status"]).await)? else {
        return Ok(None);
    };
    if let Reply::Array(parts) = reply
        && let [Reply::Integer(stamp), flushed @ ..] = &parts[..]
    {
        let db =
            |it: &Reply| if let Reply::Integer(db) = it { u8::try_from(*db).ok() } else { None };
        let after_stamp = stamp.cast_unsigned().saturating_add(1);
        return Ok(Some(Status { after_stamp, flushed: flushed.iter().filter_map(db).collect() }));
    }
    Err(TransactionError::misfit().into())
}
