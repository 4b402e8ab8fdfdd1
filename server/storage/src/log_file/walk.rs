//! Examines the bytes of a log segment to find its records, its damaged ranges and any *torn
//! write*, which is a last write that a crash left incomplete. Records are not interpreted here, so
//! the `scan` module can examine one segment while it replays another.

use super::frame::{
    self, ProbeResult, RECORD_HEADER_BYTES, RecordHeader, find_flipped_bit, is_zero, next_head,
    next_record, probe,
};
use super::record::SEAL;
use super::segment::HEADER_BYTES;

/// Bytes that once contained valid records, but no longer do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Gap {
    pub(super) at: usize,
    pub(super) end: usize,
    /// The kind of the damaged record, if there is only one and its head can be read.
    pub(super) kind: Option<u8>,
    pub(super) what: &'static str,
}

/// The layout of a segment as found by `walk`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Walk {
    /// The damaged ranges before `end`, in ascending order.
    pub(super) gaps: Vec<Gap>,
    /// The end of the last record or gap.
    pub(super) end: usize,
    /// Whether the records end with a seal, so that the log continues in the next segment.
    pub(super) sealed: bool,
    /// A description of the evidence, if an unknown number of records starting at `end` has been
    /// lost.
    pub(super) lost: Option<&'static str>,
    /// The end of the bytes that an unfinished write may have left after `end`.
    pub(super) torn_to: Option<usize>,
}

/// What is known about a segment before its records are examined.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentFacts<'a> {
    pub(super) seed: u32,
    /// Whether the file was filled with zeros, as opposed to being reused from an old segment.
    pub(super) zeroed: bool,
    /// Whether a later segment contains records, which proves that this segment was complete and
    /// durable.
    pub(super) complete: bool,
    /// Everything before this offset is known to have been durable.
    pub(super) durable: usize,
    /// The length of the file when its first record was written.
    pub(super) length: usize,
    /// The ranges that the disk could not read.
    pub(super) unreadable: &'a [(usize, usize)],
}

/// Finds the records of a segment.
pub(super) fn walk(bytes: &[u8], known: SegmentFacts<'_>) -> Walk {
    let mut walk = Walk { end: HEADER_BYTES, ..Walk::default() };
    // Everything before this offset was durable when a later record was written.
    let mut durable = if known.complete { usize::MAX } else { known.durable };
    let mut at = HEADER_BYTES;
    loop {
        match probe(bytes.get(at..).unwrap_or_default(), known.seed, at) {
            ProbeResult::Record(head) => {
                durable = durable.max(head.durable as usize);
                at += head.total();
                walk.end = at;
                if head.kind == SEAL {
                    walk.sealed = true;
                    break;
                }
            }
            found => {
                let Some(next) = next_intact_record(bytes, known.seed, at, found) else { break };
                walk.gaps.push(Gap {
                    at,
                    end: next,
                    kind: kind_of(found, next - at),
                    what: BAD_CHECKSUM,
                });
                at = next;
            }
        }
    }
    classify_gaps(bytes, known, durable, &mut walk);
    walk
}

/// The smallest unit of a write that a power failure can omit.
const SECTOR_BYTES: usize = 512;

// The descriptions of damage that are reported to the operator.
const BAD_CHECKSUM: &str = "the checksum of the record does not match";
const UNREADABLE: &str = "it cannot be read";
const ONE_BIT: &str = "one bit of the record has changed";
const RECORDS_MISSING: &str = "records that were here are gone";
const FILE_TRUNCATED: &str = "the file was longer, and records may be gone with the rest";

/// Returns the offset of the next intact record after the invalid bytes at `at`.
fn next_intact_record(bytes: &[u8], seed: u32, at: usize, found: ProbeResult) -> Option<usize> {
    if let ProbeResult::HeaderOnly(head) = found {
        let next = at.saturating_add(head.total());
        if matches!(
            probe(bytes.get(next..).unwrap_or_default(), seed, next),
            ProbeResult::Record(_)
        ) {
            return Some(next);
        }
    }
    next_record(bytes, seed, at + 1)
}

/// Returns the kind of a record that has an intact header but a damaged body, provided that the
/// record is exactly `bytes` long.
fn kind_of(found: ProbeResult, bytes: usize) -> Option<u8> {
    match found {
        ProbeResult::HeaderOnly(head) if head.total() == bytes => Some(head.kind),
        _ => None,
    }
}

/// Classifies each gap as either damage or a torn write.
///
/// If the machine crashes during a write, any part of the write may have reached the disk, even
/// later pages without earlier ones. However, each record states how much was durable when it was
/// written. A gap below that offset was once valid, so it is damage. A [`flipped_record`] is also
/// damage.
fn classify_gaps(bytes: &[u8], known: SegmentFacts<'_>, durable: usize, walk: &mut Walk) {
    let is_damage = |gap: &mut Gap| {
        let unreadable = overlaps(known.unreadable, gap.at, gap.end);
        if unreadable {
            gap.what = UNREADABLE;
        }
        if gap.at < durable || unreadable {
            return true;
        }
        let head = flipped_record(bytes, known, gap.at);
        if let Some(head) = head {
            gap.kind = kind_of(ProbeResult::HeaderOnly(head), gap.end - gap.at);
            gap.what = ONE_BIT;
        }
        head.is_some()
    };

    // The first gap that was never provably valid begins a torn write. Everything after it is
    // discarded, including intact records.
    if let Some(torn) = walk.gaps.iter_mut().position(|gap| !is_damage(gap)) {
        walk.end = walk.gaps[torn].at;
        walk.gaps.truncate(torn);
        walk.sealed = false;
        walk.torn_to = Some(written_end(bytes, known, walk.end).max(walk.end));
        return;
    }
    if walk.sealed {
        return;
    }
    if known.complete {
        // The segment must once have ended with a seal, so all of its remainder is damage.
        let what = "the segment is not complete";
        walk.gaps.push(Gap { at: walk.end, end: bytes.len(), kind: None, what });
        walk.end = bytes.len();
        return;
    }
    classify_tail(bytes, known, walk);
}

/// Examines the bytes after the last record of a segment that is still being written.
fn classify_tail(bytes: &[u8], known: SegmentFacts<'_>, walk: &mut Walk) {
    let at = walk.end;
    let tail = bytes.get(at..).unwrap_or_default();
    let here = probe(tail, known.seed, at);
    let (end, kind) = match here {
        ProbeResult::Record(head) | ProbeResult::HeaderOnly(head) => {
            (at + head.total(), Some(head.kind))
        }
        ProbeResult::Nothing => (at + RECORD_HEADER_BYTES, None),
    };
    let mut damaged = |end: usize, kind, what| {
        walk.gaps.push(Gap { at, end, kind, what });
        walk.end = end;
    };

    // The invalid bytes count as damage if the disk cannot read them, if they are a record with one
    // flipped bit, or if they are a record that was known to be durable.
    if overlaps(known.unreadable, at, end) {
        damaged(if kind.is_some() { end } else { bytes.len() }, kind, UNREADABLE);
    } else if is_zero(&tail[..tail.len().min(RECORD_HEADER_BYTES)]) {
        // This is unused space. It cannot be a flipped record, because no record is one bit away
        // from all zeros.
    } else if let Some(head) = flipped_record(bytes, known, at) {
        damaged(at + head.total(), Some(head.kind), ONE_BIT);
    } else if kind.is_some() && at < known.durable && end <= bytes.len() {
        damaged(end, kind, BAD_CHECKSUM);
    }

    // Records are lost if they end before the offset known to be durable. They may also be lost if
    // the file has been truncated and no unused space follows the last record.
    let next = bytes.get(walk.end..walk.end + RECORD_HEADER_BYTES);
    if walk.end < known.durable {
        walk.lost = Some(RECORDS_MISSING);
    } else if bytes.len() < known.length && !next.is_some_and(is_zero) {
        walk.lost = Some(FILE_TRUNCATED);
    }

    // Anything else that was written after the last record is a torn write.
    let used = written_end(bytes, known, walk.end);
    walk.torn_to = (used > walk.end).then_some(used);
}

/// Returns the header of the record at `at` if the record was completely written and one of its
/// bits has flipped since.
///
/// A torn write can look the same. If a sector was never written, and its old contents differ from
/// the intended ones in only one bit, the record is also wrong by one bit. This is common when a
/// sparse bitmap is written over zeros. The result is therefore `None` if the sector with the wrong
/// bit may be unwritten:
///
/// - In a segment that was filled with zeros, this is the case if the sector contains only zeros.
/// - In a reused segment, the old contents are unknown. The sector counts as possibly unwritten if
///   all of its bytes are equal, either as found or with the bit corrected.
fn flipped_record(bytes: &[u8], known: SegmentFacts<'_>, at: usize) -> Option<RecordHeader> {
    let bit = find_flipped_bit(&bytes[at..], known.seed, at)?;
    let sector = (at + bit.at) / SECTOR_BYTES * SECTOR_BYTES;
    let from = sector.max(at);
    let found = &bytes[from..bytes.len().min(sector + SECTOR_BYTES)];
    let mut intended = found.to_vec();
    intended[at + bit.at - from] ^= bit.mask;
    let is_uniform = |bytes: &[u8]| bytes.iter().all(|byte| *byte == bytes[0]);
    let may_be_unwritten =
        if known.zeroed { is_zero(found) } else { is_uniform(found) || is_uniform(&intended) };
    (!may_be_unwritten).then_some(bit.head)
}

fn overlaps(ranges: &[(usize, usize)], from: usize, to: usize) -> bool {
    ranges.iter().any(|range| range.0 < to && from < range.1)
}

/// Returns the end of the bytes that have been written after `end`, ignoring leftovers from an
/// earlier use of the file.
fn written_end(bytes: &[u8], known: SegmentFacts<'_>, end: usize) -> usize {
    let mut used = end;
    if known.zeroed {
        // The file began as zeros, so the last nonzero byte is the last one written.
        let tail = bytes.get(end..).unwrap_or_default();
        let last = tail.rchunks(4096).position(|chunk| !is_zero(chunk));
        if let Some(chunks) = last {
            let upper = bytes.len() - chunks * 4096;
            let last = bytes[..upper].iter().rposition(|byte| *byte != 0);
            used = last.map_or(end, |last| last + 1);
        }
        return used;
    }

    // A reused file holds stale bytes, so only valid record headers reveal new writes.
    let mut at = end;
    while let Some((found, head)) = next_head(bytes, known.seed, at) {
        used = bytes.len().min(found + head.total());
        at = found + 1;
        if matches!(frame::probe(&bytes[found..], known.seed, found), ProbeResult::Record(_)) {
            at = found + head.total();
        }
    }
    used
}

#[cfg(test)]
mod tests {
    use super::frame::FrameContext;
    use super::*;

    /// `SET` is the offset of the bitmap's only set bit. `CLEAR` lies in a page without set bits.
    const SET: usize = 5000;
    const CLEAR: usize = 9000;

    /// What follows the bitmap's record.
    #[derive(Clone, Copy, PartialEq)]
    enum Next {
        Nothing,
        SameBatch,
        LaterBatch,
    }

    /// Flips a bit in a segment that holds a sparse bitmap, and returns whether the segment is
    /// classified as torn instead of damaged.
    fn is_torn((at, mask): (usize, u8), next: Next, zeroed: bool) -> bool {
        let mut bytes = vec![0; HEADER_BYTES];
        let mut context = FrameContext { seed: 7, offset: 0, durable: 0, votes: 0 };
        frame::put(&mut bytes, context, 4, |out| {
            out.resize(13_000, 0);
            out[SET] = 4;
        });
        if next == Next::LaterBatch {
            context.durable = bytes.len() as u32;
        }
        if next != Next::Nothing {
            frame::put(&mut bytes, context, 6, |out| out.push(1));
        }
        let length = 16_384;
        bytes.resize(length, 0);
        bytes[at] ^= mask;
        let known =
            SegmentFacts { seed: 7, zeroed, complete: false, durable: 0, length, unreadable: &[] };
        let found = walk(&bytes, known);
        assert_eq!(found.torn_to.is_some(), found.gaps.is_empty(), "{found:?}");
        found.torn_to.is_some()
    }

    #[test]
    fn a_missing_page_with_one_set_bit_is_a_torn_write() {
        for next in [Next::Nothing, Next::SameBatch] {
            assert!(is_torn((SET, 4), next, true));
            assert!(is_torn((SET, 4), next, false));
            assert!(is_torn((CLEAR, 1), next, false), "an older bitmap shows through");
        }
    }

    #[test]
    fn a_wrong_bit_that_no_torn_write_explains_is_damage() {
        for next in [Next::Nothing, Next::SameBatch] {
            assert!(!is_torn((CLEAR, 1), next, true));
            assert!(!is_torn((SET, 1), next, false));
        }
        for zeroed in [true, false] {
            assert!(!is_torn((SET, 4), Next::LaterBatch, zeroed));
            assert!(!is_torn((CLEAR, 1), Next::LaterBatch, zeroed));
        }
    }
}
