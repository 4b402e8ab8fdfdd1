//! The results of parsing one line of memcached's text protocol.
//!
//! Most lines are complete requests. The line of a command such as `set` is followed by a *data
//! block*, which holds the value. The parser keeps such a line as a [`Header`] until the block has
//! arrived.

use std::ops::{Range, RangeInclusive};

use bytes::{Buf, Bytes, BytesMut};
use model::operation::{Operation, Store, StoreVerb};
use model::request::{AckFormat, Request};

use super::meta_flags::MetaSet;
use super::rest::narrow;
use super::transaction::TransactionLine;
use crate::memcached::texts::{BAD_CHUNK, BAD_LOGIN_END};

/// The range of valid value lengths.
pub(super) const VALID_LENGTHS: RangeInclusive<i64> = 0..=i32::MAX as i64 - 2;

/// The parsed line of a storage command. Offsets are relative to the start of the line.
#[derive(Debug)]
pub(super) struct Header {
    pub(super) command: BlockCommand,
    pub(super) line_bytes: usize,
    pub(super) value_bytes: usize,
}

/// The kind of command that a data block belongs to.
#[derive(Debug)]
pub(super) enum BlockCommand {
    Store { verb: StoreVerb, key: Range<usize>, flags: u32, exptime: i64, noreply: bool },
    Meta(MetaSet),
    Transaction(TransactionLine),
    Login,
}

impl Header {
    /// Returns the total length of the line, the value and the trailing CRLF.
    pub(super) fn request_bytes(&self) -> usize {
        self.line_bytes + self.value_bytes + 2
    }

    /// Removes the complete request from the front of `input` and returns it.
    pub(super) fn take(&self, input: &mut BytesMut) -> Request {
        let value = self.line_bytes..self.line_bytes + self.value_bytes;
        let end = self.request_bytes();
        if &input[value.end..end] != b"\r\n" {
            // As in memcached, exactly these bytes are skipped, and the rest is parsed as the next
            // command.
            input.advance(end);
            let silent = matches!(self.command, BlockCommand::Store { noreply: true, .. });
            let is_login = matches!(self.command, BlockCommand::Login);
            return Request::answered(if is_login { BAD_LOGIN_END } else { BAD_CHUNK }, silent);
        }
        let whole = input.split_to(end).freeze();
        match &self.command {
            BlockCommand::Store { verb, key, flags, exptime, noreply } => {
                let verb = *verb;
                let flags = *flags;
                let exptime = *exptime;
                let key = whole.slice(key.clone());
                let value = narrow(whole, value);
                let operation = Operation::Store(Store { verb, key, flags, exptime, value });
                Request::Write { operation, confirm: AckFormat::from_noreply(*noreply) }
            }
            BlockCommand::Meta(set) => set.take(whole, value),
            BlockCommand::Transaction(line) => line.take(narrow(whole, value)),
            BlockCommand::Login => {
                let verb = StoreVerb::Set;
                let key = Bytes::new();
                let value = narrow(whole, value);
                let operation = Operation::Store(Store { verb, key, flags: 0, exptime: 0, value });
                Request::Write { operation, confirm: AckFormat::Outcome }
            }
        }
    }
}

/// The result of parsing a line.
pub(super) enum Line {
    /// A complete request.
    Request(Request),
    /// See [`Parsed::Shutdown`](crate::Parsed::Shutdown).
    Shutdown { is_valid: bool },
    /// The line announces a data block. The line stays in the input until the block is complete.
    Block(Header),
    /// The line is refused, and its data block must be skipped.
    Refused {
        /// The request that produces the error reply.
        request: Request,
        /// Number of bytes to skip, including the CRLF.
        block_bytes: u64,
    },
}
