//! The wire encoding of Raft messages between servers. Incoming frames are authenticated, but are
//! still validated. Forwarded requests are encoded in `cluster::forward`.
//!
//! ```text
//! message   kind:u8 from:u64 to:u64 term:u64, then the fields of the message
//! entries   count:u32, then for each: term:u64 body:u8 length:u32 bytes
//! ```
//!
//! Integers are little-endian. The indexes of entries are derived from `prev_index`.

use bytes::{Buf, BufMut, Bytes};
use model::limits::MIN_SHARED_VALUE_BYTES;
use model::operation::put_fields;
use protocol::Replies;
use raft::{Body, Entry, Envelope, Membership, Message, NodeId, SnapshotMeta, Suffrage};
use state::command::Payload;
use storage::log_file::{DISMISSED, put_membership};

/// The reason why a frame could not be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WireError {
    /// The frame ends in the middle of the message.
    #[error("the frame is cut short")]
    Short,
    /// The frame has trailing bytes after the message.
    #[error("the frame has bytes left over")]
    Long,
    /// The named field contains an unknown code.
    #[error("unknown {0} code {1}: from a newer version?")]
    Unknown(&'static str, u8),
}

type Result<T> = std::result::Result<T, WireError>;

/// Returns the lane for a message. Appends and snapshot chunks each have their own lane, so that
/// urgent messages do not queue behind appends, and nothing queues behind a snapshot.
pub fn lane_of(message: &Message<Payload>) -> transport::Lane {
    match message {
        Message::Append { .. } => transport::Lane::Bulk,
        Message::SnapshotChunk { .. } => transport::Lane::Snapshot,
        _ => transport::Lane::Urgent,
    }
}

/// Returns whether a message may be sent as a datagram: it is on the critical path of a single
/// request and fits into one packet. An append qualifies only if it directly follows a committed
/// entry, because it could otherwise overtake the previous append.
pub fn may_be_datagram(message: &Message<Payload>) -> bool {
    match message {
        Message::Heartbeat { .. }
        | Message::HeartbeatReply { .. }
        | Message::AppendReply { .. } => true,
        Message::Append { prev_index, commit, entries, .. } => {
            entries.len() == 1 && commit == prev_index && size_hint(message) <= 1024
        }
        _ => false,
    }
}

/// Returns an estimate of the number of bytes that [`encode`] will write.
pub fn size_hint(message: &Message<Payload>) -> usize {
    match message {
        Message::Append { entries, .. } => {
            80 + entries.iter().map(|e| 16 + body_size(&e.body)).sum::<usize>()
        }
        Message::SnapshotChunk { data, .. } => 512 + data.len(),
        _ => 64,
    }
}

fn body_size(body: &Body<Payload>) -> usize {
    match body {
        Body::Command(payload) => payload.0.len(),
        Body::Noop => 0,
        Body::Membership(_) => 1024,
    }
}

/// The maximum length of a message, excluding entries, snapshot data and membership.
const FIELDS_BYTES: usize = 25 + 4 * 8;

/// Appends the encoded message to `out`.
pub fn encode(envelope: &Envelope<Payload>, out: &mut impl BufMut) {
    put_fields::<FIELDS_BYTES>(out, |out| encode_fields(envelope, out));
    match &envelope.message {
        Message::Append { entries, .. } => {
            out.put_u32_le(entries.len() as u32);
            for entry in entries {
                if let Some(payload) = encode_entry_head(entry, out) {
                    out.put_slice(payload);
                }
            }
        }
        Message::SnapshotChunk { meta, offset, data, done } => {
            encode_meta(meta, out);
            out.put_u64_le(*offset);
            out.put_u8(u8::from(*done));
            out.put_u32_le(data.len() as u32);
            out.put_slice(data);
        }
        _ => {}
    }
}

/// Returns the same bytes as [`encode`], but shares the entries' payloads instead of copying them.
/// Returns `None` unless the message is an append of mostly large entries.
pub fn encode_shared(envelope: &Envelope<Payload>) -> Option<Replies> {
    let Message::Append { entries, .. } = &envelope.message else { return None };
    if size_hint(&envelope.message) < entries.len().max(1) * MIN_SHARED_VALUE_BYTES {
        return None;
    }
    let mut out = Replies::default();
    put_fields::<FIELDS_BYTES>(&mut out.text, |out| encode_fields(envelope, out));
    out.text.put_u32_le(entries.len() as u32);
    for entry in entries {
        if let Some(payload) = encode_entry_head(entry, &mut out.text) {
            out.share(payload.clone());
        }
    }
    Some(out)
}

/// Appends the fixed-length fields at the start of a message. Most messages have no other fields.
fn encode_fields(envelope: &Envelope<Payload>, out: &mut &mut [u8]) {
    out.put_u8(kind_of(&envelope.message));
    out.put_u64_le(envelope.from.0);
    out.put_u64_le(envelope.to.0);
    out.put_u64_le(envelope.term);
    match &envelope.message {
        Message::PreVote { last_index, last_term } => {
            out.put_u64_le(*last_index);
            out.put_u64_le(*last_term);
        }
        Message::Vote { last_index, last_term, transfer } => {
            out.put_u64_le(*last_index);
            out.put_u64_le(*last_term);
            out.put_u8(u8::from(*transfer));
        }
        Message::PreVoteReply { granted } => out.put_u8(u8::from(*granted)),
        Message::VoteReply { granted, lease_us } => {
            out.put_u8(u8::from(*granted));
            out.put_u64_le(*lease_us);
        }
        Message::Append { prev_index, prev_term, commit, read_round, .. } => {
            out.put_u64_le(*prev_index);
            out.put_u64_le(*prev_term);
            out.put_u64_le(*commit);
            out.put_u64_le(*read_round);
        }
        Message::AppendReply { match_index, read_round } => {
            out.put_u64_le(*match_index);
            out.put_u64_le(*read_round);
        }
        Message::AppendReject { prev_index, hint_index, hint_term } => {
            out.put_u64_le(*prev_index);
            out.put_u64_le(*hint_index);
            out.put_u64_le(*hint_term);
        }
        Message::Heartbeat { commit, read_round, lease } => {
            out.put_u64_le(*commit);
            out.put_u64_le(*read_round);
            out.put_u8(u8::from(*lease));
        }
        Message::HeartbeatReply { read_round, last_index } => {
            out.put_u64_le(*read_round);
            out.put_u64_le(*last_index);
        }
        Message::ReadIndex { request } => out.put_u64_le(*request),
        Message::ReadIndexReply { request, index } => {
            out.put_u64_le(*request);
            out.put_u8(u8::from(index.is_some()));
            out.put_u64_le(index.unwrap_or(0));
        }
        Message::TimeoutNow | Message::SnapshotChunk { .. } => {}
        Message::SnapshotReply { index, next_offset, installed } => {
            out.put_u64_le(*index);
            out.put_u64_le(*next_offset);
            out.put_u8(u8::from(*installed));
        }
    }
}

fn kind_of(message: &Message<Payload>) -> u8 {
    match message {
        Message::PreVote { .. } => 1,
        Message::PreVoteReply { .. } => 2,
        Message::Vote { .. } => 3,
        Message::VoteReply { .. } => 4,
        Message::Append { .. } => 5,
        Message::AppendReply { .. } => 6,
        Message::AppendReject { .. } => 7,
        Message::Heartbeat { .. } => 8,
        Message::HeartbeatReply { .. } => 9,
        Message::ReadIndex { .. } => 10,
        Message::ReadIndexReply { .. } => 11,
        Message::TimeoutNow => 12,
        Message::SnapshotChunk { .. } => 13,
        Message::SnapshotReply { .. } => 14,
    }
}

/// Decodes a message.
///
/// # Errors
/// Fails unless the frame contains exactly one valid message.
pub fn decode(frame: &Bytes) -> Result<Envelope<Payload>> {
    let mut input = Input(frame);
    let kind = input.u8()?;
    let from = NodeId(input.u64()?);
    let to = NodeId(input.u64()?);
    let term = input.u64()?;
    let message = decode_message(kind, &mut input, frame)?;
    if !input.0.is_empty() {
        return Err(WireError::Long);
    }
    Ok(Envelope { from, to, term, message })
}

fn decode_message(kind: u8, input: &mut Input<'_>, frame: &Bytes) -> Result<Message<Payload>> {
    Ok(match kind {
        1 => Message::PreVote { last_index: input.u64()?, last_term: input.u64()? },
        2 => Message::PreVoteReply { granted: input.bool()? },
        3 => Message::Vote {
            last_index: input.u64()?,
            last_term: input.u64()?,
            transfer: input.bool()?,
        },
        4 => Message::VoteReply { granted: input.bool()?, lease_us: input.u64()? },
        5 => {
            let prev_index = input.u64()?;
            let prev_term = input.u64()?;
            let commit = input.u64()?;
            let read_round = input.u64()?;
            let entries = decode_entries(prev_index, input, frame)?;
            Message::Append { prev_index, prev_term, commit, read_round, entries }
        }
        6 => Message::AppendReply { match_index: input.u64()?, read_round: input.u64()? },
        7 => Message::AppendReject {
            prev_index: input.u64()?,
            hint_index: input.u64()?,
            hint_term: input.u64()?,
        },
        8 => Message::Heartbeat {
            commit: input.u64()?,
            read_round: input.u64()?,
            lease: input.bool()?,
        },
        9 => Message::HeartbeatReply { read_round: input.u64()?, last_index: input.u64()? },
        10 => Message::ReadIndex { request: input.u64()? },
        11 => {
            let request = input.u64()?;
            let some = input.bool()?;
            let index = input.u64()?;
            Message::ReadIndexReply { request, index: some.then_some(index) }
        }
        12 => Message::TimeoutNow,
        13 => {
            let meta = decode_meta(input)?;
            let offset = input.u64()?;
            let done = input.bool()?;
            let length = input.u32()? as usize;
            Message::SnapshotChunk { meta, offset, data: input.take(length)?.to_vec(), done }
        }
        14 => Message::SnapshotReply {
            index: input.u64()?,
            next_offset: input.u64()?,
            installed: input.bool()?,
        },
        other => return Err(WireError::Unknown("message", other)),
    })
}

/// The length of an entry without its body.
const ENTRY_FIELDS_BYTES: usize = 8 + 1 + 4;

/// Appends an entry except for its command payload, and returns that payload if there is one.
#[inline]
fn encode_entry_head<'a>(entry: &'a Entry<Payload>, out: &mut impl BufMut) -> Option<&'a Bytes> {
    let mut membership = Vec::new();
    let (kind, body) = match &entry.body {
        Body::Noop => (0, &[][..]),
        Body::Command(payload) => (1, &payload.0[..]),
        Body::Membership(members) => {
            put_membership(&mut membership, members);
            (2, &membership[..])
        }
    };
    put_fields::<ENTRY_FIELDS_BYTES>(out, |out| {
        out.put_u64_le(entry.term);
        out.put_u8(kind);
        out.put_u32_le(body.len() as u32);
    });
    if let Body::Command(payload) = &entry.body {
        return Some(&payload.0);
    }
    out.put_slice(body);
    None
}

/// Frames of at least this size have their own buffer. A smaller frame may share a network buffer
/// of this size. See [`Receive::frame`](transport::Receive::frame).
const OWN_BUFFER_BYTES: usize = 64 * 1024;

/// Decodes the entries of an append. The payloads of a large frame are slices of the frame. A small
/// frame is copied once, and the payloads are slices of that copy. Slicing a small frame directly
/// would keep its whole network buffer alive for as long as an entry is cached.
fn decode_entries(
    prev_index: u64,
    input: &mut Input<'_>,
    frame: &Bytes,
) -> Result<Vec<Entry<Payload>>> {
    let count = input.u32()? as usize;
    if count > input.0.len() / ENTRY_FIELDS_BYTES {
        return Err(WireError::Short);
    }
    let region = match frame.len() {
        OWN_BUFFER_BYTES.. => frame.slice_ref(input.0),
        _ => Bytes::copy_from_slice(input.0),
    };
    let mut entries = Vec::with_capacity(count);
    for position in 0..count {
        let mut fields = input.take(ENTRY_FIELDS_BYTES)?;
        let term = fields.get_u64_le();
        let body = fields.get_u8();
        let length = fields.get_u32_le();
        let length = length as usize;
        let start = region.len() - input.0.len();
        let bytes = input.take(length)?;
        let body = match body {
            0 => Body::Noop,
            1 => Body::Command(Payload(region.slice(start..start + length))),
            2 => Body::Membership(decode_membership(&mut Input(bytes))?),
            other => return Err(WireError::Unknown("entry", other)),
        };
        let index = prev_index.checked_add(position as u64 + 1).ok_or(WireError::Long)?;
        entries.push(Entry { index, term, body });
    }
    Ok(entries)
}

fn encode_meta(meta: &SnapshotMeta, out: &mut impl BufMut) {
    out.put_u64_le(meta.index);
    out.put_u64_le(meta.term);
    put_membership(out, &meta.membership);
}

fn decode_meta(input: &mut Input<'_>) -> Result<SnapshotMeta> {
    let index = input.u64()?;
    let term = input.u64()?;
    Ok(SnapshotMeta { index, term, membership: decode_membership(input)? })
}

fn decode_membership(input: &mut Input<'_>) -> Result<Membership> {
    let mut membership = Membership { next_id: input.u64()?, ..Membership::default() };
    for _ in 0..input.u32()? {
        let id = NodeId(input.u64()?);
        let suffrage = match input.u8()? {
            0 => Some(Suffrage::Learner),
            1 => Some(Suffrage::Voter),
            DISMISSED => None,
            other => return Err(WireError::Unknown("suffrage", other)),
        };
        let length = input.u32()? as usize;
        let info = input.take(length)?.into();
        match suffrage {
            Some(suffrage) => drop(membership.members.insert(id, raft::Member { suffrage, info })),
            None => drop(membership.dismissed.insert(id, info)),
        }
    }
    Ok(membership)
}

/// A cursor over the bytes that remain to be decoded.
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    pub(crate) fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        let (head, tail) = self.0.split_at_checked(count).ok_or(WireError::Short)?;
        self.0 = tail;
        Ok(head)
    }

    pub(crate) fn u8(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    fn bool(&mut self) -> Result<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(WireError::Unknown("flag", other)),
        }
    }

    fn u32(&mut self) -> Result<u32> {
        Ok(self.take(4)?.get_u32_le())
    }

    pub(crate) fn u64(&mut self) -> Result<u64> {
        Ok(self.take(8)?.get_u64_le())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use raft::{
        Body, Entry, Envelope, Member, Membership, Message, NodeId, SnapshotMeta, Suffrage,
    };
    use state::command::Payload;

    use super::{decode, encode, encode_shared, may_be_datagram, size_hint};

    fn membership() -> impl Strategy<Value = Membership> {
        let info = || vec(any::<u8>(), 0..20);
        let members = vec((1..9u64, any::<bool>(), info()), 0..5);
        let dismissed = vec((1..9u64, info()), 0..3);
        (members, 1..99u64, dismissed).prop_map(|(members, next_id, dismissed)| Membership {
            members: members
                .into_iter()
                .map(|(id, voter, info)| {
                    let suffrage = if voter { Suffrage::Voter } else { Suffrage::Learner };
                    (NodeId(id), Member { suffrage, info: info.into() })
                })
                .collect(),
            next_id,
            dismissed: dismissed.into_iter().map(|(id, info)| (NodeId(id), info.into())).collect(),
        })
    }

    fn body() -> impl Strategy<Value = Body<Payload>> {
        prop_oneof![
            Just(Body::Noop),
            vec(any::<u8>(), 0..200).prop_map(|bytes| Body::Command(Payload(Bytes::from(bytes)))),
            membership().prop_map(Body::Membership),
        ]
    }

    fn append() -> impl Strategy<Value = Message<Payload>> {
        (0..1000u64, vec((any::<u64>(), body()), 0..6), any::<(u64, u64, u64)>()).prop_map(
            |(prev_index, bodies, (prev_term, commit, read_round))| Message::Append {
                prev_index,
                prev_term,
                commit,
                read_round,
                entries: (prev_index + 1..)
                    .zip(bodies)
                    .map(|(index, (term, body))| Entry { index, term, body })
                    .collect(),
            },
        )
    }

    fn message() -> impl Strategy<Value = Message<Payload>> {
        let number = any::<u64>;
        prop_oneof![
            (number(), number())
                .prop_map(|(last_index, last_term)| Message::PreVote { last_index, last_term }),
            any::<bool>().prop_map(|granted| Message::PreVoteReply { granted }),
            (number(), number(), any::<bool>()).prop_map(|(last_index, last_term, transfer)| {
                Message::Vote { last_index, last_term, transfer }
            }),
            (any::<bool>(), number())
                .prop_map(|(granted, lease_us)| Message::VoteReply { granted, lease_us }),
            append(),
            (number(), number()).prop_map(|(match_index, read_round)| Message::AppendReply {
                match_index,
                read_round
            }),
            (number(), number(), number()).prop_map(|(prev_index, hint_index, hint_term)| {
                Message::AppendReject { prev_index, hint_index, hint_term }
            }),
            (number(), number(), any::<bool>()).prop_map(|(commit, read_round, lease)| {
                Message::Heartbeat { commit, read_round, lease }
            }),
            (number(), number()).prop_map(|(read_round, last_index)| Message::HeartbeatReply {
                read_round,
                last_index
            }),
            number().prop_map(|request| Message::ReadIndex { request }),
            (number(), any::<Option<u64>>())
                .prop_map(|(request, index)| Message::ReadIndexReply { request, index }),
            Just(Message::TimeoutNow),
            (membership(), number(), vec(any::<u8>(), 0..300), any::<bool>()).prop_map(
                |(membership, offset, data, done)| Message::SnapshotChunk {
                    meta: SnapshotMeta { index: 7, term: 3, membership },
                    offset,
                    data,
                    done,
                }
            ),
            (number(), number(), any::<bool>()).prop_map(|(index, next_offset, installed)| {
                Message::SnapshotReply { index, next_offset, installed }
            }),
        ]
    }

    proptest! {
        #[test]
        fn every_message_round_trips(message in message(), from in 1..9u64, to in 1..9u64, term: u64) {
            let envelope = Envelope { from: NodeId(from), to: NodeId(to), term, message };
            let mut bytes = Vec::with_capacity(size_hint(&envelope.message));
            encode(&envelope, &mut bytes);
            prop_assert_eq!(decode(&bytes.into()), Ok(envelope));
        }

        #[test]
        fn decode_rejects_truncated_and_padded_frames(message in message(), cut in 1..40usize) {
            let envelope = Envelope { from: NodeId(1), to: NodeId(2), term: 3, message };
            let mut bytes = Vec::new();
            encode(&envelope, &mut bytes);
            let whole = Bytes::copy_from_slice(&bytes);
            prop_assert!(decode(&whole.slice(..bytes.len() - cut.min(bytes.len()))).is_err());
            bytes.push(0);
            prop_assert!(decode(&bytes.into()).is_err());
        }

        #[test]
        fn decode_never_panics_on_random_bytes(bytes in vec(any::<u8>(), 0..400)) {
            let _ = decode(&bytes.into());
        }
    }

    #[test]
    fn only_a_short_append_after_a_committed_entry_may_be_a_datagram() {
        let is_datagram = |commit, lengths: &[usize]| {
            let body = |length| Body::Command(Payload(vec![0; length].into()));
            let entry =
                |(index, length): (u64, &usize)| Entry { index, term: 1, body: body(*length) };
            let entries = (8..).zip(lengths).map(entry).collect();
            let message =
                Message::Append { prev_index: 7, prev_term: 1, commit, read_round: 1, entries };
            let envelope = Envelope { from: NodeId(1), to: NodeId(2), term: 1, message };
            let mut bytes = Vec::new();
            encode(&envelope, &mut bytes);
            may_be_datagram(&envelope.message).then(|| assert!(bytes.len() <= 1024)).is_some()
        };
        assert!(is_datagram(7, &[0]) && is_datagram(7, &[928]));
        for (commit, lengths) in [(7, &[929][..]), (7, &[1, 1]), (7, &[]), (6, &[1]), (8, &[1])] {
            assert!(!is_datagram(commit, lengths), "{commit} {lengths:?}");
        }
    }

    #[test]
    fn share_produces_same_bytes_as_encode() {
        let command = |bytes| Body::Command(Payload(vec![7; bytes].into()));
        let append = |bytes| {
            let members = Body::Membership(Membership::default());
            let bodies = [command(3), Body::Noop, command(bytes), members, command(0)];
            let entries = (5..).zip(bodies).map(|(index, body)| Entry { index, term: 2, body });
            let entries = entries.collect();
            let message =
                Message::Append { prev_index: 4, prev_term: 1, commit: 3, read_round: 9, entries };
            Envelope { from: NodeId(1), to: NodeId(2), term: 2, message }
        };
        let mut copied = Vec::new();
        encode(&append(100_000), &mut copied);
        assert_eq!(encode_shared(&append(100_000)).unwrap().into_text(), copied);
        assert!(encode_shared(&append(100)).is_none());
    }
}
