//! The header of a request, and what its reply needs of it.

use std::ops::Range;

use bytes::{Buf, Bytes};
use model::operation::StoreVerb;

/// Bytes before the body, of requests and replies.
pub(super) const HEADER_BYTES: usize = 24;
/// The most bytes of extras: those of `incr`.
pub(super) const MAX_EXTRAS_BYTES: usize = 20;
/// The command of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Command {
    Get,
    Store(StoreVerb),
    Concatenate(StoreVerb),
    Delete,
    Incr,
    Decr,
    Quit,
    Flush,
    Noop,
    Version,
    Stat,
    Touch,
    GetAndTouch,
    Mechanisms,
    LogIn,
}

/// A request that needs its answer in a frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Asked {
    pub(super) opcode: u8,
    pub(super) opaque: u32,
    /// `None` for an unknown opcode.
    pub(super) command: Option<Command>,
    /// Answer only errors and, for gets, hits.
    pub(super) quiet: bool,
    /// The key, if the reply repeats it.
    pub(super) key: Option<Bytes>,
}

impl Asked {
    /// Whether widespread clients take an error for a miss. libmemcached does so after a get that is
    /// quiet or repeats the key. It ends quiet ones with a `Noop`.
    pub(in crate::memcached) fn hides_errors(&self) -> bool {
        let is_get = self.command == Some(Command::Get);
        (is_get && (self.quiet || self.key.is_some())) || self.command == Some(Command::Noop)
    }

    pub(super) fn new(header: &Header) -> Self {
        use StoreVerb::{Add, Replace, Set};

        let (command, quiet, with_key) = match header.opcode {
            0x00 => (Command::Get, false, false),
            0x01 => (Command::Store(Set), false, false),
            0x02 => (Command::Store(Add), false, false),
            0x03 => (Command::Store(Replace), false, false),
            0x04 => (Command::Delete, false, false),
            0x05 => (Command::Incr, false, false),
            0x06 => (Command::Decr, false, false),
            0x07 => (Command::Quit, false, false),
            0x08 => (Command::Flush, false, false),
            0x09 => (Command::Get, true, false),
            0x0a => (Command::Noop, false, false),
            0x0b => (Command::Version, false, false),
            0x0c => (Command::Get, false, true),
            0x0d => (Command::Get, true, true),
            0x0e => (Command::Concatenate(StoreVerb::APPEND), false, false),
            0x0f => (Command::Concatenate(StoreVerb::PREPEND), false, false),
            0x10 => (Command::Stat, false, false),
            0x11 => (Command::Store(Set), true, false),
            0x12 => (Command::Store(Add), true, false),
            0x13 => (Command::Store(Replace), true, false),
            0x14 => (Command::Delete, true, false),
            0x15 => (Command::Incr, true, false),
            0x16 => (Command::Decr, true, false),
            0x17 => (Command::Quit, true, false),
            0x18 => (Command::Flush, true, false),
            0x19 => (Command::Concatenate(StoreVerb::APPEND), true, false),
            0x1a => (Command::Concatenate(StoreVerb::PREPEND), true, false),
            0x1c => (Command::Touch, false, false),
            0x1d => (Command::GetAndTouch, false, false),
            0x1e => (Command::GetAndTouch, true, false),
            0x20 => (Command::Mechanisms, false, false),
            0x21 | 0x22 => (Command::LogIn, false, false),
            0x23 => (Command::GetAndTouch, false, true),
            0x24 => (Command::GetAndTouch, true, true),
            _ => return Asked { command: None, ..Asked::as_text(header) },
        };
        let key = with_key.then(Bytes::new);
        Asked { command: Some(command), quiet, key, ..Asked::as_text(header) }
    }

    fn as_text(header: &Header) -> Self {
        let Header { opcode, opaque, .. } = *header;
        Asked { opcode, opaque, command: None, quiet: false, key: None }
    }
}

/// The header of a request.
pub(super) struct Header {
    pub(super) opcode: u8,
    pub(super) key_bytes: usize,
    pub(super) extras_bytes: usize,
    pub(super) body_bytes: usize,
    pub(super) opaque: u32,
    pub(super) cas: u64,
}

impl Header {
    pub(super) fn read(mut bytes: &[u8]) -> Self {
        bytes.advance(1);
        let opcode = bytes.get_u8();
        let (key_bytes, extras_bytes) = (bytes.get_u16().into(), bytes.get_u8().into());
        bytes.advance(3);
        let body_bytes = bytes.get_u32() as usize;
        Header {
            opcode,
            key_bytes,
            extras_bytes,
            body_bytes,
            opaque: bytes.get_u32(),
            cas: bytes.get_u64(),
        }
    }

    pub(super) fn frame_bytes(&self) -> usize {
        HEADER_BYTES + self.body_bytes
    }

    pub(super) fn key(&self) -> Range<usize> {
        let start = HEADER_BYTES + self.extras_bytes;
        start..start + self.key_bytes
    }

    /// Whether the lengths are valid for `command`.
    pub(super) fn fits(&self, command: Command) -> bool {
        let (extras, key, value) = match command {
            Command::Get | Command::Delete => (0..=0, true, false),
            Command::Store(_) => (8..=8, true, true),
            Command::Concatenate(_) => (0..=0, true, true),
            Command::Incr | Command::Decr => (MAX_EXTRAS_BYTES..=MAX_EXTRAS_BYTES, true, false),
            Command::Touch | Command::GetAndTouch => (4..=4, true, false),
            Command::Quit | Command::Noop | Command::Version | Command::Mechanisms => {
                (0..=0, false, false)
            }
            Command::LogIn => (0..=0, true, true),
            Command::Flush => (0..=4, false, false),
            Command::Stat => (0..=0, self.key_bytes > 0, false),
        };
        let value_bytes = self.body_bytes.checked_sub(self.extras_bytes + self.key_bytes);
        extras.contains(&self.extras_bytes)
            && self.extras_bytes.is_multiple_of(4)
            && key == (self.key_bytes > 0)
            && value_bytes.is_some_and(|bytes| value || bytes == 0)
    }
}
