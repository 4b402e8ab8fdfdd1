//! In-memory implementations of a replica's devices, which stand in for the kernel and the network.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cluster::control::{Incarnation, ToLb};
use cluster::forward;
use cluster::ids::ServerId;
use frontend::{BatchOrigin, FinishedBatch};
use raft::{Envelope, Fetch, Index, NodeId, Persist, SnapshotMeta};
use replica::control::network::wire;
use replica::control::progress::{SnapshotProgress, StartupStep};
use replica::control::{
    BackupStore, CheckpointStore, ClientPort, CpuUsage, DataDirMetadata, Leader, Links,
    LoadBalancers, LogStore, Monitor, Peers, SnapshotStore, Threads, WriteOutcome,
};
use replica::requests::{Driver, DumpState, ForwardId, Forwarder, Task};
use state::command::Payload;
use state::keystore::{FrozenKeystore, Keystore};
use storage::log_file::LogFile;
use transport::{Lane, PathStats};

/// Sends the replies to the batch with this number to the load balancer.
struct WayBack(u64, Sender<Bytes>);

impl BatchOrigin for WayBack {
    fn finish(&self, finished: FinishedBatch) {
        assert!(finished.complete, "no batch is dropped");
        let mut frame = BytesMut::with_capacity(forward::MAX_HEADER_BYTES + finished.out.len());
        finished.into_forward_reply().encode(self.0, &mut frame);
        self.1.send(frame.freeze()).expect("the cluster listens");
    }
}

/// A frame on its way.
pub(crate) struct Sent {
    pub(crate) to: NodeId,
    pub(crate) lane: Lane,
    pub(crate) frame: Bytes,
}

/// Devices that keep frames until they are delivered, and write the log to a file in memory.
/// Most of them have nothing to do while all is well, nobody joins, and the log is short.
pub(crate) struct Memory {
    log: LogFile,
    to_lb: Sender<Bytes>,
    pub(crate) batch: Option<(Persist<Payload>, Index)>,
    pub(crate) sent: VecDeque<Sent>,
    /// The long transactions that have yet to run.
    pub(crate) tasks: Vec<Task>,
}

impl Memory {
    pub(crate) fn new(log: LogFile, to_lb: Sender<Bytes>) -> Self {
        Memory { log, to_lb, batch: None, sent: VecDeque::new(), tasks: Vec::new() }
    }

    pub(crate) fn log(&mut self, persist: &Persist<Payload>, commit: Index) -> WriteOutcome {
        let written = self.log.append(persist.hard_state, &persist.entries, commit);
        match written.and_then(|()| self.log.sync()) {
            Ok(()) => WriteOutcome::Synced { mark: persist.mark, took: Duration::ZERO },
            Err(error) => WriteOutcome::Failed(error.to_string()),
        }
    }
}

impl Links for Memory {
    fn send(&mut self, envelope: &Envelope<Payload>) {
        let mut frame = BytesMut::with_capacity(wire::size_hint(&envelope.message));
        wire::encode(envelope, &mut frame);
        let to = envelope.to;
        let lane = wire::lane_of(&envelope.message);
        self.sent.push_back(Sent { to, lane, frame: frame.freeze() });
    }
    fn send_frame(&mut self, to: Forwarder, lane: Lane, write: impl FnOnce(&mut BytesMut)) -> bool {
        let Forwarder::Peer(to) = to else { return false };
        let mut frame = BytesMut::new();
        write(&mut frame);
        self.sent.push_back(Sent { to, lane, frame: frame.freeze() });
        true
    }
    fn reply_handle(&mut self, id: ForwardId) -> Option<Arc<dyn BatchOrigin>> {
        Some(Arc::new(WayBack(id.number, self.to_lb.clone())))
    }
    fn close_link(&mut self, _: Forwarder, why: &str) -> bool {
        unreachable!("{why}")
    }
    fn path_stats(&self, _: NodeId) -> Option<PathStats> {
        None
    }
}

impl Peers for Memory {
    fn set_members(&mut self, _: &Driver) -> Vec<NodeId> {
        Vec::new()
    }
    fn prune_links(&mut self, _: &Driver) {}
    fn set_member_addresses(&mut self, _: &[(ServerId, SocketAddr)]) {}
    fn watch(&mut self, _: Option<Leader>) {}
}

impl LoadBalancers for Memory {
    fn send_to_lb(&mut self, _: SocketAddr, _: ToLb) {}
    fn report(&mut self, _: &Driver) {}
}

impl ClientPort for Memory {
    fn close_to_clients(&mut self) {}
}

impl Monitor for Memory {
    fn cpu_usage(&self) -> CpuUsage {
        CpuUsage::default()
    }
    fn report_progress(&mut self, _: StartupStep) {}
}

impl LogStore for Memory {
    fn write(&mut self, persist: Persist<Payload>, commit: Index) {
        self.batch = Some((persist, commit));
    }
    fn record_commit(&mut self, commit: Index) -> bool {
        self.log.record_commit(commit).is_ok()
    }
    fn fetch(&mut self, _: Fetch) {}
    fn compact(&mut self, _: Index) {}
}

impl CheckpointStore for Memory {
    fn write_checkpoint(&mut self, _: FrozenKeystore, _: SnapshotMeta, _: Option<DumpState>) {}
    fn hurry_checkpoint(&mut self) {}
}

impl SnapshotStore for Memory {
    fn read_chunk(&mut self, _: NodeId, _: Index, _: u64) {}
    fn forget_snapshot(&mut self, _: NodeId) {}
    fn write_chunk(&mut self, _: SnapshotMeta, _: u64, _: Vec<u8>, _: bool) {}
    fn snapshot_progress(&self) -> Option<SnapshotProgress> {
        None
    }
    fn place_snapshot(&mut self, _: &SnapshotMeta) {}
    fn remove_partial(&mut self) {}
    fn drop_in_background(&mut self, _: Keystore) {}
}

impl Threads for Memory {
    fn run(&mut self, task: Task) {
        self.tasks.push(task);
    }
}

impl BackupStore for Memory {}

impl DataDirMetadata for Memory {
    fn incarnations(&self) -> Vec<Incarnation> {
        Vec::new()
    }
    fn confirm_incarnation(&mut self, _: Incarnation) {}
    fn request_refetch(&mut self, _: &str) -> bool {
        false
    }
}
