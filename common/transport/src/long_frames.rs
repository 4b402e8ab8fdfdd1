//! Frames larger than [`MAX_FRAME_BYTES`], such as a large transaction or the reply to a large
//! read.
//!
//! They are sent in *pieces* on the snapshot lane, so all other traffic takes priority. The header
//! of a piece has the [`PIECE`] bit set:
//!
//! ```text
//! piece   left:u32 bytes      `left` counts the frame's bytes from this piece on
//! ```
//!
//! The sender produces a piece only after QUIC has accepted the previous one, so QUIC's flow
//! control paces it and no single step copies much. Long frames are sent one after another, so a
//! receiver reassembles only one at a time.

use std::collections::VecDeque;
use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use model::limits::{MAX_FRAME_BYTES, MAX_LONG_FRAME_BYTES, MAX_LONG_QUEUE_BYTES};

use super::error::SendError;

/// The bit in a header that marks a piece.
pub(crate) const PIECE: usize = 1 << 31;

/// The maximum payload of one piece.
const PIECE_BYTES: usize = 128 * 1024;

const _: () = assert!(PIECE_BYTES < MAX_FRAME_BYTES && MAX_LONG_FRAME_BYTES < PIECE);

/// The long frames that are waiting to be sent on a link.
#[derive(Default)]
pub(crate) struct Queue(VecDeque<Box<dyn Buf + Send>>);

impl Queue {
    pub(crate) fn push(&mut self, frame: Box<dyn Buf + Send>) -> Result<(), SendError> {
        let bytes = frame.remaining();
        if bytes > MAX_LONG_FRAME_BYTES {
            return Err(SendError::TooLong { bytes });
        }
        if bytes + self.0.iter().map(Buf::remaining).sum::<usize>() > MAX_LONG_QUEUE_BYTES {
            return Err(SendError::Full);
        }
        self.0.push_back(frame);
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends the next piece with its header, if there is one.
    pub(crate) fn write_next_piece(&mut self, out: &mut BytesMut) {
        let Some(frame) = self.0.front_mut() else { return };
        let left = frame.remaining();
        let bytes = left.min(PIECE_BYTES);
        out.put_u32_le((PIECE | (size_of::<u32>() + bytes)) as u32);
        out.put_u32_le(left as u32);
        out.put(frame.take(bytes));
        if bytes == left {
            self.0.pop_front();
        }
    }
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} long frames", self.0.len())
    }
}

/// Reassembles the long frame that is arriving.
#[derive(Default)]
pub(crate) struct Reassembler {
    frame: Vec<u8>,
    missing: usize,
}

impl Reassembler {
    /// Adds a piece, and returns the frame if the piece completes it. An error holds the reason why
    /// the link must be closed.
    pub(crate) fn push(&mut self, mut piece: &[u8]) -> Result<Option<Bytes>, String> {
        let left = piece.try_get_u32_le().unwrap_or(0) as usize;
        // The first piece of a frame gives the frame's total size.
        if self.missing == 0 && left <= MAX_LONG_FRAME_BYTES {
            let reserved = self.frame.try_reserve_exact(left);
            reserved.map_err(|_| format!("no memory for a frame of {left} bytes"))?;
            self.missing = left;
        }
        if left != self.missing || !(1..=left).contains(&piece.len()) {
            return Err(format!("a piece with {} of {left} bytes fits no frame", piece.len()));
        }
        self.frame.extend_from_slice(piece);
        self.missing -= piece.len();
        Ok((self.missing == 0).then(|| std::mem::take(&mut self.frame).into()))
    }
}

#[cfg(test)]
mod tests {
    use protocol::Replies;

    use super::*;

    fn piece(left: usize, bytes: &[u8]) -> Vec<u8> {
        [&(left as u32).to_le_bytes(), bytes].concat()
    }

    #[test]
    fn collector_rejects_inconsistent_pieces() {
        for first in
            [vec![1], piece(5, b""), piece(1, b"ab"), piece(MAX_LONG_FRAME_BYTES + 1, b"a")]
        {
            assert!(Reassembler::default().push(&first).is_err(), "{first:?}");
        }
        let mut collector = Reassembler::default();
        assert_eq!(collector.push(&piece(3, b"a")), Ok(None));
        assert!(collector.push(&piece(3, b"b")).is_err());
    }

    #[test]
    fn frames_and_their_queue_are_bounded() {
        let value = Bytes::from(vec![0; 1 << 20]);
        let frame = |bytes: usize| {
            let mut frame = Box::<Replies>::default();
            (0..bytes.div_ceil(value.len())).for_each(|_| frame.share(value.clone()));
            frame
        };
        let mut queue = Queue::default();
        let too_long = queue.push(frame(MAX_LONG_FRAME_BYTES + 1));
        assert!(matches!(too_long, Err(SendError::TooLong { .. })));
        for _ in 0..MAX_LONG_QUEUE_BYTES / MAX_LONG_FRAME_BYTES {
            queue.push(frame(MAX_LONG_FRAME_BYTES)).unwrap();
        }
        assert_eq!(queue.push(frame(MAX_LONG_FRAME_BYTES)), Err(SendError::Full));
    }
}
