//! Finds and inspects individual replies in encoded RESP, which may have been produced by another
//! node.

use base::telemetry::commands::ErrorStats;
use bytes::{Buf, Bytes, BytesMut};
use model::commands::{Spec, integer};
use model::request::Request;
use model::response::Refusal;
use model::transaction::{Footprint, ReplyShape, ScriptCalls, Tracked, Transaction};

use crate::ErrorCause;
use crate::replies::Replies;

/// Records the errors among the replies to `requests` in `stats`. If `requests` is empty, errors
/// are counted only by code and not by command.
pub fn record_errors(replies: &Replies, requests: &[Request], stats: &ErrorStats) {
    if may_have_errors(replies) {
        let max_replies = if requests.is_empty() { usize::MAX } else { requests.len() };
        let mut requests = requests.iter();
        visit_first(replies, max_replies, |_, line| {
            let request = requests.next();
            if is_error(line) {
                stats.add(&line[1..]);
                if let Some(spec) = request.and_then(command_of) {
                    let is_rejected = REJECTIONS.iter().any(|code| line.starts_with(code));
                    stats.add_failure(spec, is_rejected);
                }
            }
        });
    }
}

/// Returns `false` only if `replies` certainly has no errors. It searches for lines that look like
/// errors, which is faster than parsing many small replies or elements. If the replies start with a
/// bulk string and include large values, it returns `true` without searching, because the parser
/// can skip those values.
#[inline]
pub fn may_have_errors(replies: &Replies) -> bool {
    let is_mostly_strings = replies.len() > replies.text.len() && replies.chunk().starts_with(b"$");
    let has_error_line = |part: &[u8]| {
        let starts_line = |at: usize| (at == 0 || part[at - 1] == b'\n') && is_error(&part[at..]);
        memchr::memchr_iter(b'-', part).any(starts_line)
    };
    !replies.has_no_errors() && (is_mostly_strings || replies.parts().any(has_error_line))
}

/// Replaces each error among a server's `replies` to `requests` for which `replace` returns another
/// text. Skips the replies that the connection itself has produced.
pub fn replace_errors(
    requests: &[Request],
    replies: &mut Replies,
    replace: impl Fn(&[u8]) -> Option<String>,
) {
    let mut requests = with_replies(requests);
    let mut changes = Vec::new();
    visit_replies(replies, |at, line| {
        let is_own = matches!(requests.next(), Some(Request::Replied(_)));
        if let Some(old) = line.strip_prefix(b"-").filter(|_| !is_own)
            && let Some(new) = replace(old).filter(|new| new.as_bytes() != old)
        {
            changes.push((at + 1, old.len(), new));
        }
    });
    if changes.is_empty() {
        return;
    }
    let length = replies.len();
    let mut out = replies.empty_for_rewrite();
    for (at, old_length, new) in changes {
        move_bytes(at - (length - replies.len()), replies, &mut out);
        replies.advance(old_length);
        out.text.extend_from_slice(new.as_bytes());
    }
    move_bytes(replies.len(), replies, &mut out);
    *replies = out;
}

/// Iterates over the requests that have a reply.
fn with_replies(requests: &[Request]) -> impl Iterator<Item = &Request> {
    requests.iter().filter(|it| !matches!(it, Request::Replied(it) if it.is_empty()))
}

/// The errors that Redis returns before it runs a command.
const REJECTIONS: [&[u8]; 4] = [b"-LOADING ", b"-MISCONF ", b"-NOPERM ", b"-OOM "];

/// Returns the command that the client sent, or `None` if the connection answered it itself.
fn command_of(request: &Request) -> Option<&'static Spec> {
    let parts = request.transaction()?.parts();
    if parts.shape != ReplyShape::Single {
        return Spec::named(b"exec");
    }
    Spec::of(parts.commands().next()?).filter(|spec| !spec.is_internal())
}

/// Returns whether `line` looks like an error. No error code starts with a digit, so values that
/// are negative numbers are ruled out cheaply.
fn is_error(line: &[u8]) -> bool {
    line.starts_with(b"-") && !line.get(1).is_some_and(u8::is_ascii_digit)
}

/// Returns the offset of the last reply if it is an array.
pub fn last_array(replies: &Replies) -> Option<usize> {
    let mut last = None;
    visit_replies(replies, |at, line| {
        last = (line.starts_with(b"*") && line != b"*-1").then_some(at);
    });
    last
}

/// Returns whether the last reply is a `MOVED` or `CROSSSLOT` error.
pub fn last_is_misrouted(replies: &Replies) -> bool {
    let mut is_misrouted = false;
    visit_replies(replies, |_, line| {
        is_misrouted = line.starts_with(b"-MOVED ") || line.starts_with(b"-CROSSSLOT ");
    });
    is_misrouted
}

/// Splits an encoded array into its header line and its elements.
pub fn split_array(array: &[u8]) -> (&[u8], Vec<&[u8]>) {
    let (head, body) = array.split_at(memchr::memchr(b'\n', array).map_or(0, |at| at + 1));
    let mut starts = Vec::new();
    visit_replies(&BytesMut::from(body).into(), |at, _| starts.push(at));
    starts.push(body.len());
    (head, starts.windows(2).map(|ends| &body[ends[0]..ends[1]]).collect())
}

/// Removes and returns the bytes from offset `at` onward. Large values before that offset are not
/// copied.
pub fn split_off(replies: &mut Replies, at: usize) -> BytesMut {
    let mut before = replies.empty_for_rewrite();
    move_bytes(at, replies, &mut before);
    std::mem::replace(replies, before).into_text()
}

/// If `reply` is an array, moves its header line to `to`, leaving only the elements, and returns
/// `true`.
pub fn move_array_header(reply: &mut Replies, to: &mut Replies) -> bool {
    let mut head = None;
    visit_first(reply, 1, |_, line| {
        head = (line.starts_with(b"*") && line != b"*-1").then_some(line.len() + 2);
    });
    head.map(|bytes| move_bytes(bytes, reply, to)).is_some()
}

/// Returns the length of each reply in bytes.
pub fn lengths(replies: &Replies) -> Vec<usize> {
    let mut starts = Vec::new();
    visit_replies(replies, |at, _| starts.push(at));
    starts.push(replies.len());
    starts.windows(2).map(|ends| ends[1] - ends[0]).collect()
}

/// Moves `bytes` bytes from `from` to `to` without copying large values.
pub fn move_bytes(mut bytes: usize, from: &mut Replies, to: &mut Replies) {
    while bytes > 0 {
        let piece = from.chunk().len().min(bytes);
        from.move_to(piece, to);
        bytes -= piece;
    }
}

/// Calls `visit` with the offset and the first line, without its line ending, of each reply.
pub fn visit_replies(replies: &Replies, visit: impl FnMut(usize, &[u8])) {
    visit_first(replies, usize::MAX, visit);
}

/// Like `visit_replies`, but stops after `max_replies` replies. Chunk boundaries may fall anywhere.
fn visit_first(replies: &Replies, mut max_replies: usize, mut visit: impl FnMut(usize, &[u8])) {
    // The offsets of the current chunk and of the current line.
    let mut start = 0;
    let mut at = 0;
    // The number of nested elements that remain before the next top-level reply.
    let mut parts_left = 0_usize;
    // The part of the line at `at` that was in earlier chunks.
    let mut partial_line = Vec::new();
    for piece in replies.parts() {
        while let Some(rest) = piece.get(at + partial_line.len() - start..) {
            let Some(end) = memchr::memchr(b'\r', rest) else {
                partial_line.extend_from_slice(rest);
                break;
            };
            let mut line = &rest[..end];
            if !partial_line.is_empty() {
                partial_line.extend_from_slice(line);
                line = &partial_line;
            }
            match parts_left {
                0 if max_replies <= 1 => return visit(at, line),
                0 => {
                    visit(at, line);
                    max_replies -= 1;
                }
                _ => parts_left -= 1,
            }

            // Skip the body of a string, or count the elements that an aggregate announces.
            let number = line.get(1..).and_then(integer).and_then(|it| u32::try_from(it).ok());
            at += line.len() + 2;
            match (line.first(), number.map(|number| number as usize)) {
                (Some(b'$' | b'='), Some(length)) => at += length + 2,
                (Some(b'*' | b'~'), Some(count)) => parts_left += count,
                (Some(b'%'), Some(pairs)) => parts_left += 2 * pairs,
                _ => {}
            }
            partial_line.clear();
        }
        start += piece.len();
    }
}

/// The classification of an encoded reply to a blocking command.
pub enum Popped {
    /// The reply is nil, because the command's keys were empty.
    Nothing,
    /// The command was not executed.
    Refused(Refusal),
    /// The command may have been executed.
    Unknown(Replies),
    /// The reply is an element, or an error other than a refusal.
    Replied(Replies),
}

impl Popped {
    /// Classifies the reply.
    pub fn of(reply: Replies) -> Popped {
        match reply.cause_at(0) {
            Some(ErrorCause::Refused(why)) if why.is_retryable() => Popped::Refused(why),
            Some(ErrorCause::Refused(_)) => Popped::Unknown(reply),
            None if matches!(reply.chunk(), b"*-1\r\n" | b"$-1\r\n" | b"_\r\n") => Popped::Nothing,
            Some(ErrorCause::Limit) | None => Popped::Replied(reply),
        }
    }
}

/// Removes the footprints from the replies to `requests` and returns them. A footprint describes
/// the keys that a transaction used, for client-side caching. Returns `None` if any footprint is
/// malformed.
pub fn take_footprints(requests: &[Request], replies: &mut Replies) -> Option<Vec<Footprint>> {
    let is_wrapped = |it: &Transaction, reply: &Replies| {
        it.tracked() != Tracked::Nothing && reply.chunk().starts_with(b"*")
    };
    let attachments = take_attachments(requests, replies, is_wrapped)?;
    let decoded = attachments.iter().map(|(_, it)| Footprint::decode_all(it));
    decoded.collect::<Option<Vec<_>>>().map(|all| all.concat())
}

/// Removes the encoded [`ScriptCalls`] from the replies to `requests`. Returns them with their
/// transactions, or `None` if any is malformed. Within a reply, they precede the footprint.
pub fn take_script_calls<'a>(
    requests: &'a [Request],
    replies: &mut Replies,
) -> Option<Vec<(&'a Transaction, Bytes)>> {
    /// Enough bytes for the mark and the two header lines before it.
    const REPLY_PREFIX_BYTES: usize = 16 + ScriptCalls::MARKER.len();
    take_attachments(requests, replies, |transaction, reply| {
        let head = Vec::from_iter(reply.parts().flatten().copied().take(REPLY_PREFIX_BYTES));
        let first =
            head.strip_prefix(b"*2\r\n$").and_then(|it| it.splitn(2, |byte| *byte == b'\n').nth(1));
        transaction.is_monitored && first.is_some_and(|it| it.starts_with(ScriptCalls::MARKER))
    })
}

/// Unwraps replies to which the server has attached extra data. Such a reply is an array of two
/// elements: the extra data and the real reply. This leaves only the real replies in `replies`, and
/// returns the extra data with its transaction.
fn take_attachments<'a>(
    requests: &'a [Request],
    replies: &mut Replies,
    is_wrapped: impl Fn(&Transaction, &Replies) -> bool,
) -> Option<Vec<(&'a Transaction, Bytes)>> {
    let mut attachments = Vec::new();
    let mut unwrapped = replies.empty_for_rewrite();
    for (request, length) in with_replies(requests).zip(lengths(replies)) {
        let later_bytes = replies.len().checked_sub(length)?;
        if let Some(transaction) = request.transaction().filter(|it| is_wrapped(it, replies)) {
            take_count(replies).filter(|parts| *parts == 2)?;
            let bytes = take_count(replies).filter(|bytes| bytes + 2 <= replies.len())?;
            attachments.push((transaction, replies.copy_to_bytes(bytes)));
            replies.advance(2);
        }
        move_bytes(replies.len().checked_sub(later_bytes)?, replies, &mut unwrapped);
    }
    move_bytes(replies.len(), replies, &mut unwrapped);
    *replies = unwrapped;
    Some(attachments)
}

/// Consumes the header line of an array or a bulk string, and returns its count or length.
fn take_count(replies: &mut Replies) -> Option<usize> {
    let line = std::iter::from_fn(|| replies.try_get_u8().ok()).take_while(|byte| *byte != b'\n');
    let mut digits = line.filter(u8::is_ascii_digit).map(|digit| u32::from(digit - b'0'));
    digits
        .try_fold(0_u32, |count, digit| count.checked_mul(10)?.checked_add(digit))
        .map(|it| it as usize)
}
