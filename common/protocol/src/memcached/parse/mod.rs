//! Parses the byte stream of a memcached client into requests.
//!
//! Keys and values are zero-copy slices of the received bytes, and each request splits the read
//! buffer once. A slice keeps the entire buffer alive, so copy a key or value before storing it for
//! long.
//!
//! The result does not depend on how the bytes are split into reads, and each byte is examined a
//! bounded number of times.

mod admin;
mod block;
mod line;
mod meta;
mod meta_flags;
mod rest;
#[cfg(test)]
mod tests;
mod transaction;

use bytes::{Buf, BytesMut};
use model::limits::{MAX_GET_LINE_BYTES, MAX_LINE_BYTES, MAX_LOGIN_BYTES, SizeLimits};
use model::request::{Request, WriteIds};

use self::block::{Header, Line};
use self::line::parse_line;
use super::binary::{Frames, REQUEST_MAGIC, RequestHead};
use super::texts::LINE_TOO_LONG;
use crate::decoder::{Parsed, reserve_for_request};

/// The first byte sent by a TLS client, which is the type of a handshake record.
pub const TLS_HANDSHAKE: u8 = 22;

/// The first byte sent by a command-line tool that authenticates with the cluster key. A TLS
/// handshake follows.
pub const CLUSTER_KEY_MAGIC: u8 = 1;

/// Converts a stream of bytes into requests. Each connection has its own parser.
#[derive(Debug)]
pub struct Parser {
    sizes: SizeLimits,
    /// Whether the client still has to log in.
    awaits_login: bool,
    state: ParserState,
    /// Whether nothing has been parsed yet. The first byte selects the protocol.
    fresh: bool,
    /// The state of the binary protocol, if the connection uses it.
    binary: Option<Frames>,
    /// The ids of the last write, if it has any.
    ids: Option<WriteIds>,
    /// Set after replying to a `get-servers` that had no line ending. If the line ending arrives
    /// later, it is not treated as another request.
    replied_early: bool,
}

#[derive(Debug)]
enum ParserState {
    /// At the start of a line. The first `scanned` bytes contain no line end.
    Line { scanned: usize },
    /// The line of a storage command is at the front of the input, and its data block is
    /// incomplete.
    Block(Header),
    /// Skipping a data block, of which `left` bytes remain.
    Skip { left: u64 },
}

impl Parser {
    /// Creates a parser with the given value size limit. See [`SizeLimits::new`].
    pub fn new(max_value_bytes: usize) -> Self {
        Parser {
            // The protocol does not allow greater lengths.
            sizes: SizeLimits::new(max_value_bytes.min(u32::MAX as usize)),
            awaits_login: false,
            state: ParserState::Line { scanned: 0 },
            fresh: true,
            binary: None,
            ids: None,
            replied_early: false,
        }
    }

    /// Creates a parser for a client that must log in first. Like memcached, it accepts only short
    /// lines and values until then, and treats a `set` as a login, which is returned with a value
    /// but no key.
    pub fn before_login() -> Self {
        Parser { awaits_login: true, ..Parser::new(MAX_LOGIN_BYTES) }
    }

    /// Returns whether the client still has to log in.
    pub fn awaits_login(&self) -> bool {
        self.awaits_login
    }

    /// Returns whether the next bytes may belong to a request that has already been answered.
    pub(super) fn is_skipping(&self) -> bool {
        self.replied_early
            || matches!(self.state, ParserState::Skip { .. })
            || self.binary.as_ref().is_some_and(|frames| frames.skip_bytes > 0)
    }

    /// Marks the client as logged in and allows values of up to `max_value_bytes`.
    pub fn set_logged_in(&mut self, max_value_bytes: usize) {
        self.awaits_login = false;
        self.sizes = SizeLimits::new(max_value_bytes.min(u32::MAX as usize));
    }

    /// Parses the next request and removes it from the front of `input`.
    ///
    /// Every call must pass the same buffer, with any new bytes appended. The buffer never needs to
    /// hold more than one request: a line of at most [`MAX_GET_LINE_BYTES`], or a line of at most
    /// [`MAX_LINE_BYTES`] plus a value. Do not call this again after a request that closes the
    /// connection.
    pub fn next(&mut self, input: &mut BytesMut) -> Parsed {
        if self.fresh {
            match input.first() {
                None => return Parsed::Incomplete,
                Some(&REQUEST_MAGIC) => self.binary = Some(Frames::default()),
                // Do not parse a TLS handshake as text. A malicious web page could make a browser
                // send a handshake with commands embedded in it.
                Some(&(TLS_HANDSHAKE | CLUSTER_KEY_MAGIC)) => return Parsed::Broken,
                Some(_) => {}
            }
            self.fresh = false;
        }
        if let Some(frames) = &mut self.binary {
            return frames.next(self.sizes.item, input);
        }
        loop {
            match &mut self.state {
                ParserState::Skip { left } => {
                    let skipped = (*left).min(input.len() as u64);
                    input.advance(skipped as usize);
                    *left -= skipped;
                    if *left > 0 {
                        return Parsed::Incomplete;
                    }
                    self.state = ParserState::Line { scanned: 0 };
                }
                ParserState::Block(header) => {
                    if input.len() < header.request_bytes() {
                        reserve_for_request(header.request_bytes(), input);
                        return Parsed::Incomplete;
                    }
                    let request = header.take(input);
                    self.state = ParserState::Line { scanned: 0 };
                    return Parsed::Request(request);
                }
                ParserState::Line { scanned } => {
                    let Some(found) = memchr::memchr(b'\n', &input[*scanned..]) else {
                        *scanned = input.len();
                        return self.without_line_end(input);
                    };
                    let line_bytes = *scanned + found + 1;
                    *scanned = 0;
                    if self.is_too_long(&input[..line_bytes - 1]) {
                        return self.line_too_long(input);
                    }
                    // Drop the late line ending of a `get-servers` that already has its reply.
                    if std::mem::take(&mut self.replied_early)
                        && input[..line_bytes].iter().all(|byte| b" \r\n".contains(byte))
                    {
                        input.advance(line_bytes);
                        continue;
                    }
                    self.ids = None;
                    let limits = (&self.sizes, self.awaits_login);
                    match parse_line(line_bytes, limits, input, &mut self.ids) {
                        Line::Request(request) => return Parsed::Request(request),
                        Line::Shutdown { is_valid: understood } => {
                            return Parsed::Shutdown { is_valid: understood };
                        }
                        Line::Refused { request, block_bytes } => {
                            self.state = ParserState::Skip { left: block_bytes };
                            return Parsed::Request(request);
                        }
                        Line::Block(header) => self.state = ParserState::Block(header),
                    }
                }
            }
        }
    }

    /// Returns the ids of the last request from [`Parser::next`], if it was a write with a token.
    /// See [`write_token`](super::write_token).
    pub fn ids(&self) -> Option<WriteIds> {
        self.ids
    }

    /// Returns the headers of the requests parsed since the last call, for framing their replies.
    /// Returns `None` unless the connection uses the binary protocol.
    pub fn take_heads(&mut self) -> Option<Vec<RequestHead>> {
        self.binary.as_mut().map(Frames::take_heads)
    }

    /// Returns the number of bytes still missing from the current data block. `input` already has
    /// capacity for them.
    pub fn missing_bytes(&self, input: &BytesMut) -> usize {
        if let Some(frames) = &self.binary {
            return frames.missing_bytes(input);
        }
        match &self.state {
            ParserState::Block(header) => header.request_bytes().saturating_sub(input.len()),
            ParserState::Line { .. } | ParserState::Skip { .. } => 0,
        }
    }

    /// After [`Parsed::Incomplete`], returns whether the bytes consumed so far end at a request
    /// boundary. They do not while the data block of a refused request is being skipped.
    pub fn is_between_requests(&self) -> bool {
        match &self.binary {
            Some(frames) => frames.is_between_requests(),
            None => !matches!(self.state, ParserState::Skip { .. }),
        }
    }

    /// Handles an `input` without a line end.
    fn without_line_end(&mut self, input: &mut BytesMut) -> Parsed {
        // Some clients send this command without a line end.
        if &input[..] == b"get-servers" {
            input.advance(input.len());
            self.state = ParserState::Line { scanned: 0 };
            self.replied_early = true;
            return Parsed::Request(Request::Discover { elasticache: false });
        }
        if self.is_too_long(input) {
            return self.line_too_long(input);
        }
        Parsed::Incomplete
    }

    /// Returns whether a possibly incomplete line already exceeds the length limit.
    fn is_too_long(&self, line: &[u8]) -> bool {
        if self.awaits_login {
            return line.len() > MAX_LOGIN_BYTES;
        }
        line.len() > MAX_LINE_BYTES && !(is_get(line) && line.len() <= MAX_GET_LINE_BYTES)
    }

    /// Closes the connection after an overlong line, because the start of the next command cannot
    /// be found. No error is sent for a `get`, because some libraries treat an error as a miss,
    /// whereas most report a closed connection.
    fn line_too_long(&mut self, input: &mut BytesMut) -> Parsed {
        let silent = is_get(input);
        input.clear();
        self.state = ParserState::Line { scanned: 0 };
        Parsed::Request(Request::Answered { reply: LINE_TOO_LONG, silent, close: true })
    }
}

/// Returns whether `line` is the start of a `get` or `gets` command.
fn is_get(line: &[u8]) -> bool {
    let blanks = line.iter().take_while(|&&byte| byte == b' ').count();
    // memcached skips up to 100 leading spaces.
    blanks <= 100 && (line[blanks..].starts_with(b"get ") || line[blanks..].starts_with(b"gets "))
}
