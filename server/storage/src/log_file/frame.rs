//! The framing around each record's body, which makes it possible to tell a damaged record from one
//! that was never completely written. See [`log_file`](super) for the layout.

use bytes::{Buf, BufMut};

/// The length of the header that precedes a record's body.
pub(super) const RECORD_HEADER_BYTES: usize = 20;

/// The last byte of every record. Without it, a torn record whose body ends in mostly zeros could
/// differ from the intact record in only one bit, and would be mistaken for a bit flip on the disk.
const END: u8 = 0xa5;

/// The length of a record without its body.
pub(super) const FRAME_BYTES: usize = RECORD_HEADER_BYTES + 1;

/// The offset of the kind within the record header.
const KIND_AT: usize = 18;

/// The highest valid record kind.
pub(super) const LAST_KIND: u8 = 10;

/// The CRC32C (Castagnoli) polynomial, in reflected form.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The inputs to a record's header that depend on its position in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameContext {
    /// The segment's checksum seed, which changes each time the file is reused.
    pub(super) seed: u32,
    /// The record's offset in the file.
    pub(super) offset: u32,
    /// Everything before this offset is known to be durable.
    pub(super) durable: u32,
    /// The number of promise records (term and vote) that precede the record in the log,
    /// modulo 65536.
    pub(super) votes: u16,
}

/// A decoded record header whose own checksum is valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RecordHeader {
    pub(super) kind: u8,
    pub(super) durable: u32,
    pub(super) votes: u16,
    /// The length of the body.
    pub(super) length: usize,
}

impl RecordHeader {
    /// Returns the length of the record including its framing.
    pub(super) fn total(&self) -> usize {
        FRAME_BYTES.saturating_add(self.length)
    }
}

/// What was found at an offset in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ProbeResult {
    /// An intact record.
    Record(RecordHeader),
    /// A valid record header whose body is missing or damaged.
    HeaderOnly(RecordHeader),
    /// No record begins here.
    Nothing,
}

/// Appends a framed record to `out`. `context.offset` must be the file offset of `out[0]`.
pub(super) fn put(
    out: &mut Vec<u8>,
    context: FrameContext,
    kind: u8,
    body: impl FnOnce(&mut Vec<u8>),
) {
    let at = out.len();
    let seed = context.seed ^ (context.offset + at as u32);
    out.put_slice(&[0; RECORD_HEADER_BYTES]);
    body(out);
    out.put_u8(END);
    let (head, body) = out[at..].split_at_mut(RECORD_HEADER_BYTES);
    let mut fields = &mut head[4..];
    fields.put_u32_le(crc32c::crc32c_append(seed, body));
    fields.put_u32_le(body.len() as u32 - 1);
    fields.put_u32_le(context.durable);
    fields.put_u16_le(context.votes);
    fields.put_u8(kind);
    let check = crc32c::crc32c_append(seed, &head[4..]);
    head[..4].copy_from_slice(&check.to_le_bytes());
}

/// Checks whether a record starts at the beginning of `bytes`, which is at `offset` in its segment.
///
/// For inputs of the same length, different CRC seeds always produce different checksums. A record
/// from an earlier use of the file, or one copied to another offset, is therefore never valid.
pub(super) fn probe(bytes: &[u8], seed: u32, offset: usize) -> ProbeResult {
    let Some(head) = head(bytes, seed, offset) else { return ProbeResult::Nothing };
    if body_is_valid(bytes, head, seed, offset) {
        ProbeResult::Record(head)
    } else {
        ProbeResult::HeaderOnly(head)
    }
}

/// Returns the record header at the beginning of `bytes`, if it is valid.
pub(super) fn head(bytes: &[u8], seed: u32, offset: usize) -> Option<RecordHeader> {
    let head = bytes.get(..RECORD_HEADER_BYTES)?;
    let parsed = parse(head);
    // Reject most garbage with cheap checks before computing the checksum.
    if !(1..=LAST_KIND).contains(&parsed.kind)
        || head[RECORD_HEADER_BYTES - 1] != 0
        || parsed.durable as usize > offset
    {
        return None;
    }
    let check = crc32c::crc32c_append(seed ^ offset as u32, &head[4..]);
    ((&head[..4]).get_u32_le() == check).then_some(parsed)
}

/// Decodes a record header without validating it.
pub(super) fn parse(head: &[u8]) -> RecordHeader {
    let mut fields = &head[8..RECORD_HEADER_BYTES];
    let length = fields.get_u32_le() as usize;
    let durable = fields.get_u32_le();
    let votes = fields.get_u16_le();
    RecordHeader { kind: fields.get_u8(), durable, votes, length }
}

fn body_is_valid(bytes: &[u8], head: RecordHeader, seed: u32, offset: usize) -> bool {
    body_difference(bytes, head, seed, offset) == Some(0)
}

/// Returns the XOR of the body's stored and actual checksums, or `None` if the file ends before the
/// body does.
fn body_difference(bytes: &[u8], head: RecordHeader, seed: u32, offset: usize) -> Option<u32> {
    let body = bytes.get(RECORD_HEADER_BYTES..head.total())?;
    let stored = (&bytes[4..8]).get_u32_le();
    Some(stored ^ crc32c::crc32c_append(seed ^ offset as u32, body))
}

/// The single flipped bit that explains why a record fails its checksums.
#[derive(Clone, Copy, Debug)]
pub(super) struct FlippedBit {
    /// The record's header, with the bit corrected.
    pub(super) head: RecordHeader,
    /// The offset, within the record, of the byte that contains the bit.
    pub(super) at: usize,
    pub(super) mask: u8,
}

/// Locates the flipped bit if the record at the beginning of `bytes` is wrong by exactly one bit.
///
/// Do not use the result to correct the record. Other corruption can produce the same checksum as a
/// single flip, with a probability of 2⁻³² per bit of the record, which is too high a risk.
pub(super) fn find_flipped_bit(bytes: &[u8], seed: u32, offset: usize) -> Option<FlippedBit> {
    // If the header is valid, the bit must be in the body, where the checksum difference locates
    // it.
    if let Some(head) = head(bytes, seed, offset) {
        let difference = body_difference(bytes, head, seed, offset)?;
        let from_end = bit_for(difference, head.total() - RECORD_HEADER_BYTES)?;
        let last = head.total() - 1;
        let bit = FlippedBit { head, at: last - from_end / 8, mask: 0x80 >> (from_end % 8) };
        // If the end marker is wrong as well, the checksum matched a single flip only by chance.
        let end = if bit.at == last { END ^ bit.mask } else { END };
        return (bytes[last] == end).then_some(bit);
    }

    // Otherwise, try flipping each bit of the header until both checksums match.
    let mut flipped: [u8; RECORD_HEADER_BYTES] =
        bytes.get(..RECORD_HEADER_BYTES)?.try_into().ok()?;
    for bit in 0..RECORD_HEADER_BYTES * 8 {
        flipped[bit / 8] ^= 1 << (bit % 8);
        if let Some(head) = head_and_body(&flipped, bytes, seed, offset) {
            return Some(FlippedBit { head, at: bit / 8, mask: 1 << (bit % 8) });
        }
        flipped[bit / 8] ^= 1 << (bit % 8);
    }
    None
}

/// Returns the decoded header if `other` is a valid header for the body of the record in `bytes`.
fn head_and_body(other: &[u8], bytes: &[u8], seed: u32, offset: usize) -> Option<RecordHeader> {
    let head = head(other, seed, offset)?;
    let body = bytes.get(RECORD_HEADER_BYTES..head.total())?;
    let stored = (&other[4..8]).get_u32_le();
    (stored == crc32c::crc32c_append(seed ^ offset as u32, body)).then_some(head)
}

/// Finds the bit whose flip changes the CRC of `length` bytes by `difference`, and returns its
/// position counted from the end.
///
/// A CRC is linear, so the effect of flipping a bit does not depend on the other bits. Each bit
/// further from the end adds one step of the polynomial division.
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

/// Returns the offset of the first intact record at or after `from`.
pub(super) fn next_record(bytes: &[u8], seed: u32, from: usize) -> Option<usize> {
    find_offset(bytes, from, |at| matches!(probe(&bytes[at..], seed, at), ProbeResult::Record(_)))
}

/// Returns the first valid record header at or after `from`, with its offset.
pub(super) fn next_head(bytes: &[u8], seed: u32, from: usize) -> Option<(usize, RecordHeader)> {
    let at = find_offset(bytes, from, |at| head(&bytes[at..], seed, at).is_some())?;
    head(&bytes[at..], seed, at).map(|head| (at, head))
}

/// Returns the first offset at or after `from` that has a valid kind byte and satisfies `is_match`.
fn find_offset(bytes: &[u8], from: usize, is_match: impl Fn(usize) -> bool) -> Option<usize> {
    const STEP: usize = 256;
    let mut kind_at = from + KIND_AT;
    while kind_at < bytes.len() {
        let end = bytes.len().min(kind_at + STEP);
        // Skip runs of zeros, because no record has kind 0.
        if !is_zero(&bytes[kind_at..end]) {
            let plausible = |at: &usize| (1..=LAST_KIND).contains(&bytes[at + KIND_AT]);
            let found =
                (kind_at - KIND_AT..end - KIND_AT).filter(plausible).find(|at| is_match(*at));
            if found.is_some() {
                return found;
            }
        }
        kind_at = end;
    }
    None
}

/// Returns whether `bytes` contains only zeros.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    // Fold fixed-size chunks so that the compiler can vectorize the loop.
    bytes.chunks(256).all(|step| step.iter().fold(0, |all, byte| all | byte) == 0)
}
