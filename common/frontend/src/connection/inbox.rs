//! Buffers the bytes received from a client until they are decoded.

use std::collections::VecDeque;

use bytes::BytesMut;

use super::spare;
use crate::config::{INITIAL_BYTES, SMALL_BUFFER_BYTES};

/// The decoder's input buffer, and a backlog of the bytes that follow it. The backlog is stored in
/// chunks, so it is never moved as a whole and its memory is freed as decoding proceeds.
pub(crate) struct Inbox {
    pub(crate) input: BytesMut,
    /// Whether the decoder found no complete request in `input`.
    pub(crate) is_exhausted: bool,
    backlog: VecDeque<BytesMut>,
    backlog_bytes: usize,
}

impl Inbox {
    pub(crate) fn new(input: BytesMut) -> Self {
        Inbox { is_exhausted: input.is_empty(), input, backlog: VecDeque::new(), backlog_bytes: 0 }
    }

    /// Returns whether more bytes are needed before a request can be decoded. In that case new
    /// bytes go directly to `input`.
    #[inline]
    pub(crate) fn is_starved(&self) -> bool {
        self.is_exhausted && self.backlog_bytes == 0
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.input.is_empty() && self.backlog_bytes == 0
    }

    #[inline]
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// Returns the buffer to read into next. If it is a backlog chunk, it has spare capacity.
    #[inline]
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        if self.is_starved() {
            return &mut self.input;
        }
        if self.backlog.back().is_none_or(|last| last.len() + INITIAL_BYTES > SMALL_BUFFER_BYTES) {
            // A waiting client usually sends nothing, so the first chunk starts small.
            let bytes = if self.backlog.is_empty() { INITIAL_BYTES } else { SMALL_BUFFER_BYTES };
            self.backlog.push_back(BytesMut::with_capacity(bytes));
        }
        self.backlog.back_mut().expect("a chunk was just added if the backlog was empty")
    }

    /// Records that `bytes` bytes were appended to the [buffer](Inbox::buffer).
    #[inline]
    pub(crate) fn received(&mut self, bytes: usize) {
        match self.is_starved() {
            true => self.is_exhausted = false,
            false => self.backlog_bytes += bytes,
        }
    }

    /// Returns a copy of the first few kilobytes that have not been decoded yet.
    pub(crate) fn peek(&self) -> BytesMut {
        let mut copy = BytesMut::new();
        for chunk in std::iter::once(&self.input).chain(self.backlog.front()) {
            copy.extend_from_slice(&chunk[..chunk.len().min(INITIAL_BYTES - copy.len())]);
        }
        copy
    }

    /// Moves the first chunk of the backlog to the input.
    pub(crate) fn refill(&mut self) {
        let Some(chunk) = self.backlog.pop_front() else { return };
        self.input.extend_from_slice(&chunk);
        self.backlog_bytes -= chunk.len();
        self.is_exhausted = false;
        if self.backlog_bytes == 0 {
            self.backlog = VecDeque::new();
        }
    }

    /// Releases the input buffer if it is fully decoded. Its memory is freed once the requests that
    /// share it are answered.
    #[inline]
    pub(crate) fn shrink(&mut self) {
        spare::release(&mut self.input);
    }
}
