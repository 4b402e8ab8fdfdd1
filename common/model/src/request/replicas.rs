//! The requests by which a connection with a `WAIT` or `WAITAOF` counts replicas.
//!
//! ```text
//! connection                  leader
//! WAIT 2 5000            -->  checks the command
//!                        <--  1
//! REPLICAS.COUNT         -->
//!                        <--  1 replica has the log up to index 70
//! REPLICAS.COUNT 70      -->
//!                        <--  2 replicas have the log up to index 70
//! ```
//!
//! The index stays fixed, because on a busy cluster a slower follower may never have the newest
//! entry. The leader keeps no state for these requests, so a failover does not affect them.

use std::time::Duration;

use bytes::BytesMut;

use super::waiter::BlockingCommand;
use crate::transaction::{Reply, ReplyEncoding, Transaction, put_single};

/// The delay between two counts starts at the first value, and doubles up to the second.
const MIN_DELAY: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(50);

/// The progress of a `WAIT` or `WAITAOF`.
#[derive(Debug)]
pub struct ReplicaWait {
    wanted: usize,
    /// The client's reply with the highest count so far, once the command itself has run.
    reply: Option<Reply>,
    /// The log index that the replicas must have.
    index: Option<i64>,
    delay: Duration,
}

impl ReplicaWait {
    /// Returns the wait of `command`, or `None` if the command waits for elements instead.
    pub fn of(command: &BlockingCommand) -> Option<ReplicaWait> {
        let wanted = command.replicas?;
        Some(ReplicaWait { wanted, reply: None, index: None, delay: Duration::ZERO })
    }

    /// Returns the next request for `command`. Its reply is packed.
    pub fn request(&self, command: &BlockingCommand) -> Transaction {
        let own = &command.transaction;
        let packed = |body| {
            Transaction::new(body, ReplyEncoding::Packed, own.max_value_bytes)
                .expect("these commands are far smaller than the transaction limits")
        };
        if self.reply.is_none() {
            let mut first = packed(own.body().clone());
            first.scope = own.scope.clone();
            return first;
        }
        let index = self.index.map(|index| index.to_string());
        let args = ["replicas.count"].into_iter().chain(index.as_deref());
        let mut body = BytesMut::new();
        put_single(own.parts().db, Vec::from_iter(args.map(str::as_bytes)).into_iter(), &mut body);
        packed(body.freeze())
    }

    /// Handles the reply to the last request. Returns the delay before the next request, or `None`
    /// if [`ReplicaWait::reply`] is final.
    pub fn handle_reply(&mut self, reply: Reply) -> Option<Duration> {
        let counted = match (&self.reply, &reply) {
            (None, _) => {
                self.reply = Some(reply);
                0
            }
            (_, Reply::Array(parts))
                if let [Reply::Integer(index), Reply::Integer(count)] = parts[..] =>
            {
                self.index = Some(index);
                count
            }
            // Until all servers are upgraded, the count is refused and the first reply stands.
            _ => return None,
        };

        // `WAITAOF` has the count as its last element. An error has none, and is final.
        let count = match self.reply.as_mut()? {
            Reply::Array(parts) => parts.last_mut()?,
            other => other,
        };
        let Reply::Integer(count) = count else { return None };
        *count = counted.max(*count);
        let delay = self.delay;
        self.delay = (2 * delay).clamp(MIN_DELAY, MAX_DELAY);
        usize::try_from(*count).is_ok_and(|count| count < self.wanted).then_some(delay)
    }

    /// Returns the client's reply if the wait ends now, or `None` if no leader has replied yet.
    pub fn reply(&self) -> Option<Reply> {
        self.reply.clone()
    }
}
