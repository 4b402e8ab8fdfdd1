//! Which items are locks.
//!
//! A client takes the lock `nightly` by `add nightly.lock`. If that item went away under its holder,
//! a second client could take the lock. So locks are not evicted, and neither a flush nor the delete
//! of a prefix removes them.
//!
//! A lock is known by its whole form, which clients of all releases write, also to a memcached:
//!
//! | part | form |
//! | --- | --- |
//! | key | ends with `.lock` |
//! | expiry time | has one, so no lock stays for ever |
//! | value | ends with a blank, `#` and 16 hexadecimal digits in lower case: the holder's id |
//!
//! A user's `repo/yarn.lock` has no such value, and is an item like any other.
//!
//! This is a rule of applying entries: a change needs a new format version.

use super::item::{DATABASES, ItemView};

/// The end of a lock's key.
pub const LOCK_SUFFIX: &str = ".lock";

/// What comes before the holder's id, and the number of its digits.
const BEFORE_ID: &str = " #";
const ID_DIGITS: usize = 16;

/// The beginning of a migration's mark.
const MIGRATED: &str = "migrated:";

/// The value of a lock. `holder` is for people, `id` tells this holder from all others.
pub fn lock_value(holder: &str, id: u64) -> String {
    format!("{holder}{BEFORE_ID}{id:0ID_DIGITS$x}")
}

/// The description of the holder, if this is the value of a lock.
pub fn lock_holder(value: &[u8]) -> Option<&[u8]> {
    let (rest, id) = value.split_last_chunk::<ID_DIGITS>()?;
    let is_id = id.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    rest.strip_suffix(BEFORE_ID.as_bytes()).filter(|_| is_id)
}

/// The key of the item which says that the clients of this memcached have moved to the cluster.
pub fn migration_mark(memcached: impl std::fmt::Display) -> String {
    format!("{MIGRATED}{memcached}{LOCK_SUFFIX}")
}

impl ItemView<'_> {
    /// Whether the item is a lock.
    #[inline]
    pub fn is_lock(&self) -> bool {
        self.deadline_ms != 0
            && self.key.ends_with(LOCK_SUFFIX.as_bytes())
            && self.is_plain()
            && self.has_holder()
    }

    fn has_holder(&self) -> bool {
        let from = self.string().len().saturating_sub(BEFORE_ID.len() + ID_DIGITS);
        lock_holder(&self.string().slice(from..usize::MAX)).is_some()
    }

    /// Whether the item may be evicted: it is a client's, and no lock or [`migration_mark`].
    #[inline]
    pub fn is_evictable(&self) -> bool {
        let is_mark = self.value.is_empty()
            && self.key.starts_with(MIGRATED.as_bytes())
            && self.key.ends_with(LOCK_SUFFIX.as_bytes());
        !is_mark && !self.is_lock() && self.db < DATABASES
    }
}

#[cfg(test)]
mod tests {
    use super::super::item::Marks;
    use super::*;

    fn item<'a>(key: &'a str, deadline_ms: u64, value: &'a str) -> ItemView<'a> {
        let (key, value) = (key.as_bytes(), value.as_bytes());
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
    fn only_the_whole_form_is_a_lock() {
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
    fn the_mark_of_a_migration_is_no_lock_but_is_not_evicted() {
        let key = migration_mark("10.0.0.5:11211");
        assert_eq!(key, "migrated:10.0.0.5:11211.lock");
        assert!(!item(&key, 0, "").is_lock() && !item(&key, 0, "").is_evictable());
        assert!(item(&key, 0, "a user's").is_evictable());
    }
}
