//! The encoding of the items that one shard sends to another during a move.
//!
//! A *tree* is a large collection, or a long string that is stored in chunks. It is sent as
//! *splices*, each of which replaces a range of its entries. The splices may be divided among
//! several records, called *pieces*. [`collections::packing`] defines the field types `number` and
//! `bytes`.
//!
//! ```text
//! record  code:u8 [db:u8] key:bytes fields
//! head    type:u8 flags:number deadline_ms:number
//! piece   is_first:u8 is_last:u8 base:bytes tree_bytes:number splices:bytes
//! ```
//!
//! | code | meaning | fields |
//! | --- | --- | --- |
//! | 0 | the key has no item | none |
//! | 1 | an item with a contiguous value | `head value:bytes` |
//! | 2 | a cached script, whose key is its SHA-1 | `head value:bytes` |
//! | 3 | a piece of a tree | `head piece` |
//!
//! The top bit of the code is set if `db` follows, which it does for the databases from 1 on.
//!
//! A message has at most one record for each key. If a tree needs several pieces, they are sent in
//! consecutive messages that contain no other records.

use bytes::BufMut;
use collections::packing::{put_bytes, put_number, take_bytes, take_length, take_number, take_u8};
use collections::{Splices, Totals};

use crate::item::{Db, ItemType};
use crate::limits::MAX_LONG_KEY_BYTES;

/// The bit of a record's code that indicates that a database follows.
const HAS_DB: u8 = 0x80;

/// The current state of one key on the *source*, the shard that sends it, or one piece of that
/// state if the key holds a tree. The receiving shard is the *target*.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Record<'a> {
    /// The client database of the key, or 0 for a script.
    pub db: Db,
    /// The key.
    pub key: &'a [u8],
    /// What the key holds.
    pub content: Content<'a>,
}

/// The state that a [`Record`] reports for its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content<'a> {
    /// The key does not exist on the source, so the target must delete its copy.
    Removed,
    /// A string or a small collection.
    Value(Head, &'a [u8]),
    /// A cached script.
    Script(Head, &'a [u8]),
    /// A large collection or a chunked string.
    Tree(Head, Piece<'a>),
}

/// The properties of an item other than its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Head {
    /// The item's type.
    pub item_type: ItemType,
    /// The opaque flags that memcached clients have stored with the item.
    pub flags: u32,
    /// When the item expires, or 0 for never. The source has already converted this time to the
    /// target's replicated clock, on which that cluster measures all deadlines.
    pub deadline_ms: u64,
}

/// Some of the splices that turn the target's version of a tree into the source's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Piece<'a> {
    /// Whether this is the first piece of the change.
    pub is_first: bool,
    /// Whether this piece completes the change.
    pub is_last: bool,
    /// The sizes and checksum of the version of the tree that the splices apply to, or `None` if
    /// they start from an empty tree. If the target has another version, it reports the key as
    /// [outdated](super::messages::Answer::Copied), and the source sends the entire tree.
    pub base: Option<Totals>,
    /// The size of the tree's entries after the last piece.
    pub tree_bytes: usize,
    /// The splices to apply, in order.
    pub splices: Splices<'a>,
}

impl<'a> Record<'a> {
    /// Appends the encoded record to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (code, head) = match self.content {
            Content::Removed => (0, None),
            Content::Value(head, _) => (1, Some(head)),
            Content::Script(head, _) => (2, Some(head)),
            Content::Tree(head, _) => (3, Some(head)),
        };
        match self.db {
            0 => out.put_u8(code),
            db => out.put_slice(&[code | HAS_DB, db as u8]),
        }
        put_bytes(self.key, out);
        if let Some(Head { item_type, flags, deadline_ms }) = head {
            out.put_u8(item_type.code());
            put_number(flags.into(), out);
            put_number(deadline_ms, out);
        }
        match self.content {
            Content::Removed => {}
            Content::Value(_, value) | Content::Script(_, value) => put_bytes(value, out),
            Content::Tree(_, Piece { is_first, is_last, base, tree_bytes, splices }) => {
                out.put_slice(&[is_first.into(), is_last.into()]);
                put_bytes(base.map(Totals::encode).as_slice().as_flattened(), out);
                put_number(tree_bytes as u64, out);
                put_bytes(splices.0, out);
            }
        }
    }

    /// Decodes the next record, and advances `input` past it. Returns `None` if it is invalid.
    pub fn take(input: &mut &'a [u8]) -> Option<Self> {
        let code = take_u8(input)?;
        let db = if code & HAS_DB == 0 { 0 } else { take_u8(input)?.into() };
        let code = code & !HAS_DB;
        let key = take_bytes(input).filter(|key| key.len() <= MAX_LONG_KEY_BYTES)?;
        if code == 0 {
            return Some(Record { db, key, content: Content::Removed });
        }
        let head = Head {
            item_type: ItemType::of_code(take_u8(input)?)?,
            flags: take_number(input)?.try_into().ok()?,
            deadline_ms: take_number(input)?,
        };
        let content = match code {
            1 => Content::Value(head, take_bytes(input)?),
            2 => Content::Script(head, take_bytes(input)?),
            3 => Content::Tree(head, Piece::take(input)?),
            _ => return None,
        };
        Some(Record { db, key, content })
    }
}

impl<'a> Piece<'a> {
    fn take(input: &mut &'a [u8]) -> Option<Self> {
        Some(Piece {
            is_first: take_u8(input)? != 0,
            is_last: take_u8(input)? != 0,
            base: match take_bytes(input)? {
                [] => None,
                totals => Some(Totals::decode(totals)?),
            },
            tree_bytes: take_length(input)?,
            splices: Splices(take_bytes(input)?),
        })
    }
}
