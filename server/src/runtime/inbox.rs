//! The queue of all events that arrive at a server. Links, client connections and background
//! threads push events into the [`Inbox`], and the server's event loop takes them out.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::os::dns::Remote;
use base::os::sync::locked;
use bytes::Bytes;
use cluster::control::{Hello, Order};
use cluster::forward;
use frontend::{Batch, Service};
use model::request::WriteIds;
use raft::NodeId;
use replica::control::Input;
use tools::backup::serve::BackupRequest;
use transport::{Lane, Link};

use super::network::lone_read::LoneRead;

/// A link to a load balancer, with its number in this process.
pub(crate) struct LbLink {
    pub(crate) number: u64,
    pub(crate) link: Link,
    pub(crate) lone_read: Mutex<LoneRead>,
}

/// The recipient of a backup.
#[derive(Clone)]
pub(crate) enum BackupRequester {
    /// An operator, over a link.
    Operator(BackupRequest),
    /// The repository of scheduled backups.
    Schedule,
}

/// An event for the server.
pub(crate) enum InboxEvent {
    /// An input for the replica, passed on unchanged.
    Replica(Input),
    /// A frame from a peer.
    Frame { from: NodeId, link: u64, lane: Lane, frame: Bytes },
    /// A new authenticated link, dialled or accepted.
    Link { link: Link, hello: Hello },
    /// A peer's link is gone.
    LinkClosed { from: NodeId, link: u64, reason: String },
    /// A frame of client requests forwarded by a load balancer.
    Routed { link: Arc<LbLink>, frame: Bytes },
    /// A batch passed directly, without encoding, by the load balancer in this process.
    Direct { link: Arc<LbLink>, number: u64, ids: WriteIds, batch: Box<Batch> },
    /// A link to a load balancer is gone.
    LbLost(u64),
    /// An additional load balancer accepts servers at this address.
    Introduced(SocketAddr),
    /// The named load balancer has replied from a new address. Only sent before the server is a
    /// member.
    LbMoved(Box<Remote>),
    /// An administrative request from the operator on this link.
    Order(Link, Order),
    /// The operator on this link requests the server's description of its cluster (its `Claim`).
    Survey(Link),
    /// A backup was requested.
    BackupAsked(BackupRequester),
    /// The read barrier for a backup was reached, or failed for the given reason.
    BackupConfirmed(BackupRequester, Result<(), String>),
}

impl From<Input> for InboxEvent {
    fn from(input: Input) -> Self {
        InboxEvent::Replica(input)
    }
}

/// The budget for client work in one round of the event loop, in units of small requests. It adapts
/// to how long rounds take, because a request may involve a hundred bytes or a megabyte.
#[derive(Debug)]
pub(crate) struct ClientBudget(usize);

impl ClientBudget {
    /// The round duration above which the budget is halved. This is well below the default
    /// heartbeat interval of 50 ms.
    const LONG_ROUND: Duration = Duration::from_millis(10);
    const RANGE: RangeInclusive<usize> = 16..=1 << 14;

    /// Adjusts the budget according to how long the last round took.
    pub(crate) fn adjust(&mut self, round: Duration) {
        let share = match () {
            () if round > Self::LONG_ROUND => self.0 / 2,
            () if round < Self::LONG_ROUND / 2 => self.0 * 2,
            () => self.0,
        };
        self.0 = share.clamp(*Self::RANGE.start(), *Self::RANGE.end());
    }
}

impl Default for ClientBudget {
    fn default() -> Self {
        ClientBudget(8192)
    }
}

/// The event queue of a server. Only an event pushed to an empty queue wakes the server, which then
/// takes all queued events at once.
///
/// Client requests are queued separately and may be deferred to a later round, so that heartbeats
/// and votes never wait behind the requests of thousands of busy clients.
#[derive(Default)]
pub(crate) struct Inbox {
    queues: Mutex<Queues>,
    notify: tokio::sync::Notify,
}

#[derive(Default)]
struct Queues {
    /// The events that are handled before any client request.
    priority: Vec<InboxEvent>,
    /// Client requests, and events that must not overtake them.
    clients: VecDeque<InboxEvent>,
}

impl InboxEvent {
    /// Returns the approximate cost of a client event, in units of small requests. Returns `None`
    /// for other events, which take priority.
    fn client_work(&self) -> Option<usize> {
        match self {
            InboxEvent::Replica(Input::Client(batch)) => {
                Some(batch.requests.len() + batch.bytes / 64)
            }
            InboxEvent::Direct { batch, .. } => Some(batch.requests.len() + batch.bytes / 64),
            InboxEvent::Routed { frame, .. } if forward::is_question(frame) => None,
            InboxEvent::Routed { frame, .. } => Some(1 + frame.len() / 32),
            InboxEvent::Frame { lane: Lane::Request, frame, .. } if forward::is_requests(frame) => {
                Some(1 + frame.len() / 32)
            }
            InboxEvent::Replica(Input::Stop) | InboxEvent::LbLost(_) => Some(0),
            _ => None,
        }
    }
}

impl Inbox {
    pub(crate) fn push(&self, event: impl Into<InboxEvent>) {
        let event = event.into();
        let mut queues = locked(&self.queues);
        let was_empty = queues.priority.is_empty() && queues.clients.is_empty();
        match event.client_work() {
            None => queues.priority.push(event),
            Some(_) => queues.clients.push_back(event),
        }
        drop(queues);
        if was_empty {
            self.notify.notify_one();
        }
    }

    /// Moves everything that has arrived into `events`, which must be empty.
    pub(crate) fn take(&self, events: &mut Vec<InboxEvent>) {
        self.take_within_budget(&ClientBudget(usize::MAX), events);
    }

    /// Like [`Inbox::take`], but takes client requests only up to the budget `share`. Returns
    /// whether any are left for the next round.
    pub(crate) fn take_within_budget(
        &self,
        share: &ClientBudget,
        events: &mut Vec<InboxEvent>,
    ) -> bool {
        debug_assert!(events.is_empty());
        let mut queues = locked(&self.queues);
        std::mem::swap(&mut queues.priority, events);
        let mut work = 0;
        while work < share.0
            && let Some(event) = queues.clients.pop_front()
        {
            work += event.client_work().unwrap_or(0);
            events.push(event);
        }
        !queues.clients.is_empty()
    }

    /// Drops the frames and disk events of a member that has stopped, keeping only the events that
    /// also concern the next member in this process.
    pub(crate) fn keep_for_another_member(&self) {
        let is_kept = |event: &InboxEvent| {
            matches!(event, InboxEvent::Replica(Input::FromLb { .. }) | InboxEvent::Introduced(_))
        };
        locked(&self.queues).priority.retain(is_kept);
        // The stopped member may have consumed the wake-up for these events, so wake the next one.
        self.notify.notify_one();
    }

    /// Removes and returns the requests from load balancers.
    pub(crate) fn take_routed(&self) -> VecDeque<InboxEvent> {
        let is_routed =
            |it: &InboxEvent| matches!(it, InboxEvent::Routed { .. } | InboxEvent::Direct { .. });
        let clients = &mut locked(&self.queues).clients;
        let (routed, others) = clients.drain(..).partition(is_routed);
        *clients = others;
        routed
    }

    /// Waits until something has arrived.
    pub(crate) async fn wait(&self) {
        self.notify.notified().await;
    }
}

impl Service for Inbox {
    fn call(&self, batch: Box<Batch>) {
        self.push(Input::Client(batch));
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use frontend::{BatchOrigin, FinishedBatch};
    use model::request::Request;

    use super::*;

    struct Nobody;

    impl BatchOrigin for Nobody {
        fn finish(&self, _: FinishedBatch) {}
    }

    fn batch(requests: usize) -> Input {
        let requests = vec![Request::Version; requests];
        Input::Client(Batch::new(requests, BytesMut::new(), 0, Arc::new(Nobody)))
    }

    #[test]
    fn take_share_limits_client_work_and_prioritizes_cluster_events() {
        let inbox = Inbox::default();
        let mut share = ClientBudget::default();
        for _ in 0..3 {
            inbox.push(batch(share.0 / 2));
        }
        inbox.push(Input::LinkLost(NodeId(2)));
        inbox.push(Input::Stop);
        let mut events = Vec::new();
        assert!(inbox.take_within_budget(&share, &mut events), "some are left");
        assert_eq!(events.len(), 3);
        assert!(matches!(events[0], InboxEvent::Replica(Input::LinkLost(_))));
        events.clear();
        assert!(!inbox.take_within_budget(&share, &mut events));
        assert!(matches!(events[0], InboxEvent::Replica(Input::Client(_))));
        assert!(matches!(events[1], InboxEvent::Replica(Input::Stop)), "it overtakes no client");

        let before = share.0;
        share.adjust(Duration::from_millis(50));
        assert_eq!(share.0, before / 2);
        for _ in 0..100 {
            share.adjust(Duration::from_secs(1));
        }
        assert!(share.0 > 0, "somebody is always served");
        share.adjust(Duration::ZERO);
        assert!(share.0 > 16);
    }
}
