//! The commands in the entries of format 0.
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
use state::command::{Action, Command, Payload, RequestId, STAMP_BYTES};

use super::expiry_s;

const ONCE: u8 = 17;

/// The longest result of an append or prepend, whatever the largest value was.
const MAX_JOINED_BYTES: u32 = 1024 * 1024;

/// The same command in today's form. `None`: the bytes are no command of format 0.
pub(crate) fn convert(bytes: &[u8]) -> Option<Payload> {
    let mut converted = Vec::with_capacity(STAMP_BYTES + bytes.len());
    decode(bytes)?.encode(&mut converted);
    Some(Payload(Bytes::from(converted)))
}

/// Whether the bytes are a command of format 0.
pub(crate) fn is_one(bytes: &[u8]) -> bool {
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
