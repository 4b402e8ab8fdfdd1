//! The state for parsing the arguments of one memcached command line. The sibling modules add a
//! method for each command.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use model::operation::{Delete, Operation};
use model::request::{AckFormat, Request, WriteIds};

use crate::memcached::tokens::Arguments;

/// A line at the front of the input whose command name has been parsed.
pub(super) struct LineParser<'a> {
    /// The offset of the end of the command name.
    pub(super) args_start: usize,
    /// The length of the line without its line ending.
    pub(super) end: usize,
    /// The length of the line including its line ending.
    pub(super) line_bytes: usize,
    pub(super) input: &'a mut BytesMut,
    /// Receives the write ids, if the command has them.
    pub(super) ids: &'a mut Option<WriteIds>,
}

impl LineParser<'_> {
    pub(super) fn line(&self) -> &[u8] {
        &self.input[..self.end]
    }

    pub(super) fn arguments<const N: usize>(&self) -> Arguments<N> {
        Arguments::collect(self.line(), self.args_start)
    }

    /// Removes the line, and returns `request`.
    pub(super) fn consume_line(&mut self, request: Request) -> Request {
        self.input.advance(self.line_bytes);
        request
    }

    /// Removes the line and returns a request that produces the error `reply`.
    pub(super) fn refuse(&mut self, reply: &'static str, silent: bool) -> Request {
        self.consume_line(Request::answered(reply, silent))
    }

    /// Removes the line and returns the bytes in `range`.
    pub(super) fn take_range(&mut self, range: Range<usize>) -> Bytes {
        narrow(self.input.split_to(self.line_bytes).freeze(), range)
    }
}

/// Builds the request that refuses an oversized value. It deletes the old value, so that clients do
/// not mistake it for the new one.
pub(super) fn too_large_request(key: Bytes, noreply: bool) -> Request {
    let confirm = if noreply { AckFormat::Nothing } else { AckFormat::TooLarge };
    Request::Write { operation: Operation::Delete(Delete { key }), confirm }
}

/// Narrows `bytes` to `range` in place, without creating a second reference.
#[inline]
pub(super) fn narrow(mut bytes: Bytes, range: Range<usize>) -> Bytes {
    bytes.truncate(range.end);
    bytes.advance(range.start);
    bytes
}
