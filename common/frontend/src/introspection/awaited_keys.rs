//! Counts the keys that a port's blocked clients are waiting for, for `INFO clients`.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::time::Duration;

use model::request::waiter::BlockingCommand;

#[derive(Default, Debug)]
pub(crate) struct AwaitedKeys {
    /// Two counts for each key, indexed by the hash of the database and the key. The first is the
    /// number of clients blocked on the key. The second is how many of them would be unblocked if
    /// the key were deleted.
    waiters: HashMap<u64, [i64; 2]>,
    /// The number of blocked clients whose command has a timeout.
    with_timeout: i64,
}

impl AwaitedKeys {
    /// Updates the counts. `change` is 1 when `command` starts waiting, and -1 when it stops.
    pub(crate) fn count(&mut self, command: &BlockingCommand, change: i64) {
        // An unlimited wait is represented as `Duration::MAX` minus any delay.
        self.with_timeout += change * i64::from(command.timeout < Duration::MAX / 2);
        let db = command.transaction.parts().db;
        for key in command.awaited_keys() {
            let hash = self.waiters.hasher().hash_one((db, key));
            let [all, needing] = self.waiters.entry(hash).or_default();
            *all += change;
            *needing += change * i64::from(command.stops_on_key_removal());
            if *all == 0 {
                self.waiters.remove(&hash);
            }
        }
    }

    pub(super) fn clients_with_timeout(&self) -> u64 {
        self.with_timeout.unsigned_abs()
    }

    pub(super) fn keys(&self) -> u64 {
        self.waiters.len() as u64
    }

    /// Returns the number of keys whose removal would end a wait.
    pub(super) fn needed_keys(&self) -> u64 {
        self.waiters.values().filter(|[_, needing]| *needing > 0).count() as u64
    }
}
