//! Arrays, sets and maps whose elements are written straight into one buffer.
//!
//! A reply with a hundred elements would otherwise need a hundred allocations. The buffer uses the
//! binary format in `reply.rs`, which does not depend on the client's protocol. The log stores it
//! unchanged, and the protocols and scripts read it as a flat sequence of [`ReplyPart`]s.

use bytes::{BufMut, Bytes};
use collections::packing::{put_bytes, put_number, take_bytes, take_length, take_number, take_u8};

use super::reply::Reply;
use crate::limits::MAX_REPLY_DEPTH;

/// The maximum number of bytes that a protocol adds to each part of a reply.
const PART_OVERHEAD_BYTES: usize = 24;

/// The initial capacity of a [`ReplyBuilder`], which is enough for most replies.
const FIRST_CAPACITY: usize = 512;

/// A reply without its elements. An aggregate is followed by the parts of its elements, in order.
/// The variants mean the same as those of [`Reply`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyPart<'a> {
    /// A status such as `OK`.
    Status(&'a [u8]),
    /// An error code and a message.
    Error(&'a [u8]),
    /// A signed integer.
    Integer(i64),
    /// A binary-safe string.
    Bulk(&'a [u8]),
    /// A missing value.
    Nil,
    /// A missing array.
    NilArray,
    /// A boolean from a script.
    Boolean(bool),
    /// A floating-point number, as text.
    Double(&'a [u8]),
    /// Human-readable text.
    Text(&'a [u8]),
    /// The start of an array with this many elements.
    Array(usize),
    /// The start of a set with this many elements.
    Set(usize),
    /// The start of a map with this many pairs.
    Map(usize),
}

impl<'a> ReplyPart<'a> {
    /// Returns the number of replies that belong to this part. A pair of a map counts as two.
    #[inline]
    pub fn elements(self) -> usize {
        match self {
            ReplyPart::Array(len) | ReplyPart::Set(len) => len,
            ReplyPart::Map(pairs) => pairs.saturating_mul(2),
            _ => 0,
        }
    }

    /// Returns an upper bound on the part's size in any encoding.
    #[inline]
    pub fn bytes(self) -> usize {
        PART_OVERHEAD_BYTES
            + match self {
                ReplyPart::Status(bytes)
                | ReplyPart::Error(bytes)
                | ReplyPart::Bulk(bytes)
                | ReplyPart::Double(bytes)
                | ReplyPart::Text(bytes) => bytes.len(),
                _ => 0,
            }
    }

    #[inline(always)]
    pub(super) fn encode(self, out: &mut impl BufMut) {
        let (code, bytes) = match self {
            ReplyPart::Status(b"OK") => return out.put_slice(Reply::ENCODED_OK),
            ReplyPart::Nil => return out.put_u8(1),
            ReplyPart::NilArray => return out.put_u8(2),
            ReplyPart::Boolean(is_true) => return out.put_u8(3 + u8::from(is_true)),
            ReplyPart::Integer(number) => {
                return put_coded(5, (number << 1 ^ number >> 63).cast_unsigned(), out);
            }
            ReplyPart::Bulk(bytes) => (6, bytes),
            ReplyPart::Status(bytes) => (7, bytes),
            ReplyPart::Error(bytes) => (8, bytes),
            ReplyPart::Double(bytes) => (9, bytes),
            ReplyPart::Text(bytes) => (10, bytes),
            ReplyPart::Array(len) => return put_coded(11, len as u64, out),
            ReplyPart::Set(len) => return put_coded(12, len as u64, out),
            ReplyPart::Map(pairs) => return put_coded(13, pairs as u64, out),
        };
        out.put_u8(code);
        put_bytes(bytes, out);
    }

    #[inline(always)]
    fn decode(input: &mut &'a [u8]) -> Option<Self> {
        let code = take_u8(input)?;
        if code == 6 {
            return take_bytes(input).map(ReplyPart::Bulk);
        }
        Some(match code {
            0 => ReplyPart::Status(b"OK"),
            1 => ReplyPart::Nil,
            2 => ReplyPart::NilArray,
            3 | 4 => ReplyPart::Boolean(code == 4),
            5 => ReplyPart::Integer(from_zigzag(take_number(input)?)),
            7 => ReplyPart::Status(take_bytes(input)?),
            8 => ReplyPart::Error(take_bytes(input)?),
            9 => ReplyPart::Double(take_bytes(input)?),
            10 => ReplyPart::Text(take_bytes(input)?),
            11 => ReplyPart::Array(take_length(input)?),
            12 => ReplyPart::Set(take_length(input)?),
            13 => ReplyPart::Map(take_length(input)?),
            _ => return None,
        })
    }
}

#[inline]
fn put_coded(code: u8, number: u64, out: &mut impl BufMut) {
    out.put_u8(code);
    put_number(number, out);
}

pub(super) fn from_zigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

/// An iterator over encoded parts.
#[derive(Clone, Debug)]
pub struct ReplyParts<'a>(&'a [u8]);

impl ReplyParts<'_> {
    /// Builds the reply that starts with `head`, consuming the parts of its elements.
    pub fn take_reply(&mut self, head: ReplyPart<'_>) -> Reply {
        let mut next = || {
            let head = self.next().expect("a packed reply has all its elements");
            self.take_reply(head)
        };
        match head {
            ReplyPart::Status(bytes) => Reply::Status(Bytes::copy_from_slice(bytes)),
            ReplyPart::Error(bytes) => Reply::Error(Bytes::copy_from_slice(bytes)),
            ReplyPart::Integer(number) => Reply::Integer(number),
            ReplyPart::Bulk(bytes) => Reply::bulk(bytes),
            ReplyPart::Nil => Reply::Nil,
            ReplyPart::NilArray => Reply::NilArray,
            ReplyPart::Boolean(is_true) => Reply::Boolean(is_true),
            ReplyPart::Double(bytes) => Reply::Double(Bytes::copy_from_slice(bytes)),
            ReplyPart::Text(bytes) => Reply::Text(Bytes::copy_from_slice(bytes)),
            ReplyPart::Array(len) => Reply::Array((0..len).map(|_| next()).collect()),
            ReplyPart::Set(len) => Reply::Set((0..len).map(|_| next()).collect()),
            ReplyPart::Map(pairs) => Reply::Map((0..pairs).map(|_| (next(), next())).collect()),
        }
    }
}

impl<'a> Iterator for ReplyParts<'a> {
    type Item = ReplyPart<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<ReplyPart<'a>> {
        ReplyPart::decode(&mut self.0)
    }
}

/// An array, a set or a map whose elements are encoded in one buffer.
#[derive(Clone, Debug)]
pub struct PackedReply {
    head: ReplyPart<'static>,
    elements: Bytes,
    /// The sum of [`ReplyPart::bytes`] over the elements.
    element_bytes: usize,
}

impl PackedReply {
    /// Copies an encoded aggregate. Returns `None` unless `encoded` holds exactly one aggregate.
    pub(super) fn decode(mut encoded: &[u8]) -> Option<PackedReply> {
        let head = match ReplyPart::decode(&mut encoded)? {
            ReplyPart::Array(len) => ReplyPart::Array(len),
            ReplyPart::Set(len) => ReplyPart::Set(len),
            ReplyPart::Map(pairs) => ReplyPart::Map(pairs),
            _ => return None,
        };
        let mut rest = encoded;
        let element_bytes = measure(&mut rest, head.elements(), 1).filter(|_| rest.is_empty())?;
        Some(PackedReply { head, elements: Bytes::copy_from_slice(encoded), element_bytes })
    }

    /// Returns the kind of aggregate and its length.
    pub fn head(&self) -> ReplyPart<'static> {
        self.head
    }

    /// Iterates over the parts of all elements, including nested ones.
    pub fn parts(&self) -> ReplyParts<'_> {
        ReplyParts(&self.elements)
    }

    /// Returns the buffer that the [parts](PackedReply::parts) borrow from.
    pub fn buffer(&self) -> &Bytes {
        &self.elements
    }

    pub(super) fn element_bytes(&self) -> usize {
        self.element_bytes
    }

    /// Converts the aggregate to a tree of separate replies.
    pub fn unpack(&self) -> Reply {
        self.parts().take_reply(self.head)
    }
}

/// Consumes `count` replies that are nested in `depth` aggregates, and returns the sum of their
/// [sizes](ReplyPart::bytes). Returns `None` if they are malformed or nested too deeply.
fn measure(input: &mut &[u8], count: usize, depth: usize) -> Option<usize> {
    // A transaction wraps the replies of its commands in up to three additional arrays.
    if depth > MAX_REPLY_DEPTH + 3 {
        return None;
    }
    (0..count).try_fold(0, |bytes, _| {
        let part = ReplyPart::decode(input)?;
        let nested = match part.elements() {
            0 => 0,
            count => measure(input, count, depth + 1)?,
        };
        Some(bytes + part.bytes() + nested)
    })
}

/// Collects the elements of a [`PackedReply`]. Commands add them with
/// [`Draft::append`](super::Draft::append), which charges their budget.
#[derive(Default, Debug)]
pub struct ReplyBuilder {
    encoded: Vec<u8>,
    /// The number of elements, not counting those of nested aggregates.
    len: usize,
    /// The number of replies that the nested aggregates still lack.
    missing: usize,
    bytes: usize,
}

impl ReplyBuilder {
    /// Appends a part. The start of a nested aggregate must be followed by all of its elements.
    #[inline(always)]
    pub fn push(&mut self, part: ReplyPart<'_>) {
        if self.encoded.capacity() == 0 {
            self.encoded = Vec::with_capacity(FIRST_CAPACITY);
        }
        match self.missing {
            0 => self.len += 1,
            _ => self.missing -= 1,
        }
        self.missing += part.elements();
        self.bytes += part.bytes();
        match part {
            // This is the usual case, and `BufMut` would check the capacity several times.
            ReplyPart::Bulk(bytes) if bytes.len() < 0x80 => {
                self.encoded.extend_from_slice(&[6, bytes.len() as u8]);
                self.encoded.extend_from_slice(bytes);
            }
            _ => part.encode(&mut self.encoded),
        }
    }

    /// Returns the number of elements, not counting those of nested aggregates.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether no element has been added.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns an upper bound on the size of the elements in any encoding.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns an array of the elements.
    pub fn into_array(self) -> Reply {
        self.finish(ReplyPart::Array)
    }

    /// Returns a set of the elements.
    pub fn into_set(self) -> Reply {
        self.finish(ReplyPart::Set)
    }

    /// Returns a map whose names and values are the elements, in alternation.
    pub fn into_map(self) -> Reply {
        self.finish(|len| ReplyPart::Map(len / 2))
    }

    fn finish(self, head: fn(usize) -> ReplyPart<'static>) -> Reply {
        let head = head(self.len);
        assert!(self.missing == 0 && head.elements() == self.len, "a reply lacks elements");
        if self.is_empty() {
            return ReplyParts(&[]).take_reply(head);
        }
        let elements = self.encoded.into();
        Reply::Packed(Box::new(PackedReply { head, elements, element_bytes: self.bytes }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn any_reply() -> impl Strategy<Value = Reply> {
        let text = || vec(any::<u8>(), 0..200).prop_map(Bytes::from);
        let scalar = prop_oneof![
            prop_oneof![Just(Reply::OK), Just(Reply::Nil), Just(Reply::NilArray)],
            any::<bool>().prop_map(Reply::Boolean),
            any::<i64>().prop_map(Reply::Integer),
            text().prop_map(Reply::Bulk),
            text().prop_map(Reply::Status),
            text().prop_map(Reply::Error),
            text().prop_map(Reply::Double),
            text().prop_map(Reply::Text),
        ];
        scalar.prop_recursive(3, 20, 4, |inner| {
            prop_oneof![
                vec(inner.clone(), 0..4).prop_map(Reply::Array),
                vec(inner.clone(), 0..4).prop_map(Reply::Set),
                vec((inner.clone(), inner), 0..3).prop_map(Reply::Map),
            ]
        })
    }

    fn encoded(reply: &Reply) -> Vec<u8> {
        let mut out = Vec::new();
        reply.encode(&mut out);
        out
    }

    proptest! {
        #[test]
        fn packed_reply_matches_the_tree_of_its_elements(elements in vec(any_reply(), 0..5)) {
            let mut builder = ReplyBuilder::default();
            for element in &elements {
                ReplyParts(&encoded(element)).for_each(|part| builder.push(part));
            }
            let tree = Reply::Array(elements);
            let bytes = encoded(&tree);
            let decoded = Reply::Packed(Box::new(PackedReply::decode(&bytes).unwrap()));
            for packed in [builder.into_array(), decoded] {
                prop_assert_eq!((packed.bytes(), &encoded(&packed)), (tree.bytes(), &bytes));
                prop_assert_eq!(&packed, &tree);
                prop_assert_ne!(&packed, &Reply::Array(vec![tree.clone()]));
            }
            prop_assert!(PackedReply::decode(&bytes[..bytes.len() - 1]).is_none());
            prop_assert!(PackedReply::decode(&[&bytes[..], &[1]].concat()).is_none());
        }
    }

    #[test]
    fn both_decoders_accept_the_same_depth() {
        for depth in MAX_REPLY_DEPTH..MAX_REPLY_DEPTH + 6 {
            let bytes = [[11, 1].repeat(depth), vec![1]].concat();
            assert_eq!(PackedReply::decode(&bytes).is_some(), Reply::decode(&bytes).is_some());
        }
    }
}
