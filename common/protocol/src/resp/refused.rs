//! Reads the refusals among the replies to a batch, and words them as Redis would.
//!
//! A refusal is encoded as `TRYAGAIN` or `UNKNOWN`. Most clients take these for a bug in their
//! program. They know `LOADING` and `MISCONF`.

use bytes::{Buf, BufMut};
use model::request::{Kind, Request};
use model::response::Refusal;
use model::transaction::Shape;

use super::scan;
use crate::replies::Replies;
use crate::{ErrorCause, memcached};

/// What one request has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Answer {
    /// A reply of the connection itself. It can be given again.
    Own,
    /// Such a reply within `MULTI`.
    Queued,
    Read,
    Written,
    Refused(Refusal),
    /// A refusal by the connection itself. The command is gone.
    Dropped(Refusal),
}

impl Answer {
    fn refusal(self) -> Option<Refusal> {
        match self {
            Answer::Refused(why) | Answer::Dropped(why) => Some(why),
            Answer::Own | Answer::Queued | Answer::Read | Answer::Written => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    answer: Answer,
    /// The length of its reply, which may be 0.
    bytes: usize,
    is_exec: bool,
}

/// The replies to a batch, of which at least one is a refusal.
pub struct Refused {
    replies: Replies,
    entries: Vec<Entry>,
    /// The number of requests up to the last one that a server has answered before the first refusal.
    answered: usize,
}

impl Refused {
    /// # Errors
    /// Returns the replies if the cluster has refused none of these requests.
    pub fn of(requests: &[Request], replies: Replies) -> Result<Refused, Replies> {
        let mut lines = Vec::new();
        scan::visit_replies(&replies, |offset, line| {
            lines.push((refusal_at(&replies, offset), line == b"+QUEUED"));
        });
        let mut lines = lines.into_iter().zip(scan::lengths(&replies));
        let entry = |request: &Request| {
            let is_silent = matches!(request, Request::Replied(reply) if reply.is_empty());
            let line = if is_silent { None } else { lines.next() };
            let ((refusal, is_queued), bytes) = line.unwrap_or_default();
            let answer = match (request.kind(), refusal) {
                (Kind::Local, Some(why)) => Answer::Dropped(why),
                (Kind::Local, None) if is_queued => Answer::Queued,
                (Kind::Local, None) => Answer::Own,
                (_, Some(why)) => Answer::Refused(why),
                (Kind::Write, None) => Answer::Written,
                (Kind::Read | Kind::Cluster, None) => Answer::Read,
            };
            let is_exec = request.transaction().is_some_and(|it| it.parts().shape == Shape::Exec);
            Entry { answer, bytes, is_exec }
        };
        let entries: Vec<_> = requests.iter().map(entry).collect();
        let Some(first) = entries.iter().position(|it| it.answer.refusal().is_some()) else {
            return Err(replies);
        };
        let is_answered = |it: &Entry| matches!(it.answer, Answer::Read | Answer::Written);
        let answered = entries[..first].iter().rposition(is_answered).map_or(0, |last| last + 1);
        Ok(Refused { replies, entries, answered })
    }

    /// The reasons of all refusals.
    pub fn reasons(&self) -> impl Iterator<Item = Refusal> {
        self.entries.iter().filter_map(|it| it.answer.refusal())
    }

    /// Whether a write may have taken effect.
    pub fn may_have_effect(&self) -> bool {
        self.entries.iter().any(|it| it.answer == Answer::Written)
            || !self.reasons().all(Refusal::can_be_repeated)
    }

    /// The position from which on no request was executed, if all those can be sent again.
    pub fn repeatable_from(&self) -> Option<usize> {
        let is_repeatable = |it: &Entry| match it.answer {
            Answer::Own | Answer::Queued => true,
            Answer::Refused(why) => why.can_be_repeated(),
            Answer::Read | Answer::Written | Answer::Dropped(_) => false,
        };
        self.entries[self.answered..].iter().all(is_repeatable).then_some(self.answered)
    }

    /// The replies that servers have given before the first refusal, with those in between.
    pub fn into_answered(mut self) -> Replies {
        let bytes = self.entries[..self.answered].iter().map(|it| it.bytes).sum();
        let mut answered = self.replies.successor();
        scan::pass_on(bytes, &mut self.replies, &mut answered);
        answered
    }

    /// Whether an `EXEC` was refused whose commands were all acknowledged by earlier batches. phpredis
    /// takes a single error there for the head of an array.
    pub fn has_lone_exec(&self) -> bool {
        self.entries.first().is_some_and(|it| it.is_exec && it.answer.refusal().is_some())
    }

    /// All replies, with `code` for the refusals. As at Redis, the commands of a refused transaction
    /// get that error, and its `EXEC` gets `EXECABORT`.
    pub fn into_worded(self, code: &str) -> Replies {
        let Refused { mut replies, entries, .. } = self;
        let mut errors = vec![None; entries.len()];
        for (at, entry) in entries.iter().enumerate() {
            let Some(why) = entry.answer.refusal() else { continue };
            let before = entries[..at].iter().rev();
            let queued =
                before.take_while(|it| entry.is_exec && it.answer == Answer::Queued).count();
            errors[at - queued..=at].fill(Some((code, why)));
            if queued > 0 {
                errors[at] = Some(("EXECABORT Transaction discarded because of:", why));
            }
        }
        let mut worded = replies.successor();
        for (entry, error) in entries.iter().zip(errors) {
            let Some((code, why)) = error else {
                scan::pass_on(entry.bytes, &mut replies, &mut worded);
                continue;
            };
            replies.advance(entry.bytes);
            let line = memcached::line_of(why).replacen("SERVER_ERROR", code, 1);
            worded.text.put_slice(format!("-{line}\r\n").as_bytes());
        }
        worded
    }
}

fn refusal_at(replies: &Replies, offset: usize) -> Option<Refusal> {
    match replies.cause_at(offset)? {
        ErrorCause::Refused(why) => Some(why),
        ErrorCause::Limit => None,
    }
}

/// Whether one of the replies says that the cluster could not answer.
pub fn has_failure(replies: &Replies) -> bool {
    replies.causes().any(|(_, cause)| cause != ErrorCause::Limit)
}

/// Whether each write among these requests was refused, and can be repeated.
pub fn are_writes_refused(requests: &[Request], replies: &Replies) -> bool {
    let mut requests = requests.iter();
    let mut are_refused = true;
    scan::visit_replies(replies, |offset, _| {
        are_refused &= requests.next().is_some_and(|it| !it.is_write())
            || refusal_at(replies, offset).is_some_and(Refusal::can_be_repeated);
    });
    are_refused
}

/// The same replies with the code `ERR` in place of the store's `TRYAGAIN`.
pub fn without_try_again(mut replies: Replies) -> Replies {
    let length = replies.len();
    let mut changed = replies.successor();
    for (offset, cause) in Vec::from_iter(replies.causes()) {
        if matches!(cause, ErrorCause::Refused(why) if why.can_be_repeated()) {
            scan::pass_on(
                offset.saturating_sub(length - replies.len()),
                &mut replies,
                &mut changed,
            );
            replies.advance("-TRYAGAIN".len().min(replies.len()));
            changed.text.put_slice(b"-ERR");
        }
    }
    scan::pass_on(replies.len(), &mut replies, &mut changed);
    changed
}
