//! Protocol-independent replies to commands.
//!
//! The log and the session table, which keeps replies so that a retried write gets the same one,
//! store replies in this format:
//!
//! | first byte | reply | followed by |
//! | --- | --- | --- |
//! | 0, 1, 2 | `OK`, nil, nil array | nothing |
//! | 3, 4 | false, true | nothing |
//! | 5 | integer | a zigzag-encoded varint (the sign is the lowest bit) |
//! | 6, 7, 8, 9, 10 | bulk, status, error, double, text | a varint length and that many bytes |
//! | 11, 12 | array, set | a varint count and that many replies |
//! | 13 | map | a varint count and that many pairs of replies |

use bytes::{Buf, BufMut, Bytes};

use super::packed_reply::{PackedReply, ReplyPart, ReplyParts, from_zigzag};
use crate::limits::MAX_REPLY_DEPTH;
use collections::packing::{put_number, take_number};

/// The result of a command: either its reply or its error reply.
pub type CommandResult = Result<Reply, Reply>;

/// The reply to a command.
#[derive(Clone, Debug)]
pub enum Reply {
    /// A status such as `OK`. Must not contain a line break.
    Status(Bytes),
    /// An error code such as `ERR`, followed by a space and a message. Must not contain a line
    /// break.
    Error(Bytes),
    /// A signed integer.
    Integer(i64),
    /// A binary-safe string.
    Bulk(Bytes),
    /// A missing value.
    Nil,
    /// A missing array, returned when a command's or transaction's conditions were not met.
    NilArray,
    /// A boolean. Only scripts return this.
    Boolean(bool),
    /// A floating-point number, as text.
    Double(Bytes),
    /// Human-readable text, which may span several lines.
    Text(Bytes),
    /// An ordered list of replies.
    Array(Vec<Reply>),
    /// An unordered set of replies.
    Set(Vec<Reply>),
    /// A list of key-value pairs.
    Map(Vec<(Reply, Reply)>),
    /// An array, a set or a map with all its elements encoded in one buffer. It does not match the
    /// patterns `Array`, `Set` or `Map`, so code that inspects the elements of a command's reply
    /// must [unpack](Reply::unpacked) the reply first.
    Packed(Box<PackedReply>),
}

impl Eq for Reply {}

/// A packed reply is equal to its [unpacked](Reply::unpacked) form.
impl PartialEq for Reply {
    fn eq(&self, other: &Reply) -> bool {
        match (self, other) {
            _ if self.head() != other.head() => false,
            (Reply::Packed(packed), other) | (other, Reply::Packed(packed)) => {
                Reply::from_packed(packed) == *other
            }
            (Reply::Array(one), Reply::Array(other)) | (Reply::Set(one), Reply::Set(other)) => {
                one == other
            }
            (Reply::Map(one), Reply::Map(other)) => one == other,
            // A scalar consists only of its head, which was compared above.
            _ => true,
        }
    }
}

/// The error for a transaction whose reply would be too large.
pub const REPLY_TOO_LARGE: Reply =
    Reply::static_error("STORELIMIT the reply is too large, not executed: ask for less at once");

/// The error for a transaction whose effects would exceed the memory limit.
pub const OUT_OF_MEMORY: Reply =
    Reply::static_error("OOM command not allowed when used memory > 'maxmemory'.");

/// The error for a command whose key holds an item of the wrong type.
pub const WRONG_TYPE: Reply =
    Reply::static_error("WRONGTYPE Operation against a key holding the wrong kind of value");

/// See [`Reply::is_limit_error`].
const LIMIT_CODE: &[u8] = b"STORELIMIT ";

/// The minimum encoded size of an aggregate that [`Reply::decode_packed`] leaves packed. Smaller
/// ones are cheaper to decode into separate replies.
const MIN_PACKED_BYTES: usize = 16;

impl Reply {
    /// The reply to most writes.
    pub const OK: Reply = Reply::status("OK");

    /// The [encoding](Reply::encode) of `Reply::OK`.
    pub const ENCODED_OK: &[u8] = &[0];

    /// Creates a [`Reply::Status`] from a static string.
    pub const fn status(word: &'static str) -> Reply {
        Reply::Status(Bytes::from_static(word.as_bytes()))
    }

    /// Creates a [`Reply::Error`] from a static string.
    pub const fn static_error(text: &'static str) -> Reply {
        Reply::Error(Bytes::from_static(text.as_bytes()))
    }

    /// Creates a [`Reply::Error`] from text that may quote client input. Line breaks are replaced
    /// with spaces.
    pub fn error(text: impl Into<Vec<u8>>) -> Reply {
        let mut text = text.into();
        text.iter_mut().filter(|byte| matches!(byte, b'\r' | b'\n')).for_each(|byte| *byte = b' ');
        Reply::Error(text.into())
    }

    /// Creates a [`Reply::Bulk`] by copying `bytes`.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Reply {
        Reply::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// Creates a [`Reply::Integer`] for a count or length, saturating at `i64::MAX`.
    pub fn count(count: impl TryInto<i64>) -> Reply {
        Reply::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    /// Creates a map from named fields.
    pub(crate) fn from_fields<N: AsRef<[u8]>>(
        fields: impl IntoIterator<Item = (N, Reply)>,
    ) -> Reply {
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
    }

    /// Returns whether this is a [`Reply::Error`].
    pub fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }

    /// Returns whether this error reports a limit that Redis does not have. Such an error cancels
    /// the entire transaction, because no program written for Redis expects the command to fail.
    ///
    /// These errors use their own code, `STORELIMIT`, because phpredis does not raise an exception
    /// for `ERR`.
    #[inline]
    pub fn is_limit_error(&self) -> bool {
        matches!(self, Reply::Error(text) if text.starts_with(LIMIT_CODE))
    }

    /// Converts a `STORELIMIT` error to the code `ERR`, which users of the client library expect.
    /// Returns `None` for any other reply.
    pub fn limit_as_plain_error(&self) -> Option<Reply> {
        let Reply::Error(text) = self else { return None };
        Some(Reply::error([b"ERR ", text.strip_prefix(LIMIT_CODE)?].concat()))
    }

    /// Returns the reply's first part: the header of an array, a set or a map, or else the entire
    /// reply.
    #[inline]
    pub fn head(&self) -> ReplyPart<'_> {
        match self {
            Reply::Status(bytes) => ReplyPart::Status(bytes),
            Reply::Error(bytes) => ReplyPart::Error(bytes),
            Reply::Integer(number) => ReplyPart::Integer(*number),
            Reply::Bulk(bytes) => ReplyPart::Bulk(bytes),
            Reply::Nil => ReplyPart::Nil,
            Reply::NilArray => ReplyPart::NilArray,
            Reply::Boolean(is_true) => ReplyPart::Boolean(*is_true),
            Reply::Double(bytes) => ReplyPart::Double(bytes),
            Reply::Text(bytes) => ReplyPart::Text(bytes),
            Reply::Array(parts) => ReplyPart::Array(parts.len()),
            Reply::Set(parts) => ReplyPart::Set(parts.len()),
            Reply::Map(pairs) => ReplyPart::Map(pairs.len()),
            Reply::Packed(packed) => packed.head(),
        }
    }

    /// Builds the reply that starts with `head`, consuming the parts of its elements.
    pub fn from_parts(head: ReplyPart<'_>, rest: &mut ReplyParts<'_>) -> Reply {
        let mut next = || {
            let head = rest.next().expect("a packed reply has all its elements");
            Reply::from_parts(head, rest)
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

    /// Converts a packed aggregate to a tree of separate replies.
    pub fn from_packed(packed: &PackedReply) -> Reply {
        Reply::from_parts(packed.head(), &mut packed.parts())
    }

    /// Returns an equal reply that has no [`Reply::Packed`] at any depth.
    #[must_use]
    pub fn unpacked(self) -> Reply {
        let each = |parts: Vec<Reply>| parts.into_iter().map(Reply::unpacked).collect();
        match self {
            Reply::Packed(packed) => Reply::from_packed(&packed),
            Reply::Array(parts) => Reply::Array(each(parts)),
            Reply::Set(parts) => Reply::Set(each(parts)),
            Reply::Map(pairs) => {
                Reply::Map(pairs.into_iter().map(|it| (it.0.unpacked(), it.1.unpacked())).collect())
            }
            other => other,
        }
    }

    /// Returns an upper bound on the reply's size in any encoding.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.head().bytes()
            + match self {
                Reply::Array(parts) | Reply::Set(parts) => total_bytes(parts.iter()),
                Reply::Map(pairs) => total_bytes(pairs.iter().flat_map(|(name, it)| [name, it])),
                Reply::Packed(packed) => packed.element_bytes(),
                _ => 0,
            }
    }

    /// Appends the encoded reply to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        self.head().encode(out);
        match self {
            Reply::Array(parts) | Reply::Set(parts) => parts.iter().for_each(|it| it.encode(out)),
            Reply::Map(pairs) => {
                for (name, value) in pairs {
                    name.encode(out);
                    value.encode(out);
                }
            }
            Reply::Packed(packed) => out.put_slice(packed.buffer()),
            _ => {}
        }
    }

    /// Like [`Reply::encode`], but calls `put_value` to append bulk strings, so that their bytes
    /// can be shared instead of copied.
    pub fn encode_with<O: BufMut>(&self, out: &mut O, put_value: &mut impl FnMut(&Bytes, &mut O)) {
        match self {
            Reply::Bulk(bytes) => {
                out.put_u8(6);
                put_number(bytes.len() as u64, out);
                put_value(bytes, out);
            }
            Reply::Array(parts) => {
                out.put_u8(11);
                put_number(parts.len() as u64, out);
                parts.iter().for_each(|part| part.encode_with(out, put_value));
            }
            other => other.encode(out),
        }
    }

    /// Decodes a reply. Returns `None` unless `bytes` holds exactly one reply.
    pub fn decode(bytes: &[u8]) -> Option<Reply> {
        Reply::decode_shared(bytes)
    }

    /// Like [`Reply::decode`], but an array, a set or a map may stay [packed](Reply::Packed). Use
    /// this for a reply that is forwarded without being inspected.
    #[inline]
    pub fn decode_packed(bytes: &[u8]) -> Option<Reply> {
        let packed =
            (bytes.len() >= MIN_PACKED_BYTES).then(|| PackedReply::decode(bytes)).flatten();
        packed.map(|it| Reply::Packed(Box::new(it))).or_else(|| Reply::decode(bytes))
    }

    /// Like [`Reply::decode`], but shares values with the buffer instead of copying them, if the
    /// buffer supports that. Only values may span a boundary between the buffer's chunks.
    pub fn decode_shared(mut bytes: impl Buf) -> Option<Reply> {
        decode_reply(&mut bytes, 0).filter(|_| !bytes.has_remaining())
    }
}

#[inline(never)]
fn total_bytes<'a>(parts: impl Iterator<Item = &'a Reply>) -> usize {
    parts.map(Reply::bytes).sum()
}

/// Decodes a varint, which must lie within the buffer's current chunk.
fn decode_varint(input: &mut impl Buf) -> Option<u64> {
    let mut rest = input.chunk();
    let number = take_number(&mut rest)?;
    input.advance(input.chunk().len() - rest.len());
    Some(number)
}

/// Decodes one reply that is nested in `depth` aggregates. Returns `None` if the input is malformed
/// or nested too deeply.
fn decode_reply<B: Buf>(input: &mut B, depth: usize) -> Option<Reply> {
    let bytes = |input: &mut B| {
        let length = usize::try_from(decode_varint(input)?).ok()?;
        (length <= input.remaining()).then(|| input.copy_to_bytes(length))
    };
    // A transaction wraps the replies of its commands in up to three additional arrays.
    let part =
        |input: &mut B| (depth < MAX_REPLY_DEPTH + 3).then(|| decode_reply(input, depth + 1))?;
    let parts = |input: &mut B| -> Option<Vec<Reply>> {
        (0..decode_varint(input)?).map(|_| part(input)).collect()
    };
    Some(match input.try_get_u8().ok()? {
        0 => Reply::OK,
        1 => Reply::Nil,
        2 => Reply::NilArray,
        code @ (3 | 4) => Reply::Boolean(code == 4),
        5 => Reply::Integer(from_zigzag(decode_varint(input)?)),
        6 => Reply::Bulk(bytes(input)?),
        7 => Reply::Status(bytes(input)?),
        8 => Reply::Error(bytes(input)?),
        9 => Reply::Double(bytes(input)?),
        10 => Reply::Text(bytes(input)?),
        11 => parts(input).map(Reply::Array)?,
        12 => parts(input).map(Reply::Set)?,
        13 => {
            let pairs = (0..decode_varint(input)?).map(|_| Some((part(input)?, part(input)?)));
            Reply::Map(pairs.collect::<Option<_>>()?)
        }
        _ => return None,
    })
}
