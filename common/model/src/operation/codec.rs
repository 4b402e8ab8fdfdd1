//! Encodes and decodes the fields of operations.
//!
//! The files next to this one use these helpers to write each [`Operation`](super::Operation) into
//! a log entry or a frame between nodes. Integers are little-endian. *Packed keys* are several keys
//! stored back to back in one buffer, each preceded by its length.

use bytes::{Buf, BufMut, Bytes};

use crate::item::{CHANNELS_DB, Db, is_plain_key, put_db, take_db};
use crate::limits::MAX_KEY_BYTES;

/// An error from decoding an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OperationError {
    /// The input ended too early.
    #[error("the operation is cut short")]
    Short,
    /// The operation code is unknown.
    #[error("unknown operation code {0}: written by a newer version?")]
    Unknown(u8),
    /// A key is empty or longer than 250 bytes.
    #[error("a key of {0} bytes")]
    KeyLength(usize),
    /// The session ID is 0, which is reserved to mean no session.
    #[error("a session with the id 0")]
    NoSession,
    /// The options are not valid for this operation.
    #[error("options that are not known: written by a newer version?")]
    Options,
    /// This many unexpected bytes follow the operation.
    #[error("{0} bytes follow the operation: written by a newer version?")]
    Long(usize),
}

/// A buffer from which an operation is decoded: either a log entry or a received frame.
pub trait Input: Buf {
    /// The type of the decoded keys and values.
    type Slice: AsRef<[u8]>;

    /// Consumes the next `length` bytes, or returns `None` if fewer remain.
    fn take_slice(&mut self, length: usize) -> Option<Self::Slice>;
}

impl<'a> Input for &'a [u8] {
    type Slice = &'a [u8];

    #[inline]
    fn take_slice(&mut self, length: usize) -> Option<&'a [u8]> {
        let (slice, rest) = self.split_at_checked(length)?;
        *self = rest;
        Some(slice)
    }
}

impl Input for Bytes {
    type Slice = Bytes;

    #[inline]
    fn take_slice(&mut self, length: usize) -> Option<Bytes> {
        (length <= self.len()).then(|| self.split_to(length))
    }
}

#[inline]
pub(super) fn u8(input: &mut impl Buf) -> Result<u8, OperationError> {
    input.try_get_u8().map_err(|_| OperationError::Short)
}

#[inline]
pub(super) fn u32(input: &mut impl Buf) -> Result<u32, OperationError> {
    input.try_get_u32_le().map_err(|_| OperationError::Short)
}

#[inline]
pub(super) fn u64(input: &mut impl Buf) -> Result<u64, OperationError> {
    input.try_get_u64_le().map_err(|_| OperationError::Short)
}

/// Appends several short fields, totaling at most `N` bytes, in a single write. The buffers for
/// frames and entries check their capacity on every write, which takes longer than copying a
/// number.
#[inline]
pub fn put_fields<const N: usize>(out: &mut impl BufMut, put: impl FnOnce(&mut &mut [u8])) {
    let mut fields = [0; N];
    let mut free = &mut fields[..];
    put(&mut free);
    let length = N - free.len();
    out.put_slice(&fields[..length]);
}

/// Appends a flag byte followed by the options that are set. The low four bits of the byte indicate
/// which options are present, and the high bits are taken from `extra_bits`.
pub(super) fn put_options(options: [Option<u64>; 4], extra_bits: u8, out: &mut impl BufMut) {
    let bits = options.iter().rev().fold(0, |bits, option| bits << 1 | u8::from(option.is_some()));
    out.put_u8(bits | extra_bits);
    options.into_iter().flatten().for_each(|option| out.put_u64_le(option));
}

pub(super) fn options_bytes(options: [Option<u64>; 4]) -> usize {
    1 + 8 * options.iter().flatten().count()
}

/// Reads the options and the extra bits written by [`put_options`].
pub(super) fn options(input: &mut impl Buf) -> Result<([Option<u64>; 4], u8), OperationError> {
    let bits = u8(input)?;
    let mut options = [None; 4];
    for (bit, option) in options.iter_mut().enumerate() {
        if bits & 1 << bit != 0 {
            *option = Some(u64(input)?);
        }
    }
    Ok((options, bits & 0xf0))
}

/// Returns the encoded length of a key.
pub(super) fn key_bytes(key: &impl AsRef<[u8]>) -> usize {
    1 + key.as_ref().len()
}

pub(super) fn put_key(key: &impl AsRef<[u8]>, out: &mut impl BufMut) {
    out.put_u8(key_length(key));
    out.put_slice(key.as_ref());
}

/// Returns the length byte that precedes a key.
#[inline]
pub(super) fn key_length(key: &impl AsRef<[u8]>) -> u8 {
    let length = key.as_ref().len();
    debug_assert!((1..=MAX_KEY_BYTES).contains(&length));
    length as u8
}

#[inline]
pub(super) fn key<I: Input>(input: &mut I) -> Result<I::Slice, OperationError> {
    let length = usize::from(u8(input)?);
    if !(1..=MAX_KEY_BYTES).contains(&length) {
        return Err(OperationError::KeyLength(length));
    }
    input.take_slice(length).ok_or(OperationError::Short)
}

/// Appends a key to a list of packed keys, as `length:u8 bytes`.
pub fn pack_key(key: &[u8], out: &mut impl BufMut) {
    put_key(&key, out);
}

/// Returns an iterator over keys that were packed by [`pack_key`].
pub fn packed_keys(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || key(&mut packed).ok())
}

/// Checks that `packed` consists of one or more keys and nothing else.
///
/// # Errors
/// Returns [`OperationError::Short`] or [`OperationError::KeyLength`] for the first invalid key.
pub fn check_packed(mut packed: &[u8]) -> Result<(), OperationError> {
    key(&mut packed)?;
    while !packed.is_empty() {
        key(&mut packed)?;
    }
    Ok(())
}

/// Appends a key of any database to a list of packed keys.
///
/// Since format 3, a key that is not [plain](is_plain_key) is encoded as `0:u8 ordinal:number
/// length:u16 bytes`. Since format 7, a length of `u16::MAX` is followed by another `u16` that
/// holds the rest of the length.
pub fn pack_any_key(db: Db, key: &[u8], out: &mut impl BufMut) {
    if is_plain_key(db, key) {
        return pack_key(key, out);
    }
    out.put_u8(0);
    put_db(db, out);
    out.put_u16_le(key.len().try_into().unwrap_or(u16::MAX));
    if let Some(rest) = key.len().checked_sub(u16::MAX.into()) {
        out.put_u16_le(rest as u16);
    }
    out.put_slice(key);
}

/// Returns an iterator over the databases and keys that were packed by [`pack_any_key`].
pub fn any_packed_keys(mut packed: &[u8]) -> impl Iterator<Item = (Db, &[u8])> {
    std::iter::from_fn(move || take_any_key(&mut packed).ok())
}

/// Like [`check_packed`], but for keys packed by [`pack_any_key`].
///
/// # Errors
/// Returns the error for the first invalid key.
pub fn check_any_packed(mut packed: &[u8]) -> Result<(), OperationError> {
    take_any_key(&mut packed)?;
    while !packed.is_empty() {
        take_any_key(&mut packed)?;
    }
    Ok(())
}

/// Reads one key written by [`pack_any_key`], and returns it with its database.
fn take_any_key<'a>(input: &mut &'a [u8]) -> Result<(Db, &'a [u8]), OperationError> {
    // A plain key starts with its length, which is never 0. A leading 0 marks the longer form.
    let Some(mut rest) = input.strip_prefix(&[0]) else { return Ok((0, key(input)?)) };
    let db = take_db(&mut rest).filter(|db| *db != CHANNELS_DB);

    // If no valid ordinal and length follow, read the input as a plain key. That fails with
    // `KeyLength(0)`.
    let (Some(db), &[low, high, ref rest @ ..]) = (db, rest) else {
        return Ok((0, key(input)?));
    };
    *input = rest;
    let mut length = usize::from(u16::from_le_bytes([low, high]));
    if length == usize::from(u16::MAX) {
        let more = input.take_slice(2).ok_or(OperationError::Short)?;
        length += usize::from(u16::from_le_bytes([more[0], more[1]]));
    }
    Ok((db, input.take_slice(length).ok_or(OperationError::Short)?))
}

/// Takes all remaining bytes.
#[inline]
pub(super) fn rest<I: Input>(input: &mut I) -> Result<I::Slice, OperationError> {
    input.take_slice(input.remaining()).ok_or(OperationError::Short)
}
