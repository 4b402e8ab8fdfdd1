//! The payload of a log entry, which consists of a stamp (time, format version and optional request
//! id) and an action. The leader encodes it, and every server decodes it to apply the entry to its
//! keystore.
//!
//! An action is a client's memcached-style *operation*, the *effects* (changes and reply) of a
//! transaction that the leader has already run, or the cluster's own bookkeeping. In the grammar
//! below, a leading number is a tag byte, and brackets mark optional fields.
//!
//! ```text
//! command    stamp [reads] action
//! stamp      kind:u8 clock_ms:u64 [offset_ms:u64] [session:u64 sequence:u64 behind:u32]
//! reads      39 length:u32 key+                    since format 4, only before an operation
//!
//! action     operation, or one of the following:   see common/model/src/operation
//! check      32 algorithm:u8
//! verdict    33 index:u64 digest:u64
//! clock      34
//! evict      35 up_to:u64 key+                     keys of any database since format 3
//! configure  36 json                               a `settings::Change`
//! effects    37 changes_and_reply                  since format 3; common/model/src/transaction
//! part       38 number:u32 is_last:u8 contents     since format 4; keystore/dataset/series.rs
//! bundle     40 transactions                       since format 5; see `Bundle`
//! resign     41 keeps:u64                          since format 6
//! format 0   48 operation
//!
//! fragment   2 remaining_bytes:u32 bytes           see `Fragment`
//! ```
//!
//! The contents of a part are encoded effects. Since format 5, any part but the last may hold a
//! fragment instead.
//!
//! The stamp's `kind` byte has these bits:
//!
//! - Bit 0 is set if the write may be retried. The stamp then has the write's session, its sequence
//!   number, and `behind`, the distance back to the lowest sequence number without a reply.
//! - Bit 2 is set if the stamp has `offset_ms`, which requires format 2 or later.
//! - Bits 1 and 3 to 6 give the entry's format version:
//!
//! | format | 1    | 2    | 3    | 4    | 5    | 6    | 7    | 8    | 9    |
//! | ------ | ---- | ---- | ---- | ---- | ---- | ---- | ---- | ---- | ---- |
//! | bits   | 0x00 | 0x02 | 0x0a | 0x1a | 0x3a | 0x7a | 0x72 | 0x62 | 0x42 |
//!
//! Integers are little-endian. The leader creates the stamp. An operation is stored exactly as the
//! client's server or load balancer sent it.

use bytes::{Buf, BufMut, Bytes};
use collections::packing::{put_bytes, put_number, take_bytes, take_number, take_u8};
use model::item::Stamp;
use model::limits::MAX_EFFECTS_BYTES;
use model::operation::{Operation, OperationError, check_any_packed, check_packed, put_fields};
use model::settings::Change;
use model::transaction::{Effects, Flushes};
use model::version::{FIRST_FORMAT, NEWEST, is_rehearsing};

use crate::semantics::Semantics;

/// A decoded command, which borrows from the entry's payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Command<'a> {
    /// The replicated clock when the entry was proposed. It never decreases along the log.
    pub clock_ms: u64,
    /// See [`Stamp::offset_ms`].
    pub offset_ms: u64,
    /// See [`Stamp::version`].
    pub version: u32,
    /// The id of a write that may be retried, which ensures that the write is applied only once.
    pub id: Option<RequestId>,
    /// The packed keys that the client read just before this write. They do not affect the state.
    /// Servers retain the items under these keys so that a retried batch gets the same replies.
    pub reads: &'a [u8],
    /// What the entry does when it is applied.
    pub action: Action<'a>,
}

/// Identifies a write across retries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestId {
    /// The id of the session in which the sender numbers its writes. Never 0.
    pub session: u64,
    /// The sequence number of the write within its session.
    pub sequence: u64,
    /// The sender has received the replies to all writes with a lower sequence number than this.
    pub done_below: u64,
}

/// What a command does when it is applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action<'a> {
    /// A client's write.
    Write(Operation<&'a [u8]>),
    /// A write from a format 0 log. It is applied by the rules of that format, and its item does
    /// not record the entry's index, because format 0 checkpoints do not store indexes.
    Format0(Operation<&'a [u8]>),
    /// The changes made by a client's transaction, and its reply.
    Effects(Effects<'a>),
    /// The changes and replies of several transactions: see [`Command::unbundle`].
    Bundle(Bundle<'a>),
    /// One part of a transaction's effects that are too large for a single entry.
    Part(Part<'a>),
    /// Makes each replica record the digest of its keystore as of this entry. Does not change the
    /// state.
    Check {
        /// The version of the digest algorithm. A replica with a different version does not
        /// participate.
        algorithm: u8,
    },
    /// Only advances the replicated clock, so that items expire even without writes.
    Clock,
    /// Evicts the items that the leader has chosen, to free memory. See
    /// `keystore/dataset/eviction`.
    Evict {
        /// The last entry that the leader had executed when it chose the keys. An item stored by a
        /// later entry is not evicted.
        up_to: u64,
        /// The keys to evict, packed with [`pack_any_key`](model::operation::pack_any_key).
        keys: &'a [u8],
    },
    /// Changes the cluster's settings.
    Configure {
        /// The change as JSON, which [`decode_settings_change`] decodes.
        change: &'a [u8],
    },
    /// The last entry of a leader that has lost its majority. Does not change the state.
    Resign {
        /// The next leader drops the entries after this index.
        keeps: u64,
    },
    /// Announces the digest that the majority recorded at an earlier check. Does not change the
    /// state.
    Verdict {
        /// The index of the `Check` entry.
        index: u64,
        /// The digest reported by a majority of the voters.
        digest: u64,
    },
}

/// One entry of a *series*, which is a sequence of entries that holds the effects of one large
/// transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Part<'a> {
    /// The zero-based position of this part in its series.
    pub number: u32,
    /// Whether this part ends the series. The request id, the flushes and the
    /// [guard](Effects::guard) are taken from the last part only.
    pub is_last: bool,
    /// Either encoded effects, which hold some of the changes and a piece of the reply, or a
    /// [`Fragment`].
    encoded: &'a [u8],
}

/// The contents of one part of a series.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Piece<'a> {
    /// Complete changes and a piece of the reply.
    Effects(Effects<'a>),
    /// A piece of a single large change.
    Fragment(Fragment<'a>),
}

/// A piece of one change that is too large for an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fragment<'a> {
    /// The number of bytes from the start of this piece to the end of the change.
    pub remaining_bytes: usize,
    /// The bytes of this piece.
    pub bytes: &'a [u8],
}

impl<'a> Fragment<'a> {
    /// The first byte of a fragment. Encoded effects never begin with it.
    const CODE: u8 = 2;

    /// Splits a change into fragments of at most `length` bytes.
    pub fn split(change: &'a [u8], length: usize) -> impl Iterator<Item = Self> {
        let fragment =
            move |(at, bytes)| Fragment { remaining_bytes: change.len() - at * length, bytes };
        change.chunks(length).enumerate().map(fragment)
    }

    /// Appends the encoded fragment to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(Self::CODE);
        out.put_u32_le(self.remaining_bytes as u32);
        out.put_slice(self.bytes);
    }

    /// Decodes the contents of a part. Returns `None` if they are not a fragment.
    pub fn decode(encoded: &'a [u8]) -> Option<Self> {
        let mut bytes = encoded.strip_prefix(&[Self::CODE])?;
        let remaining_bytes = bytes.try_get_u32_le().ok()? as usize;
        (bytes.len()..=MAX_EFFECTS_BYTES)
            .contains(&remaining_bytes)
            .then_some(Fragment { remaining_bytes, bytes })
    }
}

impl<'a> Part<'a> {
    /// Creates a part. Returns `None` if `encoded` holds neither [effects](Effects::encode) nor a
    /// fragment, or if the last part would be a fragment.
    pub fn new(number: u32, is_last: bool, encoded: &'a [u8]) -> Option<Self> {
        let is_fragment = !is_last && Fragment::decode(encoded).is_some();
        let is_valid = is_fragment || Effects::decode(encoded).is_some();
        is_valid.then_some(Part { number, is_last, encoded })
    }

    /// Returns this part's share of the effects. For a fragment, `changes` holds an incomplete
    /// change that can only be decoded together with the other fragments.
    pub fn effects(&self) -> Effects<'a> {
        match Fragment::decode(self.encoded) {
            Some(Fragment { bytes, .. }) => Effects { changes: bytes, ..Effects::default() },
            None => Effects::decode(self.encoded).expect("`Part::new` validated the effects"),
        }
    }

    /// Returns the part's encoded effects or fragment.
    pub fn encoded(&self) -> &'a [u8] {
        self.encoded
    }

    #[cold]
    fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let number = bytes.try_get_u32_le().ok()?;
        let is_last = bytes.try_get_u8().ok().filter(|flag| *flag <= 1)? == 1;
        Part::new(number, is_last, bytes)
    }
}

/// The encoded reply of the leader's internal transactions, such as the removal of expired fields.
/// No command replies with this status, so it marks transactions that do not count as client
/// writes.
pub const HOUSEKEEPING_REPLY: &[u8] = b"\x07\x0cHOUSEKEEPING";

// The flags in a stamp's kind byte.
const HAS_REQUEST_ID: u8 = 1;
const HAS_OFFSET: u8 = 4;

/// The bits in a stamp's kind byte for each format version, starting at version 0. The last element
/// is for the extra version that a debug build uses when it rehearses an upgrade.
const FORMAT_BITS: [u8; NEWEST as usize + 2] =
    [0, 0, 0x02, 0x0a, 0x1a, 0x3a, 0x7a, 0x72, 0x62, 0x42, 0x42 | REHEARSED];

// The tag bytes that can follow the stamp.
const CHECK: u8 = 32;
const VERDICT: u8 = 33;
const CLOCK: u8 = 34;
const EVICT: u8 = 35;
const CONFIGURE: u8 = 36;
const EFFECTS: u8 = 37;
const PART: u8 = 38;
const READS: u8 = 39;
const BUNDLE: u8 = 40;
const RESIGN: u8 = 41;
const FORMAT_0: u8 = 48;

/// The bit that marks stamps of the artificial format version with which a debug build rehearses an
/// upgrade.
const REHEARSED: u8 = 0x80;

/// The maximum length of an encoded stamp.
pub const MAX_STAMP_BYTES: usize = 1 + 8 + 8 + 8 + 8 + 4;

/// The payload of a Raft entry: an encoded [`Command`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Payload(pub Bytes);

impl raft::Payload for Payload {
    fn size(&self) -> usize {
        self.0.len()
    }

    fn resignation(&self, keeps: raft::Index) -> Option<Self> {
        let stamp = Command::decode_stamp(&self.0).ok();
        let stamp = stamp.filter(|it| Semantics::of(it.version).has_resignations)?;
        let mut bytes = Vec::new();
        Command::new(stamp, None, Action::Resign { keeps }).encode(&mut bytes);
        Some(Payload(bytes.into()))
    }

    fn resignation_keeps(&self) -> Option<raft::Index> {
        let mut action = &self.0[..];
        take_stamp(&mut action).ok()?;
        Some(u64::from_le_bytes(action.strip_prefix(&[RESIGN])?.try_into().ok()?))
    }
}

/// An error from decoding a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandError {
    /// The input is truncated.
    #[error("the command is cut short")]
    Short,
    /// The kind of stamp is unknown.
    #[error("unknown stamp {0}: written by a newer version?")]
    Stamp(u8),
    /// The request id has the reserved session id 0.
    #[error("a write under the session 0")]
    NoSession,
    /// The request id is inconsistent. It stores `done_below` as a distance below the sequence
    /// number, and that distance is larger than the sequence number itself.
    #[error("the write {0} of a session says that it is {1} behind")]
    Behind(u64, u64),
    /// The bytes after the stamp are not a valid change of settings.
    #[error("a change of settings that cannot be read: written by a newer version?")]
    Change,
    /// The bytes after the stamp are not valid effects of a transaction.
    #[error("effects of a transaction that cannot be read: written by a newer version?")]
    Effects,
    /// The operation after the stamp is invalid.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

impl<'a> Command<'a> {
    /// Returns whether the command swaps databases. A swap in the last part of a series is not
    /// detected.
    #[inline]
    pub fn swaps_databases(&self) -> bool {
        matches!(&self.action, Action::Effects(effects) if effects.swap().is_some())
    }

    /// Returns whether the command is a write or an eviction, as opposed to the servers' own
    /// bookkeeping.
    #[inline]
    pub fn may_change_items(&self) -> bool {
        match &self.action {
            Action::Write(operation) | Action::Format0(operation) => {
                !matches!(operation, Operation::OpenSession(_))
            }
            Action::Effects(effects) => !effects.changes.is_empty() || !effects.flushes.is_empty(),
            Action::Bundle(_) | Action::Part(_) | Action::Evict { .. } => true,
            Action::Check { .. }
            | Action::Clock
            | Action::Configure { .. }
            | Action::Resign { .. }
            | Action::Verdict { .. } => false,
        }
    }

    /// Creates a command with the given stamp.
    pub fn new(stamp: impl Into<Stamp>, id: Option<RequestId>, action: Action<'a>) -> Self {
        let Stamp { clock_ms, offset_ms, version } = stamp.into();
        Command { clock_ms, offset_ms, version, id, reads: &[], action }
    }

    /// Creates a command for a client's write.
    pub fn write(
        stamp: impl Into<Stamp>,
        id: Option<RequestId>,
        operation: Operation<&'a [u8]>,
    ) -> Self {
        Command::new(stamp, id, Action::Write(operation))
    }

    /// Returns the command's time and format version.
    pub fn stamp(&self) -> Stamp {
        let Command { clock_ms, offset_ms, version, .. } = *self;
        Stamp { clock_ms, offset_ms, version }
    }

    /// Appends the stamp and the reads to `out`. The caller must append the encoded action next.
    pub fn encode_stamp(&self, out: &mut impl BufMut) {
        let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        let kind = bit(self.id.is_some(), HAS_REQUEST_ID)
            | bit(self.offset_ms != 0, HAS_OFFSET)
            | FORMAT_BITS[self.version as usize];
        put_fields::<MAX_STAMP_BYTES>(out, |out| {
            out.put_u8(kind);
            out.put_u64_le(self.clock_ms);
            if self.offset_ms != 0 {
                out.put_u64_le(self.offset_ms);
            }
            if let Some(id) = self.id {
                out.put_u64_le(id.session);
                out.put_u64_le(id.sequence);
                let behind = id.sequence.saturating_sub(id.done_below);
                out.put_u32_le(u32::try_from(behind).unwrap_or(u32::MAX));
            }
        });
        if !self.reads.is_empty() {
            out.put_u8(READS);
            out.put_u32_le(self.reads.len() as u32);
            out.put_slice(self.reads);
        }
    }

    /// Appends the encoded command to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        self.encode_stamp(out);
        match self.action {
            Action::Write(operation) => operation.encode(out),
            Action::Format0(operation) => {
                out.put_u8(FORMAT_0);
                operation.encode(out);
            }
            Action::Effects(effects) => {
                out.put_u8(EFFECTS);
                effects.encode(out);
            }
            Action::Bundle(bundle) => {
                out.put_u8(BUNDLE);
                bundle.encode(out);
            }
            Action::Part(Part { number, is_last, encoded }) => {
                out.put_u8(PART);
                out.put_u32_le(number);
                out.put_u8(is_last.into());
                out.put_slice(encoded);
            }
            Action::Check { algorithm } => {
                out.put_u8(CHECK);
                out.put_u8(algorithm);
            }
            Action::Clock => out.put_u8(CLOCK),
            Action::Resign { keeps } => {
                out.put_u8(RESIGN);
                out.put_u64_le(keeps);
            }
            Action::Configure { change } => {
                out.put_u8(CONFIGURE);
                out.put_slice(change);
            }
            Action::Evict { up_to, keys } => {
                out.put_u8(EVICT);
                out.put_u64_le(up_to);
                out.put_slice(keys);
            }
            Action::Verdict { index, digest } => {
                out.put_u8(VERDICT);
                out.put_u64_le(index);
                out.put_u64_le(digest);
            }
        }
    }

    /// Decodes only the stamp, so the rest may be a command from a newer version.
    ///
    /// # Errors
    /// Fails if the input is truncated or the kind of stamp is unknown.
    pub fn decode_stamp(mut bytes: &[u8]) -> Result<Stamp, CommandError> {
        Ok(take_stamp(&mut bytes)?.0)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// Fails unless `bytes` is exactly one valid command.
    #[inline]
    pub fn decode(mut bytes: &'a [u8]) -> Result<Self, CommandError> {
        let (stamp, id) = take_stamp(&mut bytes)?;
        let semantics = Semantics::of(stamp.version);
        let action = match bytes {
            [CLOCK] => Action::Clock,
            [RESIGN, rest @ ..] if rest.len() == 8 && semantics.has_resignations => {
                Action::Resign { keeps: { rest }.get_u64_le() }
            }
            [CHECK, algorithm] => Action::Check { algorithm: *algorithm },
            [VERDICT, rest @ ..] if rest.len() == 16 => {
                let mut rest = rest;
                Action::Verdict { index: rest.get_u64_le(), digest: rest.get_u64_le() }
            }
            [EVICT, rest @ ..] => {
                let mut keys = rest;
                let up_to = keys.try_get_u64_le().map_err(|_| CommandError::Short)?;
                check_any_packed(keys)?;
                Action::Evict { up_to, keys }
            }
            [CONFIGURE, change @ ..] => {
                decode_settings_change(change).map(|_| Action::Configure { change })?
            }
            [EFFECTS, effects @ ..] if semantics.has_effects => {
                Action::Effects(Effects::decode(effects).ok_or(CommandError::Effects)?)
            }
            [BUNDLE, bundle @ ..] if semantics.has_bundles => {
                Action::Bundle(Bundle::decode(bundle).ok_or(CommandError::Effects)?)
            }
            [PART, part @ ..] if semantics.has_series => {
                Action::Part(Part::decode(part).ok_or(CommandError::Effects)?)
            }
            [READS, rest @ ..] if semantics.has_reads => {
                return decode_with_reads(stamp, id, rest);
            }
            [FORMAT_0, operation @ ..] => Action::Format0(Operation::decode(operation)?),
            operation => Action::Write(Operation::decode(operation)?),
        };
        Ok(Command::new(stamp, id, action))
    }
}

/// Decodes the keys that a client has read, and the write that follows them.
#[inline(never)]
fn decode_with_reads(
    stamp: Stamp,
    id: Option<RequestId>,
    mut bytes: &[u8],
) -> Result<Command<'_>, CommandError> {
    let length = bytes.try_get_u32_le().map_err(|_| CommandError::Short)?;
    let reads = bytes.split_off(..length as usize).ok_or(CommandError::Short)?;
    check_packed(reads)?;
    Ok(Command { reads, ..Command::write(stamp, id, Operation::decode(bytes)?) })
}

/// Decodes the change in an [`Action::Configure`].
///
/// # Errors
/// Fails if `json` is not a valid change of settings.
#[cold]
pub fn decode_settings_change(json: &[u8]) -> Result<Change, CommandError> {
    serde_json::from_slice(json).map_err(|_| CommandError::Change)
}

/// Decodes the stamp and the request id, and advances `bytes` past them.
#[inline]
fn take_stamp(bytes: &mut &[u8]) -> Result<(Stamp, Option<RequestId>), CommandError> {
    let short = |_| CommandError::Short;
    let mut kind = bytes.try_get_u8().map_err(short)?;
    if is_rehearsing() {
        kind &= !REHEARSED;
    }

    // The bits other than the two flags identify the format version.
    let format = kind & !(HAS_REQUEST_ID | HAS_OFFSET);
    let version =
        (FIRST_FORMAT..NEWEST + 1).rev().find(|version| FORMAT_BITS[*version as usize] == format);
    let version = version.filter(|it| Semantics::of(*it).has_offsets || kind & HAS_OFFSET == 0);
    let version = version.ok_or(CommandError::Stamp(kind))?;
    let clock_ms = bytes.try_get_u64_le().map_err(short)?;
    let offset_ms =
        if kind & HAS_OFFSET == 0 { 0 } else { bytes.try_get_u64_le().map_err(short)? };
    // An offset of 0 must be omitted, so that each command has exactly one encoding.
    if kind & HAS_OFFSET != 0 && offset_ms == 0 {
        return Err(CommandError::Stamp(kind));
    }
    let stamp = Stamp { clock_ms, offset_ms, version };
    if kind & HAS_REQUEST_ID == 0 {
        return Ok((stamp, None));
    }
    let session = bytes.try_get_u64_le().map_err(short)?;
    let sequence = bytes.try_get_u64_le().map_err(short)?;
    let behind = u64::from(bytes.try_get_u32_le().map_err(short)?);
    if session == 0 {
        return Err(CommandError::NoSession);
    }
    let done_below = sequence.checked_sub(behind).ok_or(CommandError::Behind(sequence, behind))?;
    Ok((stamp, Some(RequestId { session, sequence, done_below })))
}

/// Several transactions of a batch that share one entry, with a single stamp, id and guard.
/// The *guard* is the leader's hash of the writes that it had skipped when it ran them. A server
/// whose own hash differs does not apply them (see `keystore/machine/apply.rs`).
///
/// ```text
/// bundle       has_guard:u8 [guard:u64] transaction, at least one
/// transaction  distance:number reply:bytes changes:bytes
/// ```
///
/// A transaction's sequence number in the session is the entry's sequence number plus the
/// transaction's `distance`.
///
/// **Invariant.** A bundle has the same effect as its transactions would have as consecutive
/// entries, except that they share one index. Each transaction is individually applied, skipped or
/// found to be outdated, so a retried batch may be bundled differently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bundle<'a> {
    guard: Option<u64>,
    transactions: &'a [u8],
}

impl<'a> Bundle<'a> {
    #[inline]
    fn take_first(&mut self) -> Option<(u64, Effects<'a>)> {
        let distance = take_number(&mut self.transactions)?;
        let reply = take_bytes(&mut self.transactions)?;
        let changes = take_bytes(&mut self.transactions)?;
        Some((distance, Effects { guard: self.guard, flushes: Flushes::NONE, reply, changes }))
    }

    fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(self.guard.is_some().into());
        self.guard.into_iter().for_each(|guard| out.put_u64_le(guard));
        out.put_slice(self.transactions);
    }

    #[inline(never)]
    fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let guard = match take_u8(&mut bytes)? {
            0 => None,
            1 => Some(bytes.try_get_u64_le().ok()?),
            _ => return None,
        };
        let bundle = Bundle { guard, transactions: bytes };

        // Validate every transaction now, so that `unbundle` cannot fail later.
        let mut rest = bundle;
        loop {
            let (_, effects) = rest.take_first()?;
            if effects.iter_with_sizes().map(|(_, length)| length).sum::<usize>()
                != effects.changes.len()
            {
                return None;
            }
            if rest.transactions.is_empty() {
                return Some(bundle);
            }
        }
    }
}

impl<'a> Command<'a> {
    /// Yields one command for each transaction in a bundle. Any other command yields itself.
    #[inline]
    pub fn unbundle(&self) -> impl Iterator<Item = Command<'a>> + use<'a> {
        let mut rest = Some(*self);
        std::iter::from_fn(move || {
            let bundled = rest.as_mut()?;
            let Action::Bundle(bundle) = &mut bundled.action else { return rest.take() };
            let (distance, effects) = bundle.take_first()?;
            let id = bundled
                .id
                .map(|id| RequestId { sequence: id.sequence.wrapping_add(distance), ..id });
            Some(Command { id, action: Action::Effects(effects), ..*bundled })
        })
    }
}

/// Collects the transactions of a bundle.
#[derive(Default, Debug)]
pub struct BundleBuilder {
    guard: Option<u64>,
    transactions: Vec<u8>,
}

impl BundleBuilder {
    /// Adds a transaction's effects, which must not contain flushes. All transactions must have the
    /// same guard, and the first must have a `distance` of 0.
    #[inline]
    pub fn add(&mut self, distance: usize, effects: &Effects<'_>) {
        self.guard = effects.guard;
        put_number(distance as u64, &mut self.transactions);
        put_bytes(effects.reply, &mut self.transactions);
        put_bytes(effects.changes, &mut self.transactions);
    }

    /// Returns an upper bound on the encoded size of the action, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        Effects::default().encoded_bytes() + self.transactions.len()
    }

    /// Returns the action for the entry, which is plain `Effects` if there is only one transaction.
    pub fn action(&self) -> Action<'_> {
        let bundle = Bundle { guard: self.guard, transactions: &self.transactions };
        let mut rest = bundle;
        match rest.take_first() {
            Some((_, only)) if rest.transactions.is_empty() => Action::Effects(only),
            _ => Action::Bundle(bundle),
        }
    }

    /// Empties the builder for the next bundle.
    pub fn clear(&mut self) {
        self.transactions.clear();
    }
}

#[cfg(test)]
mod tests {
    use model::item::Stamp;

    use super::*;

    #[test]
    fn stamp_kinds_are_stable_and_unknown_kinds_are_rejected() {
        let kinds = [0x00, 0x02, 0x0a, 0x1a, 0x3a, 0x7a, 0x72, 0x62];
        for (version, kind) in (1..).zip(kinds) {
            let command = Command::new(Stamp { version, ..Stamp::from(7) }, None, Action::Clock);
            let mut bytes = Vec::new();
            command.encode(&mut bytes);
            assert_eq!(bytes, [kind, 7, 0, 0, 0, 0, 0, 0, 0, CLOCK]);
            assert_eq!(Command::decode(&bytes), Ok(command));
        }
        for kind in [HAS_OFFSET, 0x08, 0x22, 0x5a, 0xfa] {
            assert_eq!(Command::decode(&[kind; 32]), Err(CommandError::Stamp(kind)));
        }
    }

    #[test]
    fn bundle_encoding_is_stable_and_unbundles() {
        let removal =
            Effects { guard: Some(3), flushes: Flushes::NONE, reply: b"r", changes: b"\0\0\x01k" };
        let command = |version, sequence, action| {
            let id = RequestId { session: 1, sequence, done_below: 5 };
            Command::new(Stamp { version, ..Stamp::from(7) }, Some(id), action)
        };
        let mut builder = BundleBuilder::default();
        builder.add(0, &removal);
        assert_eq!(builder.action(), Action::Effects(removal));
        builder.add(2, &removal);
        let [older, mut bytes] = [4, 5].map(|version| {
            let mut bytes = Vec::new();
            command(version, 7, builder.action()).encode(&mut bytes);
            bytes
        });
        let expected = b"\x28\x01\x03\0\0\0\0\0\0\0\0\x01r\x04\0\0\x01k\x02\x01r\x04\0\0\x01k";
        assert_eq!(&bytes[29..], expected);
        let transactions = Vec::from_iter(Command::decode(&bytes).unwrap().unbundle());
        assert_eq!(
            transactions,
            [7, 9].map(|sequence| command(5, sequence, Action::Effects(removal)))
        );

        assert!(Command::decode(&older).is_err());
        let whole = (0..bytes.len()).filter(|end| Command::decode(&bytes[..*end]).is_ok());
        assert_eq!(Vec::from_iter(whole), [47], "only the end of the first transaction");
        bytes[51] = 0xff;
        assert!(Command::decode(&bytes).is_err(), "an unknown change");
    }
}
