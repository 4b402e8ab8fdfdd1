//! What a transaction has read and changed, for a client with a cache of its own.
//!
//! Only the server knows which keys a script has read, and whether a `SET NX` has changed anything. So a
//! tracked transaction is answered with the array `[footprint, reply]`, which the client's node unwraps.
//! The log keeps that whole array, so a repeat gets the footprint of the first run.
//!
//! ```text
//! footprint  index:number flags:u8 read:bytes changed:bytes     each of these is key:bytes*
//! ```

use bytes::Bytes;
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};

use super::effects::{Edit, Effects};
use super::reply::Reply;
use crate::operation::DATABASES;

/// A footprint with more bytes of keys is [partial](Footprint::is_partial).
const MOST_BYTES: usize = 1024 * 1024;

/// See the top of this file. As in Redis, its keys have no database.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Footprint {
    /// The transaction has seen all entries up to this index. Its own entry is later, usually the next.
    pub index: u64,
    /// Whether it has emptied or swapped a database.
    pub flushes: bool,
    /// Whether keys are left out.
    pub is_partial: bool,
    read: Vec<u8>,
    changed: Vec<u8>,
}

impl Footprint {
    /// The keys of its commands that only read.
    pub fn read(&self) -> impl Iterator<Item = &[u8]> {
        keys_in(&self.read)
    }

    /// The keys that it has changed.
    pub fn changed(&self) -> impl Iterator<Item = &[u8]> {
        keys_in(&self.changed)
    }

    /// Adds a key that was read.
    pub fn add_read(&mut self, key: &[u8]) {
        if self.admits(key) {
            put_bytes(key, &mut self.read);
        }
    }

    /// Adds a key that was changed.
    pub fn add_changed(&mut self, key: &[u8]) {
        if self.admits(key) {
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

    fn admits(&mut self, key: &[u8]) -> bool {
        self.is_partial |= self.read.len() + self.changed.len() + key.len() > MOST_BYTES;
        !self.is_partial
    }

    /// The array of this footprint and `reply`.
    pub fn around(&self, reply: Reply) -> Reply {
        let mut encoded = Vec::with_capacity(20 + self.read.len() + self.changed.len());
        put_number(self.index, &mut encoded);
        encoded.push(u8::from(self.flushes) | u8::from(self.is_partial) << 1);
        put_bytes(&self.read, &mut encoded);
        put_bytes(&self.changed, &mut encoded);
        Reply::Array(vec![Reply::Bulk(Bytes::from(encoded)), reply])
    }

    /// Decodes the first part of such an array, and ignores what follows it.
    pub fn decode(mut bytes: &[u8]) -> Option<Footprint> {
        let index = take_number(&mut bytes)?;
        let flags = take_u8(&mut bytes)?;
        Some(Footprint {
            index,
            flushes: flags & 1 != 0,
            is_partial: flags & 2 != 0,
            read: take_bytes(&mut bytes)?.to_vec(),
            changed: take_bytes(&mut bytes)?.to_vec(),
        })
    }
}

fn keys_in(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take_bytes(&mut packed))
}
