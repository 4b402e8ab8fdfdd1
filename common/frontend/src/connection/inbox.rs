//! The bytes that a client has sent, until they are decoded.

use std::collections::VecDeque;

use bytes::BytesMut;

use crate::config::{INITIAL_BYTES, KEEP_BYTES};

/// The decoder's input, and the backlog behind it. The backlog is in chunks, so it is never moved as a
/// whole, and frees its memory as it is decoded.
pub(crate) struct Inbox {
    pub(crate) input: BytesMut,
    /// The decoder has found no complete request in `input`.
    pub(crate) is_exhausted: bool,
    backlog: VecDeque<BytesMut>,
    backlog_bytes: usize,
}

impl Inbox {
    pub(crate) fn new(input: BytesMut) -> Self {
        Inbox { is_exhausted: input.is_empty(), input, backlog: VecDeque::new(), backlog_bytes: 0 }
    }

    /// Whether no request can be decoded without more bytes. These then go straight to the input.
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

    /// The buffer for the next bytes. A chunk of the backlog has room for some.
    #[inline]
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        if self.is_starved() {
            return &mut self.input;
        }
        if self.backlog.back().is_none_or(|last| last.len() + INITIAL_BYTES > KEEP_BYTES) {
            // A client that waits mostly sends nothing, so the first chunk begins small.
            let bytes = if self.backlog.is_empty() { INITIAL_BYTES } else { KEEP_BYTES };
            self.backlog.push_back(BytesMut::with_capacity(bytes));
        }
        self.backlog.back_mut().expect("there is a chunk")
    }

    /// Notes bytes that were appended to the [buffer](Inbox::buffer).
    #[inline]
    pub(crate) fn received(&mut self, bytes: usize) {
        match self.is_starved() {
            true => self.is_exhausted = false,
            false => self.backlog_bytes += bytes,
        }
    }

    /// A copy of the first few kilobytes that are not decoded yet.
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

    /// Gives up the buffer, if all its requests are decoded. It is freed once they are answered.
    #[inline]
    pub(crate) fn shrink(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }
}
