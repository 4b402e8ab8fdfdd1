//! Retains the items that memcached reads saw before a write in the same batch. If the batch is
//! retried after the write took effect, these reads must still return the earlier values.
//!
//! The write's entry names the keys of these reads. Every server that applies the entry retains the
//! items under those keys, until the sender of the batch has received its reply. Any later leader
//! can then repeat that reply, although no value enters the log.
//!
//! The retained items are not part of the replicated state. A server lacks them if it has since
//! restarted, received a snapshot, or run out of space for them, and it then refuses the reads.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use model::collections::Tree;
use model::item::ItemView;
use model::limits::SESSION_TTL;
use model::operation::packed_keys;
use model::request::Request;
use model::response::{ItemSource, ItemWithUsage, MissReason};
use state::command::{Command, RequestId};

use crate::requests::job::Job;
use crate::requests::job::items::answer_read;
use crate::requests::local::{LocalState, Now};

/// The maximum size of the retained items, including values that are shared with the keystore.
const MAX_RETAINED_BYTES: usize = 64 * 1024 * 1024;

/// The items retained for the unacknowledged writes of all sessions.
#[derive(Default)]
pub(crate) struct RetainedReads {
    sessions: BTreeMap<u64, Session>,
    bytes: usize,
}

#[derive(Default)]
struct Session {
    used_at: Duration,
    /// The retained items, keyed by the write's sequence number.
    writes: BTreeMap<u64, RetainedItems>,
}

/// A retained lookup result: the item's metadata, its value, and its chunks.
type RetainedLookup = Result<(ItemWithUsage<'static>, Bytes, Option<Box<Tree>>), MissReason>;

/// The items that the reads before one write saw.
struct RetainedItems {
    packed_keys: Box<[u8]>,
    items: Vec<RetainedLookup>,
    /// The index of the write's entry.
    index: u64,
    bytes: usize,
}

impl RetainedItems {
    fn of(keys: &[u8], source: &impl ItemSource, index: u64) -> Self {
        let mut bytes = size_of::<RetainedItems>() + keys.len();
        let mut items = Vec::with_capacity(packed_keys(keys).count());
        for key in packed_keys(keys) {
            bytes += size_of::<RetainedLookup>();
            items.push(source.lookup(key, false).map(
                |ItemWithUsage { item, was_read, idle_s, ttl_s }| {
                    bytes += item.string().len();
                    let found =
                        ItemWithUsage { item: item.without_bytes(), was_read, idle_s, ttl_s };
                    (found, source.share(key), item.tree.cloned().map(Box::new))
                },
            ));
        }
        RetainedItems { packed_keys: keys.into(), items, index, bytes }
    }
}

/// The items retained for one write, indexed by key.
struct PastItems<'a>(BTreeMap<&'a [u8], &'a RetainedLookup>);

impl ItemSource for PastItems<'_> {
    fn lookup(&self, key: &[u8], _: bool) -> Result<ItemWithUsage<'_>, MissReason> {
        let (key, kept) = self.0.get_key_value(key).ok_or(MissReason::Absent)?;
        let (found, value, tree) = kept.as_ref().map_err(|missing| *missing)?;
        Ok(ItemWithUsage {
            item: ItemView { key, value, tree: tree.as_deref(), ..found.item },
            ..*found
        })
    }

    fn share(&self, key: &[u8]) -> Bytes {
        match self.0.get(key) {
            Some(Ok((_, value, _))) => value.clone(),
            Some(Err(_)) | None => Bytes::new(),
        }
    }
}

impl RetainedReads {
    /// Retains `seen`, the items that were read before the write `id`.
    fn keep(&mut self, now: Duration, id: RequestId, seen: RetainedItems) {
        let session = self.sessions.entry(id.session).or_default();
        session.used_at = now;

        // Free the items of the writes whose replies the sender has received.
        while let Some(first) = session.writes.first_entry()
            && *first.key() < id.done_below
        {
            self.bytes -= first.remove().bytes;
        }
        self.bytes += seen.bytes;
        self.bytes -= session.writes.insert(id.sequence, seen).map_or(0, |old| old.bytes);

        // Above the size limit, drop the oldest writes of the least recently used session.
        while self.bytes > MAX_RETAINED_BYTES
            && let Some((&id, oldest)) = self.sessions.iter_mut().min_by_key(|(_, it)| it.used_at)
        {
            match oldest.writes.pop_first() {
                Some((_, seen)) => self.bytes -= seen.bytes,
                None => drop(self.sessions.remove(&id)),
            }
        }
    }

    /// Returns the items that were read before the write `id`, if they are still retained.
    fn before(&self, id: RequestId) -> Option<PastItems<'_>> {
        let seen = self.sessions.get(&id.session)?.writes.get(&id.sequence)?;
        Some(PastItems(packed_keys(&seen.packed_keys).zip(&seen.items).collect()))
    }

    /// Frees the items of sessions that have expired.
    pub(crate) fn tick(&mut self, now: Duration) {
        for (_, session) in self.sessions.extract_if(.., |_, it| it.used_at + SESSION_TTL <= now) {
            self.bytes -= session.writes.values().map(|seen| seen.bytes).sum::<usize>();
        }
    }

    /// Frees the items of the writes after the entry `applied`, which may never be committed.
    pub(crate) fn forget_after(&mut self, applied: u64) {
        for session in self.sessions.values_mut() {
            let undone = session.writes.extract_if(.., |_, seen| seen.index > applied);
            self.bytes -= undone.map(|(_, seen)| seen.bytes).sum::<usize>();
        }
    }

    /// Retains the items that were read before this write, which is about to be applied.
    pub(crate) fn keep_early_reads(&mut self, now: Now, local: &LocalState, command: &Command<'_>) {
        if let Some(id) = command.id.filter(|_| local.keystore.is_first_application(command)) {
            self.keep(
                now.mono(),
                id,
                RetainedItems::of(command.reads, &local.keystore, local.keystore.executed()),
            );
        }
    }

    /// Answers the read at the cursor, and those directly after it, from retained items. Used when
    /// the next write took effect in an earlier attempt. Returns whether any read was answered.
    #[cold]
    pub(super) fn answer_from_retained(&self, job: &mut Job) -> bool {
        let write = job.entries().next().and_then(|(position, _)| job.request_id_at(position));
        let Some(past) = write.and_then(|id| self.before(id)) else { return false };
        let first = job.cursor;
        while let [read @ (Request::Get { .. } | Request::MetaGet { .. }), ..] = job.remaining()
            && read.keys_to_read().all(|key| past.0.contains_key(key))
        {
            answer_read(&past, job.reply_limit(), &mut job.batch.responder(job.cursor));
            job.advance();
        }
        job.cursor > first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_dropped_when_acknowledged_expired_or_over_limit() {
        let mut recalled = RetainedReads::default();
        let id = |session, sequence, done_below| RequestId { session, sequence, done_below };
        let ids = [id(1, 1, 1), id(2, 1, 1), id(2, 2, 1), id(2, 3, 2), id(2, 4, 2)];
        for (second, id) in (0..).zip(ids) {
            let seen = RetainedItems {
                packed_keys: [].into(),
                items: Vec::new(),
                index: 1,
                bytes: MAX_RETAINED_BYTES / 3,
            };
            recalled.keep(Duration::from_secs(second), id, seen);
        }
        assert_eq!(ids.map(|id| recalled.before(id).is_some()), [false, false, true, true, true]);
        recalled.tick(2 * SESSION_TTL);
        assert_eq!((recalled.bytes, recalled.sessions.len()), (0, 0));
    }
}
