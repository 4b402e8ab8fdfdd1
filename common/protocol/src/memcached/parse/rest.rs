//! The state for parsing the arguments of one memcached command line. The sibling modules add a
//! method for each command.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use model::operation::{Delete, Operation};
use model::request::{Confirm, Request, WriteIds};

use crate::memcached::words::Arguments;

/// A line at the front of the input whose command name has been parsed.
pub(super) struct Rest<'a> {
    /// The offset of the end of the command name.
    pub(super) at: usize,
    /// The length of the line without its line ending.
    pub(super) end: usize,
    /// The length of the line including its line ending.
    pub(super) line_bytes: usize,
    pub(super) input: &'a mut BytesMut,
    /// Receives the write ids, if the command has them.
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

    /// Removes the line and returns a request that produces the error `reply`.
    pub(super) fn refuse(&mut self, reply: &'static str, silent: bool) -> Request {
        self.done(Request::answered(reply, silent))
    }

    /// Removes the line and returns the bytes in `range`.
    pub(super) fn keep(&mut self, range: Range<usize>) -> Bytes {
        keep(self.input.split_to(self.line_bytes).freeze(), range)
    }
}

/// Builds the request that refuses an oversized value. It deletes the old value, so that clients do
/// not mistake it for the new one.
pub(super) fn too_large(key: Bytes, noreply: bool) -> Request {
    let confirm = if noreply { Confirm::Nothing } else { Confirm::TooLarge };
    Request::Write { operation: Operation::Delete(Delete { key }), confirm }
}

/// Narrows `bytes` to `range` in place, without creating a second reference.
#[inline]
pub(super) fn keep(mut bytes: Bytes, range: Range<usize>) -> Bytes {
    bytes.truncate(range.end);
    bytes.advance(range.start);
    bytes
}
