//! What a blocking pop has taken, as the cluster keeps it until its node acknowledges the delivery.
//!
//! All of these are the fields of one hash in [`CHANNELS_DB`](crate::operation::CHANNELS_DB):
//!
//! ```text
//! field  the delivery tag:u64, big-endian
//! value  revision:number popped_ms:number expires_ms:number db:u8 origin:u8 key:bytes part:bytes*
//! ```
//!
//! The parts are the elements in the order of the reply, each member of a sorted set with its score.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};
use collections::types::Hash;

use crate::commands::arguments::{integer, is};
use crate::operation::ItemType;

/// The key of that hash.
pub static UNACKED: Bytes = Bytes::from_static(b"unacked");

/// A pop is in doubt once its node has said nothing about it for this long.
pub const IN_DOUBT_AFTER: Duration = Duration::from_secs(10);

/// Where a pop takes its elements.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The head of a list.
    Left,
    /// The tail of a list.
    Right,
    /// Either end of a sorted set.
    SortedSet,
}

impl Origin {
    /// By their codes.
    const ALL: [Origin; 3] = [Origin::Left, Origin::Right, Origin::SortedSet];

    /// That of a blocking command whose reply has the only copy of its elements. `None` for all
    /// other commands: `BLMOVE` and `XREADGROUP` leave theirs in the store.
    pub fn of(words: &[Bytes]) -> Option<Origin> {
        let name = words.first()?;
        if is(name, "blmpop") {
            let keys = usize::try_from(integer(words.get(2)?)?).ok()?;
            let is_left = is(words.get(keys.checked_add(3)?)?, "left");
            return Some(if is_left { Origin::Left } else { Origin::Right });
        }
        let others = [
            ("blpop", Origin::Left),
            ("brpop", Origin::Right),
            ("bzpopmin", Origin::SortedSet),
            ("bzpopmax", Origin::SortedSet),
            ("bzmpop", Origin::SortedSet),
        ];
        others.into_iter().find(|(other, _)| is(name, other)).map(|(_, origin)| origin)
    }

    /// The type of the key.
    pub fn item_type(self) -> ItemType {
        if self == Origin::SortedSet { ItemType::SortedSet } else { ItemType::List }
    }
}

/// See the top of this file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnackedPop<'a> {
    /// Its delivery tag.
    pub tag: u64,
    /// The index of the entry before it.
    pub revision: u64,
    /// When it ran, in Unix milliseconds.
    pub popped_ms: u64,
    /// When its key would have expired; 0 for never.
    pub(super) expires_ms: u64,
    /// The database of its key.
    pub db: u8,
    /// Where it took the elements.
    pub origin: Origin,
    /// Its key.
    pub key: &'a [u8],
    /// Each part with its length.
    pub(super) packed: &'a [u8],
}

impl<'a> UnackedPop<'a> {
    /// All pops in the hash, in no order.
    pub fn all(unacked: &'a Hash) -> impl Iterator<Item = UnackedPop<'a>> {
        let decode = |(field, value): (&[u8], _)| {
            UnackedPop::decode(u64::from_be_bytes(field.try_into().ok()?), value)
        };
        unacked.fields().filter_map(decode)
    }

    /// Its elements. Each member of a sorted set is followed by its score.
    pub fn parts(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut packed = self.packed;
        std::iter::from_fn(move || take_bytes(&mut packed))
    }

    /// About the memory that it takes.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.packed.len()
    }

    /// Whether it is in doubt at this Unix time.
    pub fn is_in_doubt(&self, now_ms: u64) -> bool {
        Duration::from_millis(now_ms.saturating_sub(self.popped_ms)) >= IN_DOUBT_AFTER
    }

    pub(super) fn decode(tag: u64, mut value: &'a [u8]) -> Option<Self> {
        let input = &mut value;
        Some(UnackedPop {
            tag,
            revision: take_number(input)?,
            popped_ms: take_number(input)?,
            expires_ms: take_number(input)?,
            db: take_u8(input)?,
            origin: *Origin::ALL.get(usize::from(take_u8(input)?))?,
            key: take_bytes(input)?,
            packed: value,
        })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(32 + self.bytes());
        for number in [self.revision, self.popped_ms, self.expires_ms] {
            put_number(number, &mut value);
        }
        value.put_slice(&[self.db, self.origin as u8]);
        put_bytes(self.key, &mut value);
        value.put_slice(self.packed);
        value
    }
}
