//! Simulates servers that are slow but alive. Clients must barely notice, and there must be no
//! unnecessary elections.
//!
//! These runs have no other faults. One component becomes slow after 25 s and stays slow until the
//! end. Latency is measured in virtual time, and no client may still be waiting when the run ends.
//!
//! | slow component | requirement |
//! | --- | --- |
//! | one server | starting 1 s after the onset, the slowest 1% of requests take at most twice as long as before |
//! | the leader | leadership moves once |
//! | a follower | leadership does not move |
//! | all disks, which stall for 3.5 s | no request fails, either at a server or through a load balancer |
//! | the entire network, repeatedly | leadership does not move |
//! | the log readers, which stall while leadership is transferred | the same as for one server, and leadership moves once |
//! | all servers, intermittently | no leader is elected once the servers have learned the length of their pauses |

use std::str::FromStr;

use raft::Term;

use crate::event::Event;
use crate::faults::FaultSet;
use crate::history::Outcome;
use crate::host::DiskMode;
use crate::paths::HostNetwork;
use crate::plan::{NetworkPlan, Plan, WorkPlan};
use crate::process::Input;
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

const MS: Micros = 1_000;
const SECOND: Micros = 1_000_000;

/// This gives a new leader the time after which it may hand over again.
const ONSET: Micros = 25 * SECOND;
const END: Micros = 40 * SECOND;

/// By then, leadership must have moved if necessary.
const NOTICED: Micros = ONSET + SECOND;

/// On a busy machine, pauses begin at once. By then, the servers know their length.
const LEARNED: Micros = 15 * SECOND;

/// How long all disks stall.
const STALL: Micros = 3_500 * MS;

/// Delays that are too short to matter.
const NEGLIGIBLE: Micros = 2 * MS;

/// What is slow in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Slow {
    /// Every server stands still for 100 to 800 ms now and then.
    Crowd,
    /// Syncs of the leader take up to 500 ms.
    LeaderDisk,
    /// Syncs of a follower take up to 500 ms.
    FollowerDisk,
    /// The leader stands still for nine tenths of the time.
    LeaderCpu,
    /// A follower stands still for nine tenths of the time.
    FollowerCpu,
    /// Messages from and to the leader take 100 ms longer.
    LeaderNetwork,
    /// Messages from and to a follower take 100 ms longer.
    FollowerNetwork,
    /// What the leader sends takes 50 ms longer, and one packet in 20 is lost.
    LeaderLoss,
    /// What a follower sends takes 50 ms longer, and one packet in 20 is lost.
    FollowerLoss,
    /// All messages take 100 ms longer, for some seconds again and again.
    Network,
    /// Nobody reads the servers' logs, and leadership is handed over.
    Logs,
    /// No sync ends for longer than the deadline of a request.
    AllDisks,
}

/// All of them.
pub const SLOW: [Slow; 12] = [
    Slow::Crowd,
    Slow::LeaderDisk,
    Slow::FollowerDisk,
    Slow::LeaderCpu,
    Slow::FollowerCpu,
    Slow::LeaderNetwork,
    Slow::FollowerNetwork,
    Slow::LeaderLoss,
    Slow::FollowerLoss,
    Slow::Network,
    Slow::Logs,
    Slow::AllDisks,
];

/// The last ones were introduced later, so they have random streams of their own.
const FIRST_KINDS: usize = 7;

impl Slow {
    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Slow::Crowd => "crowd",
            Slow::LeaderDisk => "leader-disk",
            Slow::FollowerDisk => "follower-disk",
            Slow::LeaderCpu => "leader-cpu",
            Slow::FollowerCpu => "follower-cpu",
            Slow::LeaderNetwork => "leader-network",
            Slow::FollowerNetwork => "follower-network",
            Slow::LeaderLoss => "leader-loss",
            Slow::FollowerLoss => "follower-loss",
            Slow::Network => "network",
            Slow::Logs => "logs",
            Slow::AllDisks => "all-disks",
        }
    }
}

impl FromStr for Slow {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        SLOW.into_iter().find(|slow| slow.name() == text).ok_or_else(|| {
            let names = SLOW.map(Slow::name);
            format!("`{text}` cannot be slow; there are: {}", names.join(", "))
        })
    }
}

/// Pauses of one server: how long they are, and the time between them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pauses {
    length: (Micros, Micros),
    between: (Micros, Micros),
}

const CROWDED: Pauses = Pauses { length: (100 * MS, 800 * MS), between: (500 * MS, 5_000 * MS) };

/// Nine tenths of the time, in long pauses or in short ones.
const STARVED: [Pauses; 2] = [
    Pauses { length: (450 * MS, 450 * MS), between: (50 * MS, 50 * MS) },
    Pauses { length: (90 * MS, 90 * MS), between: (10 * MS, 10 * MS) },
];

/// The network of a server whose messages are late, in both directions.
const LATE: HostNetwork =
    HostNetwork { sent_late: 100 * MS, received_late: 100 * MS, ..HostNetwork::FINE };

/// The network of a server that sends over a narrow path, which loses some of it.
const LOSSY: HostNetwork =
    HostNetwork { sent_late: 50 * MS, lost_permille: 50, ..HostNetwork::FINE };

/// No request takes longer.
const LONGEST: Micros = 5 * SECOND;

/// What was measured.
#[derive(Default)]
pub(crate) struct Measured {
    /// For each batch, the time of its sending and the delay of its answer.
    delays: Vec<(Micros, Micros)>,
    /// The times at which servers became leaders.
    elected: Vec<(Micros, Term)>,
}

impl Plan {
    /// In some runs, only something slow is wrong.
    pub(crate) fn with_slowness(mut self) -> Self {
        let (first, later) = SLOW.split_at(FIRST_KINDS);
        let (later, stalls) = later.split_at(later.len() - 1);
        for (kinds, stream, permille) in [(first, 15, 15), (later, 29, 10), (stalls, 137, 6)] {
            let rng = &mut Rng::new(self.seed, stream);
            if rng.chance(permille) {
                self.slow_down(*rng.pick(kinds));
            }
        }
        self
    }

    /// Makes this a run without faults in which only `slow` is slow.
    pub(crate) fn slow_down(&mut self, slow: Slow) {
        self.calm_down();
        self.slow = Some(slow);
        if slow == Slow::AllDisks {
            self.lbs = 1;
            self.routed_permille = 500;
            self.link_room = 1_000;
            self.sessions.spare = None;
        }
    }

    /// For how much longer the disks stall.
    pub(crate) fn stall_left(&self, now: Micros) -> Micros {
        let has_begun = self.slow == Some(Slow::AllDisks) && now >= ONSET;
        if has_begun { (ONSET + STALL).saturating_sub(now) } else { 0 }
    }

    /// Makes this a run without faults, with the default timings.
    pub(crate) fn calm_down(&mut self) {
        (self.slow, self.standbys) = (None, 0);
        self.servers = if self.servers > 3 { 5 } else { 3 };
        self.hosts = self.servers;
        self.lbs = 0;
        self.faults = FaultSet::NONE;
        self.faults_end = END;
        (self.heartbeat, self.election_min, self.election_max) = (50 * MS, 200 * MS, 400 * MS);
        (self.lease_reads, self.tight) = (false, false);
        (self.sync, self.dead_after) = (MS, 0);
        self.checkpoint_after_bytes = 1 << 40;
        self.network = NetworkPlan { latency: 200, jitter: 100, ..self.network.clone() };
        self.work = WorkPlan {
            clients: 4,
            registers: 4,
            counters: 2,
            mortals: 0,
            think: 40 * MS,
            pipeline: 1,
            read_permille: 500,
            multi_permille: 0,
            noreply_permille: 0,
            value_bytes: 100,
            elsewhere_permille: 0,
            clear_permille: 0,
            flushes_later: false,
            metas: false,
            memory_bytes: None,
        };
    }
}

impl World {
    /// Begins the slowness.
    pub(crate) fn begin_slowness(&mut self, slow: Slow) {
        self.out.watch.trace.note(|| format!("slow: {slow:?}"));
        let Some(leader) = self.leader() else { return };
        let follower = (leader + 1) % self.hosts.len();
        let starved = *self.disk_rng.pick(&STARVED);
        match slow {
            Slow::Crowd => {
                for host in 0..self.hosts.len() {
                    self.stand_still(host, CROWDED);
                }
            }
            Slow::LeaderDisk => self.hosts[leader].disk_mode = DiskMode::Slow,
            Slow::FollowerDisk => self.hosts[follower].disk_mode = DiskMode::Slow,
            Slow::LeaderCpu => self.stand_still(leader, starved),
            Slow::FollowerCpu => self.stand_still(follower, starved),
            Slow::LeaderNetwork => self.out.paths.hosts[leader] = LATE,
            Slow::FollowerNetwork => self.out.paths.hosts[follower] = LATE,
            Slow::LeaderLoss => self.out.paths.hosts[leader] = LOSSY,
            Slow::FollowerLoss => self.out.paths.hosts[follower] = LOSSY,
            Slow::Network => self.change_network(),
            // The disks follow `Plan::stall_left`.
            Slow::AllDisks => self.out.syncs_on_thread = true,
            Slow::Logs => {
                self.hosts.iter_mut().for_each(|host| host.log.is_unread = true);
                // Each server logs that.
                self.give(leader, Input::Transfer);
            }
        }
    }

    /// All messages become slow, or as fast as before.
    fn change_network(&mut self) {
        if self.healed {
            return;
        }
        match self.out.paths.hosts[0].sent_late {
            0 => self.out.paths.hosts.fill(HostNetwork { received_late: 0, ..LATE }),
            _ => self.out.paths.heal(),
        }
        let next = self.now + self.disk_rng.between(SECOND, 4 * SECOND);
        self.queue.push(next, Event::Slow(Slow::Network));
    }

    /// The time at which it begins.
    pub(crate) fn slowness_begins(slow: Slow) -> Micros {
        if slow == Slow::Crowd { SECOND } else { ONSET }
    }

    /// Pauses a host now, and again and again.
    pub(crate) fn stand_still(&mut self, host: usize, pauses: Pauses) {
        if self.healed {
            return;
        }
        let length = self.disk_rng.between(pauses.length.0, pauses.length.1);
        let after = length + self.disk_rng.between(pauses.between.0, pauses.between.1);
        self.pause(host, length);
        self.queue.push(self.now + after, Event::StandStill { host, pauses });
    }

    /// Measures the delay of an answered batch.
    pub(crate) fn measure_delay(&mut self, batch: u64) {
        if self.plan.slow.is_some()
            && let Some(at) = self.clients.sent_at(batch)
        {
            self.measured.delays.push((at, self.now - at));
        }
    }

    /// Notes whether a host has become the leader.
    pub(crate) fn measure_leadership(&mut self, host: usize) {
        let driver = self.hosts[host].driver().filter(|driver| driver.node().is_leader());
        let Some(term) = driver.map(|driver| driver.node().term()) else { return };
        if self.measured.elected.last().is_none_or(|(_, last)| *last < term) {
            self.measured.elected.push((self.now, term));
        }
    }

    /// Checks the delays and the elections at the end of the slowness.
    pub(crate) fn judge_slowness(&mut self, slow: Slow) {
        let elected_after = |after| {
            let elected = self.measured.elected.iter();
            elected.filter(|(at, _)| *at > after).map(|(at, _)| at / MS).collect::<Vec<_>>()
        };
        let (elected, moves) = match slow {
            Slow::AllDisks => return self.judge_stall(),
            Slow::Crowd => (elected_after(LEARNED), 0),
            Slow::LeaderDisk | Slow::LeaderCpu | Slow::LeaderNetwork => (elected_after(ONSET), 1),
            Slow::LeaderLoss | Slow::Logs => (elected_after(ONSET), 1),
            Slow::FollowerDisk | Slow::FollowerCpu | Slow::FollowerNetwork => {
                (elected_after(ONSET), 0)
            }
            Slow::FollowerLoss | Slow::Network => (elected_after(ONSET), 0),
        };
        if elected.len() != moves {
            let what = format!("{slow:?}: leaders were elected at {elected:?} ms, not {moves}");
            return self.fail("leadership leaves a slow leader once, and no other", what);
        }
        const RULE: &str = "a slow server costs clients no time";
        let before = self.slowest(0..ONSET);
        let after = self.slowest(NOTICED..END);
        let is_everywhere = matches!(slow, Slow::Crowd | Slow::Network);
        if !is_everywhere && after > 2 * before.max(NEGLIGIBLE) {
            let what = format!("{slow:?}: p99 was {before} us, and is {after} us");
            return self.fail(RULE, what);
        }
        let sent = self.requests.keys().filter_map(|batch| self.clients.sent_at(*batch));
        if let Some(first) = sent.min().filter(|first| first + LONGEST < self.now) {
            self.fail(RULE, format!("{slow:?}: a client has waited since {} ms", first / MS));
        }
    }

    /// Checks that the stall of all disks has delayed requests, and failed none.
    fn judge_stall(&mut self) {
        const RULE: &str = "a slow disk only makes a reply late";
        let mut ops = self.clients.history.ops.iter().filter(|op| op.at + SECOND > ONSET);
        if let Some(op) = ops.find(|op| {
            matches!(op.outcome, Outcome::Unknown | Outcome::NotExecuted) && op.at < ONSET + STALL
        }) {
            let what = format!("the request of {} ms has ended as {:?}", op.at / MS, op.outcome);
            self.fail(RULE, what);
        } else if self.measured.delays.iter().all(|(_, delay)| *delay < STALL - SECOND) {
            self.fail(RULE, "no request has waited for the disks".to_owned());
        }
    }

    /// The 99th percentile of the delays of batches that left within `times`.
    fn slowest(&self, times: std::ops::Range<Micros>) -> Micros {
        let delays = self.measured.delays.iter().filter(|(at, _)| times.contains(at));
        let mut delays: Vec<Micros> = delays.map(|(_, delay)| *delay).collect();
        delays.sort_unstable();
        delays.get(delays.len() * 99 / 100).copied().unwrap_or_default()
    }
}
