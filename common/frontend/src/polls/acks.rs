//! Reports to the cluster whether the replies to a port's blocking pops reached their clients. Each
//! report, either an ack or a requeue, is a *settlement*. The message format is in
//! `model::request::settlements`.
//!
//! Each pop attempt has an [`Unacked`] that travels with its reply as far as the socket. If it is
//! dropped on the way for any reason, the elements are returned to their queue.

use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use base::os::files::{Disk, FileSystem as _};
use base::os::sync::locked;
use model::request::settlements::Settlements;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::poller::{Call, Outcome, Poller};
use crate::batch::{FinishedBatch, Service};

/// How long settlements are collected so that many share one log entry. If the node dies in that
/// time, their pops are *in doubt*: the cluster does not know whether the elements reached a
/// client.
///
/// If no settlements have been sent for this long and a pop starts, they are sent at once, so that
/// they share the pop's disk sync. Sent separately, a busy worker's ack would start a sync of its
/// own, and the worker's next pop would have to wait for that sync.
const COALESCE_WINDOW: Duration = Duration::from_millis(2);

/// How long settlements wait for another attempt if their shard is down.
const POSTPONE_FOR: Duration = Duration::from_millis(100);

/// The maximum number of acked tags, and of requeued tags, in one request.
const MAX_TAGS: usize = 1024;

/// The file in a node's directory with the settlements that its previous process could not send.
const UNSENT_FILE: &str = "unsent-acks";

/// A port's queue of settlements. It uses no socket or clock. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Acks(Arc<Mutex<Queue>>);

#[derive(Debug)]
struct Queue {
    last_tag: u64,
    /// The settlements that have not been sent yet.
    waiting: Settlements,
    /// The settlements of the request in flight.
    sent: Settlements,
    /// The settlements whose shards were down, and when they are to be sent again.
    postponed: Option<(Settlements, Duration)>,
    /// `None` while there is nothing to send.
    poller: Option<Poller>,
    /// The earliest time at which settlements may be sent along with a pop.
    joins_pops_from: Duration,
    /// Whether a pop has started since the last poll while settlements were being collected.
    has_pop: bool,
    waker: Waker,
}

/// A blocking pop attempt whose elements have not been delivered to a client yet. Dropping it
/// requeues them.
#[derive(Debug)]
pub struct Unacked {
    tag: u64,
    acks: Option<Acks>,
}

impl Unacked {
    /// Records that the reply was delivered to the client.
    pub fn ack(mut self) {
        if let Some(acks) = self.acks.take() {
            acks.add(|settlements| settlements.acked.push(self.tag));
        }
    }

    /// Discards this without an ack or a requeue. Use this if the attempt took nothing, or if it is
    /// unknown whether the reply arrived.
    pub fn forget(mut self) {
        self.acks = None;
    }
}

impl Drop for Unacked {
    fn drop(&mut self) {
        if let Some(acks) = self.acks.take() {
            acks.add(|settlements| settlements.requeued.push(self.tag));
        }
    }
}

impl Default for Acks {
    fn default() -> Self {
        Acks::new(RandomState::new().hash_one(0) >> 1)
    }
}

impl Acks {
    /// Creates an empty queue. A *tag* is a number that identifies one pop attempt in the cluster.
    /// This queue counts its tags up from `last_tag`, which must therefore be far from the tags of
    /// all other ports.
    pub fn new(last_tag: u64) -> Self {
        let (waiting, sent) = Default::default();
        let waker = Waker::noop().clone();
        Acks(Arc::new(Mutex::new(Queue {
            last_tag,
            waiting,
            sent,
            postponed: None,
            poller: None,
            joins_pops_from: Duration::ZERO,
            has_pop: false,
            waker,
        })))
    }

    /// Sets the waker that is woken when the queue should be [polled](Acks::poll).
    pub fn set_waker(&self, waker: Waker) {
        locked(&self.0).waker = waker;
    }

    /// Returns the next request for the service, if one is due. Call this after each reply and at
    /// the [timeout](Acks::timeout).
    pub fn poll(&self, now: Duration) -> Option<Call> {
        let Queue { waiting, sent, postponed, poller, joins_pops_from, has_pop, .. } =
            &mut *locked(&self.0);
        if let Some((mut older, _)) = postponed.take_if(|(_, due)| *due <= now) {
            // The last tags are sent first.
            older.extend(std::mem::take(waiting));
            *waiting = older;
        }
        if waiting.is_empty() {
            return None;
        }
        let poller = poller.get_or_insert_with(|| Poller::new(now + COALESCE_WINDOW, None));
        let joins_pop = std::mem::take(has_pop) && now >= *joins_pops_from;
        (joins_pop || poller.is_due(now)).then(|| {
            *joins_pops_from = now + COALESCE_WINDOW;
            let take = |tags: &mut Vec<u64>| tags.split_off(tags.len().saturating_sub(MAX_TAGS));
            sent.acked = take(&mut waiting.acked);
            sent.requeued = take(&mut waiting.requeued);
            poller.send(sent.transaction())
        })
    }

    /// Handles the reply to the request that `poll` returned last.
    pub fn handle_reply(&self, now: Duration, finished: FinishedBatch) {
        let Queue { waiting, sent, postponed, poller, .. } = &mut *locked(&self.0);
        let sent = std::mem::take(sent);
        match poller.as_mut().map(|poller| poller.handle_reply(now, finished)) {
            Some(Outcome::Refused(_)) => waiting.extend(sent),
            Some(Outcome::Replied(reply)) => {
                *poller = None;
                if let Some(left) = Settlements::from_reply(&reply) {
                    postponed
                        .get_or_insert((Settlements::default(), now + POSTPONE_FOR))
                        .0
                        .extend(left);
                }
            }
            Some(Outcome::Answered(_)) | None => *poller = None,
        }
    }

    /// Returns the latest time at which `poll` must be called again.
    pub fn timeout(&self) -> Option<Duration> {
        let queue = locked(&self.0);
        let postponed = queue.postponed.as_ref().map(|(_, due)| *due);
        queue.poller.as_ref().map_or(postponed, Poller::due_at)
    }

    /// Returns the settlements that the cluster may not have received yet.
    pub fn unsent(&self) -> Settlements {
        let queue = locked(&self.0);
        let mut all = queue.sent.clone();
        all.extend(queue.waiting.clone());
        all.extend(queue.postponed.clone().unwrap_or_default().0);
        all
    }

    /// Takes over the unsent settlements of the node's previous process.
    pub fn inherit(&self, unsent: Settlements) {
        self.add(|settlements| settlements.extend(unsent));
    }

    /// Allocates a delivery tag for one attempt.
    pub(super) fn next_tag(&self) -> u64 {
        let mut queue = locked(&self.0);
        queue.last_tag += 1;
        queue.last_tag
    }

    /// Starts the attempt that uses `tag`.
    pub(super) fn begin(&self, tag: u64) -> Unacked {
        let mut queue = locked(&self.0);
        if queue.sent.is_empty() && !queue.waiting.is_empty() {
            queue.has_pop = true;
            queue.waker.wake_by_ref();
        }
        Unacked { tag, acks: Some(self.clone()) }
    }

    fn add(&self, add: impl FnOnce(&mut Settlements)) {
        let mut queue = locked(&self.0);
        if queue.waiting.is_empty() {
            queue.waker.wake_by_ref();
        }
        add(&mut queue.waiting);
    }
}

/// Sends settlements to the service until `stop` is cancelled and none are left.
pub(crate) async fn send_acks(
    acks: Acks,
    service: Arc<dyn Service>,
    answer_within: Duration,
    stop: CancellationToken,
) {
    let began = Instant::now();
    let mut timer = pin!(tokio::time::sleep_until(began));
    let mut stopped = pin!(stop.cancelled());
    acks.set_waker(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
    loop {
        let next = poll_fn(|cx| {
            if let Some(call) = acks.poll(began.elapsed()) {
                return Poll::Ready(Some(call));
            }
            let Some(at) = acks.timeout() else { return stopped.as_mut().poll(cx).map(|()| None) };
            timer.as_mut().reset(began + at);
            if timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        });
        let Some(call) = next.await else { return };
        let finished = call.submit(&*service, answer_within).await;
        acks.handle_reply(began.elapsed(), finished);
    }
}

/// Reads the settlements that the previous process left in `dir`. An unreadable file counts as
/// empty. That loses no element, because the cluster keeps the elements of an unsettled pop and
/// lists the pop as in doubt.
pub fn unsent_acks(dir: &Path) -> Settlements {
    let text = std::fs::read(dir.join(UNSENT_FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Saves settlements in `dir` for the next process, replacing any earlier ones.
pub(crate) fn save_unsent_acks(dir: &Path, unsent: &Settlements) {
    let path = dir.join(UNSENT_FILE);
    let result = match unsent.is_empty() {
        true => std::fs::remove_file(&path),
        false => Disk::replace(&path, &serde_json::to_vec(unsent).expect("tags always serialize")),
    };
    if let Some(error) = result.err().filter(|it| it.kind() != ErrorKind::NotFound) {
        let pops = unsent.len();
        tracing::warn!(%error, pops, "could not write {}: see `INDOUBT LIST`", path.display());
    }
}

#[cfg(test)]
mod tests {
    use model::transaction::Reply;

    use super::*;
    use crate::tests::calls::finish;

    #[test]
    fn settlements_for_a_shard_that_is_down_do_not_hold_up_others() {
        let acks = Acks::new(0);
        let send = |now| {
            assert!(acks.poll(now).is_none());
            acks.poll(now + COALESCE_WINDOW).expect("it is due")
        };
        acks.inherit(Settlements { acked: (1..=MAX_TAGS as u64).collect(), requeued: Vec::new() });
        let (call, all) = (send(Duration::ZERO), acks.unsent());
        acks.handle_reply(COALESCE_WINDOW, finish(call, Ok(all.undelivered())));
        assert_eq!((acks.unsent(), acks.timeout()), (all, Some(COALESCE_WINDOW + POSTPONE_FOR)));

        acks.inherit(Settlements { acked: vec![u64::MAX], requeued: Vec::new() });
        let call = send(2 * POSTPONE_FOR);
        acks.handle_reply(3 * POSTPONE_FOR, finish(call, Ok(Reply::OK)));
        assert_eq!(acks.unsent().acked, [1]);
    }

    #[test]
    fn settlements_piggyback_on_pops_at_most_once_per_interval() {
        let acks = Acks::new(0);
        let pop = || acks.begin(acks.next_tag());
        pop().ack();
        assert!(acks.poll(Duration::ZERO).is_none());
        pop().forget();
        let call = acks.poll(Duration::ZERO).expect("it shares the sync");
        acks.handle_reply(COALESCE_WINDOW / 4, finish(call, Ok(Reply::OK)));

        (0..2).for_each(|_| pop().ack());
        assert!(acks.poll(COALESCE_WINDOW / 2).is_none(), "the last ones have just left");
        assert!(acks.poll(COALESCE_WINDOW).is_none());
        let _under_way =
            acks.poll(COALESCE_WINDOW / 2 + COALESCE_WINDOW).expect("they wait for no pop");

        (0..2).for_each(|_| pop().ack());
        assert!(acks.poll(10 * COALESCE_WINDOW).is_none(), "one request at a time");
        assert_eq!(acks.unsent().acked, [3, 4, 5, 6]);
    }
}
