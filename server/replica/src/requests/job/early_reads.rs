//! Preserves the replies of reads that precede a write in the same batch.
//!
//! Suppose that a client sends `GET n` and `INCR n` together, and the leader commits the write but
//! dies before replying. The next leader receives the batch again, but the state that the read must
//! see no longer exists.
//!
//! | Kind of read | How its reply survives a retry |
//! | --- | --- |
//! | transactions with small replies | each gets an entry that contains its reply |
//! | a `GET` of a longer string | its entry names the key, and all servers retain the item |
//! | other transactions | the write waits until the forwarder has their replies |
//! | memcached reads | the write's entry names their keys, and all servers retain the items |
//!
//! This module handles the first three cases, and `reads/retained.rs` handles the last.

use std::ops::{Range, RangeInclusive};

use model::limits::MAX_KEY_BYTES;
use model::operation::pack_key;
use model::request::Request;
use model::transaction::{Reply, RunOutput, Transaction};

use super::Job;

/// The maximum size of the read replies that a batch logs at once. Writing more would take longer
/// than the extra round trip that the batch otherwise needs.
pub(crate) const MAX_LOGGED_BYTES: usize = 64 * 1024;

/// The string lengths for which a `GET` entry refers to the item instead of copying it. The session
/// retains the item for a retry.
const REFERRED_BYTES: RangeInclusive<usize> = 512..=1024 * 1024;

/// Returns the key of a `GET` whose entry may refer to the item instead of copying the reply.
#[inline]
pub(crate) fn referred_key<'a>(read: &'a Transaction, done: &RunOutput) -> Option<&'a [u8]> {
    let is_long =
        matches!(&done.reply, Reply::Bulk(value) if REFERRED_BYTES.contains(&value.len()));
    let may_refer = is_long && !done.is_unfinished;
    may_refer.then(|| read.key_of_get())?
}

/// Counts the bytes of read replies in the entries that a batch proposes at once.
#[derive(Default)]
pub(crate) struct LoggedReads {
    bytes: usize,
}

impl LoggedReads {
    /// Returns whether this transaction's result may be logged. If not, the transaction is a read,
    /// and no later request may be proposed until its reply is sent.
    #[inline]
    pub(crate) fn admit(&mut self, transaction: &Transaction, done: &RunOutput) -> bool {
        if transaction.needs().entry {
            return true;
        }
        self.bytes += done.reply.bytes();
        !done.is_unfinished && self.bytes <= MAX_LOGGED_BYTES
    }
}

impl Job {
    /// Marks all transactions at these positions as logged: each has or needs an entry.
    pub(crate) fn log_reads(&mut self, positions: Range<usize>) {
        for request in &mut self.batch.requests[positions] {
            if let Request::Transaction(transaction) = request {
                transaction.force_log_entry();
            }
        }
    }

    /// Returns the position after the last transaction that can be proposed now. That transaction
    /// is a write.
    ///
    /// Normally, a read with a large reply ends the group, and the writes after it are postponed to
    /// a new batch. A batch that may already have been executed cannot do that, because the
    /// postponed writes would get new IDs and could run twice. All reads before its writes are
    /// therefore marked as needing an entry, whatever their size.
    pub(crate) fn plan_entries(&mut self) -> usize {
        let writes = self.entries().take_while(|(_, request)| request.transaction().is_some());
        let end = writes.last().map_or(self.cursor, |(last, _)| last + 1);
        if self.attempt.may_have_executed() {
            self.log_reads(self.cursor..end);
        }
        end
    }

    /// Leaves the next write, and all requests after it, for a later batch.
    pub(crate) fn split_before_writes(&mut self) {
        self.split_before_write_from(self.cursor);
    }

    /// Splits the batch at the first write that is not refused, at position `from` or later. That
    /// write and all requests after it are left for a later batch.
    pub(crate) fn split_before_write_from(&mut self, from: usize) {
        let first = self.entries().map(|(position, _)| position).find(|position| *position >= from);
        if let Some(first) = first {
            self.split_before(first);
        }
    }

    /// Returns the position after the last answered write. The replies to later reads have not been
    /// sent yet.
    pub(crate) fn after_last_write(&self) -> usize {
        let answered = &self.batch.requests[..self.cursor];
        answered.iter().rposition(Request::is_write).map_or(0, |last| last + 1)
    }

    /// Packs the keys that the requests at these positions read.
    pub(crate) fn pack_reads(&self, positions: Range<usize>, out: &mut Vec<u8>) {
        let keys = self.batch.requests[positions].iter().flat_map(Request::keys_to_read);
        keys.filter(|key| (1..=MAX_KEY_BYTES).contains(&key.len()))
            .for_each(|key| pack_key(key, out));
    }
}
