//! The undo log, which lets a leader execute entries before they are committed.
//!
//! Suppose that 50 clients send `INCR hits` at once. Each command must see the result of the one
//! before it, long before that one's entry is on disk. The leader therefore *executes* each entry
//! on its keystore immediately, and records what the entry overwrites:
//!
//! ```text
//! log         6: hits = 41    7: hits = 42    8: hits = 43
//!             applied                         executed
//! undo log                    hits was 41     hits was 42
//! ```
//!
//! An entry is *applied* once it is both executed and committed. A keystore with executed entries
//! that are not applied is *ahead*. A commit drops the records of its entries (`record.rs`), and a
//! *rewind* undoes all the others (`rewind.rs`).
//!
//! **Invariants.**
//!
//! - A rewind gives exactly the state that a follower has at the applied index.
//! - The feeds hold only the events and messages of applied entries. Those of later entries are
//!   staged, so no reader of a feed has to know about the undo log.
//! - The sweep frees no item that a rewind could need (see [`UndoLog::pins`]).
//! - Every lookup for a read reports the newest entry that its result depends on (see
//!   [`UndoLog::note_lookup`]), so that the reply can wait for that entry's commit.

mod record;
mod rewind;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::BytesMut;
use collections::Tree;

use crate::keystore::items::{DatabaseId, Item, ItemRef, Sum, Usage};

pub use rewind::UndoMismatch;

/// The changes of the entries that are executed but not yet committed.
#[derive(Default)]
pub(crate) struct UndoLog {
    /// The state before each of those entries, oldest first.
    entries: VecDeque<EntryStart>,
    records: VecDeque<Record>,
    /// The bytes that belong to `records`, in the same order.
    bytes: BytesMut,
    /// The memory of the items and trees that `records` keep alive.
    held_bytes: u64,
    /// The number of records, and of their bytes, that commits have dropped.
    dropped: (usize, usize),
    /// The index of the last entry that removed each key, by the key's hash.
    removals: foldhash::HashMap<u64, u64>,
    /// The newest entry that a read has depended on since [`UndoLog::take_dependency`].
    dependency: AtomicU64,
}

/// The counters and totals before an entry.
#[derive(Clone, Copy)]
pub(crate) struct EntryStart {
    /// The index of the previous entry.
    pub(crate) index: u64,
    pub(crate) clock_ms: u64,
    pub(crate) cas_counter: u64,
    skips: u64,
    pub(crate) writes: u64,
    pub(crate) changes: u64,
    pub(crate) sum: Sum,
    /// Whether `sum` can be compared after a rewind. It cannot while the sweep is still subtracting
    /// the items of a prefix delete.
    is_settled: bool,
    /// The number of client items.
    pub(crate) len: u64,
    pub(crate) next_expiry_ms: Option<u64>,
    /// The number of records, and of their bytes, that were ever made before the entry.
    offsets: (usize, usize),
}

/// One step of a rewind. A `length` is the number of bytes that the record has in
/// [`UndoLog::bytes`].
enum Record {
    /// The key, which is in the bytes, had no item.
    Absent { hash: u64, length: usize },
    /// The key had the encoded item in the bytes.
    Copied { hash: u64, length: usize, usage: Usage },
    /// The key had this item.
    Shared { hash: u64, item: Item, held_bytes: u64 },
    /// The key had the encoded item in the bytes. Its tree results from the current one by undoing
    /// the `splices` records before this one.
    Head { hash: u64, length: usize, usage: Usage, splices: u32 },
    /// A splice replaced the entries in the bytes with `inserted` others, at the rank `at`.
    Splice { at: usize, inserted: usize, length: usize },
    /// A splice changed this tree, and removed too much to copy.
    Tree { tree: Box<Tree>, held_bytes: u64 },
    /// The history stored the version with this cas token.
    Version(u64),
    /// The index of removals had the log index `previous` for this key.
    Remembered { hash: u64, previous: u64 },
    /// An expiry step ended, and its sum was subtracted.
    StepEnded { step_ms: u64, db: DatabaseId, sum: Box<Sum> },
}

impl UndoLog {
    /// Returns whether any entry is executed but not committed. All changes are then recorded.
    #[inline(always)]
    pub(crate) fn is_ahead(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Returns the state at the applied index, if the keystore is ahead.
    #[inline(always)]
    pub(crate) fn applied(&self) -> Option<&EntryStart> {
        self.entries.front()
    }

    /// Returns the state before the newest recorded entry.
    #[inline(always)]
    pub(crate) fn last_start(&self) -> Option<&EntryStart> {
        self.entries.back()
    }

    /// Returns the number of records and entries, which is proportional to the time of a rewind.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.records.len() + self.entries.len()
    }

    /// Returns the approximate memory that a commit of all entries would release.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> u64 {
        let records = self.records.len() * size_of::<Record>();
        let entries = self.entries.len() * size_of::<EntryStart>();
        (records + entries + self.bytes.len()) as u64 + self.held_bytes
    }

    /// Returns whether a dead item must stay in the table because a rewind may need it. That is the
    /// case if an uncommitted entry has stored it, or has ended its expiry step by advancing the
    /// clock to `clock_ms`.
    #[inline]
    pub(crate) fn pins(&self, item: ItemRef<'_>, clock_ms: u64) -> bool {
        self.applied().is_some_and(|applied| {
            item.index() > applied.index
                || (applied.clock_ms + 1..=clock_ms).contains(&item.step_ms())
        })
    }

    /// Returns whether an uncommitted entry has stored or removed the key with this hash. `found`
    /// is the key's item in the table.
    pub(crate) fn has_changed(&self, hash: u64, found: Option<ItemRef<'_>>) -> bool {
        self.applied().is_some_and(|applied| self.last_change(hash, found) > applied.index)
    }

    /// Returns the index of a key's last change. For a missing key, that is 0 unless its removal is
    /// uncommitted.
    #[inline]
    fn last_change(&self, hash: u64, found: Option<ItemRef<'_>>) -> u64 {
        found.map_or_else(|| self.removals.get(&hash).copied().unwrap_or(0), ItemRef::index)
    }

    /// Notes that a read has looked up the key with this hash. `found` is the key's item in the
    /// table, whether or not it is alive. `executed` and `clock_ms` describe the last entry.
    #[inline(always)]
    pub(crate) fn note_lookup(
        &self,
        hash: u64,
        found: Option<ItemRef<'_>>,
        (executed, clock_ms): (u64, u64),
    ) {
        let Some(applied) = self.applied() else { return };
        let expires = found.is_some_and(|it| may_expire_between(it, applied.clock_ms, clock_ms));
        self.depend_on(if expires { executed } else { self.last_change(hash, found) });
    }

    /// Notes that a read depends on the entry at `index`.
    #[inline]
    pub(crate) fn depend_on(&self, index: u64) {
        // Only the thread that owns the keystore reads through it, so this need not be atomic.
        self.dependency.store(self.dependency().max(index), Relaxed);
    }

    /// Returns the newest entry that reads have depended on since the last call.
    #[inline]
    pub(crate) fn take_dependency(&self) -> u64 {
        let index = self.dependency();
        self.dependency.store(0, Relaxed);
        index
    }

    /// Like [`UndoLog::take_dependency`], but keeps the value.
    #[inline]
    pub(crate) fn dependency(&self) -> u64 {
        self.dependency.load(Relaxed)
    }
}

/// Returns whether the item, or one of its fields, may expire after `from_ms` and by `until_ms`.
#[inline(never)]
fn may_expire_between(item: ItemRef<'_>, from_ms: u64, until_ms: u64) -> bool {
    let first_field_ms = item.field_deadlines().and_then(|it| it.first_after(from_ms));
    (from_ms + 1..=until_ms).contains(&item.deadline_ms())
        || first_field_ms.is_some_and(|ms| ms <= until_ms)
}
