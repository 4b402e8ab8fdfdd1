//! The queue of pending invalidations for each client. A queue that exceeds its limit is replaced
//! by a single invalidation of everything.
//!
//! The port's [tracker](super) fills these *mailboxes* for the clients that use `CLIENT TRACKING`,
//! and each client's handler moves their contents to its output.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use model::commands::acl::KeyUse;
use model::shards::INDEX_MASK;
use model::transaction::Scope;
use protocol::{Invalidation, TrackingMode, TrackingOptions};

use super::prefixes::Prefixes;

/// The size limit for the queues of all clients of a port together.
const MAX_TOTAL_BYTES: usize = 64 * 1024 * 1024;

pub(super) struct Mailbox {
    pub(super) options: Arc<TrackingOptions>,
    /// The permissions of the client's user.
    pub(super) scope: Scope,
    /// The invalidated keys, each with the log index of its change, or 0 if there is none. The bits
    /// above `INDEX_MASK` tell the logs of different shards apart.
    pub(super) keys: Vec<(u64, Bytes)>,
    /// Whether an invalidation of everything is pending, which makes `keys` unnecessary.
    has_everything: bool,
    bytes: usize,
    waker: Waker,
}

impl Mailbox {
    pub(super) fn broadcasts(&self) -> bool {
        self.options.mode == TrackingMode::Broadcast
    }

    /// Returns whether the client follows any keys under `prefix` that its user may read.
    pub(super) fn follows_any(&self, prefix: &[u8]) -> bool {
        let overlaps = self.scope.narrow_prefix(prefix).is_some();
        overlaps && self.options.overlap(prefix).is_some()
    }
}

#[derive(Default)]
pub(super) struct Mailboxes {
    all: BTreeMap<u64, Mailbox>,
    /// The last id assigned. Ids are never reused.
    last_id: u64,
    bytes: usize,
    pub(super) prefixes: Prefixes,
    /// Whether the clients of database 0 use only the keys of the port's own shard.
    pub(super) serves_cluster_clients: bool,
    /// The clients that have used another database, whose keys may be on any shard.
    pub(super) forwarded: BTreeSet<u64>,
}

impl Mailboxes {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn open(&mut self, waker: Waker) -> u64 {
        self.last_id += 1;
        let mailbox = Mailbox {
            options: Arc::default(),
            scope: Scope::default(),
            keys: Vec::new(),
            has_everything: false,
            bytes: 0,
            waker,
        };
        self.all.insert(self.last_id, mailbox);
        self.last_id
    }

    /// Returns whether the client `id` may use the keys of other shards.
    pub(super) fn spans_shards(&self, id: u64) -> bool {
        !self.serves_cluster_clients || self.forwarded.contains(&id)
    }

    /// Returns whether any client may use the keys of other shards.
    pub(super) fn any_spans_shards(&self) -> bool {
        !self.is_empty() && (!self.serves_cluster_clients || !self.forwarded.is_empty())
    }

    /// Sets a client's options and permissions. Returns false if its prefixes do not fit.
    pub(super) fn configure(
        &mut self,
        id: u64,
        options: &Arc<TrackingOptions>,
        scope: Scope,
    ) -> bool {
        let old = Arc::clone(&self.get(id).options);
        self.prefixes.remove(id, &old);
        let has_room = self.prefixes.add(id, options);
        let mailbox = self.get_mut(id);
        mailbox.scope = scope;
        mailbox.options = if has_room { Arc::clone(options) } else { Arc::default() };
        has_room
    }

    pub(super) fn close(&mut self, id: u64) {
        self.forwarded.remove(&id);
        let options = Arc::clone(&self.get(id).options);
        self.prefixes.remove(id, &options);
        self.bytes -= self.all.remove(&id).map_or(0, |mailbox| mailbox.bytes);
    }

    pub(super) fn get(&self, id: u64) -> &Mailbox {
        self.all.get(&id).expect("a mailbox exists as long as its client")
    }

    /// Iterates over the ids of all clients.
    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.all.keys().copied()
    }

    pub(super) fn get_mut(&mut self, id: u64) -> &mut Mailbox {
        self.all.get_mut(&id).expect("a mailbox exists as long as its client")
    }

    pub(super) fn wake_all(&self) {
        self.all.values().for_each(|mailbox| mailbox.waker.wake_by_ref());
    }

    /// Queues an invalidation of `key` for the clients `ids`, skipping any that have disconnected.
    pub(super) fn post(&mut self, ids: &[u64], index: u64, key: &[u8]) {
        let bytes = key.len() + Invalidation::KEY_OVERHEAD_BYTES;
        let mut shared = None;
        for id in ids {
            let Some(mailbox) = self.all.get_mut(id) else { continue };
            if mailbox.has_everything || !mailbox.scope.permits_key(key, KeyUse::default()) {
                continue;
            }
            // When the port is over its total limit, flush only the large queues. A client that
            // keeps up has a small queue, and should not lose its cache because other clients do
            // not read.
            let is_crowded = self.bytes > MAX_TOTAL_BYTES && mailbox.bytes > 1024;
            if is_crowded || mailbox.bytes > Invalidation::MAX_QUEUED_BYTES {
                self.post_everything(*id);
                continue;
            }
            if mailbox.keys.is_empty() {
                mailbox.waker.wake_by_ref();
            }
            mailbox
                .keys
                .push((index, shared.get_or_insert_with(|| Bytes::copy_from_slice(key)).clone()));
            mailbox.bytes += bytes;
            self.bytes += bytes;
        }
    }

    pub(super) fn post_everything(&mut self, id: u64) {
        self.take_keys(id);
        let mailbox = self.get_mut(id);
        mailbox.has_everything = true;
        mailbox.waker.wake_by_ref();
    }

    pub(super) fn post_everything_if(&mut self, matches: impl Fn(&Mailboxes, u64) -> bool) {
        let ids = Vec::from_iter(self.ids().filter(|id| matches(self, *id)));
        ids.into_iter().for_each(|id| self.post_everything(id));
    }

    /// Takes the invalidations of all clients that redirect to the connection `target`.
    pub(super) fn take_redirected(&mut self, target: u64) -> Vec<Invalidation> {
        let sources = self.all.iter().filter(|(_, it)| it.options.redirect == Some(target));
        let ids = Vec::from_iter(sources.map(|(id, _)| *id));
        ids.into_iter().flat_map(|id| self.take(id)).collect()
    }

    /// Takes a client's invalidations, except those for which `keep` returns true.
    pub(super) fn take_except(
        &mut self,
        id: u64,
        keep: impl Fn(u64, &[u8]) -> bool,
    ) -> Vec<Invalidation> {
        let left = Vec::from_iter(
            self.get_mut(id).keys.extract_if(.., |(index, key)| keep(*index & INDEX_MASK, key)),
        );
        let taken = self.take(id);
        left.into_iter().for_each(|(index, key)| self.post(&[id], index, &key));
        taken
    }

    /// Takes a client's invalidations. As in Redis, each key that was read gets its own message,
    /// and the keys of one prefix share a message.
    fn take(&mut self, id: u64) -> Vec<Invalidation> {
        let mut keys = self.take_keys(id);
        let Mailbox { options, has_everything, .. } = self.get_mut(id);
        if std::mem::take(has_everything) {
            return vec![Invalidation::Everything];
        }
        keys.sort_unstable();
        keys.dedup();
        let groups = keys.chunk_by(|a, b| options.prefix_of(a).is_some_and(|it| b.starts_with(it)));
        groups.map(|keys| Invalidation::Keys(keys.to_vec())).collect()
    }

    fn take_keys(&mut self, id: u64) -> Vec<Bytes> {
        let bytes = std::mem::take(&mut self.get_mut(id).bytes);
        self.bytes -= bytes;
        std::mem::take(&mut self.get_mut(id).keys).into_iter().map(|(_, key)| key).collect()
    }
}
