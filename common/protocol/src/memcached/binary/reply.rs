//! Converts the answers of servers into frames.
//!
//! | answer | to |
//! | --- | --- |
//! | an item: [`put_item`] | `get`, `touch` |
//! | an [`Outcome`]: [`put_outcome`] | other writes, and reads without an item |
//! | lines, as in the text protocol | all others, and all errors |

use bytes::{Buf, BufMut, BytesMut};
use model::operation::{ItemView, Outcome, StoreVerb};
use model::response::refusal::Refusal;

use super::header::{Asked, Command, HEADER_BYTES};
use crate::memcached::refusals::{SERVER_ERROR, line_of, refusal_of};
use crate::memcached::status::{
    DONE, EXISTS, INTERNAL_ERROR, INVALID, NO_MEMORY, NOT_ALLOWED, NOT_FOUND, Status,
    TEMPORARY_FAILURE, TOO_BIG, UNKNOWN_COMMAND,
};
use crate::memcached::texts::{
    BAD_LOGIN, END, ERROR, LOGIN_FAILED, NOT_PERMITTED, OK, RESET, SASL_MECHANISMS, STORED,
    UNAUTHENTICATED,
};
use crate::memcached::wording::Wording;
use crate::replies::Replies;

/// The first byte of a reply.
pub(in crate::memcached) const REPLY: u8 = 0x81;

/// The first bytes of an outcome and of an item. No line begins with them.
const OUTCOME: u8 = 0;
const ITEM: u8 = 1;
/// The bytes of an item before its value.
const ITEM_BYTES: usize = 17;

/// Writes an item up to its value, which must follow. [`write_replies`] makes a frame of it, perhaps
/// on another server.
pub(in crate::memcached) fn put_item(item: &ItemView<'_>, out: &mut BytesMut) {
    let mut head = [0; ITEM_BYTES];
    let mut fields = &mut head[..];
    fields.put_u8(ITEM);
    fields.put_u64_le(item.cas);
    fields.put_u32_le(item.flags);
    fields.put_u32_le(item.string().len() as u32);
    out.put_slice(&head);
}

/// Writes an outcome, and the new cas token if there is one.
pub(in crate::memcached) fn put_outcome(outcome: Outcome, cas: Option<u64>, out: &mut impl BufMut) {
    out.put_u8(OUTCOME);
    out.put_u64_le(cas.unwrap_or(0));
    outcome.encode(out);
}

/// Takes the answers to `asked` from the front of `from`, and converts them into frames.
pub(in crate::memcached) fn write_replies(asked: &[Asked], from: &mut Replies) -> Replies {
    let mut out = from.successor();
    for asked in asked {
        let mut reply = Reply { asked, out: &mut out };
        let first = from.chunk().first();
        match asked.command {
            Some(Command::Quit) => reply.done(b""),
            _ if first == Some(&ITEM) => reply.item(from),
            _ if first == Some(&OUTCOME) => reply.written(from),
            Some(Command::Stat) if from.chunk().starts_with(b"STAT ") => reply.stats(from),
            _ => take_line(from, |line| reply.line(line)),
        }
    }
    out
}

/// The length of the frame at the front of `frames`, and whether it stands for a `SERVER_ERROR`.
pub(in crate::memcached) fn read_head(frames: &[u8]) -> Option<(usize, bool)> {
    let mut fields = frames.get(6..HEADER_BYTES)?;
    let (status, body_bytes) = (fields.get_u16(), fields.get_u32());
    let is_error = [TOO_BIG.0, NO_MEMORY.0, INTERNAL_ERROR, TEMPORARY_FAILURE].contains(&status);
    Some((HEADER_BYTES + body_bytes as usize, is_error))
}

/// Takes the next line from the front of `from`, and passes it to `read` without its line end. A
/// line is never split into pieces.
fn take_line<T>(from: &mut Replies, read: impl FnOnce(&[u8]) -> T) -> T {
    let text = from.chunk();
    let end = memchr::memmem::find(text, b"\r\n").unwrap_or(text.len());
    let read = read(&text[..end]);
    skip(from, end + 2);
    read
}

fn skip(from: &mut Replies, bytes: usize) {
    from.advance(bytes.min(from.len()));
}

struct Reply<'a> {
    asked: &'a Asked,
    out: &'a mut Replies,
}

impl Reply<'_> {
    fn frame(&mut self, status: u16, cas: u64, [extras, key, value]: [&[u8]; 3]) {
        self.head(status, cas, [extras, key], value.len());
        self.out.text.put_slice(value);
    }

    /// Writes a frame up to its value.
    fn head(&mut self, status: u16, cas: u64, [extras, key]: [&[u8]; 2], value_bytes: usize) {
        let mut header = [0; HEADER_BYTES];
        let mut fields = &mut header[..];
        fields.put_u8(REPLY);
        fields.put_u8(self.asked.opcode);
        fields.put_u16(key.len() as u16);
        fields.put_u8(extras.len() as u8);
        fields.put_u8(0);
        fields.put_u16(status);
        fields.put_u32((extras.len() + key.len() + value_bytes) as u32);
        fields.put_u32(self.asked.opaque);
        fields.put_u64(cas);
        for part in [&header, extras, key] {
            self.out.text.put_slice(part);
        }
    }

    fn done(&mut self, value: &[u8]) {
        self.done_with(0, value);
    }

    fn done_with(&mut self, cas: u64, value: &[u8]) {
        if !self.asked.quiet {
            self.frame(0, cas, [b"", b"", value]);
        }
    }

    fn failed(&mut self, Status(status, text): Status) {
        self.frame(status, 0, [b"", b"", text.as_bytes()]);
    }

    /// Takes an outcome from the front of `from`.
    fn written(&mut self, from: &mut Replies) {
        skip(from, 1);
        let cas = from.try_get_u64_le().unwrap_or(0);
        match Outcome::decode(from) {
            Some(outcome) => self.outcome(outcome, cas),
            // Only a newer version has it.
            None => self.line(line_of(Refusal::OutcomeUnknown).as_bytes()),
        }
    }

    fn outcome(&mut self, outcome: Outcome, cas: u64) {
        let is_get = matches!(self.asked.command, Some(Command::Get | Command::GetAndTouch));
        if is_get && outcome == Outcome::NotFound {
            return self.missed();
        }
        let mut status = Wording::of(outcome).binary;
        if let (Outcome::NotStored, Some(Command::Store(verb))) = (outcome, self.asked.command) {
            // Here memcached says which condition was not met.
            status = if verb == StoreVerb::Add { EXISTS } else { NOT_FOUND };
        }
        if status != DONE {
            self.failed(status);
        } else if let Outcome::Number(number) = outcome {
            self.done_with(cas, &number.to_be_bytes());
        } else {
            self.done_with(cas, b"");
        }
    }

    /// An answer of one line.
    fn line(&mut self, line: &[u8]) {
        let is = |text: &str| line == text.as_bytes();
        if let Some(error) = line.strip_prefix(SERVER_ERROR) {
            self.error(error);
        } else if let Some(version) = line.strip_prefix(b"VERSION ") {
            self.done(version);
        } else if is(OK) || is(RESET) || is(END) {
            self.done(b"");
        } else if is(STORED) {
            self.done(b"Authenticated");
        } else if is(SASL_MECHANISMS) {
            self.done(line);
        } else {
            self.failed(match () {
                () if [UNAUTHENTICATED, LOGIN_FAILED, BAD_LOGIN, NOT_PERMITTED]
                    .into_iter()
                    .any(is) =>
                {
                    NOT_ALLOWED
                }
                () if is(ERROR) && self.asked.command == Some(Command::Stat) => NOT_FOUND,
                () if is(ERROR) => UNKNOWN_COMMAND,
                // A `CLIENT_ERROR`.
                () => INVALID,
            });
        }
    }

    /// The text after `SERVER_ERROR`.
    fn error(&mut self, text: &[u8]) {
        let refusal = refusal_of(text);
        if refusal == Some(Refusal::TooLarge) {
            return self.failed(TOO_BIG);
        }
        if refusal == Some(Refusal::OutOfMemory) {
            return self.failed(NO_MEMORY);
        }
        // After a get, spymemcached takes the code of a temporary failure for a miss.
        let is_get = self.asked.command == Some(Command::Get);
        let is_temporary = refusal.is_some_and(Refusal::can_be_repeated) && !is_get;
        let status = if is_temporary { TEMPORARY_FAILURE } else { INTERNAL_ERROR };
        self.frame(status, 0, [b"", b"", text]);
    }

    fn missed(&mut self) {
        if self.asked.quiet {
            return;
        }
        match &self.asked.key {
            Some(key) => self.frame(NOT_FOUND.0, 0, [b"", key, b""]),
            None => self.failed(NOT_FOUND),
        }
    }

    /// Takes an item from the front of `from`.
    fn item(&mut self, from: &mut Replies) {
        let mut fields = &from.chunk()[1..];
        let cas = fields.try_get_u64_le().unwrap_or(0);
        let flags = fields.try_get_u32_le().unwrap_or(0).to_be_bytes();
        let value_bytes = fields.try_get_u32_le().unwrap_or(0) as usize;
        skip(from, ITEM_BYTES);
        let value_bytes = value_bytes.min(from.len());
        let key = self.asked.key.as_deref().unwrap_or_default();
        if self.asked.command == Some(Command::Touch) {
            self.frame(0, cas, [&flags, key, b""]);
            skip(from, value_bytes);
        } else {
            self.head(0, cas, [&flags, key], value_bytes);
            from.pass_on(value_bytes, self.out);
        }
    }

    /// `STAT <name> <value>`: a frame for each, then an empty one.
    fn stats(&mut self, from: &mut Replies) {
        let mut next = |line: &[u8]| {
            let Some(stat) = line.strip_prefix(b"STAT ") else { return false };
            let end = stat.iter().position(|byte| *byte == b' ').unwrap_or(stat.len());
            let value = stat.get(end + 1..).unwrap_or_default();
            self.frame(0, 0, [b"", &stat[..end], value]);
            true
        };
        while take_line(from, &mut next) {}
        self.frame(0, 0, [b"", b"", b""]);
    }
}
