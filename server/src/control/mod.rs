//! The loop of a server that is a member of a cluster.
//!
//! A [`Replica`] owns the [driver](crate::requests) and makes the decisions around it: when to write
//! a checkpoint, how much of the log to keep, how snapshots travel, how to live with a full disk,
//! when to hand leadership over, how to stop. It has no socket, file, thread or clock of its own.
//! It asks its [`Devices`], and their results return as an [`Input`].
//!
//! The product implements [`Devices`] with QUIC, files and threads, the simulator with a virtual
//! network, virtual disks and virtual clocks. So the simulator runs the product's own loop.
//!
//! # A round
//!
//! ```text
//! take everything that has arrived    Replica::input, once for each
//! then the timer, if it is due  \
//! send what may leave at once    |
//! hand a batch to the log        |    Replica::turn
//! apply committed entries        |
//! repeat, if that led to more   /
//! ```
//!
//! The timer comes after everything that has arrived. So a pause of this process does not look like
//! silence of the others.
//!
//! A leader's batches go to a thread beside the loop, and [`Input::Synced`] reports when they are
//! durable. A follower waits for its disk instead: `turn` returns the batch as [`Turn::Sync`], and
//! [`Replica::resume`] continues the turn. Before much is applied, [`Turn::Send`] lets the links send
//! what they were given. So the other servers work meanwhile.
//!
//! | file | decides |
//! | --- | --- |
//! | `log.rs` | whether the loop or a thread writes a batch; how much log there is |
//! | `checkpoints.rs` | when a checkpoint is due, and how much of the log it replaces |
//! | `snapshots.rs` | transfers of snapshots to peers, and to this server |
//! | `trouble.rs` | what happens when the disk accepts no writes, or data differ from the others' |
//! | `backups.rs` | who writes the next scheduled backup |
//! | `shipping.rs` | when the log beside the backups is continued |
//! | `health.rs` | whether this server is slow, and a healthy one should lead |
//! | `watch.rs` | whether the leader's process has ended |
//! | `members.rs` | how to follow the membership, and this server's own place in it |
//! | `settings.rs` | which of the cluster's settings are in force, and which options it adopts |
//! | `orders.rs` | orders of load balancers and operators |
//! | `forwarded.rs` | requests that other nodes forward to this server |
//! | `leaving.rs` | handover, stop, and ends for other reasons |
//! | `joining.rs` | progress reports to the starting command until the server votes |

mod backups;
mod devices;
mod disk;
mod health;
mod input;
pub mod lifecycle;
pub mod membership;
pub mod network;
mod orders;
mod settings;
#[cfg(test)]
mod tests;

use std::time::Duration;

use common::cluster::control::Reached;
use common::quic::Lane;
use disk::checkpoints::Checkpoints;
use disk::log::Log;
use disk::snapshots::Snapshots;
use lifecycle::joining::Joining;
use lifecycle::shutdown::Leaving;
use model::limits::REPORT_INTERVAL;
use raft::{Index, NodeId, Persist, Restored, SnapshotMeta, Status, Time};
use state::command::Payload;
use state::keystore::Frozen;
use storage::replay::streaming::entry_bytes;

use crate::requests::{Actions, Driver, Forwarder, Now};
use backups::Backups;
use backups::log_shipping::Shipping;
use health::Health;
use health::faults::Troubles;
use membership::Members;
use membership::tracker::OpenMembership;
use settings::InForce;

pub use devices::{
    BackupStore, CheckpointStore, ClientPort, Devices, Leader, Links, LoadBalancers, LogStore,
    Monitor, Peers, ProcessorUse, ServerFolder, SnapshotStore,
};
pub use disk::snapshots::{Arrived, CHUNK_BYTES, Chunk, Unread};
pub use health::faults::RETRY_LOG_AFTER;
pub use input::{Input, Wrote};
pub use lifecycle::shutdown::{Ending, NeedsRestart};
pub use network::leader_watch::{DIAL_WITHIN, Dialled, Watch};

/// The longest time between two checks of request deadlines, while requests wait.
const LONGEST_SLEEP: Duration = Duration::from_millis(50);

/// Settings of a replica.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// This server, as leader, removes a member after a silence of this length. Zero: never.
    pub dead_after: Duration,
    /// A checkpoint is due when the log has grown by this many bytes, or by the size of the data if
    /// that is more. This many bytes of the log are also kept for slow servers.
    pub checkpoint_after_bytes: u64,
    /// The number of load balancers that it registers with: [`Replica::knows_lbs`].
    pub lbs: usize,
    /// The cluster comes from a configuration: no server can join it, or return to it.
    pub is_fixed: bool,
}

/// The contents of the disk at the start.
#[derive(Clone, Copy, Default, Debug)]
pub struct Found {
    /// The last index in the newest checkpoint.
    pub checkpoint: Index,
    /// Size of the data in it.
    pub data_bytes: u64,
    /// The checkpoint is lost, and the state was rebuilt from the log.
    pub checkpoint_lost: bool,
    /// Bytes of the log after the checkpoint.
    pub replayed_bytes: u64,
    /// Bytes of the whole log, roughly.
    pub log_bytes: u64,
}

impl Found {
    /// Describes the data that the node was restored from. `data_bytes` is the size of the data in
    /// the checkpoint.
    pub fn new(restored: &Restored<Payload>, data_bytes: u64, checkpoint_lost: bool) -> Self {
        let replayed_bytes = restored.entries.iter().map(entry_bytes).sum();
        Found {
            checkpoint: restored.snapshot.index,
            data_bytes,
            checkpoint_lost,
            replayed_bytes,
            log_bytes: replayed_bytes,
        }
    }
}

/// The work that remains after a turn.
#[derive(Debug)]
pub enum Turn {
    /// None, until an input arrives or [`Replica::wakes_at`] is reached.
    Rest,
    /// The caller must first write and sync this batch, with this commit index, and then call
    /// [`Replica::resume`].
    Sync(Persist<Payload>, Index),
    /// The caller must first let the links send, and then call [`Replica::sent`].
    Send,
    /// The replica has ended.
    Ended(Ending),
}

/// A server in its cluster; see the module's page.
pub struct Replica {
    settings: Settings,
    in_force: InForce,
    driver: Driver,
    actions: Actions,
    members: Members,
    open_membership: OpenMembership,
    log: Log,
    checkpoints: Checkpoints,
    snapshots: Snapshots,
    troubles: Troubles,
    health: Health,
    backups: Backups,
    shipping: Shipping,
    joining: Joining,
    leaving: Leaving,
    reported: Time,
    /// The next time of the regular work.
    rings_at: Time,
}

impl Replica {
    /// A replica around `driver`. `found` describes the disk's contents at the start.
    pub fn new(now: Now, driver: Driver, settings: Settings, found: Found) -> Self {
        let Status { first_index, last_index: last, .. } = driver.node().status();
        let after_bytes = settings.checkpoint_after_bytes;
        let tail_bytes = backups::log_shipping::tail_bytes(&driver, after_bytes);
        Replica {
            settings,
            in_force: InForce::new(&driver),
            actions: Actions::default(),
            members: match settings.is_fixed {
                true => Members::fixed(),
                false => Members::new(settings.dead_after),
            },
            open_membership: OpenMembership::default(),
            log: Log::new(first_index..=last, &found, tail_bytes),
            checkpoints: Checkpoints::new(driver.node().id(), &found, after_bytes),
            snapshots: Snapshots::default(),
            troubles: Troubles::default(),
            health: Health::new(now),
            backups: Backups::default(),
            shipping: Shipping::default(),
            joining: Joining::new(now),
            leaving: Leaving::default(),
            reported: now.mono_us,
            rings_at: 0,
            driver,
        }
    }

    /// The server registers with this many load balancers from now on.
    pub fn knows_lbs(&mut self, count: usize) {
        self.settings.lbs = count;
    }

    /// The driver, for reading its state.
    pub fn driver(&self) -> &Driver {
        &self.driver
    }

    /// The driver, for orders that do not come as messages.
    pub fn driver_mut(&mut self) -> &mut Driver {
        &mut self.driver
    }

    /// The log position up to which a member has acknowledged entries to this server. Its disk has
    /// at least these.
    pub fn acknowledged(&self, peer: NodeId) -> Option<Reached> {
        self.members.acknowledged(&self.driver, peer)
    }

    fn id(&self) -> NodeId {
        self.driver.node().id()
    }

    /// The latest time for the next call of [`Replica::turn`], as [`Now::mono_us`]. Until then,
    /// inputs can only make it earlier.
    pub fn wakes_at(&self) -> Time {
        self.rings_at.min(self.driver.poll_timeout())
    }

    /// Does the work that results from the inputs, and the timer's work if that is due.
    pub fn turn<D: Devices>(&mut self, now: Now, devices: &mut D) -> Turn {
        if now.mono_us >= self.rings_at {
            self.health.woke(now.mono_us, self.rings_at, devices.processor());
            self.timer(now, devices);
            self.rings_at = now.mono_us + self.health.rings_after();
        } else {
            self.driver.handle_timeout(now);
        }
        self.driver.work_in_background(now);
        self.go_on(now, devices)
    }

    /// Continues a turn that has waited for the disk.
    pub fn resume<D: Devices>(&mut self, now: Now, wrote: Wrote, devices: &mut D) -> Turn {
        self.health.waited(now.mono_us);
        match wrote {
            Wrote::Synced { mark, took } => self.synced(now, mark, took, devices),
            Wrote::Waits => {}
            Wrote::Failed(error) => self.leaving.end(NeedsRestart::disk_failed(error).into()),
        }
        self.go_on(now, devices)
    }

    /// Continues a turn whose messages have left.
    pub fn sent<D: Devices>(&mut self, now: Now, devices: &mut D) -> Turn {
        if self.apply(now) { self.go_on(now, devices) } else { self.end_turn(now, devices) }
    }

    fn go_on<D: Devices>(&mut self, now: Now, devices: &mut D) -> Turn {
        loop {
            self.actions.log_is_busy = self.log.is_busy();
            let observe = |node: &_, output: &_| devices.observe(node, output);
            self.driver.poll_actions(now, &mut self.actions, observe);
            let sends = !self.actions.send.is_empty();
            self.send(now, devices);
            if !self.log.is_busy()
                && let Some(persist) = self.actions.persist.take()
            {
                let commit = self.log.begin(&persist);
                self.health.began_sync(now.mono_us + self.log.allowance().as_micros() as Time);
                if !self.log.prefers_thread(self.driver.node().is_leader()) {
                    return Turn::Sync(persist, commit);
                }
                devices.write(persist, commit);
            }
            if sends && self.driver.has_much_to_apply() {
                return Turn::Send;
            }
            if !self.apply(now) {
                return self.end_turn(now, devices);
            }
        }
    }

    /// Applies committed entries. Returns whether that has led to more work for this turn.
    fn apply(&mut self, now: Now) -> bool {
        self.driver.apply(now);
        self.driver.wants_poll(&self.actions)
    }

    fn end_turn<D: Devices>(&mut self, now: Now, devices: &mut D) -> Turn {
        if let Some(why) = self.driver.unreadable() {
            self.leaving.refuse(why.to_owned());
        }
        self.consider_install(devices);
        self.follow_membership(now, devices);
        if self.settings_are_due() {
            self.mind_settings(now, devices);
        }
        self.stop_if_handed_over(now, devices);
        match self.leaving.ended(now, &self.driver, &self.log) {
            Some(ending) => Turn::Ended(ending),
            None => Turn::Rest,
        }
    }

    /// Carries out the actions of a flush, except the log's batch.
    fn send<D: Devices>(&mut self, now: Now, devices: &mut D) {
        for envelope in self.actions.send.drain(..) {
            devices.send(&envelope);
        }
        for forward in self.actions.forward.drain(..) {
            let leader = Forwarder::Peer(forward.to);
            if !devices.say(leader, Lane::Request, |out| forward.encode(out)) {
                self.driver.handle_forward_failed(now, forward.to, forward.number);
            }
        }
        for refused in self.actions.refuse.drain(..) {
            devices.say(refused.id.from, Lane::Request, |out| refused.encode(out));
        }
        for (leader, report) in self.actions.digests.drain(..) {
            devices.say(Forwarder::Peer(leader), Lane::Request, |out| {
                common::cluster::forward::encode_digest(report.index, report.digest, out);
            });
        }
        for (peer, message) in self.actions.tell.drain(..) {
            orders::tell_peer(peer, &message, devices);
        }
        for fetch in self.actions.fetch.drain(..) {
            devices.fetch(fetch);
        }
        for task in self.actions.snapshots.drain(..) {
            self.snapshots.task(now, task, &self.driver, devices);
        }
        if let Some(failure) = self.actions.integrity_failure.take() {
            self.data_differ(now, failure, devices);
        }
        if let Some(leader) = self.actions.contradicted_by.take() {
            self.history_differs(now, leader, devices);
        }
    }

    /// Regular work, several times a second.
    fn timer<D: Devices>(&mut self, now: Now, devices: &mut D) {
        self.driver.handle_tick(now);
        if !self.leaving.takes_nothing() {
            self.members.mind(&mut self.driver, now);
        }
        devices.mind_links(&self.driver);
        self.note_commit(devices);
        self.hand_over_if_stuck(now);
        self.mind_health(now, devices);
        self.mind_settings(now, devices);
        self.follow_backup_plan(devices);
        self.mind_backups(now, devices);
        self.end_if_data_differ(now, devices);
        self.joining.look(now, &self.driver, devices);
        if elapsed(now, self.reported) >= REPORT_INTERVAL - Duration::from_millis(25) {
            self.report(now, devices);
        }
        self.checkpoints.consider(now, &self.driver, &mut self.log, devices);
        let lags = self.checkpoints.lags_behind(&self.log, self.driver.keystore());
        if lags || self.driver.node().is_installing() {
            devices.hurry_checkpoint();
        }
    }

    /// The last step of a replica that has ended.
    ///
    /// It notes the commit index in the log, so that readers of the files see everything that was
    /// acknowledged. It returns a last checkpoint to write, if there is anything new. Without it,
    /// the next start replays the log.
    pub fn close<D: Devices>(&mut self, devices: &mut D) -> Option<(Frozen, SnapshotMeta)> {
        self.note_commit(devices);
        let free = !self.checkpoints.is_writing() && !self.driver.node().is_installing();
        if free { self.checkpoints.last(&self.driver) } else { None }
    }

    fn note_commit<D: Devices>(&mut self, devices: &mut D) {
        // Committed entries that are not durable may be others in the log-file.
        let status = self.driver.node().status();
        if let Some(commit) = self.log.unnoted(status.commit.min(status.durable))
            && devices.note_commit(commit)
        {
            self.log.noted(commit);
        }
    }

    /// Publishes this server's report for the load balancers.
    fn report<D: Devices>(&mut self, now: Now, devices: &mut D) {
        self.reported = now.mono_us;
        devices.report(&self.driver);
    }
}

/// The time since `then`, which is a time of [`Now::mono_us`].
fn elapsed(now: Now, then: Time) -> Duration {
    Duration::from_micros(now.mono_us.saturating_sub(then))
}
