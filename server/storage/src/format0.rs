//! Converts data in format 0, the on-disk format of the first release (b67f1a9). The readers of the
//! log, the checkpoint and the identity call these functions, all of which are pure.
//!
//! Format 0 files claim to be version 1, and the identity claims version 2, so they are recognized
//! by their structure:
//!
//! - A segment is in format 0 if its start record lacks the length of the file. `convert_command`
//!   converts each of its entries.
//! - A checkpoint or backup is in format 0 if its position block lacks the time of a delayed flush.
//!   `convert_position` and `convert_item` convert it.
//! - The identity is in format 0 if its `format` field is 2. `convert_identity` converts it.
//!
//! The readers of these files convert on the fly. As a result, every command can read format 0,
//! damage is reported at its real offset, and no disk space is needed for a converted copy.
//!
//! The directory of an embedded replica has a different layout, which the server's
//! `runtime/startup/embedded_format0.rs` rewrites.
//!
//! # The first start
//!
//! No original file is rewritten in place. Each step is an ordinary server operation, and is just
//! as crash-safe:
//!
//! 1. The identity is replaced. From then on, the old program refuses the directory.
//! 2. The high-water files are created. Until then, the identity is the evidence that a log exists.
//! 3. The first write seals the old segment, so that no segment mixes entries of two formats.
//! 4. Eventually a new checkpoint replaces the old one, and the old segments are freed or archived.
//!
//! # Why the replicas stay consistent
//!
//! Each server converts independently, and the servers' checkpoints and logs may end at different
//! indexes. The same write may be in one server's checkpoint, in another's log, and reach a third
//! from the leader. An entry keeps its index and term, and its conversion depends only on its
//! bytes, so the logs still match. Applying a converted write also yields exactly the same state as
//! converting a checkpoint that includes the write: see [`Action::Format0`].

use bytes::{Buf, BufMut, Bytes};
use model::limits::MAX_KEY_BYTES;
use model::operation::{
    Arithmetic, Delete, Delta, OpenSession, Operation, Outcome, Store, StoreVerb,
};
use serde_json::{Value, json};
use state::command::{Action, Command, MAX_STAMP_BYTES, Payload, RequestId};
use state::semantics::format0::ITEM_INDEX;

/// Converts a deadline from an entry or a checkpoint to Unix seconds, where 0 means no expiry. Only
/// embedding programs could set a deadline, because the servers of that release refused expiry
/// times.
fn expiry_s(deadline_ms: u64) -> u64 {
    /// The smallest absolute expiry time. memcached interprets smaller values as relative.
    const EARLIEST: u64 = 30 * 24 * 60 * 60 + 1;
    if deadline_ms == 0 { 0 } else { deadline_ms.div_ceil(1000).clamp(EARLIEST, u64::MAX / 1000) }
}

/// The length of the body of a segment's start record in format 0.
pub(crate) const START_BODY_BYTES: usize = 72;

// Conversion of checkpoint blocks from format 0 to format 1. The header, the block framing and the
// footer are the same in both formats.
//
// ```text
// position  index:u64 term:u64 cas counter:u64 clock_ms:u64 items:u64 seed:u64 id:u64 membership
// item      cas:u64 deadline_ms:u64 flags:u32 klen:u8 key value
// sessions  count:u32, then each id:u64 used_ms:u64 done_below:u64 count:u32 reply*
// reply     sequence:u64 code:u8 [number:u64 when code = 255]
// uses      count:u32, then for each session the index of its last use:u64
// ```

/// The kind of the `uses` block, which follows the sessions block.
pub(crate) const USES: u32 = 1 << 31 | 1;

/// The offset in the position block at which format 1 stores the time of a delayed flush.
const FLUSH_AT: usize = 4 * 8;

/// The start of 2020 in Unix seconds. Format 1 stores most deadlines as half seconds since this
/// time.
const ORIGIN_S: u64 = 1_577_836_800;

/// The outcome for each format 0 reply code. The last code meant that an append or prepend was too
/// large.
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

/// Converts the position block, which is the first block of a checkpoint.
pub(crate) fn convert_position(old: &[u8]) -> Option<Vec<u8>> {
    let (before, after) = old.split_at_checked(FLUSH_AT)?;
    Some([before, &0_u64.to_le_bytes(), after].concat())
}

/// Converts an item to the layout of format 1, replacing the contents of `out`.
pub(crate) fn convert_item(mut old: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let cas = old.try_get_u64_le().ok()?;
    let expiry_s = expiry_s(old.try_get_u64_le().ok()?);

    // Format 1 stores a deadline as half seconds since `ORIGIN_S`. A deadline outside that range is
    // stored in milliseconds in a separate field.
    let half_seconds = u32::try_from(2 * expiry_s.saturating_sub(ORIGIN_S)).unwrap_or(0);
    let has_wide_deadline = expiry_s != 0 && half_seconds == 0;
    let flags = old.try_get_u32_le().ok()?;
    let key_bytes = old.try_get_u8().ok()?;

    // The index and the CAS value are stored in as few bytes as they need. One header byte holds
    // both widths and two bits that announce the optional fields.
    let [index_bytes, cas_bytes] = [ITEM_INDEX, cas].map(|n| (n | 1).ilog2() as u8 / 8 + 1);
    out.clear();
    out.put_u32_le(half_seconds);
    let optional_bits = u8::from(flags != 0) << 6 | u8::from(has_wide_deadline) << 7;
    out.put_u8((index_bytes - 1) | (cas_bytes - 1) << 3 | optional_bits);
    out.put_u8(key_bytes);
    out.put_uint_le(ITEM_INDEX, index_bytes.into());
    out.put_uint_le(cas, cas_bytes.into());
    if flags != 0 {
        out.put_u32_le(flags);
        out.put_u8(0);
    }
    if has_wide_deadline {
        out.put_u64_le(expiry_s * 1000);
    }
    out.put_slice(old);
    Some(())
}

/// Returns an item block's contribution to the footer's `contents` field, which is the sum of the
/// XXH3-64 hashes of its items.
pub(crate) fn sum_item_hashes(block: &[u8]) -> u64 {
    let mut items = block.get(size_of::<u32>()..).unwrap_or_default();
    let next = || {
        let length = items.try_get_u32_le().ok()? as usize;
        items.split_off(..length)
    };
    std::iter::from_fn(next).map(xxhash_rust::xxh3::xxh3_64).fold(0, u64::wrapping_add)
}

/// Converts the sessions block. If there is no `uses` block, every session counts as last used at
/// index 0.
pub(crate) fn convert_sessions(mut old: &[u8], uses: Option<&[u8]>) -> Option<Vec<u8>> {
    let count = old.try_get_u32_le().ok()?;
    let mut uses = match uses {
        Some(uses) if uses.len() != 4 + 8 * count as usize => return None,
        uses => uses.map_or(&[][..], |uses| &uses[4..]),
    };
    let mut out = count.to_le_bytes().to_vec();
    for _ in 0..count {
        out.put_slice(old.split_off(..8)?);
        out.put_u64_le(uses.try_get_u64_le().unwrap_or(0));

        // The session id and the index of its last use are followed by `used_ms` and `done_below`,
        // which are unchanged.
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

// Conversion of the commands in format 0 log entries.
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

/// The code of the optional prefix that holds a command's request id.
const REQUEST_ID_PREFIX: u8 = 17;

/// The maximum size of the result of an append or prepend in format 0, regardless of the value size
/// limit.
const MAX_JOINED_BYTES: u32 = 1024 * 1024;

/// Re-encodes a format 0 command in the current format. Returns `None` if `bytes` is not a valid
/// format 0 command.
pub(crate) fn convert_command(bytes: &[u8]) -> Option<Payload> {
    let mut converted = Vec::with_capacity(MAX_STAMP_BYTES + bytes.len());
    decode(bytes)?.encode(&mut converted);
    Some(Payload(Bytes::from(converted)))
}

/// Returns whether `bytes` is a valid format 0 command.
pub(crate) fn is_command(bytes: &[u8]) -> bool {
    decode(bytes).is_some()
}

fn decode(mut bytes: &[u8]) -> Option<Command<'_>> {
    let bytes = &mut bytes;
    let (id, op) = match bytes.try_get_u8().ok()? {
        REQUEST_ID_PREFIX => (Some(take_id(bytes)?), bytes.try_get_u8().ok()?),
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

// Conversion of the format 0 identity, which calls incarnations `runs` and does not record the end
// of the log.

/// The value of the `format` field in a format 0 identity.
pub(crate) const FORMAT: u32 = 2;

/// The `format` that is written when a format 0 identity is saved again. The identity then has the
/// fields of format 1. However, the directory now contains files that neither the format 0 release
/// nor the format 1 release can read. Both reject this number, so they stop before touching those
/// files.
pub(crate) const CONVERTED: u32 = 3;

/// Converts the JSON object of a format 0 identity to the current fields. `format` is left
/// unchanged until the identity is saved.
pub(crate) fn convert_identity(identity: &mut Value) {
    identity["incarnations"] = identity["runs"].take();
    if !identity["cluster"].is_null() {
        // A cluster member must have created its log. Format 0 has no high-water files to show how
        // far the log reached, so record only its start.
        identity["log"] = json!({ "segment": 1, "offset": 64 });
    }
}
