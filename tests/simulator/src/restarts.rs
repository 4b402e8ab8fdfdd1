//! Simulates servers that restart soon after a crash, while replies to the previous process are
//! still in flight.
//!
//! A follower numbers its read requests to the leader. If the numbering restarted with each
//! process, a late reply could be mistaken for the reply to a new request:
//!
//! ```text
//! life 1   question 1 -------- the leader's answer is late ------.
//! life 2                    question 1 .......................... believes that answer
//! ```
//!
//! The read would then miss the writes made in between. etcd had a similar bug (issue 20418), in
//! which late replies confirmed later heartbeat rounds that reused the same numbers.
//!
//! These runs also exercise the leader's disk. A batch that is waiting for the disk may contain
//! entries that the next leader replaces. No information about the replacement entries may be
//! written with that batch.

use crate::event::Event;
use crate::faults::{Fault, FaultSet};
use crate::host::DiskMode;
use crate::network::Cut;
use crate::plan::{NetworkPlan, Plan, WorkPlan};
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

const MS: Micros = 1_000;

/// The faults of runs that consist of restarts.
const RETURNING: [Fault; 4] = [Fault::CrashAgain, Fault::Delay, Fault::Duplicate, Fault::SlowSync];

impl Plan {
    /// In some runs, followers crash again and again, many messages are late, and clients mostly
    /// ask followers. In others, only leaders fail, step by step.
    pub(crate) fn with_restarts(self) -> Self {
        let rng = &mut Rng::new(self.seed, 25);
        if self.slow.is_some() || !rng.chance(60) {
            return self;
        }
        let servers = self.servers.max(3);
        let leaders = rng.chance(500);
        let (faults, fault_gap) = match leaders {
            true => (FaultSet::NONE.with(Fault::DyingLeader), 2_000 * MS),
            false => (RETURNING.into_iter().fold(FaultSet::NONE, FaultSet::with), 300 * MS),
        };
        // An answer can only be mistaken while the next question is on its way.
        let network =
            NetworkPlan { latency: 5 * MS, delay_permille: 300, delay: 300 * MS, ..self.network };
        let work = WorkPlan {
            clients: 6,
            // A stale read only shows if its key was written meanwhile.
            registers: 1,
            counters: 1,
            mortals: 0,
            think: 10 * MS,
            pipeline: 1,
            read_permille: if leaders { 200 } else { 600 },
            elsewhere_permille: if leaders { 100 } else { 800 },
            ..self.work
        };
        let hosts = servers;
        let lbs = 0;
        let dead_after = 0;
        let fault_length = 300 * MS;
        Plan {
            servers,
            hosts,
            lbs,
            dead_after,
            faults,
            fault_gap,
            fault_length,
            network,
            work,
            ..self
        }
    }

    /// In some runs, servers return with damaged logs, and entries are always on their way. So after
    /// a power cut, one that has lost entries is asked to vote for one that never had them.
    pub(crate) fn with_damage(self) -> Self {
        if self.slow.is_some() || !Rng::new(self.seed, 31).chance(15) {
            return self;
        }
        Plan {
            servers: 3,
            hosts: 3,
            lbs: 1,
            dead_after: 0,
            faults: FaultSet::NONE.with(Fault::BitRot),
            fault_gap: 400 * MS,
            fault_length: 50 * MS,
            network: NetworkPlan { latency: 5 * MS, ..self.network },
            work: WorkPlan { clients: 6, think: 10 * MS, read_permille: 200, ..self.work },
            ..self
        }
    }
}

impl World {
    /// Crashes a follower now, and again soon after it has returned.
    pub(crate) fn crash_again(&mut self, host: usize, rng: &mut Rng) {
        let host = match self.leader() {
            Some(leader) if leader == host => (host + 1) % self.hosts.len(),
            _ => host,
        };
        let mut at = self.now;
        for _ in 0..rng.between(3, 8) {
            let down = rng.between(1, 30) * MS;
            self.queue.push(at, Event::Crash { host, down });
            at += down + rng.between(20, 150) * MS;
        }
    }

    /// Lets the machine of a leader fail step by step: its syncs become slow, it is cut off for
    /// about as long as an election takes, and soon after its return it crashes.
    pub(crate) fn let_die(&mut self, leader: usize, length: Micros, rng: &mut Rng) {
        let away = rng.between(self.plan.election_min, 2 * self.plan.election_max);
        let others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != leader).collect();
        self.disk_mode(leader, DiskMode::Slow, away + 1_000 * MS);
        self.cut(Cut::between(&[leader], &others, true), away);
        let at = self.now + away + rng.below(1_000 * MS);
        self.queue.push(at, Event::Crash { host: leader, down: length });
    }
}
