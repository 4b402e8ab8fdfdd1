//! Converts bytes to the words of commands.
//!
//! ```text
//! *2\r\n$3\r\nGET\r\n$1\r\nk\r\n     an array of bulk strings
//! GET k\r\n                          inline
//! ```
//!
//! A command stays in the input until it is complete, and the parser notes where its words are. The
//! commands do not depend on how the bytes are split into reads, and each byte is examined a
//! bounded number of times.

use std::ops::Range;

use bytes::{Buf, BytesMut};
use model::commands::{integer, longest_argument};
use model::limits::{DEFAULT_MAX_VALUE_BYTES, MAX_LOGIN_BYTES, MAX_STRING_BYTES, MAX_WORDS, Sizes};
use model::transaction::Reply;
use model::version::NEWEST;

use super::detect::ARRAY;
use super::inline;
use crate::decoder::make_room;

/// The longest line with a count or a length. No valid number needs more.
const MAX_HEADER_BYTES: usize = 32;

/// The input gets room for all of a word from this length on.
const LARGE_WORD_BYTES: usize = 4 * 1024;

/// The list of words is used again unless it has grown above this length.
const KEEP_WORDS: usize = 64;

/// What a client may send.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A longer command is checked against the [`Sizes`] of `max_value_bytes`, or refused if that is 0.
    command_bytes: usize,
    max_value_bytes: usize,
    /// A longer line ends the connection.
    line_bytes: usize,
    awaits_login: bool,
}

impl Limits {
    /// There is room for `HELLO` with a user, a password and the client's name.
    pub const BEFORE_LOGIN: Limits = Limits {
        command_bytes: 4 * MAX_LOGIN_BYTES,
        max_value_bytes: 0,
        line_bytes: 4 * MAX_LOGIN_BYTES,
        awaits_login: true,
    };

    /// Lines are as long as with Redis.
    #[inline]
    pub fn after_login(max_value_bytes: usize) -> Limits {
        let command_bytes = DEFAULT_MAX_VALUE_BYTES;
        Limits { command_bytes, max_value_bytes, line_bytes: 64 * 1024, awaits_login: false }
    }

    /// For a port that stores nothing.
    pub fn without_values(command_bytes: usize) -> Limits {
        Limits { command_bytes, ..Limits::after_login(0) }
    }
}

/// The result of a step of parsing.
#[derive(PartialEq, Eq, Debug)]
pub enum Step {
    /// [`Parser::command`] has a command, until [`Parser::remove`].
    Command,
    /// A command is over a limit. [`Parser::command`] has the words before it, which may be none.
    /// After [`Parser::remove`], the others are skipped.
    TooLarge,
    /// Like [`Step::TooLarge`], because a value is longer than so many bytes.
    LongerThan(u32),
    /// More bytes are needed.
    Incomplete,
}

/// The words of a command.
#[derive(Clone, Copy, Debug)]
pub struct Command<'a> {
    input: &'a [u8],
    words: &'a [Range<usize>],
}

impl<'a> Command<'a> {
    /// The name, then the arguments.
    #[inline]
    pub fn words(self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        self.words.iter().map(move |word| &self.input[word.clone()])
    }

    /// The first word, in any case.
    #[inline]
    pub fn name(self) -> &'a [u8] {
        self.words().next().unwrap_or_default()
    }

    /// The words after the name.
    pub fn arguments(self) -> Vec<&'a [u8]> {
        self.words().skip(1).collect()
    }

    /// Its length as it was sent.
    #[inline]
    pub fn bytes(self) -> usize {
        self.input.len()
    }
}

/// Converts a stream of bytes into commands. Each connection has its own parser.
#[derive(Default, Debug)]
pub struct Parser {
    /// The complete words of the command at the front of the input.
    words: Vec<Range<usize>>,
    /// The input before this position is parsed, or is a part of a line without its end.
    at: usize,
    /// The words of the current array that are still to come.
    left: usize,
    /// Whether the current array is refused.
    is_refused: bool,
    /// The bytes of a refused word that are still to come.
    skipped_bytes: usize,
    /// The end of an incomplete large word, or 0.
    awaited_bytes: usize,
}

impl Parser {
    /// Parses on at the front of `input`. Call it with the same `input`, with new bytes appended.
    ///
    /// # Errors
    /// The reply to bytes that are no command. The start of the next one is unknown.
    #[inline]
    pub fn next(&mut self, limits: Limits, input: &mut BytesMut) -> Result<Step, Reply> {
        loop {
            if self.skipped_bytes > 0 {
                let now = self.skipped_bytes.min(input.len());
                input.advance(now);
                self.skipped_bytes -= now;
            }
            let step = match input.first() {
                None => Some(Step::Incomplete),
                Some(_) if self.left > 0 => self.word(limits, input)?,
                Some(&ARRAY) => self.array(limits, input)?,
                Some(_) => self.line(limits, input)?,
            };
            if let Some(step) = step {
                return Ok(step);
            }
        }
    }

    /// Whether the next bytes belong to a command that is refused already.
    pub fn is_skipping(&self) -> bool {
        self.skipped_bytes > 0 || (self.is_refused && self.left > 0)
    }

    /// The words that the last step has found.
    #[inline]
    pub fn command<'a>(&'a self, input: &'a [u8]) -> Command<'a> {
        Command { input: &input[..self.at], words: &self.words }
    }

    /// Removes these words from the input.
    #[inline]
    pub fn remove(&mut self, input: &mut BytesMut) {
        input.advance(std::mem::take(&mut self.at));
        self.words.clear();
        self.words.shrink_to(KEEP_WORDS);
        self.awaited_bytes = 0;
    }

    /// How many bytes of a large word are still missing. `input` already has room for them.
    #[inline]
    pub fn missing_bytes(&self, input: &[u8]) -> usize {
        self.awaited_bytes.saturating_sub(input.len())
    }

    /// The announced length of the large argument that is incomplete, with its framing, or 0.
    pub fn awaited_argument_bytes(&self) -> usize {
        self.awaited_bytes.saturating_sub(self.at)
    }

    /// The memory for the places of the words.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        size_of_val(&self.words[..])
    }

    /// `*<count>`
    #[inline]
    fn array(&mut self, limits: Limits, input: &mut BytesMut) -> Result<Option<Step>, Reply> {
        let Some((count, bytes)) = header(input) else { return Ok(Some(Step::Incomplete)) };
        let count = count.filter(|count| *count <= i32::MAX.into());
        let count = count.ok_or_else(|| invalid("invalid multibulk length"))?;
        if limits.awaits_login && count > 10 {
            return Err(invalid("unauthenticated multibulk length"));
        }
        (self.at, self.left, self.is_refused) = (bytes, count.max(0) as usize, false);
        if self.left == 0 {
            self.remove(input);
        }
        Ok(None)
    }

    /// `$<length>`, and the bytes of the word.
    #[inline]
    fn word(&mut self, limits: Limits, input: &mut BytesMut) -> Result<Option<Step>, Reply> {
        let rest = &input[self.at..];
        if let Some(other) = rest.first().filter(|first| **first != b'$') {
            let text = [b"ERR Protocol error: expected '$', got '", &[*other][..], b"'"];
            return Err(Reply::error(text.concat()));
        }
        let Some((length, bytes)) = header(rest) else { return Ok(Some(Step::Incomplete)) };
        let length = length.filter(|length| (0..=MAX_STRING_BYTES as i64).contains(length));
        let length = length.ok_or_else(|| invalid("invalid bulk length"))? as usize;
        if limits.awaits_login && length > 16 * 1024 {
            return Err(invalid("unauthenticated bulk length"));
        }
        let word = self.at + bytes..self.at + bytes + length;
        let end = word.end + 2;
        if self.is_refused {
            (self.skipped_bytes, self.left) = (end, self.left - 1);
            return Ok(None);
        }
        // The name is read first, because a refusal means more for some commands.
        if (end > limits.command_bytes || (self.words.len() == 1 && self.left >= MAX_WORDS))
            && let Some(refusal) = self.refusal(limits, word.clone(), input)
        {
            self.is_refused = true;
            return Ok(Some(refusal));
        }
        if input.len() < end {
            if length >= LARGE_WORD_BYTES {
                self.awaited_bytes = end;
                make_room(end, input);
            }
            return Ok(Some(Step::Incomplete));
        }
        // Redis 7 skips any two bytes here. So a client that miscounts would store half a value.
        if input[word.end..end] != *b"\r\n" {
            return Err(invalid("invalid CRLF in request"));
        }
        self.words.push(word);
        (self.at, self.left) = (end, self.left - 1);
        Ok((self.left == 0).then_some(Step::Command))
    }

    /// Why a long command may not go on with this word, if it may not.
    #[cold]
    fn refusal(&self, limits: Limits, word: Range<usize>, input: &[u8]) -> Option<Step> {
        let sizes = Sizes::of(limits.max_value_bytes, NEWEST);
        if sizes.string == 0 || word.end > sizes.transaction || self.left >= MAX_WORDS {
            return Some(Step::TooLarge);
        }
        let name = (word.len() > sizes.element).then(|| self.command(input).name())?;
        let most = longest_argument(name, sizes).filter(|most| word.len() > *most)?;
        Some(Step::LongerThan(most as u32))
    }

    /// An inline command, or an empty line.
    fn line(&mut self, limits: Limits, input: &mut BytesMut) -> Result<Option<Step>, Reply> {
        let end = memchr::memchr(b'\n', &input[self.at..]).map(|found| self.at + found);
        self.at = end.unwrap_or(input.len());
        if self.at > limits.line_bytes {
            return Err(invalid("too big inline request"));
        }
        let Some(end) = end else { return Ok(Some(Step::Incomplete)) };
        inline::split(&mut input[..end], &mut self.words)
            .ok_or_else(|| invalid("unbalanced quotes in request"))?;
        self.at += 1;
        if self.words.is_empty() {
            self.remove(input);
            return Ok(None);
        }
        Ok(Some(Step::Command))
    }
}

/// Reads a line with one byte and a number. Returns the number, if it is valid, and the length of
/// the line. `None` if the line is incomplete.
#[inline(always)]
fn header(input: &[u8]) -> Option<(Option<i64>, usize)> {
    let digit = |byte: u8| i64::from(byte - b'0');
    match *input {
        [_, ones @ b'0'..=b'9', b'\r', b'\n', ..] => Some((Some(digit(ones)), 4)),
        [_, tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((Some(10 * digit(tens) + digit(ones)), 5))
        }
        [_, hundreds @ b'1'..=b'9', tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((Some(100 * digit(hundreds) + 10 * digit(tens) + digit(ones)), 6))
        }
        _ => any_header(input),
    }
}

fn any_header(input: &[u8]) -> Option<(Option<i64>, usize)> {
    let Some(end) = input.iter().take(MAX_HEADER_BYTES).position(|byte| *byte == b'\r') else {
        return (input.len() >= MAX_HEADER_BYTES).then_some((None, 0));
    };
    let has_line_end = *input.get(end + 1)? == b'\n';
    Some((integer(&input[1..end]).filter(|_| has_line_end), end + 2))
}

#[cold]
fn invalid(what: &str) -> Reply {
    Reply::error(format!("ERR Protocol error: {what}"))
}
