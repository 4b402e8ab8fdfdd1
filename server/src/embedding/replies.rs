//! Commands on their way through the cluster, and the callers that wait for the replies.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use base::os::sync::locked;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::sync::oneshot;

/// The callers that wait at this replica.
///
/// Each command has 16 bytes before it: a random number of the replica's start, and the command's
/// number. By them, the replica that has proposed a command recognises it.
pub(super) struct Replies<R> {
    origin: u64,
    waiting: Mutex<Waiting<R>>,
}

struct Waiting<R> {
    last_number: u64,
    callers: BTreeMap<u64, oneshot::Sender<R>>,
}

/// The reply that a caller waits for. Dropping it ends the wait.
pub(super) struct PendingReply<R> {
    replies: Arc<Replies<R>>,
    number: u64,
    pub(super) reply: oneshot::Receiver<R>,
}

impl<R> Replies<R> {
    pub(super) fn new() -> Self {
        let waiting = Waiting { last_number: 0, callers: BTreeMap::new() };
        Replies { origin: rand::random(), waiting: Mutex::new(waiting) }
    }

    /// Numbers a command. Returns it, with the receiver of its reply.
    pub(super) fn expect(self: &Arc<Self>, command: &[u8]) -> (Bytes, PendingReply<R>) {
        let (caller, reply) = oneshot::channel();
        let mut waiting = locked(&self.waiting);
        waiting.last_number += 1;
        let number = waiting.last_number;
        waiting.callers.insert(number, caller);
        drop(waiting);
        let mut numbered = BytesMut::with_capacity(16 + command.len());
        numbered.put_u64_le(self.origin);
        numbered.put_u64_le(number);
        numbered.put_slice(command);
        (numbered.freeze(), PendingReply { replies: Arc::clone(self), number, reply })
    }

    /// Takes the number off the front of `command`. Returns the caller, if it waits here.
    pub(super) fn take(&self, command: &mut &[u8]) -> Option<oneshot::Sender<R>> {
        let origin = command.try_get_u64_le().ok()?;
        let number = command.try_get_u64_le().ok()?;
        if origin == self.origin { locked(&self.waiting).callers.remove(&number) } else { None }
    }
}

impl<R> Drop for PendingReply<R> {
    fn drop(&mut self) {
        locked(&self.replies.waiting).callers.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_finds_its_caller_at_the_replica_that_proposed() {
        let [here, there] = [(); 2].map(|()| Arc::new(Replies::<u8>::new()));
        let (command, mut pending) = here.expect(b"one");
        let (abandoned, _) = here.expect(b"two");
        let mut bytes = &command[..];
        assert!(there.take(&mut bytes).is_none());
        assert_eq!(bytes, b"one");
        here.take(&mut &command[..]).unwrap().send(7).unwrap();
        assert_eq!(pending.reply.try_recv(), Ok(7));
        assert!(here.take(&mut &abandoned[..]).is_none(), "nobody waits any more");
        drop(pending);
        assert!(locked(&here.waiting).callers.is_empty());
    }
}
