//! Implements `maxmemory-clients`: when the buffers of a port's clients together exceed the limit,
//! the clients with the largest buffers are disconnected.
//!
//! A connection never closes another one. It only removes the larger clients from the accounting
//! and wakes them. Each of those then reports its current size, and closes itself if it is still
//! the largest. A client that has read its replies in the meantime therefore stays connected.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::task::Waker;

use base::os::sync::locked;

/// The buffer sizes of a port's clients. Clones share the same state.
#[derive(Clone, Default, Debug)]
pub struct ClientMemory(Arc<Mutex<Accounting>>);

#[derive(Default, Debug)]
struct Accounting {
    total_bytes: u64,
    /// The clients that may be evicted, ordered by size and account id. Between two of equal size,
    /// the one that has held its buffers longer is evicted first.
    evictable: BTreeMap<(u64, Reverse<u64>), Waker>,
    last_id: u64,
}

/// One client's share of a [`ClientMemory`]. Dropping it releases that share.
pub(crate) struct Account {
    memory: ClientMemory,
    id: u64,
    bytes: u64,
    is_evictable: bool,
}

impl ClientMemory {
    pub(crate) fn open_account(&self) -> Account {
        let mut books = locked(&self.0);
        books.last_id += 1;
        Account { memory: self.clone(), id: books.last_id, bytes: 0, is_evictable: false }
    }
}

impl Accounting {
    fn release(&mut self, account: &Account) {
        // An evictable client that is missing here was chosen for eviction, and no longer counts.
        let key = (account.bytes, Reverse(account.id));
        if !account.is_evictable || self.evictable.remove(&key).is_some() {
            self.total_bytes -= account.bytes;
        }
    }
}

impl Account {
    /// Records that the client holds `bytes`, and enforces `limit`. Returns whether this client
    /// must be evicted. A client without a `waker` counts toward the limit, but is never evicted.
    pub(crate) fn update(&mut self, bytes: u64, waker: Option<&Waker>, limit: u64) -> bool {
        let mut books = locked(&self.memory.0);
        books.release(self);
        self.bytes = bytes;
        self.is_evictable = waker.is_some();
        books.total_bytes += bytes;
        books.evictable.extend(waker.map(|waker| ((bytes, Reverse(self.id)), waker.clone())));
        while books.total_bytes >= limit
            && let Some(((bytes, Reverse(id)), waker)) = books.evictable.pop_last()
        {
            books.total_bytes -= bytes;
            if id == self.id {
                return true;
            }
            waker.wake();
        }
        false
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        locked(&self.memory.0).release(self);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_client_is_evicted_unless_it_has_shrunk() {
        let waker = Some(Waker::noop());
        for (later_bytes, is_evicted) in [(70, true), (30, false)] {
            let memory = ClientMemory::default();
            let [mut large, mut small, mut exempt] = [(); 3].map(|()| memory.open_account());
            assert!(!large.update(70, waker, 100));
            assert!(!small.update(40, waker, 100));
            assert_eq!(large.update(later_bytes, waker, 100), is_evicted);
            assert!(!small.update(40, waker, 100));
            assert!(!exempt.update(500, None, 100));
            assert!(small.update(40, waker, 100));
            drop((large, small, exempt));
            assert_eq!(locked(&memory.0).total_bytes, 0);
        }
    }
}
