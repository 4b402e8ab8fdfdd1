//! Simulates runs with busy leaders, which commit more than eight times per heartbeat.
//!
//! Only a busy leader defers appends to the voters that it does not need for a quorum (see
//! `raft/src/replication/replicate.rs`). Other runs rarely reach that state because their clients
//! pause too long between requests. Busy runs keep their faults but are short, because each
//! simulated second contains so many events.
//!
//! In every run, this module also checks that no leader withholds entries for long from a peer that
//! is ready to receive them.

use raft::{Index, NodeId, PeerState, Term};

use crate::faults::Fault;
use crate::plan::{NetworkPlan, Plan, WorkPlan};
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

const MS: Micros = 1_000;

/// A leader may hold an entry back for so many heartbeats, and for so many turns of its timer.
const HELD_FOR: u64 = 3;

/// With these faults, a leader may be unable to read the entry from its disk.
const UNREADABLE: [Fault; 4] =
    [Fault::NoFiles, Fault::BitRot, Fault::RotAnywhere, Fault::LostWrites];

/// An entry that a leader has not sent to a peer, though nothing else is on the way to it.
#[derive(Clone, Copy)]
pub(crate) struct Held {
    entry: (Term, NodeId, Index),
    since: Micros,
    turns: u64,
}

impl Plan {
    /// In some runs, clients hardly pause, and disks and the network are quick.
    pub(crate) fn with_busy_leaders(self) -> Self {
        let rng = &mut Rng::new(self.seed, 30);
        if self.slow.is_some() || self.servers < 3 || !rng.chance(50) {
            return self;
        }
        Plan {
            faults_end: self.faults_end / 4,
            fault_gap: self.fault_gap / 2,
            fault_length: self.fault_length / 2,
            sync: rng.between(50, 600),
            network: NetworkPlan { latency: 100, jitter: 80, ..self.network },
            work: WorkPlan {
                clients: self.work.clients.max(3),
                think: rng.between(1, 4) * MS,
                pipeline: 1,
                read_permille: 200,
                ..self.work
            },
            ..self
        }
    }
}

impl World {
    /// Checks what `host` holds back, after its timer has given it a turn.
    pub(crate) fn check_supply(&mut self, host: usize) {
        if UNREADABLE.iter().any(|fault| self.allowed.has(*fault)) {
            return;
        }
        let leader = self.hosts[host].driver().filter(|driver| driver.node().is_leader());
        let Some(status) = leader.map(|driver| driver.node().status()) else { return };
        let earlier = std::mem::take(&mut self.held);
        for peer in &status.peers {
            let is_ready = peer.state == PeerState::Replicate && peer.inflight_bytes == 0;
            if !is_ready || peer.next > status.last_index {
                continue;
            }
            let entry = (status.term, peer.id, peer.next);
            let known = earlier.iter().find(|held| held.entry == entry);
            let (since, turns) = known.map_or((self.now, 0), |held| (held.since, held.turns + 1));
            if turns > HELD_FOR && self.now > since + HELD_FOR * self.plan.heartbeat {
                let what = format!("h{host} keeps entry {} from {}", peer.next, peer.id);
                return self.fail("a leader holds no entries back", what);
            }
            self.held.push(Held { entry, since, turns });
        }
    }
}
