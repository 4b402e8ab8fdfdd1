//! What a transaction has done, as the log holds it. Applying effects runs no command and no script.
//!
//! ```text
//! effects  has_guard:u8 [guard:u64] flushes:number reply:bytes change*
//! change   0 slot  key:bytes                                          the item is removed
//!          1 slot  key:bytes deadline_ms:number                       only its deadline changes
//!          2 slot  key:bytes deadline_ms:number type:u8 flags:number token:number
//!            front:number back:number middle:bytes                    it gets a new value
//!          3 slot  key:bytes                                          its tree is held
//!          4 slot  key:bytes deadline_ms:number type:u8 flags:number token:number
//!            base:number is_last:u8 tree_bytes:number splices:bytes   it gets a new tree
//!          5 17 channel:bytes audience:u8 payload:bytes               a message is published
//!          6 17 name:bytes value:bytes                                a setting changes
//!          7 17 0 origins:bytes                                       databases are swapped
//!          8 as 2, then further:bytes                                 several parts of its value change
//! further  (front:number back:number middle:bytes)*: see `hunks.rs`
//! base     0 the empty tree; 1 the item's own; 2 + n the tree that was held n-th
//! ```
//!
//! The flushes come first: bit n stands for slot n. Then each key has one change. A new value
//! keeps `front` and `back` bytes of the old one, so a small change of a large item is a small entry.
//!
//! Format 4 adds trees. The holds precede all other changes, so `RENAME` moves a tree of any size by
//! its name. A hold gets the tree even if these effects flush its database. Many splices of one
//! tree take several changes in a row, each of which is quick to apply. Format 4 also adds
//! messages and settings, which follow all other changes.
//!
//! Format 5 adds trees for strings. Where a base is a string in one piece, it stands for the tree of
//! that string's chunks. So the first small change of a long string is a small entry, too. And a
//! reply may refer to an old string (`server/state/src/keystore/sessions/body.rs`).
//!
//! Format 5 also adds the swap, which can only be the first change. Byte n of its 16 origins is the old
//! number of database n. So the flushes have the old numbers, and all other changes the new ones.
//!
//! A [slot](crate::operation::slot_of) is a number that names a database. Format 6 adds those from 18 on,
//! and swaps with up to 256 origins. Format 7 adds the change 8.

use bytes::BufMut;
use collections::Splices;

use super::flushes::Flushes;
use super::hunks::{Hunk, Hunks};
use super::numbering::Swap;
use crate::limits::{MAX_CHANNEL_BYTES, MAX_LONG_KEY_BYTES};
use crate::operation::{Audience, Db, ItemType, put_fields, put_slot, take_slot};
use collections::packing::{put_bytes, put_number, take_bytes, take_length, take_number, take_u8};

/// Most bytes of effects before those of their reply, unless they flush a high database.
const FIELDS_BYTES: usize = 24;

/// Most of these bytes besides the flushes.
const OTHER_FIELDS_BYTES: usize = 19;

/// The effects of a transaction, and its reply.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Effects<'a> {
    /// Which earlier entries the leader has expected to be skipped. The effects count only if it was
    /// right. `None`: they depend on no state.
    pub guard: Option<u64>,
    /// The databases that are emptied.
    pub flushes: Flushes<'a>,
    /// The reply in its [binary form](super::Reply::encode).
    pub reply: &'a [u8],
    /// The changes, each as [`Effect::encode`] writes it.
    pub changes: &'a [u8],
}

/// The change of one item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Effect<'a> {
    /// The database.
    pub db: Db,
    /// The key.
    pub key: &'a [u8],
    /// The change.
    pub edit: Edit<'a>,
}

/// What happens to an item. Deadlines are on the replicated clock; 0 is never.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Edit<'a> {
    /// It is removed.
    Remove,
    /// It gets this deadline. Its value and its cas token stay.
    Deadline(u64),
    /// It gets a new value.
    Put(Put<'a>),
    /// It stays, and its tree is the next [`Base::Held`].
    Hold,
    /// It gets a new tree.
    Splice(Spliced<'a>),
    /// No item changes. The key is a channel, which gets this message.
    Publish(Audience, &'a [u8]),
    /// No item changes. The key is the name of a setting, which gets this value.
    Configure(&'a [u8]),
    /// The databases get other numbers. Locks stay in database 0.
    Swap(Swap<'a>),
}

/// The new content of a large collection, or of a string in chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Spliced<'a> {
    /// Its deadline.
    pub deadline_ms: u64,
    /// Its type.
    pub item_type: ItemType,
    /// The flags of memcached's clients.
    pub flags: u32,
    /// As [`Put::token`].
    pub token: u32,
    /// The tree that the splices change.
    pub base: Base,
    /// Whether no further change of this item follows.
    pub is_last: bool,
    /// The length of its packed entries after the last change.
    pub tree_bytes: usize,
    /// The splices.
    pub splices: Splices<'a>,
}

/// The tree from which a new one is made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Base {
    /// One without entries.
    Empty,
    /// That of the item itself.
    Own,
    /// That of an [`Edit::Hold`] of the same effects. They count from 0.
    Held(usize),
}

/// The new content of an item.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Put<'a> {
    /// Its deadline.
    pub deadline_ms: u64,
    /// Its type.
    pub item_type: ItemType,
    /// The flags of memcached's clients.
    pub flags: u32,
    /// Its cas token is this much more than the last one before the entry.
    pub token: u32,
    /// So many bytes at the front of the old value stay.
    pub front: usize,
    /// So many bytes at its end stay.
    pub back: usize,
    /// The bytes between the two.
    pub middle: &'a [u8],
    /// The changes of later parts of the value.
    pub further: Hunks<'a>,
}

impl<'a> Put<'a> {
    /// Its changes of the value, in their order.
    #[inline]
    pub fn hunks(&self) -> impl Iterator<Item = Hunk<'a>> + use<'a> {
        let Put { front, back, middle, .. } = *self;
        [Hunk { front, back, middle }].into_iter().chain(self.further)
    }

    /// The length of the new value.
    #[inline]
    pub fn value_bytes(&self) -> usize {
        self.hunks().last().map_or(0, |last| last.result_bytes())
    }

    /// The new value.
    pub fn value(&self, old: &[u8]) -> Vec<u8> {
        super::hunks::apply(self.hunks(), old)
    }
}

impl<'a> Effects<'a> {
    /// The changes in their order.
    pub fn iter(&self) -> impl Iterator<Item = Effect<'a>> + use<'a> {
        let mut changes = self.changes;
        std::iter::from_fn(move || Effect::take(&mut changes))
    }

    /// The database and the key of the first change.
    #[inline]
    pub fn first_key(&self) -> Option<(Db, &'a [u8])> {
        let mut rest = self.changes.get(1..)?;
        Some((take_slot(&mut rest)?, take_bytes(&mut rest)?))
    }

    /// Whether the first change is an [`Edit::Splice`].
    #[inline]
    pub fn begins_with_splice(&self) -> bool {
        self.changes.first() == Some(&4)
    }

    /// How they swap databases, if they do.
    #[inline]
    pub fn swap(&self) -> Option<Swap<'a>> {
        let [7, _, 0, rest @ ..] = self.changes else { return None };
        Swap::decode(take_bytes(&mut { rest })?)
    }

    /// Whether they flush or swap databases, and so change items that they do not name.
    #[inline]
    pub fn change_databases(&self) -> bool {
        !self.flushes.is_empty() || self.changes.first() == Some(&7)
    }

    /// The changes, each with the length of its binary form.
    pub fn sized(&self) -> impl Iterator<Item = (Effect<'a>, usize)> + use<'a> {
        let mut changes = self.changes;
        std::iter::from_fn(move || {
            let before = changes.len();
            Some((Effect::take(&mut changes)?, before - changes.len()))
        })
    }

    /// The databases that are emptied.
    #[inline]
    pub fn flushed(&self) -> impl Iterator<Item = Db> + use<'a> {
        self.flushes.databases()
    }

    /// The most bytes of the binary form.
    pub fn encoded_bytes(&self) -> usize {
        FIELDS_BYTES.max(self.flushes.bytes() + OTHER_FIELDS_BYTES)
            + self.reply.len()
            + self.changes.len()
    }

    /// Appends the binary form.
    pub fn encode(&self, out: &mut impl BufMut) {
        put_fields::<{ OTHER_FIELDS_BYTES + Flushes::MOST_BYTES }>(out, |out| {
            out.put_u8(u8::from(self.guard.is_some()));
            self.guard.into_iter().for_each(|guard| out.put_u64_le(guard));
            self.flushes.encode(out);
            put_number(self.reply.len() as u64, out);
        });
        out.put_slice(self.reply);
        out.put_slice(self.changes);
    }

    /// Decodes the binary form. `None` if the bytes are invalid.
    pub fn decode(mut input: &'a [u8]) -> Option<Self> {
        let guard = match take_u8(&mut input)? {
            0 => None,
            1 => Some(u64::from_le_bytes(input.split_off(..8)?.try_into().ok()?)),
            _ => return None,
        };
        let flushes = Flushes::take(&mut input)?;
        let (reply, changes) = (take_bytes(&mut input)?, input);
        while !input.is_empty() {
            Effect::take(&mut input)?;
        }
        Some(Effects { guard, flushes, reply, changes })
    }
}

impl<'a> Effect<'a> {
    /// Appends the binary form.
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
        put_slot(self.db, out);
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
        let db = take_slot(input)?;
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
