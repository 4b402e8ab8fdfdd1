//! Parses the byte stream of a Redis client into commands. The name and the arguments of a command
//! are together called its *words*. A command has one of two forms:
//!
//! ```text
//! *2\r\n$3\r\nGET\r\n$1\r\nk\r\n     an array of bulk strings
//! GET k\r\n                          inline
//! ```
//!
//! A command stays in the input until it is complete, and the parser records the positions of its
//! words. The result does not depend on how the bytes are split into reads, and each byte is
//! examined a bounded number of times.

use std::ops::Range;

use bytes::{Buf, BytesMut};
use model::commands::{integer, max_argument_bytes};
use model::limits::{
    DEFAULT_MAX_VALUE_BYTES, MAX_LOGIN_BYTES, MAX_STRING_BYTES, MAX_TRANSACTION_ARGS, SizeLimits,
};
use model::transaction::Reply;

use super::detect::ARRAY;
use super::inline;
use crate::decoder::reserve_for_request;

/// The maximum length of a line that holds a count or a length. No valid number needs more.
const MAX_HEADER_BYTES: usize = 32;

/// For words of at least this length, the input buffer is grown in advance to hold the entire word.
const LARGE_ARG_BYTES: usize = 4 * 1024;

/// The maximum capacity that the list of words retains between commands.
const RETAINED_ARGS_CAPACITY: usize = 64;

/// The size limits for a client's commands.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Commands longer than this are checked against the [`SizeLimits`] for `max_value_bytes`, or
    /// refused if `max_value_bytes` is 0.
    command_bytes: usize,
    max_value_bytes: usize,
    /// The maximum length of an inline command. A longer line closes the connection.
    max_line_bytes: usize,
    awaits_login: bool,
}

impl Limits {
    /// The limits before login. They leave space for `HELLO` with a user name, a password and a
    /// client name.
    pub const BEFORE_LOGIN: Limits = Limits {
        command_bytes: 4 * MAX_LOGIN_BYTES,
        max_value_bytes: 0,
        max_line_bytes: 4 * MAX_LOGIN_BYTES,
        awaits_login: true,
    };

    /// Returns the limits after login. The limit on inline commands is the same as Redis's.
    #[inline]
    pub fn after_login(max_value_bytes: usize) -> Limits {
        let command_bytes = DEFAULT_MAX_VALUE_BYTES;
        Limits { command_bytes, max_value_bytes, max_line_bytes: 64 * 1024, awaits_login: false }
    }

    /// Returns the limits for a port that stores no values.
    pub fn without_values(command_bytes: usize) -> Limits {
        Limits { command_bytes, ..Limits::after_login(0) }
    }
}

/// The result of one parsing step.
#[derive(PartialEq, Eq, Debug)]
pub enum Step {
    /// A command is available from [`Parser::command`] until [`Parser::remove`] is called.
    Command,
    /// A command exceeds a limit. [`Parser::command`] returns the words parsed so far, possibly
    /// none. After [`Parser::remove`], the remaining words are skipped.
    TooLarge,
    /// Like [`Step::TooLarge`], but caused by a value that is longer than the given number of
    /// bytes.
    LongerThan(u32),
    /// More bytes are needed.
    Incomplete,
}

/// The words of a command.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    input: &'a [u8],
    args: &'a [Range<usize>],
}

impl<'a> Command<'a> {
    /// Iterates over the command's name and then its arguments.
    #[inline]
    pub fn args(self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        self.args.iter().map(move |word| &self.input[word.clone()])
    }

    /// Returns the command's name as it was sent, without normalizing its case.
    #[inline]
    pub fn name(self) -> &'a [u8] {
        self.args().next().unwrap_or_default()
    }

    /// Returns the words after the name.
    pub fn arguments(self) -> Vec<&'a [u8]> {
        self.args().skip(1).collect()
    }

    /// Returns the encoded length of the command in bytes.
    #[inline]
    pub fn bytes(self) -> usize {
        self.input.len()
    }
}

/// Converts a stream of bytes into commands. Each connection has its own parser.
#[derive(Default, Debug)]
pub struct Parser {
    /// The complete words of the command at the front of the input.
    args: Vec<Range<usize>>,
    /// The input before this offset has been parsed, or has been searched for a line ending without
    /// finding one.
    at: usize,
    /// The number of words of the current array that have not been parsed yet.
    remaining_args: usize,
    /// Whether the current array is refused.
    is_refused: bool,
    /// The number of bytes of a refused word that remain to be skipped.
    bytes_to_skip: usize,
    /// The offset at which an incomplete large word ends, or 0 if there is none.
    awaited_bytes: usize,
}

impl Parser {
    /// Continues parsing at the front of `input`. Every call must pass the same buffer, with any
    /// new bytes appended.
    ///
    /// # Errors
    /// Returns the error reply if the input is not a valid command. The start of the next command
    /// cannot be found after that.
    #[inline]
    pub fn next(&mut self, limits: Limits, input: &mut BytesMut) -> Result<Step, Reply> {
        loop {
            if self.bytes_to_skip > 0 {
                let skipped = self.bytes_to_skip.min(input.len());
                input.advance(skipped);
                self.bytes_to_skip -= skipped;
            }
            let step = match input.first() {
                None => Some(Step::Incomplete),
                Some(_) if self.remaining_args > 0 => self.parse_bulk(limits, input)?,
                Some(&ARRAY) => self.parse_array_header(limits, input)?,
                Some(_) => self.parse_inline(limits, input)?,
            };
            if let Some(step) = step {
                return Ok(step);
            }
        }
    }

    /// Returns whether the next bytes belong to a command that has already been refused.
    pub fn is_skipping(&self) -> bool {
        self.bytes_to_skip > 0 || (self.is_refused && self.remaining_args > 0)
    }

    /// Returns the words found by the last step.
    #[inline]
    pub fn command<'a>(&'a self, input: &'a [u8]) -> Command<'a> {
        Command { input: &input[..self.at], args: &self.args }
    }

    /// Removes the words found by the last step from the input.
    #[inline]
    pub fn remove(&mut self, input: &mut BytesMut) {
        input.advance(std::mem::take(&mut self.at));
        self.args.clear();
        self.args.shrink_to(RETAINED_ARGS_CAPACITY);
        self.awaited_bytes = 0;
    }

    /// Returns the number of bytes still missing from a large word. `input` already has capacity
    /// for them.
    #[inline]
    pub fn missing_bytes(&self, input: &[u8]) -> usize {
        self.awaited_bytes.saturating_sub(input.len())
    }

    /// Returns the announced length, including framing, of the large argument being received, or 0
    /// if there is none.
    pub fn awaited_argument_bytes(&self) -> usize {
        self.awaited_bytes.saturating_sub(self.at)
    }

    /// Returns the memory used to record the positions of the words.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        size_of_val(&self.args[..])
    }

    /// Parses an array header, `*<count>`.
    #[inline]
    fn parse_array_header(
        &mut self,
        limits: Limits,
        input: &mut BytesMut,
    ) -> Result<Option<Step>, Reply> {
        let Some((count, bytes)) = parse_header(input) else { return Ok(Some(Step::Incomplete)) };
        let count = count.filter(|count| *count <= i32::MAX.into());
        let count = count.ok_or_else(|| protocol_error("invalid multibulk length"))?;
        if limits.awaits_login && count > 10 {
            return Err(protocol_error("unauthenticated multibulk length"));
        }
        (self.at, self.remaining_args, self.is_refused) = (bytes, count.max(0) as usize, false);
        if self.remaining_args == 0 {
            self.remove(input);
        }
        Ok(None)
    }

    /// Parses one word: `$<length>` followed by its bytes.
    #[inline]
    fn parse_bulk(&mut self, limits: Limits, input: &mut BytesMut) -> Result<Option<Step>, Reply> {
        let rest = &input[self.at..];
        if let Some(other) = rest.first().filter(|first| **first != b'$') {
            let text = [b"ERR Protocol error: expected '$', got '", &[*other][..], b"'"];
            return Err(Reply::error(text.concat()));
        }
        let Some((length, bytes)) = parse_header(rest) else { return Ok(Some(Step::Incomplete)) };
        let length = length.filter(|length| (0..=MAX_STRING_BYTES as i64).contains(length));
        let length = length.ok_or_else(|| protocol_error("invalid bulk length"))? as usize;
        if limits.awaits_login && length > 16 * 1024 {
            return Err(protocol_error("unauthenticated bulk length"));
        }
        let word = self.at + bytes..self.at + bytes + length;
        let end = word.end + 2;

        // Skip the remaining words of a refused command without buffering them.
        if self.is_refused {
            (self.bytes_to_skip, self.remaining_args) = (end, self.remaining_args - 1);
            return Ok(None);
        }
        // Check the word count only after the command's name has been read. The caller needs the
        // name, because refusing some commands has further effects.
        if (end > limits.command_bytes
            || (self.args.len() == 1 && self.remaining_args >= MAX_TRANSACTION_ARGS))
            && let Some(refusal) = self.refusal(limits, word.clone(), input)
        {
            self.is_refused = true;
            return Ok(Some(refusal));
        }
        if input.len() < end {
            if length >= LARGE_ARG_BYTES {
                self.awaited_bytes = end;
                reserve_for_request(end, input);
            }
            return Ok(Some(Step::Incomplete));
        }
        // Redis 7 skips any two bytes here without checking them, so a client that miscounts would
        // store a truncated value.
        if input[word.end..end] != *b"\r\n" {
            return Err(protocol_error("invalid CRLF in request"));
        }
        self.args.push(word);
        (self.at, self.remaining_args) = (end, self.remaining_args - 1);
        Ok((self.remaining_args == 0).then_some(Step::Command))
    }

    /// Returns the refusal if `word` makes a long command exceed a limit.
    #[cold]
    fn refusal(&self, limits: Limits, word: Range<usize>, input: &[u8]) -> Option<Step> {
        let sizes = SizeLimits::new(limits.max_value_bytes);
        if sizes.string == 0
            || word.end > sizes.transaction
            || self.remaining_args >= MAX_TRANSACTION_ARGS
        {
            return Some(Step::TooLarge);
        }
        let name = (word.len() > sizes.element).then(|| self.command(input).name())?;
        let max_len = max_argument_bytes(name, sizes).filter(|max_len| word.len() > *max_len)?;
        Some(Step::LongerThan(max_len as u32))
    }

    /// Parses an inline command or an empty line.
    fn parse_inline(
        &mut self,
        limits: Limits,
        input: &mut BytesMut,
    ) -> Result<Option<Step>, Reply> {
        let end = memchr::memchr(b'\n', &input[self.at..]).map(|found| self.at + found);
        self.at = end.unwrap_or(input.len());
        if self.at > limits.max_line_bytes {
            return Err(protocol_error("too big inline request"));
        }
        let Some(end) = end else { return Ok(Some(Step::Incomplete)) };
        inline::split(&mut input[..end], &mut self.args)
            .ok_or_else(|| protocol_error("unbalanced quotes in request"))?;
        self.at += 1;
        if self.args.is_empty() {
            self.remove(input);
            return Ok(None);
        }
        Ok(Some(Step::Command))
    }
}

/// Parses a line that consists of a type byte and a number. Returns the number, if it is valid, and
/// the length of the line. Returns `None` if the line is incomplete.
#[inline(always)]
fn parse_header(input: &[u8]) -> Option<(Option<i64>, usize)> {
    let digit = |byte: u8| i64::from(byte - b'0');
    match *input {
        [_, ones @ b'0'..=b'9', b'\r', b'\n', ..] => Some((Some(digit(ones)), 4)),
        [_, tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((Some(10 * digit(tens) + digit(ones)), 5))
        }
        [_, hundreds @ b'1'..=b'9', tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((Some(100 * digit(hundreds) + 10 * digit(tens) + digit(ones)), 6))
        }
        _ => parse_header_slow(input),
    }
}

/// Parses a header line that has no fast path. The result is the same as for `parse_header`.
fn parse_header_slow(input: &[u8]) -> Option<(Option<i64>, usize)> {
    let Some(end) = input.iter().take(MAX_HEADER_BYTES).position(|byte| *byte == b'\r') else {
        return (input.len() >= MAX_HEADER_BYTES).then_some((None, 0));
    };
    let has_line_end = *input.get(end + 1)? == b'\n';
    Some((integer(&input[1..end]).filter(|_| has_line_end), end + 2))
}

#[cold]
fn protocol_error(what: &str) -> Reply {
    Reply::error(format!("ERR Protocol error: {what}"))
}
