//! What a replica asks of its server: a trait for each device. A part of the loop names those that
//! it needs.
//!
//! No call waits for a disk or a peer. Long work happens beside the loop, and its result returns as
//! an [`Input`]. There is no clock among the devices: each call of the loop brings the time.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use cluster::control::{Backups, Incarnation, ToLb};
use frontend::Finish;
use model::settings::ClusterSettings;
use raft::{Envelope, Fetch, Index, NodeId, Output, Persist, SnapshotMeta, Term, Time};
use state::command::Payload;
use state::keystore::{Frozen, Keystore};
use transport::{Lane, PathStats};

use super::DiskSpace;
use super::progress::{Arriving, Progress};
use crate::requests::{Driver, DumpState, ForwardId, Forwarder, Node, Task};

#[cfg(doc)]
use super::{CHUNK_BYTES, Input};

/// The leader that a replica follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leader {
    /// Its id.
    pub id: NodeId,
    /// The term in which it leads.
    pub term: Term,
    /// Its address for clients.
    pub client: SocketAddr,
}

/// How a thread has used the processors since its start.
#[derive(Clone, Copy, Default, Debug)]
pub struct ProcessorUse {
    /// For how long it ran, in microseconds.
    pub ran: Time,
    /// For how long it could have run, but waited for a processor, in microseconds.
    pub queued: Time,
    /// How often it got a processor.
    pub runs: u64,
}

/// The open links to peers and load balancers.
pub trait Links {
    /// Sends a Raft message. If it cannot leave now, it is dropped, because Raft repeats it.
    fn send(&mut self, envelope: &Envelope<Payload>);

    /// Sends a frame to a server, or to a load balancer over its link for requests. Returns false
    /// if there is no such link, or if its queue is full.
    fn say(&mut self, to: Forwarder, lane: Lane, write: impl FnOnce(&mut BytesMut)) -> bool;

    /// Like [`Links::say`], for a frame with many megabytes of requests.
    fn say_long(&mut self, to: Forwarder, frame: impl Buf + Send + 'static) -> bool {
        self.say(to, Lane::Request, |out| out.put(frame))
    }

    /// Sends a short frame that may be lost, by the quickest way.
    fn say_unreliably(&mut self, to: Forwarder, write: impl Fn(&mut BytesMut)) {
        self.say(to, Lane::Urgent, write);
    }

    /// The way for the replies of a forwarded batch. `None`: the sender is gone.
    fn way_back(&mut self, id: ForwardId) -> Option<Arc<dyn Finish>>;

    /// Closes a link, without an [`Input::LinkLost`]. Returns false if there was none.
    fn close_link(&mut self, to: Forwarder, why: &str) -> bool;

    /// The measurements of the link to a server. `None` if there is no link.
    fn path(&self, peer: NodeId) -> Option<PathStats>;
}

/// Which servers this one keeps links with, where they are, and whose process it watches.
pub trait Peers {
    /// Takes over the membership in force and the committed one. Links to their members are kept or
    /// made, and all others are closed. Returns the members whose links were closed.
    fn set_members(&mut self, driver: &Driver) -> Vec<NodeId>;

    /// Closes the link to a removed server once the core no longer supplies it with entries. Called
    /// several times a second.
    fn prune_links(&mut self, driver: &Driver);

    /// Takes the members' addresses from a load balancer, and looks for them there.
    fn set_whereabouts(&mut self, members: &[(cluster::ids::ServerId, SocketAddr)]);

    /// Dials an address once. If a rival is there, [`Input::Rival`] follows at both ends.
    fn seek_rival(&mut self, _address: SocketAddr) {}

    /// Watches the process of this leader, and of no other. [`Input::LeaderGone`] reports its end.
    fn watch(&mut self, leader: Option<Leader>);
}

/// This server's registrations with its load balancers.
pub trait LoadBalancers {
    /// Sends a message to the load balancer at `lb`.
    fn tell_lb(&mut self, lb: SocketAddr, message: ToLb);

    /// Reports this server's state to all load balancers.
    fn report(&mut self, driver: &Driver);
}

/// The port for clients.
pub trait ClientPort {
    /// Admits clients by these settings. Until they are confirmed, no client gets at the data.
    fn set_client_rules(&mut self, settings: &Arc<ClusterSettings>, are_confirmed: bool) {
        let _ = (settings, are_confirmed);
    }

    /// Stops taking requests from clients.
    fn close_to_clients(&mut self);
}

/// What is measured of this process, and what it shows to those who watch it.
pub trait Monitor {
    /// The loop's use of the processors so far.
    fn processor(&self) -> ProcessorUse;

    /// Reports progress to the command that started the server.
    fn tell(&mut self, step: Progress);

    /// Shows the core and its output, for example to check invariants.
    fn observe(&mut self, node: &Node, output: &Output<Payload>) {
        let _ = (node, output);
    }
}

/// The log-file.
pub trait LogStore {
    /// Writes and syncs a batch beside the loop; [`Input::Synced`] follows. Also notes in the log
    /// that it is committed up to `commit`. The next call comes after that, or after
    /// [`Input::Syncing`]. Batches become durable in their order.
    fn write(&mut self, persist: Persist<Payload>, commit: Index);

    /// Notes the commit index in the log, for readers of the files. Returns false if there is no
    /// room for that now.
    fn note_commit(&mut self, commit: Index) -> bool;

    /// Reads old entries; [`Input::Fetched`] follows.
    fn fetch(&mut self, fetch: Fetch);

    /// Removes the log before the entry `first`.
    fn compact(&mut self, first: Index);

    /// From now on, segments have at most this size. Much larger ones give their room back.
    fn limit_segments(&mut self, _bytes: u64) {}

    /// The last measurement of the disk. `None`: it counts as endless.
    fn disk_space(&self) -> Option<DiskSpace> {
        None
    }

    /// Keeps some room in reserve, and gives it to the log once it `is_needed`. Returns whether the log lives on
    /// that. Called several times a second while the disk has little room.
    fn tend_reserve(&mut self, _is_needed: bool) -> bool {
        false
    }
}

/// The writer of the keystore-file.
pub trait CheckpointStore {
    /// Writes `dump` as Redis's snapshot, and then a checkpoint; [`Input::Checkpointed`] follows.
    fn write_checkpoint(&mut self, state: Frozen, meta: SnapshotMeta, dump: Option<DumpState>);

    /// The checkpoint that is being written goes on at full speed.
    fn hurry_checkpoint(&mut self);
}

/// The files of snapshots that travel to peers or to this server.
pub trait SnapshotStore {
    /// Reads up to [`CHUNK_BYTES`] of the checkpoint at `index` for a peer; [`Input::ChunkRead`]
    /// follows. If that checkpoint no longer exists, reads the beginning of the newest one. A
    /// checkpoint that is being sent stays readable until [`SnapshotStore::forget_snapshot`].
    fn read_chunk(&mut self, peer: NodeId, index: Index, offset: u64);

    /// This peer needs no more chunks.
    fn forget_snapshot(&mut self, peer: NodeId);

    /// Writes a received chunk of a snapshot beside the keystore-file. [`Input::ChunkWritten`]
    /// follows. After the last chunk, [`Input::Arrived`] follows if the snapshot is whole and
    /// durable.
    fn write_chunk(&mut self, meta: SnapshotMeta, offset: u64, data: Vec<u8>, done: bool);

    /// The progress of an arriving snapshot, if there is one.
    fn arriving(&self) -> Option<Arriving>;

    /// Makes the snapshot that has arrived the keystore-file, and starts the log anew after it;
    /// [`Input::Placed`] follows. Never called while a batch is being written.
    fn place_snapshot(&mut self, meta: &SnapshotMeta);

    /// Removes the part of a snapshot whose transfer was abandoned.
    fn remove_leftover(&mut self);

    /// Frees a state that was replaced, on another thread: with millions of items, that takes
    /// longer than a heartbeat.
    fn let_go(&mut self, state: Keystore);
}

/// The threads for long transactions.
pub trait Threads {
    /// Runs a task beside the loop and beside all others; [`Input::Ran`] follows.
    fn run(&mut self, task: Task);
}

/// The place of scheduled backups.
pub trait BackupStore {
    /// Takes the schedule of backups from these settings, and returns whether that is another one.
    /// Then `known` starts anew, and [`Input::BackedUp`] follows if there is a schedule.
    fn plan_backups(&mut self, settings: &ClusterSettings, known: &mut Option<Backups>) -> bool {
        let _ = (settings, known);
        false
    }

    /// Writes a scheduled backup; [`Input::BackedUp`] follows. Only called if the driver has a
    /// schedule ([`Driver::published`]).
    fn back_up(&mut self) {}

    /// Adds the committed entries up to `commit` to the log beside the backups; [`Input::Shipped`]
    /// follows. `shipped` is the last entry there, if that is known.
    fn ship_log(&mut self, shipped: Option<Index>, commit: Index) {
        let _ = (shipped, commit);
    }
}

/// The notes in the server's folder about the folder itself.
pub trait ServerFolder {
    /// The incarnations of the folder, oldest first.
    fn incarnations(&self) -> Vec<Incarnation>;

    /// The cluster has recorded this incarnation.
    fn confirm_incarnation(&mut self, incarnation: Incarnation);

    /// Notes on disk that the next start must fetch all data from the other servers. Returns false
    /// until the note is durable: call it again.
    fn want_refetch(&mut self, why: &str) -> bool;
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
    + ServerFolder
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
        + ServerFolder
{
}
