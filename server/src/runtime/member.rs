//! A member of a cluster: its replica and its machine.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use common::cluster::control::{Hello, OrderOutcome, Party};
use common::cluster::ids::{ClusterId, ServerId};
use model::version::Versions;
use raft::NodeId;
use storage::{keystore_file, log_file};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::devices::{Machine, backup_writer};
use super::inbox::{Arrival, Share};
use super::options::{backup_plan, follow_options};
use super::startup::Disk;
use super::{Shell, hello_of, incarnations_of, spawn};
use crate::config::Progress;
use crate::control::membership::{reached, stale_here};
use crate::control::{Devices as _, Ending, Input, Replica, Settings, Turn};
use crate::requests::{Driver, Now, ProcessInfo};

pub(super) struct Member {
    pub(super) replica: Replica,
    pub(super) machine: Machine,
    /// Follows the file of users until this is dropped.
    _options: AbortOnDropHandle<()>,
}

impl Member {
    pub(super) fn start(
        mut shell: Shell,
        cluster: ClusterId,
        id: ServerId,
        disk: Disk,
    ) -> anyhow::Result<Self> {
        let facts = ProcessInfo {
            info: shell.info.clone(),
            cluster,
            pid: std::process::id(),
            counters: Arc::clone(&shell.counters),
            started_ms: shell.started_ms,
            session_seed: rand::random(),
            newest: Versions::own().newest,
        };
        let mut driver = Driver::new(disk.node, disk.keystore, facts);
        if let Some(why) = stale_here(&driver, &incarnations_of(&shell.folder)) {
            anyhow::bail!("its own log says: {why}");
        }
        shell.backups = backup_plan(&shell.config, driver.keystore().settings());
        let plan = shell.backups.as_ref();
        let is_new = shell.config.fixed.is_some() && driver.node().status().last_index == 0;
        driver.published_mut().backups =
            plan.map(|plan| backup_writer::look(plan, cluster, is_new, &shell.inbox));
        let settings = Settings {
            dead_after: shell.config.dead_after,
            checkpoint_after_bytes: shell.config.checkpoint_after_bytes,
            lbs: shell.config.lbs.len(),
            is_fixed: shell.config.fixed.is_some(),
        };
        let mut replica = Replica::new(shell.clock.now(), driver, settings, disk.found);
        // No peer was answered before, because the runtime was busy with the disk.
        let mut hello = hello_of(&shell.folder, &shell.info);
        if let Party::Member { disk, .. } = &mut hello.from {
            *disk = Some(reached(replica.driver()));
        }
        shell.endpoint.set_hello(hello);
        (shell.progress)(Progress::Serving {
            client: shell.info.client,
            peer: shell.info.peer,
            replayed: disk.replayed,
        });
        let mut machine = Machine::new(shell, cluster, NodeId(id.0), disk.log)?;
        machine.set_members(replica.driver());
        let Shell { access, config, inbox, clock, .. } = &machine.shell;
        let (now, options) = (clock.now(), access.options(cluster, &config.options));
        let own = (cluster, config.options.clone());
        let _options = spawn(follow_options(Arc::clone(access), own, Arc::clone(inbox)));
        replica.set_options(now, options, &mut machine);
        Ok(Member { replica, machine, _options })
    }

    /// Runs the replica's turns until it ends.
    pub(super) async fn serve(&mut self) -> Ending {
        let mut events = Vec::new();
        let mut wakes_at = self.replica.wakes_at();
        let sleep = sleep_until(self.machine.shell.clock.moment(wakes_at));
        tokio::pin!(sleep);
        self.machine.report(self.replica.driver());
        let (mut goes_on, mut share) = (false, Share::default());
        loop {
            if !goes_on {
                tokio::select! {
                    biased;
                    () = self.machine.shell.inbox.wait() => {}
                    () = &mut sleep => {}
                }
            }
            goes_on = self.machine.shell.inbox.take_share(&share, &mut events);
            // Only now: if this process had stood still in between, messages and reads would seem
            // to be from before the pause, and leases rely on the opposite.
            let now = self.machine.shell.clock.now();
            for event in events.drain(..) {
                self.event(now, event);
            }
            let on_disk = match self.turn(now).await {
                ControlFlow::Continue(on_disk) => on_disk,
                ControlFlow::Break(ending) => return ending,
            };
            let (ended, due) = (self.machine.shell.clock.now(), self.replica.wakes_at());
            share.took(ended.mono().saturating_sub(now.mono() + on_disk));
            // A timer would ring only at the next millisecond.
            goes_on |= due <= ended.mono_us;
            if !goes_on && wakes_at != due {
                wakes_at = due;
                sleep.as_mut().reset(self.machine.shell.clock.moment(wakes_at));
            }
            if goes_on || !on_disk.is_zero() {
                // Acknowledgements leave before the next inputs are taken, and heartbeats arrive.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Runs one turn. Returns how long it has waited for the disk, or why the replica has ended.
    async fn turn(&mut self, now: Now) -> ControlFlow<Ending, Duration> {
        let Member { replica, machine, .. } = self;
        let mut on_disk = Duration::ZERO;
        let mut turn = replica.turn(now, machine);
        loop {
            turn = match turn {
                Turn::Rest => return ControlFlow::Continue(on_disk),
                Turn::Ended(ending) => return ControlFlow::Break(ending),
                Turn::Send => {
                    tokio::task::yield_now().await;
                    replica.sent(machine.shell.clock.now(), machine)
                }
                Turn::Sync(persist, commit) => {
                    let before = Instant::now();
                    let wrote = machine.log.write_here(persist, commit);
                    on_disk += before.elapsed();
                    replica.resume(machine.shell.clock.now(), wrote, machine)
                }
            };
        }
    }

    /// Passes an event to the replica. The machine handles events that only concern links.
    fn event(&mut self, now: Now, event: Arrival) {
        let Member { replica, machine, .. } = self;
        let input = match event {
            Arrival::Replica(input) => input,
            Arrival::Frame { from, link, lane, frame } => {
                if !machine.transport.is_current(from, link) {
                    return;
                }
                Input::Frame { from, lane, frame }
            }
            Arrival::Routed { link, frame } => {
                let number = link.number;
                machine.lbs.note(link);
                Input::Routed { link: number, frame }
            }
            Arrival::LbLost(number) => return machine.lbs.lost(number),
            Arrival::Introduced(lb) => {
                machine.shell.register_with(lb);
                return replica.knows_lbs(machine.shell.config.lbs.len());
            }
            Arrival::Link { link, hello: Hello { from: Party::Operator { name }, .. } } => {
                return super::network::operators::listen(&link, &name, &machine.shell.inbox);
            }
            Arrival::Link { link, hello } => {
                let acknowledged = match &hello.from {
                    Party::Member { id, .. } => replica.acknowledged(NodeId(id.0)),
                    _ => None,
                };
                let accepted = machine.transport.accept(&link, &hello, acknowledged);
                let Some((peer, replaces)) = accepted else { return };
                Input::LinkUp {
                    peer,
                    incarnation: machine.transport.incarnation_of(peer),
                    newest: hello.versions.newest,
                    replaces,
                }
            }
            Arrival::LinkClosed { from, link, reason } => {
                if machine.transport.is_turned_away(from, link) {
                    let why = format!("server {from} turned this server away: {reason}");
                    replica.input(now, Input::TurnedAway(why), machine);
                }
                if !machine.transport.lost(from, link) {
                    return;
                }
                tracing::info!(peer = from.0, reason, "link lost");
                Input::LinkLost(from)
            }
            Arrival::Order(link, order) => {
                let refused = || OrderOutcome::Refused("this order needs a load balancer".into());
                let outcome = replica.operate(now, &order, machine).unwrap_or_else(refused);
                return super::network::operators::answer(&link, outcome);
            }
            Arrival::BackupAsked(asker) => return self.confirm_backup(now, asker),
            Arrival::BackupConfirmed(asker, Ok(())) => return self.back_up(asker),
            Arrival::BackupConfirmed(asker, Err(why)) => return self.refuse_backup(&asker, &why),
        };
        replica.input(now, input, machine);
    }

    /// Writes a last checkpoint and says goodbye.
    pub(super) async fn end(mut self, ending: Ending) -> anyhow::Result<()> {
        let ended = self.machine.shell.told(ending);
        self.machine.shell.refuse_routed().await;
        self.close().end().await?;
        ended
    }

    /// Continues under the id under which the cluster has admitted this folder again. The server
    /// keeps all its data, and the leader sends what it lacks.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub(super) fn rejoin(mut self, id: ServerId) -> anyhow::Result<Shell> {
        let driver = self.replica.driver();
        let (cluster, before) = (driver.process().cluster, ServerId(driver.node().id().0));
        self.replica.abandon(self.machine.shell.clock.now(), &mut self.machine);
        self.machine.shell.refuse_routed_so_far();
        self.machine.transport.close();
        let mut shell = self.close();
        tracing::info!(%before, %id, "was removed, and returns as a learner");
        (shell.progress)(Progress::Rejoins { before, id });
        let log = log_file::high_water(&shell.config.log_file)?;
        shell.folder.adopt(cluster, id, log)?;
        shell.endpoint.set_hello(hello_of(&shell.folder, &shell.info));
        shell.inbox.keep_for_another_member();
        Ok(shell)
    }

    /// Closes the files, after a last checkpoint.
    fn close(self) -> Shell {
        let Member { mut replica, mut machine, .. } = self;
        let checkpoint = replica.close(&mut machine);
        let shell = machine.close();
        if let Some((state, meta)) = checkpoint
            && let Err(error) = keystore_file::write(&shell.config.keystore_file, &state, &meta)
        {
            tracing::warn!(%error, "no checkpoint at the end; the next start replays the log");
        }
        tracing::info!(applied = replica.driver().keystore().applied(), "stopped");
        shell
    }
}
