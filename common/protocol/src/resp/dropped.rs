//! Rewrites the reply to an `EXEC` that was dropped because of a limit, so that every client
//! notices the failure.
//!
//! A server replies with a single error, which most libraries raise. phpredis, however, mistakes it
//! for an array header, and then either ignores it or hangs. phpredis does not identify itself with
//! `CLIENT SETINFO`, so any client that has not identified itself gets one of these forms instead:
//!
//! - If some `QUEUED` replies have not been sent yet, each of them is replaced by the error, and
//!   `EXEC` gets `EXECABORT`. This is how Redis replies when it is out of memory.
//! - If all `QUEUED` replies have been sent, `EXEC` gets an array with one copy of the error for
//!   each command.
//!
//! The first form is preferred, because ioredis does not raise errors that are inside an array.

use bytes::{Buf, BufMut, Bytes};
use model::request::Request;
use model::transaction::ReplyShape;

use super::encode::QUEUED;
use super::scan;
use crate::ErrorCause;
use crate::replies::Replies;

/// An upper bound on the length of the store's limit errors.
const MAX_ERROR_BYTES: usize = 200;

/// Rewrites the replies to `requests` so that each dropped `EXEC` is reported in a form that all
/// clients notice.
pub fn rewrite_dropped_execs(requests: &[Request], mut replies: Replies) -> Replies {
    let is_silent = |it: &&Request| matches!(it, Request::Replied(reply) if reply.is_empty());
    let is_queued = |it: &&&Request| matches!(it, Request::Replied(reply) if *reply == QUEUED);
    let requests: Vec<_> = requests.iter().filter(|it| !is_silent(it)).collect();

    // For each reply, compute the bytes that replace it, or `None` to keep it.
    let mut replacements: Vec<Option<Bytes>> = Vec::new();
    scan::visit_replies(&replies, |offset, line| {
        let at = replacements.len();
        // A script can forge a limit error of any length.
        let line = &line[..line.len().min(MAX_ERROR_BYTES)];
        let is_limit = replies.cause_at(offset) == Some(ErrorCause::Limit);
        let parts = requests.get(at).and_then(|it| Some(it.transaction()?.parts()));
        let Some(exec) = parts.filter(|it| is_limit && it.shape == ReplyShape::Exec) else {
            return replacements.push(None);
        };

        // This is a dropped `EXEC`. The form depends on whether this batch has `QUEUED` replies.
        let error = Bytes::from([line, b"\r\n"].concat());
        let queued = requests[..at].iter().rev().take_while(is_queued).count();
        let reply = match (queued, exec.commands().count()) {
            (0, commands @ 1..) => {
                [format!("*{commands}\r\n").into(), error.repeat(commands)].concat()
            }
            _ => [b"-EXECABORT Transaction discarded because of: ", &error[1..]].concat(),
        };
        replacements[at - queued..].fill(Some(error));
        replacements.push(Some(reply.into()));
    });
    if replacements.iter().all(Option::is_none) {
        return replies;
    }
    let mut rewritten = replies.empty_for_rewrite();
    for (bytes, replacement) in scan::lengths(&replies).into_iter().zip(replacements) {
        match replacement {
            None => scan::move_bytes(bytes, &mut replies, &mut rewritten),
            Some(reply) => {
                replies.advance(bytes);
                rewritten.text.put_slice(&reply);
            }
        }
    }
    rewritten
}
