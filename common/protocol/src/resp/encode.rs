//! Encodes replies for Redis clients, in RESP2 or RESP3.
//!
//! A *refusal* is the reason why a request did not get its normal reply. Along with the error for a
//! refusal, the encoder records an [`ErrorCause`]. The *client's node*, which holds the client's
//! connection and may have forwarded the request here, uses the cause to tell the store's own
//! errors from those of scripts, for example to decide on a retry.
//!
//! The encoder also marks replies that are not errors as *successful*, so that they need not be
//! scanned for errors later.

use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use model::commands::describe;
use model::limits::MIN_SHARED_VALUE_BYTES;
use model::message::{Audience, Message};
use model::request::Request;
use model::response::{Refusal, Response};
use model::transaction::{
    OUT_OF_MEMORY, PackedReply, REPLY_TOO_LARGE, Reply, ReplyEncoding, ReplyPart,
};

use super::causes;
use crate::replies::Replies;
use crate::{ErrorCause, memcached};

/// The channel on which RESP2 clients receive invalidations for client-side caching. Any user may
/// subscribe, and is notified only about its own keys.
pub const INVALIDATIONS: &[u8] = b"__redis__:invalidate";

/// The reply to a command within `MULTI`.
pub const QUEUED: Bytes = Bytes::from_static(b"+QUEUED\r\n");

/// The most frequent reply.
pub const OK: &[u8] = b"+OK\r\n";

/// Encodes a response to `request` and appends it to `out`.
#[inline]
pub(crate) fn encode(request: &Request, response: Response<'_>, out: &mut Replies) {
    let form = request.transaction().map_or(ReplyEncoding::Resp2, |transaction| transaction.form);
    let start = out.len();
    match response {
        Response::Replied(Reply::Error(line)) => put_error(line, out),
        Response::Replied(reply) => {
            put_reply(reply, form, out);
            out.mark_successful(start);
        }
        Response::Refused(why) => {
            // Distinguish a failure of the cluster, after which the request may be retried or has
            // an unknown outcome, from a request that exceeds a limit.
            let has_failed =
                why.is_retryable() || matches!(why, Refusal::OutcomeUnknown | Refusal::SessionOver);
            out.add_cause(0, if has_failed { ErrorCause::Refused(why) } else { ErrorCause::Limit });
            put_reply(&refusal(why), form, out);
        }
        Response::Done => {
            if let Request::Replied(reply) = request {
                // A reply that the connection generated itself is already encoded and has no
                // recorded cause, so infer the cause from its text. The text can be trusted,
                // because it never comes from a script.
                if let Some(error) = reply.strip_prefix(b"-")
                    && let Some(cause) = causes::cause_of(error.trim_ascii_end())
                {
                    out.add_cause(0, cause);
                }
                out.text.extend_from_slice(reply);
                if *reply == OK || *reply == QUEUED {
                    out.mark_successful(start);
                }
            }
        }
        Response::Item(hit) => {
            put_length(b'$', hit.found.item.string().len(), &mut out.text);
            out.put_value(hit);
            out.text.extend_from_slice(b"\r\n");
            out.mark_successful(start);
        }
        // Only memcached requests produce these responses.
        Response::Miss
        | Response::End
        | Response::Written { .. }
        | Response::Listed { .. }
        | Response::PageEnd(_)
        | Response::Statistics(_)
        | Response::CountersReset
        | Response::Servers(_)
        | Response::Voters { .. }
        | Response::Unsupported
        | Response::BadArguments => {
            debug_assert!(false, "RESP cannot encode the response to {request:?}");
        }
    }
}

/// Appends an error from a command or a script. The log stores replies without their causes, so a
/// limit error is recognized by its code.
#[cold]
fn put_error(line: &[u8], out: &mut Replies) {
    if causes::cause_of(line) == Some(ErrorCause::Limit) {
        out.add_cause(0, ErrorCause::Limit);
    }
    put_line(b'-', line, &mut out.text);
}

/// Builds a request that the connection itself answers with `reply`.
pub fn local_reply(reply: &Reply, form: ReplyEncoding) -> Request {
    if *reply == Reply::OK {
        return Request::Replied(Bytes::from_static(OK));
    }
    let mut out = Replies::default();
    put_reply(reply, form, &mut out);
    Request::Replied(out.into_text().freeze())
}

/// Returns the pre-answered request for `COMMAND` without arguments. It is cached because some
/// libraries send the command on every new connection.
pub fn all_commands(form: ReplyEncoding) -> Request {
    static ENCODED: [OnceLock<Request>; 2] = [const { OnceLock::new() }; 2];
    let encoded = &ENCODED[usize::from(form == ReplyEncoding::Resp3)];
    encoded.get_or_init(|| local_reply(&describe(&[]), form)).clone()
}

/// Returns the error reply for a refusal. Its code tells the client whether the command may have
/// been executed. After `UNKNOWN` it may have been, and after `TRYAGAIN` it has not.
pub fn refusal(why: Refusal) -> Reply {
    let code = match why {
        Refusal::NoLeader
        | Refusal::ShuttingDown
        | Refusal::DiskFull
        | Refusal::NotLogged
        | Refusal::DataDiffer
        | Refusal::Busy
        | Refusal::SessionUnknown
        | Refusal::TooManySessions => "TRYAGAIN",
        Refusal::OutcomeUnknown | Refusal::SessionOver => "UNKNOWN",
        Refusal::TooLarge | Refusal::NotUpgraded | Refusal::Sharded => "STORELIMIT",
        Refusal::OtherShard | Refusal::Moving => "ERR",
        Refusal::NotServing => "CLUSTERDOWN",
        Refusal::OutOfMemory => return OUT_OF_MEMORY,
        Refusal::ReplyTooLarge => return REPLY_TOO_LARGE,
    };
    Reply::error(memcached::line_of(why).replacen("SERVER_ERROR", code, 1))
}

/// Appends a reply in the RESP version given by `form`.
pub fn put_reply(reply: &Reply, form: ReplyEncoding, out: &mut Replies) {
    let is_resp3 = form == ReplyEncoding::Resp3;
    match (reply, is_resp3) {
        (Reply::Bulk(bytes), _) | (Reply::Text(bytes), false) => {
            put_length(b'$', bytes.len(), &mut out.text);
            out.put_bulk(bytes);
            return out.text.extend_from_slice(b"\r\n");
        }
        _ => put_part(reply.head(), is_resp3, &mut out.text),
    }
    match reply {
        Reply::Array(parts) | Reply::Set(parts) => {
            parts.iter().for_each(|part| put_reply(part, form, out));
        }
        Reply::Map(pairs) => {
            for (name, value) in pairs {
                put_reply(name, form, out);
                put_reply(value, form, out);
            }
        }
        Reply::Packed(packed) => put_elements(packed, is_resp3, out),
        _ => {}
    }
}

/// Appends the elements of a packed reply, whose header the caller has already written. Large
/// strings are shared with the packed buffer instead of being copied.
#[inline(never)]
fn put_elements(packed: &PackedReply, is_resp3: bool, out: &mut Replies) {
    for part in packed.parts() {
        match part {
            ReplyPart::Bulk(bytes) if bytes.len() < MIN_SHARED_VALUE_BYTES => {
                put_bulk(bytes, &mut out.text);
            }
            ReplyPart::Bulk(bytes) => {
                put_length(b'$', bytes.len(), &mut out.text);
                out.append(packed.buffer().slice_ref(bytes));
                out.text.extend_from_slice(b"\r\n");
            }
            _ => put_part(part, is_resp3, &mut out.text),
        }
    }
}

/// Appends a scalar reply, or only the header of an array, set or map.
#[inline]
fn put_part(part: ReplyPart<'_>, is_resp3: bool, text: &mut BytesMut) {
    match (part, is_resp3) {
        (ReplyPart::Status(b"OK"), _) => text.extend_from_slice(OK),
        (ReplyPart::Status(line), _) => put_line(b'+', line, text),
        (ReplyPart::Error(line), _) => put_line(b'-', line, text),
        (ReplyPart::Integer(number), _) => put_number(b':', number, text),
        (ReplyPart::Bulk(bytes), _)
        | (ReplyPart::Double(bytes) | ReplyPart::Text(bytes), false) => {
            put_bulk(bytes, text);
        }
        (ReplyPart::Nil | ReplyPart::NilArray, true) => text.extend_from_slice(b"_\r\n"),
        (ReplyPart::Nil, false) => text.extend_from_slice(b"$-1\r\n"),
        (ReplyPart::NilArray, false) => text.extend_from_slice(b"*-1\r\n"),
        (ReplyPart::Boolean(it), true) => put_line(b'#', if it { b"t" } else { b"f" }, text),
        (ReplyPart::Boolean(is_true), false) => put_number(b':', u8::from(is_true), text),
        (ReplyPart::Double(digits), true) => put_line(b',', digits, text),
        (ReplyPart::Text(lines), true) => {
            put_length(b'=', "txt:".len() + lines.len(), text);
            [b"txt:", lines, b"\r\n"].iter().for_each(|part| text.extend_from_slice(part));
        }
        (ReplyPart::Set(len), true) => put_length(b'~', len, text),
        (ReplyPart::Map(pairs), true) => put_length(b'%', pairs, text),
        (ReplyPart::Array(_) | ReplyPart::Set(_) | ReplyPart::Map(_), _) => {
            put_length(b'*', part.elements(), text);
        }
    }
}

/// Like [`put_number`], but faster for lengths below 1,000, because the compiler inlines fixed-size
/// copies.
#[inline(always)]
fn put_length(kind: u8, length: usize, out: &mut BytesMut) {
    let digit = |place: usize| b'0' + (length / place % 10) as u8;
    match length {
        ..10 => out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
        10..100 => out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
        100..1000 => out.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']),
        _ => put_number(kind, length, out),
    }
}

/// Appends a single-line reply. Line breaks within `line` become spaces, because the client would
/// otherwise read the remainder as the next reply.
#[inline]
fn put_line(kind: u8, line: &[u8], out: &mut BytesMut) {
    out.extend_from_slice(&[kind]);
    let start = out.len();
    out.extend_from_slice(line);
    out[start..].iter_mut().filter(|it| matches!(it, b'\r' | b'\n')).for_each(|it| *it = b' ');
    out.extend_from_slice(b"\r\n");
}

/// Appends a line consisting of the type byte `kind` and a number.
#[inline]
pub fn put_number(kind: u8, number: impl itoa::Integer, out: &mut BytesMut) {
    out.extend_from_slice(&[kind]);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends a Pub/Sub message up to, but not including, its payload. The message is for the
/// subscribers of `pattern` if one is given, and otherwise for those of its channel.
pub fn put_message_head(
    message: &Message<'_>,
    pattern: Option<&[u8]>,
    is_resp3: bool,
    out: &mut BytesMut,
) {
    match pattern {
        Some(_) => put_push(4, "pmessage", is_resp3, out),
        None if message.audience == Audience::Shard => put_push(3, "smessage", is_resp3, out),
        None => put_push(3, "message", is_resp3, out),
    }
    pattern.into_iter().chain([message.channel]).for_each(|it| put_bulk(it, out));
    put_number(b'$', message.payload.len(), out);
}

/// Starts a push message with `parts` elements, the first of which is `word`.
pub fn put_push(parts: usize, word: &str, is_resp3: bool, out: &mut BytesMut) {
    put_number(if is_resp3 { b'>' } else { b'*' }, parts, out);
    put_bulk(word.as_bytes(), out);
}

/// Appends a bulk string.
#[inline]
pub fn put_bulk(bytes: &[u8], out: &mut BytesMut) {
    put_length(b'$', bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Appends a command in the form in which a client sends it.
pub fn put_command<'a>(words: impl ExactSizeIterator<Item = &'a [u8]>, out: &mut BytesMut) {
    put_number(b'*', words.len(), out);
    words.for_each(|word| put_bulk(word, out));
}
