//! Recognizes locks.
//!
//! A client acquires the lock `nightly` with `add nightly.lock`. If that item disappeared while the
//! lock was held, a second client could acquire the lock. Locks are therefore never evicted, and
//! are not removed by a flush or by deleting a prefix.
//!
//! An item is a lock only if all of its parts have the form below. Clients of every release write
//! this form, even when they talk to memcached itself:
//!
//! | part | form |
//! | --- | --- |
//! | key | ends with `.lock` |
//! | expiry time | is set, so that no lock lasts forever |
//! | value | ends with a space, `#` and the holder's ID as 16 lowercase hexadecimal digits |
//!
//! A user's `repo/yarn.lock` has no such value, so it is an ordinary item.
//!
//! This definition affects how log entries are applied, so changing it requires a new format
//! version.

use super::database::DATABASES;
use super::view::ItemView;

/// The suffix of every lock's key.
pub const LOCK_SUFFIX: &str = ".lock";

/// The separator before the holder's ID in a lock's value.
const HOLDER_ID_SEPARATOR: &str = " #";
const ID_DIGITS: usize = 16;

/// The key prefix of a migration mark.
const MIGRATION_MARK_PREFIX: &str = "migrated:";

/// Formats the value of a lock. `holder` is a human-readable description, and `id` uniquely
/// identifies the holder.
pub fn lock_value(holder: &str, id: u64) -> String {
    format!("{holder}{HOLDER_ID_SEPARATOR}{id:0ID_DIGITS$x}")
}

/// Returns the description of the holder, or `None` if `value` is not the value of a lock.
pub fn lock_holder(value: &[u8]) -> Option<&[u8]> {
    let (rest, id) = value.split_last_chunk::<ID_DIGITS>()?;
    let is_id = id.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    rest.strip_suffix(HOLDER_ID_SEPARATOR.as_bytes()).filter(|_| is_id)
}

/// Returns the key of the item that records that the clients of the server `memcached` have
/// migrated to the cluster.
pub fn migration_mark(memcached: impl std::fmt::Display) -> String {
    format!("{MIGRATION_MARK_PREFIX}{memcached}{LOCK_SUFFIX}")
}

impl ItemView<'_> {
    /// Returns whether the item is a lock.
    #[inline]
    pub fn is_lock(&self) -> bool {
        self.deadline_ms != 0
            && self.key.ends_with(LOCK_SUFFIX.as_bytes())
            && self.is_plain()
            && self.has_holder()
    }

    /// Returns whether the value ends with a holder's ID, as the value of a lock does.
    fn has_holder(&self) -> bool {
        let from = self.string().len().saturating_sub(HOLDER_ID_SEPARATOR.len() + ID_DIGITS);
        lock_holder(&self.string().slice(from..usize::MAX)).is_some()
    }

    /// Returns whether the item may be evicted. It must be in a client database, and be neither a
    /// lock nor a [`migration_mark`].
    #[inline]
    pub fn is_evictable(&self) -> bool {
        let is_mark = self.value.is_empty()
            && self.key.starts_with(MIGRATION_MARK_PREFIX.as_bytes())
            && self.key.ends_with(LOCK_SUFFIX.as_bytes());
        !is_mark && !self.is_lock() && self.db < DATABASES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::item::Marks;

    fn item<'a>(key: &'a str, deadline_ms: u64, value: &'a str) -> ItemView<'a> {
        let key = key.as_bytes();
        let value = value.as_bytes();
        ItemView {
            key,
            flags: 0,
            cas: 1,
            deadline_ms,
            marks: Marks::default(),
            value,
            ..ItemView::default()
        }
    }

    #[test]
    fn is_lock_requires_matching_key_expiry_and_value() {
        let released = "web-1 (pid 7) #00000000000000af";
        assert_eq!(lock_value("web-1 (pid 7)", 0xaf), released);
        assert_eq!(lock_holder(released.as_bytes()), Some(&b"web-1 (pid 7)"[..]));
        for (key, deadline_ms, value, is_lock) in [
            ("job.lock", 1, released, true),
            (".lock", 1, " #0123456789abcdef", true),
            ("job.lock", 0, released, false),
            ("job.locks", 1, released, false),
            ("job.queue", 1, released, false),
            ("repo/yarn.lock", 1, "# yarn lockfile v1", false),
            ("repo/yarn.lock", 1, "a.tgz#0123456789abcdef", false),
            ("job.lock", 1, "a #0123456789abcdef\n", false),
            ("job.lock", 1, "a #0123456789ABCDEF", false),
            ("job.lock", 1, "a #0123456789abcdef0", false),
            ("job.lock", 1, "a #123456789abcdef", false),
            ("job.lock", 0, "", false),
        ] {
            let item = item(key, deadline_ms, value);
            assert_eq!((item.is_lock(), item.is_evictable()), (is_lock, !is_lock), "{item:?}");
        }
    }

    #[test]
    fn migration_mark_is_neither_lock_nor_evictable() {
        let key = migration_mark("10.0.0.5:11211");
        assert_eq!(key, "migrated:10.0.0.5:11211.lock");
        assert!(!item(&key, 0, "").is_lock() && !item(&key, 0, "").is_evictable());
        assert!(item(&key, 0, "a user's").is_evictable());
    }
}
