//! Reads length-prefixed frames from a *lane*: one QUIC stream of a link between two nodes.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes, BytesMut};
use model::limits::MAX_FRAME_BYTES;
use quinn::{ReadError, ReadExactError, RecvStream};

use super::lanes::{HEADER_BYTES, Lane};
use super::long_frames::{PIECE, Reassembler};

/// Receives the frames of a link. Within a lane, frames arrive in the order in which they were
/// sent. The methods are called on the endpoint's tasks, so they must not block.
pub trait Receive: Send + Sync {
    /// Handles a frame. It may be a slice of the receive buffer, and so keep up to 64 KiB of memory
    /// alive. Copy any part that must be kept for long.
    fn frame(&self, lane: Lane, frame: Bytes);

    /// Called when a piece of a long frame arrives that does not complete the frame.
    fn piece(&self) {}

    /// Called exactly once when the link closes, after all other calls.
    fn closed(&self, reason: String);
}

/// The error that ended a lane.
pub(crate) enum LaneError {
    /// The link is closed. The connection records the reason.
    Lost,
    /// The peer violated the protocol. The link must be closed with this reason.
    ProtocolViolation(String),
}

impl From<ReadError> for LaneError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::ConnectionLost(_) => Self::Lost,
            other => Self::ProtocolViolation(format!("a lane ended within its stream: {other}")),
        }
    }
}

impl From<ReadExactError> for LaneError {
    fn from(error: ReadExactError) -> Self {
        match error {
            ReadExactError::ReadError(error) => error.into(),
            ReadExactError::FinishedEarly(_) => {
                Self::ProtocolViolation("a lane ended within a frame".into())
            }
        }
    }
}

/// Reads the byte that identifies a stream's lane.
pub(crate) async fn lane(stream: &mut RecvStream) -> Result<Lane, LaneError> {
    let mut tag = [0];
    stream.read_exact(&mut tag).await?;
    Lane::from_tag(tag[0]).ok_or_else(|| {
        LaneError::ProtocolViolation(format!(
            "a stream starts with {:#04x}, which is no lane",
            tag[0]
        ))
    })
}

/// Reads exactly one frame of at most `limit` bytes.
pub(crate) async fn frame(stream: &mut RecvStream, limit: usize) -> Result<Vec<u8>, LaneError> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let length = u32::from_le_bytes(header) as usize;
    check_length(length, limit)?;
    let mut frame = vec![0; length];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

/// Delivers the frames of one lane until the lane ends.
pub(crate) async fn frames(
    lane: Lane,
    stream: &mut RecvStream,
    receive: &dyn Receive,
) -> Result<(), LaneError> {
    let mut frames = FrameDecoder::default();
    let mut long = Reassembler::default();
    // An ordered read yields the chunks in the order they were sent, in whatever sizes they
    // arrived.
    while let Some(chunk) = stream.read_chunk(usize::MAX, true).await? {
        frames.push(chunk.bytes, |frame| receive.frame(lane, frame))?;
        while let Some(piece) = frames.pieces.pop_front() {
            if lane != Lane::Snapshot {
                return Err(LaneError::ProtocolViolation(format!(
                    "a piece of a long frame on lane {lane:?}"
                )));
            }
            match long.push(&piece).map_err(LaneError::ProtocolViolation)? {
                Some(frame) => receive.frame(Lane::Request, frame),
                None => receive.piece(),
            }
        }
    }
    if frames.is_within_frame() {
        return Err(LaneError::ProtocolViolation("a lane ended within a frame".into()));
    }
    Ok(())
}

fn check_length(length: usize, limit: usize) -> Result<(), LaneError> {
    if length > limit {
        return Err(LaneError::ProtocolViolation(format!(
            "a frame of {length} bytes, where {limit} are the limit"
        )));
    }
    Ok(())
}

/// Splits the chunks of a stream into frames. A frame within one chunk is a slice of that chunk. A
/// frame that spans several chunks is copied once, into a buffer of exactly its size.
#[derive(Default)]
pub(crate) struct FrameDecoder {
    /// The part of the current header or body that has been received so far.
    partial: BytesMut,
    /// The length of the body being received, once its header is complete.
    length: Option<usize>,
    /// Whether the current body is a piece of a long frame. Pieces are queued in `pieces` instead
    /// of being delivered.
    is_piece: bool,
    pieces: VecDeque<Bytes>,
}

impl FrameDecoder {
    /// Returns whether a frame has been only partly received.
    pub(crate) fn is_within_frame(&self) -> bool {
        self.length.is_some() || !self.partial.is_empty()
    }

    /// Adds the next chunk and delivers the frames that it completes.
    pub(crate) fn push(
        &mut self,
        mut chunk: Bytes,
        mut deliver: impl FnMut(Bytes),
    ) -> Result<(), LaneError> {
        loop {
            let length = match self.length {
                Some(length) => length,
                None => match self.read_header(&mut chunk)? {
                    Some(length) => length,
                    None => return Ok(()),
                },
            };

            // Slice the body out of the chunk if all of it is there. Otherwise, buffer it.
            let frame = if self.partial.is_empty() && chunk.len() >= length {
                chunk.split_to(length)
            } else {
                if self.partial.is_empty() {
                    self.partial.reserve(length);
                }
                let missing = (length - self.partial.len()).min(chunk.len());
                self.partial.extend_from_slice(&chunk[..missing]);
                chunk.advance(missing);
                if self.partial.len() < length {
                    self.length = Some(length);
                    return Ok(());
                }
                std::mem::take(&mut self.partial).freeze()
            };
            if self.is_piece {
                self.pieces.push_back(frame);
            } else {
                deliver(frame);
            }
            self.length = None;
        }
    }

    /// Returns the length of the next frame, or `None` if the chunk ends within the header.
    fn read_header(&mut self, chunk: &mut Bytes) -> Result<Option<usize>, LaneError> {
        if self.partial.is_empty() && chunk.len() >= HEADER_BYTES {
            return self.parse_header(chunk.get_u32_le() as usize);
        }
        let missing = (HEADER_BYTES - self.partial.len()).min(chunk.len());
        self.partial.extend_from_slice(&chunk[..missing]);
        chunk.advance(missing);
        if self.partial.len() < HEADER_BYTES {
            return Ok(None);
        }
        let length = self.partial.get_u32_le() as usize;
        self.partial = BytesMut::new();
        self.parse_header(length)
    }

    /// Splits a complete header into the piece flag, which it stores, and the length of the body.
    fn parse_header(&mut self, header: usize) -> Result<Option<usize>, LaneError> {
        self.is_piece = (PIECE..=PIECE + MAX_FRAME_BYTES).contains(&header);
        let length = if self.is_piece { header - PIECE } else { header };
        check_length(length, MAX_FRAME_BYTES)?;
        Ok(Some(length))
    }
}
