//! Simulates runs in which one server is absent for a long time, without being removed, while
//! clients keep writing.
//!
//! The absent server soon needs a snapshot. The other servers must not retain that snapshot or
//! their logs forever, which `bounds` checks.

use raft::{Index, NodeId};

use crate::bounds::GIVEN_UP_WITHIN;
use crate::faults::{Fault, FaultSet};
use crate::host::DiskMode;
use crate::network::Cut;
use crate::plan::{Plan, WorkPlan};
use crate::queue::Micros;
use crate::rng::Rng;
use crate::world::World;

const MS: Micros = 1_000;
const MINUTE: Micros = 60_000_000;

/// The faults of such runs, if their seed has chosen them.
const BESIDE: [Fault; 4] = [Fault::Loss, Fault::Delay, Fault::Reorder, Fault::Duplicate];

/// After this time without the others, a server needs a snapshot.
const FALLS_BEHIND: Micros = 15_000 * MS;

/// The time for the rest of the recovery, once the absent server has fetched what it has missed.
const AFTER_CATCH_UP: Micros = 10_000 * MS;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The server is down or cut off.
    Silent,
    /// It falls behind, returns, and gets a snapshot.
    Returning,
    /// It falls behind and returns, but cannot create a file for the snapshot.
    Stuck,
}

impl Kind {
    fn of(seed: u64) -> Option<Kind> {
        let rng = &mut Rng::new(seed, 47);
        let kinds = [Kind::Stuck, Kind::Silent, Kind::Silent, Kind::Returning];
        rng.chance(25).then(|| *rng.pick(&kinds))
    }
}

/// The server that is away.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Absence {
    host: usize,
    /// The beginning of its silence. `None` if it returns soon.
    silent_since: Option<Micros>,
    backlog: Option<Backlog>,
}

/// How far the absent server has come with the entries that it has missed.
#[derive(Clone, Copy, Debug)]
struct Backlog {
    end: Index,
    /// Its applied index, and the bytes that it has of a snapshot.
    reached: (Index, usize),
    advanced_at: Micros,
}

impl Backlog {
    /// Notes the server's state. Returns whether the backlog has shrunk lately.
    fn shrinks(&mut self, now: Micros, reached: (Index, usize)) -> bool {
        if self.reached.0 < self.end && reached > self.reached {
            self.reached = reached;
            self.advanced_at = now;
        }
        now < self.advanced_at + AFTER_CATCH_UP
    }
}

impl Plan {
    /// Makes some runs those of a long absence. A few of them last until a transfer is given up.
    pub(crate) fn with_absence(self) -> Self {
        let Some(kind) = Kind::of(self.seed).filter(|_| self.slow.is_none()) else { return self };
        let (faults_end, think) = match kind {
            Kind::Stuck => (GIVEN_UP_WITHIN + MINUTE + MINUTE / 2, 400 * MS),
            Kind::Silent | Kind::Returning => (MINUTE, 100 * MS),
        };
        let beside = BESIDE.into_iter().fold(FaultSet::NONE, FaultSet::with).and(self.faults);
        let servers = if self.servers > 4 && kind != Kind::Stuck { 5 } else { 3 };
        Plan {
            servers,
            hosts: servers,
            lbs: self.lbs.min(1),
            dead_after: 0,
            faults: beside.with(Fault::LongAbsence),
            faults_end,
            fault_gap: 2_000 * MS,
            checkpoint_after_bytes: 600,
            work: WorkPlan { clients: 3, think, read_permille: 200, ..self.work },
            ..self
        }
    }
}

impl World {
    /// Takes `host` or the leader away, once in a run.
    pub(crate) fn stay_away(&mut self, host: usize, rng: &mut Rng) {
        if self.absence.is_some() {
            return;
        }
        // The next leader never hears of a former one, and has to guess what it needs.
        let host = self.leader().filter(|_| rng.chance(500)).unwrap_or(host);
        let length = self.plan.faults_end.saturating_sub(self.now);
        let kind = Kind::of(self.plan.seed);
        let silent_since = (kind == Some(Kind::Silent)).then_some(self.now);
        self.absence = Some(Absence { host, silent_since, backlog: None });
        let away = if silent_since.is_some() { length } else { FALLS_BEHIND.min(length) };
        if rng.chance(500) {
            self.crash(host, away);
        } else {
            let others: Vec<usize> = (0..self.hosts.len()).filter(|other| *other != host).collect();
            self.cut(Cut::between(&[host], &others, true), away);
        }
        if kind == Some(Kind::Stuck) {
            // On a full disk it could not even note a new term, and so would not answer.
            self.disk_mode(host, DiskMode::NoFiles { fit: u8::MAX }, length);
        }
    }

    /// Whether the recovery gets more time. With tight limits, a round trip carries only 100 bytes of a
    /// snapshot or a few entries, so the writes of minutes may take longer than any other recovery.
    pub(crate) fn absent_one_catches_up(&mut self) -> bool {
        let Some(absence) = self.absence.as_mut().filter(|_| self.plan.tight) else { return false };
        let host = &self.hosts[absence.host];
        let applied = host.driver().map_or(0, |driver| driver.keystore().applied());
        let reached = (applied, host.disk.arriving.as_ref().map_or(0, |(_, bytes)| bytes.len()));
        let first =
            Backlog { end: self.out.watch.log.len() as Index, reached, advanced_at: self.now };
        absence.backlog.get_or_insert(first).shrinks(self.now, reached)
    }

    /// The time since which no other server has heard of `peer`, if it is the one that is away.
    pub(crate) fn silent_since(&self, peer: NodeId) -> Option<Micros> {
        let absence = self.absence.filter(|_| !self.healed)?;
        absence.silent_since.filter(|_| self.hosts[absence.host].disk.id == Some(peer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_is_extended_only_while_the_backlog_shrinks() {
        let mut backlog = Backlog { end: 900, reached: (5, 0), advanced_at: 0 };
        assert!(backlog.shrinks(MINUTE, (5, 200)));
        assert!(!backlog.shrinks(2 * MINUTE, (5, 100)), "the snapshot has begun anew");
        assert!(backlog.shrinks(3 * MINUTE, (700, 0)));
        assert!(!backlog.shrinks(4 * MINUTE, (700, 0)), "it is stuck");
        assert!(backlog.shrinks(5 * MINUTE, (900, 0)));
        assert!(!backlog.shrinks(6 * MINUTE, (950, 0)), "later entries do not count");
    }
}
