//! `KEYS`: all keys of a database that match, from a frozen keystore, in small steps.

use model::limits::MAX_PAGE_BYTES;
use model::transaction::{REPLY_TOO_LARGE, Reply};

use crate::keystore::table::SHARDS;
use crate::keystore::{Frozen, Keystore};

/// A search for keys.
#[derive(Debug)]
pub struct Matching {
    frozen: Frozen,
    db: u8,
    next_shard: usize,
    keys: Vec<Reply>,
    bytes: usize,
}

impl Matching {
    /// Starts a search in the current content of a database.
    pub fn new(keystore: &Keystore, db: u8) -> Self {
        Matching { frozen: keystore.freeze(), db, next_shard: 0, keys: Vec::new(), bytes: 0 }
    }

    /// Continues for about as long as examining this many `slots` of the table takes. `matches` also
    /// returns its cost in slots. Returns the reply once it is complete.
    pub fn go_on(
        &mut self,
        slots: usize,
        matches: impl Fn(&[u8]) -> (bool, usize),
    ) -> Option<Reply> {
        let mut cost = 0;
        while cost < slots {
            if self.bytes > MAX_PAGE_BYTES {
                return Some(REPLY_TOO_LARGE);
            }
            if self.next_shard == SHARDS {
                return Some(Reply::Array(std::mem::take(&mut self.keys)));
            }
            for item in self.frozen.shard(self.next_shard) {
                let (is_match, more) =
                    if item.db() == self.db { matches(item.key()) } else { (false, 0) };
                cost += 1 + more;
                if is_match {
                    let key = Reply::bulk(item.key());
                    self.bytes += key.bytes();
                    self.keys.push(key);
                }
            }
            (cost, self.next_shard) = (cost + 1, self.next_shard + 1);
        }
        None
    }
}
