//! The event loop of a cluster member. It connects the replica, which makes all decisions, to its
//! *devices*: the links, files and threads that perform its I/O.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cluster::control::{Hello, OrderOutcome, Party, ToServer};
use cluster::ids::{ClusterId, ServerId};
use frontend::Access;
use model::settings::Options;
use model::version::Versions;
use raft::NodeId;
use replica::control::WriteOutcome;
use replica::control::membership::stale_dir_reason;
use replica::control::{
    ExitReason, Input, LoadBalancers as _, LogStore as _, Peers as _, Replica, Settings, Turn,
};
use replica::requests::{Driver, Now, ProcessInfo};
use storage::{keystore_file, log_file};
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::devices::{RealDevices, backup_writer};
use super::inbox::{ClientBudget, Inbox, InboxEvent};
use super::network::rivals;
use super::startup::LoadedState;
use super::startup::identity::{incarnations_of, member_hello};
use super::{Resources, growth, spawn};
use crate::config::StartupStep;

pub(super) struct Member {
    pub(super) replica: Replica,
    pub(super) devices: RealDevices,
    /// The task that watches the users file. Dropping the handle aborts it.
    _options: AbortOnDropHandle<()>,
}

impl Member {
    pub(super) fn start(
        mut resources: Resources,
        cluster: ClusterId,
        id: ServerId,
        disk: LoadedState,
    ) -> anyhow::Result<Self> {
        let facts = ProcessInfo {
            info: resources.info.clone(),
            cluster,
            pid: std::process::id(),
            counters: Arc::clone(&resources.counters),
            started_ms: resources.started_ms,
            session_seed: rand::random(),
            newest: Versions::own().newest,
        };
        let mut driver = Driver::new(disk.node, disk.keystore, facts);
        if let Some(why) = stale_dir_reason(&driver, &incarnations_of(&resources.server_dir)) {
            anyhow::bail!("its own log says: {why}");
        }
        resources.backups = backup_writer::plan(&resources, driver.keystore().settings());
        let plan = resources.backups.as_ref();
        let is_new = resources.config.fixed.is_some() && driver.node().status().last_index == 0;
        driver.published_mut().backups =
            plan.map(|plan| backup_writer::find_newest(plan, cluster, is_new, &resources.inbox));
        driver.published_mut().lacks_join = resources.config.lacks_join;
        let settings = Settings {
            dead_after: resources.config.dead_after,
            checkpoint_after_bytes: resources.config.checkpoint_after_bytes,
            lbs: resources.config.lbs.len(),
            is_fixed: resources.config.fixed.is_some(),
        };
        let mut replica = Replica::new(resources.clock.now(), driver, settings, disk.found);
        (resources.progress)(StartupStep::Serving {
            client: resources.info.client,
            peer: resources.info.peer,
            replayed: disk.replayed,
            format: replica.driver().keystore().stamp().version,
        });
        let mut devices =
            RealDevices::new(resources, cluster, NodeId(id.0), disk.log, replica.driver().saves())?;
        // Publish a report first. From now on, links may open on another thread, and must not send
        // an outdated one.
        devices.report(replica.driver());
        devices
            .resources
            .endpoint
            .set_hello(member_hello(&devices.resources.server_dir, replica.driver()));
        devices.set_members(replica.driver());
        let Resources { access, config, inbox, clock, .. } = &devices.resources;
        let now = clock.now();
        let options = access.options(cluster, &config.options);
        let own = (cluster, config.options.clone());
        let _options = spawn(follow_options(Arc::clone(access), own, Arc::clone(inbox)));
        replica.handle_input(now, Input::Options(options), &mut devices);
        Ok(Member { replica, devices, _options })
    }

    /// Registers with the load balancers and runs the event loop. A server that shares its runtime
    /// with a load balancer starts up and shuts down on another thread, which may block on files.
    /// Only its event loop runs as a task on the shared runtime.
    pub(super) async fn serve_on_runtime(mut self) -> anyhow::Result<(Self, ExitReason)> {
        let is_shared = self.devices.resources.config.direct.is_some();
        let serving = Box::pin(async move {
            // Register only after the disk is loaded. Otherwise, the loading time would count
            // toward the timeout for the load balancers' replies, and this server's first report
            // would say that it belongs to no cluster.
            self.devices.resources.register();
            let ending = self.serve().await;
            (self, ending)
        });
        Ok(if is_shared {
            AbortOnDropHandle::new(tokio::spawn(serving)).await?
        } else {
            serving.await
        })
    }

    /// Runs the replica's turns until it ends.
    pub(super) async fn serve(&mut self) -> ExitReason {
        let mut events = Vec::new();
        let mut wakes_at = self.replica.poll_timeout();
        let sleep = sleep_until(self.devices.resources.clock.to_instant(wakes_at));
        tokio::pin!(sleep);
        self.devices.report(self.replica.driver());
        let mut has_more_work = false;
        let mut share = ClientBudget::default();
        loop {
            if !has_more_work {
                tokio::select! {
                    biased;
                    () = self.devices.resources.inbox.wait() => {}
                    () = &mut sleep => {}
                }
            }
            has_more_work = self.devices.resources.inbox.take_within_budget(&share, &mut events);
            // Read the clock only after taking the events. Otherwise, if the process stalled in
            // between, messages and reads that arrived during the stall would get an earlier
            // timestamp, which would break leases.
            let now = self.devices.resources.clock.now();
            for event in events.drain(..) {
                self.handle_event(now, event);
            }
            let turn = self.turn(now).await;
            if let Some(direct) = &self.devices.resources.config.direct {
                direct.set_alone(turn.is_continue() && self.replica.is_alone());
            }
            let disk_time = match turn {
                ControlFlow::Continue(disk_time) => disk_time,
                ControlFlow::Break(ending) => return ending,
            };
            let ended = self.devices.resources.clock.now();
            let due = self.replica.poll_timeout();
            share.adjust(ended.mono().saturating_sub(now.mono() + disk_time));
            // If a timeout is already due, do not sleep: a timer fires only at the next
            // millisecond.
            has_more_work |= due <= ended.mono_us;
            if !has_more_work && wakes_at != due {
                wakes_at = due;
                sleep.as_mut().reset(self.devices.resources.clock.to_instant(wakes_at));
            }
            if has_more_work || !disk_time.is_zero() {
                // Yield, so that acknowledgements are sent before the next inputs are taken, and
                // heartbeats can arrive.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Runs one turn of the replica. Returns the time spent waiting for the disk, or the reason why
    /// the replica has stopped.
    async fn turn(&mut self, now: Now) -> ControlFlow<ExitReason, Duration> {
        let Member { replica, devices, .. } = self;
        let mut disk_time = Duration::ZERO;
        replica.handle_timeout(now, devices);
        let mut turn = replica.poll_turn(now, devices);
        loop {
            turn = match turn {
                Turn::Idle => return ControlFlow::Continue(disk_time),
                Turn::Ended(ending) => return ControlFlow::Break(ending),
                Turn::Send => {
                    tokio::task::yield_now().await;
                    replica.poll_turn(devices.resources.clock.now(), devices)
                }
                // Write in the background, so that the clients of a load balancer on this thread do
                // not wait for a follower's disk.
                Turn::Sync(persist, commit) if devices.resources.config.direct.is_some() => {
                    devices.write(persist, commit);
                    replica.handle_write_outcome(now, WriteOutcome::Pending, devices);
                    replica.poll_turn(now, devices)
                }
                Turn::Sync(persist, commit) => {
                    let before = Instant::now();
                    let wrote = devices.write_inline(persist, commit);
                    disk_time += before.elapsed();
                    let now = devices.resources.clock.now();
                    replica.handle_write_outcome(now, wrote, devices);
                    replica.poll_turn(now, devices)
                }
            };
        }
    }

    /// Passes an event to the replica. The devices handle events that only concern links.
    fn handle_event(&mut self, now: Now, event: InboxEvent) {
        let Member { replica, devices, .. } = self;
        let input = match event {
            InboxEvent::Replica(input) => {
                if let Input::FromLb { lb, message: ToServer::Admit { info, .. } } = &input
                    && let Some(refusal) = growth::refusal(replica.driver(), info)
                {
                    return devices.send_to_lb(*lb, refusal);
                }
                input
            }
            InboxEvent::Frame { from, link, lane, frame } => {
                if !devices.transport.is_current(from, link) {
                    return;
                }
                Input::Frame { from, lane, frame }
            }
            InboxEvent::Routed { link, frame } => {
                let input = Input::Routed { link: link.number, frame };
                devices.lbs.note(link);
                input
            }
            InboxEvent::Direct { link, number, ids, batch } => {
                let input = Input::Direct { link: link.number, number, ids, batch };
                devices.lbs.note(link);
                input
            }
            InboxEvent::LbLost(number) => return devices.lbs.lost(number),
            InboxEvent::LbMoved(_) => return,
            InboxEvent::Introduced(lb) => {
                devices.resources.register_with(lb);
                Input::LbCount(devices.resources.config.lbs.len())
            }
            InboxEvent::Link { link, hello: Hello { from: Party::Operator { name }, .. } } => {
                let resources = &devices.resources;
                return super::network::operators::listen(
                    &link,
                    &name,
                    &resources.inbox,
                    &resources.access,
                );
            }
            InboxEvent::Link { link, hello } => {
                // Servers of rival clusters exchange claims, which decide which cluster must stop.
                if rivals::is_rival(&hello, replica.driver().process().cluster) {
                    let inbox = Arc::clone(&devices.resources.inbox);
                    tokio::spawn(rivals::exchange(link, replica.claim(), inbox));
                    return;
                }
                let acknowledged = match &hello.from {
                    Party::Member { id, .. } => replica.acknowledged(NodeId(id.0)),
                    _ => None,
                };
                let accepted = devices.transport.accept(&link, &hello, acknowledged);
                let Some((peer, replaces)) = accepted else { return };
                Input::LinkUp {
                    peer,
                    incarnation: devices.transport.incarnation_of(peer),
                    newest: hello.versions.newest,
                    replaces,
                }
            }
            InboxEvent::LinkClosed { from, link, reason } => {
                if devices.transport.is_rejected(from, link) {
                    let why = format!("server {from} turned this server away: {reason}");
                    replica.handle_input(now, Input::RefusedByPeer(why), devices);
                }
                if !devices.transport.handle_link_lost(from, link) {
                    return;
                }
                tracing::info!(peer = from.0, reason, "link lost");
                Input::LinkLost(from)
            }
            InboxEvent::Order(link, order) => {
                let refused = || OrderOutcome::Refused("this order needs a load balancer".into());
                let outcome = replica.handle_order(now, &order, devices).unwrap_or_else(refused);
                return super::network::operators::send_outcome(&link, outcome);
            }
            InboxEvent::Survey(link) => return rivals::send(&link, replica.claim()),
            InboxEvent::BackupAsked(asker) => backup_writer::barrier(&devices.resources, asker),
            InboxEvent::BackupConfirmed(asker, Ok(()))
                if backup_writer::needs_another_barrier(replica.driver()) =>
            {
                backup_writer::barrier(&devices.resources, asker)
            }
            InboxEvent::BackupConfirmed(asker, Ok(())) => {
                return backup_writer::write(&devices.resources, replica.driver_mut(), asker);
            }
            InboxEvent::BackupConfirmed(asker, Err(why)) => {
                return backup_writer::refuse(&devices.resources, &asker, &why);
            }
        };
        replica.handle_input(now, input, devices);
    }

    /// Shuts the member down. If it is yielding to a rival cluster, this notifies the rival. It
    /// then writes a final checkpoint.
    pub(super) async fn end(mut self, ending: ExitReason) -> anyhow::Result<()> {
        let is_stopped = matches!(ending, ExitReason::Stopped);
        let survivor = if let ExitReason::Superseded { at, .. } = ending { at } else { None };
        let ended = self.devices.resources.result_for(ending);
        self.devices.resources.refuse_routed().await;
        if let Some(address) = survivor {
            let claim = self.replica.claim();
            rivals::concede(&self.devices.resources.endpoint, address, claim).await;
        }
        self.close(is_stopped).end().await?;
        ended
    }

    /// Prepares to rejoin under `id`, with which the cluster has readmitted this data directory.
    /// The server keeps all its data, and the leader sends what is missing.
    ///
    /// # Errors
    /// Fails if the data directory cannot be written.
    pub(super) fn rejoin(mut self, id: ServerId) -> anyhow::Result<Resources> {
        let driver = self.replica.driver();
        let cluster = driver.process().cluster;
        let before = ServerId(driver.node().id().0);
        self.replica.abandon(self.devices.resources.clock.now(), &mut self.devices);
        self.devices.resources.refuse_routed_so_far();
        self.devices.resources.endpoint.set_hello(None);
        self.devices.transport.close();
        let mut resources = self.close(false);
        tracing::info!(%before, %id, "this server was removed, and returns as a learner");
        (resources.progress)(StartupStep::Rejoins { before, id });
        let log = log_file::high_water(&resources.config.log_file)?;
        resources.server_dir.record_membership(cluster, id, log)?;
        resources.inbox.keep_for_another_member();
        Ok(resources)
    }

    /// Closes the devices, and writes a last checkpoint. If `ships_log` is set, also copies the
    /// rest of the log to the backup location.
    fn close(self, ships_log: bool) -> Resources {
        let Member { mut replica, mut devices, .. } = self;
        let checkpoint =
            replica.close(&mut devices).filter(|_| devices.resources.server_dir.is_on_disk());
        let shipper = devices.shipper().filter(|_| ships_log).cloned();
        let resources = devices.close();
        if let Some(shipper) = shipper {
            shipper.ship_at_shutdown(&resources, replica.driver());
        }
        if let Some((state, meta)) = checkpoint
            && let Err(error) = keystore_file::write(&resources.config.keystore_file, &state, &meta)
        {
            tracing::warn!(%error, "no checkpoint was written at shutdown; the next start replays the log");
        }
        let path = &resources.config.keystore_file;
        let keystore = replica.driver().keystore();
        if resources.server_dir.is_on_disk()
            && let Err(error) = keystore_file::save_usages(path, keystore)
        {
            tracing::warn!(%error, "after the next start, eviction will not know which keys were used");
        }
        tracing::info!(applied = keystore.applied(), "stopped");
        if resources.config.direct.is_some() {
            // Freeing millions of items would delay the next start in this process.
            tokio::task::spawn_blocking(move || drop(replica));
        }
        resources
    }
}

/// Sends this server's options to the replica whenever the users file changes. Never returns.
pub(super) async fn follow_options(
    access: Arc<Access>,
    (cluster, options): (ClusterId, Options),
    inbox: Arc<Inbox>,
) {
    access.follow_options(cluster, options, |options| inbox.push(Input::Options(options))).await;
}
