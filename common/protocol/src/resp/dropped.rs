//! Words the reply to an `EXEC` that a limit has dropped, so that its client notices.
//!
//! A server answers with a single error, which most libraries raise. But phpredis takes it for the head
//! of an array, and then is silent or hangs. It does not name itself by `CLIENT SETINFO`, so a client
//! without a name gets one of these instead:
//!
//! | its `QUEUED` replies | it gets |
//! | --- | --- |
//! | have not all left | the error in their place, and `EXECABORT`, as from a full Redis |
//! | have left | an array with the error for each command |
//!
//! The first is better, as ioredis raises nothing for errors within an array.

use bytes::{Buf, BufMut, Bytes};
use model::request::Request;
use model::transaction::Shape;

use super::encode::QUEUED;
use super::scan;
use crate::ErrorCause;
use crate::replies::Replies;

/// No error of a limit is longer.
const MAX_ERROR_BYTES: usize = 200;

/// The replies to these requests, with each dropped `EXEC` in one of those forms.
pub fn spread_errors(requests: &[Request], mut replies: Replies) -> Replies {
    let is_silent = |it: &&Request| matches!(it, Request::Replied(reply) if reply.is_empty());
    let is_queued = |it: &&&Request| matches!(it, Request::Replied(reply) if *reply == QUEUED);
    let requests: Vec<_> = requests.iter().filter(|it| !is_silent(it)).collect();
    let mut replacements: Vec<Option<Bytes>> = Vec::new();
    scan::visit_replies(&replies, |offset, line| {
        let at = replacements.len();
        // A script may make up such an error, of any length.
        let line = &line[..line.len().min(MAX_ERROR_BYTES)];
        let is_limit = replies.cause_at(offset) == Some(ErrorCause::Limit);
        let parts = requests.get(at).and_then(|it| Some(it.transaction()?.parts()));
        let Some(exec) = parts.filter(|it| is_limit && it.shape == Shape::Exec) else {
            return replacements.push(None);
        };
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
    let mut worded = replies.successor();
    for (bytes, replacement) in scan::lengths(&replies).into_iter().zip(replacements) {
        match replacement {
            None => scan::pass_on(bytes, &mut replies, &mut worded),
            Some(reply) => {
                replies.advance(bytes);
                worded.text.put_slice(&reply);
            }
        }
    }
    worded
}
