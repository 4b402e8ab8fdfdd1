//! Records the keys that a transaction read and changed, for client-side caching.
//!
//! Only the server knows which keys a script read, or whether a `SET NX` changed anything. The
//! server therefore replies to a tracked transaction with the array `[footprint, reply]`, which the
//! client's node unwraps. The log stores the entire array, so a retry receives the footprint of the
//! first run.
//!
//! ```text
//! footprint  index:number flags:u8 read:bytes changed:bytes
//! ```
//!
//! `read` and `changed` each hold a sequence of length-prefixed keys. If a load balancer has split a
//! command among shards, the reply has the footprints of all parts, one after another.

use bytes::Bytes;
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};

use super::effects::{Edit, Effects};
use super::reply::Reply;
use crate::item::DATABASES;

/// The maximum total size of the keys. Beyond this, the footprint becomes
/// [partial](Footprint::is_partial).
const MAX_KEYS_BYTES: usize = 1024 * 1024;

/// The keys that a transaction read and changed. As in Redis's client tracking, keys are not
/// qualified by database.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Footprint {
    /// The index of the last log entry that the transaction saw. The transaction's own entry comes
    /// later, usually next. On a shard, the index is [tagged](crate::shards::Layout::index_tag).
    pub index: u64,
    /// Whether the transaction flushed or swapped a database.
    pub flushes: bool,
    /// Whether keys were omitted because of the size limit.
    pub is_partial: bool,
    read: Vec<u8>,
    changed: Vec<u8>,
}

impl Footprint {
    /// Returns the keys of the transaction's read-only commands.
    pub fn read(&self) -> impl Iterator<Item = &[u8]> {
        keys_in(&self.read)
    }

    /// Returns the keys that the transaction changed.
    pub fn changed(&self) -> impl Iterator<Item = &[u8]> {
        keys_in(&self.changed)
    }

    /// Adds a key that was read.
    pub fn add_read(&mut self, key: &[u8]) {
        if self.check_capacity(key) {
            put_bytes(key, &mut self.read);
        }
    }

    /// Adds a key that was changed.
    pub fn add_changed(&mut self, key: &[u8]) {
        if self.check_capacity(key) {
            put_bytes(key, &mut self.changed);
        }
    }

    pub(crate) fn add_effects(&mut self, effects: &Effects<'_>) {
        self.flushes = effects.flushed().any(|db| db < DATABASES) || effects.swap().is_some();
        for effect in effects.iter().filter(|effect| effect.db < DATABASES) {
            if !matches!(effect.edit, Edit::Hold | Edit::Publish(..) | Edit::Configure(_)) {
                self.add_changed(effect.key);
            }
        }
    }

    /// Returns whether `key` may be added. Marks the footprint as partial if the key does not fit.
    fn check_capacity(&mut self, key: &[u8]) -> bool {
        self.is_partial |= self.read.len() + self.changed.len() + key.len() > MAX_KEYS_BYTES;
        !self.is_partial
    }

    /// Wraps `reply` in the array `[footprint, reply]`.
    pub fn wrap_reply(&self, reply: Reply) -> Reply {
        let mut encoded = Vec::with_capacity(20 + self.read.len() + self.changed.len());
        put_number(self.index, &mut encoded);
        encoded.push(u8::from(self.flushes) | u8::from(self.is_partial) << 1);
        put_bytes(&self.read, &mut encoded);
        put_bytes(&self.changed, &mut encoded);
        Reply::Array(vec![Reply::Bulk(Bytes::from(encoded)), reply])
    }

    /// Decodes the first element of a `[footprint, reply]` array. Returns `None` if it is malformed.
    pub fn decode_all(mut bytes: &[u8]) -> Option<Vec<Footprint>> {
        let mut all = vec![Footprint::take(&mut bytes)?];
        while !bytes.is_empty() {
            all.push(Footprint::take(&mut bytes)?);
        }
        Some(all)
    }

    fn take(bytes: &mut &[u8]) -> Option<Footprint> {
        let index = take_number(bytes)?;
        let flags = take_u8(bytes)?;
        Some(Footprint {
            index,
            flushes: flags & 1 != 0,
            is_partial: flags & 2 != 0,
            read: take_bytes(bytes)?.to_vec(),
            changed: take_bytes(bytes)?.to_vec(),
        })
    }
}

fn keys_in(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_bytes(&mut packed))
}
