//! The state of a simulation: the hosts, network, clients and faults, all driven by one event
//! queue.

use std::collections::BTreeMap;

use bytes::BytesMut;
use cluster::ids::ClusterId;
use lb::cluster::saved_state::SavedState;
use model::request::Request;
use raft::{Membership, NodeId};
use replica::control;

use crate::absence::Absence;
use crate::balancers::Lb;
use crate::bugs::Bug;
use crate::busy::Held;
use crate::clients::Clients;
use crate::control::Control;
use crate::disk::Disk;
use crate::ending::Ending;
use crate::event::Event;
use crate::faults::{Fault, FaultSet};
use crate::host::{DiskMode, Host, Outgoing};
use crate::jobs::Jobs;
use crate::jobs::Node;
use crate::links::Links;
use crate::logins::Logins;
use crate::mandates::Mandates;
use crate::master::SeenMaster;
use crate::network::{Lane, Network};
use crate::old_log::OldLog;
use crate::operator::Operators;
use crate::oracle::{Counts, Violation};
use crate::paths::Paths;
use crate::plan::Plan;
use crate::process::{Input, Process};
use crate::queue::{Micros, Queue};
use crate::regions::Regions;
use crate::rng::Rng;
use crate::routing::Customers;
use crate::settings::SeenSettings;
use crate::slow::Measured;
use crate::steady::Steady;
use crate::time::Times;
use crate::trace::Trace;
use crate::transactions::Workload;
use crate::undo::Undo;
use crate::versions::Versions;
use crate::watch::Watch;
use crate::watchers::Watchers;

/// The id of the first cluster, if no load balancer forms it.
const FIRST_CLUSTER: ClusterId = ClusterId(1);

/// See the module's page.
pub(crate) struct World {
    pub(crate) plan: Plan,
    /// The allowed kinds of faults.
    pub(crate) allowed: FaultSet,
    pub(crate) bug: Option<Bug>,
    pub(crate) now: Micros,
    pub(crate) queue: Queue<Event>,
    pub(crate) hosts: Vec<Host>,
    /// The host of each server, now or formerly.
    pub(crate) homes: BTreeMap<NodeId, usize>,
    pub(crate) links: Links,
    pub(crate) network: Network,
    pub(crate) out: Outgoing,
    pub(crate) clients: Clients,
    pub(crate) watchers: Watchers,
    pub(crate) jobs: Jobs,
    /// The requests of each pending batch.
    pub(crate) requests: BTreeMap<u64, Vec<Request>>,
    pub(crate) lbs: Vec<Lb>,
    pub(crate) control: Control,
    pub(crate) customers: Customers,
    pub(crate) operators: Operators,
    pub(crate) steady: Steady,
    pub(crate) times: Times,
    pub(crate) undo: Undo,
    pub(crate) settings_seen: SeenSettings,
    pub(crate) logins: Logins,
    pub(crate) mandates: Mandates,
    /// The write that is the only input of the current turn.
    pub(crate) lone_write: Option<u64>,
    pub(crate) master_seen: SeenMaster,
    pub(crate) held: Vec<Held>,
    pub(crate) measured: Measured,
    pub(crate) ending: Ending,
    pub(crate) disk_rng: Rng,
    pub(crate) fault_number: u64,
    /// This host pauses for this long when it sends the next message.
    pub(crate) pause_on_send: Option<(usize, Micros)>,
    pub(crate) absence: Option<Absence>,
    pub(crate) regions: Regions,
    pub(crate) versions: Versions,
    pub(crate) old_log: OldLog,
    pub(crate) healed: bool,
    /// Number of finished rounds.
    pub(crate) round: u32,
    /// The kinds of faults that any round may have.
    pub(crate) allowed_ever: FaultSet,
    /// A hash of all events. It is equal for identical runs.
    pub(crate) fingerprint: u64,
    pub(crate) events: u64,
    /// What the transactions have met with. It is known at the end.
    pub(crate) counts: Counts,
}

impl World {
    pub(crate) fn new(plan: Plan, allowed: FaultSet, bug: Option<Bug>, trace: bool) -> Self {
        let mut origins = Rng::new(plan.seed, 3);
        let disk = || Disk::empty(bug == Some(Bug::VoteNotSynced));
        let hosts: Vec<Host> = (0..plan.hosts)
            .map(|host| Host::new(host, origins.below(1 << 40), disk(), plan.lbs))
            .collect();
        let ids = |host: usize| NodeId(host as u64 + 1);
        let allowed_ever = allowed;
        let allowed = allowed.and(plan.faults);
        let first = match allowed.has(Fault::LbLoss) {
            // The load balancer chooses the members.
            true => Membership::default(),
            false => Membership::from_voters(
                hosts[..plan.servers].iter().map(|host| (ids(host.number), host.info())),
            ),
        };
        let out = Outgoing {
            frames: Vec::new(),
            buffer: BytesMut::new(),
            errands: Vec::new(),
            turned_away: Vec::new(),
            answers: Vec::new(),
            handoffs: Vec::new(),
            routed: Vec::new(),
            to_lbs: Vec::new(),
            reports: false,
            ended: None,
            watch: Watch::new(Trace::new(trace), first.clone()),
            paths: Paths::new(),
            syncs_on_thread: plan.has_one_process(),
            acks_before_sync: bug == Some(Bug::AckBeforeSync),
        };
        let clients = Clients::new(&plan);
        let other_db = clients.transactions.as_ref().map_or(0, Workload::other_db) as u8;
        let mut world = World {
            times: Times::default(),
            undo: Undo::new(&plan),
            logins: Logins::default(),
            settings_seen: SeenSettings::default(),
            mandates: Mandates::default(),
            lone_write: None,
            master_seen: SeenMaster::default(),
            allowed,
            bug,
            now: 0,
            queue: Queue::new(),
            homes: BTreeMap::new(),
            links: Links::default(),
            network: Network::new(plan.seed, plan.network.clone(), allowed),
            hosts,
            out,
            clients,
            watchers: Watchers::new(&plan, other_db),
            jobs: Jobs::new(&plan),
            requests: BTreeMap::new(),
            lbs: Vec::new(),
            control: Control::default(),
            customers: Customers::new(&plan),
            operators: Operators::default(),
            steady: Steady::default(),
            held: Vec::new(),
            measured: Measured::default(),
            ending: Ending::default(),
            disk_rng: Rng::new(plan.seed, 4),
            fault_number: 0,
            pause_on_send: None,
            old_log: OldLog::default(),
            absence: None,
            regions: Regions::default(),
            versions: Versions::new(plan.seed),
            healed: false,
            round: 0,
            allowed_ever,
            fingerprint: 0xcbf2_9ce4_8422_2325,
            events: 0,
            counts: Counts::default(),
            plan,
        };
        world.write_old_log(&first);
        world.begin_upgrade();
        world.open_regions();
        world.open(&first);
        world
    }

    fn open(&mut self, first: &Membership) {
        let plan = format!("{:?}", self.plan);
        self.out.watch.trace.note(|| plan);
        if self.lb_forms_cluster() {
            self.lbs.resize_with(self.plan.lbs, Lb::default);
            let rng = &mut Rng::new(self.plan.seed, 5);
            // Often at the moment when the first members learn of the cluster.
            let at = self.founding_time() + rng.below(100_000 + 4 * self.plan.network.latency);
            let length = rng.around(self.plan.fault_length);
            let loses = rng.chance(500);
            let forgets = rng.chance(500);
            if loses {
                self.queue.push(at, Event::LbLost { lb: 0, length, forgets });
            }
        } else {
            for host in 0..self.plan.servers {
                self.adopt(host, FIRST_CLUSTER, NodeId(host as u64 + 1), first.clone());
                self.start(host);
            }
            let memory = || SavedState { cluster: Some(FIRST_CLUSTER), ..SavedState::default() };
            self.lbs.resize_with(self.plan.lbs, || Lb::remembering(memory()));
        }
        for lb in 0..self.lbs.len() {
            self.start_lb(lb, 0);
        }
        self.wake_clients();
        self.queue.push(self.now + self.plan.fault_gap, Event::Fault);
        if let Some(slow) = self.plan.slow {
            self.queue.push(World::slowness_begins(slow), Event::Slow(slow));
        }
        self.queue.push(self.plan.faults_end, Event::Heal);
        if !self.lbs.is_empty() {
            self.queue.push(self.now, Event::Control);
        }
    }

    pub(crate) fn wake_clients(&mut self) {
        for client in 0..self.plan.work.clients {
            self.client_thinks(client);
        }
        self.wake_watchers();
        self.wake_jobs();
    }

    pub(crate) fn client_thinks(&mut self, client: usize) {
        let at = self.now + self.clients.think(client);
        self.queue.push(at, Event::Client { client, round: self.round });
    }

    /// Plays until the end, or until a rule is broken.
    pub(crate) fn play(&mut self) {
        while self.step() {}
    }

    /// Plays the next event. Returns whether the run goes on.
    pub(crate) fn step(&mut self) -> bool {
        let Some((at, event)) = self.queue.pop() else { return false };
        self.now = at;
        self.out.watch.trace.now = at;
        self.events += 1;
        self.handle(event);
        self.run_ports();
        self.out.watch.violation.is_none() && !self.ending.is_over()
    }

    pub(crate) fn fail(&mut self, rule: &'static str, detail: impl Into<String>) {
        self.out.watch.fail(Violation::new(rule, detail));
    }

    pub(crate) fn fingerprint(&mut self, kind: u64, who: usize) {
        for part in [self.now, kind << 8 | who as u64] {
            self.fingerprint = (self.fingerprint ^ part).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn is_alive(&self, host: usize, life: u32) -> bool {
        self.hosts[host].life == life && self.hosts[host].process.is_some()
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Frame { from, to, lane, frame, chain } => {
                self.fingerprint(1 + lane as u64, to.0);
                self.operators.handed_on -= usize::from(lane == Lane::Control);
                let is_there = |p: &Process| p.id == to.1;
                if self.hosts[to.0].process.as_ref().is_some_and(is_there) {
                    let from = from.1;
                    let lane = lane.of_link();
                    let input = control::Input::Frame { from, lane, frame };
                    self.give(to.0, Input::Replica { input, chain });
                }
            }
            Event::Timer { host, life } if self.is_alive(host, life) => self.timer(host),
            Event::Syncing { host, life, mark } if self.is_alive(host, life) => {
                self.give(host, replica::control::Input::Syncing(mark));
            }
            Event::DiskDone { host, life } if self.is_alive(host, life) => self.disk_done(host),
            Event::Fetched { host, life, fetch } if self.is_alive(host, life) => {
                self.fetched(host, fetch);
            }
            Event::Run { host, life, task } if self.is_alive(host, life) => {
                self.give(host, control::Input::TaskFinished(task.run()));
            }
            Event::Checkpointed { host, life, checkpoint } if self.is_alive(host, life) => {
                self.checkpointed(host, *checkpoint);
            }
            Event::Chunk { host, life } if self.is_alive(host, life) => self.chunk(host),
            Event::GivenUp { host, life, index } if self.is_alive(host, life) => {
                self.given_up(host, index);
            }
            Event::Placed { host, life, meta } if self.is_alive(host, life) => {
                self.placed(host, &meta);
            }
            Event::Linked { host, life, peer, incarnation } if self.is_alive(host, life) => {
                let newest = self.newest_of(peer);
                self.give(
                    host,
                    control::Input::LinkUp { peer, incarnation, newest, replaces: false },
                );
            }
            Event::Dial { host, life, number, dial } if self.is_alive(host, life) => {
                self.watch_goes_on(host, number, dial);
            }
            Event::LinkLost { host, life, peer } if self.is_alive(host, life) => {
                self.link_lost(host, peer);
            }
            Event::TurnedAway { host, life, why } if self.is_alive(host, life) => {
                self.give(host, control::Input::RefusedByPeer(why));
            }
            Event::Start { host, life } if self.hosts[host].life == life => self.start(host),
            Event::Crash { host, down } if !self.healed => {
                self.steady.begin_anew(self.now);
                self.crash(host, down);
            }
            Event::Resume { host, life } if self.hosts[host].life == life => self.resume(host),
            Event::Slow(slow) => self.begin_slowness(slow),
            Event::StandStill { host, pauses } => self.stand_still(host, pauses),
            Event::Cut(cut, length) if !self.healed => self.cut(cut, length),
            Event::Mend(cut) if !self.healed => self.mend(&cut),
            Event::DiskFine { host } => self.hosts[host].disk_mode = DiskMode::Fine,
            Event::Client { client, round } if round == self.round => self.client(client),
            Event::Watcher(watcher) => self.watcher(watcher),
            Event::Jobs(due, round) => self.handle_due(due, round),
            Event::Request { host, batch } => self.request(host, batch),
            Event::Answer { batch, answer } => self.answer(batch, &answer),
            Event::Fault => self.fault(),
            Event::Control => self.mind_control(),
            Event::LbStart { lb, life } => self.start_lb(lb, life),
            Event::Handoff(node, handoff) => self.hand_off(node, *handoff),
            Event::LbLost { lb, length, forgets } => self.lose_lb(lb, length, forgets),
            Event::LbPersisted { lb, life } => self.lb_persisted(lb, life),
            Event::Probed { lb, life, probed } => self.probed(lb, life, *probed),
            Event::LinkUp(link) => self.link_up(link),
            Event::LinkDown(link) => self.link_down(link),
            Event::LbLinkDown(link) => self.lb_link_down(link),
            Event::ToLb(link) => self.reaches_lb(link),
            Event::ToHost(link) => self.reaches_host(link),
            Event::Routing(way) => self.on_the_way(way),
            Event::StartOver(id) => self.start_over(id),
            Event::Upgrade if !self.healed => self.continue_upgrade(),
            Event::Overlooked => self.mind_overlooked(),
            Event::Heal => self.heal(),
            Event::Ending => self.look_at_the_end(),
            _ => {}
        }
    }

    /// Passes an input to a host, if that does not stand still.
    pub(crate) fn give(&mut self, host: usize, input: impl Into<Input>) {
        let Some(process) = &mut self.hosts[host].process else { return };
        process.inbox.push(input.into());
        if self.hosts[host].is_awake() {
            self.turn(host);
        }
    }

    pub(crate) fn turn(&mut self, host: usize) {
        self.out.watch.trace.host = host;
        self.hosts[host].turn(self.now, &mut self.out);
        self.check_version(host);
        self.check_time(host);
        self.check_settings(host);
        self.check_logins(Node::Host(host));
        self.settle(host);
    }

    fn timer(&mut self, host: usize) {
        let awake = self.hosts[host].is_awake();
        let Some(process) = &mut self.hosts[host].process else { return };
        if process.queued_at > self.now {
            // This timer was replaced by a later one.
            return;
        }
        process.queued_at = Micros::MAX;
        if awake && self.now >= process.timer_at {
            self.fingerprint(4, host);
            self.turn(host);
            self.check_supply(host);
        } else if awake {
            self.set_timer(host);
        }
    }

    fn set_timer(&mut self, host: usize) {
        let Host { process: Some(process), life, .. } = &mut self.hosts[host] else { return };
        if process.timer_at < process.queued_at {
            process.queued_at = process.timer_at;
            self.queue.push(process.timer_at, Event::Timer { host, life: *life });
        }
    }

    /// Carries out the outputs of a turn.
    pub(crate) fn settle(&mut self, host: usize) {
        self.keep_log(host);
        let Some(id) = self.hosts[host].process.as_ref().map(|process| process.id) else { return };
        let sends = !self.out.frames.is_empty() && !self.healed;
        if let Some((_, length)) = self.pause_on_send.take_if(|(at, _)| *at == host && sends) {
            self.pause_mid_question(host, length);
        }
        self.crash_within_series(host);
        self.send_frames(host, id);
        if !self.out.errands.is_empty() {
            for errand in std::mem::take(&mut self.out.errands) {
                self.run_errand(host, errand);
            }
        }
        let mut in_part = Vec::new();
        for (batch, finished) in std::mem::take(&mut self.out.answers) {
            self.check_confirmed(host, batch, &finished);
            match finished.rest.requests.is_empty() || !finished.complete {
                true => self.take_back(batch, finished),
                false => in_part.push((batch, finished)),
            }
        }
        self.prolong_expiry(host);
        self.set_timer(host);
        self.measure_leadership(host);
        self.check_parked(host);
        self.check_bounds(host);
        self.check_history(host);
        self.check_digest(host);
        self.check_replay(host);
        self.check_refusal(host);
        self.check_work(host);
        self.check_undo(host);
        self.check_series(host);
        self.check_standbys(host);
        self.settle_with_lbs(host);
        if let Some(ending) = self.out.ended.take() {
            self.ended(host, &ending);
        }
        for (batch, finished) in in_part {
            self.go_on(host, batch, finished);
        }
    }

    /// The host of the current leader.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leading = self.hosts.iter().filter_map(|host| {
            let driver = host.driver().filter(|driver| driver.node().is_leader())?;
            Some((driver.node().term(), host.number))
        });
        leading.max().map(|(_, host)| host)
    }
}
