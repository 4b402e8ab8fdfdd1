//! Decides who writes the next scheduled backup, and when.
//!
//! ```text
//! srv-1 leads    "my newest is of 12:00, each hour one"  <-  srv-2, srv-3
//! 13:00          "back up"                               ->  srv-3, which is furthest along
//!                "I am writing", ..., "of 13:00"         <-  srv-3
//! ```
//!
//! The leader chooses, because it knows who is alive and up to date. It takes a follower if it can,
//! as it has the most to do itself. It gives the next order only while nobody writes. If the chosen
//! server dies or fails, the leader chooses again after [`AGAIN_AFTER`], and then prefers a server
//! that has not failed. Nothing of this is replicated: a new leader hears from the others what they
//! know, and waits for that ([`HEARD_AFTER`]).
//!
//! A server that is cut off while it writes finishes its backup. Only then may two be written at
//! the same time, and both are complete.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use cluster::control::{self, OrderOutcome, Shipped, ToPeer, WrittenBackup};
use raft::{Index, NodeId, PeerState, Time};

use super::disk::log::Log;
use super::network::tell_peer;
use super::settings::InForce;
use super::shutdown::Shutdown;
use super::{BackupStore, Links, Settings, elapsed};
use crate::requests::{Driver, Now};

/// Servers tell their leader what they know as often as this, and at once if it changes.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// A server that was silent for longer writes no backup, as far as the leader knows.
const SILENT_AFTER: Duration = Duration::from_secs(5);

/// After this time, a new leader has heard from all servers that are alive.
const HEARD_AFTER: Duration = Duration::from_secs(3);

/// If no backup has come of an order, the next one follows after this time.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

/// A server that writes for longer than this, and than the time between two backups, may hang, for
/// example on a mount that is gone. Others write then.
const HANGS_AFTER: Duration = Duration::from_secs(3600);

/// What a server remembers to plan backups. Its own part is in the driver, for its reports.
#[derive(Default)]
pub(super) struct Backups {
    /// When it told the leader last.
    told: Option<Time>,
    /// As the leader: since when, what the others said, and the last order.
    leads_since: Option<Time>,
    others: BTreeMap<NodeId, (Time, control::Backups)>,
    /// Since when these servers write one.
    writers: BTreeMap<NodeId, Time>,
    ordered: Option<Order>,
    /// The newest backup, and since when this leader knows it.
    newest: Option<(Option<u64>, Time)>,
    /// The next backup does not wait for its time.
    is_wanted: bool,
    shipping: Shipping,
}

#[derive(Clone, Copy)]
struct Order {
    at: Time,
    /// The newest backup at that time. A newer one has come of the order.
    newest_ms: Option<u64>,
    /// Who was to write it, and the newest one that this server knew.
    chosen: NodeId,
    known_ms: Option<u64>,
}

impl Backups {
    /// Takes over the schedule in the cluster's settings. Work for the earlier one ends first, as its
    /// result says nothing about another place.
    pub(super) fn follow_plan(
        &mut self,
        driver: &mut Driver,
        in_force: &mut InForce,
        log: &mut Log,
        config: &Settings,
        devices: &mut impl BackupStore,
    ) {
        let mut known = driver.published().backups.clone();
        let is_busy = self.shipping.is_busy || known.as_ref().is_some_and(|own| own.is_busy);
        if is_busy || !in_force.take_change() {
            return;
        }
        if devices.plan_backups(in_force.settings(), &mut known) {
            driver.published_mut().backups = known;
            *self = Backups::default();
            log.set_tail(tail_bytes(driver, config.checkpoint_after_bytes));
        }
    }

    /// As the leader, has a backup written if one is due. Otherwise tells the leader what there is.
    pub(super) fn tick(
        &mut self,
        now: Now,
        driver: &mut Driver,
        shutdown: &Shutdown,
        devices: &mut (impl Links + BackupStore),
    ) {
        if !driver.node().is_leader() {
            self.leads_since = None;
            self.shipping.forget();
            return self.tell_of_backups(now, driver, devices);
        }
        let since = *self.leads_since.get_or_insert_with(|| {
            self.others.clear();
            self.writers.clear();
            self.ordered = None;
            self.newest = None;
            now.mono_us
        });
        if elapsed(now, since) < HEARD_AFTER {
            return;
        }
        self.shipping.tick(now, driver, devices);
        self.note_writers(now, driver);
        let Some(newest_ms) = self.due_after(now, driver) else { return };
        let Some(chosen) = self.choose_for_backup(now, driver) else { return };
        let known_ms = self.known_to(chosen, driver).and_then(|known| known.last_ms);
        self.ordered = Some(Order { at: now.mono_us, newest_ms, chosen, known_ms });
        self.is_wanted = false;
        self.order_backup(chosen, driver, shutdown, devices);
    }

    fn order_backup(
        &mut self,
        chosen: NodeId,
        driver: &mut Driver,
        shutdown: &Shutdown,
        devices: &mut (impl Links + BackupStore),
    ) {
        match chosen == driver.node().id() {
            true => self.begin_backup(driver, shutdown, devices),
            false => drop(tell_peer(chosen, &ToPeer::BackUp, devices)),
        }
    }

    /// Has a backup written before the next one is due, as an operator wants. One that is being
    /// written may lack the latest writes, so another one follows it.
    pub(super) fn back_up_now(
        &mut self,
        now: Now,
        driver: &mut Driver,
        shutdown: &Shutdown,
        devices: &mut (impl Links + BackupStore),
    ) -> OrderOutcome {
        let leader = &driver.process().info.name;
        if !driver.node().is_leader() {
            return OrderOutcome::Pending(format!("{leader} does not lead"));
        }
        self.note_writers(now, driver);
        let Some(chosen) = self.choose_for_backup(now, driver) else {
            let why = "there is no schedule: begin one by `store config set backup-to PLACE`, or start \
                       the servers with --backup-to";
            return OrderOutcome::Refused(why.to_owned());
        };
        if self.is_one_written(now, driver) || self.writers.contains_key(&chosen) {
            return OrderOutcome::Pending("an earlier backup is being written".to_owned());
        }
        self.order_backup(chosen, driver, shutdown, devices);
        let name = driver.roster().info_of(chosen).map_or_else(String::new, |info| info.name);
        OrderOutcome::Done(format!("{name} writes a backup"))
    }

    fn tell_of_backups(&mut self, now: Now, driver: &Driver, devices: &mut impl Links) {
        let is_due = self.told.is_none_or(|told| elapsed(now, told) >= TELL_EVERY);
        if let (Some(own), Some(leader), true) =
            (driver.published().backups.as_ref(), driver.node().leader(), is_due)
        {
            tell_peer(leader, &ToPeer::Backups(own.clone()), devices);
            self.told = Some(now.mono_us);
        }
    }

    /// Takes a follower's message.
    pub(super) fn told_of_backups(&mut self, now: Now, from: NodeId, backups: control::Backups) {
        self.others.insert(from, (now.mono_us, backups));
    }

    /// The time of the newest backup, if another one is due.
    ///
    /// That time is by the clock of the server that wrote it. If that clock is a day ahead, the next
    /// backup does not wait for a day, and if it is behind, the next one does not follow at once: this
    /// leader's monotonic clock counts, too.
    fn due_after(&mut self, now: Now, driver: &Driver) -> Option<Option<u64>> {
        let own = driver.published().backups.as_ref();
        let others = self.others.values();
        let all = control::Backups::together(others.map(|(_, backups)| backups).chain(own))?;
        let is_ordered = self.ordered.is_some_and(|order| {
            order.newest_ms == all.last_ms && elapsed(now, order.at) < AGAIN_AFTER
        });
        let waits = is_ordered || self.is_one_written(now, driver);
        let known = self.newest.filter(|(newest_ms, _)| *newest_ms == all.last_ms);
        let (_, since) = *self.newest.insert(known.unwrap_or((all.last_ms, now.mono_us)));
        let every = Duration::from_secs(all.every_secs);
        let has_come = self.ordered.is_some_and(|order| {
            let known_ms = self.known_to(order.chosen, driver).and_then(|known| known.last_ms);
            // A server that has restarted knows what others wrote, too, to the second.
            let second = |ms: Option<u64>| ms.map(|ms| ms / 1000);
            let is_new = |before| known_ms.is_some() && second(known_ms) != second(before);
            is_new(order.known_ms) && is_new(order.newest_ms) && elapsed(now, order.at) < every
        });
        let is_time = now.wall_ms >= all.due_ms() || elapsed(now, since) >= every;
        let is_due = self.is_wanted || (is_time && !has_come);
        (!waits && is_due).then_some(all.last_ms)
    }

    /// What a server has told about backups, or this one knows.
    fn known_to<'a>(&'a self, server: NodeId, driver: &'a Driver) -> Option<&'a control::Backups> {
        match server == driver.node().id() {
            true => driver.published().backups.as_ref(),
            false => self.others.get(&server).map(|(_, backups)| backups),
        }
    }

    fn note_writers(&mut self, now: Now, driver: &Driver) {
        let others = self.others.iter();
        let alive = others.filter(|(_, (at, _))| elapsed(now, *at) < SILENT_AFTER);
        let alive = alive.map(|(id, (_, backups))| (*id, backups));
        let all =
            alive.chain(driver.published().backups.as_ref().map(|own| (driver.node().id(), own)));
        let busy: Vec<_> = all.filter(|(_, known)| known.is_busy).map(|(id, _)| id).collect();
        self.writers.retain(|id, _| busy.contains(id));
        for id in busy {
            self.writers.entry(id).or_insert(now.mono_us);
        }
    }

    /// Whether a server that is alive writes a backup, and does not seem to hang.
    fn is_one_written(&self, now: Now, driver: &Driver) -> bool {
        self.writers.iter().any(|(writer, since)| {
            let every_secs = self.known_to(*writer, driver).map_or(0, |known| known.every_secs);
            elapsed(now, *since) < HANGS_AFTER.max(Duration::from_secs(every_secs))
        })
    }

    /// Chooses a server that has a schedule: one that is free, has not failed last, rather a follower
    /// than the leader or a standby, and the one that is furthest along.
    fn choose_for_backup(&self, now: Now, driver: &Driver) -> Option<NodeId> {
        let peers = driver.node().status().peers;
        let followers = peers.iter().filter_map(|peer| {
            let (at, backups) = self.others.get(&peer.id)?;
            let follows = peer.state == PeerState::Replicate && elapsed(now, *at) < SILENT_AFTER;
            let has_trouble = (backups.is_busy, backups.failed.is_some());
            let is_standby = driver.roster().is_standby(peer.id);
            follows.then_some((has_trouble, (is_standby, false), Reverse(peer.matched), peer.id))
        });
        let own = driver.published().backups.as_ref();
        let own = own.map(|own| {
            ((own.is_busy, own.failed.is_some()), (false, true), Reverse(0), driver.node().id())
        });
        followers.chain(own).min().map(|(_, _, _, id)| id)
    }

    /// Writes a backup, on the leader's order. One at a time.
    pub(super) fn begin_backup(
        &mut self,
        driver: &mut Driver,
        shutdown: &Shutdown,
        devices: &mut impl BackupStore,
    ) {
        let may = driver.published().backups.as_ref().is_some_and(|own| !own.is_busy);
        if may && !shutdown.takes_nothing() {
            self.change_own(driver, |own| own.is_busy = true);
            devices.back_up();
        }
    }

    /// The repository was read, or a backup was written to it: it has this newest one.
    pub(super) fn backed_up(
        &mut self,
        result: Result<Option<WrittenBackup>, String>,
        driver: &mut Driver,
    ) {
        self.change_own(driver, |own| {
            own.is_busy = false;
            match result {
                Ok(newest) => {
                    own.failed = None;
                    if let Some(WrittenBackup { taken_ms, bytes }) = newest {
                        (own.last_ms, own.last_bytes) = (Some(taken_ms), bytes);
                    }
                }
                Err(why) => {
                    own.failures += 1;
                    own.failed = Some(why);
                }
            }
        });
    }

    /// The log beside the backups was continued, or the attempt failed.
    pub(super) fn shipped(&mut self, shipped: Option<Shipped>, driver: &mut Driver) {
        let Some((shipped, begun)) = self.shipping.ended(shipped) else { return };
        self.change_own(driver, |own| own.log_ms = own.log_ms.max(Some(begun.wall_ms)));
        // Only a backup closes a gap in the log.
        self.is_wanted |= shipped.has_gap;
    }

    fn change_own(&mut self, driver: &mut Driver, change: impl FnOnce(&mut control::Backups)) {
        if let Some(mut own) = driver.published().backups.clone() {
            change(&mut own);
            driver.published_mut().backups = Some(own);
            self.told = None;
        }
    }
}

// Decides when the log beside the scheduled backups is continued.
//
// The leader does that, as one more follower that is sent everything a minute late. A new leader
// looks how far the log there goes.

/// The newest entries are added as often as this, or as often as backups are due.
const SHIP_EVERY: Duration = Duration::from_secs(60);

/// With a log beside the backups, a server keeps at least this much of its own. So the place can be
/// out of reach for some minutes, even under load.
const TAIL_BYTES: u64 = 1024 * 1024 * 1024;

/// How much of its log a server keeps behind a checkpoint. Slow servers need `least_bytes`.
pub(crate) fn tail_bytes(driver: &Driver, least_bytes: u64) -> u64 {
    let keeps_log = driver.published().backups.as_ref().is_some_and(|own| own.log_ms.is_some());
    if keeps_log { least_bytes.max(TAIL_BYTES) } else { least_bytes }
}

/// What a leader remembers of the log beside the backups.
#[derive(Default)]
pub(crate) struct Shipping {
    /// Its last entry. `None`: unknown.
    last: Option<Index>,
    /// When the newest attempt began.
    begun: Option<Now>,
    pub(crate) is_busy: bool,
}

impl Shipping {
    /// As the leader, has the newest entries added if that is due.
    fn tick(&mut self, now: Now, driver: &Driver, devices: &mut impl BackupStore) {
        let own = driver.published().backups.as_ref();
        let Some(own) = own.filter(|own| own.log_ms.is_some()) else { return };
        let every = SHIP_EVERY.min(Duration::from_secs(own.every_secs));
        if !self.is_busy && self.begun.is_none_or(|begun| elapsed(now, begun.mono_us) >= every) {
            (self.begun, self.is_busy) = (Some(now), true);
            devices.ship_log(self.last, driver.node().status().commit);
        }
    }

    /// Another server leads, and continues the log.
    fn forget(&mut self) {
        self.last = None;
    }

    /// The attempt has ended. If it has succeeded, returns its result and when it began.
    fn ended(&mut self, shipped: Option<Shipped>) -> Option<(Shipped, Now)> {
        self.is_busy = false;
        let (shipped, begun) = shipped.zip(self.begun)?;
        self.last = Some(shipped.last);
        Some((shipped, begun))
    }
}
