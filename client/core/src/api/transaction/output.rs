//! The results of a transaction.

use std::time::{Duration, SystemTime};

use model::collections::Entries;
use model::item::ItemType;
use model::transaction::Reply as Raw;

/// The result of a transaction that has run.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Done {
    /// Whether all conditions were met.
    pub is_met: bool,
    /// One result per operation, in order. These are the `then` operations if all conditions were
    /// met, and the `otherwise` operations if not.
    pub results: Vec<Output>,
}

/// The result of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Output {
    /// The item that was read, or `None` if the key does not exist.
    Item(Option<Found>),
    /// The value was stored.
    Stored {
        /// The item's new cas token.
        token: u64,
    },
    /// Whether the item or field existed before the operation.
    Existed(bool),
    /// The number after an increment.
    Number(i64),
    /// The value of a hash field, or `None` if the field does not exist.
    Value(Option<Vec<u8>>),
    /// The reply to a Redis command.
    Reply(Reply),
}

/// An item that a transaction has read.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Found {
    /// The item's value, or only its type if the value was not read.
    pub content: Content,
    /// The flags that were stored with the item. The store does not interpret them.
    pub flags: u32,
    /// The item's cas token, for use with `Condition::token`.
    pub token: u64,
    /// The item's expiry time according to the cluster's clock, or `None` if it never expires.
    pub expires: Option<SystemTime>,
}

impl Found {
    /// Wraps a string read by `get` or `gets`, whose replies do not include an expiry time.
    #[doc(hidden)]
    pub fn of_string(value: Vec<u8>, flags: u32, token: u64) -> Self {
        Found { content: Content::String(value), flags, token, expires: None }
    }
}

/// The value of an item, by type.
///
/// A collection may have millions of elements, so the elements are included only for a hash that is
/// within the item size limit. Use [`Op::command`](super::Op::command) to read other collections.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Content {
    /// A string of arbitrary bytes.
    String(Vec<u8>),
    /// A hash's fields and their values. The fields of a small hash are in insertion order.
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    /// A hash whose fields were omitted because it exceeds the item size limit or, in a
    /// transaction, because it has fields that expire.
    LargeHash,
    /// A list, without its elements.
    List,
    /// A set, without its members.
    Set,
    /// A sorted set, without its members.
    SortedSet,
    /// A stream, without its entries.
    Stream,
    /// A string that exceeds the item size limit, as reported by a watch. Use
    /// [`Op::get`](super::Op::get) to read its value.
    LargeString,
}

/// The reply to a Redis command. Booleans and doubles returned by scripts are represented as in
/// RESP2.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Reply {
    /// A null reply.
    Nil,
    /// A simple string such as `OK`.
    Status(String),
    /// An error nested in an array returned by a script.
    Error(String),
    /// An integer reply.
    Integer(i64),
    /// A bulk string.
    Bytes(Vec<u8>),
    /// An array of replies.
    Array(Vec<Reply>),
    /// A map, as a list of key-value pairs.
    Map(Vec<(Reply, Reply)>),
}

/// The kind of result that an operation produces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OutputKind {
    Item,
    Stored,
    Existed,
    /// The reply is the number of fields that did not exist before.
    Added,
    Number,
    Value,
    Reply,
}

impl Output {
    /// Returns the item found by a `get`, if any.
    pub fn item(&self) -> Option<&Found> {
        if let Output::Item(found) = self { found.as_ref() } else { None }
    }

    /// Returns the string produced by a `get`, a `hash_get` or a Redis command, if any.
    pub fn value(&self) -> Option<&[u8]> {
        match self {
            Output::Value(Some(value)) | Output::Reply(Reply::Bytes(value)) => Some(value),
            _ => self.item()?.value(),
        }
    }

    /// Returns the integer produced by an `incr`, a `hash_incr` or a Redis command, if any.
    pub fn number(&self) -> Option<i64> {
        match self {
            Output::Number(number) | Output::Reply(Reply::Integer(number)) => Some(*number),
            _ => None,
        }
    }

    /// Converts a raw reply. Returns `None` if the reply does not match `form`.
    pub(super) fn from_raw(form: OutputKind, reply: Raw) -> Option<Self> {
        Some(match (form, reply) {
            (OutputKind::Item, Raw::Nil) => Output::Item(None),
            (OutputKind::Item, Raw::Array(parts)) => {
                Output::Item(Some(Found::from_item_reply(&parts)?))
            }
            (OutputKind::Stored, Raw::Integer(token)) => {
                Output::Stored { token: token.cast_unsigned() }
            }
            (OutputKind::Existed, Raw::Integer(count)) => Output::Existed(count > 0),
            (OutputKind::Added, Raw::Integer(count)) => Output::Existed(count == 0),
            (OutputKind::Number, Raw::Integer(number)) => Output::Number(number),
            (OutputKind::Value, Raw::Nil) => Output::Value(None),
            (OutputKind::Value, Raw::Bulk(value)) => Output::Value(Some(value.into())),
            (OutputKind::Reply, reply) => Output::Reply(Reply::from_raw(reply)),
            _ => return None,
        })
    }
}

impl Content {
    /// Returns the type's name as reported by Redis's `TYPE`: `string`, `hash`, `list`, `set`,
    /// `zset` or `stream`.
    pub fn type_name(&self) -> &'static str {
        self.item_type().name()
    }

    #[doc(hidden)]
    pub fn item_type(&self) -> ItemType {
        match self {
            Content::String(_) | Content::LargeString => ItemType::String,
            Content::Hash(_) | Content::LargeHash => ItemType::Hash,
            Content::List => ItemType::List,
            Content::Set => ItemType::Set,
            Content::SortedSet => ItemType::SortedSet,
            Content::Stream => ItemType::Stream,
        }
    }

    /// Decodes the value in an event or in a reply to `item.get`.
    pub(crate) fn decode(item_type: ItemType, value: &[u8]) -> Self {
        match item_type {
            ItemType::String => Content::String(value.to_vec()),
            // A hash is never empty, so an empty value means that its fields were omitted.
            ItemType::Hash if value.is_empty() => Content::LargeHash,
            ItemType::Hash => {
                let fields = Entries(value).pairs();
                Content::Hash(fields.map(|(name, it)| (name.to_vec(), it.to_vec())).collect())
            }
            ItemType::List => Content::List,
            ItemType::Set => Content::Set,
            ItemType::SortedSet => Content::SortedSet,
            ItemType::Stream => Content::Stream,
        }
    }
}

impl Found {
    /// Returns the value if the item is a string.
    pub fn value(&self) -> Option<&[u8]> {
        if let Content::String(value) = &self.content { Some(value) } else { None }
    }

    /// Returns the value if it is a decimal integer.
    pub fn number(&self) -> Option<i64> {
        str::from_utf8(self.value()?).ok()?.parse().ok()
    }

    /// Decodes a reply to `item.get`.
    fn from_item_reply(parts: &[Raw]) -> Option<Self> {
        let [
            Raw::Status(name) | Raw::Bulk(name),
            value,
            Raw::Integer(flags),
            Raw::Integer(token),
            Raw::Integer(expires_ms),
        ] = parts
        else {
            return None;
        };
        let item_type = ItemType::named(name)?;
        let content = match value {
            Raw::Bulk(value) => Content::decode(item_type, value),
            // The reply has the number of elements instead of the value.
            Raw::Integer(_) if item_type != ItemType::String => Content::decode(item_type, b""),
            _ => return None,
        };
        let expires = match u64::try_from(*expires_ms) {
            Ok(ms) => Some(SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms))?),
            Err(_) => None,
        };
        Some(Found {
            content,
            flags: (*flags).try_into().ok()?,
            token: token.cast_unsigned(),
            expires,
        })
    }
}

impl Reply {
    fn from_raw(reply: Raw) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match reply {
            Raw::Nil | Raw::NilArray | Raw::Boolean(false) => Reply::Nil,
            Raw::Boolean(true) => Reply::Integer(1),
            Raw::Status(word) => Reply::Status(text(&word)),
            Raw::Error(why) => Reply::Error(text(&why)),
            Raw::Integer(number) => Reply::Integer(number),
            Raw::Bulk(bytes) | Raw::Double(bytes) | Raw::Text(bytes) => Reply::Bytes(bytes.into()),
            Raw::Array(parts) | Raw::Set(parts) => {
                Reply::Array(parts.into_iter().map(Reply::from_raw).collect())
            }
            Raw::Packed(packed) => Reply::from_raw(Raw::from_packed(&packed)),
            Raw::Map(pairs) => {
                let pair = |(name, value)| (Reply::from_raw(name), Reply::from_raw(value));
                Reply::Map(pairs.into_iter().map(pair).collect())
            }
        }
    }
}
