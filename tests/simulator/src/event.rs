//! The events that can be scheduled in a simulation.

use bytes::Bytes;
use cluster::control::Incarnation;
use lb::cluster::registry::LinkId;
use raft::{Fetch, Index, NodeId, SnapshotMeta};
use state::keystore::FrozenKeystore;

use crate::clients::Answer;
use crate::dials::Dial;
use crate::jobs::Due;
use crate::network::{Cut, Lane};
use crate::one_process::Handoff;
use crate::queue::Micros;
use crate::routing::Way;
use crate::slow::{Pauses, Slow};

/// A future event. `life` is that of the host to which it belongs.
pub(crate) enum Event {
    Frame {
        from: (usize, NodeId),
        to: (usize, NodeId),
        lane: Lane,
        frame: Bytes,
        /// The length of the chain of messages that ends with this one.
        chain: u32,
    },
    Timer {
        host: usize,
        life: u32,
    },
    DiskDone {
        host: usize,
        life: u32,
    },
    /// A disk takes the next batch while it syncs this one.
    Syncing {
        mark: raft::DurableMark,
        host: usize,
        life: u32,
    },
    Fetched {
        host: usize,
        life: u32,
        fetch: Fetch,
    },
    /// The thread of a long transaction does its work.
    Run {
        host: usize,
        life: u32,
        task: Box<replica::requests::Task>,
    },
    Checkpointed {
        host: usize,
        life: u32,
        checkpoint: Box<(FrozenKeystore, SnapshotMeta)>,
    },
    /// Reads or writes the oldest chunk of a snapshot.
    Chunk {
        host: usize,
        life: u32,
    },
    /// A received snapshot has found no room.
    GivenUp {
        host: usize,
        life: u32,
        index: Index,
    },
    /// A snapshot is stored, and a new log must begin after it.
    Placed {
        host: usize,
        life: u32,
        meta: SnapshotMeta,
    },
    /// A peer with this incarnation has connected.
    Linked {
        host: usize,
        life: u32,
        peer: NodeId,
        incarnation: Option<Incarnation>,
    },
    /// A step of a server's watch on its leader. `number` tells its watches apart.
    Dial {
        host: usize,
        life: u32,
        number: u32,
        dial: Dial,
    },
    LinkLost {
        host: usize,
        life: u32,
        peer: NodeId,
    },
    /// Another server has refused a link for good.
    TurnedAway {
        host: usize,
        life: u32,
        why: String,
    },
    Start {
        host: usize,
        life: u32,
    },
    /// Crashes a host, which is then away for this long.
    Crash {
        host: usize,
        down: Micros,
    },
    Resume {
        host: usize,
        life: u32,
    },
    /// Begins the slowness.
    Slow(Slow),
    /// Pauses a server again.
    StandStill {
        host: usize,
        pauses: Pauses,
    },
    Cut(Cut, Micros),
    Mend(Cut),
    DiskFine {
        host: usize,
    },
    /// The client's next batch, which is dropped in a later round.
    Client {
        client: usize,
        round: u32,
    },
    /// The next request of a watcher.
    Watcher(usize),
    /// An event of queues and channels, with its round.
    Jobs(Due, u32),
    Request {
        host: usize,
        batch: u64,
    },
    Answer {
        batch: u64,
        answer: Answer,
    },
    Fault,
    /// Ticks of load balancers, their links and operators.
    Control,
    LbStart {
        lb: usize,
        life: u32,
    },
    LbLost {
        lb: usize,
        length: Micros,
        forgets: bool,
    },
    LbPersisted {
        lb: usize,
        life: u32,
    },
    Probed {
        lb: usize,
        life: u32,
        probed: Box<lb::balancer::Input>,
    },
    LinkUp(LinkId),
    /// Closes the host's end of a link.
    LinkDown(LinkId),
    /// Closes the load balancer's end of a link.
    LbLinkDown(LinkId),
    ToLb(LinkId),
    ToHost(LinkId),
    /// Requests through load balancers.
    Routing(Way),
    /// Passes something between the two nodes of this host.
    Handoff(usize, Box<Handoff>),
    /// The host of this removed server starts over.
    StartOver(NodeId),
    /// The operator takes the next step of a rolling upgrade.
    Upgrade,
    /// A server may find the one that still runs an old release, or that one is upgraded.
    Overlooked,
    Heal,
    Ending,
}
