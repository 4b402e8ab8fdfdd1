//! Three real drivers, with a network that delays messages and disks that delay syncs.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::BytesMut;
use cluster::control::{MemberInfo, ToPeer};
use cluster::ids::{ClusterId, FolderId};
use frontend::{Batch, BatchOrigin, FinishedBatch};
use model::request::Request;
use model::shards::{Host, Layout};
use model::version::NEWEST;
use raft::{
    Config, DurableMark, Envelope, HardState, Index, Membership, NodeId, RestoredState,
    SnapshotMeta, Time,
};
use replica::requests::{Actions, Driver, Node, Now, ProcessInfo, encode_raft_info};
use state::command::Payload;
use state::keystore::{Keystore, KeystoreLimits};

use super::invariants;
use crate::disk::{decode_keystore, encode_keystore};
use crate::oracle::Violation;
use crate::rng::Rng;

const SERVERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

const TICK_MS: u64 = 50;

/// The longest delay of a message or a sync.
const MAX_DELAY_US: Time = 6_000;

pub(super) struct Cluster {
    /// The cluster's position in the scene.
    pub(super) number: usize,
    /// Every layout that the cluster has committed, in order. The first is its initial one.
    pub(super) layouts: Vec<Option<Arc<Layout>>>,
    servers: Vec<Server>,
    /// The inputs that are on their way, with their times of arrival and their recipients.
    in_flight: Vec<(Time, NodeId, Input)>,
    /// A server that is cut off from the others, and the period for which it is.
    isolated: Option<(NodeId, std::ops::Range<Time>)>,
    /// The highest index that any server has applied.
    applied: Index,
}

struct Server {
    driver: Driver,
    actions: Actions,
    is_syncing: bool,
    has_input: bool,
}

enum Input {
    Raft(Envelope<Payload>),
    Clock(NodeId, ToPeer),
    Synced(DurableMark),
}

/// The reply to a request that has been submitted.
pub(super) struct Pending(Receiver<FinishedBatch>);

struct Origin(Sender<FinishedBatch>);

impl BatchOrigin for Origin {
    fn finish(&self, finished: FinishedBatch) {
        // The client may have given up.
        let _ = self.0.send(finished);
    }
}

impl Pending {
    /// Returns the reply as a client receives it, once it has arrived.
    pub(super) fn poll(&self) -> Option<String> {
        let finished = self.0.try_recv().ok()?;
        Some(match finished.complete {
            true => String::from_utf8_lossy(&finished.out.into_text()).into_owned(),
            false => "-UNKNOWN the server has stopped".to_owned(),
        })
    }
}

impl Cluster {
    pub(super) fn new(number: usize, now: Now, rng: &mut Rng) -> Self {
        let empty = || (Keystore::new(KeystoreLimits::default()), SnapshotMeta::default());
        Cluster::start(number, now, rng, empty)
    }

    /// Starts a new cluster from a backup of this one, as `store restore` does.
    pub(super) fn restore(&self, number: usize, now: Now, rng: &mut Rng) -> Self {
        let drivers = self.servers.iter().map(|server| &server.driver);
        let newest = drivers.max_by_key(|it| it.keystore().applied()).expect("there are servers");
        let (index, term) = (newest.keystore().applied(), newest.node().term());
        let meta = SnapshotMeta { index, term, membership: membership() };
        let backup = encode_keystore(&newest.keystore().freeze().for_restore(), &meta);
        let backup = backup.expect("no memory error has occurred");
        Cluster::start(number, now, rng, || decode_keystore(&backup).expect("the backup is intact"))
    }

    fn start(
        number: usize,
        now: Now,
        rng: &mut Rng,
        state: impl Fn() -> (Keystore, SnapshotMeta),
    ) -> Self {
        let servers = Vec::from(SERVERS.map(|id| Server::new(number, id, now, rng, state())));
        let layouts = vec![servers[0].driver.keystore().settings().recorded_layout().cloned()];
        Cluster { number, layouts, servers, in_flight: Vec::new(), isolated: None, applied: 0 }
    }

    pub(super) fn stop(&mut self) {
        self.servers.clear();
    }

    pub(super) fn is_running(&self) -> bool {
        !self.servers.is_empty()
    }

    /// Returns the id by which layouts refer to this cluster.
    pub(super) fn id(&self) -> String {
        format!("cluster-{}", self.number)
    }

    /// Returns the address at which clients would reach this cluster.
    pub(super) fn host(&self) -> Host {
        let address = ([10, 0, 0, self.number as u8], 5002).into();
        Host { client: address, peer: address }
    }

    /// Returns the newest committed layout.
    pub(super) fn layout(&self) -> Option<&Layout> {
        self.layouts.last()?.as_deref()
    }

    /// Submits `request` to a server that believes that it leads, if there is one.
    pub(super) fn submit(&mut self, now: Now, request: Request, rng: &mut Rng) -> Option<Pending> {
        let index = self.pick_leader(rng)?;
        let server = &mut self.servers[index];
        let (sender, receiver) = channel();
        let batch = Batch::new(vec![request], BytesMut::new(), 0, Arc::new(Origin(sender)));
        server.driver.handle_client(now, batch);
        server.has_input = true;
        Some(Pending(receiver))
    }

    /// Cuts off the leader, after a delay in which its newest entries may or may not get out.
    pub(super) fn isolate_leader(&mut self, now: Now, rng: &mut Rng) {
        let start = now.mono_us + rng.below(2 * MAX_DELAY_US);
        let period = start..start + rng.between(100_000, 1_000_000);
        self.isolated = self.pick_leader(rng).map(|index| (SERVERS[index], period));
    }

    fn pick_leader(&self, rng: &mut Rng) -> Option<usize> {
        let leads = |index: &usize| self.servers[*index].driver.node().is_leader();
        let leaders = Vec::from_iter((0..self.servers.len()).filter(leads));
        (!leaders.is_empty()).then(|| *rng.pick(&leaders))
    }

    /// Delivers the inputs that are due, and runs a turn of each server that has work.
    pub(super) fn step(&mut self, now: Now, rng: &mut Rng) -> Result<(), Violation> {
        let due = Vec::from_iter(self.in_flight.extract_if(.., |(at, ..)| *at <= now.mono_us));
        for (_, to, input) in due {
            let server = &mut self.servers[to.0 as usize - 1];
            server.has_input = true;
            match input {
                Input::Raft(envelope) => server.driver.handle_message(now, envelope),
                Input::Clock(from, message) => {
                    let answer = server.driver.handle_clock_message(now, from, &message);
                    server.actions.peer_messages.extend(answer.map(|answer| (from, answer)));
                }
                Input::Synced(mark) => {
                    server.is_syncing = false;
                    server.driver.handle_synced(now, mark);
                }
            }
        }
        for index in 0..self.servers.len() {
            let Server { driver, has_input, .. } = &mut self.servers[index];
            let is_tick = now.wall_ms.is_multiple_of(TICK_MS);
            if is_tick {
                driver.handle_tick(now);
            }
            if std::mem::take(has_input) || is_tick || driver.poll_timeout() <= now.mono_us {
                self.turn(index, now, rng);
                self.observe(index)?;
            }
        }
        Ok(())
    }

    fn turn(&mut self, index: usize, now: Now, rng: &mut Rng) {
        let (own, Server { driver, actions, is_syncing, .. }) =
            (SERVERS[index], &mut self.servers[index]);
        let isolated = self.isolated.as_ref().filter(|(_, period)| period.contains(&now.mono_us));
        let is_cut = |to: NodeId| to != own && isolated.is_some_and(|it| [own, to].contains(&it.0));
        let mut send = |to: NodeId, input: Input| {
            if !is_cut(to) {
                self.in_flight.push((now.mono_us + rng.below(MAX_DELAY_US), to, input));
            }
        };
        driver.handle_timeout(now);
        driver.work_in_background(now);
        loop {
            actions.log_is_busy = *is_syncing;
            driver.poll_actions(now, actions, |_, _| {});
            actions.send.drain(..).for_each(|envelope| send(envelope.to, Input::Raft(envelope)));
            for (to, message) in actions.peer_messages.drain(..) {
                send(to, Input::Clock(own, message));
            }
            if let Some(persist) = actions.persist.take_if(|_| !*is_syncing) {
                *is_syncing = true;
                send(own, Input::Synced(persist.mark));
            }

            // A server that has lost the lead has no link for forwarding, so its requests time out.
            for forward in std::mem::take(&mut actions.forward) {
                driver.handle_forward_failed(now, forward.to, forward.number);
            }
            for task in std::mem::take(&mut actions.tasks) {
                driver.handle_task_result(now, *task.run());
            }
            actions.digests.clear();
            driver.apply(now);
            if !driver.wants_poll(actions) {
                break;
            }
        }
        driver.end_turn();
    }

    /// Checks a server's state, and records its layout if no other server has applied more.
    fn observe(&mut self, index: usize) -> Result<(), Violation> {
        let keystore = self.servers[index].driver.keystore();
        if keystore.applied() <= self.applied {
            return Ok(());
        }
        self.applied = keystore.applied();
        let layout = keystore.settings().recorded_layout().cloned();
        if self.layouts.last() != Some(&layout) {
            self.layouts.push(layout);
        }
        invariants::check_stored_keys(self.number, keystore)
    }
}

fn member_info(id: NodeId) -> MemberInfo {
    MemberInfo {
        folder: FolderId(u128::from(id.0)),
        name: format!("srv-{}", id.0),
        peer: ([127, 0, 0, 1], 7000 + id.0 as u16).into(),
        client: ([127, 0, 0, 1], 11000 + id.0 as u16).into(),
        incarnation: None,
        standby: false,
    }
}

fn membership() -> Membership {
    Membership::from_voters(SERVERS.map(|id| (id, encode_raft_info(&member_info(id)))))
}

impl Server {
    fn new(
        cluster: usize,
        id: NodeId,
        now: Now,
        rng: &mut Rng,
        (keystore, meta): (Keystore, SnapshotMeta),
    ) -> Self {
        let restored = RestoredState {
            hard_state: HardState { term: meta.term, vote: None },
            commit: meta.index,
            snapshot: SnapshotMeta { membership: membership(), ..meta },
            spans: Vec::new(),
            memberships: Vec::new(),
            entries: Vec::new(),
            floor: None,
        };
        let process = ProcessInfo {
            info: member_info(id),
            cluster: ClusterId(cluster as u128 + 1),
            pid: 1,
            counters: Arc::default(),
            started_ms: now.wall_ms,
            session_seed: rng.next(),
            newest: NEWEST,
        };
        let node = Node::new(now.mono_us, Config::new(id, rng.next()), restored);
        let mut driver = Driver::new(node, keystore, process);
        driver.limit_scripts_by_steps();
        for peer in SERVERS.into_iter().filter(|peer| *peer != id) {
            driver.handle_link_up(peer, NEWEST);
        }
        Server { driver, actions: Actions::default(), is_syncing: false, has_input: true }
    }
}
