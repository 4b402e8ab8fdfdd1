//! Arrays, sets and maps whose elements are written straight into one buffer.
//!
//! As a tree of [`Reply`](super::Reply) values, a reply with a hundred elements needs a hundred
//! allocations. The buffer instead uses the binary format described in `reply.rs`, which does not
//! depend on the client's protocol. The log stores the buffer unchanged. Protocol encoders and
//! scripts read it as a flat sequence of [`ReplyPart`]s.

use bytes::{BufMut, Bytes};
use collections::packing::{put_bytes, put_number, take_bytes, take_length, take_number, take_u8};

use crate::limits::MAX_REPLY_DEPTH;

/// The maximum number of bytes that a protocol adds to each part of a reply.
const PART_OVERHEAD_BYTES: usize = 24;

/// A scalar reply, or the header of an *aggregate* (an array, a set or a map). In a sequence of
/// parts, a header is followed by the parts of its elements, in order. The variants have the same
/// meanings as those of [`Reply`](super::Reply).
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
    /// Returns the number of elements that follow this header, or 0 for a scalar. Each pair of a
    /// map counts as two elements.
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
            ReplyPart::Status(b"OK") => return out.put_u8(0),
            ReplyPart::Nil => return out.put_u8(1),
            ReplyPart::NilArray => return out.put_u8(2),
            ReplyPart::Boolean(is_true) => return out.put_u8(3 + u8::from(is_true)),
            ReplyPart::Integer(number) => {
                // Zigzag encoding moves the sign to the lowest bit, so small negatives stay short.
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
        // A fast path for bulk strings.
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
pub struct ReplyParts<'a>(pub(super) &'a [u8]);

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
    /// Wraps the encoded `elements` that follow `head`.
    pub(super) fn new(head: ReplyPart<'static>, elements: Bytes, element_bytes: usize) -> Self {
        PackedReply { head, elements, element_bytes }
    }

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
