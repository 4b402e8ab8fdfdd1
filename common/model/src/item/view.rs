//! The view of an item that reads and rules receive.

pub use collections::types::ItemType;
use collections::types::StringView;
use collections::{Collection, Tree};

use super::database::Db;
use crate::limits::MAX_KEY_BYTES;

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
