//! An item, and its change by a write.

use collections::types::StringView;
use collections::{Collection, Tree};

use crate::limits::MAX_KEY_BYTES;

/// The number of databases that clients can select. memcached's clients use database 0.
pub const DATABASES: u8 = 16;

/// The database of loaded scripts. Each is a string under its SHA-1.
pub const SCRIPTS_DB: u8 = DATABASES;

/// The flags of a script that only `EVAL` has stored. Such a script may be evicted.
pub const CACHED_SCRIPT: u32 = 1;

/// The database of the subscriptions to channels, from format 4 on, of unacknowledged pops, and of
/// the libraries of functions.
pub const CHANNELS_DB: u8 = SCRIPTS_DB + 1;

/// The number of databases with those of the scripts and the subscriptions.
pub const ALL_DATABASES: usize = CHANNELS_DB as usize + 1;

/// How the value of an item is to be read. All but strings are [`collections`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum ItemType {
    /// Any bytes.
    #[default]
    String,
    /// Fields with values.
    Hash,
    /// Elements in the order in which they were pushed.
    List,
    /// Distinct members.
    Set,
    /// Distinct members with scores.
    SortedSet,
    /// Entries with rising ids, and their consumer groups.
    Stream,
}

impl ItemType {
    /// All types, by their codes.
    pub const ALL: [ItemType; 6] = [
        ItemType::String,
        ItemType::Hash,
        ItemType::List,
        ItemType::Set,
        ItemType::SortedSet,
        ItemType::Stream,
    ];

    /// Its name for clients and people.
    pub fn name(self) -> &'static str {
        match self {
            ItemType::String => "string",
            ItemType::Hash => "hash",
            ItemType::List => "list",
            ItemType::Set => "set",
            ItemType::SortedSet => "zset",
            ItemType::Stream => "stream",
        }
    }

    /// Its code on disks.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// The type with this code.
    pub fn of_code(code: u8) -> Option<Self> {
        ItemType::ALL.get(usize::from(code)).copied()
    }

    /// Whether programs of format 3 know it.
    pub fn is_in_format_3(self) -> bool {
        matches!(self, ItemType::String | ItemType::Hash)
    }
}

/// An item as readers and rules see it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ItemView<'a> {
    /// Its database.
    pub db: u8,
    /// Its key.
    pub key: &'a [u8],
    /// Its type.
    pub item_type: ItemType,
    /// Flags of the client, which mean nothing to the store.
    pub flags: u32,
    /// The cas token. It changes with each change of the item, and is never 0.
    pub cas: u64,
    /// The expiry time in Unix milliseconds; 0 for never.
    pub deadline_ms: u64,
    /// The marks for clients that renew cached values.
    pub marks: Marks,
    /// The bytes of a string, or the packed entries of a collection. With a tree, the totals of that.
    pub value: &'a [u8],
    /// The entries of a large collection, or the chunks of a string.
    pub tree: Option<&'a Tree>,
}

impl<'a> ItemView<'a> {
    /// The bytes of an item that is a string.
    #[inline]
    pub fn string(&self) -> StringView<'a> {
        StringView::of_item(self.value, self.tree)
    }

    /// The same fields, with an empty key and an empty value.
    pub fn without_bytes(self) -> ItemView<'static> {
        let ItemView { db, item_type, flags, cas, deadline_ms, marks, .. } = self;
        ItemView { db, key: b"", item_type, flags, cas, deadline_ms, marks, value: b"", tree: None }
    }

    /// The entries of an item that is no string.
    pub fn collection(&self) -> Collection {
        Collection::of_item(self.value, self.tree)
    }

    /// Whether memcached's clients see it: a string in database 0, under a key that they can name.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.item_type == ItemType::String && is_plain_key(self.db, self.key)
    }
}

/// Whether memcached's clients can name this key.
#[inline]
pub fn is_plain_key(db: u8, key: &[u8]) -> bool {
    db == 0 && (1..=MAX_KEY_BYTES).contains(&key.len())
}

/// Marks for clients that use the store as a cache.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Marks {
    /// The value is out of date, and is used only until there is a new one.
    pub stale: bool,
    /// A client was told to make a new value.
    pub claimed: bool,
}

/// The effect of a write on an item. The keystore gives each new value the next cas token, unless
/// the client has chosen one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change<'a> {
    /// Nothing changes.
    Keep,
    /// The item is removed.
    Remove,
    /// The expiry time and the marks change. The value and the cas token stay.
    Mark {
        /// The expiry time in Unix milliseconds; 0 for never.
        deadline_ms: u64,
        /// The new marks.
        marks: Marks,
    },
    /// The item gets a new value.
    Put {
        /// Flags of the client, which mean nothing to the store.
        flags: u32,
        /// The expiry time in Unix milliseconds; 0 for never.
        deadline_ms: u64,
        /// The new marks.
        marks: Marks,
        /// The cas token, if a client has chosen one.
        cas: Option<u64>,
        /// The value.
        value: NewValue<'a>,
    },
}

/// The new value of an item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NewValue<'a> {
    /// These bytes.
    Whole(&'a [u8]),
    /// The old value, then these bytes.
    Appended(&'a [u8]),
    /// These bytes, then the old value.
    Prepended(&'a [u8]),
    /// A number, in decimal digits.
    Number(u64),
}
