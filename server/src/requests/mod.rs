//! The driver owns the Raft node, the keystore and all requests that wait for them. Like the core,
//! it has no clock, socket, file or task. The [control loop](crate::control) passes inputs to the
//! methods `handle_*`, takes [`Actions`] from `poll_*`, and carries them out.
//!
//! | room | contents |
//! | --- | --- |
//! | `route.rs`, `job.rs` | the way that a batch takes, and its progress |
//! | `admission/` | limits and obstacles that refuse a request |
//! | `proposals.rs`, `reads/`, `forwarding.rs` | batches that wait: for the log, a read index, the leader |
//! | `transactions/` | the leader runs commands and scripts, and proposes their effects |
//! | `watches/`, `waiters/` | polls that wait for events; those of blocking commands |
//! | `channels.rs` | polls that wait for messages, and the leases of their ports |
//! | `apply/`, `answer.rs` | committed entries and snapshots reach the state; replies |
//! | `time/` | the cluster's time, and expiry |
//! | `cluster/` | the leader, the members, their versions, the settings |
//! | `status/` | reports, `stats`, the list of servers |
//!
//! One turn, in this order:
//!
//! 1. The control loop passes the inputs: [`Driver::handle_client`], [`Driver::handle_message`],
//!    [`Driver::handle_synced`], ...
//! 2. [`Driver::poll_actions`] returns their results as [`Actions`]: messages to send at once, a
//!    batch for the log-file, forwarded requests.
//! 3. The loop sends, and hands the batch to the log-file. Disk and network now work beside the
//!    next step.
//! 4. [`Driver::apply`] applies committed entries and answers the requests that waited for them.
//! 5. The turn continues from 2 while [`Driver::wants_poll`] returns true.
//! 6. [`Driver::end_turn`] renews the budget for long work.
//! 7. [`Driver::poll_timeout`] says when the next turn is due at the latest.
//!
//! # The way of a batch of requests
//!
//! | the batch | the leader is | its way |
//! | --- | --- | --- |
//! | has a write | this server | each write becomes one entry |
//! | has a write | another server | the rest of it is forwarded; the leader's bytes are the reply |
//! | only reads | any server | the core confirms one read index for all reads of the turn |
//! | only reads | another server, far ahead | after 250 ms, it is forwarded like a write |
//! | any | unknown | it is parked until there is a leader, or until its deadline |
//!
//! **Reads beside writes** are answered between the writes, as these are applied. They need no read
//! round: the commit of an entry that was proposed after the read arrived proves leadership as
//! well.
//!
//! **Time.** Writes, and reads of items near their deadline, need the cluster's time (`time`,
//! `reads/deadlines.rs`).
//!
//! **Forwarded writes have ids**, so the batch can be sent again to the next leader and still takes
//! effect once. The ids are the client's if it has named its writes, else this server's. A batch
//! from a load balancer keeps its ids. A batch from a peer is not forwarded again
//! (`forwarding.rs`).
//!
//! **A leader that was cut off from the others** refuses batches at once instead of parking them
//! (`admission/cut_off.rs`).
//!
//! # When an outcome is certain
//!
//! A proposed entry is known not to be executed only when another entry was *committed* at its
//! index (`proposals.rs`). Until either of them is applied, the outcome is unknown. If the deadline
//! passes before, the client is told exactly that.
//!
//! A forwarded batch is known not to be executed only if *every* sending of it was refused. Once an
//! answer was lost and the batch is sent again, no leader may refuse it like a new one, for example
//! for lack of room. The leader either executes the batch, or lets the forwarder try again.

mod driver;
mod forwarding;
mod job;
mod local;
mod polls;
mod reads;
#[cfg(test)]
mod tests;
mod transactions;
mod writes;

use std::time::Duration;

use common::cluster::control::{HandOver, Trouble};
use common::cluster::forward::{Ended, WriteIds};
use common::port::Batch;
use model::response::refusal::Refusal;
use raft::{Envelope, NodeId, Output, Time};
use state::command::{Action, Payload};
use state::keystore::{Keystore, Work};

use driver::series::Unfinished;
use forwarding::Forwarding;
use job::Job;
use local::cluster::versions::Versions;
use local::committed::Committed;
use local::health::Obstacles;
use local::integrity::Integrity;
use local::status::stats::Telemetry;
use local::time::Clock;
use polls::channels::Channels;
use polls::waiters::Waiters;
use polls::watches::Watches;
use reads::Reads;
use transactions::Transactions;
use writes::admission::Admission;
use writes::expiry::Expiry;
use writes::proposals::Proposals;

pub use common::cluster::forward::Rejection;
pub use driver::actions::Actions;
pub use forwarding::{Forward, ForwardId, Forwarder, Refused};
pub(crate) use local::cluster::members::records;
pub use local::cluster::members::{Roster, info_bytes, info_of};
pub use local::integrity::{DigestReport, IntegrityFailure, IntegrityOptions};
pub use local::status::stats::{ProcessInfo, Published};
pub use transactions::long::Thresholds;
pub use transactions::task::{Ran, Task};

/// The budget of a turn for expiry, eviction, freeing and listings: a few milliseconds.
const TURN_SLOTS: usize = 32 * 1024;

/// The core, with this server's commands.
pub type Node = raft::Node<Payload>;

/// The current time, as the runtime sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Now {
    /// Monotonic, microseconds from an arbitrary origin.
    pub mono_us: Time,
    /// Unix milliseconds; may jump. It is one vote for the cluster's time.
    pub wall_ms: u64,
}

impl Now {
    /// The monotonic time.
    pub fn mono(self) -> Duration {
        Duration::from_micros(self.mono_us)
    }
}

/// The state of a server between its inputs and its [`Actions`]; see the module's page.
pub struct Driver {
    node: Node,
    /// The core's output, whose buffers are used again.
    output: Output<Payload>,
    /// Entries for [`Driver::apply`].
    committed: Committed,
    unfinished: Option<Unfinished>,
    keystore: Keystore,
    /// The keystore is empty, because its state made room for that of a snapshot.
    awaits_state: bool,
    /// Compares the keystore with those of the others.
    integrity: Integrity,
    clock: Clock,
    expiry: Expiry,
    /// Batches that wait for their entries.
    proposals: Proposals,
    /// Batches that wait for a read index.
    reads: Reads,
    /// Batches that wait for a leader, or for its answer.
    forwarding: Forwarding,
    transactions: Transactions,
    /// Polls that wait for events.
    watches: Watches,
    channels: Channels,
    waiters: Waiters,
    obstacles: Obstacles,
    admission: Admission,
    versions: Versions,
    telemetry: Telemetry,
    /// The long work of the last turn.
    last_work: Work,
}

impl Driver {
    /// A driver of `node`. `keystore` is the state at the checkpoint that the node was restored
    /// from.
    pub fn new(node: Node, mut keystore: Keystore, process: ProcessInfo) -> Self {
        keystore.limit_work(TURN_SLOTS);
        Driver {
            node,
            output: Output::default(),
            committed: Committed::default(),
            unfinished: None,
            keystore,
            awaits_state: false,
            integrity: Integrity::default(),
            clock: Clock::default(),
            expiry: Expiry::default(),
            proposals: Proposals::default(),
            reads: Reads::default(),
            forwarding: Forwarding::new(&process),
            transactions: Transactions::default(),
            watches: Watches::default(),
            channels: Channels::default(),
            waiters: Waiters::default(),
            obstacles: Obstacles::default(),
            admission: Admission::default(),
            versions: Versions::new(process.newest),
            telemetry: Telemetry::new(process),
            last_work: Work::default(),
        }
    }

    /// Takes requests from a client of this server, which may have given ids to its writes.
    ///
    /// An empty batch is a barrier. It is finished once this server has applied everything that was
    /// acknowledged before, and dropped if that cannot be confirmed.
    pub fn handle_client(&mut self, now: Now, batch: Batch) {
        let deadline = self.deadline(now, &batch);
        let ids = batch.ids;
        self.route(now, Job::new(batch, ids, deadline, None));
    }

    /// Takes requests from a load balancer, or from a peer that takes this server for the leader.
    /// `ids` name the writes.
    pub fn handle_forwarded(&mut self, now: Now, from: ForwardId, ids: WriteIds, batch: Batch) {
        let deadline = self.deadline(now, &batch);
        self.route(now, Job::new(batch, ids, deadline, Some(from)));
    }

    /// Takes a Raft message from an authenticated peer.
    pub fn handle_message(&mut self, now: Now, envelope: Envelope<Payload>) {
        self.node.step(now.mono_us, envelope);
    }

    /// The log is durable up to `mark`.
    pub fn handle_synced(&mut self, now: Now, mark: raft::DurableMark) {
        self.proposals.synced(now, mark.index);
        self.node.synced(now.mono_us, mark);
    }

    /// A link to `peer` is up: requests that waited for it continue. The peer's program speaks
    /// versions up to `newest`.
    pub fn handle_link_up(&mut self, peer: NodeId, newest: u32) {
        self.forwarding.unpark = true;
        self.meet(peer, newest);
    }

    fn meet(&mut self, peer: NodeId, newest: u32) {
        self.versions.set(peer, newest);
        self.clock.meet(peer);
    }

    /// Stops taking requests. A leader that has not handed over yet does so now.
    pub fn handle_stop(&mut self, now: Now) {
        self.obstacles.stopping = true;
        if self.node.is_leader() {
            // Without a candidate this fails, and the others elect after their timeout.
            let _ = self.transfer(now, None, HandOver::Stop);
        }
        self.give_back_watches(now);
        self.give_back_ports(now);
        self.give_back_waiters(now);
        for job in self.forwarding.parked.take_all() {
            job.give_up(Refusal::ShuttingDown);
        }
    }

    /// Whether this server, once stopping, has nothing left to wait for.
    pub fn is_idle(&self) -> bool {
        let hands_over = self.node.is_leader() && self.node.membership().voters().count() > 1;
        !hands_over
            && self.proposals.is_idle()
            && self.unfinished.is_none()
            && self.transactions.long.is_idle()
            && self.reads.is_idle()
            && self.forwarding.sent.is_empty()
    }

    /// The latest time for the next turn, which begins with [`Driver::handle_timeout`] and
    /// [`Driver::work_in_background`].
    pub fn poll_timeout(&self) -> Time {
        if self.has_more_to_apply() {
            return 0;
        }
        let waits = [
            self.transactions.next(),
            self.watches.next(),
            self.channels.next(),
            self.next_for_waiters(),
            self.expiry.next_report(),
        ];
        let waits_until = waits.into_iter().flatten().min().unwrap_or(Time::MAX);
        let core = self.waiters.held_until().unwrap_or_else(|| self.node.next_deadline());
        core.min(self.next_piece()).min(waits_until)
    }

    /// When the next piece of the long work is due; never, if there is none.
    fn next_piece(&self) -> Time {
        if self.awaits_state {
            return Time::MAX;
        }
        let pieces = [
            self.expiry.next_sweep(&self.keystore),
            self.reads.lists.next(),
            self.admission.evictions.next().filter(|_| !self.holds_writes()),
            self.next_long_work(),
        ];
        pieces.into_iter().flatten().min().unwrap_or(Time::MAX)
    }

    /// Does a piece of the long work, if it is time: sweeping the keystore, and listings.
    pub fn work_in_background(&mut self, now: Now) {
        self.mind_long_work(now);
        if self.awaits_state || self.keystore.is_half_applied() {
            return;
        }
        self.expiry.sweep(now, &mut self.keystore);
        let reclaimed = self.keystore.take_reclaimed();
        // All servers free the memory of dead items, each at its own time. The leader alone counts.
        if self.node.is_leader() {
            self.telemetry.count_reclaimed(reclaimed);
        }
        self.reads.lists.tick(now, &mut self.keystore);
        if let Some(verdict) = self.integrity.note(&self.node, &mut self.keystore) {
            self.propose_own(now, verdict);
        }
    }

    /// Does the core's work that is due by now. On a leader, that is so whenever it has something new
    /// for its peers.
    pub fn handle_timeout(&mut self, now: Now) {
        if now.mono_us >= self.node.next_deadline() {
            self.node.tick(now.mono_us);
        }
    }

    /// Does all work that is due by now. This looks at everything that waits, so it is for several
    /// times a second.
    pub fn handle_tick(&mut self, now: Now) {
        self.handle_timeout(now);
        self.expire(now);
        self.hand_on_late_reads(now);
        self.give_up_if_cut_off(now);
        let (clock, context) = self.clock();
        let time_ms = clock.tick(now, context);
        self.keystore.see_time(time_ms);
        if self.expiry.tick(now, &self.node, &self.keystore) {
            self.propose_own(now, Action::Clock);
        }
        if let Some(check) = self.integrity.tick(now, &self.node) {
            self.propose_own(now, check);
        }
        self.work_in_background(now);
        self.keystore.survey_longest();
        self.transactions.tick(&self.keystore);
        self.forwarding.unpark |= !self.forwarding.parked.is_empty();
        self.telemetry.recent.tick(now.mono_us, self.node.commit(), &self.keystore);
        let waits = self.node.is_leader() && self.node.last_index() > self.node.commit();
        self.telemetry.recent.waits_after(waits.then(|| self.node.commit()));
    }

    /// Collects the results of this turn's inputs. `watch` sees the core and its output, for example
    /// to check invariants.
    pub fn poll_actions(
        &mut self,
        now: Now,
        actions: &mut Actions,
        watch: impl FnOnce(&Node, &Output<Payload>),
    ) {
        if self.integrity.has_failed() && self.node.is_leader() {
            // Without a candidate this fails, but the loop stops serving anyway.
            let _ = self.transfer(now, None, HandOver::Trouble(Trouble::DataDiffer));
        }
        self.unpark(now);
        self.serve_waiters(now);
        self.evict(now);
        self.reads.ask(now, &mut self.node);
        // While the disk cannot take a batch, the core holds back what must not overtake it.
        self.output.persist = actions.persist.take();
        self.output.holds_batch = actions.log_is_busy;
        if !self.waiters.hold_output(now, &self.node) {
            self.node.take_output(now.mono_us, &mut self.output);
            watch(&self.node, &self.output);
        }
        if self.clock.wants_to_ask(now, &self.node) {
            let (clock, context) = self.clock();
            clock.ask(now, context, &mut actions.tell);
        }
        let output = &mut self.output;
        actions.send.append(&mut output.send);
        actions.persist = output.persist.take();
        actions.fetch.append(&mut output.fetch);
        actions.snapshots.append(&mut output.snapshots);
        self.committed.append(&mut output.committed);
        for ready in output.reads.drain(..) {
            self.reads.confirmed(ready.request, ready.index);
        }
        self.note_events(now, actions);
        for request in std::mem::take(&mut self.output.reads_failed) {
            for job in self.reads.failed(request) {
                self.ended(now, job, Ended::NotExecuted);
            }
        }
        self.forwarding.flush(&mut actions.forward, &mut actions.refuse);
        self.integrity.flush(actions);
        actions.tasks.append(&mut self.transactions.long.tasks);
    }

    /// Whether this turn goes on with [`Driver::poll_actions`]. It does not if entries are left to
    /// apply: the next turn follows at once, and takes new inputs first.
    pub fn wants_poll(&self, actions: &Actions) -> bool {
        !self.has_more_to_apply() && self.has_output(actions)
    }

    /// Whether another poll into `actions` would produce anything. Output that waits for the disk
    /// to take the current batch does not count.
    fn has_output(&self, actions: &Actions) -> bool {
        let core = match actions.persist.is_some() || actions.log_is_busy {
            _ if self.waiters.held_until().is_some() => false,
            true => self.node.has_output_beside_batch(),
            false => self.node.has_output(),
        };
        core || self.forwarding.has_output()
            || self.integrity.has_output()
            || !self.transactions.long.tasks.is_empty()
    }

    /// Ends a turn.
    pub fn end_turn(&mut self) {
        self.last_work = self.keystore.end_turn();
    }

    /// What the last turn has spent on expiry, eviction, freeing and listings.
    pub fn last_work(&self) -> Work {
        self.last_work
    }

    /// Gives each turn another budget for that.
    #[cfg(any(test, feature = "simulation"))]
    pub fn limit_work(&mut self, slots: usize) {
        self.keystore.limit_work(slots);
    }

    /// The keystore, for checkpoints and statistics.
    pub fn keystore(&self) -> &Keystore {
        &self.keystore
    }

    /// The core, for statistics.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The core, for inputs that concern no request: elections, changes of the membership, old
    /// entries and chunks of snapshots. Proposals, reads and all output go through the driver.
    pub fn node_mut(&mut self) -> &mut Node {
        &mut self.node
    }

    /// The members, with their names and addresses.
    pub fn roster(&self) -> Roster<'_> {
        Roster { node: &self.node }
    }

    /// Sets the intervals of integrity checks.
    pub fn set_integrity(&mut self, options: IntegrityOptions) {
        self.integrity.set(options);
    }

    /// Takes a peer's digest from an integrity check.
    pub fn handle_digest(&mut self, now: Now, from: NodeId, report: DigestReport) {
        if let Some(verdict) = self.integrity.reported(&self.node, from, report) {
            self.propose_own(now, verdict);
        }
    }

    /// Corrupts an item, as failing memory would; see [`Keystore::rot`].
    #[cfg(any(test, feature = "simulation"))]
    pub fn rot(&mut self, key: &[u8]) -> bool {
        self.keystore.rot(key)
    }

    /// Sets the current trouble, or `None` when it is over. While the log cannot be written, a
    /// leader refuses writes; reads go on.
    pub fn set_trouble(&mut self, trouble: Option<Trouble>) {
        self.obstacles.trouble = trouble;
    }

    /// The current trouble of this server.
    fn trouble(&self) -> Option<Trouble> {
        let repairs = || self.node.status().floor.is_some().then_some(Trouble::Repairing);
        self.obstacles.trouble.or_else(repairs)
    }

    /// The newest version that all members speak: see `cluster/versions.rs`.
    pub fn version(&self) -> u32 {
        self.versions.to_write(&self.node, self.newest_stamp())
    }
}
