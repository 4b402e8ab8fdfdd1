//! Decides which keys to invalidate in the caches of tracking clients, among those that they have
//! read from one cluster.
//!
//! There are two inputs. A *footprint* comes with a reply, and lists the keys that the transaction
//! read and changed. The *cursor* polls the leader for all changed keys.
//!
//! A change made by a tracking client therefore arrives twice, and only the first arrival counts.
//! The two are matched by key and log index. A footprint does not contain the index of the client's
//! write, only that of the state that the transaction saw, so this module assumes that the write is
//! the next entry. If the write is really in a later entry, the cursor delivers it as a new change.
//! A wrong guess therefore adds an invalidation but never loses one.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use model::request::poll::ChangedKey;
use model::shards::INDEX_MASK;
use model::transaction::Footprint;
use protocol::{TrackingMode, TrackingOptions};

use super::mailboxes::Mailboxes;
use crate::polls::channels::{FeedId, OWN_FEED};

/// The length of [`Caches::latest`]. Keys that share a slot may get an unnecessary invalidation if
/// one changes while the other is being read.
const SLOTS: usize = 64 * 1024;

/// The maximum size of [`Caches::announced`]. Changes beyond it are reported twice.
const MAX_ANNOUNCED: usize = 256 * 1024;

/// If a deleted prefix covers this many tracked keys, everything is invalidated instead.
const FLUSH_THRESHOLD_KEYS: usize = 16 * 1024;

#[derive(Default)]
pub(super) struct Caches {
    /// The cluster whose log the indexes below refer to.
    feed: FeedId,
    pub(super) table: Table,
    /// If the cluster is another shard: the clients that may have cached keys from there.
    pub(super) clients: BTreeSet<u64>,
    /// A hash table of keys. Each slot holds the log index of the last change to any key that
    /// hashes to it. Empty while no log is being followed.
    latest: Vec<u64>,
    /// Any key may have changed up to this log index, whatever `latest` says. A read of an older
    /// state is invalidated at once.
    floor: u64,
    /// The index of the entry after which everything was last invalidated.
    flushed: u64,
    /// The index up to which the cursor has delivered all changes.
    passed: u64,
    /// The changes after `passed` that footprints have already reported, as pairs of index and key
    /// hash.
    announced: BTreeSet<(u64, u64)>,
}

impl Caches {
    pub(super) fn new(feed: FeedId) -> Self {
        Caches { feed, ..Caches::default() }
    }

    /// Returns whether a log is being followed.
    pub(super) fn has_log(&self) -> bool {
        !self.latest.is_empty()
    }

    /// Starts following a log, from which all changes after `index` will be delivered.
    pub(super) fn enter_log(&mut self, index: u64) {
        self.latest = vec![0; SLOTS];
        self.floor = index;
        self.flushed = index;
        self.passed = index;
    }

    pub(super) fn leave_log(&mut self, mailboxes: &mut Mailboxes) {
        self.latest = Vec::new();
        self.announced.clear();
        self.invalidate_everything(mailboxes);
    }

    /// Returns whether the client `id` may use the keys of this cluster.
    pub(super) fn is_open_to(&self, mailboxes: &Mailboxes, id: u64) -> bool {
        self.feed == OWN_FEED || mailboxes.spans_shards(id)
    }

    /// Returns whether the client `id` may have cached keys of this cluster. A client in broadcast
    /// mode may have read them on other connections.
    pub(super) fn concerns(&self, mailboxes: &Mailboxes, id: u64) -> bool {
        self.feed == OWN_FEED
            || self.clients.contains(&id)
            || (mailboxes.spans_shards(id) && mailboxes.get(id).broadcasts())
    }

    /// Flushes the caches that may have keys of this cluster.
    pub(super) fn invalidate_everything(&mut self, mailboxes: &mut Mailboxes) {
        mailboxes.post_everything_if(|all, id| self.concerns(all, id));
        self.table.forget_reads();
        self.clients.clear();
    }

    /// Returns `index` as mailboxes store it.
    fn tagged(&self, index: u64) -> u64 {
        (u64::from(self.feed) * (INDEX_MASK + 1)) | index
    }

    /// Handles a change from the cursor. Returns the number of invalidations.
    pub(super) fn handle_change(
        &mut self,
        mailboxes: &mut Mailboxes,
        ChangedKey { index, key, is_prefix }: ChangedKey<'_>,
    ) -> usize {
        if index <= self.flushed {
            return 0;
        }
        if !is_prefix {
            let is_announced = self.announced.contains(&(index, hash(key)));
            return if is_announced { 0 } else { self.invalidate(mailboxes, index, key, None) };
        }

        // All keys under the prefix `key` have changed.
        self.floor = self.floor.max(index);
        let keys = self.table.keys_with_prefix(key, FLUSH_THRESHOLD_KEYS);
        if key.is_empty() || keys.len() == FLUSH_THRESHOLD_KEYS {
            self.flushed = index;
            self.invalidate_everything(mailboxes);
            return keys.len();
        }
        // The individual keys under the prefix are unknown, so flush the caches of broadcast
        // clients that follow it.
        mailboxes
            .post_everything_if(|all, id| self.is_open_to(all, id) && all.get(id).follows_any(key));
        keys.iter().map(|key| self.invalidate(mailboxes, index, key, None)).sum()
    }

    /// Records that the cursor has delivered all changes up to `index`.
    pub(super) fn pass(&mut self, index: u64) {
        self.passed = self.passed.max(index);
        while self.announced.first().is_some_and(|first| first.0 <= index) {
            self.announced.pop_first();
        }
    }

    /// Returns whether the invalidations for all changes up to `index` have been posted. Always
    /// true without a log, because caches then keep nothing.
    pub(super) fn has_passed(&self, index: u64) -> bool {
        index <= self.passed || !self.has_log()
    }

    /// Processes the footprints of one batch of the client `id`. Invalidates the keys that it
    /// changed, and starts tracking the keys that it read. With `NOLOOP`, the client gets no
    /// invalidations for its own changes.
    pub(super) fn handle_footprints<'a>(
        &mut self,
        mailboxes: &mut Mailboxes,
        id: u64,
        footprints: impl Iterator<Item = &'a Footprint>,
    ) {
        let options = Arc::clone(&mailboxes.get_mut(id).options);
        let spared = options.skips_own.then_some(id);
        let mut skipped = BTreeSet::new();
        for footprint in footprints {
            let index = footprint.index & INDEX_MASK;
            // The presumed index of the client's own write. See the module documentation.
            let own = index + 1;
            if footprint.flushes {
                self.add_client(id);
                self.handle_change(mailboxes, ChangedKey::everything(own));
            }
            self.add_client(id);
            if footprint.is_partial {
                mailboxes.post_everything(id);
            }
            for key in footprint.changed() {
                self.announce(mailboxes, own, key, spared);
                skipped.extend(spared.map(|_| (self.tagged(own), key)));
            }
            for key in footprint.read() {
                let since = if skipped.contains(&(self.tagged(own), key)) { own } else { index };
                self.add_read(mailboxes, Reader { id, since }, &options, key);
            }
        }
        // The cursor may already have posted the client's own changes, so remove them.
        if !skipped.is_empty() {
            mailboxes
                .get_mut(id)
                .keys
                .retain(|(index, key)| !skipped.contains(&(*index, &key[..])));
        }
    }

    fn add_client(&mut self, id: u64) {
        if self.feed != OWN_FEED {
            self.clients.insert(id);
        }
    }

    /// Starts tracking a read. If the key may already have changed since that read, invalidates it
    /// instead. Then evicts keys while the table is over its memory limit.
    fn add_read(
        &mut self,
        mailboxes: &mut Mailboxes,
        reader: Reader,
        options: &TrackingOptions,
        key: &[u8],
    ) {
        let broadcasts = options.mode == TrackingMode::Broadcast;
        let is_overtaken = reader.since < self.floor.max(self.latest[slot(key)]);
        if is_overtaken && (!broadcasts || options.prefix_of(key).is_some()) {
            mailboxes.post(&[reader.id], 0, key);
        } else if !broadcasts {
            self.table.add_read(key, reader);
        }
        while let Some(victim) = self.table.next_victim() {
            mailboxes.post(&self.table.take_readers(&victim, |_| true), 0, &victim);
        }
    }

    /// Handles a change reported by a footprint.
    fn announce(&mut self, mailboxes: &mut Mailboxes, index: u64, key: &[u8], spared: Option<u64>) {
        if index > self.passed {
            self.invalidate(mailboxes, index, key, spared);
            if self.announced.len() < MAX_ANNOUNCED {
                self.announced.insert((index, hash(key)));
            }
        } else {
            // The cursor has already delivered the changes at this index, which removed the clients
            // that had read the key earlier. Such readers remain only if the write was really in a
            // later entry.
            let is_older = |it: &Reader| it.since < index && Some(it.id) != spared;
            mailboxes.post(&self.table.take_readers(key, is_older), self.tagged(index), key);
        }
    }

    /// Invalidates `key`, which changed at `index`, for the clients that read it earlier or follow
    /// one of its prefixes. The client `spared` is skipped. Returns the number of invalidations.
    fn invalidate(
        &mut self,
        mailboxes: &mut Mailboxes,
        index: u64,
        key: &[u8],
        spared: Option<u64>,
    ) -> usize {
        let latest = &mut self.latest[slot(key)];
        *latest = index.max(*latest);
        let mut ids = self.table.take_readers(key, |it| it.since < index && Some(it.id) != spared);
        let followers = mailboxes.prefixes.followers(key);
        ids.extend(followers.filter(|id| Some(*id) != spared && self.is_open_to(mailboxes, *id)));
        mailboxes.post(&ids, self.tagged(index), key);
        ids.len()
    }
}

fn hash(key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

fn slot(key: &[u8]) -> usize {
    hash(key) as usize % SLOTS
}

// The table of which clients have read which keys.
//
// As in Redis, the reads of a disconnected client remain until their keys change or are evicted. A
// client with a million keys therefore disconnects as quickly as any other.

/// The memory limit for the tracked reads of a port.
pub(super) const MAX_READ_BYTES: usize = 128 * 1024 * 1024;

/// The memory overhead of a key, in addition to its length. The next constant is the overhead per
/// reader.
const KEY_BYTES: usize = 128;
const READER_BYTES: usize = 2 * size_of::<Reader>();

/// The number of keys freed in one step.
const KEYS_FREED_PER_STEP: usize = 8 * 1024;

/// A client that has read a key.
pub(super) struct Reader {
    pub(super) id: u64,
    /// The log index that the client's oldest reply for this key reflects.
    pub(super) since: u64,
}

#[derive(Default)]
pub(super) struct Table {
    /// The readers of each key, sorted by id.
    reads: BTreeMap<Bytes, Vec<Reader>>,
    key_bytes: usize,
    readers: usize,
    /// The last key evicted. Keys are evicted in sorted order.
    evicted: Bytes,
    /// Discarded reads, which are freed in small steps to avoid a long stall.
    garbage: Vec<btree_map::IntoIter<Bytes, Vec<Reader>>>,
    /// The part of [`MAX_READ_BYTES`] that is left to the tables of other shards.
    pub(super) reserved_bytes: usize,
}

impl Table {
    /// Returns the numbers of keys and of their readers.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.reads.len(), self.readers)
    }

    pub(super) fn bytes(&self) -> usize {
        self.key_bytes + self.readers * READER_BYTES
    }

    pub(super) fn add_read(&mut self, key: &[u8], new: Reader) {
        if let Some(readers) = self.reads.get_mut(key) {
            match readers.binary_search_by_key(&new.id, |it| it.id) {
                Ok(at) => {
                    readers[at].since = new.since.min(readers[at].since);
                    return;
                }
                Err(at) => readers.insert(at, new),
            }
        } else {
            self.key_bytes += KEY_BYTES + key.len();
            self.reads.insert(Bytes::copy_from_slice(key), vec![new]);
        }
        self.readers += 1;
    }

    /// Removes the matching readers of a key, and returns their ids.
    pub(super) fn take_readers(
        &mut self,
        key: &[u8],
        matches: impl Fn(&Reader) -> bool,
    ) -> Vec<u64> {
        let Some(readers) = self.reads.get_mut(key) else { return Vec::new() };
        let ids = Vec::from_iter(readers.extract_if(.., |it| matches(it)).map(|it| it.id));
        self.readers -= ids.len();
        readers.shrink_to(2 * readers.len());
        if readers.is_empty() {
            self.key_bytes -= KEY_BYTES + key.len();
            self.reads.remove(key);
        }
        ids
    }

    /// Returns the next key to evict if the table is over its memory limit.
    fn next_victim(&mut self) -> Option<Bytes> {
        if self.bytes() + self.reserved_bytes <= MAX_READ_BYTES {
            return None;
        }
        let later = self.reads.range::<[u8], _>((Excluded(&self.evicted[..]), Unbounded));
        self.evicted = later.chain(&self.reads).next()?.0.clone();
        Some(self.evicted.clone())
    }

    /// Returns up to `limit` tracked keys that start with `prefix`.
    fn keys_with_prefix(&self, prefix: &[u8], limit: usize) -> Vec<Bytes> {
        let later = self.reads.range::<[u8], _>((Included(prefix), Unbounded)).map(|(key, _)| key);
        later.take_while(|key| key.starts_with(prefix)).take(limit).cloned().collect()
    }

    fn forget_reads(&mut self) {
        self.garbage.push(std::mem::take(&mut self.reads).into_iter());
        self.key_bytes = 0;
        self.readers = 0;
        self.free_some();
    }

    pub(super) fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    pub(super) fn free_some(&mut self) {
        self.garbage.pop_if(|keys| keys.nth(KEYS_FREED_PER_STEP).is_none());
    }
}
