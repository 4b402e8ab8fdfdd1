//! Exchanges the items of two databases.
//!
//! An item's database is a part of its hash and of its stored form. So a swap flushes both databases,
//! and stores each item anew; a tree moves by its name. Waiters, `WATCH`, watches and backups then
//! need to know nothing of swaps.

use bytes::Bytes;

use super::budget::BYTES_PER_ITEM;
use super::changes::Item;
use super::items::{CHANGE_BYTES, Draft, is_lock};
use super::reply::Reply;
use crate::limits::MAX_EFFECTS_BYTES;

const TOO_LARGE: Reply = Reply::fixed_error(
    "STORELIMIT the two databases are too large for SWAPDB, not executed: let the clients SELECT \
     the other one instead",
);

const LOCK_IN_THE_WAY: Reply = Reply::fixed_error(
    "STORELIMIT a lock of `client lock` stays in database 0, and the other database has the same \
     key, not executed: rename that key",
);

impl Draft<'_> {
    /// Swaps two different databases, without notifications. As at a flush, locks stay.
    ///
    /// # Errors
    /// They are too large, or an item would replace a lock. Also as [`Draft::step`].
    pub fn swap(&mut self, [one, other]: [u8; 2]) -> Result<(), Reply> {
        let mut room = MAX_EFFECTS_BYTES;
        let of_one = self.within(one, |draft| draft.leaving(other, &mut room))?;
        let of_other = self.within(other, |draft| draft.leaving(one, &mut room))?;
        for (db, items) in [(one, &of_one), (other, &of_other)] {
            if !items.is_empty() {
                self.flush(db);
            }
        }
        for (db, items) in [(other, of_one), (one, of_other)] {
            for (key, item) in items {
                self.spend(BYTES_PER_ITEM + item.value.len())?;
                self.within(db, |draft| draft.change_contents(&key, item));
            }
        }
        Ok(())
    }

    /// The items that go from the selected database to `to`. Their changes must fit into `room`.
    fn leaving(&mut self, to: u8, room: &mut usize) -> Result<Vec<(Bytes, Item)>, Reply> {
        let mut items = Vec::new();
        let mut cursor = 0;
        loop {
            let mut keys = Vec::new();
            (cursor, _) = self.scan(cursor, &mut |key, _| keys.push(Bytes::copy_from_slice(key)));
            self.spend(0)?;
            for key in keys {
                let Some(item) = self.peek(&key).filter(|it| !stays(self.db(), &key, it)) else {
                    continue;
                };
                let replaced = if to == 0 { self.within(to, |it| it.peek(&key)) } else { None };
                if replaced.is_some_and(|it| stays(to, &key, &it)) {
                    return Err(LOCK_IN_THE_WAY);
                }
                let bytes = CHANGE_BYTES + key.len() + item.changed_bytes();
                *room = room.checked_sub(bytes).ok_or(TOO_LARGE)?;
                items.push((key, item));
            }
            if cursor == 0 {
                // The map of changes takes keys much faster in their order.
                items.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
                return Ok(items);
            }
        }
    }
}

fn stays(db: u8, key: &[u8], item: &Item) -> bool {
    is_lock((db, key), item.item_type, item.string(), item.expires_ms.is_some().into())
}
