//! Deduplicates *lone reads*, which a load balancer sends as datagrams when it has nothing else in
//! flight.
//!
//! A short reply is also sent as a datagram. Either datagram may be lost, so the load balancer
//! retransmits the read once on a reliable lane. The read is still executed only once:
//!
//! | State of the read when the retransmission arrives | Action |
//! | --- | --- |
//! | not received | execute it, and reply on a lane |
//! | being executed | reply on a lane when it finishes |
//! | answered by datagram | resend that reply on a lane |
//! | answered on a lane | nothing |

use bytes::Bytes;

/// The last lone read of a link.
#[derive(Default)]
pub(crate) struct LoneRead {
    number: u64,
    /// Whether the load balancer will still retransmit the read if the reply is lost.
    may_lose_reply: bool,
    /// The reply frame, if it was sent as a datagram and so may have been lost.
    reply: Option<Bytes>,
}

/// What to do with a lone read that has arrived.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum LoneReadAction {
    /// The read is new, so execute it.
    Execute,
    /// Send this earlier reply again, on a reliable lane.
    Resend(Bytes),
    /// The read is outdated, or its reply is sent on a reliable lane anyway.
    Ignore,
}

impl LoneRead {
    /// Handles read `number` or its retransmission, which may arrive in either order.
    pub(crate) fn receive(&mut self, number: u64, is_repetition: bool) -> LoneReadAction {
        if number > self.number {
            *self = LoneRead { number, may_lose_reply: !is_repetition, reply: None };
            return LoneReadAction::Execute;
        }
        if number < self.number {
            return LoneReadAction::Ignore;
        }
        self.may_lose_reply = false;
        self.reply.take().map_or(LoneReadAction::Ignore, LoneReadAction::Resend)
    }

    /// Returns whether the reply to batch `number` may be sent as a datagram.
    pub(crate) fn may_reply_by_datagram(&self, number: u64) -> bool {
        self.may_lose_reply && self.number == number
    }

    /// Stores a reply that was sent as a datagram, so that it can be resent.
    pub(crate) fn keep(&mut self, reply: Bytes) {
        self.reply = Some(reply);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_reply_is_sent_again_and_not_computed_again() {
        let mut read = LoneRead::default();
        assert_eq!(read.receive(5, false), LoneReadAction::Execute);
        assert!(read.may_reply_by_datagram(5) && !read.may_reply_by_datagram(6));
        read.keep("END".into());
        assert_eq!(read.receive(4, true), LoneReadAction::Ignore);
        assert_eq!(read.receive(5, true), LoneReadAction::Resend("END".into()));
    }

    #[test]
    fn after_the_repetition_the_reply_goes_by_a_lane() {
        for repetition_is_first in [false, true] {
            let mut read = LoneRead::default();
            assert_eq!(read.receive(5, repetition_is_first), LoneReadAction::Execute);
            assert_eq!(read.may_reply_by_datagram(5), !repetition_is_first);
            assert_eq!(read.receive(5, !repetition_is_first), LoneReadAction::Ignore);
            assert!(!read.may_reply_by_datagram(5));
        }
    }
}
