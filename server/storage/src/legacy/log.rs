//! Converts the commands in format 0 log entries.
//!
//! ```text
//! command    [once] op:u8 clock_ms:u64 body
//! once       17 session:u64 sequence:u64 behind:u32
//! store      op = 1 set, 2 add, 3 replace, 4 append, 5 prepend, 6 cas
//!            [cas:u64 when op = 6] flags:u32 deadline_ms:u64 klen:u8 key value (the rest)
//! delete     op = 7   klen:u8 key
//! arithmetic op = 8 incr, 9 decr   delta:u64 klen:u8 key
//! check      op = 10  algorithm:u8
//! verdict    op = 11  index:u64 digest:u64
//! open       op = 16  session:u64
//! ```
//!
//! Integers are little-endian.

use bytes::{Buf, Bytes};
use model::limits::MAX_KEY_BYTES;
use model::operation::{Arithmetic, Delete, Delta, OpenSession, Operation, Store, StoreVerb};
use state::command::{Action, Command, MAX_STAMP_BYTES, Payload, RequestId};

/// The length of the body of a segment's start record in format 0.
const START_BODY_BYTES: usize = 72;

/// The code of the optional prefix that holds a command's request id.
const REQUEST_ID_PREFIX: u8 = 17;

/// The maximum size of the result of an append or prepend in format 0, regardless of the value size
/// limit.
const MAX_JOINED_BYTES: u32 = 1024 * 1024;

/// The encoding of the commands in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Encoding {
    /// Each command begins with a stamp that names its format, so it needs no conversion.
    Current,
    Format0,
}

impl Encoding {
    /// Returns the encoding of a segment whose start record has a body of `length` bytes.
    pub(crate) fn of_start_record(length: usize) -> Self {
        if length == START_BODY_BYTES { Encoding::Format0 } else { Encoding::Current }
    }

    /// Returns the encoding that a command appears to have. This is a guess for segments whose start
    /// record is damaged.
    pub(crate) fn of_command(bytes: &[u8]) -> Self {
        if decode(bytes).is_some() { Encoding::Format0 } else { Encoding::Current }
    }

    /// Returns a command in the current encoding, or `None` if it cannot be converted.
    #[inline]
    pub(crate) fn convert(self, command: Payload) -> Option<Payload> {
        if self == Encoding::Current {
            return Some(command);
        }
        let mut converted = Vec::with_capacity(MAX_STAMP_BYTES + command.0.len());
        decode(&command.0)?.encode(&mut converted);
        Some(Payload(Bytes::from(converted)))
    }
}

/// Converts a deadline from an entry or a checkpoint to Unix seconds, where 0 means no expiry. Only
/// embedding programs could set a deadline, because the servers of that release refused expiry
/// times.
pub(super) fn expiry_s(deadline_ms: u64) -> u64 {
    /// The smallest absolute expiry time. memcached interprets smaller values as relative.
    const EARLIEST: u64 = 30 * 24 * 60 * 60 + 1;
    if deadline_ms == 0 { 0 } else { deadline_ms.div_ceil(1000).clamp(EARLIEST, u64::MAX / 1000) }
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
