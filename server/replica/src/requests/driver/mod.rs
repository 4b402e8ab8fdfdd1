//! The driver, which owns the request-processing components and decides the order in which they
//! run.
//!
//! `route.rs` passes batches between the components, `turn.rs` handles timers and output,
//! `apply.rs` applies committed entries, and `abort.rs` handles events that abort many batches at
//! once.

mod abort;
mod apply;
mod defragmenter;
mod route;
pub(super) mod turn;

use cluster::control::{Report, ToPeer};
use model::commands::draft::Saves;
use raft::{Entry, Envelope, Index, NodeId, Output};
use state::command::Payload;
use state::keystore::{FrozenKeystore, Keystore, Work};

use self::defragmenter::Defragmenter;
use super::forwarding::Forwarding;
use super::job::Jobs;
use super::local::cluster::Roster;
use super::local::status::make_report;
use super::local::telemetry::{ProcessInfo, Published};
use super::local::{LocalState, Node, Now};
use super::moves::Mover;
use super::polls::Polls;
use super::reads::Reads;
use super::reads::saves::DumpState;
use super::transactions::Executor;
use super::transactions::in_doubt::InDoubt;
use super::transactions::prune::Pruning;
use super::writes::Writes;
use super::writes::engine::{Engine, backlog};
use super::writes::expiry::Expiry;

/// A server's request-processing state machine, which turns inputs into actions. See [the
/// module](crate::requests).
pub struct Driver {
    /// The log and the data, exposed for inputs and queries that do not involve a request.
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
    mover: Mover,
    /// Batches that are retried in every turn. Those without writes already have their read index.
    deferred: Jobs,
    /// The partially applied entry.
    unfinished: Option<Entry<Payload>>,
    /// The Raft core's output, kept so that its buffers are reused.
    output: Output<Payload>,
    /// The background work that the keystore did in the last turn.
    last_work: Work,
    /// Whether writes wait for work that the last turn had to postpone: executing entries ahead of
    /// their commit, or the next step of the clock.
    continues_ahead: bool,
    /// When `handle_tick` last ran.
    ticked_at: raft::Time,
}

impl Driver {
    /// Creates a driver for `node`. `keystore` is the state of the checkpoint that the node was
    /// restored from.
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
            mover: Mover::default(),
            deferred: Jobs::new(),
            unfinished: None,
            output: Output::default(),
            last_work: Work::default(),
            continues_ahead: false,
            ticked_at: 0,
        }
    }

    /// Handles a Raft message from an authenticated peer.
    pub fn handle_message(&mut self, now: Now, envelope: Envelope<Payload>) {
        self.local.node.step(now.mono_us, envelope);
    }

    /// Records that the log is durable up to `mark`.
    pub fn handle_synced(&mut self, now: Now, mark: raft::DurableMark) {
        self.writes.proposals.synced(now, mark.index);
        self.local.node.synced(now.mono_us, mark);
    }

    /// Handles a new link to `peer`, resuming the requests that waited for it. The peer supports
    /// protocol versions up to `newest`.
    pub fn handle_link_up(&mut self, peer: NodeId, newest: u32) {
        self.forwarding.unpark = true;
        self.local.handle_link_up(peer, newest);
    }

    /// Handles a peer's query or report about its clock. Returns the reply to send, if any.
    pub fn handle_clock_message(
        &mut self,
        now: Now,
        from: NodeId,
        message: &ToPeer,
    ) -> Option<ToPeer> {
        let (clock, context) = self.local.clock();
        clock.handle_message(now, context, from, message)
    }

    /// Handles a progress signal from a peer, which means that the leader is doing long-running
    /// work or that a large frame is arriving.
    pub fn handle_progress(&mut self, now: Now, from: NodeId) {
        if self.local.node.is_leader() || self.local.node.leader() == Some(from) {
            self.forwarding.session.on_progress(now.mono(), from);
            self.local.note_progress(now);
        }
    }

    /// Handles the leader's signal that it is waiting for slow disks.
    pub(crate) fn handle_syncing(&mut self, now: Now, from: NodeId) {
        if self.local.node.leader() == Some(from) {
            self.forwarding.session.on_progress(now.mono(), from);
            self.local.progress.syncing_at = Some(now.mono());
        }
    }

    /// Returns an index that covers all commits from before this server started. Returns `None`
    /// until a leader has confirmed one, so call it repeatedly.
    pub(crate) fn poll_first_read_index(&mut self, now: Now) -> Option<Index> {
        self.reads.first_index(now, &mut self.local.node)
    }

    /// Returns whether this server has nothing left to wait for before stopping.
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

    /// Returns whether another server leads and all parked requests were sent to it.
    pub fn has_handed_over(&self) -> bool {
        self.local.other_leader().is_some() && self.forwarding.parked.is_empty()
    }

    /// Returns whether a peer or log shipping may still need entries that this server has applied.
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

    /// Builds the report for the load balancers.
    pub fn report(&self, uptime_secs: u64) -> Report {
        let waiting = backlog(&self.reads, &self.polls, &self.writes, self.forwarding.parked.len());
        make_report(&self.local, waiting, uptime_secs)
    }

    /// Returns the components that execute entries.
    #[inline(always)]
    fn engine(&mut self) -> Engine<'_> {
        let Driver { local, forwarding, executor, reads, polls, writes, .. } = self;
        Engine { local, executor, reads, polls, writes, parked: forwarding.parked.len() }
    }

    /// Takes a snapshot of the applied state, for a checkpoint or a backup. On a leader, this undoes
    /// the uncommitted entries, which are executed again when they are needed.
    pub fn freeze(&mut self) -> FrozenKeystore {
        self.local.keystore.rewind();
        self.local.keystore.freeze()
    }

    /// Returns the keystore. On a leader, its items may reflect uncommitted entries.
    pub fn keystore(&self) -> &Keystore {
        &self.local.keystore
    }

    /// Returns the state of the checkpoints that clients have requested.
    pub fn saves(&self) -> &Saves {
        &self.local.telemetry.saves
    }

    /// Returns whether a save has frozen a state that is waiting for the next checkpoint.
    pub(crate) fn holds_dump_state(&self) -> bool {
        self.reads.saves.holds_state()
    }

    /// Takes the state for a Redis snapshot, if one should be written with the checkpoint that is
    /// starting.
    pub(crate) fn take_dump_state(&mut self) -> Option<DumpState> {
        self.reads.saves.take_state(&mut self.local)
    }

    /// Returns the number of writes applied since this server started.
    pub fn changes(&self) -> u64 {
        self.local.keystore.applied_totals().changes
    }

    /// Returns the Raft core, for inspecting its state.
    pub fn node(&self) -> &Node {
        &self.local.node
    }

    /// Returns the Raft core for inputs that do not involve a request: elections, membership
    /// changes, fetched entries and snapshot chunks. Proposals, reads and all output must go
    /// through the driver.
    pub fn node_mut(&mut self) -> &mut Node {
        &mut self.local.node
    }

    /// Returns the members, with their names and addresses.
    pub fn roster(&self) -> Roster<'_> {
        self.local.roster()
    }

    /// Returns the information that stays fixed while the process runs.
    pub fn process(&self) -> &ProcessInfo {
        &self.local.process
    }

    /// Returns the state that the control loop maintains for this server's reports.
    pub fn published(&self) -> &Published {
        &self.local.telemetry.published
    }

    /// Returns the state that the control loop maintains for this server's reports, for
    /// modification.
    pub fn published_mut(&mut self) -> &mut Published {
        &mut self.local.telemetry.published
    }

    /// Returns the work that the last turn spent on expiry, eviction, freeing and listings.
    pub fn last_work(&self) -> Work {
        self.last_work
    }

    /// Limits scripts by their steps instead of their time, so that runs are repeatable.
    pub fn limit_scripts_by_steps(&mut self) {
        self.executor.scripts.use_step_clock();
        self.writes.long.counts_steps = true;
    }
}

/// Hooks for tests and the simulator.
#[cfg(any(test, feature = "simulation"))]
impl Driver {
    /// Returns the keystore mutably, so that a test can set its limits or corrupt it.
    pub fn keystore_mut(&mut self) -> &mut Keystore {
        &mut self.local.keystore
    }

    /// Sets the thresholds above which a transaction counts as long.
    pub fn set_thresholds(&mut self, thresholds: super::transactions::Thresholds) {
        self.executor.thresholds = thresholds;
    }

    /// Returns the total size of the batches that are waiting for a leader.
    pub fn parked_bytes(&self) -> usize {
        self.forwarding.parked.held_bytes()
    }

    /// Returns the latest time up to which this server has hidden expired items from reads without
    /// a log entry.
    pub fn hidden_ms(&self) -> u64 {
        self.local.telemetry.hidden_ms
    }
}
