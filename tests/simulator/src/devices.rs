//! The simulated devices through which a server's loop performs I/O. They record messages and tasks
//! in [`Outgoing`] for the simulation to execute.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use cluster::control::{Incarnation, ToLb};
use cluster::ids::ServerId;
use frontend::BatchOrigin;
use lb::cluster::registry::LinkId;
use raft::{Envelope, Fetch, Index, NodeId, Output, Persist, SnapshotMeta, SnapshotTask};
use replica::control::network::wire;
use replica::control::progress::{SnapshotProgress, StartupStep};
use replica::control::{
    BackupStore, CheckpointStore, ClientPort, CpuUsage, DataDirMetadata, Leader, Links,
    LoadBalancers, LogStore, Monitor, Peers, SnapshotStore, Threads,
};
use replica::requests::{Driver, DumpState, ForwardId, Forwarder, Node, Task};
use state::command::Payload;
use state::keystore::{FrozenKeystore, Keystore};

use crate::control::number_of;
use crate::dials::Watching;
use crate::disk::Disk;
use crate::host::{DiskMode, Errand, Outgoing};
use crate::network::Lane;
use crate::oracle::Violation;
use crate::plan::MAX_HOSTS;
use crate::process::Ports;

pub(crate) struct VirtualDevices<'a> {
    pub(crate) host: usize,
    pub(crate) disk: &'a mut Disk,
    pub(crate) disk_mode: DiskMode,
    pub(crate) ports: &'a mut Ports,
    pub(crate) out: &'a mut Outgoing,
}

impl VirtualDevices<'_> {
    fn expect_synced(&mut self, what: &str) {
        if self.disk.unsynced().is_some() && !self.out.acks_before_sync {
            self.out
                .watch
                .fail(Violation::new("only batches overlap with a sync of the log", what));
        }
    }
}

fn lane_of(lane: transport::Lane) -> Lane {
    match lane {
        transport::Lane::Urgent => Lane::Urgent,
        transport::Lane::Bulk | transport::Lane::Snapshot => Lane::Bulk,
        transport::Lane::Request | transport::Lane::Large => Lane::Request,
        transport::Lane::Control => Lane::Control,
    }
}

impl Links for VirtualDevices<'_> {
    fn send(&mut self, envelope: &Envelope<Payload>) {
        let lane = lane_of(wire::lane_of(&envelope.message));
        self.out.say(envelope.to, lane, |frame| wire::encode(envelope, frame));
        if self.out.watch.trace.is_on() {
            self.out.watch.trace.message(envelope);
        }
    }

    fn send_frame(
        &mut self,
        to: Forwarder,
        lane: transport::Lane,
        write: impl FnOnce(&mut BytesMut),
    ) -> bool {
        match to {
            Forwarder::Peer(peer) => self.out.say(peer, lane_of(lane), write),
            Forwarder::LoadBalancer(link) => {
                let mut frame = BytesMut::new();
                write(&mut frame);
                self.out.routed.push((LinkId(link), frame.freeze()));
            }
        }
        true
    }

    fn reply_handle(&mut self, id: ForwardId) -> Option<Arc<dyn BatchOrigin>> {
        Some(self.ports.way_back(id))
    }

    fn close_link(&mut self, to: Forwarder, why: &str) -> bool {
        if why.starts_with("frame refused") {
            let what = format!("of {to:?}: {why}");
            self.out.watch.fail(Violation::new("servers understand each other", what));
        }
        if let Forwarder::Peer(peer) = to {
            self.out.errands.push(Errand::CloseLink(peer));
        }
        true
    }

    /// Hosts with slow links only exist in runs in which server 1 is on host 0, and so on.
    fn path_stats(&self, peer: NodeId) -> Option<transport::PathStats> {
        let peer = (peer.0 as usize - 1).min(MAX_HOSTS - 1);
        Some(self.out.paths.measured(self.out.watch.trace.now, self.host, peer))
    }
}

impl Peers for VirtualDevices<'_> {
    /// Links are opened when a message is sent. The loop hears of closed ones through
    /// [`Input::LinkLost`](replica::control::Input::LinkLost).
    fn set_members(&mut self, driver: &Driver) -> Vec<NodeId> {
        self.out.turned_away.extend(self.ports.set_members(driver));
        Vec::new()
    }

    fn prune_links(&mut self, _: &Driver) {}

    /// Servers do not move in the simulation.
    fn set_member_addresses(&mut self, _: &[(ServerId, SocketAddr)]) {}

    fn watch(&mut self, leader: Option<Leader>) {
        if self.ports.watching.as_ref().map(|watching| watching.leader) != leader {
            self.ports.watching = leader.map(Watching::new);
            self.ports.watches += 1;
            self.out.errands.push(Errand::Dial);
        }
    }
}

impl LoadBalancers for VirtualDevices<'_> {
    fn send_to_lb(&mut self, lb: SocketAddr, message: ToLb) {
        self.out.to_lbs.push((number_of(lb), message));
    }

    fn report(&mut self, _: &Driver) {
        self.out.reports = true;
    }
}

impl ClientPort for VirtualDevices<'_> {
    fn close_to_clients(&mut self) {
        self.ports.closed = true;
    }
}

impl Monitor for VirtualDevices<'_> {
    fn cpu_usage(&self) -> CpuUsage {
        CpuUsage::default()
    }

    fn report_progress(&mut self, step: StartupStep) {
        self.out.watch.trace.here(|| format!("{step:?}"));
        self.ports.catch_up.note(&step);
    }

    fn observe(&mut self, node: &Node, output: &Output<Payload>) {
        self.out.watch.observe(node, output);
        if let Err(violation) = self.ports.catch_up.check(node) {
            self.out.watch.fail(violation);
        }
    }
}

impl LogStore for VirtualDevices<'_> {
    fn write(&mut self, persist: Persist<Payload>, commit: Index) {
        if let Some(why) = self.disk.refuses(&persist) {
            self.out.watch.fail(Violation::new("the log takes every batch", why));
        }
        self.ports.reasons.wrote(&persist);
        self.disk.write(persist, commit);
        self.out.errands.push(Errand::Sync);
    }

    fn record_commit(&mut self, commit: Index) -> bool {
        self.expect_synced("a commit is noted in it");
        let has_room = self.disk_mode != DiskMode::Full;
        if has_room {
            self.disk.commit = self.disk.commit.max(commit);
        }
        has_room
    }

    fn fetch(&mut self, fetch: Fetch) {
        self.out.errands.push(Errand::Fetch(fetch));
    }

    fn compact(&mut self, first: Index) {
        self.disk.compact(first);
    }
}

impl CheckpointStore for VirtualDevices<'_> {
    fn write_checkpoint(
        &mut self,
        state: FrozenKeystore,
        meta: SnapshotMeta,
        _: Option<DumpState>,
    ) {
        if let Err(violation) = self.ports.reasons.check() {
            self.out.watch.fail(violation);
        }
        self.out.errands.push(Errand::Checkpoint(Box::new((state, meta))));
    }

    /// Simulated checkpoints keep to no pace.
    fn hurry_checkpoint(&mut self) {}
}

impl SnapshotStore for VirtualDevices<'_> {
    fn read_chunk(&mut self, peer: NodeId, index: Index, offset: u64) {
        self.out.errands.push(Errand::Chunk(SnapshotTask::Read { peer, index, offset }));
    }

    fn forget_snapshot(&mut self, peer: NodeId) {
        self.ports.sent.remove(&peer);
    }

    fn write_chunk(&mut self, meta: SnapshotMeta, offset: u64, data: Vec<u8>, done: bool) {
        self.out.errands.push(Errand::Chunk(SnapshotTask::Write { meta, offset, data, done }));
    }

    fn snapshot_progress(&self) -> Option<SnapshotProgress> {
        let (_, bytes) = self.disk.arriving.as_ref()?;
        Some(SnapshotProgress { bytes: bytes.len() as u64, permille: 0 })
    }

    fn place_snapshot(&mut self, meta: &SnapshotMeta) {
        self.expect_synced("a snapshot replaces it");
        match self.disk.arriving.take().filter(|(arrived, _)| arrived == meta) {
            // From now on, a start finds the snapshot, and perhaps a log that does not connect to
            // it.
            Some((meta, bytes)) => {
                self.disk.put_checkpoint(meta.clone(), bytes);
                self.out.errands.push(Errand::Place(meta));
            }
            None => {
                let what = format!("at {}", meta.index);
                let rule = "a snapshot that has arrived is there until it is in place";
                self.out.watch.fail(Violation::new(rule, what));
            }
        }
    }

    fn remove_partial(&mut self) {
        self.disk.arriving = None;
    }

    fn drop_in_background(&mut self, _: Keystore) {}
}

impl Threads for VirtualDevices<'_> {
    fn run(&mut self, task: Task) {
        self.out.errands.push(Errand::Run(Box::new(task)));
    }
}

impl BackupStore for VirtualDevices<'_> {}

impl DataDirMetadata for VirtualDevices<'_> {
    fn incarnations(&self) -> Vec<Incarnation> {
        self.disk.incarnations.chain()
    }

    fn confirm_incarnation(&mut self, incarnation: Incarnation) {
        self.disk.incarnations.confirm(incarnation);
    }

    fn request_refetch(&mut self, why: &str) -> bool {
        self.out.watch.trace.here(|| format!("is to fetch everything anew: {why}"));
        let is_noted = self.disk_mode.makes_files();
        self.disk.wants_refetch |= is_noted;
        is_noted
    }
}
