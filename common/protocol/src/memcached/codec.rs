//! The per-connection decoder for memcached's protocols, and the framing of its replies.

use bytes::{Buf, Bytes, BytesMut};
use model::operation::{Operation, StoreVerb};
use model::request::{ItemFormat, List, Request, RequestKind, WriteIds};
use model::response::Response;

use super::binary::{RequestHead, write_replies};
use super::parse::Parser;
use super::refusals::{SERVER_ERROR, TOO_LARGE, line_of};
use super::texts::{
    BAD_LOGIN, BAD_LOGIN_END, BAD_SHUTDOWN, END_LINE, ERROR, LOGIN_FAILED, LOGIN_TOO_LONG,
    NO_SHUTDOWN, NOT_PERMITTED, SASL_MECHANISMS, STORED, UNAUTHENTICATED,
};
use super::{encode, failed, list};
use crate::decoder::{Decoder, Login, Notice, Parsed, Unauthenticated};
use crate::replies::Replies;

/// The codec for a connection that uses one of memcached's protocols. The connection's first byte
/// selects the protocol.
#[derive(Debug)]
pub struct Memcached(Parser);

impl Memcached {
    /// Returns whether another process could take over the connection and continue decoding the
    /// same input.
    pub fn can_hand_over(&self) -> bool {
        !self.0.is_skipping()
    }

    /// Returns whether the value size limit must be known before `undecoded` can be decoded.
    pub fn needs_limit(&self, mut undecoded: BytesMut) -> bool {
        // With a limit of 0, a write can be decoded from its header alone.
        let mut parser = Parser::new(0);
        while let Parsed::Request(request) = parser.next(&mut undecoded)
            && !matches!(request, Request::Answered { close: true, .. })
        {
            let is_too_large = matches!(request, Request::Answered { reply: TOO_LARGE, .. });
            if is_too_large || request.kind() == RequestKind::Write {
                return true;
            }
        }
        false
    }

    /// Returns the framing information for the requests decoded since the last call, or `None` if
    /// replies are sent exactly as encoded.
    #[inline]
    pub fn take_framing(&mut self) -> Option<Vec<RequestHead>> {
        self.0.take_heads()
    }

    /// Converts the encoded replies to a batch into binary frames. The first `earlier` and the last
    /// `later` requests are skipped, because they are answered separately.
    pub fn frame(heads: &[RequestHead], earlier: usize, later: usize, out: &mut Replies) {
        let answered = heads.get(earlier..heads.len().saturating_sub(later));
        *out = write_replies(answered.unwrap_or_default(), out);
    }

    /// Returns whether the remaining requests of a batch are all reads for which common clients
    /// would mistake an error reply for a miss. Requests with `noreply` are ignored. The first
    /// `earlier` requests of the batch have already been answered.
    ///
    /// libmemcached, and the PHP and Python clients built on it, treat an error after a `get` as a
    /// miss. See docs/reference/memcached.md for other clients.
    #[inline]
    pub fn hides_errors(
        heads: Option<&Vec<RequestHead>>,
        earlier: usize,
        left: &[Request],
    ) -> bool {
        let is_text_get = |request: &Request| {
            matches!(
                request,
                Request::Get { form: ItemFormat::Lines | ItemFormat::LinesWithCas, .. }
            )
        };
        match heads {
            Some(heads) => heads.iter().skip(earlier).all(RequestHead::hides_errors),
            None => left.iter().all(|request| is_text_get(request) || request.noreply()),
        }
    }

    /// Prepares a page of a dump for its client, and returns the request for the next page.
    pub fn next_page(list: &List, page: &mut Replies) -> Option<List> {
        // A page relayed from another server is a single large chunk, so move it into the text
        // buffer.
        let mut text = std::mem::take(page).into_text();
        let next = list::next_page(list, &mut text);
        *page = text.into();
        next
    }

    /// Returns the maximum number of bytes that an item with this key occupies on a page of `list`.
    pub(crate) fn max_list_entry_bytes(list: &List, key: &[u8]) -> usize {
        list::max_line_bytes(list, key)
    }

    /// Counts the refusals among these framed replies.
    #[inline]
    pub(crate) fn count_refusals(replies: &Replies) -> u64 {
        failed::count_errors(replies)
    }

    /// Returns whether the first of these encoded replies is a refusal.
    #[inline]
    pub(crate) fn begins_with_refusal(replies: &Replies) -> bool {
        replies.chunk().starts_with(SERVER_ERROR)
    }

    /// Strips the [`Response::End`] from a relayed reply to the first half of a split request. The
    /// other node treated that half as a complete request, but the client's reply continues.
    /// Returns `None` if the reply is a refusal.
    pub(crate) fn strip_end_line(relayed: &Bytes) -> Option<Bytes> {
        relayed.strip_suffix(END_LINE).map(|items| relayed.slice(..items.len()))
    }

    /// Encodes a response to `request` and appends it to `out`.
    #[inline(always)]
    pub(crate) fn encode(request: &Request, response: Response<'_>, out: &mut Replies) {
        encode::encode(request, response, out);
    }
}

impl Decoder for Memcached {
    const FAILED_LOGIN_LOGS_OUT: bool = true;

    fn before_login() -> Self {
        Memcached(Parser::before_login())
    }

    #[inline]
    fn admit(&mut self, max_value_bytes: usize) {
        self.0.set_logged_in(max_value_bytes);
    }

    #[inline]
    fn awaits_login(&self) -> bool {
        self.0.awaits_login()
    }

    #[inline]
    fn decode(&mut self, input: &mut BytesMut) -> Parsed {
        self.0.next(input)
    }

    #[inline]
    fn ids(&self) -> Option<WriteIds> {
        self.0.ids()
    }

    #[inline]
    fn missing_bytes(&self, input: &BytesMut) -> usize {
        self.0.missing_bytes(input)
    }

    /// As in memcached, a client logs in with a `set` whose value is `name password`. Requests that
    /// close the connection are passed through unchanged.
    fn as_login(request: Request) -> Unauthenticated {
        if let Request::Quit
        | Request::Answered { close: true, .. }
        | Request::Answered { reply: BAD_LOGIN_END | LOGIN_TOO_LONG, .. } = request
        {
            return Unauthenticated::Other(request);
        }
        if let Request::Write { operation: Operation::Store(store), .. } = request
            && store.verb == StoreVerb::Set
        {
            // The password is everything after the first space.
            let Some(space) = memchr::memchr(b' ', &store.value) else {
                return Unauthenticated::Other(Request::answered(BAD_LOGIN, false));
            };
            let name = store.value.slice(..space);
            let password = store.value.slice(space + 1..);
            return Unauthenticated::Login(Login::Password { name, password });
        }
        Unauthenticated::Other(Request::answered(UNAUTHENTICATED, false))
    }

    fn notice_request(&mut self, notice: Notice, silent: bool) -> Request {
        let reply = match notice {
            Notice::LoginMethods => SASL_MECHANISMS,
            Notice::LoggedIn => STORED,
            Notice::LoginFailed => LOGIN_FAILED,
            Notice::NoLogins | Notice::LoggedOut => ERROR,
            Notice::NotPermitted => NOT_PERMITTED,
            Notice::NoShutdown => NO_SHUTDOWN,
            Notice::BadShutdown => BAD_SHUTDOWN,
            Notice::Refused(why) => line_of(why),
        };
        Request::answered(reply, silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A size at which relayed replies are shared instead of copied.
    const LARGE: usize = 64 * 1024;

    #[test]
    fn begins_with_refusal_handles_small_and_large_replies() {
        for more in ["", &"v".repeat(LARGE)] {
            for (first, is_error) in [("SERVER_ERROR busy\r\n", true), ("VALUE k 0 1\r\n", false)] {
                let mut replies = Replies::default();
                replies.append(Bytes::from([first, more].concat()));
                assert_eq!(Memcached::begins_with_refusal(&replies), is_error, "{first}");
            }
        }
    }

    #[test]
    fn without_end_handles_small_and_large_replies() {
        for value in ["v", &"v".repeat(LARGE)] {
            let half = Memcached::strip_end_line(&[value, "\r\nEND\r\n"].concat().into()).unwrap();
            assert!(half == [value, "\r\n"].concat());
            assert_eq!(Memcached::strip_end_line(&half), None);
        }
    }
}
