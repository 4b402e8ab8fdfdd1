//! The body of a transaction, which holds its conditions and commands in a single buffer.
//!
//! ```text
//! body     shape:u8 db:u8 conditions:bytes otherwise:bytes command*
//! command  count:number name:bytes argument:bytes*
//! ```
//!
//! The trailing commands run if all conditions are met, and those in `otherwise` run if not. A
//! command's `count` is the number of its arguments plus one for its name.
//!
//! A `number` is stored with 7 bits per byte, least significant first, and the top bit is set if
//! another byte follows. `bytes` is a `number` followed by that many bytes. Since format 5, the top
//! two bits of the shape indicate what is [`Tracked`].
//!
//! # In memcached's protocol
//!
//! The data block of `txn` is a body with shape 2. If a command fails, its error is the reply and
//! nothing changes. Otherwise the reply is a two-element array: 1 or 0 for whether the conditions
//! were met, and an array of the commands' replies. `commands/draft/reply.rs` defines the encoding,
//! in which an integer n is written as 2n, or as -2n - 1 if it is negative.
//!
//! The limits are the same as for `MULTI`. A larger transaction fails with `SERVER_ERROR object too
//! large for cache`, and a malformed one with `CLIENT_ERROR bad command line format`. With a write
//! ID, even a read-only transaction goes through the log, so that a retry gets the same reply.

use bytes::{BufMut, Bytes, BytesMut};
use collections::packing::{put_bytes, put_number, take_bytes, take_length, take_number, take_u8};
use collections::types::FieldDeadlines;

use crate::commands::draft::Source;
use crate::item::ItemType;
use crate::settings::ClusterSettings;
use crate::shards::{INDEX_MASK, Layout, slot_in};

/// How the replies of the commands are combined into the reply of the transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyShape {
    /// The transaction has a single command, and returns that command's reply.
    Single,
    /// As for `EXEC`, the reply is an array of the commands' replies, or
    /// [`NilArray`](super::Reply::NilArray) if a condition is not met. A failing command does not
    /// undo the others, unless it hits a [limit](super::Reply::is_limit_error).
    Exec,
    /// The reply is a two-element array: 1 or 0 for whether the conditions were met, and an array
    /// of the commands' replies. If a command fails, its error is the reply and the transaction has
    /// no effect.
    Branch,
}

/// Which keys a transaction's [footprint](super::Footprint) reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tracked {
    /// The transaction has no footprint.
    Nothing = 0,
    /// The footprint reports the changed keys.
    Changes = 0x40,
    /// The footprint reports both the changed keys and the keys that were read.
    Reads = 0x80,
}

/// The bits of a body's first byte that hold the `ReplyShape`. The remaining bits hold `Tracked`.
pub(super) const SHAPE_BITS: u8 = 0x3f;

/// An iterator over the name and arguments of one command.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    count: usize,
    packed: &'a [u8],
}

impl<'a> Iterator for Args<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.count = self.count.checked_sub(1)?;
        take_bytes(&mut self.packed)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.count, Some(self.count))
    }
}

impl ExactSizeIterator for Args<'_> {}

/// An iterator over encoded commands.
#[derive(Clone, Copy, Debug)]
pub struct Commands<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Commands<'a> {
    type Item = Args<'a>;

    #[inline]
    fn next(&mut self) -> Option<Args<'a>> {
        let mut rest = self.0;
        let count = take_length(&mut rest).filter(|count| *count > 0)?;
        let packed = rest;
        for _ in 0..count {
            take_bytes(&mut rest)?;
        }
        self.0 = rest;
        Some(Args { count, packed })
    }
}

/// A parsed view of a transaction's body.
#[derive(Clone, Copy, Debug)]
pub struct Parts<'a> {
    /// The form of the reply.
    pub shape: ReplyShape,
    /// The initially selected database.
    pub db: u8,
    conditions: &'a [u8],
    /// The commands to run if all conditions are met.
    pub then: Commands<'a>,
    /// The commands to run if any condition is not met.
    pub otherwise: Commands<'a>,
}

impl<'a> Parts<'a> {
    #[inline]
    pub(super) fn parse(mut body: &'a [u8]) -> Option<Self> {
        let shapes = [ReplyShape::Single, ReplyShape::Exec, ReplyShape::Branch];
        let shape = *shapes.get(usize::from(take_u8(&mut body)? & SHAPE_BITS))?;
        let db = take_u8(&mut body)?;
        let conditions = take_bytes(&mut body)?;
        let otherwise = take_bytes(&mut body)?;
        Some(Parts { shape, db, conditions, then: Commands(body), otherwise: Commands(otherwise) })
    }

    /// Returns an iterator over the conditions.
    pub fn conditions(&self) -> impl Iterator<Item = Condition<'a>> + use<'a> {
        let mut packed = self.conditions;
        std::iter::from_fn(move || Condition::decode(&mut packed))
    }

    /// Returns an iterator over the commands of both branches.
    pub fn commands(&self) -> impl Iterator<Item = Args<'a>> + use<'a> {
        self.then.chain(self.otherwise)
    }

    /// Calls `visit` for every command, and returns the number of conditions. Returns `None` if a
    /// condition or command is malformed.
    #[inline]
    pub(super) fn check(mut self, mut visit: impl FnMut(Args<'a>)) -> Option<usize> {
        // The numbers of conditions, `then` commands and `otherwise` commands.
        let mut counts = [0; 3];
        while !self.conditions.is_empty() {
            Condition::decode(&mut self.conditions)?;
            counts[0] += 1;
        }
        for (count, mut commands) in counts[1..].iter_mut().zip([self.then, self.otherwise]) {
            while !commands.0.is_empty() {
                visit(commands.next()?);
                *count += 1;
            }
        }

        // A `Single` transaction must have exactly one command and nothing else.
        (self.shape != ReplyShape::Single || counts == [0, 1, 0]).then_some(counts[0])
    }
}

/// The initial capacity for the commands of a [`Builder`], which is enough for most transactions.
const FIRST_CAPACITY: usize = 256;

/// Collects the conditions and commands of a transaction.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Builder {
    conditions: Vec<u8>,
    then: Vec<u8>,
    otherwise: Vec<u8>,
}

impl Builder {
    /// Adds a condition.
    pub fn when(&mut self, condition: Condition<'_>) {
        condition.encode(&mut self.conditions);
    }

    /// Adds a command to run if all conditions are met.
    pub fn then(&mut self, words: &[impl AsRef<[u8]>]) {
        if self.then.is_empty() {
            self.then.reserve(FIRST_CAPACITY);
        }
        put_command(words.iter().map(AsRef::as_ref), &mut self.then);
    }

    /// Adds a command to run if any condition is not met.
    pub fn otherwise(&mut self, words: &[impl AsRef<[u8]>]) {
        put_command(words.iter().map(AsRef::as_ref), &mut self.otherwise);
    }

    /// Returns the encoded size in bytes of everything added so far.
    pub fn bytes(&self) -> usize {
        self.conditions.len() + self.then.len() + self.otherwise.len()
    }

    /// Builds the body, with database `db` initially selected.
    pub fn body(&self, shape: ReplyShape, db: u8) -> Bytes {
        let mut body = Vec::with_capacity(16 + self.bytes());
        body.put_slice(&[shape as u8, db]);
        put_bytes(&self.conditions, &mut body);
        put_bytes(&self.otherwise, &mut body);
        body.put_slice(&self.then);
        body.into()
    }
}

/// Returns the first argument if the body is a single command in database 0.
#[inline]
pub(super) fn first_argument(body: &[u8]) -> Option<&[u8]> {
    // Match a single command in database 0 with no conditions and no `otherwise` branch, then skip
    // its count and name.
    let mut words = body.strip_prefix(&[ReplyShape::Single as u8, 0, 0, 0])?;
    take_length(&mut words)?;
    take_bytes(&mut words)?;
    take_bytes(&mut words)
}

/// See [`Transaction::key_of_get`](super::Transaction::key_of_get).
#[inline]
pub(super) fn key_of_get(body: &[u8]) -> Option<&[u8]> {
    // Match the same header as `first_argument`, followed by a count of 2 and a 3-byte name.
    let words = body.strip_prefix(&[ReplyShape::Single as u8, 0, 0, 0, 2, 3])?;
    let (name, mut rest) = words.split_first_chunk()?;
    take_bytes(&mut rest).filter(|_| matches!(name, b"GET" | b"get"))
}

/// Appends the body of a transaction that consists of a single command.
#[inline]
pub fn put_single<'a>(db: u8, words: impl ExactSizeIterator<Item = &'a [u8]>, out: &mut BytesMut) {
    // Use a fast path for short lengths, because `BufMut` would call `memcpy` for each byte.
    let put_length = |length: usize, out: &mut BytesMut| match length {
        ..0x80 => out.extend_from_slice(&[length as u8]),
        _ => put_number(length as u64, out),
    };
    out.extend_from_slice(&[ReplyShape::Single as u8, db, 0, 0]);
    put_length(words.len(), out);
    for word in words {
        put_length(word.len(), out);
        out.extend_from_slice(word);
    }
}

#[inline]
fn put_command<'a>(words: impl ExactSizeIterator<Item = &'a [u8]>, out: &mut impl BufMut) {
    put_number(words.len() as u64, out);
    words.for_each(|word| put_bytes(word, out));
}

// The conditions of a transaction.
//
// ```text
// condition  db:u8 key:bytes test
// test       0:u8                  the key exists
//            1:u8                  the key is missing
//            2:u8 token:number     the item has this CAS token
//            3:u8 value:bytes      the item has this value
//            4:u8 revision:number  the key was missing at this revision and is unchanged
//            5:u8 revision:number  the key existed at this revision and is unchanged
// ```

/// A condition on one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Condition<'a> {
    /// The database of the key.
    pub db: u8,
    /// The key to test.
    pub key: &'a [u8],
    /// The test that the key must pass.
    pub test: Predicate<'a>,
}

/// The test that a condition applies to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Predicate<'a> {
    /// The key exists.
    Exists,
    /// The key does not exist.
    Missing,
    /// The item has this CAS token.
    Token(u64),
    /// The item is a string with this value.
    Value(&'a [u8]),
    /// The key has not been written, expired or flushed since `WATCH`.
    Unchanged {
        /// The revision that `WATCH` observed, [tagged](Layout::index_tag) with its shard.
        since: u64,
        /// Whether the key existed at that revision.
        existed: bool,
    },
}

impl<'a> Condition<'a> {
    /// Returns whether the condition is met in `source`.
    pub fn holds(&self, source: &dyn Source) -> bool {
        let layout = source.settings().and_then(ClusterSettings::shard_layout);
        match (self.test, source.get(self.db.into(), self.key)) {
            // Another shard has answered the `WATCH`, so the key has moved since.
            (Predicate::Unchanged { since, .. }, _)
                if since & !INDEX_MASK != layout.map_or(0, Layout::index_tag) =>
            {
                false
            }
            (Predicate::Exists, Some(_)) | (Predicate::Missing, None) => true,
            (Predicate::Token(token), Some(item)) => item.cas == token,
            (Predicate::Value(value), Some(item)) => {
                item.item_type == ItemType::String && item.string().equals(value)
            }
            (Predicate::Unchanged { since, existed }, Some(item)) => {
                // A field may have expired in the meantime even though no log entry has removed it
                // yet.
                let first_ms = item.field_deadlines().and_then(FieldDeadlines::first_ms);
                existed
                    && item.revision <= since & INDEX_MASK
                    && first_ms.is_none_or(|at| at > source.passed_ms())
            }
            (Predicate::Unchanged { since, existed }, None) => {
                let (db, since) = (self.db.into(), since & INDEX_MASK);
                !existed
                    && !source.was_stored_after(db, self.key, since)
                    && layout
                        .is_none_or(|it| !it.moves.acquired.is_after(slot_in(db, self.key), since))
            }
            (Predicate::Missing, Some(_))
            | (Predicate::Exists | Predicate::Token(_) | Predicate::Value(_), None) => false,
        }
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(self.db);
        put_bytes(self.key, out);
        match self.test {
            Predicate::Exists => out.put_u8(0),
            Predicate::Missing => out.put_u8(1),
            Predicate::Token(token) => {
                out.put_u8(2);
                put_number(token, out);
            }
            Predicate::Value(value) => {
                out.put_u8(3);
                put_bytes(value, out);
            }
            Predicate::Unchanged { since, existed } => {
                out.put_u8(4 + u8::from(existed));
                put_number(since, out);
            }
        }
    }

    pub(super) fn decode(input: &mut &'a [u8]) -> Option<Self> {
        let db = take_u8(input)?;
        let key = take_bytes(input)?;
        let test = match take_u8(input)? {
            0 => Predicate::Exists,
            1 => Predicate::Missing,
            2 => Predicate::Token(take_number(input)?),
            3 => Predicate::Value(take_bytes(input)?),
            code @ (4 | 5) => {
                Predicate::Unchanged { since: take_number(input)?, existed: code == 5 }
            }
            _ => return None,
        };
        Some(Condition { db, key, test })
    }
}
