//! The driver owns the parts, and decides the order in which they work.
//!
//! `route.rs` passes a batch from part to part, `turn.rs` has the timers and the output, `apply.rs` the
//! committed entries, and `abort.rs` the events that end many batches at once.

mod abort;
mod apply;
mod defragmenter;
mod route;
pub(super) mod turn;

use cluster::control::Report;
use model::commands::draft::Saves;
use raft::{Entry, Envelope, Index, NodeId, Output};
use state::command::Payload;
use state::keystore::{Keystore, Work};

use self::defragmenter::Defragmenter;
use super::forwarding::Forwarding;
use super::job::{Job, Jobs};
use super::local::cluster::Roster;
use super::local::status::{Backlog, make_report};
use super::local::telemetry::{ProcessInfo, Published};
use super::local::{LocalState, Node, Now};
use super::polls::Polls;
use super::reads::Reads;
use super::reads::saves::DumpState;
use super::transactions::Executor;
use super::transactions::in_doubt::InDoubt;
use super::transactions::prune::Pruning;
use super::writes::Writes;
use super::writes::expiry::Expiry;

/// The state of a server between its inputs and its actions: see [the module](crate::requests).
pub struct Driver {
    /// The log and the data, for inputs and questions that concern no request.
    pub local: LocalState,
    pub(super) forwarding: Forwarding,
    pub(super) executor: Executor,
    pub(super) reads: Reads,
    pub(super) polls: Polls,
    pub(super) writes: Writes,
    expiry: Expiry,
    defragmenter: Defragmenter,
    pruning: Pruning,
    in_doubt: InDoubt,
    /// Batches that are tried again in each turn. Those without writes have their read index.
    deferred: Jobs,
    /// The entry that is half applied, and the batch that waits for it.
    unfinished: Option<(Entry<Payload>, Option<Box<Job>>)>,
    /// The core's output, whose buffers are used again.
    output: Output<Payload>,
    last_work: Work,
    ticked_at: raft::Time,
}

impl Driver {
    /// A driver of `node`. `keystore` is the state at the checkpoint that the node was restored from.
    pub fn new(node: Node, keystore: Keystore, process: ProcessInfo) -> Self {
        Driver {
            forwarding: Forwarding::new(&process),
            local: LocalState::new(node, keystore, process),
            executor: Executor::default(),
            reads: Reads::default(),
            polls: Polls::default(),
            writes: Writes::default(),
            expiry: Expiry::default(),
            defragmenter: Defragmenter::default(),
            pruning: Pruning::default(),
            in_doubt: InDoubt::default(),
            deferred: Jobs::new(),
            unfinished: None,
            output: Output::default(),
            last_work: Work::default(),
            ticked_at: 0,
        }
    }

    /// Takes a Raft message from an authenticated peer.
    pub fn handle_message(&mut self, now: Now, envelope: Envelope<Payload>) {
        self.local.node.step(now.mono_us, envelope);
    }

    /// The log is durable up to `mark`.
    pub fn handle_synced(&mut self, now: Now, mark: raft::DurableMark) {
        self.writes.proposals.synced(now, mark.index);
        self.local.node.synced(now.mono_us, mark);
    }

    /// A link to `peer` is up: requests that waited for it continue. The peer's program speaks
    /// versions up to `newest`.
    pub fn handle_link_up(&mut self, peer: NodeId, newest: u32) {
        self.forwarding.unpark = true;
        self.local.meet(peer, newest);
    }

    /// Takes a peer's sign of progress: the leader does long work, or a long frame is arriving.
    pub fn handle_progress(&mut self, now: Now, from: NodeId) {
        if self.local.node.is_leader() || self.local.node.leader() == Some(from) {
            self.forwarding.session.progressed(now.mono(), from);
            self.local.note_progress(now);
        }
    }

    /// Takes the leader's sign that it waits for slow disks.
    pub(crate) fn handle_syncing(&mut self, now: Now, from: NodeId) {
        if self.local.node.leader() == Some(from) {
            self.forwarding.session.progressed(now.mono(), from);
            self.local.progress.syncing_at = Some(now.mono());
        }
    }

    /// An index that covers all commits before this server's start. Call it until a leader has confirmed one.
    pub(crate) fn poll_first_read_index(&mut self, now: Now) -> Option<Index> {
        self.reads.first_index(now, &mut self.local.node)
    }

    /// Whether this server, once stopping, has nothing left to wait for.
    pub fn is_idle(&self) -> bool {
        let hands_over = self.node().is_leader() && self.node().membership().voters().count() > 1;
        !hands_over
            && self.writes.proposals.is_idle()
            && self.writes.long.is_idle()
            && self.writes.unlogged.is_empty()
            && self.unfinished.is_none()
            && self.deferred.is_empty()
            && self.reads.is_idle()
            && self.forwarding.sent.is_empty()
    }

    /// Whether another server leads, and has received all parked requests.
    pub fn has_handed_over(&self) -> bool {
        self.local.other_leader().is_some() && self.forwarding.parked.is_empty()
    }

    /// Whether a peer or the backups may still need entries that are applied here.
    pub(crate) fn needs_old_entries(&self) -> bool {
        let ships_log = self.published().backups.as_ref().is_some_and(|own| own.log_ms.is_some());
        ships_log
            || self
                .node()
                .status()
                .peers
                .iter()
                .any(|peer| peer.matched < self.keystore().applied())
    }

    /// The report to the load balancers.
    pub fn report(&self, uptime_secs: u64) -> Report {
        make_report(&self.local, self.backlog(), uptime_secs)
    }

    fn backlog(&self) -> Backlog {
        Backlog {
            proposed: self.writes.proposals.len(),
            reads: self.reads.len(),
            parked: self.forwarding.parked.len(),
            watches: self.polls.watches.len(),
        }
    }

    /// The keystore, for checkpoints and statistics.
    pub fn keystore(&self) -> &Keystore {
        &self.local.keystore
    }

    /// The checkpoints that clients have asked for.
    pub fn saves(&self) -> &Saves {
        &self.local.telemetry.saves
    }

    /// Whether a save has frozen a state that waits for the next checkpoint.
    pub(crate) fn holds_dump_state(&self) -> bool {
        self.reads.saves.holds_state()
    }

    /// Takes the state for Redis's snapshot, if one is due with the checkpoint that begins now.
    pub(crate) fn take_dump_state(&mut self) -> Option<DumpState> {
        self.reads.saves.take_state(&self.local)
    }

    /// How many writes it has applied since its start.
    pub fn changes(&self) -> u64 {
        self.local.telemetry.changes
    }

    /// The core, for statistics.
    pub fn node(&self) -> &Node {
        &self.local.node
    }

    /// The core, for inputs that concern no request: elections, changes of the membership, old
    /// entries and chunks of snapshots. Proposals, reads and all output go through the driver.
    pub fn node_mut(&mut self) -> &mut Node {
        &mut self.local.node
    }

    /// The members, with their names and addresses.
    pub fn roster(&self) -> Roster<'_> {
        self.local.roster()
    }

    /// What is fixed while the process runs.
    pub fn process(&self) -> &ProcessInfo {
        &self.local.process
    }

    /// The control loop's part of the reports.
    pub fn published(&self) -> &Published {
        &self.local.telemetry.published
    }

    /// The same, for the control loop to change.
    pub fn published_mut(&mut self) -> &mut Published {
        &mut self.local.telemetry.published
    }

    /// What the last turn has spent on expiry, eviction, freeing and listings.
    pub fn last_work(&self) -> Work {
        self.last_work
    }
}

/// For tests and the simulator.
#[cfg(any(test, feature = "simulation"))]
impl Driver {
    /// The keystore, to set its limits or to damage it.
    pub fn keystore_mut(&mut self) -> &mut Keystore {
        &mut self.local.keystore
    }

    /// Makes smaller transactions long.
    pub fn set_thresholds(&mut self, thresholds: super::transactions::Thresholds) {
        self.executor.thresholds = thresholds;
    }

    /// Limits scripts by their steps instead of their time, so that runs are repeatable.
    pub fn ignore_the_clock(&mut self) {
        self.executor.scripts.ignore_the_clock();
        self.writes.long.ignores_the_clock = true;
    }

    /// The size of the batches that wait for a leader.
    pub fn parked_bytes(&self) -> usize {
        self.forwarding.parked.held_bytes()
    }

    /// The latest time by which this server has let reads miss without an entry.
    pub fn hidden_ms(&self) -> u64 {
        self.local.telemetry.hidden_ms
    }

    /// How many entries this server has found outdated, and how many transactions it has answered
    /// with the reply of an earlier entry.
    pub fn outdated_and_repeated(&self) -> (u64, u64) {
        (self.local.telemetry.outdated, self.local.telemetry.repeated)
    }
}
