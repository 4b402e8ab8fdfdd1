//! The frames on `Lane::Request`: forwarded batches of requests, and their replies. Large replies
//! have the same format, but are sent on `Lane::Large`. A *lane* is one stream of the link between
//! two nodes.
//!
//! Each frame starts with a byte that gives its kind, followed by the fields of that kind:
//!
//! ```text
//! frame         kind  fields
//! requests         1  number u64  session u64  first_sequence u64  done_below u64  requests
//! requests again   2  the same fields as kind 1
//! done             3  number u64  replies
//! not leader       4  number u64
//! session unknown  5  number u64
//! lost             6  number u64
//! digest           7  index u64  digest u64
//! done in part     8  number u64  requests u32  keys u32  replies
//! pace             9  stalled u64  queued u64  sync u64  majority u64  lossy u64
//! progress        10  0 u64
//! syncing         10  1 u64
//! receipt         11  number u64  the answer of a poll, as a packed reply
//! answered        12  number u64  requests u32  count u32  (offset u32  cause u8)*  replies
//! reads           20  number u64  first_sequence u64  term u64  voters u64  requests
//! question        21  number u64  term u64  voters u64
//! confirmation    22  number u64  server u64
//! ```
//!
//! "Requests again" marks a batch that an earlier attempt may already have executed.
//!
//! Integers are little-endian. `requests` has the format of [`encode_requests`]. `replies` are the
//! bytes to send to the client, in order. "Done in part" also gives the number of requests that
//! remain, and the number of keys that remain in the first of them ([`DeferredCount`]). Since
//! version 6, batches from Redis clients get "answered" instead of either, which includes the
//! [causes](ErrorCause) of any errors among the replies.
//!
//! A *forwarder* (a load balancer, or a server that is not the leader) numbers each attempt to send
//! a batch, and the reply carries that number. A resent batch gets a new number, so a late reply to
//! an earlier attempt is recognized and dropped.
//!
//! A digest frame is sent to the leader and gets no reply. It holds the digest that the server
//! computed for the integrity check at the given log index.
//!
//! A pace frame is also sent to the leader, and reports how fast the server is running.
//!
//! Since version 4, a progress frame tells forwarders that their batches are in a queue that is
//! still moving. A syncing frame tells them that the batches are waiting for slow disks. Releases
//! before version 7 interpret it as progress.
//!
//! Since version 5, the reads, question and confirmation frames implement reads under a
//! [`Mandate`]. Between a load balancer and a server, short frames may then also arrive on
//! `Lane::Urgent`. A batch on that lane is a single read, and a batch on `Lane::Large` is a
//! retransmission of such a read.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use model::operation::{OpenSession, Operation, put_fields};
use model::request::poll::{KeysReply, PollKind, PollReply};
use model::request::{AckFormat, DeferredCount, Request, WriteIds};
use model::response::Refusal;
use model::transaction::Reply;
use model::version::OLDEST_PEER;
use protocol::memcached::parse_write_reply;
use protocol::{ErrorCause, Relayed, Replies};

use super::mandate::{Confirmation, Mandate};
use super::requests::encode_requests;
use crate::ids::ServerId;

/// A frame of the request lane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ForwardFrame {
    /// Requests to execute.
    Requests {
        /// The number that the sender gave this attempt.
        number: u64,
        /// The ids of the writes in the batch.
        ids: WriteIds,
        /// The requests, encoded by [`encode_requests`].
        requests: Bytes,
    },
    /// Reads that the leader may answer without first asking a majority whether it still leads. The
    /// sender asks the other servers itself, with `Question` frames.
    Reads {
        /// The number that the sender gave this attempt.
        number: u64,
        /// The id under which the reads appear in logs. Reads have no session.
        ids: WriteIds,
        /// The term and the voters that the sender expects. The receiver refuses the reads unless
        /// it is the leader of that term and has those voters.
        mandate: Mandate,
        /// The requests, encoded by [`encode_requests`].
        requests: Bytes,
    },
    /// Asks whether a mandate (a leader's term and voters) is still current. The receiver replies
    /// only if it is.
    Question {
        /// The number of the last `Reads` frame that the sender has sent.
        number: u64,
        /// The mandate under which those reads were sent.
        mandate: Mandate,
    },
    /// The reply to a `Question`.
    Confirmation(Confirmation),
    /// The reply to a batch that the receiver forwarded.
    Reply {
        /// The number of the attempt that this frame replies to.
        number: u64,
        /// The outcome.
        reply: ForwardReply,
    },
    /// The sender's result of an integrity check.
    Digest {
        /// The index of the check's entry.
        index: u64,
        /// The digest of the sender's data at that entry.
        digest: u64,
    },
    /// Reports how fast the sender is running.
    Pace(ServerLatency),
    /// The sender is busy with a long-running task, or a long frame from it is still arriving.
    Progress,
    /// The leader is in contact with a majority, but is waiting for slow disks.
    Syncing,
}

/// Latency measurements of a server, in microseconds. On a healthy server, `sync_us` is a few
/// hundred and the other values are close to zero.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ServerLatency {
    /// The time for which the process was stalled in each of the last few seconds.
    pub stalled_us: u64,
    /// The average time that the process waits for a CPU when it becomes runnable.
    pub queued_us: u64,
    /// The moving average of the time to write and sync the log.
    pub sync_us: u64,
    /// How much longer than its best time the server currently takes to reach a majority.
    pub majority_us: u64,
    /// The extra delay caused by packet loss on the path to the receiver.
    pub lossy_us: u64,
}

/// The outcome of a forwarded batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ForwardReply {
    /// The batch was executed, with these reply bytes.
    Done(Relayed),
    /// Only the start of the batch was executed, with these reply bytes. The remainder must be sent
    /// again.
    DoneInPart(DeferredCount, Relayed),
    /// The batch was rejected without replies.
    Refused(Rejection),
    /// The batch is the first poll of a [waiter](model::request::waiter), and the leader has parked
    /// it. The final outcome follows in a later frame.
    Receipt(Box<KeysReply>),
}

impl ForwardReply {
    /// Returns whether this reply to a request to open a session reports success.
    pub fn is_ok(&self) -> bool {
        matches!(self, ForwardReply::Done(replies) if parse_write_reply(&replies.bytes).is_ok())
    }

    /// If a session could not be opened because the leader refuses all writes, returns that
    /// refusal. The writes that are waiting for the session fail with the same refusal.
    pub fn refusal_of_all_writes(&self) -> Option<Refusal> {
        let ForwardReply::Done(replies) = self else { return None };
        let why = parse_write_reply(&replies.bytes).err()?;
        matches!(why, Refusal::DiskFull | Refusal::NotLogged).then_some(why)
    }
}

/// The reason why a forwarded batch has no replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// This attempt was certainly not executed: the peer is not the leader, or has no capacity for
    /// the batch.
    NotLeader,
    /// This attempt was certainly not executed: the session was never opened, or has expired.
    SessionUnknown,
    /// Some or all of the batch may have been executed, because the peer lost its leadership while
    /// processing it. The batch should be resent with the same ids.
    Lost,
}

/// The reason why bytes are not a valid frame of the request lane.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ForwardError {
    /// The frame is truncated.
    #[error("a frame of the request lane is truncated")]
    Short,
    /// This version does not know the kind of the frame.
    #[error("a frame of the request lane has the unknown kind {0}; is the peer a newer version?")]
    UnknownKind(u8),
    /// An error cause has an unknown code, or the causes are not in order of offset.
    #[error("a reply has an invalid error cause; is the peer a newer version?")]
    Cause,
    /// Bytes follow the end of the frame.
    #[error("{0} bytes follow a frame of the request lane")]
    Trailing(usize),
}

const REQUESTS: u8 = 1;
const REQUESTS_AGAIN: u8 = 2;
const DONE: u8 = 3;
const NOT_LEADER: u8 = 4;
const SESSION_UNKNOWN: u8 = 5;
const LOST: u8 = 6;
const DIGEST: u8 = 7;
const DONE_IN_PART: u8 = 8;
const PACE: u8 = 9;
const PROGRESS: u8 = 10;
const READS: u8 = 20;
const QUESTION: u8 = 21;
const CONFIRMATION: u8 = 22;
const RECEIPT: u8 = 11;
const ANSWERED: u8 = 12;

/// The error causes, indexed by their code in a frame. Add new causes at the end.
const CAUSES: [ErrorCause; 11] = [
    ErrorCause::Limit,
    ErrorCause::Refused(Refusal::NoLeader),
    ErrorCause::Refused(Refusal::ShuttingDown),
    ErrorCause::Refused(Refusal::DiskFull),
    ErrorCause::Refused(Refusal::NotLogged),
    ErrorCause::Refused(Refusal::DataDiffer),
    ErrorCause::Refused(Refusal::Busy),
    ErrorCause::Refused(Refusal::SessionUnknown),
    ErrorCause::Refused(Refusal::TooManySessions),
    ErrorCause::Refused(Refusal::OutcomeUnknown),
    ErrorCause::Refused(Refusal::SessionOver),
];

/// The bytes of [`ForwardFrame::Progress`].
pub const PROGRESS_FRAME: &[u8] = &[PROGRESS, 0, 0, 0, 0, 0, 0, 0, 0];

/// The bytes of [`ForwardFrame::Syncing`].
pub const SYNCING_FRAME: &[u8] = &[PROGRESS, 1, 0, 0, 0, 0, 0, 0, 0];

/// The size of the header of a [`ForwardFrame::Requests`]. This is the longest header of any
/// request or reply frame, not counting error causes.
pub const MAX_HEADER_BYTES: usize = 1 + 4 * 8;

/// Encodes the header of a [`ForwardFrame::Requests`]. The caller appends the encoded requests.
pub fn encode_requests_header(number: u64, ids: &WriteIds, out: &mut impl BufMut) {
    put_fields::<MAX_HEADER_BYTES>(out, |out| {
        put_head(if ids.is_retry { REQUESTS_AGAIN } else { REQUESTS }, number, out);
        out.put_u64_le(ids.session);
        out.put_u64_le(ids.first_sequence);
        out.put_u64_le(ids.done_below);
    });
}

/// Returns whether a frame on `Lane::Request` contains client requests.
pub fn is_requests(frame: &[u8]) -> bool {
    matches!(frame.first(), Some(&(REQUESTS | REQUESTS_AGAIN | READS)))
}

/// Returns the attempt number of a frame that contains client requests, or `None` for other frames.
pub fn attempt_number(frame: &[u8]) -> Option<u64> {
    frame.get(1..).filter(|_| is_requests(frame))?.try_get_u64_le().ok()
}

/// Encodes the header of a [`ForwardFrame::Reads`]. The caller appends the encoded requests.
pub fn encode_reads_head(number: u64, ids: &WriteIds, mandate: Mandate, out: &mut impl BufMut) {
    put_fields::<MAX_HEADER_BYTES>(out, |out| {
        put_head(READS, number, out);
        out.put_u64_le(ids.first_sequence);
        out.put_u64_le(mandate.term);
        out.put_u64_le(mandate.voters);
    });
}

/// Encodes [`ForwardFrame::Question`].
pub fn encode_question(number: u64, mandate: Mandate, out: &mut impl BufMut) {
    put_head(QUESTION, number, out);
    out.put_u64_le(mandate.term);
    out.put_u64_le(mandate.voters);
}

/// Returns whether a frame is a [`ForwardFrame::Question`].
pub fn is_question(frame: &[u8]) -> bool {
    frame.first() == Some(&QUESTION)
}

/// Encodes [`ForwardFrame::Confirmation`].
pub fn encode_confirmation(confirmation: Confirmation, out: &mut impl BufMut) {
    put_head(CONFIRMATION, confirmation.number, out);
    out.put_u64_le(confirmation.by.0);
}

/// Builds the request that opens `session`, which must not be 0.
pub fn open_session(session: u64) -> Request {
    let operation = Operation::OpenSession(OpenSession { session });
    Request::Write { operation, confirm: AckFormat::Outcome }
}

/// Encodes a [`ForwardFrame::Requests`] that opens `session`.
pub fn encode_open_session(number: u64, session: u64, out: &mut impl BufMut) {
    encode_requests_header(number, &WriteIds::default(), out);
    encode_requests(&[open_session(session)], OLDEST_PEER, out);
}

/// The replies to a forwarded batch, ready to be encoded for the forwarder.
#[derive(Default, Debug)]
pub struct BatchReply {
    /// The requests that remain unanswered.
    pub left: DeferredCount,
    /// The replies to the requests that were executed.
    pub replies: Replies,
    /// Whether the frame includes the causes of errors. See [`Request::accepts_error_causes`].
    pub has_causes: bool,
}

impl BatchReply {
    /// Returns an upper bound for the length of the encoded frame.
    pub fn frame_bytes(&self) -> usize {
        MAX_HEADER_BYTES + 5 * self.replies.count_causes() + self.replies.len()
    }

    /// Encodes the part of the frame that precedes the replies.
    #[inline]
    pub fn encode_header(&self, number: u64, out: &mut impl BufMut) {
        if !self.has_causes {
            return encode_done(number, self.left, &[][..], out);
        }
        put_fields::<17>(out, |out| {
            put_head(ANSWERED, number, out);
            out.put_u32_le(self.left.requests as u32);
            out.put_u32_le(self.replies.count_causes() as u32);
        });
        for (offset, cause) in self.replies.causes() {
            out.put_u32_le(offset as u32);
            // Refusals that are not in `CAUSES` are encoded as `ErrorCause::Limit`.
            out.put_u8(CAUSES.iter().position(|it| *it == cause).unwrap_or(0) as u8);
        }
    }

    /// Encodes the whole frame as the reply to attempt `number`.
    #[inline]
    pub fn encode(self, number: u64, out: &mut impl BufMut) {
        self.encode_header(number, out);
        out.put(self.replies);
    }
}

/// Encodes [`ForwardReply::Done`], or [`ForwardReply::DoneInPart`] if any requests remain.
pub fn encode_done(number: u64, left: DeferredCount, replies: impl Buf, out: &mut impl BufMut) {
    if left == DeferredCount::default() {
        put_head(DONE, number, out);
    } else {
        put_head(DONE_IN_PART, number, out);
        out.put_u32_le(left.requests as u32);
        out.put_u32_le(left.keys as u32);
    }
    out.put(replies);
}

/// Encodes [`ForwardReply::Receipt`].
pub fn encode_receipt(number: u64, receipt: &KeysReply, out: &mut BytesMut) {
    put_head(RECEIPT, number, out);
    PollReply::Keys(receipt.clone()).into_reply().encode(out);
}

/// Encodes [`ForwardReply::Refused`].
pub fn encode_rejection(number: u64, why: Rejection, out: &mut impl BufMut) {
    let kind = match why {
        Rejection::NotLeader => NOT_LEADER,
        Rejection::SessionUnknown => SESSION_UNKNOWN,
        Rejection::Lost => LOST,
    };
    put_head(kind, number, out);
}

/// Encodes [`ForwardFrame::Digest`].
pub fn encode_digest(index: u64, digest: u64, out: &mut impl BufMut) {
    put_head(DIGEST, index, out);
    out.put_u64_le(digest);
}

/// Encodes [`ForwardFrame::Pace`].
pub fn encode_pace(pace: ServerLatency, out: &mut impl BufMut) {
    put_head(PACE, pace.stalled_us, out);
    out.put_u64_le(pace.queued_us);
    out.put_u64_le(pace.sync_us);
    out.put_u64_le(pace.majority_us);
    out.put_u64_le(pace.lossy_us);
}

fn put_head(kind: u8, number: u64, out: &mut impl BufMut) {
    out.put_u8(kind);
    out.put_u64_le(number);
}

/// Decodes a frame. Requests and replies are slices of it, not copies.
///
/// # Errors
/// The bytes are not a valid frame.
pub fn decode_forward(frame: &Bytes) -> Result<ForwardFrame, ForwardError> {
    let mut input = frame.clone();
    let kind = input.try_get_u8().map_err(|_| ForwardError::Short)?;
    // Every frame continues with a `u64`. It is the attempt number, except in digest, pace,
    // progress and syncing frames.
    let number = u64(&mut input)?;
    let decoded = match kind {
        REQUESTS | REQUESTS_AGAIN => {
            let ids = WriteIds {
                session: u64(&mut input)?,
                first_sequence: u64(&mut input)?,
                done_below: u64(&mut input)?,
                is_retry: kind == REQUESTS_AGAIN,
            };
            ForwardFrame::Requests { number, ids, requests: std::mem::take(&mut input) }
        }
        READS => ForwardFrame::Reads {
            number,
            ids: WriteIds { first_sequence: u64(&mut input)?, ..WriteIds::default() },
            mandate: read_mandate(&mut input)?,
            requests: std::mem::take(&mut input),
        },
        QUESTION => ForwardFrame::Question { number, mandate: read_mandate(&mut input)? },
        CONFIRMATION => {
            ForwardFrame::Confirmation(Confirmation { number, by: ServerId(u64(&mut input)?) })
        }
        DONE => {
            let reply = ForwardReply::Done(std::mem::take(&mut input).into());
            ForwardFrame::Reply { number, reply }
        }
        DONE_IN_PART => {
            let left = DeferredCount { requests: u32(&mut input)?, keys: u32(&mut input)? };
            let reply = ForwardReply::DoneInPart(left, std::mem::take(&mut input).into());
            ForwardFrame::Reply { number, reply }
        }
        ANSWERED => {
            ForwardFrame::Reply { number, reply: decode_answered(std::mem::take(&mut input))? }
        }
        RECEIPT => {
            ForwardFrame::Reply { number, reply: decode_receipt(std::mem::take(&mut input))? }
        }
        NOT_LEADER => rejection_frame(number, Rejection::NotLeader),
        SESSION_UNKNOWN => rejection_frame(number, Rejection::SessionUnknown),
        LOST => rejection_frame(number, Rejection::Lost),
        DIGEST => ForwardFrame::Digest { index: number, digest: u64(&mut input)? },
        PACE => ForwardFrame::Pace(ServerLatency {
            stalled_us: number,
            queued_us: u64(&mut input)?,
            sync_us: u64(&mut input)?,
            majority_us: u64(&mut input)?,
            lossy_us: u64(&mut input)?,
        }),
        PROGRESS if number == 1 => ForwardFrame::Syncing,
        PROGRESS => ForwardFrame::Progress,
        other => return Err(ForwardError::UnknownKind(other)),
    };
    match input.len() {
        0 => Ok(decoded),
        more => Err(ForwardError::Trailing(more)),
    }
}

/// Decodes the fields of an "answered" frame that follow the attempt number.
#[inline]
fn decode_answered(mut input: Bytes) -> Result<ForwardReply, ForwardError> {
    let left = DeferredCount { requests: u32(&mut input)?, keys: 0 };
    let mut causes = Vec::new();
    // The offsets must strictly increase, and must lie within the replies.
    let mut min_bytes = 0;
    for _ in 0..u32(&mut input)? {
        let offset = u32(&mut input)?;
        let code = input.try_get_u8().map_err(|_| ForwardError::Short)?;
        let cause = CAUSES.get(usize::from(code)).filter(|_| offset >= min_bytes);
        causes.push((offset, *cause.ok_or(ForwardError::Cause)?));
        min_bytes = offset + 1;
    }
    if input.len() < min_bytes {
        return Err(ForwardError::Short);
    }
    let replies = Relayed { bytes: input, causes: Some(causes) };
    Ok(match left.requests {
        0 => ForwardReply::Done(replies),
        _ => ForwardReply::DoneInPart(left, replies),
    })
}

fn decode_receipt(input: Bytes) -> Result<ForwardReply, ForwardError> {
    match Reply::decode_shared(input)
        .and_then(|reply| PollReply::from_reply(PollKind::Keys, &reply))
    {
        Some(PollReply::Keys(receipt)) => Ok(ForwardReply::Receipt(receipt.into())),
        _ => Err(ForwardError::Short),
    }
}

fn rejection_frame(number: u64, why: Rejection) -> ForwardFrame {
    ForwardFrame::Reply { number, reply: ForwardReply::Refused(why) }
}

fn read_mandate(input: &mut Bytes) -> Result<Mandate, ForwardError> {
    Ok(Mandate { term: u64(input)?, voters: u64(input)? })
}

fn u64(input: &mut Bytes) -> Result<u64, ForwardError> {
    input.try_get_u64_le().map_err(|_| ForwardError::Short)
}

fn u32(input: &mut Bytes) -> Result<usize, ForwardError> {
    input.try_get_u32_le().map(|number| number as usize).map_err(|_| ForwardError::Short)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_causes_are_relayed_in_both_reply_formats() {
        use model::response::Response;
        use protocol::Protocol::Resp;

        let mut replies = Replies::default();
        for cause in CAUSES {
            let why = if let ErrorCause::Refused(why) = cause { why } else { Refusal::OutOfMemory };
            Resp.encode(
                &Request::Quit,
                Response::Replied(&Reply::error("UNKNOWN user")),
                &mut replies,
            );
            Resp.encode(&Request::Quit, Response::Refused(why), &mut replies);
        }
        assert!(replies.causes().map(|(_, cause)| cause).eq(CAUSES));
        for has_causes in [true, false] {
            let left = DeferredCount { requests: 2, keys: 0 };
            let answer = BatchReply { left, replies: replies.clone(), has_causes };
            let most_bytes = answer.frame_bytes();
            let mut bytes = Vec::new();
            answer.encode(7, &mut bytes);
            assert!(bytes.len() <= most_bytes);
            let Ok(ForwardFrame::Reply { reply: ForwardReply::DoneInPart(rest, relayed), .. }) =
                decode_forward(&bytes.into())
            else {
                panic!("no answer")
            };
            assert_eq!((rest, relayed.causes.is_some()), (left, has_causes));
            let mut arrived = Replies::default();
            Resp.relay(relayed, &mut arrived);
            assert!(arrived.causes().eq(replies.causes()));
            assert_eq!(arrived.text, replies.text);
        }
    }
    use crate::forward::decode_requests;

    fn frame(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        let mut frame = Vec::new();
        write(&mut frame);
        frame.into()
    }

    #[test]
    fn frames_round_trip() {
        for is_retry in [false, true] {
            let ids = WriteIds { session: 3, first_sequence: u64::MAX, done_below: 5, is_retry };
            let requests = [Request::Version, Request::Quit];
            let encoded = frame(|out| {
                encode_requests_header(7, &ids, out);
                assert_eq!(out.len(), MAX_HEADER_BYTES);
                encode_requests(&requests, OLDEST_PEER, out);
            });
            match decode_forward(&encoded) {
                Ok(ForwardFrame::Requests { number: 7, ids: decoded, requests: bytes }) => {
                    assert_eq!(decoded, ids);
                    assert_eq!(decode_requests(bytes).unwrap(), requests);
                }
                other => panic!("{other:?}"),
            }
        }

        let open = frame(|out| encode_open_session(8, 9, out));
        match decode_forward(&open) {
            Ok(ForwardFrame::Requests { number: 8, ids, requests }) => {
                assert_eq!(ids, WriteIds::default());
                assert_eq!(decode_requests(requests).unwrap(), [open_session(9)]);
            }
            other => panic!("{other:?}"),
        }
        let replies = [
            (frame(|out| encode_done(1, DeferredCount::default(), &b"STORED\r\n"[..], out)), {
                ForwardReply::Done(Bytes::from_static(b"STORED\r\n").into())
            }),
            (frame(|out| encode_done(1, DeferredCount::default(), &b""[..], out)), {
                ForwardReply::Done(Bytes::new().into())
            }),
            (
                frame(|out| encode_done(1, DeferredCount { requests: 3, keys: 2 }, &b"V"[..], out)),
                {
                    ForwardReply::DoneInPart(
                        DeferredCount { requests: 3, keys: 2 },
                        Bytes::from_static(b"V").into(),
                    )
                },
            ),
        ];
        let refusals = [Rejection::NotLeader, Rejection::SessionUnknown, Rejection::Lost]
            .map(|why| (frame(|out| encode_rejection(1, why, out)), ForwardReply::Refused(why)));
        let digest = frame(|out| encode_digest(4, u64::MAX, out));
        let expected = ForwardFrame::Digest { index: 4, digest: u64::MAX };
        assert_eq!(decode_forward(&digest), Ok(expected));
        assert_eq!(decode_forward(&PROGRESS_FRAME.into()), Ok(ForwardFrame::Progress));
        assert_eq!(decode_forward(&SYNCING_FRAME.into()), Ok(ForwardFrame::Syncing));
        let pace = ServerLatency {
            stalled_us: 3,
            queued_us: 4,
            sync_us: u64::MAX,
            majority_us: 5,
            lossy_us: 7,
        };
        assert_eq!(
            decode_forward(&frame(|out| encode_pace(pace, out))),
            Ok(ForwardFrame::Pace(pace))
        );
        for (encoded, reply) in replies.into_iter().chain(refusals) {
            assert_eq!(decode_forward(&encoded), Ok(ForwardFrame::Reply { number: 1, reply }));
        }
    }

    #[test]
    fn mandate_frames_round_trip() {
        let mandate = Mandate { term: 3, voters: u64::MAX };
        let ids = WriteIds { first_sequence: 5, ..WriteIds::default() };
        let reads = frame(|out| encode_reads_head(7, &ids, mandate, out));
        assert_eq!((reads.len(), attempt_number(&reads)), (MAX_HEADER_BYTES, Some(7)));
        let expected = ForwardFrame::Reads { number: 7, ids, mandate, requests: Bytes::new() };
        assert_eq!(decode_forward(&reads), Ok(expected));
        let question = frame(|out| encode_question(7, mandate, out));
        assert!(is_question(&question) && attempt_number(&question).is_none());
        assert_eq!(decode_forward(&question), Ok(ForwardFrame::Question { number: 7, mandate }));
        let confirmation = Confirmation { number: 7, by: ServerId(2) };
        let encoded = frame(|out| encode_confirmation(confirmation, out));
        assert_eq!(decode_forward(&encoded), Ok(ForwardFrame::Confirmation(confirmation)));
    }

    #[test]
    fn decode_rejects_malformed_frames() {
        let requests = frame(|out| encode_requests_header(7, &WriteIds::default(), out));
        for length in 0..requests.len() {
            assert_eq!(decode_forward(&requests.slice(..length)), Err(ForwardError::Short));
        }
        let refusal = frame(|out| {
            encode_rejection(1, Rejection::NotLeader, out);
            out.push(0);
        });
        assert_eq!(decode_forward(&refusal), Err(ForwardError::Trailing(1)));
        let unknown = frame(|out| put_head(99, 1, out));
        assert_eq!(decode_forward(&unknown), Err(ForwardError::UnknownKind(99)));
    }
}
