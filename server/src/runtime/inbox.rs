//! One queue for everything that arrives at a server.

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
    /// The newest version that the load balancer speaks.
    pub(crate) newest: u32,
    pub(crate) link: Link,
    pub(crate) lone_read: Mutex<LoneRead>,
}

/// Who gets a backup.
#[derive(Clone)]
pub(crate) enum Asker {
    /// An operator, over a link.
    Operator(BackupRequest),
    /// The repository of scheduled backups.
    Schedule,
}

/// An event for the server.
pub(crate) enum Arrival {
    /// An input for the replica, passed on unchanged.
    Replica(Input),
    /// A frame from a peer.
    Frame { from: NodeId, link: u64, lane: Lane, frame: Bytes },
    /// A new authenticated link, dialled or accepted.
    Link { link: Link, hello: Hello },
    /// A peer's link is gone.
    LinkClosed { from: NodeId, link: u64, reason: String },
    /// A load balancer forwards requests of its clients.
    Routed { link: Arc<LbLink>, frame: Bytes },
    /// The one in this process does so without a frame.
    Direct { link: Arc<LbLink>, number: u64, ids: WriteIds, batch: Box<Batch> },
    /// A link to a load balancer is gone.
    LbLost(u64),
    /// There is another load balancer, at this address for servers.
    Introduced(SocketAddr),
    /// For a pending member: the load balancer with this name has answered at a new address.
    LbMoved(Box<Remote>),
    /// An order of the operator on this link.
    Order(Link, Order),
    /// The operator on this link asks for the server's claim.
    Survey(Link),
    /// Somebody wants a backup.
    BackupAsked(Asker),
    /// The data were confirmed as current for this backup, or cannot be.
    BackupConfirmed(Asker, Result<(), String>),
}

impl From<Input> for Arrival {
    fn from(input: Input) -> Self {
        Arrival::Replica(input)
    }
}

/// The share of clients in a round of the server, in small requests. It follows the time that
/// rounds take, since one request may be for a hundred bytes or for a megabyte.
#[derive(Debug)]
pub(crate) struct Share(usize);

impl Share {
    /// A longer round has taken too much. Heartbeats come several times as often as this.
    const LONG: Duration = Duration::from_millis(10);
    const RANGE: RangeInclusive<usize> = 16..=1 << 14;

    /// Notes how long the last round took.
    pub(crate) fn took(&mut self, round: Duration) {
        let share = match () {
            () if round > Self::LONG => self.0 / 2,
            () if round < Self::LONG / 2 => self.0 * 2,
            () => self.0,
        };
        self.0 = share.clamp(*Self::RANGE.start(), *Self::RANGE.end());
    }
}

impl Default for Share {
    fn default() -> Self {
        Share(8192)
    }
}

/// A queue that wakes the server. Only the first event in an empty queue does so. The server then
/// takes all events at once, so one wake-up serves many.
///
/// But requests of clients may wait for a later round, so heartbeats and votes never wait behind
/// the work for thousands of greedy clients.
#[derive(Default)]
pub(crate) struct Inbox {
    queues: Mutex<Queues>,
    bell: tokio::sync::Notify,
}

#[derive(Default)]
struct Queues {
    first: Vec<Arrival>,
    /// Requests of clients, and what must not overtake them.
    clients: VecDeque<Arrival>,
}

impl Arrival {
    /// The approximate work for the requests of clients, in small requests. `None`: this is
    /// something else, which goes first.
    fn client_work(&self) -> Option<usize> {
        match self {
            Arrival::Replica(Input::Client(batch)) => Some(batch.requests.len() + batch.bytes / 64),
            Arrival::Direct { batch, .. } => Some(batch.requests.len() + batch.bytes / 64),
            Arrival::Routed { frame, .. } if forward::is_question(frame) => None,
            Arrival::Routed { frame, .. } => Some(1 + frame.len() / 32),
            Arrival::Frame { lane: Lane::Request, frame, .. } if forward::is_requests(frame) => {
                Some(1 + frame.len() / 32)
            }
            Arrival::Replica(Input::Stop) | Arrival::LbLost(_) => Some(0),
            _ => None,
        }
    }
}

impl Inbox {
    pub(crate) fn push(&self, event: impl Into<Arrival>) {
        let event = event.into();
        let mut queues = locked(&self.queues);
        let was_empty = queues.first.is_empty() && queues.clients.is_empty();
        match event.client_work() {
            None => queues.first.push(event),
            Some(_) => queues.clients.push_back(event),
        }
        drop(queues);
        if was_empty {
            self.bell.notify_one();
        }
    }

    /// Moves everything that has arrived into `events`, which must be empty.
    pub(crate) fn take(&self, events: &mut Vec<Arrival>) {
        self.take_share(&Share(usize::MAX), events);
    }

    /// As [`Inbox::take`], but of the clients' requests only a share. Returns whether some are left
    /// for the next round.
    pub(crate) fn take_share(&self, share: &Share, events: &mut Vec<Arrival>) -> bool {
        debug_assert!(events.is_empty());
        let mut queues = locked(&self.queues);
        std::mem::swap(&mut queues.first, events);
        let mut work = 0;
        while work < share.0
            && let Some(event) = queues.clients.pop_front()
        {
            work += event.client_work().unwrap_or(0);
            events.push(event);
        }
        !queues.clients.is_empty()
    }

    /// Keeps only the events that also concern the next member in this process. The ended member's
    /// frames and disk events are dropped.
    pub(crate) fn keep_for_another_member(&self) {
        let is_kept = |event: &Arrival| {
            matches!(event, Arrival::Replica(Input::FromLb { .. }) | Arrival::Introduced(_))
        };
        locked(&self.queues).first.retain(is_kept);
        // The task that was to be woken for these events has ended, so the next one must be.
        self.bell.notify_one();
    }

    /// Takes out the requests from load balancers.
    pub(crate) fn take_routed(&self) -> VecDeque<Arrival> {
        let is_routed =
            |it: &Arrival| matches!(it, Arrival::Routed { .. } | Arrival::Direct { .. });
        let clients = &mut locked(&self.queues).clients;
        let (routed, others) = clients.drain(..).partition(is_routed);
        *clients = others;
        routed
    }

    /// Waits until something has arrived.
    pub(crate) async fn wait(&self) {
        self.bell.notified().await;
    }
}

impl Service for Inbox {
    fn call(&self, batch: Batch) {
        self.push(Input::Client(batch));
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use frontend::{Finish, Finished};
    use model::request::Request;

    use super::*;

    struct Nobody;

    impl Finish for Nobody {
        fn finish(&self, _: Finished) {}
    }

    fn batch(requests: usize) -> Input {
        let requests = vec![Request::Version; requests];
        Input::Client(Batch::new(requests, BytesMut::new(), 0, Arc::new(Nobody)))
    }

    #[test]
    fn clients_get_their_share_of_a_round_and_the_cluster_goes_first() {
        let (inbox, mut share) = (Inbox::default(), Share::default());
        for _ in 0..3 {
            inbox.push(batch(share.0 / 2));
        }
        inbox.push(Input::LinkLost(NodeId(2)));
        inbox.push(Input::Stop);
        let mut events = Vec::new();
        assert!(inbox.take_share(&share, &mut events), "some are left");
        assert_eq!(events.len(), 3);
        assert!(matches!(events[0], Arrival::Replica(Input::LinkLost(_))));
        events.clear();
        assert!(!inbox.take_share(&share, &mut events));
        assert!(matches!(events[0], Arrival::Replica(Input::Client(_))));
        assert!(matches!(events[1], Arrival::Replica(Input::Stop)), "it overtakes no client");

        let before = share.0;
        share.took(Duration::from_millis(50));
        assert_eq!(share.0, before / 2);
        for _ in 0..100 {
            share.took(Duration::from_secs(1));
        }
        assert!(share.0 > 0, "somebody is always served");
        share.took(Duration::ZERO);
        assert!(share.0 > 16);
    }
}
