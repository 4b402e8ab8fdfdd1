//! How a service answers the requests of a batch.

use std::ops::Range;

use bytes::Bytes;
use cluster::forward::Failure;
use model::limits::MAX_REPLY_BYTES;
use model::request::{Kind, Request};
use model::response::Response;
use protocol::{Mark, Protocol, Replies};

use super::{Batch, Rest};

/// Takes the responses to one request, and has the batch's protocol encode them.
pub struct Responder<'a> {
    /// The request.
    pub request: &'a Request,
    protocol: Protocol,
    out: &'a mut Replies,
    /// What is left of the batch, if it begins with the second half of this request.
    second_half: Option<&'a mut Rest>,
}

impl Responder<'_> {
    /// Adds a response. The first half of a request has no end, and its refusal is the answer to
    /// both halves.
    #[inline(always)]
    pub fn send(&mut self, response: Response<'_>) {
        if let Response::End = response
            && self.second_half.is_some()
        {
            return;
        }
        if let Response::Refused(_) = response
            && let Some(rest) = self.second_half.take()
        {
            rest.drop_second_half();
        }
        self.protocol.encode(self.request, response, self.out);
    }

    /// Whether the replies of the batch may grow by `bytes`, if they may have `limit` bytes.
    #[inline]
    pub fn has_room(&self, bytes: usize, limit: usize) -> bool {
        self.out.len() + bytes <= limit && self.out.own_bytes() <= MAX_REPLY_BYTES
    }

    /// The end of the responses so far, for [`Responder::take_back`].
    #[inline]
    pub fn mark(&self) -> Mark {
        self.out.mark()
    }

    /// Takes back the responses since `mark`.
    pub fn take_back(&mut self, mark: Mark) {
        self.out.reset(mark);
    }
}

impl Batch {
    /// The responder for the request at `position`. Requests are answered in their order.
    #[inline]
    pub fn responder(&mut self, position: usize) -> Responder<'_> {
        let is_halved = self.rest.is_halved && position + 1 == self.requests.len();
        Responder {
            request: &self.requests[position],
            protocol: self.protocol,
            out: &mut self.out,
            second_half: is_halved.then_some(&mut self.rest),
        }
    }

    /// Answers the requests at `positions`, which no server has answered. Those that need no server
    /// get their usual answer: for example, an error after `quit` would be one too many.
    pub fn fail(&mut self, positions: Range<usize>, failure: Failure) {
        for position in positions {
            let mut responder = self.responder(position);
            responder.send(match responder.request.kind() {
                Kind::Local => Response::Done,
                Kind::Write => Response::Refused(failure.writes),
                Kind::Read | Kind::Cluster => Response::Refused(failure.others),
            });
        }
    }

    /// Appends replies that another node has encoded. If that node has left requests for later,
    /// [leave](Batch::leave) them afterwards.
    pub fn relay(&mut self, mut replies: Bytes) {
        if self.rest.is_halved {
            match self.protocol.without_end(&replies) {
                Some(half) => replies = half,
                None => self.rest.drop_second_half(),
            }
        }
        self.out.append(replies);
    }
}
