//! The event loop of a server that is a member of a cluster.
//!
//! A [`Replica`] owns the [driver](crate::requests) and makes the decisions around it: when to
//! write a checkpoint, how much of the log to keep, how to transfer snapshots, how to cope with a
//! full disk, when to transfer leadership, and how to stop. It has no socket, file, thread or clock
//! of its own. It requests I/O from its [`Devices`], and each result comes back as an [`Input`].
//!
//! The server implements [`Devices`] with QUIC, files and threads. The simulator implements it with
//! a virtual network, disks and clocks, and so runs the same loop as production.
//!
//! # A turn
//!
//! A *turn* is one pass of the loop. The caller passes inputs to the `handle_*` methods, and learns
//! what to do next from the `poll_*` methods:
//!
//! 1. Call [`Replica::handle_input`] for each input that has arrived.
//! 2. Call [`Replica::handle_timeout`] to run any timed work that is due.
//! 3. Call [`Replica::poll_turn`] until it returns [`Turn::Idle`] or [`Turn::Ended`]. It sends the
//!    messages that are ready, passes a batch to the log and applies committed entries, and repeats
//!    these steps as long as they produce more work.
//! 4. Wait for the next input, at most until [`Replica::poll_timeout`].
//!
//! The timer is handled after all pending inputs, so that a pause of this process is not mistaken
//! for silence of its peers.
//!
//! A leader's log batches are written by a background thread, and [`Input::Synced`] reports when
//! they are durable. A follower blocks on its disk instead, unless the disk is slow: the caller
//! receives the batch as [`Turn::Sync`] and passes the result to [`Replica::handle_write_outcome`].
//! Before applying many entries, the replica returns [`Turn::Send`] so that the links can flush
//! their queues and the other servers can work in the meantime.
//!
//! # Components
//!
//! Each component owns its state, and borrows the other components and the devices that it needs.
//! The replica itself only calls them in order, here and in `network/messages.rs` and `orders.rs`.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `disk/` | log writes, checkpoints, snapshots, and disks that reject writes |
//! | `network/` | which side dials, frames between servers, and detecting that the leader has exited |
//! | `membership/` | admission, promotion, removal, standbys, and the load balancers' master |
//! | `pending_member`, `joining`, `shutdown` | waiting for a cluster, reporting progress, and stopping |
//! | `health/` | detecting that this server is slow or that its data diverges |
//! | `colocation.rs` | moving leadership to the host that is advertised to Sentinel clients |
//! | `backups` | scheduling backups and log shipping |
//! | `settings.rs` | the effective cluster settings, and the adoption of servers' options |
//! | `orders.rs` | executing or forwarding orders from load balancers and operators |
//! | `rivals.rs` | whether this cluster yields to one that a recovery has split off |
//! | `reporter.rs` | when load balancers receive a report, and which trouble it names |

mod backups;
mod colocation;
mod devices;
mod disk;
mod health;
mod input;
mod joining;
pub mod membership;
pub mod network;
mod orders;
pub mod pending_member;
pub mod progress;
mod reporter;
mod rivals;
mod settings;
mod shutdown;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use cluster::control::Reached;
use cluster::rivals::Claim;
use model::limits::REPORT_INTERVAL;
use model::settings::ClusterSettings;
use raft::{DurableMark, Index, NodeId, Persist, RestoredState, SnapshotMeta, Time};
use state::command::Payload;
use state::keystore::FrozenKeystore;
use storage::replay::entry_bytes;
use transport::Lane;

use self::colocation::Colocation;
use crate::requests::ForwardId;
use crate::requests::{Actions, Driver, Forwarder, Now};
use backups::{Backups, tail_bytes};
use disk::Files;
use health::Health;
use health::divergence::Divergence;
use joining::Joining;
use membership::Members;
use membership::balancers::Balancers;
use membership::standbys::LagMeter;
use membership::switchover::{HandOvers, Switchover};
use membership::tracker::{self, Tracker};
use network::leader_watch::leader_gone;
use network::messages::Forwarders;
use network::missing_links::MissingLinks;
use reporter::Reporter;
use rivals::{Rivals, RivalsHandler};
use settings::{EffectiveSettings, SettingsHandler};
use shutdown::Shutdown;

pub use devices::{
    BackupStore, CheckpointStore, ClientPort, CpuUsage, DataDirMetadata, Devices, Leader, Links,
    LoadBalancers, LogStore, Monitor, Peers, SnapshotStore, Threads,
};
pub use disk::snapshots::{CHUNK_BYTES, Chunk, ChunkReadError, ReceivedSnapshot};
pub use disk::space::{DiskSpace, RESERVE_BYTES};
pub use disk::write_errors::RETRY_LOG_AFTER;
pub use input::{Input, WriteOutcome};
pub use network::leader_watch::{DIAL_TIMEOUT, DialOutcome, Watch};
pub use shutdown::{ExitReason, NeedsRestart};

/// The maximum interval between two checks of request deadlines while requests are waiting.
const MAX_SLEEP: Duration = Duration::from_millis(50);

/// Settings of a replica.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// How long a member may be silent before this server, as leader, removes it. Zero means never.
    pub dead_after: Duration,
    /// A checkpoint is due when the log has grown by this many bytes, or by the size of the data if
    /// that is larger. This many bytes of the log are also kept for lagging servers.
    pub checkpoint_after_bytes: u64,
    /// The number of load balancers that the server registers with. See [`Input::LbCount`].
    pub lbs: usize,
    /// Whether the membership is fixed by configuration, so that no server can join or rejoin.
    pub is_fixed: bool,
}

/// A summary of what was found on disk at startup.
#[derive(Clone, Copy, Default, Debug)]
pub struct StartupFiles {
    /// The index of the last entry in the newest checkpoint.
    pub checkpoint: Index,
    /// The size of the data in the newest checkpoint.
    pub data_bytes: u64,
    /// Whether the checkpoint was lost and the state was rebuilt from the log.
    pub checkpoint_lost: bool,
    /// The size of the log after the checkpoint.
    pub replayed_bytes: u64,
    /// The approximate size of the entire log.
    pub log_bytes: u64,
}

impl StartupFiles {
    /// Describes the data that the node was restored from. `data_bytes` is the size of the data in
    /// the checkpoint.
    pub fn new(restored: &RestoredState<Payload>, data_bytes: u64, checkpoint_lost: bool) -> Self {
        let replayed_bytes = restored.entries.iter().map(entry_bytes).sum();
        StartupFiles {
            checkpoint: restored.snapshot.index,
            data_bytes,
            checkpoint_lost,
            replayed_bytes,
            log_bytes: replayed_bytes,
        }
    }
}

/// What the caller of `Replica::poll_turn` must do next.
#[derive(Debug)]
pub enum Turn {
    /// Wait until an input arrives or [`Replica::poll_timeout`] is reached.
    Idle,
    /// Write and sync this batch with this commit index, call [`Replica::handle_write_outcome`],
    /// and poll again.
    Sync(Persist<Payload>, Index),
    /// Let the links flush their queues, and poll again.
    Send,
    /// The replica has shut down for the given reason.
    Ended(ExitReason),
}

/// The state machine of a server that is a cluster member. See the module documentation.
pub struct Replica {
    config: Settings,
    driver: Driver,
    actions: Actions,
    files: Files,
    members: Members,
    lags: LagMeter,
    hand_overs: HandOvers,
    tracker: Tracker,
    balancers: Balancers,
    effective_settings: EffectiveSettings,
    health: Health,
    colocation: Colocation,
    divergence: Divergence,
    backups: Backups,
    reporter: Reporter,
    forwarders: Forwarders,
    missing_links: MissingLinks,
    joining: Joining,
    rivals: Rivals,
    shutdown: Shutdown,
    /// When the periodic work is next due.
    next_tick_at: Time,
    /// Whether any input other than a load balancer's control message has arrived since the
    /// periodic work last ran.
    had_input: bool,
    /// Whether the turn paused with [`Turn::Send`] and must resume by applying entries.
    applies_next: bool,
}

impl Replica {
    /// Creates a replica around `driver`. `found` describes the disk's contents at startup.
    pub fn new(now: Now, mut driver: Driver, config: Settings, found: StartupFiles) -> Self {
        // A report may be sent before the first input. Mark the settings as pending, or a load
        // balancer would treat the empty settings as confirmed and admit clients accordingly.
        driver.published_mut().settings.is_pending = true;
        driver.local.shard_start.begin(now);
        let after_bytes = config.checkpoint_after_bytes;
        Replica {
            config,
            actions: Actions::default(),
            files: Files::new(&driver, &found, after_bytes, tail_bytes(&driver, after_bytes)),
            members: match config.is_fixed {
                true => Members::fixed(),
                false => Members::new(config.dead_after),
            },
            lags: LagMeter::default(),
            hand_overs: HandOvers::default(),
            tracker: Tracker::default(),
            balancers: Balancers::default(),
            effective_settings: EffectiveSettings::new(&driver),
            health: Health::new(now),
            colocation: Colocation::default(),
            divergence: Divergence::default(),
            backups: Backups::default(),
            reporter: Reporter::new(now),
            forwarders: Forwarders::default(),
            missing_links: MissingLinks::default(),
            joining: Joining::new(now),
            rivals: Rivals::default(),
            shutdown: Shutdown::default(),
            next_tick_at: 0,
            had_input: true,
            applies_next: false,
            driver,
        }
    }

    /// Returns the driver, for inspecting its state.
    pub fn driver(&self) -> &Driver {
        &self.driver
    }

    /// Returns the driver mutably, which [freezing](Driver::freeze) the keystore requires.
    pub fn driver_mut(&mut self) -> &mut Driver {
        &mut self.driver
    }

    /// Returns the log position that `peer` has acknowledged to this server, which its disk must
    /// therefore have reached.
    pub fn acknowledged(&self, peer: NodeId) -> Option<Reached> {
        self.members.acknowledged(&self.driver, peer)
    }

    /// Returns the effective cluster settings, and whether a leader has confirmed them.
    pub fn cluster_settings(&self) -> (&Arc<ClusterSettings>, bool) {
        (self.effective_settings.settings(), self.effective_settings.is_confirmed())
    }

    /// Returns the *claim* that this server presents to a rival cluster. A rival is a cluster that
    /// a recovery has separated from this one. The two compare their claims to decide which of them
    /// must stop.
    pub fn claim(&self) -> Claim {
        rivals::claim(&self.driver, &self.effective_settings)
    }

    fn rivals(&mut self) -> RivalsHandler<'_> {
        let Replica { rivals, effective_settings, driver, shutdown, .. } = self;
        RivalsHandler { rivals, effective_settings, driver, shutdown }
    }

    fn settings(&mut self) -> SettingsHandler<'_> {
        let Replica { effective_settings, config, driver, members, reporter, .. } = self;
        SettingsHandler { effective_settings, config, driver, members, reporter }
    }

    fn switchover(&mut self) -> Switchover<'_> {
        let Replica {
            effective_settings, config, driver, members, reporter, lags, hand_overs, ..
        } = self;
        let settings = SettingsHandler { effective_settings, config, driver, members, reporter };
        Switchover { settings, lags, hand_overs }
    }

    /// Handles an input. The resulting work is done by the next call to `poll_turn`.
    pub fn handle_input<D: Devices>(&mut self, now: Now, input: Input, devices: &mut D) {
        // An idle single server sleeps longer between ticks. Return to the normal interval as soon
        // as there is activity.
        if !matches!(input, Input::FromLb { .. }) && !std::mem::replace(&mut self.had_input, true) {
            self.next_tick_at = self.next_tick_at.min(now.mono_us + MAX_SLEEP.as_micros() as Time);
        }
        let Replica { driver, files, reporter, shutdown, .. } = self;
        let Files { checkpoints, snapshots, write_errors, .. } = files;
        match input {
            Input::Client(batch) => driver.handle_client(now, batch),
            Input::Frame { from, lane, frame } => {
                if let Err(why) = self.handle_peer_frame(now, from, lane, &frame, devices) {
                    self.refuse_frame(now, Forwarder::Peer(from), &why, devices);
                }
            }
            Input::Routed { link, frame } => {
                if let Err(why) = self.handle_lb_frame(now, link, &frame, devices) {
                    self.refuse_frame(now, Forwarder::LoadBalancer(link), &why, devices);
                }
            }
            Input::Direct { link, number, ids, batch } => {
                self.forwarders.add_lb(link);
                let id = ForwardId { from: Forwarder::LoadBalancer(link), number };
                driver.handle_forwarded(now, id, ids, batch);
            }
            Input::FromLb { lb, message } => self.lb_message(now, lb, message, devices),
            Input::LbCount(count) => self.config.lbs = count,
            Input::Options(options) => self.settings().set_options(now, options, devices),
            Input::AddressesResolved(members) => {
                tracker::adopt_resolved_addresses(now, &members, driver, devices);
            }
            Input::LinkUp { peer, incarnation, newest, replaces } => {
                if replaces {
                    self.colocation.link_lost(now, peer);
                    driver.handle_link_lost(now, peer);
                }
                self.missing_links.link_up(peer);
                driver.handle_link_up(peer, newest);
                self.members.record_claimed_incarnation(peer, incarnation);
            }
            Input::OutdatedMember(peer) => {
                if let Some(why) = driver.local.note_outdated_member(peer) {
                    shutdown.refuse(why);
                }
            }
            Input::LinkLost(peer) => {
                self.missing_links.link_lost(peer);
                self.colocation.link_lost(now, peer);
                driver.handle_link_lost(now, peer);
            }
            Input::RefusedByPeer(why) => shutdown.refuse(why),
            Input::Rival(claim) => self.rivals().handle_claim(now, *claim, devices),
            Input::LeaderGone { leader, term } => leader_gone(now, leader, term, driver, devices),
            Input::Syncing(mark) => files.log.syncing(mark),
            Input::Synced { mark, took } => self.synced(now, mark, took, devices),
            Input::LogUnwritable { trouble, error } => {
                self.health.cancel_write_timing();
                write_errors.record_failure(now, trouble, &error, driver, reporter, devices);
            }
            Input::LogFailed(error) => shutdown.end(NeedsRestart::disk_failed(error).into()),
            Input::LogDamaged => checkpoints.replace_log(),
            Input::Fetched { peer, entries } => {
                driver.node_mut().fetched(now.mono_us, peer, entries);
            }
            Input::Checkpointed(result) => {
                files.checkpointed(now, result, driver, reporter, shutdown, devices);
            }
            Input::ChunkRead { peer, chunk } => {
                snapshots.chunk_read(now, peer, chunk, driver, checkpoints);
            }
            Input::ChunkWritten { index, next_offset } => {
                snapshots.chunk_written(now, index, next_offset, driver, shutdown);
            }
            Input::ReleaseState(to) => snapshots.release_state(now, to, driver, checkpoints),
            Input::SnapshotReceived(arrived) => snapshots.arrived(now, *arrived, driver),
            Input::SnapshotPlaced => files.placed(now, driver, reporter, devices),
            Input::BackedUp(result) => self.backups.backed_up(result, driver),
            Input::BackupFound(is_found) => self.backups.looked_for(is_found, driver, devices),
            Input::Shipped(shipped) => self.backups.shipped(shipped, driver),
            Input::TaskFinished(ran) => driver.handle_task_result(now, *ran),
            Input::Stop => shutdown.begin(now, driver, devices),
        }
    }

    /// Begins a turn by running any timed work that is due.
    pub fn handle_timeout<D: Devices>(&mut self, now: Now, devices: &mut D) {
        if now.mono_us >= self.next_tick_at {
            self.health.woke(now.mono_us, self.next_tick_at, devices.cpu_usage());
            self.tick(now, devices);
            let rests = !std::mem::take(&mut self.had_input) && self.can_sleep_until_report();
            let sleep = if rests {
                REPORT_INTERVAL.as_micros() as Time
            } else {
                self.health.timer_interval()
            };
            self.next_tick_at = now.mono_us + sleep;
        } else {
            self.driver.handle_timeout(now);
        }
        self.driver.work_in_background(now);
    }

    /// Returns whether this server is serving as the leader of a single-member cluster.
    #[inline]
    pub fn is_alone(&self) -> bool {
        let node = self.driver.node();
        node.is_leader()
            && node.membership().members.len() == 1
            && self.driver.local.obstacles.refusal_for_all().is_none()
    }

    /// Returns whether the timer can sleep until the next report, because there are no peers, no
    /// pending requests, and no items about to expire.
    fn can_sleep_until_report(&self) -> bool {
        let keystore = self.driver.keystore();
        let soon_ms = keystore.now_ms() + 2 * REPORT_INTERVAL.as_millis() as u64;
        self.is_alone() && self.driver.is_idle() && keystore.nothing_expires_by(soon_ms)
    }

    /// Handles the result of a [`Turn::Sync`].
    pub fn handle_write_outcome<D: Devices>(
        &mut self,
        now: Now,
        wrote: WriteOutcome,
        devices: &mut D,
    ) {
        self.health.record_disk_wait(now.mono_us);
        match wrote {
            WriteOutcome::Synced { mark, took } => self.synced(now, mark, took, devices),
            WriteOutcome::Pending => {}
            WriteOutcome::Failed(error) => {
                self.shutdown.end(NeedsRestart::disk_failed(error).into());
            }
        }
    }

    /// Returns the deadline for the next turn, on the scale of [`Now::mono_us`]. Inputs that arrive
    /// before then can only move it earlier.
    pub fn poll_timeout(&self) -> Time {
        self.next_tick_at.min(self.driver.poll_timeout())
    }

    /// Does the work that results from the inputs, until the turn ends or the caller has to act.
    pub fn poll_turn<D: Devices>(&mut self, now: Now, devices: &mut D) -> Turn {
        if self.applies_next {
            self.applies_next = false;
            if !self.apply(now) {
                return self.end_turn(now, devices);
            }
        }
        loop {
            self.actions.log_is_busy = !self.files.log.can_accept_batch();
            let observe = |node: &_, output: &_| devices.observe(node, output);
            self.driver.poll_actions(now, &mut self.actions, observe);
            let sends = !self.actions.send.is_empty();
            self.send(now, devices);

            // Write the next batch, either on a thread or by returning it to the caller.
            let log = &mut self.files.log;
            if log.can_accept_batch()
                && let Some(persist) = self.actions.persist.take()
            {
                let commit = log.begin(now.mono_us, &persist);
                self.health.set_write_start(log.sync_wait_start());
                if !log.prefers_thread(self.driver.node().is_leader()) {
                    return Turn::Sync(persist, commit);
                }
                devices.write(persist, commit);
            }

            // Let the queued messages leave before a long apply, so that the peers can work too.
            if sends && self.driver.has_much_to_apply() {
                self.applies_next = true;
                return Turn::Send;
            }
            if !self.apply(now) {
                return self.end_turn(now, devices);
            }
        }
    }

    /// Applies committed entries. Returns whether that produced more work for this turn.
    fn apply(&mut self, now: Now) -> bool {
        self.driver.apply(now);
        self.driver.wants_poll(&self.actions)
    }

    /// Runs the work that is done once per turn, and checks whether the replica has shut down.
    fn end_turn<D: Devices>(&mut self, now: Now, devices: &mut D) -> Turn {
        let Replica { driver, actions, reporter, shutdown, .. } = self;
        driver.end_turn();
        if let Some(why) = driver.local.committed.unreadable() {
            shutdown.refuse(why.to_owned());
        }
        if let Some(mismatch) = driver.keystore().undo_mismatch() {
            shutdown.end(NeedsRestart::memory_failed(mismatch).into());
        }
        let Files { log, checkpoints, snapshots, .. } = &mut self.files;
        snapshots.install_if_ready(actions.persist.is_some(), log, checkpoints, devices);
        let has_changed = std::mem::take(&mut actions.changed);
        self.tracker.handle_changes(now, has_changed, driver, reporter, shutdown, devices);
        if self.effective_settings.is_due(driver) {
            self.settings().tick(now, devices);
        }
        self.shutdown.stop_if_handed_over(now, &mut self.driver, devices);
        match self.shutdown.ended(now, &self.driver, &self.files.log) {
            Some(ending) => {
                self.driver.handle_end(now);
                Turn::Ended(ending)
            }
            None => Turn::Idle,
        }
    }

    /// Carries out all of the driver's actions except for writing the log batch.
    fn send<D: Devices>(&mut self, now: Now, devices: &mut D) {
        for envelope in self.actions.send.drain(..) {
            devices.send(&envelope);
        }
        while let Some(question) = self.actions.confirm.pop() {
            network::messages::send_confirmation(question, &self.driver, devices);
        }
        for forward in self.actions.forward.drain(..) {
            network::messages::send_forward(now, forward, &mut self.driver, devices);
        }
        for refused in self.actions.refuse.drain(..) {
            devices.send_frame(refused.id.from, Lane::Request, |out| refused.encode(out));
        }
        for (leader, report) in self.actions.digests.drain(..) {
            devices.send_frame(Forwarder::Peer(leader), Lane::Request, |out| {
                cluster::forward::encode_digest(report.index, report.digest, out);
            });
        }
        for (peer, message) in self.actions.peer_messages.drain(..) {
            network::send_to_peer(peer, &message, devices);
        }
        while let Some(task) = self.actions.tasks.pop() {
            devices.run(task);
        }
        for fetch in self.actions.fetch.drain(..) {
            devices.fetch(fetch);
        }
        for task in self.actions.snapshots.drain(..) {
            self.files.snapshots.handle_task(now, task, &self.driver, devices);
        }
        let Replica { driver, reporter, shutdown, .. } = self;
        if let Some(failure) = self.actions.integrity_failure.take() {
            self.divergence.handle_data_mismatch(now, failure, driver, reporter, devices);
        }
        if let Some(leader) = self.actions.contradicted_by.take() {
            self.divergence.handle_log_conflict(now, leader, driver, reporter, shutdown, devices);
        }
    }

    /// Handles a log batch becoming durable.
    fn synced<D: Devices>(&mut self, now: Now, mark: DurableMark, took: Duration, devices: &mut D) {
        let pause = self.health.pause_in_write(now.mono_us, self.next_tick_at);
        self.files.log.record_synced(took.saturating_sub(pause));
        self.health.synced(now.mono_us, self.files.log.latency());
        self.health.set_write_start(self.files.log.sync_wait_start());
        self.driver.process().counters.record_sync(took);
        self.files.write_errors.record_success(now, &mut self.driver, &mut self.reporter, devices);
        self.driver.handle_synced(now, mark);
        self.files.synced(now, &mut self.driver, devices);
    }

    /// Runs the periodic work of all components, several times a second.
    fn tick<D: Devices>(&mut self, now: Now, devices: &mut D) {
        let Replica { driver, files, reporter, .. } = self;
        driver.handle_tick(now);
        self.forwarders.report_progress(driver, devices);
        if !self.shutdown.is_draining() {
            self.members.tick(driver, now);
        }
        self.lags.tick(now, driver, files.log.written_bytes());
        self.balancers.tick(now, driver, devices);
        self.missing_links.tick(now, driver);
        devices.prune_links(driver);
        files.note_commit(driver, devices);
        files.write_errors.tick(now, driver, devices);
        self.health.tick(now, driver, &files.log, reporter, devices);
        let is_fit =
            |peer| self.health.is_fit_to_lead(now, peer) && !files.write_errors.has_reported(peer);
        self.colocation.tick(now, driver, is_fit);
        self.settings().tick(now, devices);
        if !self.shutdown.is_draining() {
            self.switchover().tick(now);
        }
        self.rivals().tick(now, devices);
        let Replica { config, driver, files, effective_settings, reporter, shutdown, .. } = self;
        self.backups.adopt_schedule(driver, effective_settings, &mut files.log, config, devices);
        self.backups.tick(now, driver, shutdown, devices);
        self.divergence.shut_down_if_diverged(now, driver, shutdown, devices);
        self.joining.tick(now, driver, devices);
        if reporter.is_due(now) {
            reporter.report(now, driver, devices);
        }
        files.adapt_to_disk_space(now, driver, reporter, devices);
        files.tick_checkpoints(now, driver, devices);
    }

    /// Rejects all pending forwarded batches before this server restarts. The restart may take a
    /// long time, during which the links to load balancers stay open.
    pub fn abandon(&mut self, now: Now, devices: &mut impl Links) {
        for refused in self.driver.abandon_forwarded(now) {
            devices.send_frame(refused.id.from, Lane::Request, |out| refused.encode(out));
        }
    }

    /// Performs the final step for a replica that has ended.
    ///
    /// Records the commit index in the log, so that tools reading the files see every acknowledged
    /// write. Returns a final checkpoint to write if anything has changed. Without that checkpoint,
    /// the next start replays the log.
    pub fn close(&mut self, devices: &mut impl LogStore) -> Option<(FrozenKeystore, SnapshotMeta)> {
        self.files.note_commit(&self.driver, devices);
        self.files.last_checkpoint(&mut self.driver)
    }
}

/// Returns the time elapsed since `then`, which is on the scale of [`Now::mono_us`].
fn elapsed(now: Now, then: Time) -> Duration {
    Duration::from_micros(now.mono_us.saturating_sub(then))
}
