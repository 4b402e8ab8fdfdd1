//! Reads that a load balancer sends as datagrams, because it has nothing else under way.
//!
//! A short reply returns in the same way. Either may be lost, so the load balancer repeats the read
//! once by a lane. The read is still executed only once:
//!
//! | the repetition finds that the read | so |
//! | --- | --- |
//! | has not arrived | it is executed, and answered by a lane |
//! | is being executed | it will be answered by a lane |
//! | was answered by a datagram | that frame is sent again by a lane |
//! | was answered by a lane | nothing is done |

use bytes::Bytes;

/// The last lone read of a link.
#[derive(Default)]
pub(crate) struct LoneRead {
    number: u64,
    /// Whether the load balancer will still repeat it if the reply is lost.
    may_lose_reply: bool,
    /// The frame with its reply, if that may have been lost.
    reply: Option<Bytes>,
}

/// What to do with a lone read that has arrived.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Treatment {
    Execute,
    Answer(Bytes),
    Ignore,
}

impl LoneRead {
    /// Takes the read `number`, or its repetition. These may arrive in any order.
    pub(crate) fn arrives(&mut self, number: u64, is_repetition: bool) -> Treatment {
        if number > self.number {
            *self = LoneRead { number, may_lose_reply: !is_repetition, reply: None };
            return Treatment::Execute;
        }
        if number < self.number {
            return Treatment::Ignore;
        }
        self.may_lose_reply = false;
        self.reply.take().map_or(Treatment::Ignore, Treatment::Answer)
    }

    /// Whether the reply to batch `number` may go as a datagram.
    pub(crate) fn may_lose(&self, number: u64) -> bool {
        self.may_lose_reply && self.number == number
    }

    /// Keeps the frame that has left as a datagram.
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
        assert_eq!(read.arrives(5, false), Treatment::Execute);
        assert!(read.may_lose(5) && !read.may_lose(6));
        read.keep("END".into());
        assert_eq!(read.arrives(4, true), Treatment::Ignore);
        assert_eq!(read.arrives(5, true), Treatment::Answer("END".into()));
    }

    #[test]
    fn after_the_repetition_the_reply_goes_by_a_lane() {
        for repetition_is_first in [false, true] {
            let mut read = LoneRead::default();
            assert_eq!(read.arrives(5, repetition_is_first), Treatment::Execute);
            assert_eq!(read.may_lose(5), !repetition_is_first);
            assert_eq!(read.arrives(5, !repetition_is_first), Treatment::Ignore);
            assert!(!read.may_lose(5));
        }
    }
}
