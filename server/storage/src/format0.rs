//! The converter for format 0, which the release b67f1a9 wrote. It is pure: old bytes in, new bytes
//! out.
//!
//! The files of format 0 say "version 1", and its identity says 2. So they are recognised by their
//! shape:
//!
//! | file | format 0, if | converted by |
//! | --- | --- | --- |
//! | a segment | its start record has no length of the file | `convert_command`, for each entry |
//! | a checkpoint or backup | its position has no time of a flush | `position` and `item` |
//! | the identity | its `format` is 2 | `convert_identity` |
//!
//! The readers of these files convert what they read. So every command reads format 0, finds damage
//! at its real offset, and needs no room for a copy.
//!
//! The folder of an embedded replica has another layout: the server's
//! `runtime/startup/embedded_format0.rs` rewrites it.
//!
//! # The first start
//!
//! No original is rewritten. Each step is one that every server takes, and is as safe in a crash:
//!
//! 1. The identity is replaced. The old program refuses the folder from then on.
//! 2. The high-water files are created. Until then, the identity vouches for the log.
//! 3. The first write seals the old segment, so a segment never has entries of two formats.
//! 4. Some day, a checkpoint replaces the old one, and the old segments are freed or archived.
//!
//! # Why the servers stay equal
//!
//! Each server converts alone, with its checkpoint and the end of its log wherever they were. One
//! finds a write in its checkpoint, another one in its log, a third one gets it from the leader. An
//! entry keeps its index and term, and its conversion depends on nothing but its bytes. So the logs
//! match as before. And applying a converted write gives exactly what converting a checkpoint with
//! that write gives: see [`Action::Format0`].

use bytes::{Buf, BufMut, Bytes};
use model::limits::MAX_KEY_BYTES;
use model::operation::{
    Arithmetic, Delete, Delta, OpenSession, Operation, Outcome, Store, StoreVerb,
};
use serde_json::{Value, json};
use state::command::{Action, Command, Payload, RequestId, STAMP_BYTES};
use state::keystore::format0::ITEM_INDEX;

/// A deadline as Unix time in seconds, in entries and checkpoints alike; 0 for never. Only programs
/// could set one: the servers of that release refused expiry times.
fn expiry_s(deadline_ms: u64) -> u64 {
    /// Lower numbers would be relative.
    const EARLIEST: u64 = 30 * 24 * 60 * 60 + 1;
    if deadline_ms == 0 { 0 } else { deadline_ms.div_ceil(1000).clamp(EARLIEST, u64::MAX / 1000) }
}

/// The length of the body of a segment's start record.
pub(crate) const START_BODY_BYTES: usize = 72;

// The blocks of a checkpoint of format 0, converted to those of format 1. The header, the frames
// of the blocks and the footer are the same in both.
//
// ```text
// position  index:u64 term:u64 cas counter:u64 clock_ms:u64 items:u64 seed:u64 id:u64 membership
// item      cas:u64 deadline_ms:u64 flags:u32 klen:u8 key value
// sessions  count:u32, then each id:u64 used_ms:u64 done_below:u64 count:u32 reply*
// reply     sequence:u64 code:u8 [number:u64 when code = 255]
// uses      count:u32, then for each session the index of its last use:u64
// ```

/// The kind of the block that follows the sessions.
pub(crate) const USES: u32 = 1 << 31 | 1;

/// The offset in a position at which format 1 has the time of a later flush.
const FLUSH_AT: usize = 4 * 8;

/// The beginning of 2020. Format 1 counts most deadlines in half seconds from then on.
const ORIGIN_S: u64 = 1_577_836_800;

/// The codes of replies. The last one was "too large", of an append or prepend.
const OUTCOMES: [Outcome; 8] = [
    Outcome::Stored,
    Outcome::NotStored,
    Outcome::Exists,
    Outcome::NotFound,
    Outcome::Deleted,
    Outcome::Opened,
    Outcome::NonNumeric,
    Outcome::NotStored,
];

/// Converts the first block.
pub(crate) fn position(old: &[u8]) -> Option<Vec<u8>> {
    let (before, after) = old.split_at_checked(FLUSH_AT)?;
    Some([before, &0_u64.to_le_bytes(), after].concat())
}

/// Converts an item into `out`, in the layout of format 1.
pub(crate) fn item(mut old: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let cas = old.try_get_u64_le().ok()?;
    let expiry_s = expiry_s(old.try_get_u64_le().ok()?);
    let steps = u32::try_from(2 * expiry_s.saturating_sub(ORIGIN_S)).unwrap_or(0);
    let is_far = expiry_s != 0 && steps == 0;
    let (flags, key_bytes) = (old.try_get_u32_le().ok()?, old.try_get_u8().ok()?);
    let [index_bytes, cas_bytes] = [ITEM_INDEX, cas].map(|n| (n | 1).ilog2() as u8 / 8 + 1);
    out.clear();
    out.put_u32_le(steps);
    let parts = u8::from(flags != 0) << 6 | u8::from(is_far) << 7;
    out.put_u8((index_bytes - 1) | (cas_bytes - 1) << 3 | parts);
    out.put_u8(key_bytes);
    out.put_uint_le(ITEM_INDEX, index_bytes.into());
    out.put_uint_le(cas, cas_bytes.into());
    if flags != 0 {
        out.put_u32_le(flags);
        out.put_u8(0);
    }
    if is_far {
        out.put_u64_le(expiry_s * 1000);
    }
    out.put_slice(old);
    Some(())
}

/// The part that a block of items has in the `contents` of the footer: the sum of their XXH3-64.
pub(crate) fn contents(block: &[u8]) -> u64 {
    let mut items = block.get(size_of::<u32>()..).unwrap_or_default();
    let next = || {
        let length = items.try_get_u32_le().ok()? as usize;
        items.split_off(..length)
    };
    std::iter::from_fn(next).map(xxhash_rust::xxh3::xxh3_64).fold(0, u64::wrapping_add)
}

/// Converts the sessions. Without the block of their `uses`, each was last used at index 0.
pub(crate) fn sessions(mut old: &[u8], uses: Option<&[u8]>) -> Option<Vec<u8>> {
    let count = old.try_get_u32_le().ok()?;
    let mut uses = match uses {
        Some(uses) if uses.len() != 4 + 8 * count as usize => return None,
        uses => uses.map_or(&[][..], |uses| &uses[4..]),
    };
    let mut out = count.to_le_bytes().to_vec();
    for _ in 0..count {
        out.put_slice(old.split_off(..8)?);
        out.put_u64_le(uses.try_get_u64_le().unwrap_or(0));
        out.put_slice(old.split_off(..2 * 8)?);
        let replies = old.try_get_u32_le().ok()?;
        out.put_u32_le(replies);
        for _ in 0..replies {
            out.put_slice(old.split_off(..8)?);
            let outcome = match old.try_get_u8().ok()? {
                u8::MAX => Outcome::Number(old.try_get_u64_le().ok()?),
                code => *OUTCOMES.get(usize::from(code))?,
            };
            outcome.encode(&mut out);
        }
    }
    old.is_empty().then_some(out)
}

// The commands in the entries of format 0.
//
// ```text
// command    [once] op:u8 clock_ms:u64 body
// once       17 session:u64 sequence:u64 behind:u32
// store      op = 1 set, 2 add, 3 replace, 4 append, 5 prepend, 6 cas
//            [cas:u64 when op = 6] flags:u32 deadline_ms:u64 klen:u8 key value (the rest)
// delete     op = 7   klen:u8 key
// arithmetic op = 8 incr, 9 decr   delta:u64 klen:u8 key
// check      op = 10  algorithm:u8
// verdict    op = 11  index:u64 digest:u64
// open       op = 16  session:u64
// ```
//
// Integers are little-endian.

const ONCE: u8 = 17;

/// The longest result of an append or prepend, whatever the largest value was.
const MAX_JOINED_BYTES: u32 = 1024 * 1024;

/// The same command in today's form. `None`: the bytes are no command of format 0.
pub(crate) fn convert_command(bytes: &[u8]) -> Option<Payload> {
    let mut converted = Vec::with_capacity(STAMP_BYTES + bytes.len());
    decode(bytes)?.encode(&mut converted);
    Some(Payload(Bytes::from(converted)))
}

/// Whether the bytes are a command of format 0.
pub(crate) fn is_command(bytes: &[u8]) -> bool {
    decode(bytes).is_some()
}

fn decode(mut bytes: &[u8]) -> Option<Command<'_>> {
    let bytes = &mut bytes;
    let (id, op) = match bytes.try_get_u8().ok()? {
        ONCE => (Some(take_id(bytes)?), bytes.try_get_u8().ok()?),
        op => (None, op),
    };
    let clock_ms = take_u64(bytes)?;
    let action = match op {
        10 => Action::Check { algorithm: bytes.try_get_u8().ok()? },
        11 => Action::Verdict { index: take_u64(bytes)?, digest: take_u64(bytes)? },
        16 => {
            let session = take_u64(bytes).filter(|session| *session != 0)?;
            Action::Write(Operation::OpenSession(OpenSession { session }))
        }
        op => Action::Format0(take_write(op, bytes)?),
    };
    bytes.is_empty().then_some(Command::new(clock_ms, id, action))
}

fn take_write<'a>(op: u8, bytes: &mut &'a [u8]) -> Option<Operation<&'a [u8]>> {
    let verb = match op {
        1 => StoreVerb::Set,
        2 => StoreVerb::Add,
        3 => StoreVerb::Replace,
        4 => StoreVerb::Append(MAX_JOINED_BYTES),
        5 => StoreVerb::Prepend(MAX_JOINED_BYTES),
        6 => StoreVerb::Cas(take_u64(bytes)?),
        7 => return Some(Operation::Delete(Delete { key: take_key(bytes)? })),
        8 | 9 => {
            let by = take_u64(bytes)?;
            let delta = if op == 8 { Delta::Incr(by) } else { Delta::Decr(by) };
            let key = take_key(bytes)?;
            return Some(Operation::Arithmetic(Arithmetic { key, delta, initial: None }));
        }
        _ => return None,
    };
    let flags = bytes.try_get_u32_le().ok()?;
    let exptime = expiry_s(take_u64(bytes)?).cast_signed();
    let key = take_key(bytes)?;
    Some(Operation::Store(Store { verb, key, flags, exptime, value: std::mem::take(bytes) }))
}

fn take_id(bytes: &mut &[u8]) -> Option<RequestId> {
    let session = take_u64(bytes).filter(|session| *session != 0)?;
    let sequence = take_u64(bytes)?;
    let done_below = sequence.checked_sub(bytes.try_get_u32_le().ok()?.into())?;
    Some(RequestId { session, sequence, done_below })
}

fn take_key<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::from(bytes.try_get_u8().ok()?);
    bytes.split_off(..length).filter(|_| (1..=MAX_KEY_BYTES).contains(&length))
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    bytes.try_get_u64_le().ok()
}

// The identity of format 0. It calls incarnations `runs`, and says nothing about the log.

/// Its `format`.
pub(crate) const FORMAT: u32 = 2;

/// The `format` with which it is written again. The fields are those of format 1. But the folder
/// has files that only this program and later ones read, and both earlier releases refuse this
/// number before they touch them.
pub(crate) const CONVERTED: u32 = 3;

/// Gives the object of an identity today's fields. Its `format` stays until it is written.
pub(crate) fn convert_identity(identity: &mut Value) {
    identity["incarnations"] = identity["runs"].take();
    if !identity["cluster"].is_null() {
        // A member had created its log. There are no high-water files that would say more.
        identity["log"] = json!({ "segment": 1, "offset": 64 });
    }
}
