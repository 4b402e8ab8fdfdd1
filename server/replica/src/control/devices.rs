//! The traits through which a replica performs I/O. Each trait describes one *device*, a facility
//! that the server provides, such as the network links or the log-file. Each part of the event loop
//! requires only the traits that it uses.
//!
//! No method waits for a disk or a peer. Slow work runs in the background, and its result comes
//! back as an [`Input`]. There is no clock device, because every call into the loop passes the
//! current time.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use cluster::control::{Backups, Incarnation, ToLb};
use frontend::BatchOrigin;
use model::settings::ClusterSettings;
use raft::{Envelope, Fetch, Index, NodeId, Output, Persist, SnapshotMeta, Term, Time};
use state::command::Payload;
use state::keystore::{FrozenKeystore, Keystore};
use transport::{Lane, PathStats};

use super::DiskSpace;
use super::progress::{SnapshotProgress, StartupStep};
use crate::requests::{Driver, DumpState, ForwardId, Forwarder, Node, Task};

#[cfg(doc)]
use super::{CHUNK_BYTES, Input};

/// The leader that a replica follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leader {
    /// The leader's node ID.
    pub id: NodeId,
    /// The leader's term.
    pub term: Term,
    /// The address on which the leader accepts clients.
    pub client: SocketAddr,
}

/// A thread's cumulative CPU usage since it started.
#[derive(Clone, Copy, Default, Debug)]
pub struct CpuUsage {
    /// The time spent running, in microseconds.
    pub run_us: Time,
    /// The time spent runnable but waiting for a CPU, in microseconds.
    pub queued: Time,
    /// The number of times the thread was scheduled onto a CPU.
    pub runs: u64,
}

/// The open links to peers and load balancers.
pub trait Links {
    /// Sends a Raft message. A message that cannot be sent immediately is dropped, because Raft
    /// retransmits it.
    fn send(&mut self, envelope: &Envelope<Payload>);

    /// Sends a frame to a server, or to a load balancer over its request link. Returns `false` if
    /// the link does not exist or its queue is full.
    fn send_frame(&mut self, to: Forwarder, lane: Lane, write: impl FnOnce(&mut BytesMut)) -> bool;

    /// Like [`Links::send_frame`], but for a frame that carries many megabytes of requests.
    fn send_large_frame(&mut self, to: Forwarder, frame: impl Buf + Send + 'static) -> bool {
        self.send_frame(to, Lane::Request, |out| out.put(frame))
    }

    /// Sends a short frame over the fastest path, without guaranteeing delivery.
    fn send_unreliably(&mut self, to: Forwarder, write: impl Fn(&mut BytesMut)) {
        self.send_frame(to, Lane::Urgent, write);
    }

    /// Returns the handle through which the replies to a forwarded batch are sent back. Returns
    /// `None` if the server or load balancer that forwarded the batch is gone.
    fn reply_handle(&mut self, id: ForwardId) -> Option<Arc<dyn BatchOrigin>>;

    /// Closes a link without producing an [`Input::LinkLost`]. Returns `false` if there was no such
    /// link.
    fn close_link(&mut self, to: Forwarder, why: &str) -> bool;

    /// Returns the statistics of the link to `peer`, or `None` if there is no link.
    fn path_stats(&self, peer: NodeId) -> Option<PathStats>;
}

/// Manages which servers this server connects to, their addresses, and the watch on the leader's
/// process.
pub trait Peers {
    /// Keeps or opens links to the members of both the effective and the committed membership, and
    /// closes all other links. Returns the servers whose links were closed.
    fn set_members(&mut self, driver: &Driver) -> Vec<NodeId>;

    /// Closes the link to a removed server once the Raft core stops replicating to it. Called
    /// several times a second.
    fn prune_links(&mut self, driver: &Driver);

    /// Adopts the member addresses that a load balancer reported, and tries to reach the members
    /// there.
    fn set_member_addresses(&mut self, members: &[(cluster::ids::ServerId, SocketAddr)]);

    /// Dials an address once. If a server of a rival cluster is there, both ends receive
    /// [`Input::Rival`]. See `control/rivals.rs` for what makes two clusters rivals.
    fn probe_rival(&mut self, _address: SocketAddr) {}

    /// Watches the process of `leader`, replacing any previous watch. [`Input::LeaderGone`] reports
    /// that the process has exited.
    fn watch(&mut self, leader: Option<Leader>);
}

/// This server's registrations with its load balancers.
pub trait LoadBalancers {
    /// Sends a message to the load balancer at `lb`.
    fn send_to_lb(&mut self, lb: SocketAddr, message: ToLb);

    /// Reports this server's state to all load balancers.
    fn report(&mut self, driver: &Driver);
}

/// The port on which this server accepts clients.
pub trait ClientPort {
    /// Sets the settings that govern client access. Clients cannot access data until the settings
    /// are confirmed.
    fn set_client_rules(&mut self, settings: &Arc<ClusterSettings>, are_confirmed: bool) {
        let _ = (settings, are_confirmed);
    }

    /// Stops accepting requests from clients.
    fn close_to_clients(&mut self);
}

/// Provides measurements of this process and exposes its state to observers.
pub trait Monitor {
    /// Returns the event loop's cumulative CPU usage.
    fn cpu_usage(&self) -> CpuUsage;

    /// Reports progress to the command that started the server.
    fn report_progress(&mut self, step: StartupStep);

    /// Exposes the Raft core and its output to an observer, for example to check invariants.
    fn observe(&mut self, node: &Node, output: &Output<Payload>) {
        let _ = (node, output);
    }
}

/// Access to the log-file.
pub trait LogStore {
    /// Writes and syncs a batch in the background, then produces [`Input::Synced`]. Also records in
    /// the log that entries up to `commit` are committed. The replica does not call this again
    /// until it has received that input or [`Input::Syncing`]. Batches become durable in order.
    fn write(&mut self, persist: Persist<Payload>, commit: Index);

    /// Records the commit index in the log, for tools that read the files. Returns `false` if there
    /// is currently no space for it.
    fn record_commit(&mut self, commit: Index) -> bool;

    /// Reads old entries from the log, then produces [`Input::Fetched`].
    fn fetch(&mut self, fetch: Fetch);

    /// Removes the entries before index `first`.
    fn compact(&mut self, first: Index);

    /// Sets the maximum size of future log segments. Existing segments that are much larger than
    /// this release their disk space.
    fn limit_segment_size(&mut self, _bytes: u64) {}

    /// Returns the latest measurement of the disk, or `None` if its space should be treated as
    /// unlimited.
    fn disk_space(&self) -> Option<DiskSpace> {
        None
    }

    /// Maintains a reserve of disk space, and releases it to the log once `must_keep_version` is
    /// set. Returns whether the log is using the reserve. Called several times a second while the
    /// disk is low on space.
    fn maintain_reserve(&mut self, _is_needed: bool) -> bool {
        false
    }
}

/// The writer of the keystore-file.
pub trait CheckpointStore {
    /// Writes a checkpoint, and `dump`, if present, as a Redis snapshot. Then produces
    /// [`Input::Checkpointed`].
    fn write_checkpoint(
        &mut self,
        state: FrozenKeystore,
        meta: SnapshotMeta,
        dump: Option<DumpState>,
    );

    /// Lets the checkpoint in progress continue at full speed.
    fn hurry_checkpoint(&mut self);
}

/// Access to the files of snapshots that are being sent to peers or received from them.
pub trait SnapshotStore {
    /// Reads up to [`CHUNK_BYTES`] of the checkpoint at `index` for a peer, then produces
    /// [`Input::ChunkRead`]. If that checkpoint no longer exists, reads the beginning of the newest
    /// checkpoint instead. A checkpoint that is being sent stays readable until
    /// [`SnapshotStore::forget_snapshot`] is called.
    fn read_chunk(&mut self, peer: NodeId, index: Index, offset: u64);

    /// Releases the checkpoint that was being sent to `peer`.
    fn forget_snapshot(&mut self, peer: NodeId);

    /// Writes a received snapshot chunk to a file next to the keystore-file, then produces
    /// [`Input::ChunkWritten`]. After the last chunk, produces [`Input::SnapshotReceived`] if the
    /// snapshot is intact and durable.
    fn write_chunk(&mut self, meta: SnapshotMeta, offset: u64, data: Vec<u8>, done: bool);

    /// Returns the progress of the snapshot being received, if any.
    fn snapshot_progress(&self) -> Option<SnapshotProgress>;

    /// Replaces the keystore-file with the received snapshot and resets the log to start after it,
    /// then produces [`Input::SnapshotPlaced`]. Never called while a batch is being written.
    fn place_snapshot(&mut self, meta: &SnapshotMeta);

    /// Removes the partial snapshot left by an abandoned transfer.
    fn remove_partial(&mut self);

    /// Frees a replaced keystore on another thread. With millions of items, freeing takes longer
    /// than a heartbeat interval.
    fn drop_in_background(&mut self, state: Keystore);
}

/// The threads that run long transactions.
pub trait Threads {
    /// Runs a task concurrently with the event loop and all other tasks, then produces
    /// [`Input::TaskFinished`].
    fn run(&mut self, task: Task);
}

/// The location that scheduled backups are written to.
pub trait BackupStore {
    /// Adopts the backup schedule from `settings` and returns whether the schedule changed. If it
    /// did, this server's backup state in `known` is reset. [`Input::BackedUp`] then follows,
    /// unless the schedule was removed.
    fn plan_backups(&mut self, settings: &ClusterSettings, known: &mut Option<Backups>) -> bool {
        let _ = (settings, known);
        false
    }

    /// Writes a scheduled backup, then produces [`Input::BackedUp`]. Only called if the driver has
    /// a schedule ([`Driver::published`]).
    fn back_up(&mut self) {}

    /// Looks for the backup that another server took at `taken_ms`, and marks the location as
    /// unshared if it is missing. Produces [`Input::BackupFound`], or [`Input::BackedUp`] with an
    /// error.
    fn find_backup(&mut self, taken_ms: u64) {
        let _ = taken_ms;
    }

    /// Records at the location whether some servers write their backups elsewhere.
    fn mark_backups(&mut self, is_unshared: bool) {
        let _ = is_unshared;
    }

    /// Appends this follower's committed entries to the log stored with the backups, if the
    /// location is marked as unshared.
    fn ship_log_if_unshared(&mut self, driver: &Driver) {
        let _ = driver;
    }

    /// Appends the committed entries up to `commit` to the log stored with the backups, then
    /// produces [`Input::Shipped`]. `shipped` is the last entry in that log, if known.
    fn ship_log(&mut self, shipped: Option<Index>, commit: Index) {
        let _ = (shipped, commit);
    }
}

/// The metadata that the server's data directory holds about itself.
pub trait DataDirMetadata {
    /// Returns the directory's incarnations, oldest first. An incarnation identifies one start of a
    /// server on this directory.
    fn incarnations(&self) -> Vec<Incarnation>;

    /// Records that the cluster has stored `incarnation` in its membership.
    fn confirm_incarnation(&mut self, incarnation: Incarnation);

    /// Records on disk that the next start must fetch all data from the other servers. Returns
    /// `false` if the record is not durable yet, in which case the caller must try again.
    fn request_refetch(&mut self, why: &str) -> bool;
}

/// All devices of a server.
pub trait Devices:
    Links
    + Peers
    + LoadBalancers
    + ClientPort
    + Monitor
    + LogStore
    + CheckpointStore
    + SnapshotStore
    + Threads
    + BackupStore
    + DataDirMetadata
{
}

impl<D> Devices for D where
    D: Links
        + Peers
        + LoadBalancers
        + ClientPort
        + Monitor
        + LogStore
        + CheckpointStore
        + SnapshotStore
        + Threads
        + BackupStore
        + DataDirMetadata
{
}
