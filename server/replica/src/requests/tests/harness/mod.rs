//! A test cluster of drivers that exchange real encoded frames. The test controls when disk writes
//! complete and how the clock advances.

mod clients;
mod clocks;
mod forward_origin;
mod threads;

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cluster::control::MemberInfo;
use cluster::forward::{self, ForwardFrame, decode_requests};
use cluster::ids::{ClusterId, FolderId};
use frontend::Batch;
use model::limits::MAX_LONG_FRAME_BYTES;
use model::request::Request;
use model::version::NEWEST;
use raft::{
    Config, DurableMark, Envelope, HardState, Membership, Message, NodeId, RestoredState,
    SnapshotMeta,
};
use state::keystore::{Keystore, KeystoreLimits};

use crate::control::network::wire;
use crate::requests::{
    Actions, DigestReport, Driver, Forward, ForwardId, Forwarder, IntegrityFailure, Node, Now,
    ProcessInfo, Rejection,
};
use forward_origin::ForwardOrigin;

const STEP_MS: u64 = 10;

/// Far more frames than any test needs while the clock stands still. Exceeding this means that the
/// servers are replying to each other forever.
const MAX_FRAMES_AT_ONCE: usize = 2_000;

/// Far more rounds than a turn needs.
const MAX_ROUNDS: usize = 100;

/// The kind of a frame, by which tests count or hold frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Heartbeat,
    ReadIndex,
    OtherRaft,
    Open,
    Requests,
    Reply,
    Rejection,
    Digest,
    Time,
}

#[derive(Clone)]
pub(super) struct Frame {
    from: u64,
    to: u64,
    kind: Kind,
    pub(super) bytes: Bytes,
}

/// A test cluster whose servers are numbered from 1.
pub(super) struct Cluster {
    servers: Vec<Server>,
    now: Now,
    frames: VecDeque<Frame>,
    cut: BTreeSet<(u64, u64)>,
    /// Frames of this kind are diverted into `held` instead of being delivered.
    holding: Option<Kind>,
    pub(super) held: Vec<Frame>,
    sent: Vec<(u64, Kind)>,
    /// The rejections sent to load balancers, with their batch numbers.
    pub(super) told: Vec<(u64, Rejection)>,
}

struct Server {
    driver: Driver,
    actions: Actions,
    /// How far the server's wall clock is ahead of the true time.
    wall_ahead_ms: i64,
    slow_disk: bool,
    /// Whether long transactions wait for [`Cluster::run_tasks`].
    slow_threads: bool,
    /// Whether inputs are handled between the turns that apply a backlog.
    slow_apply: bool,
    /// Set by `slow_transactions`, which renews the budget for transactions only when the clock
    /// advances. Holds the time of the last renewal.
    renewed_at: Option<raft::Time>,
    /// The batch that a slow disk is currently writing.
    writing: Option<DurableMark>,
    /// Whether sending forwarded requests fails, as if there were no link.
    no_link: bool,
    failures: Vec<IntegrityFailure>,
    replies: Arc<Mutex<Vec<(u64, Bytes)>>>,
}

/// Returns whether a forwarded batch is a request to open the forwarder's session.
fn opens_session(sent: &Forward) -> bool {
    let requests = decode_requests(sent.requests.clone().into_text().freeze()).expect("requests");
    sent.ids.session == 0 && requests.iter().any(Request::is_write)
}

fn peer(id: ForwardId) -> u64 {
    match id.from {
        Forwarder::Peer(peer) => peer.0,
        Forwarder::LoadBalancer(link) => unreachable!("no load balancer with link {link}"),
    }
}

fn info(id: u64) -> MemberInfo {
    MemberInfo {
        folder: FolderId(u128::from(id)),
        name: format!("srv-{id}"),
        peer: ([127, 0, 0, 1], 7000 + id as u16).into(),
        client: ([127, 0, 0, 1], 11000 + id as u16).into(),
        incarnation: None,
        standby: false,
    }
}

impl Cluster {
    /// Creates `count` servers without a leader.
    pub(super) fn new(count: u64) -> Self {
        Cluster::with(count, |_| {})
    }

    pub(super) fn with(count: u64, set: impl Fn(&mut Config)) -> Self {
        let infos = (1..=count)
            .map(|id| (NodeId(id), serde_json::to_vec(&info(id)).expect("plain data").into()));
        let membership = Membership::from_voters(infos);
        let now = Now { mono_us: 1_000_000, wall_ms: 1_700_000_000_000 };
        let servers = (1..=count).map(|id| Server::new(now, id, &membership, &set)).collect();
        Cluster {
            servers,
            now,
            frames: VecDeque::new(),
            cut: BTreeSet::new(),
            holding: None,
            held: Vec::new(),
            sent: Vec::new(),
            told: Vec::new(),
        }
    }

    /// Creates `count` servers with server 1 as the leader. They have the newest format already, so
    /// that the first write is no barrier.
    pub(super) fn led(count: u64) -> Self {
        let mut cluster = Cluster::new(count);
        (1..=count).for_each(|id| cluster.driver(id).keystore_mut().raise_format(NEWEST));
        cluster.elect(1);
        cluster
    }

    fn server(&mut self, id: u64) -> &mut Server {
        &mut self.servers[id as usize - 1]
    }

    pub(super) fn driver(&mut self, id: u64) -> &mut Driver {
        &mut self.server(id).driver
    }

    /// Runs turns and delivers frames until the cluster is idle.
    pub(super) fn run(&mut self) {
        for id in 1..=self.servers.len() as u64 {
            self.turn(id);
        }
        let mut carried = 0;
        while let Some(frame) = self.frames.pop_front() {
            carried += 1;
            assert!(carried < MAX_FRAMES_AT_ONCE, "the servers never fall silent");
            let to = frame.to;
            self.deliver(&frame);
            self.turn(to);
        }
    }

    /// Advances the clock in steps of `STEP_MS`, ticking all servers at each step.
    pub(super) fn advance_ms(&mut self, time_ms: u64) {
        for _ in 0..time_ms / STEP_MS {
            self.now.mono_us += STEP_MS * 1000;
            self.now.wall_ms += STEP_MS;
            for id in 1..=self.servers.len() as u64 {
                let now = self.now_at(id);
                self.driver(id).handle_tick(now);
                self.tell_progress(id);
            }
            self.run();
        }
    }

    /// Advances the clock in steps of one millisecond, without ticks or heartbeats.
    pub(super) fn pass_ms(&mut self, time_ms: u64) {
        for _ in 0..time_ms {
            self.now.mono_us += 1000;
            self.now.wall_ms += 1;
            self.run();
        }
    }

    pub(super) fn elect(&mut self, id: u64) {
        let now = self.now;
        self.driver(id).node_mut().campaign(now.mono_us);
        self.run();
        assert!(self.driver(id).node().is_leader(), "server {id} leads");
    }

    /// Drops all future frames to and from `id`. Frames already in flight still arrive.
    pub(super) fn isolate(&mut self, id: u64) {
        for other in 1..=self.servers.len() as u64 {
            self.cut.extend([(id, other), (other, id)]);
        }
    }

    /// Drops all future frames from `from` to `to`.
    pub(super) fn cut(&mut self, from: u64, to: u64) {
        self.cut.insert((from, to));
    }

    /// Holds back frames of this kind until `release` is called.
    pub(super) fn hold(&mut self, kind: Kind) {
        self.holding = Some(kind);
    }

    /// Delivers each held frame `times` times, and stops holding frames.
    pub(super) fn release(&mut self, times: usize) {
        self.holding = None;
        for frame in std::mem::take(&mut self.held) {
            self.frames.extend(std::iter::repeat_n(frame, times));
        }
        self.run();
    }

    /// Breaks the link between two servers, dropping the frames in flight.
    pub(super) fn break_link(&mut self, one: u64, other: u64) {
        let now = self.now;
        self.frames.retain(|frame| ![(one, other), (other, one)].contains(&(frame.from, frame.to)));
        self.driver(one).handle_link_lost(now, NodeId(other));
        self.driver(other).handle_link_lost(now, NodeId(one));
        self.run();
    }

    pub(super) fn heal(&mut self) {
        self.cut.clear();
    }

    /// Sets whether server `id` fails to send forwarded requests.
    pub(super) fn set_no_link(&mut self, id: u64, no_link: bool) {
        self.server(id).no_link = no_link;
    }

    /// Returns the integrity failures that a server has detected since the last call.
    pub(super) fn take_failures(&mut self, id: u64) -> Vec<IntegrityFailure> {
        std::mem::take(&mut self.server(id).failures)
    }

    /// Makes a server's future writes durable only when [`Cluster::sync`] is called.
    pub(super) fn slow_disk(&mut self, id: u64) {
        self.server(id).slow_disk = true;
    }

    /// Completes the slow disk's current batch or, if there is none, advances the clock by one
    /// step.
    pub(super) fn play_slowly(&mut self, id: u64) {
        if self.server(id).writing.is_some() {
            self.sync(id);
        } else {
            self.advance_ms(STEP_MS);
        }
    }

    /// Completes the disk's current batch, and runs the cluster so that the next one starts.
    pub(super) fn sync(&mut self, id: u64) {
        let now = self.now;
        let server = self.server(id);
        let mark = server.writing.take().expect("a batch is with the disk");
        server.driver.handle_synced(now, mark);
        self.run();
    }

    /// Makes the leader `from` start a snapshot transfer to server `to` that does not finish.
    pub(super) fn begin_snapshot(&mut self, from: u64, to: u64) {
        let now = self.now;
        let status = self.driver(from).node().status();
        let meta = SnapshotMeta {
            index: status.last_index + 1,
            term: status.term,
            membership: (*status.membership).clone(),
        };
        let message = Message::SnapshotChunk { meta, offset: 0, data: vec![0; 10], done: false };
        let from = NodeId(from);
        let to = NodeId(to);
        let term = status.term;
        let server = self.server(to.0);
        server.driver.handle_message(now, Envelope { from, to, term, message });
        server.driver.poll_actions(now, &mut server.actions, |_, _| {});
        assert_eq!(server.actions.snapshots.drain(..).count(), 1);
    }

    /// Returns how many frames of this kind a server has sent since the last call.
    pub(super) fn take_sent(&mut self, id: u64, kind: Kind) -> usize {
        let before = self.sent.len();
        self.sent.retain(|sent| *sent != (id, kind));
        before - self.sent.len()
    }

    pub(super) fn last_index(&mut self, id: u64) -> u64 {
        self.driver(id).node().status().last_index
    }

    /// Runs one turn of a server, as the control loop does.
    pub(super) fn turn(&mut self, id: u64) {
        let now = self.now_at(id);
        let mut rounds = 0;
        loop {
            rounds += 1;
            assert!(rounds < MAX_ROUNDS, "the turn of server {id} never ends");
            let server = self.server(id);
            server.driver.poll_actions(now, &mut server.actions, |_, _| {});
            self.carry_out(id);
            self.tick_threads(id);
            let server = self.server(id);
            if server.writing.is_none()
                && let Some(persist) = server.actions.persist.take()
            {
                if server.slow_disk {
                    server.writing = Some(persist.mark);
                } else {
                    server.driver.handle_synced(now, persist.mark);
                    continue;
                }
            }
            server.driver.apply(now);
            let is_same_step = server.renewed_at == Some(now.mono_us);
            let kept = is_same_step.then(|| std::mem::take(&mut server.driver.executor.pacing));
            server.driver.end_turn();
            kept.into_iter().for_each(|kept| server.driver.executor.pacing = kept);
            server.renewed_at = server.renewed_at.and(Some(now.mono_us));
            assert_eq!(server.driver.last_work().overdraft, 0, "server {id} exceeds its budget");
            if !server.driver.wants_poll(&server.actions)
                && (server.slow_apply || !server.driver.local.has_more_to_apply())
            {
                break;
            }
        }
        let replies = std::mem::take(&mut *self.server(id).replies.lock().unwrap());
        for (to, bytes) in replies {
            self.send(id, to, Kind::Reply, bytes);
        }
    }

    fn carry_out(&mut self, id: u64) {
        let now = self.now;
        let server = self.server(id);
        let no_link = server.no_link;
        let actions = &mut server.actions;
        assert!(actions.fetch.is_empty() && actions.snapshots.is_empty(), "logs stay in memory");
        let messages = std::mem::take(&mut actions.send);
        let forwards = std::mem::take(&mut actions.forward);
        let refusals = std::mem::take(&mut actions.refuse);
        let digests = std::mem::take(&mut actions.digests);
        server.failures.extend(actions.integrity_failure.take());
        for (peer, message) in std::mem::take(&mut server.actions.peer_messages) {
            self.send(id, peer.0, Kind::Time, serde_json::to_vec(&message).unwrap().into());
        }
        for (leader, report) in digests {
            let mut frame = BytesMut::new();
            forward::encode_digest(report.index, report.digest, &mut frame);
            self.send(id, leader.0, Kind::Digest, frame.freeze());
        }
        for envelope in messages {
            let mut frame = BytesMut::new();
            wire::encode(&envelope, &mut frame);
            let kind = match envelope.message {
                Message::Heartbeat { .. } => Kind::Heartbeat,
                Message::ReadIndex { .. } => Kind::ReadIndex,
                _ => Kind::OtherRaft,
            };
            self.send(id, envelope.to.0, kind, frame.freeze());
        }
        for sent in forwards {
            if no_link {
                self.driver(id).handle_forward_failed(now, sent.to, sent.number);
                continue;
            }
            let mut frame = BytesMut::new();
            let kind = if opens_session(&sent) { Kind::Open } else { Kind::Requests };
            let to = sent.to.0;
            sent.encode(&mut frame);
            self.send(id, to, kind, frame.freeze());
        }
        for refused in refusals {
            if let Forwarder::LoadBalancer(_) = refused.id.from {
                self.told.push((refused.id.number, refused.why));
                continue;
            }
            let mut frame = BytesMut::new();
            refused.encode(&mut frame);
            self.send(id, peer(refused.id), Kind::Rejection, frame.freeze());
        }
    }

    fn send(&mut self, from: u64, to: u64, kind: Kind, bytes: Bytes) {
        assert!(bytes.len() <= MAX_LONG_FRAME_BYTES, "a frame that no link carries");
        self.sent.push((from, kind));
        let frame = Frame { from, to, kind, bytes };
        if self.cut.contains(&(from, to)) {
            return;
        }
        if self.holding == Some(kind) {
            self.held.push(frame);
        } else {
            self.frames.push_back(frame);
        }
    }

    fn deliver(&mut self, frame: &Frame) {
        let now = self.now_at(frame.to);
        let from = NodeId(frame.from);
        let server = self.server(frame.to);
        let is_raft = matches!(frame.kind, Kind::Heartbeat | Kind::ReadIndex | Kind::OtherRaft);
        if is_raft {
            let envelope = wire::decode(&frame.bytes).expect("a message");
            return server.driver.handle_message(now, envelope);
        }
        if frame.kind == Kind::Time {
            let message = serde_json::from_slice(&frame.bytes).expect("a message");
            let answer = server.driver.handle_clock_message(now, from, &message);
            return server.actions.peer_messages.extend(answer.map(|answer| (from, answer)));
        }
        match forward::decode_forward(&frame.bytes).expect("a request or its answer") {
            ForwardFrame::Requests { number, ids, requests } => {
                let from = ForwardId { from: Forwarder::Peer(from), number };
                let replies = Arc::clone(&server.replies);
                let bytes = requests.len();
                let requests = decode_requests(requests).expect("requests");
                let origin = Arc::new(ForwardOrigin { from, replies });
                let batch = Batch::new(requests, BytesMut::new(), bytes, origin);
                server.driver.handle_forwarded(now, from, ids, batch);
            }
            ForwardFrame::Reply { number, reply } => {
                server.driver.handle_forward_reply(now, from, number, &reply);
            }
            ForwardFrame::Digest { index, digest } => {
                server.driver.local.handle_digest(now, from, DigestReport { index, digest });
            }
            other => panic!("a driver does not send {other:?}"),
        }
    }
}

impl Server {
    fn new(now: Now, id: u64, membership: &Membership, set: &impl Fn(&mut Config)) -> Self {
        let mut config = Config::new(NodeId(id), id);
        set(&mut config);
        let restored = RestoredState {
            hard_state: HardState::default(),
            snapshot: SnapshotMeta { membership: membership.clone(), ..SnapshotMeta::default() },
            spans: Vec::new(),
            memberships: Vec::new(),
            entries: Vec::new(),
            floor: None,
            commit: 0,
        };
        let process = ProcessInfo {
            info: info(id),
            cluster: ClusterId(0xc0ffee),
            pid: 4711,
            counters: Arc::default(),
            started_ms: now.wall_ms,
            session_seed: id,
            newest: NEWEST,
        };
        let node = Node::new(now.mono_us, config, restored);
        let keystore = Keystore::new(KeystoreLimits::default());
        let mut driver = Driver::new(node, keystore, process);
        driver.limit_scripts_by_steps();
        let peers = membership.members.keys().filter(|peer| peer.0 != id);
        peers.for_each(|peer| driver.local.handle_link_up(*peer, NEWEST));
        Server {
            driver,
            actions: Actions::default(),
            wall_ahead_ms: 0,
            slow_disk: false,
            slow_threads: false,
            slow_apply: false,
            renewed_at: None,
            writing: None,
            no_link: false,
            failures: Vec::new(),
            replies: Arc::default(),
        }
    }
}
