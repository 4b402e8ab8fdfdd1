//! Encodes and decodes the bodies of the write-ahead log's records. The `frame` module adds the
//! header and the checksums. See [`log_file`](super) for the layout.

use bytes::{Buf, BufMut, Bytes};
use raft::{Body, Entry, HardState, Index, Member, Membership, NodeId, Position, Suffrage};
use state::command::Payload;

use super::frame::{self, FRAME_BYTES, FrameContext, RecordHeader};

// The record kinds, as stored in a record's header.
pub(super) const START: u8 = 1;
const HARD_STATE: u8 = 2;
const NOOP: u8 = 3;
pub(super) const COMMAND: u8 = 4;
const MEMBERSHIP: u8 = 5;
const COMMIT: u8 = 6;
const RESET: u8 = 7;
pub(super) const SEAL: u8 = 8;
const COMPACTED: u8 = 9;
const STOP: u8 = 10;

/// The state of the log at the beginning of a segment. Recording it allows earlier segments to be
/// removed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct SegmentStart {
    /// The position of the last entry in the log.
    pub(super) last: Position,
    pub(super) promise: Promise,
    pub(super) commit: Index,
    /// The number of the first segment that is still needed.
    pub(super) first_segment: u64,
    /// The number of times that entries have been replaced or dropped. If two start records have
    /// the same count, the segments between them contain only consecutive entries.
    pub(super) turns: u64,
    /// The length of the segment's file. A shorter file has been truncated.
    pub(super) bytes: u64,
}

/// The state that a server must never forget: its term, its vote and its floor. The *floor* records
/// how far the log reached before part of it was lost (see `crate::recovery`).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Promise {
    pub(super) hard_state: HardState,
    /// The position where the log ended before part of it was lost, or all zeros if nothing is
    /// missing.
    pub(super) floor: Position,
}

impl Promise {
    /// Clears the floor if the log, which now ends at `last`, has caught up with it.
    pub(super) fn clear_floor_if_reached(&mut self, last: Position) {
        if self.floor != Position::default() && last.covers(self.floor) {
            self.floor = Position::default();
        }
    }
}

/// A decoded log record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Record {
    /// The first record of every segment that has been written to.
    Start(SegmentStart),
    Promise(Promise),
    /// A log entry, which replaces all entries from its index on.
    Entry(Entry<Payload>),
    /// All entries up to this index are committed.
    Commit(Index),
    /// The log is empty and continues after this position.
    Reset(Position),
    /// The end of the segment. The log continues in the next segment.
    Seal,
    /// The log now begins after `base`. Segments before `segment` are not needed.
    Compacted {
        segment: u64,
        base: Position,
    },
    /// Everything before this record is durable. Written at a clean shutdown and at startup.
    Stop,
}

// The sizes of the fixed-size records, including their framing.
pub(super) const START_BYTES: usize = FRAME_BYTES + 80;
pub(super) const PROMISE_BYTES: usize = FRAME_BYTES + 32;
pub(super) const COMMIT_BYTES: usize = FRAME_BYTES + 8;
pub(super) const RESET_BYTES: usize = FRAME_BYTES + 16;
pub(super) const SEAL_BYTES: usize = FRAME_BYTES;
pub(super) const COMPACTED_BYTES: usize = FRAME_BYTES + 24;
pub(super) const STOP_BYTES: usize = FRAME_BYTES;
/// The space reserved at the end of each segment for a compaction mark and a seal. On a full disk,
/// the next segment cannot be created until old ones are freed, and freeing them requires writing a
/// compaction mark first.
pub(super) const RESERVED_TAIL_BYTES: usize = COMPACTED_BYTES + SEAL_BYTES;
/// The size of the smallest record that changes the log's entries.
pub(super) const MIN_CHANGE_BYTES: usize = FRAME_BYTES + 16;
const _: () = assert!(MIN_CHANGE_BYTES <= RESET_BYTES);

/// Returns whether losing a record of this kind is harmless, because a later start record or the
/// counters in the record headers repeat its information.
pub(super) fn is_harmless(kind: u8) -> bool {
    matches!(kind, COMMIT | SEAL | COMPACTED | STOP)
}

/// Returns whether records of this kind are log entries.
pub(super) fn is_entry(kind: u8) -> bool {
    matches!(kind, NOOP | COMMAND | MEMBERSHIP)
}

/// Returns the size of an entry's record on disk. The result is exact for commands and no-ops.
#[inline]
pub(super) fn entry_bytes(entry: &Entry<Payload>) -> usize {
    MIN_CHANGE_BYTES
        + match &entry.body {
            Body::Noop => 0,
            Body::Command(payload) => payload.0.len(),
            Body::Membership(membership) => membership_bytes(membership),
        }
}

/// Appends a record to `out`. `context.offset` must be the file offset of `out[0]`.
pub(super) fn put(out: &mut Vec<u8>, context: FrameContext, record: &Record) {
    match record {
        Record::Start(start) => frame::put(out, context, START, |out| {
            put_position(out, start.last);
            put_promise_body(out, start.promise);
            out.put_u64_le(start.commit);
            out.put_u64_le(start.first_segment);
            out.put_u64_le(start.turns);
            out.put_u64_le(start.bytes);
        }),
        Record::Promise(promise) => {
            frame::put(out, context, HARD_STATE, |out| put_promise_body(out, *promise));
        }
        Record::Entry(entry) => put_entry(out, context, entry),
        Record::Commit(index) => frame::put(out, context, COMMIT, |out| out.put_u64_le(*index)),
        Record::Reset(base) => frame::put(out, context, RESET, |out| put_position(out, *base)),
        Record::Seal => frame::put(out, context, SEAL, |_| {}),
        Record::Compacted { segment, base } => frame::put(out, context, COMPACTED, |out| {
            out.put_u64_le(*segment);
            put_position(out, *base);
        }),
        Record::Stop => frame::put(out, context, STOP, |_| {}),
    }
}

pub(super) fn put_entry(out: &mut Vec<u8>, context: FrameContext, entry: &Entry<Payload>) {
    let kind = match entry.body {
        Body::Noop => NOOP,
        Body::Command(_) => COMMAND,
        Body::Membership(_) => MEMBERSHIP,
    };
    frame::put(out, context, kind, |out| {
        put_position(out, Position { index: entry.index, term: entry.term });
        match &entry.body {
            Body::Noop => {}
            Body::Command(payload) => out.put_slice(&payload.0),
            Body::Membership(membership) => put_membership(out, membership),
        }
    });
}

/// Reads the index and term from an entry record's body without decoding the rest.
pub(super) fn entry_position(mut body: &[u8]) -> Option<Position> {
    let index = body.try_get_u64_le().ok()?;
    Some(Position { index, term: body.try_get_u64_le().ok()? })
}

/// Decodes the body of a record whose checksums are valid. Returns `None` if the body is
/// nevertheless malformed.
pub(super) fn decode(head: RecordHeader, mut body: Bytes) -> Option<Record> {
    let record = match head.kind {
        START => Record::Start(SegmentStart {
            last: take_position(&mut body)?,
            promise: take_promise(&mut body)?,
            commit: take_u64(&mut body)?,
            first_segment: take_u64(&mut body)?,
            turns: take_u64(&mut body)?,
            // The start records of segments with an old encoding lack this field.
            bytes: if body.is_empty() { 0 } else { take_u64(&mut body)? },
        }),
        HARD_STATE => Record::Promise(take_promise(&mut body)?),
        NOOP | COMMAND | MEMBERSHIP => {
            let Position { index, term } = take_position(&mut body)?;
            let body = match head.kind {
                COMMAND => Body::Command(Payload(std::mem::take(&mut body))),
                MEMBERSHIP => Body::Membership(take_membership(&mut body)?),
                _ => Body::Noop,
            };
            return Some(Record::Entry(Entry { index, term, body }));
        }
        COMMIT => Record::Commit(take_u64(&mut body)?),
        RESET => Record::Reset(take_position(&mut body)?),
        SEAL => Record::Seal,
        COMPACTED => {
            let segment = take_u64(&mut body)?;
            Record::Compacted { segment, base: take_position(&mut body)? }
        }
        STOP => Record::Stop,
        _ => return None,
    };
    body.is_empty().then_some(record)
}

fn put_position(out: &mut Vec<u8>, position: Position) {
    out.put_u64_le(position.index);
    out.put_u64_le(position.term);
}

fn take_position(bytes: &mut Bytes) -> Option<Position> {
    let index = take_u64(bytes)?;
    Some(Position { index, term: take_u64(bytes)? })
}

fn put_promise_body(out: &mut Vec<u8>, promise: Promise) {
    out.put_u64_le(promise.hard_state.term);
    out.put_u64_le(promise.hard_state.vote.map_or(0, |id| id.0));
    put_position(out, promise.floor);
}

fn take_promise(bytes: &mut Bytes) -> Option<Promise> {
    let term = take_u64(bytes)?;
    let vote = take_u64(bytes)?;
    let hard_state = HardState { term, vote: (vote != 0).then_some(NodeId(vote)) };
    Some(Promise { hard_state, floor: take_position(bytes)? })
}

fn take_u64(bytes: &mut Bytes) -> Option<u64> {
    bytes.try_get_u64_le().ok()
}

fn membership_bytes(membership: &Membership) -> usize {
    let members = membership.members.values().map(|member| &member.info);
    12 + members.chain(membership.dismissed.values()).map(|info| 13 + info.len()).sum::<usize>()
}

/// The suffrage byte that marks a former member that an operator has removed.
pub const DISMISSED: u8 = 2;

/// Appends a membership: `next_id:u64 count:u32`, then `id:u64 suffrage:u8 length:u32 info` for
/// each member, and then for each removed one. Suffrage is 1 for voters, 0 for learners, 2 for
/// removed members.
pub fn put_membership(out: &mut impl BufMut, membership: &Membership) {
    let Membership { members, next_id, dismissed } = membership;
    out.put_u64_le(*next_id);
    out.put_u32_le((members.len() + dismissed.len()) as u32);
    let suffrage = |member: &Member| u8::from(member.suffrage == Suffrage::Voter);
    let members = members.iter().map(|(id, member)| (id, suffrage(member), &member.info));
    let dismissed = dismissed.iter().map(|(id, info)| (id, DISMISSED, info));
    for (id, suffrage, info) in members.chain(dismissed) {
        out.put_u64_le(id.0);
        out.put_u8(suffrage);
        out.put_u32_le(info.len() as u32);
        out.put_slice(info);
    }
}

/// Decodes a membership written by [`put_membership`]. Returns `None` if the bytes are malformed.
pub fn take_membership(bytes: &mut Bytes) -> Option<Membership> {
    let next_id = take_u64(bytes)?;
    let count = bytes.try_get_u32_le().ok()?;
    let mut membership = Membership { next_id, ..Membership::default() };
    for _ in 0..count {
        let id = NodeId(take_u64(bytes)?);
        let suffrage = match bytes.try_get_u8().ok()? {
            0 => Some(Suffrage::Learner),
            1 => Some(Suffrage::Voter),
            DISMISSED => None,
            _ => return None,
        };
        let length = bytes.try_get_u32_le().ok()? as usize;
        if length > bytes.len() {
            return None;
        }
        let info = bytes.split_to(length).as_ref().into();
        match suffrage {
            Some(suffrage) => drop(membership.members.insert(id, Member { suffrage, info })),
            None => drop(membership.dismissed.insert(id, info)),
        }
    }
    Some(membership)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The encoding of `next_id`, `count`, voter 2 with the info "ab", and learner 3.
    const BEFORE: &[u8] = b"\x05\0\0\0\0\0\0\0\x02\0\0\0\
        \x02\0\0\0\0\0\0\0\x01\x02\0\0\0ab\x03\0\0\0\0\0\0\0\0\0\0\0\0";

    fn membership() -> Membership {
        let mut membership = Membership::from_voters([(NodeId(2), b"ab".as_slice().into())]);
        let learner = Member { suffrage: Suffrage::Learner, info: b"".as_slice().into() };
        membership.members.insert(NodeId(3), learner);
        membership.next_id = 5;
        membership
    }

    fn written(membership: &Membership) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_membership(&mut bytes, membership);
        assert_eq!(bytes.len(), membership_bytes(membership));
        bytes
    }

    #[test]
    fn membership_without_dismissed_keeps_its_original_encoding() {
        assert_eq!(written(&membership()), BEFORE);
        assert_eq!(take_membership(&mut Bytes::from_static(BEFORE)), Some(membership()));
    }

    #[test]
    fn dismissed_members_are_encoded_after_current_members() {
        let mut with = membership();
        with.dismissed.insert(NodeId(1), b"xyz".as_slice().into());
        let mut expected = BEFORE.to_vec();
        expected[8] = 3;
        expected.extend_from_slice(b"\x01\0\0\0\0\0\0\0\x02\x03\0\0\0xyz");
        assert_eq!(written(&with), expected);
        let mut bytes = Bytes::from(expected);
        bytes = [&bytes[..], b"behind"].concat().into();
        assert_eq!(take_membership(&mut bytes), Some(with));
        assert_eq!(bytes, b"behind"[..]);
    }
}
