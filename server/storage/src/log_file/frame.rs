//! Frames: the bytes around the body of each record. They distinguish a damaged record from one
//! that was never written completely. The page of [`log_file`](super) has the layout.

use bytes::{Buf, BufMut};

/// The length of a record's head, which lies before its body.
pub(super) const HEAD_BYTES: usize = 20;

/// The last byte of each record. A record that loses its end, whatever that is, changes in more
/// than one bit.
const END: u8 = 0xa5;

/// The length of a record without its body.
pub(super) const FRAME_BYTES: usize = HEAD_BYTES + 1;

/// The offset of the kind in the head.
const KIND_AT: usize = 18;

/// The highest kind.
pub(super) const LAST_KIND: u8 = 10;

/// CRC32C (Castagnoli), reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// What the head of a record takes from its position in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameContext {
    /// The segment's seed. It differs each time a file is used.
    pub(super) seed: u32,
    /// The record's offset in the file.
    pub(super) offset: u32,
    /// Everything before this offset is known to be durable.
    pub(super) durable: u32,
    /// The number of promises in the stream before the record, modulo 65536.
    pub(super) votes: u16,
}

/// The head of a record, whose own checksum is right.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Head {
    pub(super) kind: u8,
    pub(super) durable: u32,
    pub(super) votes: u16,
    /// The length of the body.
    pub(super) length: usize,
}

impl Head {
    /// The distance from this record to the next one.
    pub(super) fn total(&self) -> usize {
        FRAME_BYTES.saturating_add(self.length)
    }
}

/// The bytes at a place in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Found {
    /// A whole record.
    Record(Head),
    /// The head of a record, but not with its body.
    HeadAlone(Head),
    /// No record begins here.
    Nothing,
}

/// Appends a record to `out`. `context` is that of `out[0]`.
pub(super) fn put(
    out: &mut Vec<u8>,
    context: FrameContext,
    kind: u8,
    body: impl FnOnce(&mut Vec<u8>),
) {
    let at = out.len();
    let seed = context.seed ^ (context.offset + at as u32);
    out.put_slice(&[0; HEAD_BYTES]);
    body(out);
    out.put_u8(END);
    let (head, body) = out[at..].split_at_mut(HEAD_BYTES);
    let mut fields = &mut head[4..];
    fields.put_u32_le(crc32c::crc32c_append(seed, body));
    fields.put_u32_le(body.len() as u32 - 1);
    fields.put_u32_le(context.durable);
    fields.put_u16_le(context.votes);
    fields.put_u8(kind);
    let check = crc32c::crc32c_append(seed, &head[4..]);
    head[..4].copy_from_slice(&check.to_le_bytes());
}

/// Examines the beginning of `bytes`, which lies at `offset` in a segment.
///
/// Bytes of the same length always get different checksums from different starting values. So a
/// record from another use of the file, or one that was copied to another offset, is never valid.
pub(super) fn look(bytes: &[u8], seed: u32, offset: usize) -> Found {
    let Some(head) = head(bytes, seed, offset) else { return Found::Nothing };
    if body_holds(bytes, head, seed, offset) { Found::Record(head) } else { Found::HeadAlone(head) }
}

/// The valid head at the beginning of `bytes`, if there is one.
pub(super) fn head(bytes: &[u8], seed: u32, offset: usize) -> Option<Head> {
    let head = bytes.get(..HEAD_BYTES)?;
    let parsed = parse(head);
    // Cheap tests come first, and refuse most garbage.
    if !(1..=LAST_KIND).contains(&parsed.kind)
        || head[HEAD_BYTES - 1] != 0
        || parsed.durable as usize > offset
    {
        return None;
    }
    let check = crc32c::crc32c_append(seed ^ offset as u32, &head[4..]);
    ((&head[..4]).get_u32_le() == check).then_some(parsed)
}

/// Reads the fields of a head without checking them.
pub(super) fn parse(head: &[u8]) -> Head {
    let mut fields = &head[8..HEAD_BYTES];
    let length = fields.get_u32_le() as usize;
    let durable = fields.get_u32_le();
    let votes = fields.get_u16_le();
    Head { kind: fields.get_u8(), durable, votes, length }
}

fn body_holds(bytes: &[u8], head: Head, seed: u32, offset: usize) -> bool {
    body_difference(bytes, head, seed, offset) == Some(0)
}

/// The difference between the body's checksum in the head and the actual one. `None`: the file ends
/// before the body does.
fn body_difference(bytes: &[u8], head: Head, seed: u32, offset: usize) -> Option<u32> {
    let body = bytes.get(HEAD_BYTES..head.total())?;
    let stored = (&bytes[4..8]).get_u32_le();
    Some(stored ^ crc32c::crc32c_append(seed ^ offset as u32, body))
}

/// The one bit by which a record differs from its checksums.
#[derive(Clone, Copy, Debug)]
pub(super) struct WrongBit {
    /// The record's correct head.
    pub(super) head: Head,
    /// The offset of the bit's byte in the record.
    pub(super) at: usize,
    pub(super) mask: u8,
}

/// Finds the wrong bit of the record at the beginning of `bytes`, if it is off by exactly one.
///
/// Any other change looks like that with a probability of 2⁻³² for each bit of the record. That is too
/// much to correct the bit.
pub(super) fn one_bit_off(bytes: &[u8], seed: u32, offset: usize) -> Option<WrongBit> {
    if let Some(head) = head(bytes, seed, offset) {
        let difference = body_difference(bytes, head, seed, offset)?;
        let from_end = bit_for(difference, head.total() - HEAD_BYTES)?;
        let last = head.total() - 1;
        let bit = WrongBit { head, at: last - from_end / 8, mask: 0x80 >> (from_end % 8) };
        // A record that also lacks its end matches only by chance.
        let end = if bit.at == last { END ^ bit.mask } else { END };
        return (bytes[last] == end).then_some(bit);
    }
    let mut flipped: [u8; HEAD_BYTES] = bytes.get(..HEAD_BYTES)?.try_into().ok()?;
    for bit in 0..HEAD_BYTES * 8 {
        flipped[bit / 8] ^= 1 << (bit % 8);
        if let Some(head) = head_and_body(&flipped, bytes, seed, offset) {
            return Some(WrongBit { head, at: bit / 8, mask: 1 << (bit % 8) });
        }
        flipped[bit / 8] ^= 1 << (bit % 8);
    }
    None
}

/// The head of the record at `bytes`, if `other` is the right head for its body.
fn head_and_body(other: &[u8], bytes: &[u8], seed: u32, offset: usize) -> Option<Head> {
    let head = head(other, seed, offset)?;
    let body = bytes.get(HEAD_BYTES..head.total())?;
    let stored = (&other[4..8]).get_u32_le();
    (stored == crc32c::crc32c_append(seed ^ offset as u32, body)).then_some(head)
}

/// The bit among `length` bytes, counted from their end, whose flip changes a CRC by `difference`. A
/// CRC is linear, so the effect of a bit does not depend on the others. Each bit further from the end
/// is one more step of the division.
fn bit_for(difference: u32, length: usize) -> Option<usize> {
    let mut change = POLYNOMIAL;
    for from_end in 0..length * 8 {
        if change == difference {
            return Some(from_end);
        }
        change = (change >> 1) ^ if change & 1 == 1 { POLYNOMIAL } else { 0 };
    }
    None
}

/// The first place from `from` on where a whole record begins.
pub(super) fn next_record(bytes: &[u8], seed: u32, from: usize) -> Option<usize> {
    next(bytes, from, |at| matches!(look(&bytes[at..], seed, at), Found::Record(_)))
}

/// The first place from `from` on where a valid head lies, and that head.
pub(super) fn next_head(bytes: &[u8], seed: u32, from: usize) -> Option<(usize, Head)> {
    let at = next(bytes, from, |at| head(&bytes[at..], seed, at).is_some())?;
    head(&bytes[at..], seed, at).map(|head| (at, head))
}

fn next(bytes: &[u8], from: usize, is_it: impl Fn(usize) -> bool) -> Option<usize> {
    const STEP: usize = 256;
    let mut kind_at = from + KIND_AT;
    while kind_at < bytes.len() {
        let end = bytes.len().min(kind_at + STEP);
        // No record begins among zeros, because its kind is not 0.
        if !is_zero(&bytes[kind_at..end]) {
            let plausible = |at: &usize| (1..=LAST_KIND).contains(&bytes[at + KIND_AT]);
            let found = (kind_at - KIND_AT..end - KIND_AT).filter(plausible).find(|at| is_it(*at));
            if found.is_some() {
                return found;
            }
        }
        kind_at = end;
    }
    None
}

/// Whether all of `bytes` are zeros.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    // In steps that the compiler turns into wide operations.
    bytes.chunks(256).all(|step| step.iter().fold(0, |all, byte| all | byte) == 0)
}
