//! Starts, stops, crashes, pauses and wipes the simulated hosts.

use std::sync::Arc;
use std::time::Duration;

use model::settings::EvictionPolicy;
use raft::{Config, NodeId, RestoredState};
use replica::control::membership::startup_position;
use replica::control::{ExitReason, Input, Replica, Settings, StartupFiles};
use replica::requests::{Driver, IntegrityOptions, Node};
use state::command::Payload;
use state::keystore::{Keystore, KeystoreLimits};
use storage::recovery::{self, Decision};

use crate::bugs::Bug;
use crate::catch_up::CatchUp;
use crate::checkpoints::Reasons;
use crate::disk::{Disk, encode_keystore};
use crate::event::Event;
use crate::faults::Fault;
use crate::host::DiskMode;
use crate::network::Cut;
use crate::process::{self, Process};
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

/// A server that has ended by itself, or could not start, restarts after this time.
const RETRY: Micros = 300_000;

impl World {
    /// Starts the server on a host, if its folder belongs to a cluster.
    pub(crate) fn start(&mut self, host: usize) {
        let stays_down = self.ending.away.contains(&host) || self.old_log.is_overlooked(host);
        if self.hosts[host].process.is_some() || stays_down {
            return;
        }
        let Some(id) = self.hosts[host].disk.id else { return };
        self.hosts[host].begin_incarnation();
        if self.hosts[host].put_back && !self.is_taken(host, id) {
            return;
        }
        let now = self.hosts[host].clock.now(self.now);
        let notices = self.hide_lost_batch(host);
        let Some((restored, mut keystore, lost)) = self.recover(host, id, notices.is_some()) else {
            return;
        };
        self.prepare(host, &mut keystore);
        let config = self.config(host);
        let checkpoint = restored.snapshot.index;
        let found = StartupFiles::new(&restored, keystore.memory_bytes(), lost);
        let settings = self.settings();
        let node = Node::new(now.mono_us, config, restored.clone());
        // Each start of each host gets another seed.
        let session_seed = (host as u64) << 32 | u64::from(self.hosts[host].life);
        let process_info = self.hosts[host].process_info(now.wall_ms, session_seed);
        let mut driver = Driver::new(node, keystore, process_info);
        if notices.is_some_and(|leader| self.turns_away(leader, host, &driver)) {
            return self.wipe(host);
        }
        self.out.watch.started(driver.node(), &restored);
        let interval_us = self.plan.check_interval;
        driver.limit_scripts_by_steps();
        driver.set_thresholds(self.plan.thresholds());
        self.plan
            .turn_slots()
            .into_iter()
            .for_each(|slots| driver.keystore_mut().limit_work(slots));
        driver.local.set_integrity(IntegrityOptions { interval_us, ..IntegrityOptions::default() });
        let at = &mut self.hosts[host];
        at.life += 1;
        at.paused = false;
        let reasons = Reasons::new(settings.checkpoint_after_bytes, &found);
        let party = at.party(Some(startup_position(&driver)));
        let replica = Replica::new(now, driver, settings, found);
        let process = at.process.insert(Process::new(id, party, replica, reasons));
        process.ports.catch_up = CatchUp::to(self.out.watch.log.len() as u64);
        self.steady.pauses.loaded_at = self.now;
        self.links.lose_all(host, self.now);
        self.out.watch.trace.note(|| {
            let last = checkpoint + restored.entries.len() as u64;
            format!(
                "h{host} starts {id}: {:?}, checkpoint {checkpoint}, log up to {last}, commit {}, \
                 floor {:?}",
                restored.hard_state, restored.commit, restored.floor
            )
        });
        self.open_port(crate::jobs::Node::Host(host));
        if self.hosts[host].is_awake() {
            self.turn(host);
        }
        self.give_dead_after(host);
        self.crash_during_repair(host);
    }

    /// May crash a server whose repair has left a log that names no other voter.
    fn crash_during_repair(&mut self, host: usize) {
        let disk = &self.hosts[host].disk;
        if disk.floor.is_some() && disk.membership().voters().eq(disk.id) {
            let mut rng = Rng::new(self.plan.seed, self.now);
            if rng.chance(500) {
                let down = rng.around(self.plan.fault_length);
                self.queue.push(self.now + 1, Event::Crash { host, down });
            }
        }
    }

    fn settings(&self) -> Settings {
        let dead_after = match self.allowed.has(Fault::DeadAfter) {
            true => self.plan.dead_after,
            false => 0,
        };
        Settings {
            dead_after: Duration::from_micros(dead_after),
            checkpoint_after_bytes: self.plan.checkpoint_after_bytes,
            lbs: self.lbs.len(),
            is_fixed: false,
        }
    }

    /// Notes that `host` has loaded a keystore, and applies the settings of this run to it.
    pub(crate) fn prepare(&mut self, host: usize, keystore: &mut Keystore) {
        self.clients.history.loads.push((self.out.watch.moment(), keystore.applied()));
        keystore.limit_sessions(self.plan.session_limits());
        let memory_bytes = self.plan.work.memory_bytes;
        let rng = &mut Rng::new(self.plan.seed, 177);
        let all = EvictionPolicy::ALL;
        let of_all_keys: Vec<_> =
            all.into_iter().filter(|it| it.evicts() && !it.is_volatile()).collect();
        let (policy, databases) = (*rng.pick(&of_all_keys), self.plan.evict_databases());
        keystore.set_limits(KeystoreLimits { memory_bytes, policy, databases });
        keystore.limit_steps(*rng.pick(&[1, 2, 4, 1000]));
        self.prepare_history(host, keystore);
    }

    /// Reads the disk, and repairs it like the server. `None` if the server cannot start. Also
    /// returns whether the checkpoint is missing. `at_once`: nothing interrupts the repair.
    fn recover(
        &mut self,
        host: usize,
        id: NodeId,
        at_once: bool,
    ) -> Option<(RestoredState<Payload>, Keystore, bool)> {
        let disk = &mut self.hosts[host].disk;
        if self.bug == Some(Bug::AbsenceIsFresh) {
            disk.believe_what_is_left();
        }
        match recovery::decide(disk.found(id)) {
            Decision::Start(recovery)
                if disk.is_damaged() && !at_once && self.disk_rng.chance(150) =>
            {
                // The floor is recorded first, and the missing entries arrive later.
                disk.floor = recovery.restored.floor;
                self.out.watch.trace.note(|| format!("h{host} stops in the middle of its repair"));
                let life = self.hosts[host].life;
                self.queue.push(self.now + RETRY, Event::Start { host, life });
                None
            }
            Decision::Start(mut recovery) => {
                if self.bug == Some(Bug::DamageForTear) {
                    recovery.restored.floor = None;
                }
                let lost = recovery.checkpoint_lost;
                if disk.wants_refetch {
                    recovery.forget_state();
                }
                disk.repair(&recovery);
                disk.begin_incarnation();
                for note in &recovery.notes {
                    self.out.watch.trace.note(|| format!("h{host} finds damage: {note}"));
                }
                Some((recovery.restored, self.hosts[host].disk.keystore(), lost))
            }
            Decision::Amnesia(why) => {
                self.out.watch.trace.note(|| format!("h{host} cannot be {id} any more: {why}"));
                if !self.rots_anywhere() {
                    self.wipe(host);
                }
                None
            }
            Decision::Refuse(why) => {
                self.out.watch.trace.note(|| format!("h{host} cannot start {id}: {why}"));
                None
            }
        }
    }

    fn config(&self, host: usize) -> Config {
        let plan = &self.plan;
        let at = &self.hosts[host];
        let id = at.disk.id.unwrap_or(NodeId(0));
        let seed = plan.seed ^ (u64::from(at.life) << 20) ^ host as u64;
        // Servers may have different options, and so may the lives of one.
        let differs = (plan.seed ^ host as u64 ^ u64::from(at.life)).is_multiple_of(4);
        let mut config = Config {
            election_timeout_min_us: plan.election_min,
            election_timeout_max_us: plan.election_max,
            election_timeout_limit_us: 5 * plan.election_max,
            heartbeat_us: plan.heartbeat,
            lease_reads: plan.lease_reads && !differs,
            lease_us: 200_000,
            promote_lag: plan.promote_lag,
            ..Config::new(id, seed)
        };
        if plan.tight {
            config.max_append_bytes = 200;
            config.window_bytes = 800;
            config.append_full_bytes = 100;
            config.cache_bytes = 1_000;
            config.max_uncommitted_bytes = 4_000;
        }
        config
    }

    /// Asks a server to stop. It returns `away` after it has stopped.
    pub(crate) fn ask_to_stop(&mut self, host: usize, away: Micros) {
        let Some(process) = &mut self.hosts[host].process else { return };
        process.stays_away = away;
        self.out.watch.trace.note(|| format!("h{host} is asked to stop"));
        self.give(host, Input::Stop);
    }

    /// Handles the end of a server's loop.
    pub(crate) fn ended(&mut self, host: usize, ending: &ExitReason) {
        self.out.watch.trace.note(|| format!("h{host} ends: {ending:?}"));
        let Some(process) = &self.hosts[host].process else { return };
        let away = if self.healed { 0 } else { process.stays_away };
        match *ending {
            ExitReason::Stopped => {
                self.write_last_checkpoint(host);
                self.end_server(host, away);
            }
            ExitReason::Rejoins(id) => {
                self.hosts[host].abandon(self.now, &mut self.out);
                self.settle(host);
                self.write_last_checkpoint(host);
                self.rejoin(host, id);
            }
            ExitReason::Restart(_) => {
                self.ending.begin_again();
                self.end_server(host, RETRY);
            }
            ExitReason::Removed(_) => {
                self.hosts[host].disk.incarnations.confirm_last();
                self.end_server(host, RETRY);
            }
            ExitReason::Superseded { by, .. } => self.superseded(host, by),
            ExitReason::Refused(_) => self.end_server(host, RETRY),
        }
    }

    /// Writes the checkpoint of a server that ends regularly.
    fn write_last_checkpoint(&mut self, host: usize) {
        let Some((state, meta)) = self.hosts[host].close(&mut self.out) else { return };
        // If it cannot be written, it is only missing.
        if self.hosts[host].disk_mode.makes_files()
            && let Ok(bytes) = encode_keystore(&state, &meta)
        {
            self.hosts[host].disk.put_checkpoint(meta, bytes);
        }
    }

    /// Kills the process. The disk keeps the synced data, and perhaps more. The server returns
    /// after `down`.
    pub(crate) fn crash(&mut self, host: usize, down: Micros) {
        self.crash_together(host, down);
        self.end_server(host, down);
    }

    /// Ends the server, and leaves the load balancer in its process running.
    fn end_server(&mut self, host: usize, down: Micros) {
        if self.hosts[host].is_fresh_and_up(self.now) {
            self.out.watch.trace.note(|| format!("h{host} crashes, a fresh one"));
            self.hosts[host].fresh_from = self.now + down.max(1);
            self.hosts[host].begin_fresh_incarnation();
            self.lose_links_of(host);
            return;
        }
        let Some(life) = self.stop_process(host) else { return };
        self.lose_links_of(host);
        self.queue.push(self.now + down.max(1), Event::Start { host, life });
    }

    /// Ends a process. Returns the number of the host's next life.
    pub(crate) fn stop_process(&mut self, host: usize) -> Option<u32> {
        let process = self.hosts[host].process.take()?;
        let id = process.id;
        self.tell_watchers(id, host);
        self.out.watch.trace.note(|| format!("h{host} crashes, {id} with it"));
        if process.replica.driver().node().membership().members.len() == 1 {
            self.hosts[host].ended_alone_at = Some(self.now);
        }
        let broken = process.kill();
        self.settle_in_process(host);
        let at = &mut self.hosts[host];
        at.life += 1;
        at.paused = false;
        if matches!(at.disk_mode, DiskMode::Failing | DiskMode::NoFiles { .. }) {
            // One failure is enough, or it would fail again and again. The next process has few
            // files open.
            at.disk_mode = DiskMode::Fine;
        }
        at.disk.crash(&mut self.disk_rng);
        let life = at.life;
        self.keep_for_later(host);
        self.break_off(broken);
        self.links.lose_all(host, self.now);
        self.break_links(id, host);
        Some(life)
    }

    /// The connections of these batches end.
    fn break_off(&mut self, batches: Vec<u64>) {
        for batch in batches {
            let at = self.now + self.network.client_latency();
            self.queue.push(at, Event::Answer { batch, answer: crate::clients::Answer::Broken });
        }
    }

    /// Handles a broken link between servers. They often believe that the leader's process has
    /// ended, rightly or wrongly.
    pub(crate) fn link_lost(&mut self, host: usize, peer: NodeId) {
        let Some(process) = &self.hosts[host].process else { return };
        if self.now.is_multiple_of(2) {
            let term = process.driver().node().term();
            self.give(host, Input::LeaderGone { leader: peer, term });
        }
        // A device on the path may have closed all connections.
        self.close_watch(host, peer);
        self.give(host, Input::LinkLost(peer));
    }

    /// Closes a server's link to a peer, which notices that.
    pub(crate) fn close_peer_link(&mut self, host: usize, peer: NodeId) {
        let own = self.hosts[host].disk.id;
        let (Some(&other), Some(own)) = (self.homes.get(&peer), own) else { return };
        self.links.lose((host, other), self.now);
        let at = self.now + self.network.client_latency();
        let life = self.hosts[other].life;
        self.queue.push(at, Event::LinkLost { host: other, life, peer: own });
    }

    /// Breaks the links of a process. The others notice that later.
    fn break_links(&mut self, id: NodeId, host: usize) {
        for other in 0..self.hosts.len() {
            if other != host && self.hosts[other].process.is_some() {
                let at = self.now + self.disk_rng.between(1_000, 600_000);
                let life = self.hosts[other].life;
                self.queue.push(at, Event::LinkLost { host: other, life, peer: id });
            }
        }
    }

    /// Removes the folder and ends the process, so that the host is fresh.
    pub(crate) fn wipe(&mut self, host: usize) {
        self.crash(host, 1);
        self.out.watch.trace.note(|| format!("h{host} has lost its disk"));
        self.hosts[host].begin_anew(Disk::empty(self.bug == Some(Bug::VoteNotSynced)));
        self.reschedule(host);
        self.forget_lost();
    }

    pub(crate) fn pause(&mut self, host: usize, length: Micros) {
        if self.hosts[host].process.is_some() && !self.hosts[host].paused {
            self.out.watch.trace.note(|| format!("h{host} stops for {} ms", length / 1000));
            self.hosts[host].paused = true;
            let life = self.hosts[host].life;
            self.queue.push(self.now + length, Event::Resume { host, life });
        }
    }

    pub(crate) fn resume(&mut self, host: usize) {
        if std::mem::take(&mut self.hosts[host].paused) {
            self.out.watch.trace.note(|| format!("h{host} goes on"));
            if !self.hosts[host].is_awake() {
                return;
            }
            // The timer may fire before the messages that came meanwhile are read.
            let rings_first = self.now.is_multiple_of(2);
            let process = self.hosts[host].process.as_mut().filter(|_| rings_first);
            let arrived = process.map(|process| {
                (std::mem::take(&mut process.inbox), Arc::clone(&process.ports.answers))
            });
            if let Some((arrived, answers)) = arrived {
                let life = self.hosts[host].life;
                self.turn(host);
                if self.hosts[host].life != life {
                    // It has ended without reading them.
                    drop(arrived);
                    self.settle_in_process(host);
                    return self.break_off(process::broken(&answers));
                }
                let Some(process) = &mut self.hosts[host].process else { return };
                process.inbox.splice(0..0, arrived);
                if !self.hosts[host].is_awake() {
                    return;
                }
            }
            self.turn(host);
        }
    }

    pub(crate) fn mend(&mut self, cut: &Cut) {
        self.out.watch.trace.note(|| format!("links mended: {:?}", cut.0));
        self.network.mend(cut);
    }
}
