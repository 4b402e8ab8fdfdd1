//! Carries clients' requests between shards, in the [frames](cluster::forward) that a load balancer
//! otherwise exchanges with its servers.
//!
//! The sender has one [`Router`] for each other shard, with a session of its own at that shard. The
//! receiver hands each batch to the router for its own cluster, under the sender's write ids.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::os::sync::locked;
use bytes::{Buf, Bytes, BytesMut};
use cluster::forward::{self, DecodedBatch, ForwardFrame, Rejection, WriteIds};
use frontend::{Batch, BatchOrigin, FinishedBatch, Responder};
use model::limits::{MAX_PLAIN_TRANSACTION_BYTES, MAX_SMALL_BATCH_BYTES};
use model::request::poll::KeysReply;
use model::shards::ShardId;
use protocol::Replies;
use transport::{Lane, Link, SendError};

use crate::cluster::registry::LinkId;
use crate::config::Policy;
use crate::routing::{Job, RelayedOutcome, Router, Routes, Wire, advance_jobs, relayed_outcome};
use crate::runtime::client_port::ClientPort;

/// The lane of forwarded requests and of small replies. Greetings and the messages of moves have
/// lanes with a higher priority.
const LANE: Lane = Lane::Bulk;

/// The minimum interval between two reports of progress to a sender.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether a frame belongs to this module. The link's other requests and replies begin with
/// a number whose first byte is 0.
pub(super) fn is_forwarded(frame: &[u8]) -> bool {
    frame.first().is_some_and(|kind| *kind != 0)
}

pub(super) struct ShardLink(Link);

impl Wire for ShardLink {
    fn send(&self, encode: impl FnOnce(&mut BytesMut)) -> Result<(), SendError> {
        self.0.send_with(LANE, encode)
    }

    fn send_long(&self, frame: Replies) -> Result<(), SendError> {
        self.0.send_long(LANE, frame)
    }
}

/// The routers for the other shards. A router is created with the first request for its shard, so
/// that a deployment whose clients route for themselves opens no sessions.
#[derive(Default)]
pub(in crate::runtime) struct ShardRouters(Mutex<State>);

#[derive(Default)]
struct State {
    routers: BTreeMap<ShardId, Arc<Mutex<Router<ShardLink>>>>,
    /// The current link to each shard.
    links: BTreeMap<ShardId, (LinkId, Link)>,
    last_link_id: u64,
}

impl ShardRouters {
    /// Hands `batch` to the router for `shard`.
    pub(in crate::runtime) fn send(&self, port: &ClientPort, shard: ShardId, batch: Box<Batch>) {
        let now = port.now();
        let mut state = locked(&self.0);
        let State { routers, links, .. } = &mut *state;
        let router = routers.entry(shard).or_insert_with(|| {
            let mut router = Router::new(Policy::Leader, rand::random());
            links.get(&shard).into_iter().for_each(|link| open(&mut router, now, link));
            Arc::new(Mutex::new(router))
        });
        let router = Arc::clone(router);
        drop(state);
        let deadline = now + batch.time_left();
        advance(port, &router, Some(Job::new(batch, deadline)));
    }

    /// Makes `link` the link to `shard`, and returns its id.
    pub(super) fn link_opened(&self, port: &ClientPort, shard: ShardId, link: &Link) -> LinkId {
        let mut state = locked(&self.0);
        state.last_link_id += 1;
        let link = (LinkId(state.last_link_id), link.clone());
        state.links.insert(shard, link.clone());
        drop(state);
        self.with_router(port, shard, |now, router| open(router, now, &link));
        link.0
    }

    /// Forgets the link `id` to `shard`. The batches in flight on it are sent again over the next one.
    pub(super) fn link_closed(&self, port: &ClientPort, (shard, id): (ShardId, LinkId)) {
        locked(&self.0).links.retain(|_, (other, _)| *other != id);
        self.with_router(port, shard, |now, router| router.handle_link_closed(now, id));
    }

    /// Handles a frame that `shard` has sent on the link `id`.
    pub(super) fn handle_frame(
        &self,
        port: &ClientPort,
        (shard, id): (ShardId, LinkId),
        frame: &Bytes,
    ) -> Result<(), String> {
        let frame = forward::decode_forward(frame).map_err(|error| error.to_string())?;
        self.with_router(port, shard, |now, router| match frame {
            ForwardFrame::Reply { number, reply } => router.handle_reply(now, id, number, reply),
            _ => router.handle_progress(now, id),
        });
        Ok(())
    }

    /// Returns whether no request is waiting for another shard.
    pub(in crate::runtime) fn are_idle(&self) -> bool {
        locked(&self.0).routers.values().all(|router| locked(router).waiting() == (0, 0))
    }

    /// Returns the number of batches in flight to `shard`, or `None` if none was ever forwarded.
    /// This includes the polls of blocked clients, but not the batches that are parked.
    pub(super) fn waiting_for(&self, shard: ShardId) -> Option<usize> {
        let router = locked(&self.0).routers.get(&shard).cloned()?;
        Some(locked(&router).waiting().0)
    }

    /// See [`Router::handle_tick`].
    pub(super) fn tick(&self, port: &ClientPort) {
        self.with_each_router(port, Router::handle_tick);
    }

    /// See [`Router::handle_stop`].
    pub(in crate::runtime) fn stop(&self, port: &ClientPort) {
        self.with_each_router(port, Router::handle_stop);
    }

    fn with_each_router(&self, port: &ClientPort, act: fn(&mut Router<ShardLink>, Duration)) {
        let shards = Vec::from_iter(locked(&self.0).routers.keys().copied());
        shards.into_iter().for_each(|id| self.with_router(port, id, |now, it| act(it, now)));
    }

    /// Runs `act` on the router for `shard`, if there is one, and then sends the replies that have
    /// become ready.
    pub(super) fn with_router(
        &self,
        port: &ClientPort,
        shard: ShardId,
        act: impl FnOnce(Duration, &mut Router<ShardLink>),
    ) {
        let Some(router) = locked(&self.0).routers.get(&shard).cloned() else { return };
        let mut guard = locked(&router);
        act(port.now(), &mut guard);
        let ready = guard.poll_answered();
        drop(guard);
        advance(port, &router, ready);
    }
}

fn open(router: &mut Router<ShardLink>, now: Duration, (id, link): &(LinkId, Link)) {
    router.handle_link_opened(*id, ShardLink(link.clone()));
    router.handle_routes(now, Routes::to_leader(*id));
}

fn advance(port: &ClientPort, router: &Mutex<Router<ShardLink>>, next: Option<Job>) {
    let own = |to: &mut Responder<'_>| port.answer_locally(to);
    advance_jobs(next, own, |job| {
        let mut router = locked(router);
        job.into_iter().for_each(|job| router.handle_job(port.now(), job));
        router.poll_answered()
    });
}

/// Runs the batches that arrive on one link from another shard.
pub(super) struct Relay {
    link: Link,
    /// Exists while the link is open. Without it, the router drops the link's waiting batches.
    presence: Mutex<Option<Arc<()>>>,
    /// Whether any batch has arrived. Only then does the peer understand reports of progress.
    is_used: AtomicBool,
    reported_at: Mutex<Duration>,
}

impl Relay {
    pub(super) fn new(link: &Link) -> Self {
        Relay {
            link: link.clone(),
            presence: Mutex::new(Some(Arc::new(()))),
            is_used: AtomicBool::new(false),
            reported_at: Mutex::default(),
        }
    }

    /// Runs the batch in `frame`. Returns `None` if the frame is malformed.
    pub(super) fn handle_frame(&self, port: &ClientPort, frame: &Bytes) -> Option<()> {
        let ForwardFrame::Requests { number, ids, requests } =
            forward::decode_forward(frame).ok()?
        else {
            return None;
        };
        self.is_used.store(true, Ordering::Relaxed);
        let bytes = requests.len().min(MAX_PLAIN_TRANSACTION_BYTES);
        let DecodedBatch { requests, layout_version, .. } = forward::decode_batch(requests).ok()?;
        let origin = RelayOrigin { link: self.link.clone(), number, ids };
        // Only the sender knows how long its client waits, so the batch waits there for a leader.
        if !port.has_route() {
            origin.reject(Rejection::NotLeader);
            return Some(());
        }
        let mut batch = Batch::new(requests, BytesMut::new(), bytes, Arc::new(origin));
        (batch.ids, batch.layout_version) = (ids, layout_version);
        batch.set_outage_wait(locked(&self.presence).as_ref()?, Duration::ZERO);
        port.route(batch);
        Some(())
    }

    /// Tells the sender that its batches are delayed, but not lost.
    pub(super) fn report_progress(&self, now: Duration) {
        let mut reported_at = locked(&self.reported_at);
        if self.is_used.load(Ordering::Relaxed) && now >= *reported_at + PROGRESS_INTERVAL {
            *reported_at = now;
            // A report that cannot be sent is like one that is late.
            let _ = self.link.send(Lane::Urgent, forward::PROGRESS_FRAME);
        }
    }

    pub(super) fn close(&self) {
        locked(&self.presence).take();
    }
}

/// Sends the outcome of one batch back to the other shard.
struct RelayOrigin {
    link: Link,
    number: u64,
    ids: WriteIds,
}

impl RelayOrigin {
    fn reject(&self, why: Rejection) {
        let encode = |out: &mut BytesMut| forward::encode_rejection(self.number, why, out);
        self.close_unless(self.link.send_with(LANE, encode));
    }

    /// Closes the link if a reply could not be sent, so that the sender repeats its batches.
    fn close_unless(&self, sent: Result<(), SendError>) {
        if let Err(error) = sent {
            self.link.close(&error.to_string());
        }
    }
}

impl BatchOrigin for RelayOrigin {
    fn finish(&self, finished: FinishedBatch) {
        let reply = match relayed_outcome(self.ids, finished) {
            RelayedOutcome::Answered(reply) => reply,
            RelayedOutcome::Rejected(why) => return self.reject(why),
        };
        // A small reply must not wait behind megabytes that other clients have requested.
        if reply.replies.len() <= MAX_SMALL_BATCH_BYTES {
            return self
                .close_unless(self.link.send_with(LANE, |out| reply.encode(self.number, out)));
        }
        let mut head = BytesMut::new();
        reply.encode_header(self.number, &mut head);
        match self.link.send_long(Lane::Large, head.chain(reply.replies)) {
            Err(SendError::Full) => self.reject(Rejection::Lost),
            sent => self.close_unless(sent),
        }
    }

    fn take_receipt(&self, receipt: &KeysReply) -> bool {
        let encode = |out: &mut BytesMut| forward::encode_receipt(self.number, receipt, out);
        self.link.send_with(LANE, encode).is_ok()
    }
}
