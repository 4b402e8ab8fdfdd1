//! memcached's binary protocol. Its first byte, 0x80, distinguishes it from the text protocol.
//!
//! A frame is decoded into the same [`Request`] as the equivalent text command. The server that
//! executes it replies with an item or an [`Outcome`](model::operation::Outcome), or in rare cases
//! with lines of the text protocol. On the node that the client is connected to, [`write_replies`]
//! converts these replies into frames. The rest of the program therefore does not need to know
//! which protocol a client uses.
//!
//! ```text
//! request  0x80 opcode:u8 key length:u16 extras length:u8 0x00 vbucket:u16
//!          body length:u32 opaque:u32 cas:u64, then the body: extras, key, value
//! reply    0x81 and the same, with a status in place of the vbucket
//! ```
//!
//! Integers are big-endian, and keys may contain any bytes. Sources: `protocol_binary.h` of
//! memcached 1.6, and the replies of a running memcached 1.6.18.
//!
//! The reply to a retried write that had already been applied has no cas token (0).

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use model::item::ItemView;
use model::limits::MAX_KEY_BYTES;
use model::operation::{
    Arithmetic, Delete, Delta, Fetch, Flush, Initial, Operation, Outcome, Plain, Store, StoreVerb,
    Terms, Touch, pack_key,
};
use model::request::{AckFormat, ItemFormat, Keys, Request};
use model::response::Refusal;

use super::refusals::{SERVER_ERROR, TOO_LARGE, line_of, parse_refusal};
use super::status::{
    DONE, EXISTS, INTERNAL_ERROR, INVALID, NO_MEMORY, NOT_ALLOWED, NOT_FOUND, Status,
    TEMPORARY_FAILURE, TOO_BIG, UNKNOWN_COMMAND,
};
use super::statuses::OutcomeStatus;
use super::texts::{
    BAD_FORMAT, BAD_LOGIN, END, ERROR, LOGIN_FAILED, NOT_PERMITTED, OK, RESET, SASL_MECHANISMS,
    STORED, UNAUTHENTICATED,
};
use crate::decoder::{Login, Parsed};
use crate::replies::Replies;

/// The first byte of a request.
pub(super) const REQUEST_MAGIC: u8 = 0x80;
/// The expiry time that tells `incr` and `decr` not to create a missing item.
const NO_INITIAL: u32 = u32::MAX;
/// Extra capacity reserved after a frame. If the read that completes the frame does not fill this
/// space, the socket is drained.
const READ_SLACK_BYTES: usize = 256;

/// Decodes binary frames into requests.
#[derive(Default, Debug)]
pub(super) struct Frames {
    /// The headers of the requests decoded since the last `take_heads`, needed to frame their
    /// replies.
    heads: Vec<RequestHead>,
    /// The number of body bytes that remain to be skipped.
    pub(super) skip_bytes: usize,
    /// The input length required for the next step.
    needed: usize,
}

impl Frames {
    /// Decodes the next request and removes it from the front of `input`. See `Parser::next`.
    pub(super) fn next(&mut self, max_value_bytes: usize, input: &mut BytesMut) -> Parsed {
        let swallowed = self.skip_bytes.min(input.len());
        input.advance(swallowed);
        self.skip_bytes -= swallowed;
        match input.first() {
            Some(&REQUEST_MAGIC) => {}
            // Without the magic byte, the start of the next frame cannot be found.
            Some(_) => return Parsed::Broken,
            None => return Parsed::Incomplete,
        }
        if input.len() < HEADER_BYTES {
            return Parsed::Incomplete;
        }
        let header = Header::read(input);
        let mut asked = RequestHead::new(&header);

        // Reject an invalid header. Each case gives the error and whether to close the connection.
        let refused = match asked.command {
            // The lengths are inconsistent, so the start of the next frame cannot be found either.
            _ if header.key().end > header.frame_bytes() => Some((ERROR, true)),
            _ if header.key_bytes > MAX_KEY_BYTES => Some((BAD_FORMAT, true)),
            None => Some((ERROR, false)),
            Some(command) if !header.has_valid_lengths(command) => Some((BAD_FORMAT, true)),
            Some(_) => None,
        };
        if let Some((reply, close)) = refused {
            let request = Request::Answered { reply, silent: false, close };
            return self.refuse(&header, asked, request, input);
        }

        // Wait for the complete frame, or only for the key if the value is too large to accept.
        let is_too_large = header.frame_bytes() - header.key().end > max_value_bytes;
        let needed = if is_too_large { header.key().end } else { header.frame_bytes() };
        if input.len() < needed {
            self.needed = needed;
            input.reserve(needed - input.len() + READ_SLACK_BYTES);
            return Parsed::Incomplete;
        }
        self.needed = 0;

        // An oversized plain `set` deletes the old item, so that no outdated value remains.
        if is_too_large {
            let request = match asked.command {
                Some(Command::Store(StoreVerb::Set)) if header.cas == 0 => {
                    let key = Bytes::copy_from_slice(&input[header.key()]);
                    let operation = Operation::Delete(Delete { key });
                    Request::Write { operation, confirm: AckFormat::TooLarge }
                }
                _ => Request::answered(TOO_LARGE, false),
            };
            return self.refuse(&header, asked, request, input);
        }
        let frame = input.split_to(needed).freeze();
        if let Some(key) = &mut asked.key {
            *key = frame.slice(header.key());
        }
        let parsed =
            asked.command.map(|command| parse_frame(command, max_value_bytes, &header, frame));
        self.heads.push(asked);
        parsed.unwrap_or(Parsed::Broken)
    }

    /// Returns `request` in place of a rejected frame, and skips the frame's body.
    fn refuse(
        &mut self,
        header: &Header,
        asked: RequestHead,
        request: Request,
        input: &mut BytesMut,
    ) -> Parsed {
        input.advance(HEADER_BYTES);
        self.skip_bytes = header.body_bytes;
        self.heads.push(asked);
        Parsed::Request(request)
    }

    /// Returns the headers of the requests decoded since the last call, for framing their replies.
    pub(super) fn take_heads(&mut self) -> Vec<RequestHead> {
        std::mem::take(&mut self.heads)
    }

    /// Returns `false` while the body of a rejected frame is being skipped.
    pub(super) fn is_between_requests(&self) -> bool {
        self.skip_bytes == 0
    }

    /// Returns the number of bytes still missing from the current frame.
    pub(super) fn missing_bytes(&self, input: &BytesMut) -> usize {
        self.needed.saturating_sub(input.len())
    }
}

/// Converts a complete frame into a request.
fn parse_frame(
    command: Command,
    max_value_bytes: usize,
    header: &Header,
    mut frame: Bytes,
) -> Parsed {
    let key = header.key();
    let mut copy = [0; MAX_EXTRAS_BYTES];
    copy[..header.extras_bytes].copy_from_slice(&frame[HEADER_BYTES..key.start]);
    let mut extras = &copy[..header.extras_bytes];
    // Split the frame in place, to create as few references to it as possible.
    let value = frame.split_off(key.end);
    frame.advance(key.start);
    let key = frame;
    // The cas token that the item must have. Commands that address no item ignore it.
    let terms = Terms { compare: Some(header.cas).filter(|cas| *cas != 0), ..Terms::default() };
    let operation = match command {
        Command::Get => {
            return Parsed::Request(Request::Get { keys: Keys::One(key), form: ItemFormat::Typed });
        }
        Command::Quit => return Parsed::Request(Request::Quit),
        Command::Noop => {
            return Parsed::Request(Request::Verbosity { level: None, noreply: false });
        }
        Command::Version => return Parsed::Request(Request::Version),
        Command::Stat => return Parsed::Request(Request::Stats { what: key }),
        Command::Mechanisms => return Parsed::Login(Login::Methods),
        Command::LogIn if &key[..] == SASL_MECHANISMS.as_bytes() => {
            return Parsed::Login(plain_login(&value));
        }
        Command::LogIn => return Parsed::Login(Login::Unsupported),
        Command::Store(verb) => {
            let verb = if header.cas == 0 { verb } else { StoreVerb::Cas(header.cas) };
            let flags = extras.get_u32();
            let exptime = extras.get_u32().into();
            Operation::Store(Store { verb, key, flags, exptime, value })
        }
        Command::Concatenate(verb) => {
            let verb = verb.within(max_value_bytes);
            Plain::Store(Store { verb, key, flags: 0, exptime: 0, value }).on(terms)
        }
        Command::Delete => Plain::Delete(Delete { key }).on(terms),
        Command::Incr | Command::Decr => {
            let by = if command == Command::Incr { Delta::Incr } else { Delta::Decr };
            let delta = extras.get_u64();
            let number = extras.get_u64();
            let exptime = extras.get_u32();
            let initial = Initial { number, exptime: exptime.into() };
            let initial = (exptime != NO_INITIAL).then_some(initial);
            Plain::Arithmetic(Arithmetic { key, delta: by(delta), initial }).on(terms)
        }
        Command::Flush => {
            let exptime = if extras.is_empty() { 0 } else { extras.get_u32().into() };
            Operation::Flush(Flush { exptime })
        }
        Command::Touch | Command::GetAndTouch => {
            let mut keys = BytesMut::new();
            pack_key(&key, &mut keys);
            // Even the reply to a plain touch includes the flags and the cas token.
            let fetch = Fetch::ItemsWithCas;
            let exptime = extras.get_u32().into();
            Operation::Touch(Touch { fetch, exptime, keys: keys.freeze() })
        }
    };
    Parsed::Request(Request::Write { operation, confirm: AckFormat::Typed })
}

/// Parses a message of the SASL PLAIN mechanism (RFC 4616): `[identity] NUL name NUL password`.
fn plain_login(message: &Bytes) -> Login {
    let mut parts = message.splitn(3, |byte| *byte == 0).skip(1).map(|it| message.slice_ref(it));
    match parts.next().zip(parts.next()) {
        Some((name, password)) => Login::Password { name, password },
        None => Login::Unsupported,
    }
}

// The request header, and the parts of it that are needed to build the reply.

/// The size of the header of a request or reply.
const HEADER_BYTES: usize = 24;
/// The maximum size of the extras, which `incr` and `decr` reach.
const MAX_EXTRAS_BYTES: usize = 20;
/// The command of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Command {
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

/// The parts of a binary request that are needed to frame its reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestHead {
    opcode: u8,
    opaque: u32,
    /// `None` for an unknown opcode.
    command: Option<Command>,
    /// Whether to reply only to errors and, for gets, to hits.
    quiet: bool,
    /// The key, if the reply must include it.
    key: Option<Bytes>,
}

impl RequestHead {
    /// Returns whether common clients would mistake an error reply to this request for a miss.
    ///
    /// libmemcached does so for a get that is quiet or that returns the key. A `Noop` is included
    /// because libmemcached sends one to end a series of quiet gets.
    pub(super) fn hides_errors(&self) -> bool {
        let is_get = self.command == Some(Command::Get);
        (is_get && (self.quiet || self.key.is_some())) || self.command == Some(Command::Noop)
    }

    fn new(header: &Header) -> Self {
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
            _ => return RequestHead { command: None, ..RequestHead::without_command(header) },
        };
        let key = with_key.then(Bytes::new);
        RequestHead { command: Some(command), quiet, key, ..RequestHead::without_command(header) }
    }

    /// Creates a head with only the opcode and the opaque value, which every reply echoes.
    fn without_command(header: &Header) -> Self {
        let Header { opcode, opaque, .. } = *header;
        RequestHead { opcode, opaque, command: None, quiet: false, key: None }
    }
}

/// The header of a request.
struct Header {
    opcode: u8,
    key_bytes: usize,
    extras_bytes: usize,
    body_bytes: usize,
    opaque: u32,
    cas: u64,
}

impl Header {
    fn read(mut bytes: &[u8]) -> Self {
        bytes.advance(1);
        let opcode = bytes.get_u8();
        let key_bytes = bytes.get_u16().into();
        let extras_bytes = bytes.get_u8().into();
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

    fn frame_bytes(&self) -> usize {
        HEADER_BYTES + self.body_bytes
    }

    fn key(&self) -> Range<usize> {
        let start = HEADER_BYTES + self.extras_bytes;
        start..start + self.key_bytes
    }

    /// Returns whether the lengths are valid for `command`.
    fn has_valid_lengths(&self, command: Command) -> bool {
        // The allowed size of the extras, whether there must be a key, and whether there may be a
        // value.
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

// Converts the servers' replies into frames.
//
// | form of the reply | used for |
// | --- | --- |
// | an item (`put_item`) | `get` and `touch` |
// | an `Outcome` (`put_outcome`) | other writes, and reads that find no item |
// | lines, as in the text protocol | all other requests, and all errors |

/// The first byte of a reply.
pub(super) const REPLY_MAGIC: u8 = 0x81;

/// The tag bytes that start an encoded outcome and an encoded item. No text line starts with them.
const OUTCOME_TAG: u8 = 0;
const ITEM_TAG: u8 = 1;
/// The size of an encoded item, excluding its value.
const ITEM_BYTES: usize = 17;

/// Writes an item's header. The caller must append the value. [`write_replies`] later converts the
/// item into a frame, possibly on another node.
pub(super) fn put_item(item: &ItemView<'_>, out: &mut BytesMut) {
    let mut head = [0; ITEM_BYTES];
    let mut fields = &mut head[..];
    fields.put_u8(ITEM_TAG);
    fields.put_u64_le(item.cas);
    fields.put_u32_le(item.flags);
    fields.put_u32_le(item.string().len() as u32);
    out.put_slice(&head);
}

/// Writes an outcome, and the new cas token if there is one.
pub(super) fn put_outcome(outcome: Outcome, cas: Option<u64>, out: &mut impl BufMut) {
    out.put_u8(OUTCOME_TAG);
    out.put_u64_le(cas.unwrap_or(0));
    outcome.encode(out);
}

/// Removes the replies to `asked` from the front of `from` and converts them into frames.
pub(super) fn write_replies(request: &[RequestHead], from: &mut Replies) -> Replies {
    let mut out = from.empty_for_rewrite();
    for request in request {
        let mut reply = ReplyWriter { request, out: &mut out };
        let first = from.chunk().first();
        match request.command {
            Some(Command::Quit) => reply.success(b""),
            _ if first == Some(&ITEM_TAG) => reply.item(from),
            _ if first == Some(&OUTCOME_TAG) => reply.convert_outcome(from),
            Some(Command::Stat) if from.chunk().starts_with(b"STAT ") => reply.stats(from),
            _ => take_line(from, |line| reply.line(line)),
        }
    }
    out
}

/// Returns the length of the first frame in `frames`, and whether its status corresponds to a
/// `SERVER_ERROR`.
pub(super) fn read_head(frames: &[u8]) -> Option<(usize, bool)> {
    let mut fields = frames.get(6..HEADER_BYTES)?;
    let status = fields.get_u16();
    let body_bytes = fields.get_u32();
    let is_error = [TOO_BIG.0, NO_MEMORY.0, INTERNAL_ERROR, TEMPORARY_FAILURE].contains(&status);
    Some((HEADER_BYTES + body_bytes as usize, is_error))
}

/// Removes the next line from the front of `from` and passes it to `read` without its line ending.
/// A line never spans multiple chunks.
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

/// Writes the frames that reply to one request.
struct ReplyWriter<'a> {
    request: &'a RequestHead,
    out: &'a mut Replies,
}

impl ReplyWriter<'_> {
    fn frame(&mut self, status: u16, cas: u64, [extras, key, value]: [&[u8]; 3]) {
        self.head(status, cas, [extras, key], value.len());
        self.out.text.put_slice(value);
    }

    /// Writes a frame's header, extras and key. The caller must append the value.
    fn head(&mut self, status: u16, cas: u64, [extras, key]: [&[u8]; 2], value_bytes: usize) {
        let mut header = [0; HEADER_BYTES];
        let mut fields = &mut header[..];
        fields.put_u8(REPLY_MAGIC);
        fields.put_u8(self.request.opcode);
        fields.put_u16(key.len() as u16);
        fields.put_u8(extras.len() as u8);
        fields.put_u8(0);
        fields.put_u16(status);
        fields.put_u32((extras.len() + key.len() + value_bytes) as u32);
        fields.put_u32(self.request.opaque);
        fields.put_u64(cas);
        for part in [&header, extras, key] {
            self.out.text.put_slice(part);
        }
    }

    fn success(&mut self, value: &[u8]) {
        self.success_with_cas(0, value);
    }

    fn success_with_cas(&mut self, cas: u64, value: &[u8]) {
        if !self.request.quiet {
            self.frame(0, cas, [b"", b"", value]);
        }
    }

    fn failure(&mut self, Status(status, text): Status) {
        self.frame(status, 0, [b"", b"", text.as_bytes()]);
    }

    /// Removes an outcome from the front of `from` and writes its frame.
    fn convert_outcome(&mut self, from: &mut Replies) {
        skip(from, 1);
        let cas = from.try_get_u64_le().unwrap_or(0);
        match Outcome::decode(from) {
            Some(outcome) => self.outcome(outcome, cas),
            // An unknown outcome can only come from a newer version.
            None => self.line(line_of(Refusal::OutcomeUnknown).as_bytes()),
        }
    }

    fn outcome(&mut self, outcome: Outcome, cas: u64) {
        let is_get = matches!(self.request.command, Some(Command::Get | Command::GetAndTouch));
        if is_get && outcome == Outcome::NotFound {
            return self.miss();
        }
        let mut status = OutcomeStatus::of(outcome).binary;
        if let (Outcome::NotStored, Some(Command::Store(verb))) = (outcome, self.request.command) {
            // For these commands, memcached's status says which condition failed.
            status = if verb == StoreVerb::Add { EXISTS } else { NOT_FOUND };
        }
        if status != DONE {
            self.failure(status);
        } else if let Outcome::Number(number) = outcome {
            self.success_with_cas(cas, &number.to_be_bytes());
        } else {
            self.success_with_cas(cas, b"");
        }
    }

    /// Writes the frame for a single-line text reply.
    fn line(&mut self, line: &[u8]) {
        let is = |text: &str| line == text.as_bytes();
        if let Some(error) = line.strip_prefix(SERVER_ERROR) {
            self.error(error);
        } else if let Some(version) = line.strip_prefix(b"VERSION ") {
            self.success(version);
        } else if is(OK) || is(RESET) || is(END) {
            self.success(b"");
        } else if is(STORED) {
            self.success(b"Authenticated");
        } else if is(SASL_MECHANISMS) {
            self.success(line);
        } else {
            self.failure(match () {
                () if [UNAUTHENTICATED, LOGIN_FAILED, BAD_LOGIN, NOT_PERMITTED]
                    .into_iter()
                    .any(is) =>
                {
                    NOT_ALLOWED
                }
                () if is(ERROR) && self.request.command == Some(Command::Stat) => NOT_FOUND,
                () if is(ERROR) => UNKNOWN_COMMAND,
                // Any other line is a `CLIENT_ERROR`.
                () => INVALID,
            });
        }
    }

    /// Writes the frame for a `SERVER_ERROR` line. `text` is the part after that prefix.
    fn error(&mut self, text: &[u8]) {
        let refusal = parse_refusal(text);
        if refusal == Some(Refusal::TooLarge) {
            return self.failure(TOO_BIG);
        }
        if refusal == Some(Refusal::OutOfMemory) {
            return self.failure(NO_MEMORY);
        }
        // spymemcached treats a temporary failure status on a get as a miss.
        let is_get = self.request.command == Some(Command::Get);
        let is_temporary = refusal.is_some_and(Refusal::is_retryable) && !is_get;
        let status = if is_temporary { TEMPORARY_FAILURE } else { INTERNAL_ERROR };
        self.frame(status, 0, [b"", b"", text]);
    }

    fn miss(&mut self) {
        if self.request.quiet {
            return;
        }
        match &self.request.key {
            Some(key) => self.frame(NOT_FOUND.0, 0, [b"", key, b""]),
            None => self.failure(NOT_FOUND),
        }
    }

    /// Removes an item from the front of `from` and writes its frame.
    fn item(&mut self, from: &mut Replies) {
        let mut fields = &from.chunk()[1..];
        let cas = fields.try_get_u64_le().unwrap_or(0);
        let flags = fields.try_get_u32_le().unwrap_or(0).to_be_bytes();
        let value_bytes = fields.try_get_u32_le().unwrap_or(0) as usize;
        skip(from, ITEM_BYTES);
        let value_bytes = value_bytes.min(from.len());
        let key = self.request.key.as_deref().unwrap_or_default();
        if self.request.command == Some(Command::Touch) {
            self.frame(0, cas, [&flags, key, b""]);
            skip(from, value_bytes);
        } else {
            self.head(0, cas, [&flags, key], value_bytes);
            from.move_to(value_bytes, self.out);
        }
    }

    /// Writes one frame for each `STAT <name> <value>` line, followed by an empty frame.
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

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};
    use model::item::{ItemView, Marks};
    use model::operation::Outcome;

    use super::*;
    use crate::Replies;
    use crate::memcached::{Parser, line_of};

    const MAX_VALUE_BYTES: usize = 1000;

    /// Builds a frame whose opaque field is 7. `status` must be 0 for a request.
    fn frame(magic: u8, opcode: u8, status: u16, cas: u64, parts: [&[u8]; 3]) -> Vec<u8> {
        let [extras, key, value] = parts;
        let mut out = vec![magic, opcode];
        out.put_u16(key.len() as u16);
        out.put_u8(extras.len() as u8);
        out.put_u8(0);
        out.put_u16(status);
        out.put_u32((extras.len() + key.len() + value.len()) as u32);
        out.put_u32(7);
        out.put_u64(cas);
        parts.iter().for_each(|part| out.put_slice(part));
        out
    }

    fn answer(opcode: u8, status: u16, cas: u64, parts: [&[u8]; 3]) -> Vec<u8> {
        frame(0x81, opcode, status, cas, parts)
    }

    fn failed(opcode: u8, status: u16, text: &str) -> Vec<u8> {
        answer(opcode, status, 0, [b"", b"", text.as_bytes()])
    }

    fn ask(opcode: u8, parts: [&[u8]; 3]) -> Vec<u8> {
        frame(0x80, opcode, 0, 0, parts)
    }

    /// Parses `input`, delivering it in chunks of `size` bytes.
    fn parse(input: &[u8], size: usize) -> (Vec<Request>, Vec<RequestHead>, bool) {
        let mut parser = Parser::new(MAX_VALUE_BYTES);
        let mut buffer = BytesMut::new();
        let mut requests = Vec::new();
        for piece in input.chunks(size) {
            buffer.extend_from_slice(piece);
            loop {
                match parser.next(&mut buffer) {
                    Parsed::Incomplete => break,
                    other @ (Parsed::Login(_) | Parsed::Shutdown { .. }) => panic!("{other:?}"),
                    Parsed::Broken => return (requests, parser.take_heads().unwrap(), true),
                    Parsed::Request(request) => requests.push(request),
                }
            }
        }
        (requests, parser.take_heads().unwrap_or_default(), false)
    }

    fn parse_one(input: &[u8]) -> (Request, Vec<RequestHead>) {
        let (mut requests, asked, _) = parse(input, input.len());
        assert_eq!((requests.len(), asked.len()), (1, 1));
        assert_eq!(parse(input, 1).0, requests, "byte by byte");
        (requests.remove(0), asked)
    }

    fn reply(opcode: u8, parts: [&[u8]; 3], answer: &[u8]) -> Vec<u8> {
        let (_, asked) = parse_one(&ask(opcode, parts));
        write_replies(&asked, &mut BytesMut::from(answer).into()).into_text().to_vec()
    }

    /// Encodes the header of an item with flags 5 and cas token 9.
    fn head(value: &[u8]) -> BytesMut {
        let key = &b"k"[..];
        let marks = Marks::default();
        let mut head = BytesMut::new();
        put_item(
            &ItemView {
                key,
                flags: 5,
                cas: 9,
                deadline_ms: 0,
                marks,
                value,
                ..ItemView::default()
            },
            &mut head,
        );
        head
    }

    #[test]
    fn write_replies_does_not_copy_large_values() {
        let (_, asked) = parse_one(&ask(0x00, [b"", b"k", b""]));
        let value = "v".repeat(100_000);
        // A local keystore supplies the value separately, while another server sends it together
        // with the header.
        let mut apart = Replies::from(head(value.as_bytes()));
        apart.share(Bytes::from(value.clone()));
        let mut whole = Replies::default();
        whole.append(Bytes::from([&head(value.as_bytes()), value.as_bytes()].concat()));
        for replies in [&mut apart, &mut whole] {
            let framed = write_replies(&asked, replies);
            assert!(framed.text.len() < 100, "the value is not copied");
            let expected = frame(0x81, 0x00, 0, 9, [&5u32.to_be_bytes(), b"", value.as_bytes()]);
            assert_eq!(framed.into_text(), expected[..]);
        }
    }

    #[test]
    fn frames_decode_to_the_same_requests_as_text_commands() {
        let write = |operation| Request::Write { operation, confirm: AckFormat::Typed };
        let key = Bytes::from_static(b"a b\r\n");
        let value = Bytes::from_static(b"v");
        let stored = [0, 0, 0, 5, 0, 0, 0, 9];
        let store = |verb, flags, exptime| {
            let key = key.clone();
            let value = value.clone();
            write(Operation::Store(Store { verb, key, flags, exptime, value }))
        };
        for (opcode, verb) in [
            (0x01, StoreVerb::Set),
            (0x02, StoreVerb::Add),
            (0x03, StoreVerb::Replace),
            (0x11, StoreVerb::Set),
        ] {
            let (request, _) = parse_one(&ask(opcode, [&stored, &key, &value]));
            assert_eq!(request, store(verb, 5, 9));
            let (request, _) = parse_one(&frame(0x80, opcode, 0, 77, [&stored, &key, &value]));
            assert_eq!(request, store(StoreVerb::Cas(77), 5, 9));
        }
        for (opcode, verb) in [(0x0e, StoreVerb::Append(1000)), (0x1a, StoreVerb::Prepend(1000))] {
            assert_eq!(parse_one(&ask(opcode, [b"", &key, &value])).0, store(verb, 0, 0));
        }
        for opcode in [0x00, 0x09, 0x0c, 0x0d] {
            let get = Request::Get { keys: Keys::One(key.clone()), form: ItemFormat::Typed };
            assert_eq!(parse_one(&ask(opcode, [b"", &key, b""])).0, get);
        }
        let mut counting = [0; 20];
        (counting[7], counting[15], counting[19]) = (3, 41, 60);
        let count = |initial| {
            write(Operation::Arithmetic(Arithmetic {
                key: key.clone(),
                delta: Delta::Decr(3),
                initial,
            }))
        };
        let initial = Initial { number: 41, exptime: 60 };
        assert_eq!(parse_one(&ask(0x06, [&counting, &key, b""])).0, count(Some(initial)));
        counting[16..].fill(0xff);
        assert_eq!(parse_one(&ask(0x06, [&counting, &key, b""])).0, count(None));
        assert_eq!(
            parse_one(&ask(0x18, [&[0, 0, 0, 2], b"", b""])).0,
            write(Operation::Flush(Flush { exptime: 2 }))
        );
        assert_eq!(parse_one(&ask(0x07, [b"", b"", b""])).0, Request::Quit);
        let terms = Terms { compare: Some(9), ..Terms::default() };
        let delete = Plain::Delete(Delete { key: key.clone() }).on(terms);
        assert_eq!(parse_one(&frame(0x80, 0x04, 0, 9, [b"", &key, b""])).0, write(delete));
    }

    #[test]
    fn invalid_frames_are_refused_without_losing_sync() {
        let noop = ask(0x0a, [b"", b"", b""]);
        let refused = |reply, close| Request::Answered { reply, silent: false, close };
        let removed = || {
            let operation = Operation::Delete(Delete { key: Bytes::from_static(b"k") });
            Request::Write { operation, confirm: AckFormat::TooLarge }
        };
        let long = [b'k'; MAX_KEY_BYTES + 1];
        let large = [b'v'; MAX_VALUE_BYTES + 1];
        let huge = [b'v'; 5 * MAX_VALUE_BYTES];
        for (input, expected) in [
            (ask(0x70, [b"", b"k", b"value"]), refused(ERROR, false)),
            (ask(0x00, [b"", b"", b""]), refused(BAD_FORMAT, true)),
            (ask(0x00, [b"", b"k", b"v"]), refused(BAD_FORMAT, true)),
            (ask(0x00, [b"", &long, b""]), refused(BAD_FORMAT, true)),
            (ask(0x01, [b"", b"k", b"v"]), refused(BAD_FORMAT, true)),
            (ask(0x0a, [b"", b"k", b""]), refused(BAD_FORMAT, true)),
            (ask(0x02, [&[0; 8], b"k", &large]), refused(TOO_LARGE, false)),
            (ask(0x01, [&[0; 8], b"k", &large]), removed()),
            (ask(0x11, [&[0; 8], b"k", &huge]), removed()),
        ] {
            for size in [1, 25, usize::MAX] {
                let (requests, asked, broken) = parse(&[&input[..], &noop].concat(), size);
                assert!(!broken && asked.len() == 2, "{expected:?}");
                assert_eq!(
                    requests,
                    [expected.clone(), Request::Verbosity { level: None, noreply: false }]
                );
            }
        }
        // The lengths are inconsistent, so the next frame cannot be found.
        let mut lie = ask(0x00, [b"", b"k", b""]);
        lie[3] = 9;
        assert_eq!(parse_one(&lie).0, refused(ERROR, true));
        assert!(parse(&[&noop[..], b"get k\r\n"].concat(), 5).2, "text is no frame");
    }

    #[test]
    fn write_replies_converts_outcomes_to_frames() {
        let store: [&[u8]; 3] = [&[0; 8], b"k", b"v"];
        let join: [&[u8]; 3] = [b"", b"k", b"v"];
        let delete: [&[u8]; 3] = [b"", b"k", b""];
        let count: [&[u8]; 3] = [&[0; 20], b"k", b""];
        let number = 42_u64.to_be_bytes();
        for (opcode, parts, outcome, cas, expected) in [
            (0x01, store, Outcome::Stored, Some(17), answer(0x01, 0, 17, [b"", b"", b""])),
            (0x01, store, Outcome::Stored, None, answer(0x01, 0, 0, [b"", b"", b""])),
            (0x11, store, Outcome::Stored, Some(17), Vec::new()),
            (0x01, store, Outcome::Exists, None, failed(0x01, 2, "Data exists for key.")),
            (0x01, store, Outcome::NotFound, None, failed(0x01, 1, "Not found")),
            (0x02, store, Outcome::NotStored, None, failed(0x02, 2, "Data exists for key.")),
            (0x12, store, Outcome::NotStored, None, failed(0x12, 2, "Data exists for key.")),
            (0x03, store, Outcome::NotStored, None, failed(0x03, 1, "Not found")),
            (0x0e, join, Outcome::NotStored, None, failed(0x0e, 5, "Not stored.")),
            (0x04, delete, Outcome::Deleted, None, answer(0x04, 0, 0, [b"", b"", b""])),
            (0x05, count, Outcome::Number(42), Some(9), answer(0x05, 0, 9, [b"", b"", &number])),
            (
                0x05,
                count,
                Outcome::NonNumeric,
                None,
                failed(0x05, 6, "Non-numeric server-side value for incr or decr"),
            ),
        ] {
            let (_, asked) = parse_one(&ask(opcode, parts));
            let mut text = BytesMut::new();
            put_outcome(outcome, cas, &mut text);
            let frame = write_replies(&asked, &mut text.into()).into_text();
            assert_eq!(frame, expected[..], "{opcode:#x} {outcome:?}");
        }
    }

    #[test]
    fn write_replies_converts_text_lines_to_frames() {
        let store: [&[u8]; 3] = [&[0; 8], b"k", b"v"];
        for (opcode, text, expected) in [
            (0x01, "SERVER_ERROR object too large for cache\r\n", failed(0x01, 3, "Too large.")),
            (
                0x11,
                "SERVER_ERROR no leader, not executed\r\n",
                failed(0x11, 0x86, "no leader, not executed"),
            ),
            (
                0x01,
                "SERVER_ERROR timeout, outcome unknown\r\n",
                failed(0x01, 0x84, "timeout, outcome unknown"),
            ),
            // Some clients would treat a temporary failure as a miss.
            (0x00, "SERVER_ERROR busy, not executed\r\n", failed(0x00, 0x84, "busy, not executed")),
        ] {
            assert_eq!(reply(opcode, store, text.as_bytes()), expected, "{opcode:#x} {text}");
        }
        assert_eq!(
            reply(0x0b, [b"", b"", b""], b"VERSION 1.6.18\r\n"),
            answer(0x0b, 0, 0, [b"", b"", b"1.6.18"])
        );
        assert_eq!(reply(0x17, [b"", b"", b""], b""), b"");
        assert_eq!(reply(0x07, [b"", b"", b""], b""), answer(0x07, 0, 0, [b"", b"", b""]));
        let stats = [
            answer(0x10, 0, 0, [b"", b"pid", b"5"]),
            answer(0x10, 0, 0, [b"", b"version", b"1 2"]),
            answer(0x10, 0, 0, [b"", b"", b""]),
        ];
        assert_eq!(
            reply(0x10, [b"", b"", b""], b"STAT pid 5\r\nSTAT version 1 2\r\nEND\r\n"),
            stats.concat()
        );
    }

    #[test]
    fn write_replies_frames_items_with_arbitrary_bytes() {
        let key = b"a 1 2\r\n";
        let value = b"v\r\nEND\r\n";
        let hit = [&head(value)[..], value].concat();
        let mut miss = BytesMut::new();
        put_outcome(Outcome::NotFound, None, &mut miss);
        let get = |opcode, answer: &[u8]| reply(opcode, [b"", key, b""], answer);
        let flags = [0, 0, 0, 5];
        for opcode in [0x00, 0x09] {
            assert_eq!(get(opcode, &hit), answer(opcode, 0, 9, [&flags, b"", value]));
        }
        for opcode in [0x0c, 0x0d] {
            assert_eq!(get(opcode, &hit), answer(opcode, 0, 9, [&flags, key, value]));
        }
        assert_eq!(get(0x00, &miss), answer(0x00, 1, 0, [b"", b"", b"Not found"]));
        assert_eq!(get(0x0c, &miss), answer(0x0c, 1, 0, [b"", key, b""]));
        assert_eq!(get(0x09, &miss), b"");
        let error = format!("{}\r\n", line_of(model::response::Refusal::ReplyTooLarge));
        assert_eq!(get(0x0d, error.as_bytes())[6..8], [0, 0x84], "errors are never kept quiet");
        // The reply to a touch has the flags and the cas token. The reply to a `gat` also has the
        // value.
        let touch = |opcode| reply(opcode, [&[0; 4], key, b""], &hit);
        assert_eq!(touch(0x1c), answer(0x1c, 0, 9, [&flags, b"", b""]));
        assert_eq!(touch(0x1d), answer(0x1d, 0, 9, [&flags, b"", value]));
    }
}
