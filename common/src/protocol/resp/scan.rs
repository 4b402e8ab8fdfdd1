//! Finds the replies among encoded bytes, which may come from another node.

use bytes::{Buf, BytesMut};
use model::transaction::commands::integer;

use crate::protocol::replies::Replies;

/// The starts of the errors which say that the store has failed.
const REFUSALS: [&[u8]; 3] = [b"-TRYAGAIN ", b"-UNKNOWN ", b"-OOM "];

/// Whether `reply` begins with a refusal.
pub(super) fn is_refusal(reply: &[u8]) -> bool {
    REFUSALS.iter().any(|start| reply.starts_with(start))
}

/// Counts the refusals among the replies to one batch. A value or a part of an array is none.
pub(super) fn count_refusals(replies: &Replies) -> u64 {
    // Many small replies are searched faster than they are read. Large values are skipped.
    let (text, is_whole) = (&replies.text[..], replies.len() == replies.text.len());
    if is_whole && !memchr::memchr_iter(b'-', text).any(|at| is_refusal(&text[at..])) {
        return 0;
    }
    let mut refusals = 0;
    visit_replies(replies, |_, line| refusals += u64::from(is_refusal(line)));
    refusals
}

/// The position and the first line of the last reply.
pub(super) fn last_reply(replies: &Replies) -> (usize, &[u8]) {
    let mut last = (0, &[][..]);
    visit_replies(replies, |at, line| last = (at, line));
    last
}

/// Removes and returns the bytes from position `at` on. Large values before it are not copied.
pub(super) fn split_off(replies: &mut Replies, mut at: usize) -> BytesMut {
    let mut before = replies.successor();
    while at > 0 {
        let piece = replies.chunk().len().min(at);
        replies.pass_on(piece, &mut before);
        at -= piece;
    }
    std::mem::replace(replies, before).into_text()
}

/// Visits the position and the first line of each reply, without its line end.
fn visit_replies<'a>(replies: &'a Replies, mut visit: impl FnMut(usize, &'a [u8])) {
    let (mut start, mut at, mut parts_left) = (0, 0, 0_usize);
    // A value may have a piece of its own. A line is never split.
    for piece in replies.parts() {
        while let Some(rest) = piece.get(at - start..).filter(|rest| !rest.is_empty()) {
            let Some(end) = memchr::memchr(b'\r', rest) else { return };
            let line = &rest[..end];
            match parts_left {
                0 => visit(at, line),
                _ => parts_left -= 1,
            }
            let number = line.get(1..).and_then(integer).and_then(|it| u32::try_from(it).ok());
            at += end + 2;
            match (rest[0], number.map(|number| number as usize)) {
                (b'$' | b'=', Some(length)) => at += length + 2,
                (b'*' | b'~', Some(count)) => parts_left += count,
                (b'%', Some(pairs)) => parts_left += 2 * pairs,
                _ => {}
            }
        }
        start += piece.len();
    }
}
