//! Parses one command line of memcached's text protocol.
//!
//! [`parse_line`] dispatches on the command name. An invalid line becomes a request that only
//! produces the error reply. A write may end with a *token*, which holds the ids that make a retry
//! safe (see [`ids`]).

use bytes::{Buf, Bytes, BytesMut};
use model::limits::{MAX_LOGIN_BYTES, SizeLimits};
use model::operation::{
    Arithmetic, Delete, Delta, Fetch, Flush, OpenSession, Operation, StoreVerb, Touch, pack_key,
};
use model::request::{AckFormat, ItemFormat, Keys, Request, WriteIds};

use super::block::{BlockCommand, Header, Line, VALID_LENGTHS};
use super::rest::{LineParser, too_large_request};
use super::transaction::{self, TransactionLine};
use crate::memcached::ids;
use crate::memcached::refusals::TOO_LARGE;
use crate::memcached::texts::{
    BAD_DELTA, BAD_EXPTIME, BAD_FORMAT, BAD_WRITE_ID, DELETE_USAGE, END, ERROR, LOGIN_TOO_LONG,
    NO_OP, UNAUTHENTICATED,
};
use crate::memcached::tokens::{
    Arguments, Tokens, is_valid_key, parse_expiry, parse_signed, unsigned,
};

/// A storage command before its cas token is parsed.
#[derive(Clone, Copy)]
enum Storage {
    Plain(StoreVerb),
    Cas,
}

/// Parses the line in the first `line_bytes` of `input`, and removes it unless a data block
/// follows. If the command is a write with a token, its ids are stored in `ids`.
pub(super) fn parse_line(
    line_bytes: usize,
    (sizes, awaits_login): (&SizeLimits, bool),
    input: &mut BytesMut,
    ids: &mut Option<WriteIds>,
) -> Line {
    use StoreVerb::{Add, Replace, Set};

    let line = &input[..line_bytes - 1];
    let line = line.trim_suffix(b"\r");
    let end = line.len();
    let command = Tokens::new(line, 0).next().unwrap_or(0..0);
    let mut rest = LineParser { args_start: command.end, end, line_bytes, input, ids };
    let storage = match &rest.input[command] {
        b"get" => return Line::Request(rest.get(ItemFormat::Lines)),
        b"gets" => return Line::Request(rest.get(ItemFormat::LinesWithCas)),
        b"set" if awaits_login => return rest.login(),
        b"set" => Storage::Plain(Set),
        b"cas" => Storage::Cas,
        b"add" => Storage::Plain(Add),
        b"replace" => Storage::Plain(Replace),
        b"append" => Storage::Plain(StoreVerb::APPEND),
        b"prepend" => Storage::Plain(StoreVerb::PREPEND),
        b"delete" => return Line::Request(rest.delete()),
        b"incr" => return Line::Request(rest.arithmetic(Delta::Incr)),
        b"decr" => return Line::Request(rest.arithmetic(Delta::Decr)),
        b"touch" => return Line::Request(rest.touch()),
        b"gat" => return Line::Request(rest.get_and_touch(Fetch::Items)),
        b"gats" => return Line::Request(rest.get_and_touch(Fetch::ItemsWithCas)),
        b"mg" => return Line::Request(rest.meta_get()),
        b"ms" => return rest.meta_set(sizes.item),
        b"md" => return Line::Request(rest.meta_delete()),
        b"ma" => return Line::Request(rest.meta_arithmetic()),
        b"mx" => return Line::Request(rest.meta_delete_prefix()),
        b"ml" => return Line::Request(rest.meta_list()),
        b"me" => return Line::Request(rest.meta_debug()),
        b"mn" => return Line::Request(rest.consume_line(Request::answered(NO_OP, false))),
        b"txn" => return rest.transaction(sizes, awaits_login),
        b"flush_all" => return Line::Request(rest.flush()),
        b"session" => return Line::Request(rest.session()),
        b"verbosity" => return Line::Request(rest.verbosity()),
        b"stats" => return Line::Request(rest.stats()),
        b"config" => return Line::Request(rest.config()),
        b"version" => return Line::Request(rest.consume_line(Request::Version)),
        b"quit" => return Line::Request(rest.consume_line(Request::Quit)),
        b"get-servers" => return Line::Request(rest.get_servers()),
        b"cache_memlimit" => return Line::Request(rest.tuning(b"cache_memlimit")),
        b"lru_crawler" => return Line::Request(rest.lru_crawler()),
        b"lru" => return Line::Request(rest.tuning(b"lru")),
        b"slabs" => return Line::Request(rest.tuning(b"slabs")),
        b"shutdown" => return rest.shutdown(),
        b"watch" => return Line::Request(rest.tuning(b"watch")),
        // The client is a browser, possibly directed here by a malicious page. The following lines
        // could look like commands, so close the connection.
        _ if rest.is_http() => return Line::Request(rest.hang_up()),
        _ => return Line::Request(rest.refuse(ERROR, false)),
    };
    rest.storage(storage, sizes.item)
}

impl LineParser<'_> {
    /// Returns whether the line looks like an HTTP request line, such as `POST / HTTP/1.1`.
    fn is_http(&self) -> bool {
        let line = self.line();
        Tokens::new(line, self.args_start)
            .last()
            .is_some_and(|word| line[word].starts_with(b"HTTP/"))
    }

    /// Closes the connection without a reply.
    fn hang_up(&mut self) -> Request {
        self.input.clear();
        Request::Answered { reply: ERROR, silent: true, close: true }
    }

    /// Stores the write ids if the command's `required` arguments are followed by a token as the
    /// last argument. Returns `false` if that argument starts with `@` but is malformed.
    fn parse_write_ids<const N: usize>(
        &mut self,
        arguments: &Arguments<N>,
        required: usize,
    ) -> bool {
        let word = &self.line()[arguments.last.clone()];
        if arguments.count <= required || word[0] != b'@' {
            return true;
        }
        let ids = ids::parse_token(word);
        *self.ids = ids;
        ids.is_some()
    }

    /// `get <key>+`
    fn get(&mut self, form: ItemFormat) -> Request {
        let line = self.line();
        let mut words = Tokens::new(line, self.args_start);
        let Some(first) = words.next() else { return self.refuse(ERROR, false) };
        let second = words.next();
        // One invalid key makes the whole line invalid.
        let is_valid = |word| is_valid_key(&line[word]);
        if !(is_valid(first.clone()) && second.clone().is_none_or(is_valid) && words.all(is_valid))
        {
            return self.refuse(BAD_FORMAT, false);
        }
        let keys = match second {
            None => Keys::One(self.take_range(first)),
            Some(_) => Keys::Many(self.pack_keys(first.start, usize::MAX)),
        };
        Request::Get { keys, form }
    }

    /// Removes the line, and packs up to `count` keys, beginning with the one at `from`.
    fn pack_keys(&mut self, from: usize, count: usize) -> Bytes {
        let line = self.line();
        let mut packed = BytesMut::with_capacity(line.len() - from + 1);
        for key in Tokens::new(line, from).take(count) {
            pack_key(&line[key], &mut packed);
        }
        self.input.advance(self.line_bytes);
        packed.freeze()
    }

    /// Parses `delete <key> [0] [noreply]` or `delete <key> <token>`. Old PHP clients send the
    /// zero.
    fn delete(&mut self) -> Request {
        let arguments: Arguments<2> = self.arguments();
        if !(1..=3).contains(&arguments.count) {
            return self.refuse(ERROR, false);
        }
        let key = arguments.arg(0);
        let zero = &self.line()[arguments.arg(1)] == b"0";
        let noreply = arguments.noreply && arguments.count > 1;
        if arguments.count == 2 && !self.parse_write_ids(&arguments, 1) {
            return self.refuse(BAD_WRITE_ID, false);
        }
        let is_valid = match arguments.count {
            1 => true,
            2 => zero || noreply || self.ids.is_some(),
            _ => zero && noreply,
        };
        if !is_valid {
            return self.refuse(DELETE_USAGE, noreply);
        }
        if !is_valid_key(&self.line()[key.clone()]) {
            return self.refuse(BAD_FORMAT, noreply);
        }
        let operation = Operation::Delete(Delete { key: self.take_range(key) });
        Request::Write { operation, confirm: AckFormat::from_noreply(noreply) }
    }

    /// `incr|decr <key> <delta> [noreply|token]`
    fn arithmetic(&mut self, by: fn(u64) -> Delta) -> Request {
        let arguments: Arguments<2> = self.arguments();
        if !(2..=3).contains(&arguments.count) {
            return self.refuse(ERROR, false);
        }
        let noreply = arguments.noreply;
        let key = arguments.arg(0);
        if !is_valid_key(&self.line()[key.clone()]) {
            return self.refuse(BAD_FORMAT, noreply);
        }
        let Some(delta) = unsigned(&self.line()[arguments.arg(1)]) else {
            return self.refuse(BAD_DELTA, noreply);
        };
        if !self.parse_write_ids(&arguments, 2) {
            return self.refuse(BAD_WRITE_ID, false);
        }
        let arithmetic = Arithmetic { key: self.take_range(key), delta: by(delta), initial: None };
        Request::Write {
            operation: Operation::Arithmetic(arithmetic),
            confirm: AckFormat::from_noreply(noreply),
        }
    }

    /// `touch <key> <exptime> [noreply|token]`
    fn touch(&mut self) -> Request {
        let arguments: Arguments<2> = self.arguments();
        if !(2..=3).contains(&arguments.count) {
            return self.refuse(ERROR, false);
        }
        let noreply = arguments.noreply;
        let key = arguments.arg(0);
        if !is_valid_key(&self.line()[key.clone()]) {
            return self.refuse(BAD_FORMAT, noreply);
        }
        let Some(exptime) = parse_expiry(&self.line()[arguments.arg(1)]) else {
            return self.refuse(BAD_EXPTIME, noreply);
        };
        if !self.parse_write_ids(&arguments, 2) {
            return self.refuse(BAD_WRITE_ID, false);
        }
        self.touch_request(Fetch::Outcome, exptime, key.start, noreply)
    }

    /// `gat|gats <exptime> <key>*`
    fn get_and_touch(&mut self, fetch: Fetch) -> Request {
        let line = self.line();
        let mut words = Tokens::new(line, self.args_start);
        let Some(exptime) = words.next() else { return self.refuse(ERROR, false) };
        let Some(exptime) = parse_expiry(&line[exptime]) else {
            return self.refuse(BAD_EXPTIME, false);
        };
        let Some(keys) = words.next() else { return self.refuse(END, false) };
        if !is_valid_key(&line[keys.clone()]) || !words.all(|word| is_valid_key(&line[word])) {
            return self.refuse(BAD_FORMAT, false);
        }
        self.touch_request(fetch, exptime, keys.start, false)
    }

    /// Builds a touch for the key at `from` and, for `gat` and `gats`, all keys after it.
    fn touch_request(&mut self, fetch: Fetch, exptime: i64, from: usize, noreply: bool) -> Request {
        let count = if fetch == Fetch::Outcome { 1 } else { usize::MAX };
        let operation =
            Operation::Touch(Touch { fetch, exptime, keys: self.pack_keys(from, count) });
        Request::Write { operation, confirm: AckFormat::from_noreply(noreply) }
    }

    /// `flush_all [exptime] [noreply]`
    fn flush(&mut self) -> Request {
        let arguments: Arguments<2> = self.arguments();
        let noreply = arguments.noreply;
        let exptime = match arguments.count {
            0 => Some(0),
            1 if noreply => Some(0),
            1 | 2 => parse_signed(&self.line()[arguments.arg(0)]),
            _ => return self.refuse(ERROR, false),
        };
        if !self.parse_write_ids(&arguments, 1) {
            return self.refuse(BAD_WRITE_ID, false);
        }
        match exptime {
            Some(exptime) => {
                let operation = Operation::Flush(Flush { exptime });
                self.consume_line(Request::Write {
                    operation,
                    confirm: AckFormat::from_noreply(noreply),
                })
            }
            None => self.refuse(BAD_EXPTIME, noreply),
        }
    }

    /// `session <id>`
    fn session(&mut self) -> Request {
        let arguments: Arguments<1> = self.arguments();
        if arguments.count != 1 {
            return self.refuse(ERROR, false);
        }
        match ids::parse_session_id(&self.line()[arguments.arg(0)]) {
            Some(session) => {
                let operation = Operation::OpenSession(OpenSession { session });
                self.consume_line(Request::Write { operation, confirm: AckFormat::Outcome })
            }
            None => self.refuse(BAD_FORMAT, false),
        }
    }

    /// `txn <bytes> [token]`
    fn transaction(&mut self, sizes: &SizeLimits, awaits_login: bool) -> Line {
        let arguments: Arguments<1> = self.arguments();
        let length = parse_signed(&self.line()[arguments.arg(0)]);
        let Some(length) = length.filter(|length| VALID_LENGTHS.contains(length)) else {
            return Line::Request(self.refuse(BAD_FORMAT, false));
        };
        let value_bytes = length as usize;
        let error = if !self.parse_write_ids(&arguments, 1) {
            BAD_WRITE_ID
        } else if arguments.count != 1 + usize::from(self.ids.is_some()) {
            BAD_FORMAT
        } else if value_bytes > transaction::max_body_bytes(sizes, awaits_login) {
            TOO_LARGE
        } else {
            let line =
                TransactionLine { max_value_bytes: sizes.string, has_token: self.ids.is_some() };
            let command = BlockCommand::Transaction(line);
            return Line::Block(Header { command, line_bytes: self.line_bytes, value_bytes });
        };
        Line::Refused { request: self.refuse(error, false), block_bytes: length as u64 + 2 }
    }

    /// Parses `<command> <key> <flags> <exptime> <bytes> [<cas>] [noreply|token]`.
    ///
    /// If the line is invalid but its length can be parsed, the data block is skipped. Otherwise
    /// anyone who controls a key and a value could inject commands.
    fn storage(&mut self, storage: Storage, max_value_bytes: usize) -> Line {
        let line = self.line();
        let arguments: Arguments<5> = self.arguments();
        let required = if matches!(storage, Storage::Cas) { 5 } else { 4 };
        let key = arguments.arg(0);
        let noreply = arguments.noreply;
        let word = |index| &line[arguments.arg(index)];
        let Some(length) = parse_signed(word(3)).filter(|length| VALID_LENGTHS.contains(length))
        else {
            return Line::Request(self.refuse(BAD_FORMAT, false));
        };
        let value_bytes = length as usize;
        let block_bytes = length as u64 + 2;
        let read = || {
            let verb = match storage {
                Storage::Plain(verb) => verb,
                Storage::Cas => StoreVerb::Cas(unsigned(word(4))?),
            };
            // Like memcached, truncate a larger number to its lower 32 bits.
            let flags = unsigned(word(1))? as u32;
            is_valid_key(word(0)).then_some((verb, flags, parse_expiry(word(2))?))
        };
        let Some((verb, flags, exptime)) = read() else {
            return Line::Refused { request: self.refuse(BAD_FORMAT, noreply), block_bytes };
        };
        if !self.parse_write_ids(&arguments, required) {
            return Line::Refused { request: self.refuse(BAD_WRITE_ID, false), block_bytes };
        }
        if value_bytes <= max_value_bytes {
            let line_bytes = self.line_bytes;
            let verb = verb.within(max_value_bytes);
            let command = BlockCommand::Store { verb, key, flags, exptime, noreply };
            return Line::Block(Header { command, line_bytes, value_bytes });
        }
        let request = match verb {
            StoreVerb::Set => too_large_request(self.take_range(key), noreply),
            _ => self.refuse(TOO_LARGE, noreply),
        };
        Line::Refused { request, block_bytes }
    }
}

// Parses the login of the text protocol: `set <any> <any> <any> <bytes>`, then `name password`.
//
// Source: `try_read_command_asciiauth` in memcached's `proto_text.c`.

impl LineParser<'_> {
    /// Parses a `set` sent before login. Only the length is used, because clients send arbitrary
    /// values for the key, flags and expiry time. A reply is sent even with `noreply`.
    pub(super) fn login(&mut self) -> Line {
        let arguments: Arguments<4> = self.arguments();
        let Some(length) = unsigned(&self.line()[arguments.arg(3)]) else {
            return Line::Request(self.refuse(UNAUTHENTICATED, false));
        };
        if length <= MAX_LOGIN_BYTES as u64 {
            let line_bytes = self.line_bytes;
            let value_bytes = length as usize;
            return Line::Block(Header { command: BlockCommand::Login, line_bytes, value_bytes });
        }
        let request = self.refuse(LOGIN_TOO_LONG, false);
        match i64::try_from(length).is_ok_and(|length| VALID_LENGTHS.contains(&length)) {
            true => Line::Refused { request, block_bytes: length + 2 },
            false => Line::Request(request),
        }
    }
}
