//! Sends replies to forwarded batches, and rejects batches while a server shuts down. The
//! *forwarder* is the load balancer or the other server that sent a batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base::os::sync::locked;
use bytes::{Buf, BytesMut};
use cluster::forward;
use cluster::forward::BatchReply;
use frontend::{BatchOrigin, Counters, FinishedBatch, Sender};
use model::limits::MAX_SMALL_BATCH_BYTES;
use model::request::poll::KeysReply;
use replica::control::pending_member;
use replica::requests::{ForwardId, Forwarder, Rejection};
use transport::{Lane, Link, MAX_DATAGRAM_BYTES, SendError};

use crate::runtime::Resources;
use crate::runtime::inbox::{InboxEvent, LbLink};

/// Sends the replies to a forwarded batch back to its sender.
pub(crate) struct ForwardOrigin {
    pub(crate) link: Link,
    pub(crate) number: u64,
    /// Set if the batch is a lone read (a single read sent as a datagram) from this load balancer.
    pub(crate) lone_read_link: Option<Arc<LbLink>>,
    pub(crate) counters: Arc<Counters>,
    /// The time at which the batch arrived.
    pub(crate) arrived: Instant,
}

impl BatchOrigin for ForwardOrigin {
    fn finish(&self, finished: FinishedBatch) {
        // If the batch was dropped, the driver sends a refusal itself.
        if finished.complete {
            let took = self.arrived.elapsed();
            if self.counters.slow().is_slow(took) {
                let FinishedBatch { requests, waits, .. } = &finished;
                let sender = Sender::Node(self.link.remote());
                self.counters.slow().log_batch(sender, requests, waits, took);
            }
            match &self.lone_read_link {
                Some(lb) => send_lone_reply(lb, self.number, finished.into_forward_reply()),
                None => send_reply(&self.link, self.number, finished.into_forward_reply()),
            }
        }
    }

    fn take_receipt(&self, receipt: &KeysReply) -> bool {
        let encode = |out: &mut BytesMut| forward::encode_receipt(self.number, receipt, out);
        self.link.send_with(Lane::Request, encode).is_ok()
    }
}

/// The delay before retrying a rejection on a link whose send queue is full.
const QUEUE_FULL_PAUSE: Duration = Duration::from_millis(20);

/// Sends the replies to a forwarder's batch `number`. Large replies use a separate lane, so that a
/// small reply does not wait behind megabytes that other clients requested.
fn send_reply(link: &Link, number: u64, reply: BatchReply) {
    let (lane, sent) = if reply.replies.len() <= MAX_SMALL_BATCH_BYTES {
        let encode = |out: &mut BytesMut| reply.encode(number, out);
        (Lane::Request, link.send_with(Lane::Request, encode))
    } else {
        let mut head = BytesMut::with_capacity(forward::MAX_HEADER_BYTES);
        reply.encode_header(number, &mut head);
        (Lane::Large, link.send_long(Lane::Large, head.chain(reply.replies)))
    };
    if let Err(error) = sent {
        refuse_later(link, lane, number, Rejection::Lost, error);
    }
}

/// Sends the replies to a lone read, as a datagram if possible.
fn send_lone_reply(lb: &LbLink, number: u64, reply: BatchReply) {
    let bytes = reply.frame_bytes();
    let mut read = locked(&lb.lone_read);
    if bytes > MAX_DATAGRAM_BYTES || !read.may_reply_by_datagram(number) {
        return send_reply(&lb.link, number, reply);
    }
    let mut frame = BytesMut::with_capacity(bytes);
    reply.encode(number, &mut frame);
    // A failure is handled like a lost datagram: the load balancer retransmits the read.
    let _ = lb.link.send_unreliably(Lane::Urgent, |out| out.extend_from_slice(&frame));
    read.keep(frame.freeze());
}

/// Handles a reply that could not be sent. If the link is lost, the forwarder notices by itself. If
/// the lane is merely full, this sends a rejection as soon as there is space, and the forwarder
/// resends the batch. A write that was already executed still takes effect only once.
fn refuse_later(link: &Link, lane: Lane, number: u64, why: Rejection, error: SendError) {
    tracing::debug!(remote = %link.remote(), %error, "an answer to a forwarder was lost");
    if error == SendError::Full {
        let link = link.clone();
        tokio::spawn(async move {
            let refuse = |out: &mut BytesMut| forward::encode_rejection(number, why, out);
            while link.send_with(lane, refuse) == Err(SendError::Full) {
                tokio::time::sleep(QUEUE_FULL_PAUSE).await;
            }
        });
    }
}

/// The links of load balancers that have forwarded requests to this server.
#[derive(Default)]
pub(crate) struct LbLinks(BTreeMap<u64, Arc<LbLink>>);

impl LbLinks {
    /// Remembers the link on which a request arrived.
    pub(crate) fn note(&mut self, lb: Arc<LbLink>) {
        self.0.entry(lb.number).or_insert(lb);
    }

    pub(crate) fn link(&self, number: u64) -> Option<&Link> {
        self.0.get(&number).map(|lb| &lb.link)
    }

    /// Returns the sender of batch `id`, if the batch is a lone read whose reply may be sent as a
    /// datagram.
    pub(crate) fn lone_read_link(&self, id: ForwardId) -> Option<Arc<LbLink>> {
        let Forwarder::LoadBalancer(link) = id.from else { return None };
        self.0
            .get(&link)
            .filter(|lb| locked(&lb.lone_read).may_reply_by_datagram(id.number))
            .cloned()
    }

    pub(crate) fn lost(&mut self, number: u64) {
        self.0.remove(&number);
    }
}

/// The time allowed for load balancers to learn of a new leader, or of this server's shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(25);

/// If `event` is a batch from a load balancer, replies that it was not executed.
pub(crate) fn refuse(event: &InboxEvent) {
    let (link, refusal) = match event {
        InboxEvent::Routed { link, frame } => (&link.link, pending_member::rejection_for(frame)),
        InboxEvent::Direct { link, number, .. } => {
            (&link.link, Some((*number, Rejection::NotLeader)))
        }
        _ => return,
    };
    let Some((number, why)) = refusal else { return };
    let sent = link.send_with(Lane::Request, |out| forward::encode_rejection(number, why, out));
    if let Err(error) = sent {
        refuse_later(link, Lane::Request, number, why, error);
    }
}

impl Resources {
    /// Rejects batches from load balancers until they have had time to learn of this server's
    /// shutdown. A batch that got no reply would have an unknown outcome.
    pub(crate) async fn refuse_routed(&self) {
        let until = tokio::time::Instant::now() + SHUTDOWN_GRACE;
        let mut events = Vec::new();
        loop {
            self.inbox.take(&mut events);
            events.drain(..).for_each(|event| refuse(&event));
            if tokio::time::timeout_at(until, self.inbox.wait()).await.is_err() {
                return;
            }
        }
    }

    /// Rejects the queued batches from load balancers before the server rejoins under a new id.
    /// Rejoining may take a long time, during which the links stay open.
    pub(crate) fn refuse_routed_so_far(&self) {
        self.inbox.take_routed().iter().for_each(refuse);
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use bytes::Bytes;
    use cluster::control::{Hello, Party};
    use cluster::forward::{ForwardFrame, ForwardReply};
    use tokio::sync::mpsc;
    use transport::{ClusterKey, Endpoint, Receive};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn endpoint(name: &str) -> Endpoint {
        let socket = UdpSocket::bind(("127.0.0.1", 0)).unwrap();
        let hello = Hello::new(Party::Operator { name: name.to_owned() });
        Endpoint::new(socket, &ClusterKey::from_bytes([1; 32]), hello).unwrap()
    }

    struct Forwarder(mpsc::UnboundedSender<Bytes>);

    impl Receive for Forwarder {
        fn frame(&self, _: Lane, frame: Bytes) {
            let _ = self.0.send(frame);
        }

        fn closed(&self, _: String) {}
    }

    /// Creates a link from a server to a forwarder that reads nothing until it is started.
    async fn link() -> (Link, Link, [Endpoint; 2]) {
        let server = endpoint("server");
        let forwarder = endpoint("forwarder");
        let address = forwarder.local_addr().unwrap();
        let (dialled, accepted) = tokio::join!(server.connect(address), forwarder.accept());
        (dialled.unwrap().0, accepted.unwrap().0, [server, forwarder])
    }

    /// Starts the forwarder, and returns the first `count` replies that it receives.
    async fn answers(link: &Link, count: usize) -> Vec<(u64, ForwardReply)> {
        let (sender, mut frames) = mpsc::unbounded_channel();
        link.start(Arc::new(Forwarder(sender)));
        let mut answers = Vec::new();
        while answers.len() < count {
            let frame = tokio::time::timeout(TIMEOUT, frames.recv()).await.unwrap().unwrap();
            if let Ok(ForwardFrame::Reply { number, reply }) = forward::decode_forward(&frame) {
                answers.push((number, reply));
            }
        }
        answers
    }

    fn replies(bytes: &Bytes) -> BatchReply {
        let mut answer = BatchReply::default();
        answer.replies.share(bytes.clone());
        answer
    }

    #[tokio::test]
    async fn reply_dropped_on_a_full_lane_is_reported_as_lost() {
        test_clock::start();
        for (lane, size) in
            [(Lane::Request, MAX_SMALL_BATCH_BYTES), (Lane::Large, MAX_SMALL_BATCH_BYTES + 1)]
        {
            let (to, from, _endpoints) = link().await;
            // Fill the lane, so that not even a rejection fits.
            for bytes in [1 << 20, 1 << 10, 1] {
                while to.send(lane, &vec![0; bytes]).is_ok() {}
            }
            send_reply(&to, 7, replies(&vec![0; size].into()));
            assert_eq!(answers(&from, 1).await, [(7, ForwardReply::Refused(Rejection::Lost))]);
        }
    }

    #[tokio::test]
    async fn small_reply_overtakes_queued_large_replies() {
        test_clock::start();
        let (to, from, _endpoints) = link().await;
        let large = Bytes::from(vec![7; 1 << 20]);
        let small = Bytes::from_static(b"STORED\r\n");
        for number in 0..50 {
            send_reply(&to, number, replies(&large));
        }
        send_reply(&to, 50, replies(&small));
        let answers = answers(&from, 51).await;
        // The small reply may wait for data already in flight, but not for the queued large
        // replies.
        let place = answers.iter().position(|(number, _)| *number == 50).unwrap();
        assert!(place <= 4, "{place} large answers came first");
        assert_eq!(answers[place].1, ForwardReply::Done(small.into()));
        let whole = ForwardReply::Done(large.into());
        assert_eq!(answers.iter().filter(|(_, reply)| *reply == whole).count(), 43);
    }
}
