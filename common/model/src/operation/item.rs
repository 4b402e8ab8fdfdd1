//! Items, and the changes that writes make to them.
//!
//! An *item* is a key with its value and expiry time. The *rule* of a write is a pure function that
//! takes the old [`ItemView`] and the log entry's [`Stamp`], and returns a [`Change`] for the
//! keystore (the replicated state machine) to apply. This file also converts memcached's expiry
//! times to deadlines, and defines which items are locks.

pub use collections::types::ItemType;
use collections::types::StringView;
use collections::{Collection, Tree};

use super::database::{DATABASES, Db};
use crate::limits::MAX_KEY_BYTES;
use crate::version::FIRST_FORMAT;

/// The item flags of a script that was stored only by `EVAL`. Such a script may be evicted.
pub const CACHED_SCRIPT: u32 = 1;

/// A borrowed view of an item, used by reads and by the rules of writes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ItemView<'a> {
    /// The database that contains the item.
    pub db: Db,
    /// The item's key within its database.
    pub key: &'a [u8],
    /// The item's type, which determines how the value is interpreted.
    pub item_type: ItemType,
    /// The client's flags, which are opaque to the store.
    pub flags: u32,
    /// The CAS token, which changes whenever the item gets a new value and is never 0.
    pub cas: u64,
    /// The expiry time in milliseconds, or 0 if the item never expires. Rules see it on the
    /// replicated clock, and it is converted to Unix time for responses.
    pub deadline_ms: u64,
    /// The marks used by clients that refresh cached values.
    pub marks: Marks,
    /// The bytes of a string, or the packed entries of a collection. If `tree` is set, holds the
    /// tree's totals instead.
    pub value: &'a [u8],
    /// The entries of a large collection, or the chunks of a string.
    pub tree: Option<&'a Tree>,
}

impl<'a> ItemView<'a> {
    /// Returns the contents of a string item.
    #[inline]
    pub fn string(&self) -> StringView<'a> {
        StringView::from_item(self.value, self.tree)
    }

    /// Returns a copy with an empty key and value.
    pub fn without_bytes(self) -> ItemView<'static> {
        let ItemView { db, item_type, flags, cas, deadline_ms, marks, .. } = self;
        ItemView { db, key: b"", item_type, flags, cas, deadline_ms, marks, value: b"", tree: None }
    }

    /// Returns the collection of an item that is not a string.
    pub fn collection(&self) -> Collection {
        Collection::from_item(self.value, self.tree)
    }

    /// Returns whether memcached clients can see the item, which must be a string in database 0
    /// with a valid memcached key.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.item_type == ItemType::String && is_plain_key(self.db, self.key)
    }
}

/// Returns whether memcached clients can refer to this key.
#[inline]
pub fn is_plain_key(db: Db, key: &[u8]) -> bool {
    db == 0 && (1..=MAX_KEY_BYTES).contains(&key.len())
}

/// Marks that coordinate clients that use the store as a cache.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Marks {
    /// Whether the value is out of date and is served only until it is replaced.
    pub stale: bool,
    /// Whether a client has been told to compute a new value.
    pub claimed: bool,
}

/// The effect of a write on an item. The keystore assigns the next CAS token to each new value,
/// unless the client has chosen a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change<'a> {
    /// Nothing changes.
    Keep,
    /// The item is removed.
    Remove,
    /// The expiry time and the marks change, but the value and the CAS token do not.
    Mark {
        /// The expiry time on the replicated clock, or 0 if the item never expires.
        deadline_ms: u64,
        /// The new marks.
        marks: Marks,
    },
    /// The item gets a new value.
    Put {
        /// The client's flags, which are opaque to the store.
        flags: u32,
        /// The expiry time on the replicated clock, or 0 if the item never expires.
        deadline_ms: u64,
        /// The new marks.
        marks: Marks,
        /// The CAS token, if the client has chosen one.
        cas: Option<u64>,
        /// The new value, which may be based on the old one.
        value: NewValue<'a>,
    },
}

/// The new value of an item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewValue<'a> {
    /// These bytes replace the old value.
    Whole(&'a [u8]),
    /// These bytes are appended to the old value.
    Appended(&'a [u8]),
    /// These bytes are prepended to the old value.
    Prepended(&'a [u8]),
    /// This number, formatted in decimal, replaces the old value.
    Number(u64),
}

// The expiry times of items.

/// Expiry times up to this many seconds are relative, and larger ones are Unix times. This is
/// memcached's `REALTIME_MAXDELTA`, 30 days.
const MAX_RELATIVE_EXPTIME_S: i64 = 60 * 60 * 24 * 30;

/// The granularity in milliseconds at which expired items are subtracted from the keystore's
/// totals. In format 1, every deadline is a multiple of this.
pub const EXPIRY_STEP_MS: u64 = 500;

/// The time and format of a log entry, as seen by the rule of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// The replicated clock in milliseconds. It never decreases from one log entry to the next.
    pub clock_ms: u64,
    /// The replicated clock minus Unix time. It is 0 unless the cluster's time has been set back,
    /// either by an operator or, since format 6, to follow the servers' system clocks.
    pub offset_ms: u64,
    /// The entry's [format](crate::version). An entry always keeps the meaning that it has in that
    /// format.
    pub version: u32,
}

impl Stamp {
    /// Returns the entry's time in Unix milliseconds.
    pub fn unix_ms(self) -> u64 {
        self.clock_ms.saturating_sub(self.offset_ms)
    }

    /// Converts a deadline on the replicated clock to Unix milliseconds. 0, which means no expiry,
    /// stays 0.
    #[inline]
    pub fn deadline_in_unix_ms(self, deadline_ms: u64) -> u64 {
        deadline_ms.saturating_sub(self.offset_ms).max(deadline_ms.min(1))
    }
}

/// Creates a format 1 stamp, which consists only of a time.
impl From<u64> for Stamp {
    fn from(clock_ms: u64) -> Self {
        Stamp { clock_ms, offset_ms: 0, version: FIRST_FORMAT }
    }
}

/// Converts a memcached `exptime` to a deadline on the replicated clock. Returns 0 if the item
/// never expires.
///
/// | `exptime` | the item expires |
/// | --- | --- |
/// | 0 | never |
/// | up to 30 days, in seconds | this long after the time of the entry |
/// | larger | at this Unix time, in seconds |
/// | negative | immediately |
///
/// The result is the same on all replicas, because it does not depend on their local clocks.
#[inline]
pub fn deadline_ms(exptime: i64, stamp: impl Into<Stamp>) -> u64 {
    let Stamp { clock_ms, offset_ms, version } = stamp.into();
    // Entries of the first format round their deadlines up to a step.
    let is_exact = version > FIRST_FORMAT;
    let exact = match exptime {
        0 => return 0,
        ..0 => return EXPIRY_STEP_MS,
        // Stamps are rounded down, so add one millisecond to keep the item from expiring early.
        1..=MAX_RELATIVE_EXPTIME_S => {
            clock_ms.saturating_add(exptime.unsigned_abs() * 1000 + u64::from(is_exact))
        }
        _ => exptime.unsigned_abs().saturating_mul(1000).saturating_add(offset_ms),
    };
    if is_exact { exact } else { step_of(exact) }
}

/// Rounds a deadline up to a multiple of [`EXPIRY_STEP_MS`].
#[inline]
pub fn step_of(deadline_ms: u64) -> u64 {
    deadline_ms.checked_next_multiple_of(EXPIRY_STEP_MS).unwrap_or(u64::MAX)
}

// Recognizing locks.
//
// A client acquires the lock `nightly` with `add nightly.lock`. If that item disappeared while the
// lock was held, a second client could acquire the lock. Locks are therefore never evicted, and are
// not removed by a flush or by deleting a prefix.
//
// An item is a lock only if all of its parts have the form below. Clients of every release write
// this form, even when they talk to memcached itself:
//
// | part | form |
// | --- | --- |
// | key | ends with `.lock` |
// | expiry time | is set, so that no lock lasts forever |
// | value | ends with a space, `#` and the holder's ID as 16 lowercase hexadecimal digits |
//
// A user's `repo/yarn.lock` has no such value, so it is an ordinary item.
//
// This definition affects how log entries are applied, so changing it requires a new format
// version.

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

/// Returns the key of the item that records that the clients of the server `memcached` have moved
/// to the cluster.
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
    use super::super::item::Marks;
    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    #[test]
    fn exptime_is_relative_up_to_30_days() {
        for (exptime, deadline) in [
            (0, 0),
            (-1, 500),
            (i64::MIN, 500),
            (1, NOW + 1000),
            (2_592_000, NOW + 2_592_000_000),
            (2_592_001, 2_592_001_000),
            (1_900_000_000, 1_900_000_000_000),
            (i64::MAX, u64::MAX),
        ] {
            assert_eq!(deadline_ms(exptime, NOW), deadline, "{exptime}");
        }
        assert_eq!(deadline_ms(5, u64::MAX), u64::MAX);
        assert_eq!(deadline_ms(5, NOW + 1), NOW + 5500, "never early");
        assert_eq!(deadline_ms(5, NOW + 500), NOW + 5500);
    }

    #[test]
    fn format_2_deadlines_use_milliseconds_and_clock_offset() {
        let stamp = Stamp { clock_ms: NOW + 123, offset_ms: 77, version: 2 };
        for (exptime, deadline) in [
            (0, 0),
            (-1, 500),
            (1, NOW + 1124),
            (1_900_000_000, 1_900_000_000_077),
            (i64::MAX, u64::MAX),
        ] {
            assert_eq!(deadline_ms(exptime, stamp), deadline, "{exptime}");
        }
        assert_eq!(stamp.unix_ms(), NOW + 46);
        assert_eq!([0, 5, NOW + 77].map(|at| stamp.deadline_in_unix_ms(at)), [0, 1, NOW]);
    }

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
