//! Simulates one cluster of three servers that run the production driver, with a network that
//! delays messages and disks that delay syncs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::BytesMut;
use cluster::control::ToPeer;
use frontend::{Batch, BatchOrigin, FinishedBatch};
use model::operation::any_packed_keys;
use model::request::Request;
use model::shards::{Host, Layout};
use model::transaction::Reply;
use raft::{Envelope, Index, NodeId, Time};
use replica::requests::Now;
use state::command::{Action, Command, Payload};
use state::keystore::{Keystore, KeystoreLimits};

use super::server::{Checkpoint, Disk, SERVERS, Server};
use crate::oracle::Violation;
use crate::rng::Rng;

const TICK_US: Time = 50_000;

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
    /// How far the clocks of the cluster's machines are ahead.
    pub(super) skew_ms: u64,
    /// The size of the largest entry that a server has written.
    pub(super) largest_entry_bytes: usize,
    /// The keys that eviction entries have named, each with the index of its entry.
    pub(super) victims: BTreeSet<(Index, Vec<u8>)>,
}

enum Input {
    Raft(Envelope<Payload>),
    Clock(NodeId, ToPeer),
    Synced,
}

/// Checks the state of a cluster after one of its servers has applied entries that no other has.
pub(super) type Observer<'a> = &'a mut dyn FnMut(&Cluster, &Keystore) -> Result<(), Violation>;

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

    /// Returns the result of a transaction with a packed reply, once it has arrived. The result is
    /// `None` if the request failed because of a fault, and may or may not have been executed.
    pub(super) fn poll_packed(&self) -> Option<Option<Reply>> {
        Some(self.0.try_recv().ok()?.result_of_transaction().ok().map(Reply::unpacked))
    }
}

impl Cluster {
    pub(super) fn start(number: usize, now: Now, rng: &mut Rng, state: &Checkpoint) -> Self {
        let start = |id| Server::start(number, id, now, rng, Disk::with(state.clone()));
        let servers = Vec::from(SERVERS.map(start));
        let layouts = vec![servers[0].driver.keystore().settings().recorded_layout().cloned()];
        let (in_flight, isolated, applied, skew_ms, largest_entry_bytes) = Default::default();
        Cluster {
            number,
            layouts,
            servers,
            in_flight,
            isolated,
            applied,
            skew_ms,
            largest_entry_bytes,
            victims: BTreeSet::new(),
        }
    }

    fn newest(&self) -> &Server {
        self.servers
            .iter()
            .max_by_key(|it| it.driver.keystore().applied())
            .expect("the cluster runs")
    }

    /// Returns the newest state that a server has applied.
    pub(super) fn keystore(&self) -> &Keystore {
        self.newest().driver.keystore()
    }

    /// Returns the state from which `store restore` would start a copy of this cluster.
    pub(super) fn backup(&self) -> Checkpoint {
        let Server { driver, disk, .. } = self.newest();
        let mut backup = Checkpoint::of(driver.keystore(), driver.node().term().max(1), true);
        backup.message_bytes = disk.checkpoint.message_bytes;
        backup
    }

    /// Cuts the power of the leader or of all servers, which restart at once. Each server may or may
    /// not keep the batch that it was syncing.
    pub(super) fn cut_power(&mut self, now: Now, hits_all: bool, rng: &mut Rng) {
        let (now, leader) = (self.local(now), self.pick_leader(rng));
        for (index, server) in self.servers.iter_mut().enumerate() {
            if hits_all || leader == Some(index) {
                let mut disk = std::mem::take(&mut server.disk);
                disk.unsynced.take_if(|_| rng.chance(500));
                disk.sync();
                self.in_flight.retain(|(_, to, _)| *to != SERVERS[index]);
                *server = Server::start(self.number, SERVERS[index], now, rng, disk);
            }
        }
    }

    pub(super) fn set_limits(&mut self, limits: KeystoreLimits) {
        self.servers.iter_mut().for_each(|it| it.driver.keystore_mut().set_limits(limits));
    }

    /// Returns `now` as the cluster's machines see it.
    fn local(&self, now: Now) -> Now {
        Now { wall_ms: now.wall_ms + self.skew_ms, ..now }
    }

    pub(super) fn stop(&mut self) {
        self.servers.clear();
    }

    pub(super) fn is_running(&self) -> bool {
        !self.servers.is_empty()
    }

    /// Returns the id by which layouts refer to this cluster.
    pub(super) fn id(&self) -> String {
        Cluster::id_of(self.number)
    }

    pub(super) fn id_of(number: usize) -> String {
        format!("cluster-{number}")
    }

    /// Returns the address at which clients would reach the cluster `number`.
    pub(super) fn host_of(number: usize) -> Host {
        let address = ([10, 0, 0, number as u8], 5002).into();
        Host { client: address, peer: address }
    }

    /// Returns the newest committed layout.
    pub(super) fn layout(&self) -> Option<&Layout> {
        self.layouts.last()?.as_deref()
    }

    /// Submits `request` to a server that believes that it leads, if there is one.
    pub(super) fn submit(&mut self, now: Now, request: Request, rng: &mut Rng) -> Option<Pending> {
        let (now, index) = (self.local(now), self.pick_leader(rng)?);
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
    pub(super) fn step(
        &mut self,
        now: Now,
        rng: &mut Rng,
        observer: Observer<'_>,
    ) -> Result<(), Violation> {
        let now = self.local(now);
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
                Input::Synced => {
                    let mark = server.disk.sync().expect("a batch is being synced");
                    server.driver.handle_synced(now, mark);
                }
            }
        }
        for index in 0..self.servers.len() {
            let Server { driver, has_input, .. } = &mut self.servers[index];
            let is_tick = now.mono_us.is_multiple_of(TICK_US);
            if is_tick {
                driver.handle_tick(now);
            }
            if std::mem::take(has_input) || is_tick || driver.poll_timeout() <= now.mono_us {
                self.turn(index, now, rng);
                self.observe(index, observer)?;
            }
        }
        Ok(())
    }

    fn turn(&mut self, index: usize, now: Now, rng: &mut Rng) {
        let (own, Server { driver, actions, disk, .. }) =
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
            actions.log_is_busy = disk.unsynced.is_some();
            driver.poll_actions(now, actions, |_, _| {});
            actions.send.drain(..).for_each(|envelope| send(envelope.to, Input::Raft(envelope)));
            for (to, message) in actions.peer_messages.drain(..) {
                send(to, Input::Clock(own, message));
            }
            if let Some(persist) = actions.persist.take_if(|_| disk.unsynced.is_none()) {
                let sizes = persist.entries.iter().map(|entry| match &entry.body {
                    raft::Body::Command(payload) => payload.0.len(),
                    _ => 0,
                });
                self.largest_entry_bytes = sizes.fold(self.largest_entry_bytes, usize::max);
                self.victims.extend(persist.entries.iter().flat_map(victims_of));
                disk.unsynced = Some(persist);
                send(own, Input::Synced);
            }
            for fetch in std::mem::take(&mut actions.fetch) {
                driver.node_mut().fetched(now.mono_us, fetch.peer, disk.read(&fetch));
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
    fn observe(&mut self, index: usize, observer: Observer<'_>) -> Result<(), Violation> {
        let keystore = self.servers[index].driver.keystore();
        if keystore.applied() <= self.applied {
            return Ok(());
        }
        self.applied = keystore.applied();
        let layout = keystore.settings().recorded_layout().cloned();
        if self.layouts.last() != Some(&layout) {
            self.layouts.push(layout);
        }
        observer(self, keystore)
    }
}

/// Returns the keys that `entry` evicts, each with the entry's index.
fn victims_of(entry: &raft::Entry<Payload>) -> Vec<(Index, Vec<u8>)> {
    let raft::Body::Command(payload) = &entry.body else { return Vec::new() };
    match Command::decode(&payload.0).map(|command| command.action) {
        Ok(Action::Evict { keys, .. }) => {
            any_packed_keys(keys).map(|(_, key)| (entry.index, key.to_vec())).collect()
        }
        _ => Vec::new(),
    }
}
