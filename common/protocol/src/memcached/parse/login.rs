//! Parses the login of the text protocol: `set <any> <any> <any> <bytes>`, then `name password`.
//!
//! Source: `try_read_command_asciiauth` in memcached's `proto_text.c`.

use model::limits::MAX_LOGIN_BYTES;

use super::block::{Announced, Header, LENGTHS, Line};
use super::rest::Rest;
use crate::memcached::texts::{LOGIN_TOO_LONG, UNAUTHENTICATED};
use crate::memcached::words::{Arguments, unsigned};

impl Rest<'_> {
    /// A `set` before the login. Only its length counts: clients send anything for the key, the
    /// flags and the time, and there is an answer even with `noreply`.
    pub(super) fn login(&mut self) -> Line {
        let arguments: Arguments<4> = self.arguments();
        let Some(length) = unsigned(&self.line()[arguments.word(3)]) else {
            return Line::Request(self.refuse(UNAUTHENTICATED, false));
        };
        if length <= MAX_LOGIN_BYTES as u64 {
            let (line_bytes, value_bytes) = (self.line_bytes, length as usize);
            return Line::Block(Header { command: Announced::Login, line_bytes, value_bytes });
        }
        let request = self.refuse(LOGIN_TOO_LONG, false);
        match i64::try_from(length).is_ok_and(|length| LENGTHS.contains(&length)) {
            true => Line::Refused { request, block_bytes: length + 2 },
            false => Line::Request(request),
        }
    }
}
