//! memcached's binary protocol. Its first byte, 0x80, distinguishes it from the text protocol.
//!
//! A frame becomes the same [`Request`] as the text command would. The server that executes it
//! answers with an item or an [`Outcome`](model::operation::Outcome), and in rare cases with the
//! lines of the text protocol. [`write_replies`] converts these answers into frames, at the server
//! that the client has asked. So the rest of the program does not know which protocol a client uses.
//!
//! ```text
//! request  0x80 opcode:u8 key length:u16 extras length:u8 0x00 vbucket:u16
//!          body length:u32 opaque:u32 cas:u64, then the body: extras, key, value
//! reply    0x81 and the same, with a status in place of the vbucket
//! ```
//!
//! Integers are big-endian. Keys may hold any bytes. Source: memcached 1.6,
//! `protocol_binary.h`, and the replies of a running memcached 1.6.18.
//!
//! If a write is a repeat that was applied before, its answer has no cas token (0).

mod header;
mod reply;
#[cfg(test)]
mod tests;

use bytes::{Buf, Bytes, BytesMut};
use model::limits::MAX_KEY_BYTES;
use model::operation::{
    Arithmetic, Delete, Delta, Fetch, Flush, Initial, Operation, Plain, Store, StoreVerb, Terms,
    Touch, pack_key,
};
use model::request::{Confirm, Form, Keys, Request};

use super::refusals::TOO_LARGE;
use super::texts::{BAD_FORMAT, ERROR, SASL_MECHANISMS};
use crate::codec::{Login, Parsed};
use header::{Command, HEADER_BYTES, Header, MAX_EXTRAS_BYTES};

pub(super) use header::Asked;
pub(super) use reply::{REPLY, put_item, put_outcome, read_head, write_replies};

/// The first byte of a request.
pub(super) const REQUEST: u8 = 0x80;
/// With this time, `incr` and `decr` do not create a missing item.
const NO_INITIAL: u32 = u32::MAX;
/// Extra room after a frame. If the read that completes the frame does not fill it, the socket is
/// empty.
const READ_SLACK_BYTES: usize = 256;

/// Turns frames into requests.
#[derive(Default, Debug)]
pub(super) struct Frames {
    /// The requests whose answers are still to come.
    asked: Vec<Asked>,
    /// Remaining bytes of a body to skip.
    pub(super) swallow: usize,
    /// Number of bytes that the next step needs.
    needed: usize,
}

impl Frames {
    /// Takes the next request off the front of `input`: see `Parser::next`.
    pub(super) fn next(&mut self, max_value_bytes: usize, input: &mut BytesMut) -> Parsed {
        let swallowed = self.swallow.min(input.len());
        input.advance(swallowed);
        self.swallow -= swallowed;
        match input.first() {
            Some(&REQUEST) => {}
            // The start of the next frame is unknown.
            Some(_) => return Parsed::Broken,
            None => return Parsed::Incomplete,
        }
        if input.len() < HEADER_BYTES {
            return Parsed::Incomplete;
        }
        let header = Header::read(input);
        let mut asked = Asked::new(&header);
        let refused = match asked.command {
            // The lengths contradict each other, so the start of the next frame is unknown, too.
            _ if header.key().end > header.frame_bytes() => Some((ERROR, true)),
            _ if header.key_bytes > MAX_KEY_BYTES => Some((BAD_FORMAT, true)),
            None => Some((ERROR, false)),
            Some(command) if !header.fits(command) => Some((BAD_FORMAT, true)),
            Some(_) => None,
        };
        if let Some((reply, close)) = refused {
            let request = Request::Answered { reply, silent: false, close };
            return self.refuse(&header, asked, request, input);
        }
        let is_too_large = header.frame_bytes() - header.key().end > max_value_bytes;
        let needed = if is_too_large { header.key().end } else { header.frame_bytes() };
        if input.len() < needed {
            self.needed = needed;
            input.reserve(needed - input.len() + READ_SLACK_BYTES);
            return Parsed::Incomplete;
        }
        self.needed = 0;
        if is_too_large {
            let request = match asked.command {
                Some(Command::Store(StoreVerb::Set)) if header.cas == 0 => {
                    let key = Bytes::copy_from_slice(&input[header.key()]);
                    let operation = Operation::Delete(Delete { key });
                    Request::Write { operation, confirm: Confirm::TooLarge }
                }
                _ => Request::answered(TOO_LARGE, false),
            };
            return self.refuse(&header, asked, request, input);
        }
        let frame = input.split_to(needed).freeze();
        if let Some(key) = &mut asked.key {
            *key = frame.slice(header.key());
        }
        let parsed = asked.command.map(|command| parsed(command, max_value_bytes, &header, frame));
        self.asked.push(asked);
        parsed.unwrap_or(Parsed::Broken)
    }

    /// Answers a frame with `request`, and skips its body.
    fn refuse(
        &mut self,
        header: &Header,
        asked: Asked,
        request: Request,
        input: &mut BytesMut,
    ) -> Parsed {
        input.advance(HEADER_BYTES);
        self.swallow = header.body_bytes;
        self.asked.push(asked);
        Parsed::Request(request)
    }

    /// The requests since the last call, for their answers.
    pub(super) fn take_asked(&mut self) -> Vec<Asked> {
        std::mem::take(&mut self.asked)
    }

    /// Whether no body is being skipped.
    pub(super) fn is_between_requests(&self) -> bool {
        self.swallow == 0
    }

    /// Number of bytes still missing of the current frame.
    pub(super) fn missing_bytes(&self, input: &BytesMut) -> usize {
        self.needed.saturating_sub(input.len())
    }
}

/// Converts a complete frame into a request.
fn parsed(command: Command, max_value_bytes: usize, header: &Header, mut frame: Bytes) -> Parsed {
    let key = header.key();
    let mut copy = [0; MAX_EXTRAS_BYTES];
    copy[..header.extras_bytes].copy_from_slice(&frame[HEADER_BYTES..key.start]);
    let mut extras = &copy[..header.extras_bytes];
    // The fewest references to the frame.
    let value = frame.split_off(key.end);
    frame.advance(key.start);
    let key = frame;
    // The token that the item must have. Commands without an item have none.
    let terms = Terms { compare: Some(header.cas).filter(|cas| *cas != 0), ..Terms::default() };
    let operation = match command {
        Command::Get => {
            return Parsed::Request(Request::Get { keys: Keys::One(key), form: Form::Typed });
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
            let (flags, exptime) = (extras.get_u32(), extras.get_u32().into());
            Operation::Store(Store { verb, key, flags, exptime, value })
        }
        Command::Concatenate(verb) => {
            let verb = verb.within(max_value_bytes);
            Plain::Store(Store { verb, key, flags: 0, exptime: 0, value }).on(terms)
        }
        Command::Delete => Plain::Delete(Delete { key }).on(terms),
        Command::Incr | Command::Decr => {
            let by = if command == Command::Incr { Delta::Incr } else { Delta::Decr };
            let (delta, number, exptime) = (extras.get_u64(), extras.get_u64(), extras.get_u32());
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
            // Even the answer to a touch has the flags and the token.
            let (fetch, exptime) = (Fetch::ItemsWithCas, extras.get_u32().into());
            Operation::Touch(Touch { fetch, exptime, keys: keys.freeze() })
        }
    };
    Parsed::Request(Request::Write { operation, confirm: Confirm::Typed })
}

/// Reads a message of SASL's mechanism PLAIN (RFC 4616): `[identity] NUL name NUL password`.
fn plain_login(message: &Bytes) -> Login {
    let mut parts = message.splitn(3, |byte| *byte == 0).skip(1).map(|it| message.slice_ref(it));
    match parts.next().zip(parts.next()) {
        Some((name, password)) => Login::Password { name, password },
        None => Login::Unsupported,
    }
}
