//! A command line after its first word, as the parsers of commands get it.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use model::operation::{Delete, Operation};
use model::request::{Confirm, Request, WriteIds};

use crate::memcached::words::Arguments;

/// A line at the front of the input whose command was parsed.
pub(super) struct Rest<'a> {
    /// The end of the command.
    pub(super) at: usize,
    /// The end of the last word.
    pub(super) end: usize,
    pub(super) line_bytes: usize,
    pub(super) input: &'a mut BytesMut,
    pub(super) ids: &'a mut Option<WriteIds>,
}

impl Rest<'_> {
    pub(super) fn line(&self) -> &[u8] {
        &self.input[..self.end]
    }

    pub(super) fn arguments<const N: usize>(&self) -> Arguments<N> {
        Arguments::collect(self.line(), self.at)
    }

    /// Removes the line, and returns `request`.
    pub(super) fn done(&mut self, request: Request) -> Request {
        self.input.advance(self.line_bytes);
        request
    }

    /// Removes the line, and returns an error.
    pub(super) fn refuse(&mut self, reply: &'static str, silent: bool) -> Request {
        self.done(Request::answered(reply, silent))
    }

    /// Removes the line, and returns `range` of it.
    pub(super) fn keep(&mut self, range: Range<usize>) -> Bytes {
        keep(self.input.split_to(self.line_bytes).freeze(), range)
    }
}

/// The refusal of a value that is too large. It deletes the old value, so that clients do not take
/// that for the new one.
pub(super) fn too_large(key: Bytes, noreply: bool) -> Request {
    let confirm = if noreply { Confirm::Nothing } else { Confirm::TooLarge };
    Request::Write { operation: Operation::Delete(Delete { key }), confirm }
}

/// Returns `range` of `bytes`, without a second reference to them.
#[inline]
pub(super) fn keep(mut bytes: Bytes, range: Range<usize>) -> Bytes {
    bytes.truncate(range.end);
    bytes.advance(range.start);
    bytes
}
