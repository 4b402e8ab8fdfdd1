//! The binary encoding of a forwarded batch of requests.
//!
//! The follower or load balancer that received the requests has already parsed them, so the leader
//! receives their fields rather than their text:
//!
//! ```text
//! batch    = [0xffffffff:u32 layout_version:u64] count:u32 request*
//! request  = kind:u8 fields        (the highest bit of `kind` means noreply or silent)
//! value    = length:u32 bytes
//! ```
//!
//! Only a batch for a shard has a [layout version](model::shards::Layout::version), and only since
//! format 9.
//!
//! The fields depend on the kind of request. A field without a type is a `value`, and a field in
//! brackets is optional:
//!
//! ```text
//! request      fields
//! get          packed_keys
//! write        operation        (the same bytes that enter the log)
//! meta write   flags operation
//! mg, me       key flags
//! listing      count:u32 prefix after_key [flags]      (only `ml` has flags)
//! stats        argument
//! answered     close:u8 reply
//! replied      reply
//! transaction  origin:u8 form:u8 bits:u8 max_value_bytes:u32 [delivery_tag:u64] key_prefix
//!              [acl_rules] body
//! poll         encoded_poll
//! ```
//!
//! Other requests have no fields. Integers are little-endian. Decoded keys and values are slices of
//! the frame. All lengths are checked against the frame, but the caller must enforce the size limit
//! for values.
//!
//! # Transactions
//!
//! The *origin* is the newest version supported by the node that received the transaction from its
//! client. The low bits of `form` select the [`ReplyEncoding`]. The other flags are:
//!
//! | Byte | Bit | Meaning if set |
//! | --- | --- | --- |
//! | `form` | 5 | The transaction is monitored. |
//! | `form` | 6 | The user's ACL rules are present. |
//! | `form` | 7 | Reads do not affect eviction ([`Transaction::peeks`]). |
//! | `bits` | 0 | The transaction's scope is read-only. |
//! | `bits` | 1 | The transaction gets a log entry. |
//! | `bits` | 2 | The transaction needs long work, and is not validated again. |
//! | `bits` | 3 | Always set together with bit 2. Only release 1.1.0 reads it. |
//! | `bits` | 4-6 | With bit 2, its [`Requirements`]: `interpreter`, `any_key`, `standalone`. |
//! | `bits` | 7 | A delivery tag is present. |

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use model::commands::acl::Rules;
use model::limits::{MAX_BATCH_REQUESTS, MIN_SHARED_VALUE_BYTES, SizeLimits};
use model::operation::{Operation, OperationError, check_packed, pack_key, put_fields};
use model::request::poll::Poll;
use model::request::{AckFormat, ItemFormat, Keys, List, ListFormat, Request};
use model::transaction::{ReplyEncoding, Requirements, Scope, Transaction, TransactionError};
use model::version::NEWEST;
use protocol::{Replies, memcached};

/// The bit of the kind byte that encodes a request's `noreply`, or an answered request's `silent`.
const QUIET: u8 = 0x80;

/// The bit of a transaction's form byte that indicates that the user's ACL rules follow.
const HAS_RULES: u8 = 0x40;

const GET: u8 = 1;
const GETS: u8 = 2;
const WRITE: u8 = 3;
const VERSION: u8 = 4;
const STATS: u8 = 5;
const VERBOSITY: u8 = 6;
const GET_SERVERS: u8 = 7;
const CONFIG_GET_CLUSTER: u8 = 8;
const QUIT: u8 = 9;
const ANSWERED: u8 = 10;
/// A write with [`AckFormat::Typed`].
const WRITE_TYPED: u8 = 11;
/// A write with [`AckFormat::TooLarge`].
const WRITE_TOO_LARGE: u8 = 12;
/// A write with [`AckFormat::Meta`].
const WRITE_META: u8 = 13;
const META_GET: u8 = 14;
const META_DEBUG: u8 = 15;
const LIST: u8 = 16;
const METADUMP: u8 = 17;
const MGDUMP: u8 = 18;
/// An `mg` from a client that is not allowed to write.
const META_ONLY_GET: u8 = 19;
/// A get with [`ItemFormat::Typed`].
const GET_TYPED: u8 = 20;
const CACHEDUMP: u8 = 21;
const REPLIED: u8 = 23;
const TRANSACTION: u8 = 24;
const POLL: u8 = 25;

/// The bit of a transaction's form byte that encodes [`Transaction::peeks`].
const PEEKS: u8 = 0x80;
/// The bit of a transaction's form byte that encodes [`Transaction::is_monitored`].
const MONITORED: u8 = 0x20;

/// The reply forms, indexed by their code in a frame.
const REPLY_FORMS: [ReplyEncoding; 3] =
    [ReplyEncoding::Packed, ReplyEncoding::Resp2, ReplyEncoding::Resp3];

/// The reason why a frame is not a batch of requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The frame ends within a request.
    #[error("a batch of requests ends early: request {0} is cut off")]
    Short(
        /// The zero-based position of the request in the batch.
        u32,
    ),
    /// An unknown kind of request.
    #[error("request {0} of a batch has the unknown kind {1}; is the peer a newer version?")]
    UnknownKind(
        /// The zero-based position of the request in the batch.
        u32,
        /// The kind without the quiet bit.
        u8,
    ),
    /// An invalid write or key.
    #[error("request {0} of a batch: {1}")]
    Operation(
        /// The zero-based position of the request in the batch.
        u32,
        /// The error.
        OperationError,
    ),
    /// An invalid transaction.
    #[error("request {0} of a batch: {1}")]
    Transaction(
        /// The zero-based position of the request in the batch.
        u32,
        /// The error.
        TransactionError,
    ),
    /// An invalid poll.
    #[error("request {0} of a batch is a malformed poll")]
    Poll(
        /// The zero-based position of the request in the batch.
        u32,
    ),
    /// Bytes after the last request.
    #[error("{0} bytes follow the last request of a batch")]
    Trailing(
        /// The number of bytes.
        usize,
    ),
}

/// Stands in place of the count of a batch that begins with a layout version.
const HAS_LAYOUT_VERSION: u32 = u32::MAX;

/// Encodes the layout version of a batch, unless it is 0. The caller appends the encoded requests.
#[inline]
pub fn encode_layout_version(version: u64, out: &mut impl BufMut) {
    if version != 0 {
        out.put_u32_le(HAS_LAYOUT_VERSION);
        out.put_u64_le(version);
    }
}

/// Encodes a batch. Values must be shorter than 4 GiB, which the parser ensures.
pub fn encode_requests(requests: &[Request], out: &mut impl BufMut) {
    out.put_u32_le(requests.len() as u32);
    for request in requests {
        encode(request, out);
    }
}

/// Like [`encode_requests`], but the bodies of large transactions are not copied.
pub fn encode_requests_shared(requests: &[Request], out: &mut Replies) {
    out.text.put_u32_le(requests.len() as u32);
    for request in requests {
        match request.transaction().filter(|it| it.body().len() >= MIN_SHARED_VALUE_BYTES) {
            Some(large) => {
                put_transaction_head(large, &mut out.text);
                out.share(large.body().clone());
            }
            None => encode(request, &mut out.text),
        }
    }
}

#[inline(always)]
fn encode(request: &Request, out: &mut impl BufMut) {
    let quiet = if request.noreply() { QUIET } else { 0 };
    match request {
        Request::Get { keys, form } => {
            out.put_u8(match form {
                ItemFormat::Lines => GET,
                ItemFormat::LinesWithCas => GETS,
                ItemFormat::Typed => GET_TYPED,
            });
            match keys {
                Keys::One(key) => {
                    out.put_u32_le(1 + key.len() as u32);
                    pack_key(key, out);
                }
                Keys::Many(packed) => put_value(packed, out),
            }
        }
        Request::Write { operation, confirm } => {
            match confirm {
                AckFormat::Nothing | AckFormat::Outcome => out.put_u8(WRITE | quiet),
                AckFormat::Typed => out.put_u8(WRITE_TYPED),
                AckFormat::TooLarge => out.put_u8(WRITE_TOO_LARGE),
                AckFormat::Meta(flags) => {
                    out.put_u8(WRITE_META);
                    put_value(flags, out);
                }
            }
            out.put_u32_le(operation.encoded_bytes() as u32);
            operation.encode(out);
        }
        Request::MetaGet { key, flags, debug, claims, .. } => {
            out.put_u8(match (debug, claims) {
                (true, _) => META_DEBUG,
                (false, true) => META_GET,
                (false, false) => META_ONLY_GET,
            });
            put_value(key, out);
            put_value(flags, out);
        }
        Request::List(List { prefix, after, count, form, .. }) => {
            out.put_u8(match form {
                ListFormat::Keys(_) => LIST,
                ListFormat::Metadump => METADUMP,
                ListFormat::Mgdump => MGDUMP,
                ListFormat::Cachedump => CACHEDUMP,
            });
            out.put_u32_le(*count);
            put_value(prefix, out);
            put_value(after, out);
            if let ListFormat::Keys(flags) = form {
                put_value(flags, out);
            }
        }
        Request::Transaction(transaction) => {
            put_transaction_head(transaction, out);
            out.put_slice(transaction.body());
        }
        Request::Poll(poll) => put_poll(poll, out),
        Request::Replied(reply) => {
            out.put_u8(REPLIED);
            put_value(reply, out);
        }
        Request::Version => out.put_u8(VERSION),
        Request::Stats { what } => {
            out.put_u8(STATS);
            put_value(what, out);
        }
        Request::Verbosity { .. } => out.put_u8(VERBOSITY | quiet),
        Request::Discover { elasticache: false } => out.put_u8(GET_SERVERS),
        Request::Discover { elasticache: true } => out.put_u8(CONFIG_GET_CLUSTER),
        Request::Quit => out.put_u8(QUIT),
        Request::Answered { reply, close, .. } => {
            out.put_u8(ANSWERED | quiet);
            out.put_u8(u8::from(*close));
            put_value(reply.as_bytes(), out);
        }
    }
}

#[inline(never)]
fn put_poll(poll: &Poll, out: &mut impl BufMut) {
    let mut encoded = Vec::with_capacity(poll.bytes());
    poll.encode(&mut encoded);
    out.put_u8(POLL);
    put_value(&encoded, out);
}

/// Encodes the part of a transaction that precedes the bytes of its body. The module documentation
/// describes the flags in `form` and `bits`.
#[inline]
fn put_transaction_head(transaction: &Transaction, out: &mut impl BufMut) {
    let Transaction { form, max_value_bytes, scope, .. } = transaction;
    let Requirements { entry, long_work, interpreter, any_key, standalone } = transaction.needs();
    let mut bits = u8::from(scope.is_read_only) | u8::from(entry) << 1;
    // Send the needs of a large transaction, so that the receiver does not have to scan its body.
    if long_work {
        // Bit 3 tells a leader of release 1.1.0 that the transaction may read items.
        for (bit, is_set) in (2..).zip([long_work, true, interpreter, any_key, standalone]) {
            bits |= u8::from(is_set) << bit;
        }
    }
    let has_tag = transaction.delivery_tag != 0;
    put_fields::<20>(out, |out| {
        let bits = bits | u8::from(has_tag) << 7;
        let form = *form as u8 | if transaction.peeks { PEEKS } else { 0 };
        let form = form | if scope.rules.is_some() { HAS_RULES } else { 0 };
        let form = form | if transaction.is_monitored { MONITORED } else { 0 };
        out.put_slice(&[TRANSACTION, transaction.origin() as u8, form, bits]);
        out.put_u32_le(SizeLimits::new(*max_value_bytes).string as u32);
        if has_tag {
            out.put_u64_le(transaction.delivery_tag);
        }
        out.put_u32_le(scope.prefix.len() as u32);
    });
    if !scope.prefix.is_empty() {
        out.put_slice(&scope.prefix);
    }
    if let Some(rules) = &scope.rules {
        put_value(rules.encoded(), out);
    }
    out.put_u32_le(transaction.body().len() as u32);
}

fn put_value(value: &[u8], out: &mut impl BufMut) {
    out.put_u32_le(value.len() as u32);
    out.put_slice(value);
}

/// Decodes a batch from [`encode_requests`]. Keys and values are slices of `frame`.
pub fn decode_requests(frame: Bytes) -> Result<Vec<Request>, DecodeError> {
    decode_batch(frame).map(|batch| batch.requests)
}

/// A decoded batch.
#[derive(Debug)]
pub struct DecodedBatch {
    /// The requests.
    pub requests: Vec<Request>,
    /// The writes among them, in their encoded form.
    pub writes: EncodedWrites,
    /// The version that [`encode_layout_version`] has written, or 0.
    pub layout_version: u64,
}

/// Like [`decode_requests`], but returns everything that the batch contains.
pub fn decode_batch(mut frame: Bytes) -> Result<DecodedBatch, DecodeError> {
    let short = |_| DecodeError::Short(0);
    let mut count = frame.try_get_u32_le().map_err(short)?;
    let mut layout_version = 0;
    if count == HAS_LAYOUT_VERSION {
        layout_version = frame.try_get_u64_le().map_err(short)?;
        count = frame.try_get_u32_le().map_err(short)?;
    }
    // Cap the allocation, so that a corrupt count cannot reserve memory for requests that were
    // never sent.
    let mut requests = Vec::with_capacity((count as usize).min(MAX_BATCH_REQUESTS));
    let mut writes = EncodedWrites::default();
    for index in 0..count {
        requests.push(Decoder { frame: &mut frame, index, writes: &mut writes }.request()?);
    }
    if frame.has_remaining() {
        return Err(DecodeError::Trailing(frame.len()));
    }
    Ok(DecodedBatch { requests, writes, layout_version })
}

/// The validated binary encodings of the write operations in a batch. The leader proposes these
/// bytes without encoding the operations again.
#[derive(Default, Debug)]
pub struct EncodedWrites(Vec<Bytes>);

impl EncodedWrites {
    /// Returns the encoded operation of the request at `position`, if that request arrived as a
    /// write.
    pub fn get(&self, position: usize) -> Option<&[u8]> {
        self.0.get(position).map(|write| &write[..]).filter(|write| !write.is_empty())
    }

    /// Drops the encodings of the requests from `position` on.
    pub fn truncate(&mut self, position: usize) {
        self.0.truncate(position);
    }
}

/// Decodes one request from the start of `frame`.
struct Decoder<'a> {
    frame: &'a mut Bytes,
    /// The zero-based position of the request in its batch.
    index: u32,
    writes: &'a mut EncodedWrites,
}

impl Decoder<'_> {
    fn request(mut self) -> Result<Request, DecodeError> {
        let first = self.u8()?;
        let noreply = first & QUIET != 0;
        Ok(match first & !QUIET {
            GET => Request::Get { keys: self.keys()?, form: ItemFormat::Lines },
            GETS => Request::Get { keys: self.keys()?, form: ItemFormat::LinesWithCas },
            GET_TYPED => Request::Get { keys: self.keys()?, form: ItemFormat::Typed },
            WRITE => self.write(AckFormat::from_noreply(noreply))?,
            WRITE_TYPED => self.write(AckFormat::Typed)?,
            WRITE_TOO_LARGE => self.write(AckFormat::TooLarge)?,
            WRITE_META => {
                let flags = self.value()?;
                self.write(AckFormat::Meta(flags))?
            }
            kind @ (META_GET | META_DEBUG | META_ONLY_GET) => {
                let key = self.value()?;
                let flags = self.value()?;
                let debug = kind == META_DEBUG;
                let claims = kind == META_GET;
                memcached::meta_get(key, flags, debug, claims)
            }
            kind @ (LIST | METADUMP | MGDUMP | CACHEDUMP) => {
                let count = self.u32()?;
                let prefix = self.value()?;
                let after = self.value()?;
                let form = match kind {
                    LIST => ListFormat::Keys(self.value()?),
                    METADUMP => ListFormat::Metadump,
                    MGDUMP => ListFormat::Mgdump,
                    _ => ListFormat::Cachedump,
                };
                Request::List(memcached::list(prefix, after, count, form))
            }
            TRANSACTION => Request::Transaction(self.transaction()?),
            POLL => Request::Poll(Box::new(
                Poll::decode(&self.value()?).ok_or(DecodeError::Poll(self.index))?,
            )),
            REPLIED => Request::Replied(self.value()?),
            VERSION => Request::Version,
            STATS => Request::Stats { what: self.value()? },
            VERBOSITY => Request::Verbosity { level: None, noreply },
            GET_SERVERS => Request::Discover { elasticache: false },
            CONFIG_GET_CLUSTER => Request::Discover { elasticache: true },
            QUIT => Request::Quit,
            ANSWERED => {
                let close = self.u8()? != 0;
                let reply = memcached::known_reply(&self.value()?);
                Request::Answered { reply, silent: noreply, close }
            }
            kind => return Err(DecodeError::UnknownKind(self.index, kind)),
        })
    }

    /// Decodes a transaction. The module documentation describes the flags in `form` and `bits`.
    #[inline(always)]
    fn transaction(&mut self) -> Result<Transaction, DecodeError> {
        let [origin, form, bits, limit @ ..] = self.array::<7>()?;
        // Cap the origin at this node's version. This node may relay the transaction, and cannot
        // vouch for commands that it does not know.
        let origin = NEWEST.min(origin.into());
        let max_value_bytes = u32::from_le_bytes(limit) as usize;

        // Read the remaining fields, and strip the flags from `form` to get the reply form.
        let has_tag = bits >> 7 != 0;
        let delivery_tag = if has_tag { u64::from_le_bytes(self.array()?) } else { 0 };
        let prefix = self.value()?;
        let rules = if form & HAS_RULES == 0 { None } else { Some(self.rules()?) };
        let form = form & !HAS_RULES;
        let body = self.value()?;
        let is_monitored = form & MONITORED != 0;
        let form = form & !MONITORED;
        let peeks = form & PEEKS != 0;
        let form = REPLY_FORMS.get(usize::from(form & !PEEKS)).ok_or(TransactionError::Malformed);

        // Validate the body, unless the sender has marked it as large and supplied its needs.
        let transaction = form.and_then(|form| {
            if bits & 4 == 0 {
                return Transaction::with_origin(origin, body, *form, max_value_bytes);
            }
            let [entry, long_work, interpreter, any_key, standalone] =
                [1, 2, 4, 5, 6].map(|bit| bits >> bit & 1 != 0);
            let needs = Requirements { entry, interpreter, any_key, standalone, long_work };
            Transaction::from_validated(origin, body, needs, *form, max_value_bytes)
        });
        let mut transaction =
            transaction.map_err(|why| DecodeError::Transaction(self.index, why))?;
        transaction.is_monitored = is_monitored;
        transaction.peeks = peeks;
        transaction.scope = Scope { prefix, is_read_only: bits & 1 != 0, rules };
        transaction.delivery_tag = delivery_tag;

        // Keep the sender's decision that the transaction gets a log entry.
        if bits & 2 != 0 {
            transaction.force_log_entry();
        }
        Ok(transaction)
    }

    #[cold]
    fn rules(&mut self) -> Result<Arc<Rules>, DecodeError> {
        let malformed = DecodeError::Transaction(self.index, TransactionError::Malformed);
        Rules::decode(&self.value()?).map(Arc::new).ok_or(malformed)
    }

    fn keys(&mut self) -> Result<Keys, DecodeError> {
        let packed = self.value()?;
        check_packed(&packed).map_err(|error| DecodeError::Operation(self.index, error))?;
        Ok(Keys::packed(packed))
    }

    fn write(&mut self, confirm: AckFormat) -> Result<Request, DecodeError> {
        let encoded = self.value()?;
        // Pad with empty entries for the requests that are not writes, so that positions match.
        self.writes.0.resize(self.index as usize, Bytes::new());
        self.writes.0.push(encoded.clone());
        let operation = Operation::decode(encoded);
        let operation = operation.map_err(|error| DecodeError::Operation(self.index, error))?;
        Ok(Request::Write { operation, confirm })
    }

    #[inline(always)]
    fn value(&mut self) -> Result<Bytes, DecodeError> {
        let length = self.u32()? as usize;
        if length == 0 { Ok(Bytes::new()) } else { self.take(length) }
    }

    fn take(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        if self.frame.len() < length {
            return Err(DecodeError::Short(self.index));
        }
        Ok(self.frame.split_to(length))
    }

    fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_le_bytes)
    }

    fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline(always)]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let bytes = *self.frame.first_chunk().ok_or(DecodeError::Short(self.index))?;
        self.frame.advance(N);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use model::operation::strategies::operation;
    use model::operation::{Store, StoreVerb};
    use model::response::Refusal;
    use model::transaction::{Builder, ReplyShape};
    use proptest::prelude::*;

    use super::*;

    fn encoded(requests: &[Request]) -> Bytes {
        let mut frame = BytesMut::new();
        encode_requests(requests, &mut frame);
        frame.freeze()
    }

    fn key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(any::<u8>(), 1..250).prop_map(Bytes::from)
    }

    fn request() -> impl Strategy<Value = Request> {
        let value = prop::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from);
        let confirm = prop::sample::select(vec![
            AckFormat::Nothing,
            AckFormat::Outcome,
            AckFormat::Typed,
            AckFormat::TooLarge,
            AckFormat::Meta(Bytes::from_static(b" k O1")),
        ]);
        let form = prop::sample::select(vec![
            ItemFormat::Lines,
            ItemFormat::LinesWithCas,
            ItemFormat::Typed,
        ]);
        prop_oneof![
            4 => (operation(), confirm)
                .prop_map(|(operation, confirm)| Request::Write { operation, confirm }),
            4 => (prop::collection::vec(key(), 1..20), form)
                .prop_map(|(keys, form)| Request::Get { keys: keys.iter().collect(), form }),
            1 => (key(), value.clone(), 0..3).prop_map(|(key, flags, kind)| {
                memcached::meta_get(key, flags, kind == 1, kind == 2)
            }),
            1 => (value.clone(), value.clone(), any::<u32>(), value.clone(), 0..4).prop_map(
                |(prefix, after, count, flags, form)| {
                    let form = match form {
                        0 => ListFormat::Metadump,
                        1 => ListFormat::Mgdump,
                        2 => ListFormat::Cachedump,
                        _ => ListFormat::Keys(flags),
                    };
                    Request::List(memcached::list(prefix, after, count, form))
                }
            ),
            1 => Just(Request::Version),
            1 => Just(Request::Quit),
            1 => value.prop_map(|what| Request::Stats { what }),
            1 => any::<bool>().prop_map(|noreply| Request::Verbosity { level: None, noreply }),
            1 => any::<bool>().prop_map(|elasticache| Request::Discover { elasticache }),
            1 => (prop::sample::select(memcached::FIXED_REPLIES), any::<bool>(), any::<bool>())
                .prop_map(|(reply, silent, close)| Request::Answered { reply, silent, close }),
        ]
    }

    #[test]
    fn a_set_costs_23_bytes_besides_key_and_value() {
        let key = Bytes::from_static(b"key");
        let value = Bytes::from_static(b"value");
        let store = Store { verb: StoreVerb::Set, key, flags: 0, exptime: 0, value };
        let set =
            Request::Write { operation: Operation::Store(store), confirm: AckFormat::Outcome };
        assert_eq!(encoded(&[set]).len(), 3 + 5 + 19 + 4);
    }

    #[test]
    fn damaged_frames_are_refused() {
        let decode = |bytes: &'static [u8]| decode_requests(Bytes::from_static(bytes));
        assert_eq!(decode(b""), Err(DecodeError::Short(0)));
        assert_eq!(decode(b"\0\0\0\0"), Ok(vec![]));
        assert_eq!(decode(b"\0\0\0\0xy"), Err(DecodeError::Trailing(2)));
        assert_eq!(decode(b"\x02\0\0\0\x04"), Err(DecodeError::Short(1)));
        assert_eq!(decode(b"\x01\0\0\0\x7f"), Err(DecodeError::UnknownKind(0, 0x7f)));
        assert_eq!(
            decode(b"\xff\xff\xff\xff\x01\xff\xff\xff\xff\x01k"),
            Err(DecodeError::Short(0))
        );
        let get = |keys: &[u8]| {
            let frame = [&b"\x01\0\0\0\x01"[..], &(keys.len() as u32).to_le_bytes(), keys].concat();
            decode_requests(Bytes::from(frame))
        };
        let refused = |error| Err(DecodeError::Operation(0, error));
        assert_eq!(get(b""), refused(OperationError::Short), "no keys");
        assert_eq!(get(b"\x00"), refused(OperationError::KeyLength(0)));
        assert_eq!(get(b"\x01k\x02k"), refused(OperationError::Short));
        let longest = [&[251][..], &[b'k'; 251]].concat();
        assert_eq!(get(&longest), refused(OperationError::KeyLength(251)));
        assert!(get(b"\x03a b").is_ok(), "keys of the binary protocol");
        assert_eq!(
            decode(b"\x01\0\0\0\x03\x02\0\0\0\x07\x00"),
            refused(OperationError::KeyLength(0))
        );
    }

    #[test]
    fn known_error_replies_round_trip_and_unknown_ones_become_generic() {
        for reply in ["CLIENT_ERROR bad data chunk", memcached::line_of(Refusal::TooLarge)] {
            let request = Request::Answered { reply, silent: false, close: false };
            assert_eq!(decode_requests(encoded(std::slice::from_ref(&request))), Ok(vec![request]));
        }
        let newer = Request::Answered { reply: "CLIENT_ERROR new", silent: true, close: true };
        assert_eq!(
            decode_requests(encoded(&[newer])),
            Ok(vec![Request::Answered { reply: "ERROR", silent: true, close: true }])
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(100) })]

        #[test]
        fn batches_round_trip(requests in prop::collection::vec(request(), 0..20)) {
            let frame = encoded(&requests);
            prop_assert_eq!(decode_requests(frame.clone()), Ok(requests.clone()));
            if !requests.is_empty() {
                let cut = frame.slice(..frame.len() - 1);
                prop_assert!(decode_requests(cut).is_err());
            }
        }

        #[test]
        fn decode_does_not_panic_on_arbitrary_bytes(
            count in 0..4_u8,
            bytes in prop::collection::vec(prop_oneof![any::<u8>(), 0..20_u8], 0..200),
        ) {
            let mut frame = vec![count, 0, 0, 0];
            frame.extend(bytes);
            let _ = decode_requests(Bytes::from(frame));
        }
    }

    #[test]
    fn a_large_transaction_is_not_copied_and_keeps_its_needs() {
        for words in
            [&["get", "k"][..], &["set", "k", "v"], &["eval", "return 1", "0"], &["keys", "*"]]
        {
            let mut builder = Builder::default();
            (0..10_001).for_each(|_| builder.then(words));
            let large =
                Transaction::new(builder.body(ReplyShape::Exec, 0), ReplyEncoding::Resp2, 9)
                    .unwrap();
            assert!(large.needs().long_work);
            let requests = [Request::Transaction(large), Request::Quit];
            let mut frame = Replies::default();
            encode_requests_shared(&requests, &mut frame);
            assert!(frame.own_bytes() < 1000);
            assert!(decode_requests(frame.into_text().freeze()).unwrap() == requests, "{words:?}");
        }
    }

    /// Encodes a batch that holds one transaction of `commands` `GET`s.
    fn forwarded(commands: usize, origin: u32) -> Bytes {
        let mut builder = Builder::default();
        (0..commands).for_each(|_| builder.then(&["get", "k"]));
        let body = builder.body(ReplyShape::Exec, 0);
        let mut transaction =
            Transaction::with_origin(origin, body, ReplyEncoding::Resp3, 9).unwrap();
        transaction.scope = Scope { prefix: "k".into(), is_read_only: true, rules: None };
        let mut frame = Vec::new();
        encode_requests(&[Request::Transaction(transaction)], &mut frame);
        frame.into()
    }

    #[test]
    fn transaction_keeps_the_encoding_of_format_8() {
        let rest = b"\x09\0\0\0\x01\0\0\0k\x0b\0\0\0\x01\0\0\0\x02\x03get\x01k";
        assert_eq!(forwarded(1, 8), [&[1, 0, 0, 0, 24, 8, 2, 0x01], &rest[..]].concat());
        assert_eq!(forwarded(10_001, 8)[4..8], [24, 8, 2, 0x0d]);
    }

    #[test]
    fn origin_is_capped_at_the_version_of_each_relaying_node() {
        for (origin, expected) in [(8, 8), (255, NEWEST)] {
            for commands in [1, 10_001] {
                let requests = decode_requests(forwarded(commands, origin)).unwrap();
                assert_eq!(requests[0].transaction().unwrap().origin(), expected);
            }
        }
    }
}
