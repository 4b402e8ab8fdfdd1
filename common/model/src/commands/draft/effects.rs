//! The effects of a transaction, as stored in the log. Applying effects never runs a command or a
//! script.
//!
//! The leader runs the transaction and logs its effects, and every server applies them. The *guard*
//! is described at [`Effects::guard`]. A *tree* is a large collection or a chunked string.
//!
//! ```text
//! effects  has_guard:u8 [guard:u64] flushes:number reply:bytes change*
//! change   code:u8 ordinal key:bytes fields
//! item     deadline_ms:number type:u8 flags:number token:number
//! hunk     front:number back:number middle:bytes
//! ```
//!
//! | code | meaning | fields |
//! | --- | --- | --- |
//! | 0 | remove the item | none |
//! | 1 | change only the deadline | `deadline_ms:number` |
//! | 2 | store a new value | `item hunk` |
//! | 3 | hold the item's tree | none |
//! | 4 | store a new tree | `item base:number is_last:u8 tree_bytes:number splices:bytes` |
//! | 5 | publish to the channel `key` | `audience:u8 payload:bytes` |
//! | 6 | change the setting `key` | `value:bytes` |
//! | 7 | swap databases (`key` is empty) | `origins:bytes` |
//! | 8 | change several parts of a value | `item hunk further:bytes` |
//!
//! Codes 5 to 7 always use ordinal 17. `further` holds more hunks (see `hunks.rs`). `base` is 0 for
//! the empty tree, 1 for the item's own tree, and 2 + n for the held tree with index n.
//!
//! Flushes are applied first, with bit n standing for ordinal n. They are followed by one change
//! per key. A new value retains the first `front` and last `back` bytes of the old value, so a
//! small change to a large item produces a small entry.
//!
//! Format 4 adds trees. A *hold* keeps a reference to an item's tree for use by later changes.
//! Holds precede all other changes, so `RENAME` can move a tree of any size by naming its key. A
//! hold captures the tree even if the same effects flush its database. A long run of splices to one
//! tree is split into consecutive changes, each of which is quick to apply. Format 4 also adds
//! messages and settings, which follow all other changes.
//!
//! Format 5 adds trees for strings. A base that is an unchunked string stands for the tree of that
//! string's chunks, so even the first small change to a long string produces a small entry. A reply
//! may also refer to an old string instead of copying it
//! (`server/state/src/keystore/sessions/body.rs`).
//!
//! Format 5 also adds the swap, which must be the first change. Byte n of its 16 origins is the old
//! number of database n. The flushes therefore use the old numbers, and all other changes use the
//! new ones.
//!
//! An [ordinal](crate::item::ordinal_of) is the number that identifies a database in the log.
//! Format 6 adds ordinals 18 and above, and swaps with up to 256 origins. Format 7 adds change type
//! 8.

use bytes::BufMut;
use collections::Splices;

use super::flushes::Flushes;
use super::hunks::{Hunk, Hunks};
use super::numbering::Swap;
use crate::item::{DATABASES, Db, ItemType, put_db, take_db};
use crate::limits::{MAX_CHANNEL_BYTES, MAX_LONG_KEY_BYTES};
use crate::message::Audience;
use crate::operation::put_fields;
use collections::packing::{put_bytes, put_number, take_bytes, take_length, take_number, take_u8};

/// The maximum size of the fields that precede the reply, unless a database from 16 up is flushed.
const FIELDS_BYTES: usize = 24;

/// The maximum size of the fields that precede the reply, excluding the flushes.
const OTHER_FIELDS_BYTES: usize = 19;

/// The changes to a large collection or chunked string (a *tree*) are logged as splices, each of
/// which replaces a range of entries. A new effect starts after this many bytes or after
/// `CHANGE_SPLICES` splices.
pub(super) const CHANGE_BYTES: usize = 32 * 1024;
pub(super) const CHANGE_SPLICES: usize = 64;

/// An upper bound on the encoded size of a change with one splice, excluding its key and entries.
pub(super) const SPLICE_FIELDS_BYTES: usize = 64;

/// The effects of a transaction, and its reply.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Effects<'a> {
    /// A hash of the earlier entries that were skipped in the state from which the effects were
    /// computed. The effects are applied only if the keystore has the same hash. `None` if they do
    /// not depend on any state.
    pub guard: Option<u64>,
    /// The databases to empty.
    pub flushes: Flushes<'a>,
    /// The reply in its [binary form](super::Reply::encode).
    pub reply: &'a [u8],
    /// The concatenated changes, each encoded by [`Effect::encode`].
    pub changes: &'a [u8],
}

/// A single change within a transaction's effects, usually to one item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Effect<'a> {
    /// The database of the item.
    pub db: Db,
    /// The item's key, or the name of a channel or setting.
    pub key: &'a [u8],
    /// The operation to apply.
    pub edit: Edit<'a>,
}

/// The operation that an effect performs. Deadlines use the replicated clock, and 0 means no
/// expiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Edit<'a> {
    /// Removes the item.
    Remove,
    /// Sets the item's deadline, keeping its value and CAS token.
    Deadline(u64),
    /// Stores a new value.
    Put(Put<'a>),
    /// Leaves the item unchanged, and makes its tree available as the next [`Base::Held`].
    Hold,
    /// Stores a new tree.
    Splice(Spliced<'a>),
    /// Publishes a message to the channel named by the key. No item changes.
    Publish(Audience, &'a [u8]),
    /// Assigns a value to the setting named by the key. No item changes.
    Configure(&'a [u8]),
    /// Renumbers the databases. Locks stay in database 0.
    Swap(Swap<'a>),
}

/// The new contents of a large collection or a chunked string.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Spliced<'a> {
    /// The item's deadline on the replicated clock, or 0 for none.
    pub deadline_ms: u64,
    /// The item's type after the change.
    pub item_type: ItemType,
    /// The opaque flags that memcached clients store with the item.
    pub flags: u32,
    /// The offset of the item's new CAS token. See [`Put::token`].
    pub token: u32,
    /// The tree to which the splices are applied.
    pub base: Base,
    /// Whether this is the last change to the item in these effects.
    pub is_last: bool,
    /// The size of the tree's packed entries after the last change.
    pub tree_bytes: usize,
    /// The splices to apply to `base`, in order.
    pub splices: Splices<'a>,
}

/// The tree from which a new tree is derived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Base {
    /// An empty tree.
    Empty,
    /// The item's current tree.
    Own,
    /// The tree captured by the [`Edit::Hold`] with this zero-based index in the same effects.
    Held(usize),
}

/// The new contents of an item, expressed as a diff against its old value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Put<'a> {
    /// The item's deadline on the replicated clock, or 0 for none.
    pub deadline_ms: u64,
    /// The item's type after the change.
    pub item_type: ItemType,
    /// The opaque flags that memcached clients store with the item.
    pub flags: u32,
    /// The item's new CAS token, as an offset from the last token issued before this entry.
    pub token: u32,
    /// The number of bytes retained from the start of the old value.
    pub front: usize,
    /// The number of bytes retained from the end of the old value.
    pub back: usize,
    /// The new bytes between the retained start and end.
    pub middle: &'a [u8],
    /// Additional changes to later parts of the value.
    pub further: Hunks<'a>,
}

impl<'a> Put<'a> {
    /// Returns all changes to the value, in order.
    #[inline]
    pub fn hunks(&self) -> impl Iterator<Item = Hunk<'a>> + use<'a> {
        let Put { front, back, middle, .. } = *self;
        [Hunk { front, back, middle }].into_iter().chain(self.further)
    }

    /// Returns the length of the new value.
    #[inline]
    pub fn value_bytes(&self) -> usize {
        self.hunks().last().map_or(0, |last| last.result_bytes())
    }

    /// Builds the new value from the old one.
    pub fn value(&self, old: &[u8]) -> Vec<u8> {
        super::hunks::apply(self.hunks(), old)
    }
}

impl<'a> Effects<'a> {
    /// Returns an iterator over the changes, in order.
    pub fn iter(&self) -> impl Iterator<Item = Effect<'a>> + Clone + use<'a> {
        let mut changes = self.changes;
        std::iter::from_fn(move || Effect::take(&mut changes))
    }

    /// Returns the database and key of the first change.
    #[inline]
    pub fn first_key(&self) -> Option<(Db, &'a [u8])> {
        let mut rest = self.changes.get(1..)?;
        Some((take_db(&mut rest)?, take_bytes(&mut rest)?))
    }

    /// Returns whether the first change is an [`Edit::Splice`].
    #[inline]
    pub fn begins_with_splice(&self) -> bool {
        self.changes.first() == Some(&4)
    }

    /// Returns the database swap, if the effects contain one.
    #[inline]
    pub fn swap(&self) -> Option<Swap<'a>> {
        let [7, _, 0, rest @ ..] = self.changes else { return None };
        Swap::decode(take_bytes(&mut { rest })?)
    }

    /// Returns whether the effects flush or swap databases, and so change items that they do not
    /// name.
    #[inline]
    pub fn flushes_or_swaps(&self) -> bool {
        !self.flushes.is_empty() || self.changes.first() == Some(&7)
    }

    /// Returns an iterator over the changes and their encoded lengths.
    pub fn iter_with_sizes(&self) -> impl Iterator<Item = (Effect<'a>, usize)> + use<'a> {
        let mut changes = self.changes;
        std::iter::from_fn(move || {
            let before = changes.len();
            Some((Effect::take(&mut changes)?, before - changes.len()))
        })
    }

    /// Returns the databases that the effects empty.
    #[inline]
    pub fn flushed(&self) -> impl Iterator<Item = Db> + use<'a> {
        self.flushes.databases()
    }

    /// Returns an upper bound on the encoded size.
    pub fn encoded_bytes(&self) -> usize {
        FIELDS_BYTES.max(self.flushes.bytes() + OTHER_FIELDS_BYTES)
            + self.reply.len()
            + self.changes.len()
    }

    /// Appends the encoded effects to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        put_fields::<{ OTHER_FIELDS_BYTES + Flushes::MAX_BYTES }>(out, |out| {
            out.put_u8(u8::from(self.guard.is_some()));
            self.guard.into_iter().for_each(|guard| out.put_u64_le(guard));
            self.flushes.encode(out);
            put_number(self.reply.len() as u64, out);
        });
        out.put_slice(self.reply);
        out.put_slice(self.changes);
    }

    /// Decodes effects. Returns `None` if the input is invalid.
    pub fn decode(mut input: &'a [u8]) -> Option<Self> {
        let guard = match take_u8(&mut input)? {
            0 => None,
            1 => Some(u64::from_le_bytes(input.split_off(..8)?.try_into().ok()?)),
            _ => return None,
        };
        let flushes = Flushes::take(&mut input)?;
        let reply = take_bytes(&mut input)?;
        let changes = input;
        while !input.is_empty() {
            Effect::take(&mut input)?;
        }
        Some(Effects { guard, flushes, reply, changes })
    }
}

impl<'a> Effect<'a> {
    /// Returns whether this change completes a new value for a client's item.
    #[inline]
    pub fn stores_item(&self) -> bool {
        self.db < DATABASES
            && matches!(self.edit, Edit::Put(_) | Edit::Splice(Spliced { is_last: true, .. }))
    }

    /// Appends the encoded change to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(match self.edit {
            Edit::Remove => 0,
            Edit::Deadline(_) => 1,
            Edit::Put(put) if put.further.0.is_empty() => 2,
            Edit::Put(_) => 8,
            Edit::Hold => 3,
            Edit::Splice(_) => 4,
            Edit::Publish(..) => 5,
            Edit::Configure(_) => 6,
            Edit::Swap(_) => 7,
        });
        put_db(self.db, out);
        put_bytes(self.key, out);
        match self.edit {
            Edit::Remove | Edit::Hold => {}
            Edit::Splice(spliced) => spliced.encode(out),
            Edit::Swap(swap) => put_bytes(swap.0, out),
            Edit::Configure(value) => put_bytes(value, out),
            Edit::Publish(audience, payload) => {
                out.put_u8(audience as u8);
                put_bytes(payload, out);
            }
            Edit::Deadline(deadline_ms) => put_number(deadline_ms, out),
            Edit::Put(Put {
                deadline_ms,
                item_type,
                flags,
                token,
                front,
                back,
                middle,
                further,
            }) => {
                put_number(deadline_ms, out);
                out.put_u8(item_type.code());
                for number in [flags.into(), token.into(), front as u64, back as u64] {
                    put_number(number, out);
                }
                put_bytes(middle, out);
                if !further.0.is_empty() {
                    put_bytes(further.0, out);
                }
            }
        }
    }

    #[inline(always)]
    fn take(input: &mut &'a [u8]) -> Option<Self> {
        let code = take_u8(input)?;
        let db = take_db(input)?;
        let key = take_bytes(input).filter(|key| {
            key.len() <= MAX_LONG_KEY_BYTES || (code == 5 && key.len() <= MAX_CHANNEL_BYTES)
        })?;
        let edit = match code {
            0 => Edit::Remove,
            1 => Edit::Deadline(take_number(input)?),
            2 | 8 => Edit::Put(Put {
                deadline_ms: take_number(input)?,
                item_type: ItemType::of_code(take_u8(input)?)?,
                flags: take_number(input)?.try_into().ok()?,
                token: take_number(input)?.try_into().ok().filter(|token| *token > 0)?,
                front: take_length(input)?,
                back: take_length(input)?,
                middle: take_bytes(input)?,
                further: if code == 2 { Hunks::NONE } else { Hunks::decode(take_bytes(input)?)? },
            }),
            3 => Edit::Hold,
            4 => Edit::Splice(Spliced::take(input)?),
            5 => Edit::Publish(Audience::of_code(take_u8(input)?)?, take_bytes(input)?),
            6 => Edit::Configure(take_bytes(input)?),
            7 if key.is_empty() => Edit::Swap(Swap::decode(take_bytes(input)?)?),
            _ => return None,
        };
        Some(Effect { db, key, edit })
    }
}

impl<'a> Spliced<'a> {
    fn encode(&self, out: &mut impl BufMut) {
        let base = match self.base {
            Base::Empty => 0,
            Base::Own => 1,
            Base::Held(number) => 2 + number as u64,
        };
        put_number(self.deadline_ms, out);
        out.put_u8(self.item_type.code());
        for number in [self.flags.into(), self.token.into(), base] {
            put_number(number, out);
        }
        out.put_u8(self.is_last.into());
        put_number(self.tree_bytes as u64, out);
        put_bytes(self.splices.0, out);
    }

    #[inline(never)]
    fn take(input: &mut &'a [u8]) -> Option<Self> {
        Some(Spliced {
            deadline_ms: take_number(input)?,
            item_type: ItemType::of_code(take_u8(input)?)?,
            flags: take_number(input)?.try_into().ok()?,
            token: take_number(input)?.try_into().ok().filter(|token| *token > 0)?,
            base: match take_length(input)? {
                0 => Base::Empty,
                1 => Base::Own,
                number => Base::Held(number - 2),
            },
            is_last: take_u8(input).filter(|flag| *flag <= 1)? == 1,
            tree_bytes: take_length(input)?,
            splices: Splices(take_bytes(input)?),
        })
    }
}
