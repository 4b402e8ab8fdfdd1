//! Parses the lines of meta commands.
//!
//! ```text
//! mg|md|ma <key> <flags>*
//! mx|ml <prefix> <flags>*
//! ms <key> <bytes> <flags>*
//! ```
//!
//! Each flag is a letter, optionally followed directly by a value. Flags that only ask for data are
//! kept unparsed ([`AckFormat::Meta`]). The order of the flags does not affect the operation,
//! except that a missing item is created with the expiry of whichever of `T` and `N` comes last.
//! The `P` flag, which memcached ignores, carries a write's [token](crate::memcached::write_token).

use std::ops::Range;

use bytes::Bytes;
use model::operation::{
    Arithmetic, Delete, DeletePrefix, Delta, Initial, Operation, Plain, Refresh, StoreVerb, Terms,
};
use model::request::{AckFormat, ListFormat, Request};

use super::block::{BlockCommand, Header, Line, VALID_LENGTHS};
use super::meta_flags::{Flags, Key, MetaSet};
use super::rest::{LineParser, too_large_request};
use crate::memcached::list::{decode_cursor, list};
use crate::memcached::meta::meta_get;
use crate::memcached::refusals::TOO_LARGE;
use crate::memcached::texts::{
    BAD_FLAG, BAD_FORMAT, BAD_META_MODE, BAD_TOKEN, BAD_WRITE_ID, DUPLICATE_FLAG, ERROR,
    INVALID_FLAG, LONG_OPAQUE, TOO_MANY_FLAGS,
};
use crate::memcached::tokens::{Tokens, is_valid_key, parse_signed, unsigned};

/// The maximum number of arguments after the command name. This corresponds to memcached's
/// `MFLAG_MAX_OPT_LENGTH`, which also counts the command and the terminator.
const MAX_ARGS: usize = 18;
/// The argument that stands for the empty prefix in a listing.
const ALL: &[u8] = b"*";

impl LineParser<'_> {
    /// Returns the position of the key in the line, and the offset at which the remaining arguments
    /// start.
    fn meta_key(&self) -> Result<(Range<usize>, usize), &'static str> {
        let line = self.line();
        let mut words = Tokens::new(line, self.args_start);
        let key = words.next().ok_or(ERROR)?;
        let end = key.end;
        match () {
            () if !is_valid_key(&line[key.clone()]) => Err(BAD_FORMAT),
            // Skip the count for lines that are too short to have that many arguments.
            () if line.len() - end >= 2 * MAX_ARGS && words.count() >= MAX_ARGS => {
                Err(TOO_MANY_FLAGS)
            }
            () => Ok((key, end)),
        }
    }

    /// Removes the line and returns its key, the raw arguments after the key, and the parsed flags.
    fn meta(&mut self) -> Result<(Bytes, Bytes, Flags), &'static str> {
        let (at, end) = self.meta_key()?;
        let line = self.line();
        let flags = Flags::read(line, end)?;
        let key = Key::read(line, at, &flags)?;
        let words = end..line.len();
        let whole = self.input.split_to(self.line_bytes).freeze();
        let words = whole.slice(words);
        Ok((key.take(whole), words, flags))
    }

    /// `mg <key> <flags>*`
    pub(super) fn meta_get(&mut self) -> Request {
        let (key, raw_flags, flags) = match self.meta() {
            Ok(read) => read,
            Err(text) => return self.refuse(text, false),
        };
        let vivify = flags.exptime_on_create();
        let Flags { exptime, recache, ids, .. } = flags;

        // Without `T`, `N` or `R`, an `mg` is a read. With any of them, it may modify the item.
        if (exptime, vivify, recache) == (None, None, None) {
            return meta_get(key, raw_flags, false, true);
        }
        *self.ids = ids;
        let cas = flags.cas.filter(|_| vivify.is_some());
        let refresh = Refresh { key, exptime, vivify, recache, cas };
        let operation = Operation::Refresh(refresh);
        Request::Write { operation, confirm: AckFormat::Meta(raw_flags) }
    }

    /// `me <key> [b]`
    pub(super) fn meta_debug(&mut self) -> Request {
        let is_base64 = |line: &[u8], end| {
            Tokens::new(line, end).next().is_some_and(|word| &line[word] == b"b")
        };
        let read = self.meta_key().and_then(|(at, end)| {
            let line = self.line();
            let flags = Flags { is_base64: is_base64(line, end), ..Flags::default() };
            Key::read(line, at, &flags)
        });
        match read {
            Ok(key) => {
                let whole = self.input.split_to(self.line_bytes).freeze();
                let flags = Bytes::from(if matches!(key, Key::Decoded(_)) { " b" } else { "" });
                let key = key.take(whole);
                meta_get(key, flags, true, false)
            }
            Err(_) => self.refuse(BAD_FORMAT, false),
        }
    }

    /// `md <key> <flags>*`
    pub(super) fn meta_delete(&mut self) -> Request {
        let (key, raw_flags, flags) = match self.meta() {
            Ok(read) => read,
            Err(text) => return self.refuse(write_error_text(text), false),
        };

        // With `I` or `x`, the item is marked as stale or emptied instead of being removed.
        let keeps_item = flags.invalidates || flags.empties;
        let terms = Terms {
            compare: flags.compare,
            cas: flags.cas.filter(|_| keeps_item),
            exptime: flags.exptime.filter(|_| keeps_item),
            stale: flags.invalidates,
            empty: flags.empties,
        };
        *self.ids = flags.ids;
        let operation = Plain::Delete(Delete { key }).on(terms);
        Request::Write { operation, confirm: AckFormat::Meta(raw_flags) }
    }

    /// Parses `mx <prefix> <flags>*`. memcached has no such command, so there is no need to
    /// tolerate unsupported flags for compatibility, and they are rejected.
    pub(super) fn meta_delete_prefix(&mut self) -> Request {
        let (prefix, raw_flags, flags) = match self.meta() {
            Ok(read) => read,
            Err(text) => return self.refuse(text, false),
        };
        if Tokens::new(&raw_flags, 0).any(|word| !b"bkqOPL".contains(&raw_flags[word.start])) {
            return Request::answered(INVALID_FLAG, false);
        }
        *self.ids = flags.ids;
        let operation = Operation::DeletePrefix(DeletePrefix { prefix });
        Request::Write { operation, confirm: AckFormat::Meta(raw_flags) }
    }

    /// Parses `ml <prefix> <flags>*`. Here `C` is the cursor and `N` is the page size.
    pub(super) fn meta_list(&mut self) -> Request {
        let read = self.meta_key().and_then(|(at, end)| {
            let line = self.line();
            let mut flags = Flags::default();
            let mut seen = 0_u128;
            let mut after = Bytes::new();
            let mut count = u32::MAX;
            for word in Tokens::new(line, end) {
                let [letter, value @ ..] = &line[word] else { continue };
                if *letter >= 127 || seen & 1 << letter != 0 {
                    return Err(DUPLICATE_FLAG);
                }
                seen |= 1 << letter;
                match letter {
                    b'b' => flags.is_base64 = true,
                    b'C' => after = decode_cursor(value).ok_or(BAD_TOKEN)?,
                    b'N' => {
                        let number = unsigned(value).filter(|count| *count > 0).ok_or(BAD_TOKEN)?;
                        count = u32::try_from(number).unwrap_or(u32::MAX);
                    }
                    b'c' | b'e' | b'f' | b'h' | b'l' | b's' | b't' | b'x' => {}
                    _ => return Err(INVALID_FLAG),
                }
            }
            let key = match &line[at.clone()] {
                ALL => Key::Decoded(Bytes::new()),
                _ => Key::read(line, at, &flags)?,
            };
            Ok((key, end..line.len(), after, count))
        });
        match read {
            Ok((key, words, after, count)) => {
                let whole = self.input.split_to(self.line_bytes).freeze();
                let form = ListFormat::Keys(whole.slice(words));
                Request::List(list(key.take(whole), after, count, form))
            }
            Err(text) => self.refuse(text, false),
        }
    }

    /// `ma <key> <flags>*`
    pub(super) fn meta_arithmetic(&mut self) -> Request {
        let (key, raw_flags, flags) = match self.meta() {
            Ok(read) => read,
            Err(text) => return self.refuse(write_error_text(text), false),
        };
        let delta = flags.delta.unwrap_or(1);
        let delta = match flags.mode {
            None | Some(b'I' | b'+') => Delta::Incr(delta),
            Some(b'D' | b'-') => Delta::Decr(delta),
            Some(_) => {
                return Request::answered(BAD_META_MODE, false);
            }
        };
        let number = flags.initial;
        let compare = flags.compare.filter(|token| *token != 0);
        let initial = flags.exptime_on_create().map(|exptime| Initial { number, exptime });
        let cas = flags.cas;
        let exptime = flags.exptime;
        let terms = Terms { compare, cas, exptime, ..Terms::default() };
        *self.ids = flags.ids;
        let operation = Plain::Arithmetic(Arithmetic { key, delta, initial }).on(terms);
        Request::Write { operation, confirm: AckFormat::Meta(raw_flags) }
    }

    /// `ms <key> <bytes> <flags>*`
    pub(super) fn meta_set(&mut self, max_value_bytes: usize) -> Line {
        let line = self.line();
        let length = |(at, end): (Range<usize>, usize)| {
            let length = Tokens::new(line, end).next().ok_or(BAD_FORMAT)?;
            let value_bytes =
                parse_signed(&line[length.clone()]).filter(|bytes| VALID_LENGTHS.contains(bytes));
            Ok((at, length.end, value_bytes.ok_or(BAD_FORMAT)? as usize))
        };
        let (at, end, value_bytes) = match self.meta_key().and_then(length) {
            Ok(read) => read,
            Err(text) => {
                // Skip the data block even after an error, so that the value is not parsed as
                // commands.
                let length = Tokens::new(line, self.args_start)
                    .nth(1)
                    .and_then(|word| parse_signed(&line[word]));
                let request = self.refuse(text, false);
                return match length.filter(|bytes| VALID_LENGTHS.contains(bytes)) {
                    Some(bytes) => Line::Refused { request, block_bytes: bytes as u64 + 2 },
                    None => Line::Request(request),
                };
            }
        };

        // The length is valid. Parse the key and the flags, and skip the block if they are not.
        let block_bytes = value_bytes as u64 + 2;
        let words = end..line.len();
        let set = Flags::read(line, end).and_then(|flags| {
            let set = MetaSet::new(Key::read(line, at, &flags)?, words, &flags)?;
            Ok((set, flags.ids))
        });
        let (mut set, ids) = match set {
            Ok(read) => read,
            Err(text) => {
                return Line::Refused { request: self.refuse(text, false), block_bytes };
            }
        };
        *self.ids = ids;
        let line_bytes = self.line_bytes;
        if value_bytes <= max_value_bytes {
            set.verb = set.verb.within(max_value_bytes);
            let command = BlockCommand::Meta(set);
            return Line::Block(Header { command, line_bytes, value_bytes });
        }
        let request = match set.verb {
            StoreVerb::Set => {
                let whole = self.input.split_to(line_bytes).freeze();
                too_large_request(set.key.take(whole), false)
            }
            // An oversized plain `set` deletes the old item, so that no outdated value remains. The
            // other modes are conditional and might not have replaced the item, so they leave it
            // alone.
            _ => self.refuse(TOO_LARGE, false),
        };
        Line::Refused { request, block_bytes }
    }
}

/// Maps a flag error to the message for `md` and `ma`, which use one message for most such errors.
fn write_error_text(text: &'static str) -> &'static str {
    match text {
        ERROR | BAD_FORMAT | TOO_MANY_FLAGS | LONG_OPAQUE | BAD_WRITE_ID => text,
        _ => BAD_FLAG,
    }
}
